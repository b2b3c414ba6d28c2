//! Decides how a run reacts to a failed step and how its results change pool membership.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{Direction, EventKind, Outcome, RollbackCause, Run, StepState};
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::{Capacity, Pool, Role, ServerName},
    plan::{Action, IfBlocked, Request, Step},
};

/// How a server leaves its pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Departure {
    /// Verified clean, or never changed.
    Free(ServerName),
    /// Not verified clean, with the reason.
    NeedsCleanup(ServerName, String),
}

impl Run {
    /// Returns the events to record instead of a failure when an operator chose to keep waiting for
    /// a drain.
    pub fn defer_failure(
        &self,
        step: &Step,
        reason: &Diagnostic,
        now: Timestamp,
    ) -> Option<Vec<EventKind>> {
        let goes = self.rollback.is_none() && self.direction(&step.target) == Direction::Forward;
        if goes && self.is_outdated(step) {
            return Some(vec![EventKind::retrying(step.id, reason.clone(), now)]);
        }
        let asks = step.action == Action::Drain && self.on_timeout(&step.target) == IfBlocked::Wait;
        if !asks || !goes {
            return None;
        }
        let (server, id) = (step.target.clone(), self.id());
        let hint = format!(
            "see to these pods, then `pooldeck run resume {id}`; `pooldeck run cancel {id}` puts {server} back"
        );
        let reason = reason.clone().with_hint(hint);
        let step = step.id;
        let later = EventKind::retrying(step, reason.clone(), now);
        Some(vec![later, EventKind::AwaitingOperator { server, reason }])
    }

    /// Returns the events that accompany [`EventKind::Failed`].
    pub fn after_failure(&self, step: &Step, reason: &Diagnostic) -> Vec<EventKind> {
        let server = step.target.clone();
        let reason = reason.clone().context(step.action.name());
        if self.reverted.contains_key(&server) || self.skipped.contains_key(&server) {
            return Vec::new();
        }
        if step.action == Action::VerifyPool {
            return Vec::new();
        }
        if self.is_leaving(&server) && self.leaves_without_drain() {
            return vec![EventKind::Skipped { server, reason }];
        }
        if self.record.plan.request.maintenance_target() == Some(&server) && self.rollback.is_none()
        {
            let by = format!("{server} stays");
            let cause = RollbackCause::Failure;
            return vec![EventKind::RollingBack { by, cause }];
        }
        if self.is_leaving(&server) && !self.has_left(&server) {
            let put_back = EventKind::RemovalReverted { server, reason };
            let whole =
                matches!(self.record.plan.request, Request::Destroy(_)) && self.rollback.is_none();
            let by = format!("{} stays", step.target);
            let back = whole.then_some(EventKind::RollingBack {
                by,
                cause: RollbackCause::Failure,
            });
            return std::iter::once(put_back).chain(back).collect();
        }
        if self.is_required(&server) && self.rollback.is_none() && !self.is_irreversible(&server) {
            let by = format!("{server} failed");
            return vec![EventKind::RollingBack {
                by,
                cause: RollbackCause::Failure,
            }];
        }
        self.skip(&server, &reason)
    }

