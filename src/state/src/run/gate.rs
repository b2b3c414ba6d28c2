//! Tracks the steps that delay a batch of nodes (gates and waits for pods), and stops a run when its
//! maintenance window closes.

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, ServerName, shell};
use pooldeck_planner::{
    plan::{
        OnFailure, Step,
        procedures::gates::{BATCH, FINAL_CHECK},
    },
    steps::NodeEffect,
};

use super::{EventKind, Reply, Run, StepState, policy::revert};

/// A gate, a wait for pods or a failed node test that blocks the run, with the reported reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldStep<'a> {
    pub step: &'a Step,
    /// The script's message, such as `waiting for shop/Deployment/web: 1 of 2 pods available`.
    pub reason: &'a str,
}

impl HeldStep<'_> {
    /// Returns the `force` reply that makes the run continue without waiting.
    pub fn force(&self) -> Reply {
        Reply::Force([self.step.override_key()].into())
    }

    /// Describes the effect of [`Self::force`] as an imperative.
    pub fn describe_force(&self) -> String {
        let server = &self.step.target;
        match self.step {
            step if step.is_gate() => format!("skip the gate before {server}"),
            step if step.action == FINAL_CHECK => "stop waiting for the workloads".to_owned(),
            step if step.precedes_drain() => format!("evict the pods on {server} now"),
            _ => format!("skip the test of {server}"),
        }
    }
}

impl Run {
    /// Returns the steps that block the run and that an operator can skip, including a gate that has
    /// timed out.
    pub fn held_steps(&self) -> impl Iterator<Item = HeldStep<'_>> {
        self.progress().filter_map(|(step, progress)| {
            let reason = match &progress.state {
                StepState::Verified => return None,
                _ if step.effect() == NodeEffect::Holds => progress.waiting_for.as_deref()?,

                // Unlike a gate or a wait, a node test holds the run only once it has failed.
                StepState::Failed { reason }
                    if step.is_node_test() && step.policy.on_failure == OnFailure::Pause =>
                {
                    &reason.message
                }
                _ => return None,
            };

            if !self.is_open() || self.rollback.is_some() || self.is_unneeded(step) {
                return None;
            }
            Some(HeldStep { step, reason })
        })
    }

    pub fn held_step(&self, server: &ServerName) -> Option<HeldStep<'_>> {
        self.held_steps().find(|held| held.step.target == *server)
    }

    /// Returns a diagnostic that says what the step waits for, with the command that skips it as the hint.
    pub fn explain_hold(&self, held: &HeldStep<'_>) -> Diagnostic {
        let id = self.id();
        let server = &held.step.target;
        let effect = held.describe_force();
        Diagnostic::new(ErrorKind::InProgress, held.reason).with_hint(format!(
            "to {effect}, run {}",
            shell!("pooldeck run resolve {} {} force", id, server)
        ))
    }

    /// Returns whether all servers in the step's batch have been skipped, so that it need not wait.
    pub fn is_unneeded(&self, step: &Step) -> bool {
        // A skipped server may have lost some of its pods before it was skipped.
        if step.action == FINAL_CHECK {
            return false;
        }

        // Even a pool without configured gates gets one, which records the available pods for all
        // batches.
        let pool = self.plan().pool.as_ref();
        if step.is_gate() && pool.is_some_and(|pool| !pool.settings.patching.has_gates()) {
            return false;
        }

        let batch = step
            .env
            .get(BATCH)
            .map_or(step.target.as_str(), String::as_str);
        batch
            .split(' ')
            .all(|name| self.reverted.contains_key(name) || self.left.contains(name))
    }

    /// Returns when the last step that [may have disturbed pods](Step::may_disturb_pods) ended.
    pub fn last_disturbance(&self) -> Option<Timestamp> {
        self.progress()
            .filter(|(step, _)| step.may_disturb_pods())
            .filter_map(|(_, progress)| progress.ended_at)
            .max()
    }

    /// Returns each time at which an operator forced this gate, wait for pods or node test.
    pub fn force_times(&self, step: &Step) -> impl Iterator<Item = Timestamp> {
        let forces = self.answers.iter().filter(|answer| {
            matches!(&answer.reply, Reply::Force(keys) if keys.contains(&step.override_key()))
        });
        forces.map(|answer| answer.at)
    }

    /// Returns whether the running attempt of a gate or a wait for pods should end now.
    pub(super) fn should_end_hold(&self, step: &Step) -> bool {
        let started = self
            .progress_of(step.id)
            .and_then(|progress| progress.attempt_times.last());
        let is_forced = self
            .force_times(step)
            .any(|forced| started.is_some_and(|started| *started <= forced));

        self.paused.is_some() || self.rollback.is_some() || self.is_unneeded(step) || is_forced
    }

    /// Schedules an open gate again if its batch has not started, because it may have closed during
    /// the pause that ends `at`.
    pub(super) fn repeat_gate(&mut self, at: Timestamp) {
        if self.rollback.is_some() {
            return;
        }

        let last_open_gate = self
            .progress()
            .filter(|(step, progress)| step.is_gate() && progress.state == StepState::Verified)
            .map(|(step, _)| step.id)
            .last();
        let Some(gate) = last_open_gate else {
            return;
        };

        let has_batch_started = self.progress().any(|(step, progress)| {
            step.needs.contains(&gate) && progress.state != StepState::Pending
        });
        if !has_batch_started {
            let reason = Diagnostic::new(ErrorKind::InProgress, "checking the gate again");
            self.steps[gate.index()].reopen(reason, at);
        }
    }

    /// Returns whether the run's maintenance window has closed.
    pub fn is_past_window(&self, now: Timestamp) -> bool {
        self.plan().policy.until.is_some_and(|until| until <= now)
    }

    /// Returns the events that skip, and uncordon, each server that was not drained before the window closed.
    pub fn close_window(&self, now: Timestamp) -> Vec<EventKind> {
        if !self.is_past_window(now) || !self.is_open() || self.rollback.is_some() {
            return Vec::new();
        }

        let undrained = self.progress().filter(|(step, progress)| {
            step.evicts()
                && progress.state != StepState::Verified
                && !self.is_excluded(&step.target)
        });
        undrained
            .map(|(step, _)| revert(&step.target, "the maintenance window closed"))
            .collect()
    }
}
