//! Rollback: which steps are undone, in what order, and which servers stay in the pool.

use super::{Direction, EventKind, Run, StepState};
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::ServerName,
    plan::{Action, Step, StepId, Undo},
};

impl Run {
    pub(super) fn may_undo(&self, step: &Step) -> bool {
        self.needs_undo(step)
            && !self
                .progress()
                .any(|(other, _)| self.undoes_before(other, step) && self.blocks_undo(other))
    }

    /// Returns whether `other` must be undone before `step`.
    ///
    /// The order is the reverse of the plan, except that a Node is deleted only after its kubelet
    /// has stopped. A running kubelet registers again within seconds.
    pub(super) fn undoes_before(&self, other: &Step, step: &Step) -> bool {
        let same = other.target == step.target;
        match (other.action, step.action) {
            (Action::Join, Action::AwaitReady) if same => return true,
            (Action::AwaitReady, Action::Join) if same => return false,
            // Deleting a Node needs the API server, which undoing init removes.
            (Action::AwaitReady, Action::Init) => return true,
            _ => (),
        }
        let needs = |id: &StepId| {
            let need = self.record.plan.step(*id);
            *id == step.id
                || step.action == Action::Join
                    && need.is_some_and(|need| {
                        need.action == Action::AwaitReady && need.target == step.target
                    })
        };
        same && other.id > step.id || other.needs.iter().any(needs)
    }

    /// Returns whether the step has changes that are not undone yet.
    fn needs_undo(&self, step: &Step) -> bool {
        // Even a failed join can create the Node, which the undo of await-ready deletes.
        let by_join = step.action == Action::AwaitReady && self.has_begun_to_join(&step.target);
        self.progress_of(step.id).is_some_and(|progress| {
            step.action.undo() == Undo::Reversible
                && match progress.state {
                    StepState::Pending => by_join,
                    StepState::Verified
                    | StepState::Failed { .. }
                    | StepState::Retrying { .. }
                    | StepState::UndoRetrying { .. } => by_join || progress.changes,
                    _ => false,
                }
        })
    }

    fn has_failed_to_undo(&self, server: &ServerName) -> bool {
        self.progress().any(|(step, progress)| {
            step.target == *server && matches!(progress.state, StepState::UndoFailed { .. })
        })
    }

    pub(super) fn has_begun_to_join(&self, server: &ServerName) -> bool {
        self.progress().any(|(step, progress)| {
            step.target == *server && step.action == Action::Join && progress.changes
        })
    }

    /// Returns whether the step prevents undoing its dependencies.
    fn blocks_undo(&self, step: &Step) -> bool {
        let running = self.progress_of(step.id).is_some_and(|progress| {
            // After a failed undo, earlier steps stay in place and the server keeps its claim.
            matches!(
                progress.state,
                StepState::Running | StepState::Undoing | StepState::UndoFailed { .. }
            )
        });
        running || (self.direction(&step.target) == Direction::Back && self.needs_undo(step))
    }

    /// Returns whether all undo work is finished and the run is not rolling back. Until then the
    /// cluster can have extra nodes.
    pub(super) fn no_undo_pending(&self) -> bool {
        self.rollback.is_none()
            && self.progress().all(|(step, progress)| {
                let is_active = matches!(progress.state, StepState::Running | StepState::Undoing);
                // After a failed undo the rest is left for a later cleanup.
                let pending = self.needs_undo(step) && !self.has_failed_to_undo(&step.target);
                self.direction(&step.target) != Direction::Back || !pending && !is_active
            })
    }

    /// A step follows its server's direction, except for the final pool verification.
    pub(super) fn step_direction(&self, step: &Step) -> Direction {
        if step.action == Action::VerifyPool && self.rollback.is_none() {
            return Direction::Forward;
        }
        self.direction(&step.target)
    }

