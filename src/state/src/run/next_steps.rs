//! Decides which steps can be applied or undone now, and when the run is over.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Diagnostic, ErrorKind, ScriptVerb, ServerName};
use pooldeck_planner::{
    plan::{Step, StepId, StepScope},
    steps::NodeEffect,
};

use super::{Direction, Outcome, RollbackCause, Run, StepProgress, StepState};

/// Upper bound of a retry delay. A later retry time means that the clock was set back, so the retry
/// is due.
pub const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(1);

/// How many failures the outcome of a degraded shutdown lists besides the last.
const LISTED_FAILURES: usize = 8;

/// A step attempt that is ready to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadyStep {
    pub step: StepId,
    /// Apply or undo.
    pub verb: ScriptVerb,
    /// Counts from 1.
    pub attempt: u32,
}

impl Run {
    /// Returns the steps that can start at `now`, at most one per target.
    pub fn ready(&self, now: Timestamp) -> Vec<ReadyStep> {
        if self.outcome.is_some() || self.paused.is_some() {
            return Vec::new();
        }

        let mut steps = Vec::new();
        let mut targets = BTreeSet::new();
        for (step, ready) in self.runnable() {
            // After the maintenance window, no further node is taken out of service.
            let takes_out = matches!(step.effect(), NodeEffect::Cordons | NodeEffect::Evicts);
            if takes_out && ready.verb == ScriptVerb::Apply && self.is_past_window(now) {
                continue;
            }
            if self.waits_for_server(step) || !self.is_due(ready.step, now) {
                continue;
            }

            // This comes last, so that a step that cannot start does not occupy its server.
            if targets.insert(&step.target) {
                steps.push(ready);
            }
        }
        steps
    }

    /// Returns whether the step cannot start until its server's wait ends.
    pub fn waits_for_server(&self, step: &Step) -> bool {
        self.waiting.contains_key(&step.target) && !self.lifts_cordon(step)
    }

    /// Returns whether the step's retry delay, if any, is over. See [`MAX_RETRY_DELAY`].
    fn is_due(&self, step: StepId, now: Timestamp) -> bool {
        let Some(progress) = self.progress_of(step) else {
            return false;
        };
        progress
            .retry_at()
            .is_none_or(|after| after <= now || now + MAX_RETRY_DELAY <= after)
    }

    /// Returns the time of the earliest retry that can be scheduled.
    pub fn next_retry(&self) -> Option<Timestamp> {
        if self.paused.is_some() {
            return None;
        }

        self.runnable()
            .filter(|(step, _)| !self.waits_for_server(step))
            .filter_map(|(_, ready)| self.progress_of(ready.step)?.retry_at())
            .min()
    }

    /// Returns the outcome once no step is running and none can start.
    pub fn final_outcome(&self) -> Option<Outcome> {
        if self.outcome.is_some() {
            return self.outcome.clone();
        }

        // A failure that has paused the run is not final, because resuming retries it.
        if self.steps.iter().any(StepProgress::is_active)
            || self.runnable().next().is_some()
            || self.paused_failures().next().is_some()
            || !self.stopped_drains.is_empty()
        {
            return None;
        }

        // This precedes the rollback's outcome, which would hide that changes were left behind.
        if let Some((step, reason)) = self.stuck_undo() {
            let text = reason.clone().context(format!(
                "failed to undo {} on {}",
                step.action.name(),
                step.target
            ));
            return Some(Outcome::Stuck(text));
        }
        if let Some(cause) = self.rollback_cause() {
            return Some(match cause {
                // Irreversible work was finished, so the run was not fully rolled back.
                RollbackCause::Rollback if self.any_irreversible() => Outcome::Cancelled,
                RollbackCause::Cancel => Outcome::Cancelled,
                RollbackCause::Rollback => Outcome::RolledBack,
                RollbackCause::Failure => Outcome::Failed(self.first_failure()),
            });
        }

        Some(self.outcome_without_rollback())
    }

    /// Returns the outcome of a run that has advanced as far as it can. The worst finding decides.
    fn outcome_without_rollback(&self) -> Outcome {
        if let Some(reason) = self.stuck_reason() {
            return Outcome::Stuck(reason);
        }

        let targets = self.plan().targets();
        if !self.skipped.is_empty() && targets.iter().all(|name| self.skipped.contains_key(*name)) {
            return Outcome::Failed(self.first_failure());
        }

        if let Some(error) = self.shutdown_error() {
            return Outcome::Degraded(error);
        }

        if self.skipped.is_empty() && self.reverted.is_empty() {
            return self.outcome_for_workloads();
        }
        let excluded = self.skipped.keys().chain(self.reverted.keys());
        Outcome::SucceededWithout(excluded.cloned().collect())
    }

    /// Describes a step that should have been applied but was not, if there is one.
    fn stuck_reason(&self) -> Option<Diagnostic> {
        let mut first_blocked = None;
        for (step, progress) in self.progress() {
            if self.step_direction(step) != Direction::Forward || progress.lets_dependents_run(step)
            {
                continue;
            }
            // A failure explains more than a step that merely could not start.
            if let StepState::Failed { reason } = &progress.state {
                return Some(reason.clone().context(step.action.name()));
            }
            first_blocked.get_or_insert(step);
        }

        let step = first_blocked?;
        let message = format!("{} cannot continue on {}", step.action.name(), step.target);
        Some(Diagnostic::new(ErrorKind::FailedPrecondition, message))
    }

