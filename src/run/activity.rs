//! The current activity of a run and its steps, as shown by the CLI and the dashboard.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use schemars::JsonSchema;
use serde::Serialize;

use super::{BlockedDrain, Direction, RollbackCause, Run, StepProgress, StepState};
use crate::{
    model::ServerName,
    plan::{RunsOn, Step},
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

/// The state of a step as shown to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum StepStatus {
    Pending,
    /// The step has not started and never will.
    NotStarted,
    Running,
    Retrying,
    Verified,
    Failed,
    Undoing,
    UndoRetrying,
    Undone,
    UndoFailed,
    /// Left unfinished because the run was cancelled.
    Cancelled,
    /// Left unfinished for another reason, such as its server being skipped.
    Abandoned,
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
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        self.progress().any(|(step, it)| {
            it.is_active()
                && !awaits_operator(&step.target)
                && !it.executor.as_ref().is_some_and(awaits_operator)
        })
    }

    /// Returns the targets of all running steps.
    pub(super) fn busy_targets(&self) -> BTreeSet<&ServerName> {
        let active = self.progress().filter(|(_, it)| it.is_active());
        active.map(|(step, _)| &step.target).collect()
    }

    /// Returns whether the run cannot progress until an operator acts.
    pub fn needs_operator(&self) -> bool {
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        let executors = &self.plan().control_planes;
        let all_await_operator = !executors.is_empty() && executors.iter().all(awaits_operator);
        let needs_control_plane = |step: &Step| {
            step.action.runs_on() == RunsOn::ControlPlane || step.action.spec().needs_token
        };
        let lacks_control_plane = |step: &Step| all_await_operator && needs_control_plane(step);
        let can_run = |step: &Step| !awaits_operator(&step.target) && !lacks_control_plane(step);
        let any_can_run = self.runnable().any(|(step, _)| can_run(step));
        let stalled = self.paused.is_some() || !self.awaiting_operator.is_empty() && !any_can_run;
        self.is_open() && !self.has_active_step() && stalled
    }

    /// Returns a step's display state. Steps that will never run are not shown as pending or
    /// retrying.
    pub fn step_status(&self, step: &Step, progress: &StepProgress) -> StepStatus {
        let ended = !self.is_open();
        let over = ended || self.step_direction(step) != Direction::Forward;
        let abandoned = match self.rollback {
            Some((RollbackCause::Cancel, _)) => StepStatus::Cancelled,
            _ => StepStatus::Abandoned,
        };
        match progress.state {
            StepState::Pending if over => StepStatus::NotStarted,
            StepState::Pending => StepStatus::Pending,
            // The initial check was inconclusive, so nothing was applied.
            StepState::Retrying { .. } if over && progress.attempt == 0 => StepStatus::NotStarted,
            StepState::Retrying { .. } if over => abandoned,
            StepState::Running | StepState::Undoing | StepState::UndoRetrying { .. } if ended => {
                abandoned
            }
            StepState::Running => StepStatus::Running,
            StepState::Retrying { .. } => StepStatus::Retrying,
            StepState::Verified => StepStatus::Verified,
            StepState::Failed { .. } => StepStatus::Failed,
            StepState::Undoing => StepStatus::Undoing,
            StepState::UndoRetrying { .. } => StepStatus::UndoRetrying,
            StepState::Undone => StepStatus::Undone,
            StepState::UndoFailed { .. } => StepStatus::UndoFailed,
        }
    }
}
