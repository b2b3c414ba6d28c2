//! Decides whether pools are in sync with the file, considering their open and failed runs.

use std::mem::discriminant;

use pooldeck_model::{Diagnostic, ErrorKind, PoolName, shell};
use pooldeck_planner::ops::Request;
use pooldeck_state::run::Run;
use pooldeck_status::{AlertTarget, FleetStatus};

use super::{Change, PoolFile};

/// How one pool differs from the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolDiff {
    pub pool: PoolName,
    /// The changes that the pool needs, in the order of execution.
    pub changes: Vec<Change>,
    /// What the file asks for but no change can achieve.
    pub errors: Vec<Diagnostic>,
    /// Why the pool may not be in sync even without changes, such as an open run.
    pub problems: Vec<Diagnostic>,
    /// Remarks about fields that have no effect at present. They do not make the pool out of sync.
    pub notes: Vec<String>,
}

impl PoolDiff {
    pub(super) const fn new(pool: PoolName) -> Self {
        Self {
            pool,
            changes: Vec::new(),
            errors: Vec::new(),
            problems: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Returns whether there are no changes, errors or problems.
    pub const fn is_in_sync(&self) -> bool {
        self.changes.is_empty() && self.errors.is_empty() && self.problems.is_empty()
    }
}

/// Compares every pool in `file`. Pools that release servers come first, then the rest by name.
pub fn diff(file: &PoolFile, status: &FleetStatus) -> Vec<PoolDiff> {
    let snapshot = &status.snapshot;
    let mut diffs = Vec::new();
    for (name, spec) in &file.pools {
        let mut diff = spec.compare(name, &snapshot.fleet, &snapshot.observed);
        if snapshot.fleet.pools.contains_key(name) {
            diff.problems.extend(unfinished_runs(name, status));
        }
        diffs.push(diff);
    }

    diffs.sort_by_key(|diff| {
        !diff
            .changes
            .iter()
            .any(|change| change.kind.releases_servers())
    });
    diffs
}

/// Reports the pool's open run, and each failed one that has an unacknowledged alert and has not
/// been repeated successfully. The pool's record alone can look complete in both cases.
fn unfinished_runs(pool: &PoolName, status: &FleetStatus) -> Vec<Diagnostic> {
    let runs: Vec<&Run> = status
        .snapshot
        .runs
        .values()
        .filter(|run| changes_pool(run, pool))
        .collect();

    let mut problems = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let id = run.id();
        let plan = run.plan();
        if run.is_open() {
            let message = format!("run {id} is in progress: {}", plan.summary.title);
            let hint = format!(
                "follow it with {}",
                shell!("pooldeck run show {} --wait", id)
            );
            problems.push(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
            continue;
        }

        let alert = status
            .alerts
            .iter()
            .find(|alert| alert.target == AlertTarget::Run(id) && alert.acknowledged.is_none());
        if let Some(alert) = alert
            && !runs[index + 1..].iter().any(|later| supersedes(later, run))
        {
            let message = format!("run {id} {}", alert.message);
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
            problems.push(error.with_hint(&alert.hint));
        }
    }
    problems
}

fn changes_pool(run: &Run, pool: &PoolName) -> bool {
    let request = &run.plan().request;
    request.pool() == Some(pool) && !matches!(request, Request::Backup(_) | Request::Drill(_))
}

/// Returns whether `later` completed the same operation as `failed`, or created or adopted the pool.
fn supersedes(later: &Run, failed: &Run) -> bool {
    let request = &later.plan().request;
    let is_same_operation = discriminant(request) == discriminant(&failed.plan().request);
    let is_new_pool = matches!(request, Request::Create(_) | Request::Adopt(_));
    later.is_complete() && (is_same_operation || is_new_pool)
}
