//! Applies the table of [`pooldeck_model::fleet::open_run`] to a new plan.

use std::collections::BTreeSet;

use pooldeck_model::{
    ErrorKind, Fleet, Pool, RunId,
    fleet::open_run::{NewRun, Passage, RunKind},
    shell,
};

use crate::plan::{PlanError, draft::Draft};

/// What a pool's open runs mean for a new run that may start.
#[derive(Debug, Default)]
pub(crate) struct Passed {
    /// The runs that end when the new one starts.
    pub superseded: BTreeSet<RunId>,
    /// A run that limits the new one to switching the power. See [`Passage::PowerOnly`].
    pub owns_cluster: Option<RunId>,
}

/// Decides how a new run gets past each open run of `pool`.
///
/// # Errors
/// A conflict that names the latest run for which it has to wait.
pub(crate) fn check(fleet: &Fleet, pool: &Pool, new: NewRun) -> Result<Passed, PlanError> {
    let mut passed = Passed::default();
    for id in fleet.runs_of(pool).into_iter().rev() {
        match fleet.passage(id, new) {
            None => return Err(conflict(fleet, pool, id)),
            Some(Passage::Pass) => (),
            Some(Passage::PowerOnly) => passed.owns_cluster = Some(id),
            Some(Passage::Supersede) => {
                passed.superseded.insert(id);
            }
        }
    }
    Ok(passed)
}

/// Returns the error for a new run that has to wait for the run `id`.
pub(crate) fn conflict(fleet: &Fleet, pool: &Pool, id: RunId) -> PlanError {
    let (state, action) = match fleet.open_runs.get(&id) {
        Some(run) if run.is_idle => ("paused or waiting on", "finish it"),
        Some(run) if run.kind.is_shutdown() => ("shutting down", "wait for it"),
        Some(run) if run.kind == RunKind::Start => ("starting", "wait for it"),
        _ => ("in progress on", "wait for it"),
    };
    PlanError::new(
        ErrorKind::Conflict,
        format!("run {id} is {state} pool \"{}\"", pool.name),
        format!(
            "{action} ({}) or cancel it ({})",
            shell!("pooldeck run show {}", id),
            shell!("pooldeck run cancel {}", id)
        ),
    )
}

/// Returns the open runs that continue after the run of `draft`.
pub(crate) fn paused_runs<R>(draft: &Draft<R>, fleet: &Fleet) -> BTreeSet<RunId> {
    match &draft.pool {
        Some(pool) => &fleet.runs_of(pool) - &draft.policy.supersedes,
        None => BTreeSet::new(),
    }
}

/// Says in the preview what becomes of each open run.
pub(crate) fn describe<R>(draft: &mut Draft<R>, fleet: &Fleet) {
    for id in &draft.policy.supersedes {
        let is_start = fleet
            .open_runs
            .get(id)
            .is_some_and(|run| run.kind == RunKind::Start);
        let subject = if is_start { "start" } else { "shutdown" };
        let caution = format!("this cancels the unfinished {subject}, run {id}");
        draft.summary.cautions.push(caution);
    }

    for id in paused_runs(draft, fleet) {
        let caution = if fleet.open_runs.get(&id).is_some_and(|run| run.is_idle) {
            format!("run {id} is paused or waiting, and cannot continue until this run has ended")
        } else {
            format!("run {id} is paused until the pool has started")
        };
        draft.summary.cautions.push(caution);
    }
}
