//! Rollback: which steps are undone, in what order, and which servers stay in the pool.

use super::{Direction, Run, StepState};
use crate::{
    fleet::ServerName,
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
}
