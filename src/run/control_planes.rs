
use super::{Run, StepState};
use crate::{
    fleet::{Role, ServerName},
    plan::{Action, Request, Step},
};

impl Run {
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
