//! Applies the plan's failure policy: derives the events that must be stored together with another.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{Direction, EventKind, RollbackCause, Run, StepState, step_failure};
use crate::{
    model::{Diagnostic, ErrorKind, ServerName},
    plan::{IfBlocked, OnFailure, Step, StepScope},
};

/// Recorded as the author of automatic pauses and rollbacks.
const AUTOMATIC: &str = "captain";

impl Run {
    /// Returns the events to store for `event`: usually the event itself and its consequences.
    ///
    /// They must go into one commit, because a captain that restarts does not derive them again.
    pub fn with_consequences(&self, event: &EventKind, now: Timestamp) -> Vec<EventKind> {
        let mut events = vec![event.clone()];
        match event {
            EventKind::Failed { step, reason } => {
                if let Some(step) = self.plan().step(*step) {
                    if let Some(instead) = self.defer_failure(step, reason, now) {
                        return instead;
                    }
                    events.extend(self.after_failure(step, reason));
                }
            }
            // A late report from an attempt that predates the rollback must not delay it.
            EventKind::Waiting { server, .. }
                if !self.is_advancing(server) && !self.is_undoing(server) =>
            {
                return Vec::new();
            }
            EventKind::Blocked { step, pods } if self.is_reported(*step, pods) => {
                return Vec::new();
            }
            EventKind::Blocked { step, pods } if !pods.is_empty() => {
                events.extend(self.after_drain_blocked(*step));
            }
            _ => (),
        }
        if events
            .iter()
            .any(|it| matches!(it, EventKind::RollingBack { .. }))
        {
            events.extend(self.after_rollback_started());
        }
        events
    }

    /// Returns whether the server's steps proceed as planned, with no rollback, skip or revert.
    pub fn is_advancing(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.direction(server) == Direction::Forward
    }

    /// Returns the events that replace a drain's failure if it must wait for an operator.
    fn defer_failure(
        &self,
        step: &Step,
        reason: &Diagnostic,
        now: Timestamp,
    ) -> Option<Vec<EventKind>> {
        let server = &step.target;
        if !step.evicts() || !self.is_advancing(server) {
            return None;
        }
        if self.is_outdated(step) {
            return Some(vec![EventKind::retrying(step.id, reason.clone(), now)]);
        }
        // Only a drain that a PDB blocks can be resolved. Other failures still pause the run.
        let pauses =
            step.policy.on_failure == OnFailure::Pause && self.blocked_drain(server).is_none();
        if pauses || self.on_timeout(step) != IfBlocked::Wait {
            return None;
        }
        let id = self.id();
        let reason = reason.clone().with_hint(format!(
            "unblock these pods and run `pooldeck run resume {id}`, or uncordon {server} with `pooldeck run cancel {id}`"
        ));
        Some(vec![
            EventKind::retrying(step.id, reason.clone(), now),
            EventKind::AwaitingOperator {
                server: server.clone(),
                reason,
            },
        ])
    }

    fn after_failure(&self, step: &Step, reason: &Diagnostic) -> Vec<EventKind> {
        let server = &step.target;
        let rolling_back = self.rollback.is_some();
        let already_decided = match step.policy.scope {
            StepScope::Server => self.is_excluded(server),
            StepScope::Pool => rolling_back,
        };
        if already_decided {
            return Vec::new();
        }
        let message = step_failure(step, reason).message;
        let reason = reason.clone().context(step.action.name());
        let revert = || EventKind::RemovalReverted {
            server: server.clone(),
            reason: reason.clone(),
        };
        let roll_back = || EventKind::RollingBack {
            by: AUTOMATIC.to_owned(),
            cause: RollbackCause::Failure,
        };
        let breaks_group = !rolling_back && !self.must_finish() && self.is_required(server);
        match step.policy.on_failure {
            OnFailure::Stop => Vec::new(),
            OnFailure::Pause if rolling_back => vec![revert()],
            OnFailure::Pause if self.paused.is_some() => Vec::new(),
            OnFailure::Pause => vec![EventKind::Paused {
                by: AUTOMATIC.to_owned(),
                reason: message,
            }],
            OnFailure::RollBack if !rolling_back => vec![roll_back()],
            OnFailure::RevertServer if self.is_revertible(server) => [revert()]
                .into_iter()
                .chain(breaks_group.then(roll_back))
                .collect(),
            // Skipping would remove the server from a pool that the rollback preserves.
            _ if rolling_back && self.is_leaving(server) && self.is_revertible(server) => {
                vec![revert()]
            }
            _ if breaks_group && !self.is_irreversible(server) => vec![roll_back()],
            _ => self.skip(server, reason),
        }
    }

    /// Returns the failed steps that resuming the run will retry.
    pub(super) fn paused_failures(&self) -> impl Iterator<Item = (&Step, &Diagnostic)> {
        self.progress()
            .filter_map(|(step, progress)| match &progress.state {
                StepState::Failed { reason }
                    if step.policy.on_failure == OnFailure::Pause
                        && self.rollback.is_none()
                        && self.step_direction(step) == Direction::Forward =>
                {
                    Some((step, reason))
                }
                _ => None,
            })
    }

    /// Returns whether the server was skipped or reverted.
    pub(super) fn is_excluded(&self, server: &ServerName) -> bool {
        self.skipped.contains_key(server) || self.reverted.contains_key(server)
    }

    /// Returns whether one of the plan's groups would miss its minimum without this server.
    pub(super) fn is_required(&self, server: &ServerName) -> bool {
        let remains = |other: &&ServerName| *other != server && !self.is_excluded(other);
        self.plan().policy.groups.iter().any(|group| {
            group.servers.contains(server)
                && group.servers.iter().filter(remains).count() < group.min_successes
        })
    }

    /// Skips a server and reverts the removals that depend on it.
    pub(super) fn skip(&self, server: &ServerName, reason: Diagnostic) -> Vec<EventKind> {
        let skipped = EventKind::Skipped {
            server: server.clone(),
            reason,
        };
        let reverted = self.replaced_by(server).into_iter().map(|kept| {
            let message = format!("its replacement {server} did not join");
            EventKind::RemovalReverted {
                server: kept.clone(),
                reason: Diagnostic::new(ErrorKind::FailedPrecondition, message),
            }
        });
        [skipped].into_iter().chain(reverted).collect()
    }

    /// Returns the members whose pending removal waits for `joining` to join.
    fn replaced_by(&self, joining: &ServerName) -> BTreeSet<&ServerName> {
        if !self.is_joining(joining) {
            return BTreeSet::new();
        }
        let plan = self.plan();
        let dependents = plan.steps.iter().filter(|step| {
            let mut needs = step.needs.iter().filter_map(|id| plan.step(*id));
            needs.any(|need| need.target == *joining)
        });
        dependents
            .map(|step| &step.target)
            .filter(|server| self.is_leaving(server) && !self.has_left(server))
            .filter(|server| !self.reverted.contains_key(*server))
            .collect()
    }
}
