//! Scheduling: which steps can be applied or undone now, and when the run is over.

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

/// A step attempt that is ready to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Job {
    pub step: StepId,
    /// Apply or undo.
    pub verb: ScriptVerb,
    /// Counts from 1.
    pub attempt: u32,
}

impl Run {
    /// Returns the jobs that can start at `now`, at most one per target.
    pub fn ready(&self, now: Timestamp) -> Vec<Job> {
        if self.outcome.is_some() || self.paused.is_some() {
            return Vec::new();
        }
        let due = |state: &StepState| match state {
            StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } => {
                *after <= now || now + MAX_RETRY_DELAY <= *after
            }
            _ => true,
        };
        let mut targets = BTreeSet::new();
        self.runnable()
            .filter(|(step, job)| {
                let takes_out = matches!(step.effect(), NodeEffect::Cordons | NodeEffect::Evicts);
                let is_too_late =
                    takes_out && job.verb == ScriptVerb::Apply && self.is_past_window(now);
                !is_too_late
                    && !self.waiting.contains_key(&step.target)
                    && self
                        .progress_of(job.step)
                        .is_some_and(|progress| due(&progress.state))
                    && targets.insert(&step.target)
            })
            .map(|(_, job)| job)
            .collect()
    }

    /// Returns the time of the earliest retry that can be scheduled.
    pub fn next_retry(&self) -> Option<Timestamp> {
        self.runnable()
            .filter(|(step, _)| self.paused.is_none() && !self.waiting.contains_key(&step.target))
            .filter_map(|(_, job)| match &self.progress_of(job.step)?.state {
                StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } => {
                    Some(*after)
                }
                _ => None,
            })
            .min()
    }

    /// Returns the outcome once no step is running and none can start.
    pub fn final_outcome(&self) -> Option<Outcome> {
        if self.outcome.is_some() {
            return self.outcome.clone();
        }
        if self.steps.iter().any(StepProgress::is_active)
            || self.runnable().next().is_some()
            || self.paused_failures().next().is_some()
        {
            return None;
        }
        if let Some((step, reason)) = self.stuck_undo() {
            let text = reason.clone().context(format!(
                "failed to undo {} on {}",
                step.action.name(),
                step.target
            ));
            return Some(Outcome::Stuck(text));
        }
        if let Some((cause, _)) = &self.rollback {
            return Some(match cause {
                // Irreversible work was finished, so the run was not fully rolled back.
                RollbackCause::Rollback if self.any_irreversible() => Outcome::Cancelled,
                RollbackCause::Cancel => Outcome::Cancelled,
                RollbackCause::Rollback => Outcome::RolledBack,
                RollbackCause::Failure => Outcome::Failed(self.first_failure()),
            });
        }
        let unverified = self.progress().filter(|(step, progress)| {
            self.step_direction(step) == Direction::Forward && !progress.lets_dependents_run(step)
        });
        let has_failed = |(_, progress): &(&Step, &StepProgress)| {
            matches!(progress.state, StepState::Failed { .. })
        };
        Some(match unverified.min_by_key(|it| !has_failed(it)) {
            Some((step, progress)) => Outcome::Stuck(match &progress.state {
                StepState::Failed { reason } => reason.clone().context(step.action.name()),
                _ => Diagnostic::new(
                    ErrorKind::FailedPrecondition,
                    format!("{} cannot continue on {}", step.action.name(), step.target),
                ),
            }),
            None if self
                .record
                .plan
                .targets()
                .iter()
                .all(|server| self.skipped.contains_key(*server))
                && !self.skipped.is_empty() =>
            {
                Outcome::Failed(self.first_failure())
            }
            None if self.shutdown_failures().next().is_some() => {
                // The last failure is the most relevant: a server that is still running.
                let mut failures: Vec<_> = self.shutdown_failures().collect();
                let last = failures.pop().unwrap_or_else(|| self.first_failure());
                let others = failures.iter().rev().map(Diagnostic::summary);
                let causes: Vec<_> = last
                    .cause
                    .clone()
                    .into_iter()
                    .chain(others.take(8))
                    .collect();
                Outcome::Degraded(Diagnostic {
                    cause: (!causes.is_empty()).then(|| causes.join("\n")),
                    ..last
                })
            }
            None if self.skipped.is_empty() && self.reverted.is_empty() => {
                self.outcome_for_workloads()
            }
            None => Outcome::SucceededWithout(
                self.skipped
                    .keys()
                    .chain(self.reverted.keys())
                    .cloned()
                    .collect(),
            ),
        })
    }

    /// Returns the jobs whose dependencies are met, ignoring retry delays, pauses and waits.
    pub(super) fn runnable(&self) -> impl Iterator<Item = (&Step, Job)> {
        // Computed once, since a large pool has thousands of steps.
        let busy = self.busy_targets();
        self.progress().filter_map(move |(step, progress)| {
            if busy.contains(&step.target) {
                return None;
            }
            let verb = match self.step_direction(step) {
                Direction::Forward if self.may_apply(step) => ScriptVerb::Apply,
                Direction::Back if self.may_undo(step) => ScriptVerb::Undo,
                _ => return None,
            };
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
            Some((
                step,
                Job {
                    step: step.id,
                    verb,
                    attempt,
                },
            ))
        })
    }

    fn may_apply(&self, step: &Step) -> bool {
        let Some(progress) = self.progress_of(step.id) else {
            return false;
        };
        matches!(
            progress.state,
            StepState::Pending | StepState::Retrying { .. }
        ) && self.has_needs_met(step)
            && (step.policy.scope == StepScope::Server || self.no_undo_pending())
    }

    /// Returns whether each dependency is verified or no longer moves forward.
    ///
    /// A member can be excluded before its turn. Its steps then pass on their own dependencies, so that
    /// the batches before and after it keep their order.
    pub(super) fn has_needs_met(&self, step: &Step) -> bool {
        let keeps_order =
            self.rollback.is_none() && (self.plan().policy.rolling || !self.left.is_empty());
        let (mut inherited, mut visited) = (Vec::new(), BTreeSet::new());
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
        let needs_cleanup =
            |step: &Step| self.rollback.is_none() && self.skipped.contains_key(&step.target);
        self.progress()
            .find_map(|(step, progress)| match &progress.state {
                StepState::UndoFailed { reason } if !needs_cleanup(step) => Some((step, reason)),
                _ => None,
            })
    }

    fn first_failure(&self) -> Diagnostic {
        let skipped = || {
            let (server, reason) = self.skipped.first_key_value()?;
            Some(reason.clone().context(server))
        };
        let failure = self.failure.clone().or_else(skipped);
        failure.unwrap_or_else(|| Diagnostic::new(ErrorKind::Internal, "no failure was recorded"))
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
