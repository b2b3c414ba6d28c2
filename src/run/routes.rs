
use super::{Run, StepState};
use crate::{
    fleet::{Pool, ServerName},
    plan::Action,
};

impl Run {
    /// Marks the members of `pool` whose pod routes are stale at the end of the run.
    pub fn mark_stale_routes(&self, pool: &mut Pool) {
        let planned = self.plan().pool.iter().flat_map(|pool| pool.members.keys());
        let stayed = planned.filter(|name| self.role_of_newcomer(name).is_none());
        let unchanged = stayed.eq(pool.members.keys());
        let routes = self.progress();
        let routes: Vec<_> = routes
            .filter(|(step, _)| step.action == Action::Routes)
            .collect();
        // Lost members and those in maintenance have no routes step.
        let has_step = |name: &ServerName| routes.iter().any(|(step, _)| step.target == *name);
        for (name, member) in &mut pool.members {
            let stays = self.role_of_newcomer(name).is_none();
            if !routes.is_empty() && !unchanged && stays && !has_step(name) {
                member.stale_routes = Some(self.id());
            }
        }
        // A member's last routes step decides, since it has the final routing table.
        for (step, progress) in routes {
            let Some(member) = pool.members.get_mut(&step.target) else {
                continue;
            };
            if progress.state == StepState::Verified {
                member.stale_routes = None;
            } else if !unchanged {
                member.stale_routes = Some(self.id());
            }
        }
    }
}
