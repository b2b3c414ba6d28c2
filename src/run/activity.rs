//! The current activity of a run and its steps, as shown by the CLI and the dashboard.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::{BlockedDrain, Direction, RollbackCause, Run, StepProgress, StepState};
use crate::{
    model::ServerName,
    plan::{Action, RunsOn, Step},
};

/// A run without progress for this long continues only after a new preview.
pub const STALE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// What an open run is doing. If several variants apply, the first is reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunActivity<'a> {
    DrainBlocked(BlockedDrain<'a>),
    /// Holds the operator or rule that paused the run.
    Paused(&'a str),
    Waiting(&'a ServerName),
    RollingBack,
    Running,
}

impl Run {
    pub fn activity(&self) -> RunActivity<'_> {
        if let Some(drain) = self.blocked_drains().next() {
            return RunActivity::DrainBlocked(drain);
        }
        if let Some((by, _)) = &self.paused {
            return RunActivity::Paused(by);
        }
        match self.waiting.first_key_value() {
            Some((server, _)) => RunActivity::Waiting(server),
            None if self.rollback.is_some() => RunActivity::RollingBack,
            None => RunActivity::Running,
        }
    }

    /// Returns whether a step is running on a server that is not awaiting an operator.
    pub fn has_active_step(&self) -> bool {
        let is_active =
            |it: &StepProgress| matches!(it.state, StepState::Running | StepState::Undoing);
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        self.progress().any(|(step, it)| {
            is_active(it)
                && !awaits_operator(&step.target)
                && !it.executor.as_ref().is_some_and(awaits_operator)
        })
    }

    /// Returns the targets of all running steps.
    pub(super) fn busy_targets(&self) -> BTreeSet<&ServerName> {
        let is_active =
            |it: &StepProgress| matches!(it.state, StepState::Running | StepState::Undoing);
        let active = self.progress().filter(|(_, it)| is_active(it));
        active.map(|(step, _)| &step.target).collect()
    }

    /// Returns whether the run cannot progress until an operator acts.
    pub fn needs_operator(&self) -> bool {
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        let executors = &self.plan().control_planes;
        let all_await_operator = !executors.is_empty() && executors.iter().all(awaits_operator);
        // A join needs a token from a control plane.
        let needs_control_plane = |step: &Step| {
            step.action.runs_on() == RunsOn::ControlPlane || step.action == Action::Join
        };
        let lacks_control_plane = |step: &Step| all_await_operator && needs_control_plane(step);
        let can_run = |step: &Step| !awaits_operator(&step.target) && !lacks_control_plane(step);
        let any_can_run = self.runnable().any(|(step, _)| can_run(step));
        let stalled = self.paused.is_some() || !self.awaiting_operator.is_empty() && !any_can_run;
        self.is_open() && !self.has_active_step() && stalled
    }

    /// Returns a step's display state. Steps that will never run are not shown as pending or
    /// retrying.
    pub fn step_label(&self, step: &Step, progress: &StepProgress) -> &'static str {
        let ended = !self.is_open();
        let over = ended || self.direction(&step.target) != Direction::Forward;
        let abandoned = match self.rollback {
            Some((RollbackCause::Cancel, _)) => "cancelled",
            _ => "given-up",
        };
        match progress.state {
            StepState::Pending if over => "not-begun",
            StepState::Pending => "waiting",
            // The initial check was inconclusive, so nothing was applied.
            StepState::Retrying { .. } if over && progress.attempt == 0 => "not-begun",
            StepState::Retrying { .. } if over => abandoned,
            StepState::Running | StepState::Undoing | StepState::UndoRetrying { .. } if ended => {
                abandoned
            }
            StepState::Running => "running",
            StepState::Retrying { .. } => "retrying",
            StepState::Verified => "proved",
            StepState::Failed { .. } => "failed",
            StepState::Undoing => "undoing",
            StepState::UndoRetrying { .. } => "undo-retrying",
            StepState::Undone => "undone",
            StepState::UndoFailed { .. } => "undo-failed",
        }
    }
}
