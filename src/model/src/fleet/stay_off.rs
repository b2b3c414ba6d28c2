//! The servers that can harm a pool if they boot. `pool start` omits them, and `server power` asks
//! for a typed confirmation.

use std::fmt;

use crate::{Fleet, RunId, ServerName};

/// Why a server must not be powered on as a matter of routine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StayOff {
    /// This restore replaces the control plane, which has not been cleaned. It has the CA and the
    /// virtual IP of the restored cluster, so the nodes would trust both.
    Replaced(RunId),
    /// This open run removes the member on the assumption that it is down.
    BeingRemoved(RunId),
}

impl fmt::Display for StayOff {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replaced(run) => write!(
                formatter,
                "run {run} replaced it, and it still has the old cluster's data and keys; erase it, or start only one such server at a time, after the restore is complete"
            ),
            Self::BeingRemoved(run) => write!(
                formatter,
                "run {run} is removing it from its pool, and expects it to be down"
            ),
        }
    }
}

impl Fleet {
    /// Returns why `server` should stay off, if it should.
    pub fn must_stay_off(&self, server: &ServerName) -> Option<StayOff> {
        if let Some(run) = self.replaced_control_planes.get(server) {
            return Some(StayOff::Replaced(*run));
        }

        self.open_runs
            .iter()
            .find(|(_, run)| run.force_removed.contains(server))
            .map(|(id, _)| StayOff::BeingRemoved(*id))
    }
}