    /// Returns the events that accompany [`EventKind::RollingBack`].
    ///
    /// Removals that wait for an operator or a PDB are reverted if possible. All other waits end.
    pub fn after_rollback_started(&self) -> Vec<EventKind> {
        let awaiting = self.awaiting_operator.iter().map(|server| {
            let stays = self.try_revert(server, "the run was ended while it waited for a person");
            stays.unwrap_or_else(|| EventKind::WaitEnded {
                server: server.clone(),
            })
        });
        let blocked = self.blocked_drains().map(|it| it.server);
        let blocked = blocked.filter(|it| !self.awaiting_operator.contains(*it));
        let blocked = blocked.filter_map(|it| self.try_revert(it, CANCELLED_WHILE_BLOCKED));
        let waiting = self
            .waiting
            .keys()
            .filter(|it| !self.awaiting_operator.contains(*it));
        let resumed = waiting
            .cloned()
            .map(|server| EventKind::WaitEnded { server });
        let emptied = self
            .emptied()
            .into_iter()
            .map(|server| EventKind::RemovalReverted {
                server: server.clone(),
                reason: Diagnostic::new(ErrorKind::Cancelled, "maintenance was cancelled"),
            });
        awaiting
            .chain(blocked)
            .chain(resumed)
            .chain(emptied)
            .collect()
    }

    /// Reverts a removal whose drain becomes blocked during a rollback, instead of waiting for its
    /// timeout.
    pub fn after_drain_blocked(&self, drain: StepId) -> Option<EventKind> {
        self.rollback.as_ref()?;
        let server = &self.plan().step(drain)?.target;
        let decided = self.reverted.contains_key(server) || self.skipped.contains_key(server);
        self.try_revert(server, CANCELLED_WHILE_BLOCKED)
            .filter(|_| !decided)
    }

    fn try_revert(&self, server: &ServerName, reason: &str) -> Option<EventKind> {
        let can_stay = self.is_leaving(server) && !self.has_left(server) && !self.must_finish();
        can_stay.then(|| EventKind::RemovalReverted {
            server: server.clone(),
            reason: Diagnostic::new(ErrorKind::Cancelled, reason),
        })
    }

    /// Returns whether the server is exempt from rollback because a removal in the same run is
    /// irreversible.
    ///
    /// Ready replacements then stay, so the pool never loses both the old and the new server.
    pub(super) fn survives_rollback(&self, server: &ServerName) -> bool {
        let effects = &self.record.plan.summary;
        let mut leaves = effects.outgoing.iter();
        !effects.incoming.is_empty()
            && leaves.any(|it| self.is_irreversible(&it.server))
            && !self.is_leaving(server)
            && (self.role_of_newcomer(server).is_none() || self.has_joined(server))
    }

    /// Returns the new Ready nodes that a rollback would now reset without a drain, losing their
    /// pods' local data.
    pub fn nodes_lost_on_rollback(&self) -> Vec<&ServerName> {
        let effects = &self.record.plan.summary;
        if effects
            .outgoing
            .iter()
            .any(|it| self.is_irreversible(&it.server))
        {
            return Vec::new();
        }
        let joining = effects.incoming.iter().map(|it| &it.server);
        joining.filter(|name| self.has_joined(name)).collect()
    }

    /// Returns the outcome's label, distinguishing a replacement that completed despite being
    /// cancelled.
    pub fn outcome_label(&self) -> Option<&'static str> {
        let outcome = self.outcome.as_ref()?;
        let effects = &self.record.plan.summary;
        let (joining, leaving) = (&effects.incoming, &effects.outgoing);
        let is_done = self.rollback.is_some()
            && !joining.is_empty()
            && !leaving.is_empty()
            && joining.iter().all(|it| self.has_joined(&it.server))
            && leaving.iter().all(|it| self.has_left(&it.server));
        Some(if is_done {
            "cancelled too late"
        } else {
            outcome.label()
        })
    }
}

const CANCELLED_WHILE_BLOCKED: &str = "the run was ended while a disruption budget kept its pods";
