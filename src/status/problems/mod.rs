//! Everything that is wrong now, worst first, each with its next action.

mod fleet;
mod pools;
mod runs;
mod servers;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use jiff::Timestamp;

use super::{Health, PoolRow, ServerRow, backup, certificates};
use crate::{
    model::{Note, PoolName, RunId, ServerName},
    store::{
        metadata::{Acknowledged, ProblemId, Severity},
        snapshot::Snapshot,
    },
};

/// What a problem is about, so that Enter can open it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemTarget {
    /// The fleet as a whole.
    Fleet,
    /// A pool.
    Pool(PoolName),
    /// A server.
    Server(ServerName),
    /// A run.
    Run(RunId),
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// How bad.
    pub health: Health,
    /// About what.
    pub target: ProblemTarget,
    /// The name that stands in front.
    pub subject: String,
    /// What is wrong.
    pub message: String,
    /// What to do next.
    pub hint: String,
    /// Since when, where that is known.
    pub since: Option<Timestamp>,
    /// Its name: the same as long as it is the same problem.
    pub id: ProblemId,
    /// Somebody knows of it: it does not count.
    pub acknowledged: Option<Note>,
}

impl Problem {
    /// A problem of a kind (a word or three that stay the same while it lasts), and the way out of it: there is none without one.
    pub fn new(
        health: Health,
        target: ProblemTarget,
        kind: &str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        let subject = match &target {
            ProblemTarget::Fleet => "fleet".to_owned(),
            ProblemTarget::Pool(pool) => pool.to_string(),
            ProblemTarget::Server(server) => server.to_string(),
            ProblemTarget::Run(run) => format!("run {run}"),
        };
        Self {
            health,
            id: ProblemId::new(&subject, kind),
            target,
            subject,
            message: message.into(),
            hint: hint.into(),
            since: None,
            acknowledged: None,
        }
    }

    /// How bad it is to a monitoring check.
    pub fn severity(&self) -> Severity {
        if self.health >= Health::Down {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    /// What to do, as it stands behind what is wrong: `: look whether it is on`.
    pub fn hint_suffix(&self) -> String {
        // A sentence has one colon.
        let mark = if self.message.contains(": ") {
            ';'
        } else {
            ':'
        };
        format!("{mark} {}", self.hint)
    }

    /// Since when it is so.
    pub fn since(mut self, at: Option<Timestamp>) -> Self {
        self.since = at;
        self
    }
}

pub(super) fn all(
    snapshot: &Snapshot,
    servers: &[ServerRow],
    pools: &[PoolRow],
    now: Timestamp,
) -> Vec<Problem> {
    let mut found = fleet::all(snapshot, servers);
    found.extend(pools.iter().flat_map(|pool| pools::of(snapshot, pool)));
    found.extend(servers.iter().filter_map(|row| servers::of(snapshot, row)));
    found.extend(
        servers
            .iter()
            .flat_map(|row| servers::network(snapshot, row)),
    );
    found.extend(runs::all(snapshot, now));
    found.extend(certificates::problems(snapshot, now));
    found.extend(backup::problems(snapshot, now));
    for problem in &mut found {
        let known = snapshot.acknowledged.get(&problem.id);
        // What became worse is not what somebody knew of.
        let holds =
            |it: &&Acknowledged| it.note.is_active(now) && problem.severity() <= it.severity;
        problem.acknowledged = known.filter(holds).map(|it| it.note.clone());
    }
    let key = |it: &Problem| {
        (
            it.acknowledged.is_some(),
            Reverse(it.health),
            backup::can_wait(&it.id),
            it.target.clone(),
        )
    };
    found.sort_by_cached_key(key);
    found
}
