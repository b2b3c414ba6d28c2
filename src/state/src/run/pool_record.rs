//! Derives a pool's record from the progress of its run: the members, their loans and the sizes.

use std::collections::BTreeSet;

use pooldeck_model::{Capacity, Fleet, Pool, ServerName};

use super::{Run, policy::Direction};

impl Run {
    /// Applies the run's results so far to the stored record of its pool. It is called at every
    /// commit, with the members that have `departed` in that commit.
    pub fn update_pool(&self, fleet: &Fleet, pool: &mut Pool, departed: &BTreeSet<&ServerName>) {
        self.transfer_loans(pool);
        for name in departed {
            pool.remove_member(name);
        }
        for (_, change) in self.state_changes() {
            change.apply_to(pool);
        }
        pool.loans.retain(|name, _| pool.members.contains_key(name));
        if self.is_open() {
            return;
        }

        pool.desired = self.desired_at_end(fleet, pool);
        if !self.is_complete() {
            self.correct_automatic_size(fleet, pool);
        }

        // The members say nothing about the pool's size while they include the spares of a surge or
        // a worker that has just been replaced, or while a lent worker is between two pools.
        let plan = self.plan();
        let replaced = plan.policy.replaces.as_ref();
        if plan.next.is_none() && replaced.is_none_or(|name| !pool.members.contains_key(name)) {
            pool.end_scheduled_resize(fleet);
        }
    }

    /// Moves the loan of each worker that has been replaced to the workers that joined in its place.
    fn transfer_loans(&self, pool: &mut Pool) {
        let policy = &self.plan().policy;
        let Some(planned) = &self.plan().pool else {
            return;
        };
        if pool.loans.is_empty() {
            return;
        }

        let quarantine = self.quarantine();
        let joined = policy
            .joining
            .iter()
            .filter(|name| self.has_joined(name) && self.direction(name) != Direction::Back);
        for (old, new) in planned.loan_successors(policy.replaced_or_leaving(), joined) {
            if !self.has_left(old) && quarantine.is_none() {
                continue;
            }
            pool.loans.insert(new.clone(), planned.loans[old].clone());

            // After a partial replacement, the loan must also reach the workers that complete it.
            let missing = quarantine.as_ref().map(|(_, record)| record.missing);
            if missing.is_none_or(|missing| missing == Capacity::default()) {
                pool.loans.remove(old);
            }
        }
    }

    /// Takes back what an incomplete run recorded at its start, but has not achieved.
    fn correct_automatic_size(&self, fleet: &Fleet, pool: &mut Pool) {
        let plan = self.plan();
        let before = &plan.policy.automatic_size_before;
        let planned = plan.pool.as_ref().map(|planned| &planned.automatic_size);
        if planned.is_none_or(|planned| planned == before) {
            return;
        }

        if self.has_original_members(pool) {
            let automatic = &mut pool.automatic_size;
            automatic.autoscaled = before.autoscaled;
            automatic.before_schedule = automatic.before_schedule.or(before.before_schedule);
            pool.resized_by_schedule |= automatic.before_schedule.is_some();
        } else if pool.automatic_size.autoscaled.is_some() && !pool.resized_by_schedule {
            pool.set_autoscaled_size(pool.own_capacity(fleet));
        }
    }

    /// Returns the desired capacity of `pool` after the run has ended.
    ///
    /// This is the requested size on success, and the previous size if membership is unchanged.
    /// Otherwise it is the size reached, clamped between the two.
    fn desired_at_end(&self, fleet: &Fleet, pool: &Pool) -> Capacity {
        let before = self.plan().policy.desired_before;
        let requested = self
            .plan()
            .pool_after()
            .map_or_else(Capacity::default, |after| after.desired);

        // A run that does not resize the pool must keep the size that an urgent run has set meanwhile.
        if self.is_complete() || requested == before {
            return pool.desired;
        }
        if self.has_original_members(pool) {
            return before;
        }

        let scheduled = pool.installed_capacity_of(&pool.automatic_size.added_by_schedule);
        let reached = pool.own_capacity(fleet).saturating_sub(scheduled);
        reached
            .max(before.min(requested))
            .min(before.max(requested))
    }

    fn has_original_members(&self, pool: &Pool) -> bool {
        let plan = self.plan();
        let planned = plan.pool.iter().flat_map(|pool| pool.members.keys());
        planned
            .filter(|name| !self.is_joining(name))
            .eq(pool.members.keys())
    }
}
