//! Rollback: which servers are undone or finished, and in what order steps are undone.
//!
//! A server's first irreversible step is its point of no return, after which a rollback finishes
//! the server instead of undoing it. A drain is a special case: evictions cannot be undone, but the
//! server can still be reverted by uncordoning it.

use super::{EventKind, Run, StepProgress, StepState};
use crate::{
    model::{Diagnostic, ErrorKind, ServerName},
    plan::{StateChange, Step, StepId, StepScope, Undo, UndoRule},
    steps::NodeEffect,
};

const CANCELLED_WHILE_BLOCKED: &str = "the run was cancelled while a PDB blocked the drain";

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
        // Lazy, because this function runs for every step and rarely needs the scan.
        let exempt = || self.rollback.is_none() || self.survives_rollback(server);
        if self.reverted.contains_key(server) {
            Direction::Back
        } else if self.skipped.contains_key(server) {
            if self.is_irreversible(server) || exempt() && self.has_joined(server) {
                Direction::Halted
            } else {
                Direction::Back
            }
        } else if exempt() || self.is_irreversible(server) || self.must_finish() {
            Direction::Forward
        } else {
            Direction::Back
        }
    }

    pub(super) fn step_direction(&self, step: &Step) -> Direction {
        if step.policy.scope == StepScope::Pool && self.rollback.is_none() {
            return Direction::Forward;
        }
        self.direction(&step.target)
    }

    fn irreversible_steps(&self) -> impl Iterator<Item = &Step> {
        self.progress()
            .filter(|(step, progress)| progress.changes && step.action.undo() == Undo::Irreversible)
            .map(|(step, _)| step)
    }

    /// Returns whether the server is past its point of no return.
    pub fn is_irreversible(&self, server: &ServerName) -> bool {
        self.irreversible_steps().any(|step| step.target == *server)
    }

    /// Returns whether any server is past its point of no return.
    pub fn any_irreversible(&self) -> bool {
        self.irreversible_steps().next().is_some()
    }

    /// Returns whether an irreversible step other than a drain has started on the server.
    pub fn is_committed(&self, server: &ServerName) -> bool {
        if self.is_force_removed(server) {
            // Nothing runs on the server, so it is a member until its Node is deleted.
            return self.has_recorded(server, &StateChange::ForceRemove);
        }
        self.irreversible_steps()
            .any(|step| step.target == *server && !step.evicts())
    }

    /// Returns whether the run as a whole is past its point of no return.
    pub(super) fn must_finish(&self) -> bool {
        let decisive = &self.plan().policy.decisive;
        !decisive.is_empty()
            && self
                .irreversible_steps()
                .any(|step| decisive.contains(&step.target))
    }

    pub(super) fn is_revertible(&self, server: &ServerName) -> bool {
        !self.is_committed(server) && !self.must_finish()
    }

    fn has_irreversible_removal(&self) -> bool {
        self.irreversible_steps()
            .any(|step| self.is_leaving(&step.target))
    }

    /// Returns whether the server is exempt from rollback because a removal in the same run is
    /// irreversible. Ready replacements then stay, so the pool never loses both servers.
    pub(super) fn survives_rollback(&self, server: &ServerName) -> bool {
        !self.plan().policy.joining.is_empty()
            && !self.is_leaving(server)
            && self.has_irreversible_removal()
            && (!self.is_joining(server) || self.has_joined(server))
    }

    /// Returns the new Ready nodes that a rollback would now reset without a drain, losing their
    /// pods' local data.
    pub fn nodes_lost_on_rollback(&self) -> Vec<&ServerName> {
        if self.has_irreversible_removal() {
            return Vec::new();
        }
        let joining = self.plan().policy.joining.iter();
        joining.filter(|name| self.has_joined(name)).collect()
    }

    /// Returns the outcome's label, distinguishing a replacement that completed despite a cancel.
    pub fn outcome_label(&self) -> Option<&'static str> {
        let outcome = self.outcome.as_ref()?;
        let policy = &self.plan().policy;
        let completed = self.rollback.is_some()
            && !policy.joining.is_empty()
            && !policy.leaving.is_empty()
            && policy.joining.iter().all(|it| self.has_joined(it))
            && policy.leaving.iter().all(|it| self.has_left(it));
        Some(if completed {
            "cancelled too late"
        } else {
            outcome.label()
        })
    }

    /// Returns the events that accompany [`EventKind::RollingBack`], which must not be applied yet.
    ///
    /// All waits end. Removals that wait for an operator or a PDB are reverted if possible, and so
    /// are members that were only drained temporarily.
    pub fn after_rollback_started(&self) -> Vec<EventKind> {
        let end_wait = |server: &ServerName| EventKind::WaitEnded {
            server: server.clone(),
        };
        let unattended = |server: &&ServerName| !self.awaiting_operator.contains(*server);
        let mut events = Vec::new();
        for server in &self.awaiting_operator {
            let reverted =
                self.try_revert_removal(server, "the run was cancelled while awaiting an operator");
            events.push(reverted.unwrap_or_else(|| end_wait(server)));
        }
        for server in self.blocked_drains().map(|it| it.server).filter(unattended) {
            events.extend(self.try_revert_removal(server, CANCELLED_WHILE_BLOCKED));
        }
        events.extend(self.waiting.keys().filter(unattended).map(end_wait));

        let failures: Vec<_> = self.paused_failures().collect();
        events.extend(
            failures
                .iter()
                .map(|(step, reason)| EventKind::RemovalReverted {
                    server: step.target.clone(),
                    reason: (*reason).clone().context(step.action.name()),
                }),
        );
        for step in &self.plan().steps {
            let server = &step.target;
            if step.effect() == NodeEffect::Cordons
                && !self.is_leaving(server)
                && self.has_needs_met(step)
                && self.is_revertible(server)
                && failures.iter().all(|(failed, _)| failed.target != *server)
            {
                events.push(revert(server, "the run was rolled back"));
            }
        }
        events
    }

    /// Reverts a removal whose drain becomes blocked during a rollback, instead of waiting for its
    /// timeout.
    pub(super) fn after_drain_blocked(&self, drain: StepId) -> Option<EventKind> {
        let server = &self.plan().step(drain)?.target;
        if self.rollback.is_none() || self.is_excluded(server) {
            return None;
        }
        self.try_revert_removal(server, CANCELLED_WHILE_BLOCKED)
    }

    fn try_revert_removal(&self, server: &ServerName, message: &str) -> Option<EventKind> {
        (self.is_leaving(server) && self.is_revertible(server)).then(|| revert(server, message))
    }

    pub(super) fn may_undo(&self, step: &Step) -> bool {
        self.needs_undo(step)
            && !self.progress().any(|(other, progress)| {
                self.undoes_before(other, step) && self.blocks_undo(other, progress)
            })
    }

    /// Returns whether `first` must be undone before `second`.
    pub(super) fn undoes_before(&self, first: &Step, second: &Step) -> bool {
        let cleans_up = |step: &Step| step.policy.undo == UndoRule::CleansUpAfter(second.id);
        match &second.policy.undo {
            UndoRule::CleansUpAfter(creator) if *creator == first.id => true,
            UndoRule::After(steps) if steps.contains(&first.id) => true,
            _ if cleans_up(first) => false,
            // Depending on a step's cleanup step counts as depending on the step itself.
            _ => {
                first.target == second.target && first.id > second.id
                    || first.needs.iter().any(|need| {
                        *need == second.id || self.plan().step(*need).is_some_and(cleans_up)
                    })
            }
        }
    }

    /// Returns whether the step is reversible and made a change, or has to clean up after one.
    pub(super) fn has_undo_work(&self, step: &Step) -> bool {
        let changed = |id| self.progress_of(id).is_some_and(|it| it.changes);
        step.action.undo() == Undo::Reversible
            && match step.policy.undo {
                UndoRule::Never => false,
                UndoRule::CleansUpAfter(creator) => changed(creator) || changed(step.id),
                UndoRule::InReverse | UndoRule::After(_) => changed(step.id),
            }
    }

    fn needs_undo(&self, step: &Step) -> bool {
        self.has_undo_work(step)
            && self.progress_of(step.id).is_some_and(|it| {
                !it.is_active()
                    && !matches!(it.state, StepState::Undone | StepState::UndoFailed { .. })
            })
    }

    fn blocks_undo(&self, step: &Step, progress: &StepProgress) -> bool {
        // After a failed undo, earlier steps stay in place and the server keeps its claim.
        progress.is_active()
            || matches!(progress.state, StepState::UndoFailed { .. })
            || self.needs_undo(step) && self.direction(&step.target) == Direction::Back
    }

    /// Returns whether all undo work is finished and the run is not rolling back. Until then the
    /// cluster can have extra nodes.
    pub(super) fn no_undo_pending(&self) -> bool {
        // After a failed undo the rest is left for a later cleanup.
        let abandoned = |server| {
            self.steps_on(server)
                .any(|(_, it)| matches!(it.state, StepState::UndoFailed { .. }))
        };
        self.rollback.is_none()
            && !self.progress().any(|(step, progress)| {
                self.direction(&step.target) == Direction::Back
                    && (progress.is_active() || self.needs_undo(step) && !abandoned(&step.target))
            })
    }
}

pub(super) fn revert(server: &ServerName, message: &str) -> EventKind {
    EventKind::RemovalReverted {
        server: server.clone(),
        reason: Diagnostic::new(ErrorKind::Cancelled, message),
    }
}
