//! Scheduling: which steps can be applied or undone now, and when the run is over.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::{Outcome, RollbackCause, Run, StepProgress, StepState};
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::{Role, ScriptVerb, ServerName},
    plan::{Action, Request, Step, StepId, Undo},
};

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

/// Whether a server's steps are applied or undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Back,
    /// Neither. The server was skipped after its point of no return, or after it became a Ready
    /// node that may run pods.
    Halted,
}

impl Run {
    /// Returns whether a server's steps are currently applied or undone.
    pub fn direction(&self, server: &ServerName) -> Direction {
        if self.reverted.contains_key(server) {
            return Direction::Back;
        }
        // Lazy, because this function runs for every step and rarely needs the scan.
        let irreversible = || self.is_irreversible(server);
        if self.skipped.contains_key(server) {
            let keeps = self.rollback.is_none() || self.survives_rollback(server);
            let stays = irreversible() || keeps && self.has_joined(server);
            return if stays {
                Direction::Halted
            } else {
                Direction::Back
            };
        }
        match self.rollback {
            Some(_)
                if !irreversible() && !self.must_finish() && !self.survives_rollback(server) =>
            {
                Direction::Back
            }
            _ => Direction::Forward,
        }
    }

    /// Returns whether this run added the server and saw its node Ready.
    pub fn has_joined(&self, server: &ServerName) -> bool {
        self.progress().any(|(step, progress)| {
            step.target == *server
                && step.action == Action::AwaitReady
                && progress.state == StepState::Verified
        })
    }

    /// Returns the new servers that were skipped before they became Ready nodes.
    pub fn failed_to_join(&self) -> impl Iterator<Item = &ServerName> {
        let incoming = &self.record.plan.summary.incoming;
        self.skipped.keys().filter(|server| {
            incoming.iter().any(|new| new.server == **server) && !self.has_joined(server)
        })
    }

    /// Returns whether an irreversible step has started on the server, so that a rollback finishes
    /// it instead.
    pub fn is_irreversible(&self, server: &ServerName) -> bool {
        self.progress().any(|(step, progress)| {
            step.target == *server
                && step.action.undo() == Undo::Irreversible
                && progress.changes
                && progress.state != StepState::Undone
        })
    }

    pub fn any_irreversible(&self) -> bool {
        let targets = self.record.plan.targets();
        targets
            .into_iter()
            .any(|server| self.is_irreversible(server))
    }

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
                !self.waiting.contains_key(&step.target)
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
        let is_active =
            |state: &StepState| matches!(state, StepState::Running | StepState::Undoing);
        if self.steps.iter().any(|step| is_active(&step.state)) || self.runnable().next().is_some()
        {
            return None;
        }
        if let Some((step, reason)) = self.stuck_undo() {
            let text = reason.clone().context(format!(
                "{} of {} could not be undone",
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
            self.step_direction(step) == Direction::Forward && progress.state != StepState::Verified
        });
        let has_failed = |(_, progress): &(&Step, &StepProgress)| {
            matches!(progress.state, StepState::Failed { .. })
        };
        Some(match unverified.min_by_key(|it| !has_failed(it)) {
            Some((step, progress)) => Outcome::Stuck(match &progress.state {
                StepState::Failed { reason } => reason.clone().context(step.action.name()),
                _ => Diagnostic::new(
                    ErrorKind::FailedPrecondition,
                    format!("{} of {} cannot continue", step.action.name(), step.target),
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
            None if self.skipped.is_empty() && self.reverted.is_empty() => Outcome::Succeeded,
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
        ) && step.needs.iter().all(|need| self.is_met(*need))
            && (step.action != Action::VerifyPool || self.no_undo_pending())
    }

    /// A dependency is met when it is verified or its server no longer moves forward.
    fn is_met(&self, need: StepId) -> bool {
        let (Some(step), Some(progress)) = (self.record.plan.step(need), self.progress_of(need))
        else {
            return false;
        };
        progress.state == StepState::Verified || self.direction(&step.target) != Direction::Forward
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

    /// Returns whether the server is unreachable and is removed only by deleting its Node.
    pub fn is_force_removed(&self, server: &ServerName) -> bool {
        let plan = self.plan();
        let leaves = plan.summary.outgoing.iter();
        let released = |step: &Step| step.target == *server && step.action == Action::Release;
        leaves.map(|it| &it.server).any(|name| name == server) && !plan.steps.iter().any(released)
    }

    /// Returns whether the removal is past the drain and can no longer be reverted.
    pub fn has_left(&self, server: &ServerName) -> bool {
        if self.is_force_removed(server) {
            // Nothing runs on the server, so it is a member until its Node is deleted.
            return self.progress().any(|(step, progress)| {
                step.target == *server
                    && step.action == Action::RemoveNode
                    && progress.state == StepState::Verified
            });
        }
        self.progress().any(|(step, progress)| {
            step.target == *server
                && step.action.undo() == Undo::Irreversible
                && step.action != Action::Drain
                && progress.changes
        })
    }

    /// Returns whether a control plane can serve the API: it predates this run or was verified by
    /// it.
    pub fn serves_api(&self, control_plane: &ServerName) -> bool {
        let made = |step: &Step| matches!(step.action, Action::Init | Action::Join);
        self.progress()
            .filter(|(step, _)| step.target == *control_plane && made(step))
            .all(|(_, progress)| progress.state == StepState::Verified)
    }

    /// Returns whether destroying the pool has gone too far for any server to stay.
    pub(super) fn must_finish(&self) -> bool {
        let mut leaves = self.record.plan.summary.outgoing.iter();
        match &self.record.plan.request {
            Request::Destroy(wish) if wish.without_drain => self.any_irreversible(),
            Request::Destroy(_) => {
                leaves.any(|it| it.role == Role::ControlPlane && self.is_irreversible(&it.server))
            }
            _ => false,
        }
    }
}
