//! How the results of a run change its pool: members, desired capacity and stale routes.

use super::{EventKind, Outcome, Run, StepState};
use crate::{
    model::{Capacity, Pool, ServerName},
    plan::{OnFailure, StateChange},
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
    pub(super) fn is_joining(&self, server: &ServerName) -> bool {
        self.plan().policy.joining.contains(server)
    }

    pub(super) fn is_leaving(&self, server: &ServerName) -> bool {
        self.plan().policy.leaving.contains(server)
    }

    /// Returns the state changes of all verified steps, each with its server.
    pub fn state_changes(&self) -> impl Iterator<Item = (&ServerName, &StateChange)> {
        self.progress()
            .filter(|(_, progress)| progress.state == StepState::Verified)
            .flat_map(|(step, _)| {
                step.policy
                    .on_success
                    .iter()
                    .map(|change| (&step.target, change))
            })
    }

    pub(super) fn has_recorded(&self, server: &ServerName, change: &StateChange) -> bool {
        self.state_changes().any(|it| it == (server, change))
    }

    /// Returns whether this run added the server and saw its node Ready.
    pub fn has_joined(&self, server: &ServerName) -> bool {
        self.has_recorded(server, &StateChange::AddMember)
    }

    /// Returns the new servers that were skipped before they became Ready nodes.
    pub fn failed_to_join(&self) -> impl Iterator<Item = &ServerName> {
        self.skipped
            .keys()
            .filter(|server| self.is_joining(server) && !self.has_joined(server))
    }

    /// Returns whether the server's removal is past the drain and can no longer be reverted.
    pub fn has_left(&self, server: &ServerName) -> bool {
        self.is_leaving(server) && self.is_committed(server)
    }

    /// Returns whether the server is unreachable and is removed only by deleting its Node.
    pub fn is_force_removed(&self, server: &ServerName) -> bool {
        self.steps_on(server)
            .any(|(step, _)| step.policy.on_success.contains(&StateChange::ForceRemove))
    }

    /// Returns whether a leaving server is removed from the pool even if its steps fail.
    pub(super) fn must_leave(&self, server: &ServerName) -> bool {
        let mut steps = self.steps_on(server);
        self.must_finish()
            || self.rollback.is_none()
                && steps.all(|(step, _)| step.policy.on_failure == OnFailure::SkipServer)
    }

    /// Returns the departure that `event` causes immediately.
    pub fn departure_after(&self, event: &EventKind) -> Option<Departure> {
        let (step, changes) = match event {
            EventKind::Verified { step } => self
                .plan()
                .step(*step)
                .map(|it| (it, &it.policy.on_success))?,
            EventKind::Undone { step } => {
                self.plan().step(*step).map(|it| (it, &it.policy.on_undo))?
            }
            _ => return None,
        };
        changes.iter().find_map(|change| match change {
            StateChange::Release => Some(Departure::Free(step.target.clone())),
            // Not deferred to the end: if the server comes back, its kubelet registers again.
            StateChange::ForceRemove => Some(self.needs_cleanup(&step.target)),
            _ => None,
        })
    }

    /// Returns the departures that remain to be recorded when the run ends.
    pub fn final_departures(&self) -> Vec<Departure> {
        let policy = &self.plan().policy;
        let leaving = policy
            .leaving
            .iter()
            .filter_map(|it| self.unfinished_removal(it));
        let joining = policy
            .joining
            .iter()
            .filter_map(|it| self.unfinished_join(it));
        leaving.chain(joining).collect()
    }

    fn unfinished_removal(&self, server: &ServerName) -> Option<Departure> {
        if self.has_recorded(server, &StateChange::Release) || self.is_force_removed(server) {
            return None;
        }
        let gone =
            self.has_left(server) || self.skipped.contains_key(server) && self.must_leave(server);
        gone.then(|| self.needs_cleanup(server))
    }

    fn unfinished_join(&self, server: &ServerName) -> Option<Departure> {
        let claim = self.steps_on(server).find(|(step, progress)| {
            step.policy.on_undo.contains(&StateChange::Release) && progress.attempt > 0
        });
        let Some((_, claim)) = claim else {
            return Some(Departure::Free(server.clone()));
        };
        let failed = self.skipped.contains_key(server) && !self.has_joined(server);
        let stays = !failed && (self.rollback.is_none() || self.survives_rollback(server));
        (!stays && claim.state != StepState::Undone).then(|| self.needs_cleanup(server))
    }

    fn needs_cleanup(&self, server: &ServerName) -> Departure {
        let id = self.id();
        let reason = match self.skipped.get(server) {
            Some(reason) => reason.summary(),
            None if self.is_force_removed(server) => {
                format!("unreachable when run {id} removed it")
            }
            None => format!("run {id} ended before the cleanup was verified"),
        };
        Departure::NeedsCleanup(server.clone(), reason)
    }

    /// Returns the desired capacity of `pool` after the run has ended.
    ///
    /// This is the requested size on success, the previous size if membership is unchanged, and
    /// otherwise the size reached, clamped between the two.
    pub fn desired_at_end(&self, pool: &Pool) -> Capacity {
        if self.outcome == Some(Outcome::Succeeded) {
            return pool.desired;
        }
        let before = self.plan().policy.desired_before;
        if self.has_original_members(pool) {
            return before;
        }
        let requested = self
            .plan()
            .pool_after()
            .map_or_else(Capacity::default, |it| it.desired);
        let reached = pool.capacity();
        Capacity::new(
            clamp_between(reached.cores, before.cores, requested.cores),
            clamp_between(reached.memory, before.memory, requested.memory),
        )
    }

    /// Marks the members of `pool` whose pod routes are stale at the end of the run.
    pub fn mark_stale_routes(&self, pool: &mut Pool) {
        let changed = !self.has_original_members(pool);
        let syncs: Vec<_> = self
            .progress()
            .filter(|(step, _)| step.policy.on_success.contains(&StateChange::SyncRoutes))
            .collect();
        // Covers lost members and those in maintenance, which have no step.
        if changed && !syncs.is_empty() {
            for (_, member) in pool
                .members
                .iter_mut()
                .filter(|(name, _)| !self.is_joining(name))
            {
                member.stale_routes = Some(self.id());
            }
        }
        // A member's last step decides, since it has the final routing table.
        for (step, progress) in syncs {
            let Some(member) = pool.members.get_mut(&step.target) else {
                continue;
            };
            if progress.state == StepState::Verified {
                member.stale_routes = None;
            } else if changed {
                member.stale_routes = Some(self.id());
            }
        }
    }

    fn has_original_members(&self, pool: &Pool) -> bool {
        let planned = self.plan().pool.iter().flat_map(|pool| pool.members.keys());
        planned
            .filter(|name| !self.is_joining(name))
            .eq(pool.members.keys())
    }
}

fn clamp_between<T: Ord + Copy>(value: T, a: T, b: T) -> T {
    value.clamp(a.min(b), a.max(b))
}