    /// Combines the failures after which a shutdown has continued, and its unclean stops, into one error.
    fn shutdown_error(&self) -> Option<Diagnostic> {
        // The last failure is the most relevant: a server that is still running.
        let mut failures = self.shutdown_failures();
        let unclean = self.unclean_stop_error();
        let Some(mut error) = failures.pop() else {
            return unclean;
        };

        let mut causes = Vec::from_iter(error.cause.take());
        causes.extend(unclean.and_then(|unclean| unclean.cause));
        causes.extend(
            failures
                .iter()
                .rev()
                .take(LISTED_FAILURES)
                .map(Diagnostic::summary),
        );
        if !causes.is_empty() {
            error.cause = Some(causes.join("\n"));
        }
        Some(error)
    }

    /// Returns the steps whose dependencies are met, ignoring retry delays, pauses and waits.
    pub(super) fn runnable(&self) -> impl Iterator<Item = (&Step, ReadyStep)> {
        // Computed once, since a large pool has thousands of steps.
        let busy = self.busy_targets();
        self.progress().filter_map(move |(step, progress)| {
            if busy.contains(&step.target) {
                return None;
            }
            let verb = match self.step_direction(step) {
                Direction::Forward if self.lifts_cordon(step) => ScriptVerb::Undo,
                Direction::Forward if self.may_apply(step) => ScriptVerb::Apply,
                Direction::Back if self.may_undo(step) => ScriptVerb::Undo,
                _ => return None,
            };

            // An undo counts its attempts from 1, even if the apply was being retried.
            let is_retry = match progress.state {
                StepState::UndoRetrying { .. } => verb == ScriptVerb::Undo,
                StepState::Retrying { .. } => verb == ScriptVerb::Apply,
                _ => false,
            };
            let attempt = if is_retry {
                progress.attempt.saturating_add(1)
            } else {
                1
            };

            let ready = ReadyStep {
                step: step.id,
                verb,
                attempt,
            };
            Some((step, ready))
        })
    }

    /// Returns whether the step has yet to be applied, and nothing has to happen before it.
    fn may_apply(&self, step: &Step) -> bool {
        let Some(progress) = self.progress_of(step.id) else {
            return false;
        };
        if !matches!(
            progress.state,
            StepState::Pending | StepState::Retrying { .. }
        ) {
            return false;
        }
        if !self.has_needs_met(step) {
            return false;
        }

        // A pool-wide step waits until skipped and reverted servers have been undone, because the
        // cluster can have extra nodes until then.
        step.policy.scope == StepScope::Server || self.no_undo_pending()
    }

    /// Returns whether each dependency is verified or no longer moves forward.
    ///
    /// A member can be excluded before its turn. Its steps then pass on their own dependencies, so that
    /// the batches before and after it keep their order.
    pub(super) fn has_needs_met(&self, step: &Step) -> bool {
        let keeps_order =
            self.rollback.is_none() && (self.plan().policy.rolling || !self.left.is_empty());

        let mut inherited = Vec::new();
        let mut visited = BTreeSet::new();
        let mut needs = &step.needs;
        loop {
            for id in needs {
                let Some((need, progress)) = self.plan().step(*id).zip(self.progress_of(*id))
                else {
                    return false;
                };
                if progress.lets_dependents_run(need) {
                    continue;
                }
                if self.step_direction(need) == Direction::Forward {
                    return false;
                }

                // This dependency will never be applied, so wait for its dependencies instead.
                if keeps_order && visited.insert(*id) {
                    inherited.push(&need.needs);
                }
            }

            let Some(next) = inherited.pop() else {
                return true;
            };
            needs = next;
        }
    }

    pub fn is_undoing(&self, server: &ServerName) -> bool {
        self.progress()
            .any(|(step, progress)| step.target == *server && progress.state == StepState::Undoing)
    }

    /// Finds a failed undo that leaves the run stuck. A skipped server is marked for cleanup
    /// instead.
    fn stuck_undo(&self) -> Option<(&Step, &Diagnostic)> {
        for (step, progress) in self.progress() {
            let StepState::UndoFailed { reason } = &progress.state else {
                continue;
            };
            let needs_cleanup = self.rollback.is_none() && self.skipped.contains_key(&step.target);
            if !needs_cleanup {
                return Some((step, reason));
            }
        }
        None
    }

    /// Returns the error of a failed run: its first failed step, or else why a server was skipped.
    fn first_failure(&self) -> Diagnostic {
        if let Some(failure) = &self.failure {
            return failure.clone();
        }
        match self.skipped.first_key_value() {
            Some((server, reason)) => reason.clone().context(server),
            None => Diagnostic::new(ErrorKind::Internal, "no failure was recorded"),
        }
    }

    /// Returns `false` for a control plane that this run has yet to start, or is about to remove
    /// from etcd.
    pub fn serves_api(&self, control_plane: &ServerName) -> bool {
        self.steps_on(control_plane)
            .all(|(step, progress)| match step.effect() {
                NodeEffect::Starts => progress.state == StepState::Verified,
                NodeEffect::LeavesEtcd => {
                    progress.state != StepState::Verified
                        && !(self.direction(control_plane) == Direction::Forward
                            && self.has_needs_met(step))
                }
                _ => true,
            })
    }
}
