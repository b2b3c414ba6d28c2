//! Derives a pool's record from the progress of its run: the members and the sizes.

use std::collections::BTreeSet;

use pooldeck_model::{Fleet, Pool, ServerName, Size};

use super::Run;

impl Run {
    /// Applies the run's results so far to the stored record of its pool. It is called at every
    /// commit, with the members that have `departed` in that commit.
    pub fn update_pool(&self, fleet: &Fleet, pool: &mut Pool, departed: &BTreeSet<&ServerName>) {
        for name in departed {
            pool.remove_member(name);
        }
        for (_, change) in self.state_changes() {
            change.apply_to(pool);
        }
        if self.is_open() {
            return;
        }

        if !self.is_complete() {
            self.correct_sizes(fleet, pool);
        }

        // The members say nothing about the pool's size while they include the spares of a surge or
        // a worker that has just been replaced.
        let plan = self.plan();
        let replaced = plan.policy.replaces.as_ref();
        let continues = plan
            .next
            .as_ref()
            .is_some_and(|next| next.request.pool() == Some(&pool.name));
        if !continues && replaced.is_none_or(|name| !pool.members.contains_key(name)) {
            pool.end_scheduled_resize(fleet);
        }
    }

    /// Takes back the sizes that an incomplete run recorded at its start, but has not achieved.
    fn correct_sizes(&self, fleet: &Fleet, pool: &mut Pool) {
        let plan = self.plan();
        let Some(planned) = &plan.pool else { return };
        let before = plan.policy.desired_before;
        let adjustment_before = &plan.policy.adjustment_before;

        // A run that does not resize the pool must keep the size that an urgent run has set meanwhile.
        if planned.desired == before && planned.adjustment == *adjustment_before {
            return;
        }

        if self.has_original_members(pool) {
            pool.desired = before;
            pool.adjustment.clone_from(adjustment_before);
        } else if planned.desired != before {
            pool.set_desired_size(size_reached(fleet, pool, before, planned.desired));
        } else if pool.adjustment.is_some() && !pool.is_resized_by_schedule() {
            pool.set_autoscaled_size(pool.own_capacity(fleet));
        }
    }

    fn has_original_members(&self, pool: &Pool) -> bool {
        let plan = self.plan();
        let planned = plan.pool.iter().flat_map(|pool| pool.members.keys());
        planned
            .filter(|name| !self.is_joining(name))
            .eq(pool.members.keys())
    }
}

/// Returns the size that `pool` has without its scheduled workers, clamped between the two others.
fn size_reached(fleet: &Fleet, pool: &Pool, before: Size, requested: Size) -> Size {
    let scheduled = pool.installed_capacity_of(pool.added_by_schedule());
    let reached = pool.own_capacity(fleet).saturating_sub(scheduled);

    let (first, second) = (before.minimum(), requested.minimum());
    requested.with_amounts_of(reached.max(first.min(second)).min(first.max(second)))
}
