//! Stops a drain whose evictions have left a workload unavailable or a gate closed.
//!
//! The server awaits the operator, as after any blocked drain, but its cordon is undone meanwhile, so
//! that the evicted pods can return. When the wait ends, the cordon and the drain are repeated.

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, Hint, ServerName, hint, suggest};
use pooldeck_planner::{
    plan::{Step, StepId},
    steps::NodeEffect,
};

use super::{Direction, EventKind, Run, StepState};

impl Run {
    /// Returns whether the server awaits the operator because its drain has done harm.
    pub fn has_stopped_drain(&self, server: &ServerName) -> bool {
        self.stopped_drains.contains(server)
    }

    /// Returns the events that replace the failure of a drain that has done harm. Returns `None` if
    /// nobody would answer, in which case the failure reverts the server.
    pub(super) fn stop_drain(
        &self,
        drain: &Step,
        reason: &Diagnostic,
        now: Timestamp,
    ) -> Option<Vec<EventKind>> {
        if self.automation().is_some() || self.plan().policy.until.is_some() {
            return None;
        }

        let server = drain.target.clone();
        let reason = reason.clone().with_hint(self.stopped_drain_hint(&server));
        Some(vec![
            EventKind::retrying(drain.id, reason.clone(), now),
            EventKind::DrainStopped { server, reason },
        ])
    }

    /// Lists the operator's choices for a stopped drain.
    pub(super) fn stopped_drain_hint(&self, server: &ServerName) -> Hint {
        let id = self.id();
        hint!(
            "fix the cause and run {}, continue anyway with {}, or keep {server} as it is with {}",
            suggest!("run resume", "{id}"),
            suggest!("run resolve", "{id} {server} force"),
            suggest!("run cancel", "{id}")
        )
    }

    /// Returns whether the step is a cordon that must be undone now, although its server stays in the run.
    pub(super) fn lifts_cordon(&self, step: &Step) -> bool {
        if step.effect() != NodeEffect::Cordons {
            return false;
        }

        match self.steps[step.id.index()].state {
            // An undo that has begun is finished, even if the operator has answered since.
            StepState::Undoing | StepState::UndoRetrying { .. } => {
                self.step_direction(step) == Direction::Forward
            }
            StepState::Verified => {
                self.is_held_by_stopped_drain(&step.target) && self.made_changes(step.id)
            }
            _ => false,
        }
    }

    /// Returns whether the server's drain has stopped, or has yet to start while another has stopped. A
    /// shrink cordons all of its servers at once, and the evicted pods may need any of them.
    fn is_held_by_stopped_drain(&self, server: &ServerName) -> bool {
        if self.stopped_drains.is_empty() {
            return false;
        }
        self.stopped_drains.contains(server) || !self.has_started(server, NodeEffect::Evicts)
    }

    /// Makes a rollback undo the cordon of each stopped drain once more. That deletes the records of the
    /// run's drains, which the first undo had to keep for a resume.
    pub(super) fn repeat_undo_of_lifted_cordons(&mut self) {
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            if step.effect() == NodeEffect::Cordons && self.stopped_drains.contains(&step.target) {
                // The wait for the operator must not count towards the timeout.
                progress.undo_started_at = None;
                self.repeated_undos.insert(step.id);
            }
        }
    }

    /// Schedules the cordons again that were undone for a drain which is no longer stopped.
    pub(super) fn restore_cordons(&mut self, at: Timestamp) {
        let lifted: Vec<_> = self
            .progress()
            .filter(|(step, progress)| {
                matches!(
                    progress.state,
                    StepState::Undone | StepState::UndoFailed { .. }
                ) && step.effect() == NodeEffect::Cordons
                    && self.is_advancing(&step.target)
                    && !self.is_held_by_stopped_drain(&step.target)
            })
            .map(|(step, _)| step.id)
            .collect();

        for cordon in lifted {
            let progress = &mut self.steps[cordon.index()];
            progress.undo_started_at = None;
            progress.undo_failures.clear();
            progress.reopen(
                Diagnostic::new(ErrorKind::InProgress, "cordoning the node again"),
                at,
            );
            self.repeat_wait_for_pods(cordon, at);
        }
    }

    /// Repeats the wait that follows `cordon`, because new pods may have started while it was undone.
    fn repeat_wait_for_pods(&mut self, cordon: StepId, at: Timestamp) {
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            let is_wait = step.effect() == NodeEffect::Holds && !step.is_gate();
            if is_wait && step.needs.contains(&cordon) && progress.state == StepState::Verified {
                progress.reopen(
                    Diagnostic::new(ErrorKind::InProgress, "looking for new pods"),
                    at,
                );
            }
        }
    }
}
