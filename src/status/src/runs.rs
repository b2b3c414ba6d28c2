//! Run status: health and current activity.

use pooldeck_planner::plan::StepId;
use pooldeck_state::{
    run::{Run, RunActivity, StepState},
    store::snapshot::Snapshot,
};

use super::{Health, outcome_health};

/// Returns the most relevant step: a blocked drain, else an active step, else the last one started.
fn current_step(run: &Run) -> Option<StepId> {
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

pub(super) const fn is_active(state: &StepState) -> bool {
    matches!(
        state,
        StepState::Running
            | StepState::Retrying { .. }
            | StepState::Undoing
            | StepState::UndoRetrying { .. }
    )
}

/// Returns the health of an open or finished run.
pub fn run_health(snapshot: &Snapshot, run: &Run) -> Health {
    if let Some(outcome) = &run.outcome {
        return outcome_health(outcome);
    }
    if snapshot.stop_of(run).is_some() {
        return Health::Maintenance;
    }

    match run.activity() {
        RunActivity::DrainBlocked(_) | RunActivity::Waiting(_) => Health::Degraded,
        RunActivity::Paused(_) => Health::Maintenance,
        RunActivity::RollingBack | RunActivity::Finishing | RunActivity::Running => {
            Health::Changing
        }
    }
}

/// Returns the state of an open or finished run in a word or two, such as `running` or `stopped`.
pub fn run_state(snapshot: &Snapshot, run: &Run) -> &'static str {
    if run.is_open() && snapshot.stop_of(run).is_some() {
        "stopped"
    } else {
        super::events::state(run)
    }
}

/// Describes what an open run is doing, for example `join s15`.
pub fn run_activity(snapshot: &Snapshot, run: &Run) -> String {
    if let Some(stop) = snapshot.stop_of(run) {
        return format!("stopped by {}", stop.by);
    }

    match run.activity() {
        RunActivity::DrainBlocked(drain) => drain.describe(),
        RunActivity::Paused(by) => format!("paused by {by}"),
        RunActivity::Waiting(server) => format!("waiting for {server}"),
        RunActivity::RollingBack | RunActivity::Finishing | RunActivity::Running => {
            if let Some(held) = run.held_steps().next() {
                return held.reason.to_owned();
            }

            let step = current_step(run).and_then(|id| run.plan().step(id));
            step.map_or_else(String::new, |step| {
                format!("{} {}", step.action.phase().label(), step.target)
            })
        }
    }
}
