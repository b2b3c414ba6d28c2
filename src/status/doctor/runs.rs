//! Runs that are open and that nobody carries on, without having said why.

use jiff::Timestamp;

use super::{Area, Finding};
use crate::{
    run::{Run, STALE_AFTER, StepState},
    store::{LEASE_TTL, metadata::Severity, snapshot::Snapshot},
};

pub(super) fn all(snapshot: &Snapshot, now: Timestamp) -> Vec<Finding> {
    let carried = snapshot
        .lease
        .as_ref()
        .is_some_and(|lease| lease.age <= LEASE_TTL);
    let open = snapshot
        .runs
        .values()
        .filter(|run| run.is_open() && run.paused.is_none());
    let still = open.filter(|run| !carried || stands_still(run, now));
    still
        .map(|run| {
            let (id, title) = (run.id(), &run.plan().summary.title);
            let minutes = now.duration_since(run.last_event_at).as_mins().max(0);
            Finding::new(
                Severity::Critical,
                (Area::Runs, &format!("run {id}")),
                format!("{title}: it is open, and nothing has happened in it for {minutes} min"),
                format!("`pooldeck run show {id}` shows where it stands; with a captain, `pooldeck run resume {id}` or `run cancel {id}`"),
            )
        })
        .collect()
}

/// Nothing is under way, nothing is waited for, and nothing has happened for long.
fn stands_still(run: &Run, now: Timestamp) -> bool {
    let at_work = |state: &StepState| {
        matches!(
            state,
            StepState::Running
                | StepState::Undoing
                | StepState::Retrying { .. }
                | StepState::UndoRetrying { .. }
        )
    };
    let busy = run.progress().any(|(_, progress)| at_work(&progress.state));
    let waits = !run.waiting.is_empty() || !run.awaiting_operator.is_empty();
    !busy && !waits && STALE_AFTER < now.duration_since(run.last_event_at)
}
