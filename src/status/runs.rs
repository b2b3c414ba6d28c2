//! Run status: health, current activity and the step to display.

use crate::{
    plan::StepId,
    run::{Run, StepState},
};

/// Returns the most relevant step: a blocked drain, else an active step, else the last one started.
pub fn current_step(run: &Run) -> Option<StepId> {
    if let Some(blocked) = run.blocked_drains().next() {
        return Some(blocked.step);
    }
    let started = || {
        run.progress()
            .filter(|(_, progress)| progress.started_at.is_some())
    };
    started()
        .find(|(_, progress)| is_active(&progress.state))
        .or_else(|| started().max_by_key(|(_, progress)| progress.started_at))
        .map(|(step, _)| step.id)
}

/// Returns the step to show when following a run.
///
/// Steps run in parallel, so the selection stays put while that step is active and no drain is
/// blocked.
pub fn step_to_follow(run: &Run, selected: Option<StepId>) -> Option<StepId> {
    let still_active = |step: &StepId| {
        run.progress_of(*step)
            .is_some_and(|it| is_active(&it.state))
    };
    let has_blocked_drain = run.blocked_drains().next().is_some();
    selected
        .filter(|step| !has_blocked_drain && still_active(step))
        .or_else(|| current_step(run))
}

const fn is_active(state: &StepState) -> bool {
    matches!(
        state,
        StepState::Running
            | StepState::Retrying { .. }
            | StepState::Undoing
            | StepState::UndoRetrying { .. }
    )
}
