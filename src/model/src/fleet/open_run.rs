//! The open runs of a fleet, and the table that says which new run may pass which.
//!
//! Only one run changes a pool at a time. A new run *passes* an open one if it starts before that
//! has ended. The open run is then paused, and cannot be resumed, resolved or cancelled until the new
//! one has ended. A new run *supersedes* an open one if it ends that run instead.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Fleet, Pool, PoolName, RunId, ServerName};

/// What the planner needs to know about a run that has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRun {
    pub kind: RunKind,
    /// The run is paused, or only waits for an operator, a server, a gate or pods.
    pub is_idle: bool,
    /// The pools that it has reserved.
    pub pools: BTreeSet<PoolName>,
    /// The servers that it adds, removes or joins again. No other run may change them.
    pub moving: BTreeSet<ServerName>,
    /// The members that it removes without contacting them, and which must therefore stay off.
    pub force_removed: BTreeSet<ServerName>,
    /// The servers that it has begun to power on. One that does not respond may be booting.
    pub powered_on: BTreeSet<ServerName>,
}

/// The kinds of open runs: the rows of the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunKind {
    #[default]
    Ordinary,
    /// Adds or removes a control plane, changes the endpoint, rejoins a member or is a drill. A
    /// repair would plan with an endpoint or an etcd membership that is only partly in effect.
    Delicate,
    /// Creates, adopts, restores or destroys the pool, whose cluster may not exist meanwhile.
    Lifecycle,
    Shutdown,
    /// A shutdown with a deadline.
    UrgentShutdown,
    Start,
}

/// The kinds of new runs: the columns of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewRun {
    Ordinary,
    Backup,
    /// A repair, a replacement, a certificate renewal, patching in a maintenance window, or a return
    /// to the intended number of control planes.
    Repair,
    Shutdown,
    /// A shutdown with a deadline.
    UrgentShutdown,
    Start,
}

/// How a new run gets past an open one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// The open run is paused until the new one has ended.
    Pass,
    /// Like `Pass`, but the new run only switches the power, and leaves the cluster to the open one.
    PowerOnly,
    /// The open run ends as cancelled, and nothing is undone.
    Supersede,
}

/// One cell of the table.
#[derive(Clone, Copy)]
enum Rule {
    Never,
    IfIdle(Passage),
    Always(Passage),
}

impl OpenRun {
    /// Returns how `new` gets past this run, or `None` if it has to wait.
    ///
    /// A power failure can interrupt any run, even a start. A start therefore never waits, and an
    /// urgent shutdown waits only for another that is in progress.
    #[expect(clippy::match_same_arms, reason = "one row for each kind of run")]
    pub fn passage(&self, new: NewRun) -> Option<Passage> {
        use Passage::{Pass, PowerOnly, Supersede};
        use Rule::{Always, IfIdle, Never};

        #[rustfmt::skip]
        let [backup, repair, shutdown, urgent_shutdown, start] = match self.kind {
            //                          Backup        Repair        Shutdown           Urgent shutdown    Start
            RunKind::Ordinary       => [IfIdle(Pass), IfIdle(Pass), IfIdle(Pass),      Always(Pass),      Always(Pass)],
            RunKind::Delicate       => [IfIdle(Pass), Never,        IfIdle(Pass),      Always(Pass),      Always(Pass)],
            RunKind::Lifecycle      => [Never,        Never,        IfIdle(PowerOnly), Always(PowerOnly), Always(PowerOnly)],
            RunKind::Shutdown       => [Never,        Never,        IfIdle(Supersede), Always(Supersede), Always(Supersede)],
            RunKind::UrgentShutdown => [Never,        Never,        IfIdle(Supersede), IfIdle(Supersede), Always(Supersede)],
            RunKind::Start          => [Never,        Never,        IfIdle(Supersede), Always(Supersede), Always(Supersede)],
        };
        let rule = match new {
            NewRun::Ordinary => Never,
            NewRun::Backup => backup,
            NewRun::Repair => repair,
            NewRun::Shutdown => shutdown,
            NewRun::UrgentShutdown => urgent_shutdown,
            NewRun::Start => start,
        };

        match rule {
            Never => None,
            IfIdle(passage) => self.is_idle.then_some(passage),
            Always(passage) => Some(passage),
        }
    }

    /// Returns whether other runs can now use the pool's members, except those that this one moves.
    pub fn shares_members(&self) -> bool {
        self.passage(NewRun::Backup).is_some()
    }
}

impl RunKind {
    pub const fn is_shutdown(self) -> bool {
        matches!(self, Self::Shutdown | Self::UrgentShutdown)
    }
}

impl Fleet {
    /// Returns the open runs that have reserved `pool` or one of its members, oldest first.
    pub fn runs_of(&self, pool: &Pool) -> BTreeSet<RunId> {
        let of_pool = self
            .open_runs
            .iter()
            .filter(|(_, run)| run.pools.contains(&pool.name))
            .map(|(id, _)| id);
        let of_members = pool.members.keys().filter_map(|name| self.busy.get(name));
        of_pool.chain(of_members).copied().collect()
    }

    /// Returns how `new` gets past the open run `id`, or `None` if it has to wait. A run that cannot
    /// be decoded counts as an ordinary one in progress.
    pub fn passage(&self, id: RunId, new: NewRun) -> Option<Passage> {
        match self.open_runs.get(&id) {
            Some(run) => run.passage(new),
            None => OpenRun::default().passage(new),
        }
    }

    /// Returns whether an open run shuts `pool` down or starts it.
    pub fn is_switching_power(&self, pool: &PoolName) -> bool {
        self.open_runs.values().any(|run| {
            (run.kind.is_shutdown() || run.kind == RunKind::Start) && run.pools.contains(pool)
        })
    }

    /// Returns the run that is adding or removing `server`, among those that other runs can pass now.
    pub fn moved_by(&self, server: &ServerName) -> Option<RunId> {
        self.open_runs
            .iter()
            .find(|(_, run)| run.shares_members() && run.moving.contains(server))
            .map(|(id, _)| *id)
    }

    /// Returns the run that has reserved `server`, unless another run can take the server from it.
    pub fn changed_by(&self, server: &ServerName) -> Option<RunId> {
        if let Some(id) = self.busy.get(server)
            && !self.open_runs.get(id).is_some_and(OpenRun::shares_members)
        {
            return Some(*id);
        }
        self.moved_by(server)
    }
}