    /// Skips a server and reverts the removals that depend on it.
    pub(super) fn skip(&self, server: &ServerName, reason: &Diagnostic) -> Vec<EventKind> {
        let out = EventKind::Skipped {
            server: server.clone(),
            reason: reason.clone(),
        };
        let stay = self.replaced_by(server).into_iter().map(|stays| {
            let reason = Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("its replacement {server} did not join"),
            );
            EventKind::RemovalReverted {
                server: stays,
                reason,
            }
        });
        std::iter::once(out).chain(stay).collect()
    }

    pub(super) fn is_required(&self, server: &ServerName) -> bool {
        self.role_of_newcomer(server) == Some(Role::ControlPlane) || self.is_last_newcomer(server)
    }

    fn replaced_by(&self, newcomer: &ServerName) -> BTreeSet<ServerName> {
        if self.role_of_newcomer(newcomer).is_none() {
            return BTreeSet::new();
        }
        let steps = &self.record.plan.steps;
        let needs_it = |step: &&Step| {
            let mut needs = step
                .needs
                .iter()
                .filter_map(|id| self.record.plan.step(*id));
            needs.any(|need| need.target == *newcomer)
        };
        let leaving = steps.iter().filter(needs_it).map(|step| &step.target);
        leaving
            .filter(|server| self.is_leaving(server) && !self.has_left(server))
            .filter(|server| !self.reverted.contains_key(*server))
            .cloned()
            .collect()
    }

    /// Returns the immediate membership change caused by a verified or undone step.
    pub fn after_step(&self, step: &Step, undone: bool) -> Option<Departure> {
        if step.action == Action::RemoveNode && !undone && self.is_force_removed(&step.target) {
            let server = step.target.clone();
            let reason = self.cleanup_reason(&server);
            return Some(Departure::NeedsCleanup(server, reason));
        }
        let freed = match step.action {
            Action::Release => !undone,
            Action::Claim => undone && !matches!(self.record.plan.request, Request::Clean(_)),
            _ => false,
        };
        freed.then(|| Departure::Free(step.target.clone()))
    }

    /// Returns the membership changes still to be made when the run ends.
    pub fn at_end(&self) -> Vec<Departure> {
        self.record
            .plan
            .targets()
            .into_iter()
            .filter_map(|server| self.departure_at_end(server))
            .collect()
    }

    /// Returns the desired capacity of `pool` after the run has ended.
    ///
    /// This is the requested size on success, the previous size if membership is unchanged, and
    /// otherwise the size reached, clamped between the two.
    pub fn desired_at_end(&self, pool: &Pool) -> Capacity {
        let plan = &self.record.plan;
        let wanted = match plan.request {
            _ if self.outcome == Some(Outcome::Succeeded) => return pool.desired,
            Request::Clean(_) | Request::Maintain(_) | Request::Return(_) => return pool.desired,
            Request::Destroy(_) => Capacity::default(),
            Request::Create(_) | Request::Resize(_) => {
                plan.pool.as_ref().map_or(pool.desired, |pool| pool.desired)
            }
        };
        let before = plan.summary.desired_before;
        let planned = plan.pool.iter().flat_map(|pool| pool.members.keys());
        let comes = |name: &&ServerName| self.role_of_newcomer(name).is_some();
        if planned.filter(|name| !comes(name)).eq(pool.members.keys()) {
            return before;
        }
        let reached = pool.capacity();
        Capacity::new(
            between(reached.cores, before.cores, wanted.cores),
            between(reached.memory, before.memory, wanted.memory),
        )
    }

    fn departure_at_end(&self, server: &ServerName) -> Option<Departure> {
        let done = |action: Action, state: &StepState| {
            self.progress().any(|(step, progress)| {
                step.target == *server && step.action == action && progress.state == *state
            })
        };
        if self.is_leaving(server) {
            if done(Action::Release, &StepState::Verified) || self.is_force_removed(server) {
                return None;
            }
            let owes = self.has_left(server)
                || self.leaves_without_drain() && self.skipped.contains_key(server);
            return owes
                .then(|| Departure::NeedsCleanup(server.clone(), self.cleanup_reason(server)));
        }
        self.role_of_newcomer(server)?;
        let claim = self
            .progress()
            .find(|(step, _)| step.target == *server && step.action == Action::Claim);
        let untouched = claim.is_none_or(|(_, claim)| claim.attempt == 0);
        if untouched {
            return Some(Departure::Free(server.clone()));
        }
        let fell = self.skipped.contains_key(server) && !self.has_joined(server);
        let stays = !fell && (self.rollback.is_none() || self.survives_rollback(server));
        if stays || done(Action::Claim, &StepState::Undone) {
            return None;
        }
        Some(Departure::NeedsCleanup(
            server.clone(),
            self.cleanup_reason(server),
        ))
    }

    fn cleanup_reason(&self, server: &ServerName) -> String {
        self.skipped
            .get(server)
            .map(Diagnostic::summary)
            .unwrap_or_else(|| {
                let id = self.id();
                if self.is_force_removed(server) {
                    format!("it was out of reach when run {id} took it out")
                } else {
                    format!("run {id} ended before it was proved clean")
                }
            })
    }

    pub(super) fn emptied(&self) -> Option<&ServerName> {
        match &self.record.plan.request {
            Request::Maintain(wish) => Some(&wish.server),
            _ => None,
        }
    }

    pub(super) fn is_leaving(&self, server: &ServerName) -> bool {
        self.record
            .plan
            .summary
            .outgoing
            .iter()
            .any(|out| out.server == *server)
    }

    pub(super) fn leaves_without_drain(&self) -> bool {
        let asked =
            matches!(&self.record.plan.request, Request::Destroy(wish) if wish.without_drain);
        asked && self.rollback.is_none() || self.must_finish()
    }

    pub(super) fn role_of_newcomer(&self, server: &ServerName) -> Option<Role> {
        let incoming = &self.record.plan.summary.incoming;
        incoming
            .iter()
            .find(|new| new.server == *server)
            .map(|new| new.role)
    }

    fn is_last_newcomer(&self, server: &ServerName) -> bool {
        matches!(self.record.plan.request, Request::Create(_))
            && !self.record.plan.summary.incoming.iter().any(|new| {
                new.role == Role::Worker
                    && new.server != *server
                    && !self.skipped.contains_key(&new.server)
            })
    }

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

fn between<T: Ord + Copy>(reached: T, one: T, other: T) -> T {
    reached.clamp(one.min(other), one.max(other))
}
