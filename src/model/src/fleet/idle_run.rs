//! An open run that is changing nothing at the moment, so that urgent work can pass it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Fleet, PoolName, RunId, ServerName};

/// A run that is paused, or waits for an operator, a gate or pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleRun {
    /// The pools that it has reserved.
    pub pools: BTreeSet<PoolName>,
    /// The servers that it adds or removes. No other run may change them.
    pub moving: BTreeSet<ServerName>,
    /// The most intrusive work that may pass it.
    pub admits: UrgentWork,
}

/// The work that can pass an idle run, least intrusive first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UrgentWork {
    Backup,
    /// Repairs, replacements, certificate renewal, and patching in a maintenance window.
    Repair,
}

impl Fleet {
    /// Returns the idle runs that have reserved `pool`, oldest first.
    pub fn idle_runs_of<'a>(
        &'a self,
        pool: &'a PoolName,
    ) -> impl Iterator<Item = (RunId, &'a IdleRun)> {
        self.idle_runs
            .iter()
            .filter(move |(_, run)| run.pools.contains(pool))
            .map(|(id, run)| (*id, run))
    }

    /// Returns the idle run that is adding or removing `server`.
    pub fn moved_by(&self, server: &ServerName) -> Option<RunId> {
        self.idle_runs
            .iter()
            .find(|(_, run)| run.moving.contains(server))
            .map(|(id, _)| *id)
    }

    /// Returns the run that has reserved `server`, unless urgent work can take the server from it.
    pub fn changed_by(&self, server: &ServerName) -> Option<RunId> {
        if let Some(run) = self.busy.get(server)
            && !self.idle_runs.contains_key(run)
        {
            return Some(*run);
        }

        // An idle run keeps only the servers that it is adding or removing.
        self.moved_by(server)
    }
}
