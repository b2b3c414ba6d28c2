//! The size that a pool should have at one time, and where it comes from.
//!
//! [`Target::of`] derives it in three steps:
//!
//! 1. The *base size* is [`Pool::desired`], which only operators change, or what autoscaling has chosen.
//! 2. Borrowed workers are added, and lent ones subtracted.
//! 3. The schedules raise the result to their minimum, or lower it to their maximum.
//!
//! All sizes have [installed](Capacity::installed) memory, except for maximums.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::schedule::Limits;
use crate::{
    AutomationMode, Capacity, Fleet, Member, Pool, Role, ServerName,
    cluster::scheduling::is_default,
};

/// What a resize is made for, which decides how it is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResizeCause {
    /// The only cause that changes [`Pool::desired`].
    #[default]
    Operator,
    Autoscale,
    Schedule,
    /// Workers are lent or returned.
    Loan,
}

/// What autoscaling and schedules record instead of changing [`Pool::desired`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutomaticSize {
    /// The size that autoscaling has chosen. It applies until an operator resizes the pool.
    pub autoscaled: Option<Capacity>,
    /// The size to return to, if the pool was short or had a surplus worker when a schedule began.
    /// The end of a schedule must undo only what the schedule did.
    pub before_schedule: Option<Capacity>,
    /// The workers that joined for a schedule, which are the first to leave.
    pub added_by_schedule: BTreeSet<ServerName>,
    /// What the pool has lent to pools that the reader may not see. It is never stored: the API sets
    /// it for a scoped token.
    #[serde(skip_serializing_if = "is_default")]
    pub lent_out_of_scope: Capacity,
}

/// The size that a pool should have at one time. A zero component is unconstrained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target<'a> {
    /// The size with everything applied. The pods of [`Limits::fits`] may need more.
    pub size: Capacity,
    /// The base size with the loans applied, to which the pool returns after a schedule.
    pub unscheduled: Capacity,
    /// The minimum of autoscaling, or zero if that is off.
    pub autoscale_min: Capacity,
    /// The limits of the schedules that apply.
    pub limits: Limits<'a>,
}

impl<'a> Target<'a> {
    /// Derives the target of `pool` at `now`. A loan counts until its worker has moved back.
    pub fn of(fleet: &Fleet, pool: &'a Pool, now: Timestamp) -> Self {
        let unscheduled = pool
            .base_size_with_borrowed()
            .saturating_sub(fleet.lent_capacity(&pool.name));
        let autoscale_min = match pool.automation.autoscale {
            AutomationMode::Off => Capacity::default(),
            _ => pool.automation.min,
        };
        let limits = pool.limits_at(now);

        // Under a maximum for one resource, the others are whatever the remaining workers have.
        let excess = unscheduled.saturating_sub(limits.max);
        let lowered = if excess == Capacity::default() {
            unscheduled
        } else {
            limits.max.only_resources_of(excess)
        };

        Self {
            size: lowered.max(autoscale_min).max(limits.min),
            unscheduled,
            autoscale_min,
            limits,
        }
    }
}

impl Pool {
    /// Returns the size that the pool has without schedules and loans.
    pub fn base_size(&self) -> Capacity {
        let automatic = &self.automatic_size;
        automatic
            .before_schedule
            .or(automatic.autoscaled)
            .unwrap_or(self.desired)
    }

    /// Returns the base size plus the borrowed workers. An unconstrained resource stays so.
    pub fn base_size_with_borrowed(&self) -> Capacity {
        let base = self.base_size();
        (base + self.borrowed_capacity()).only_resources_of(base)
    }

    /// Returns the total installed capacity of those of `servers` that are members.
    pub fn installed_capacity_of<'n>(
        &self,
        servers: impl IntoIterator<Item = &'n ServerName>,
    ) -> Capacity {
        servers
            .into_iter()
            .filter_map(|name| self.members.get(name))
            .map(Member::installed_capacity)
            .sum()
    }

    /// Returns the installed capacity that the pool has once all loans have ended, without the
    /// members that have been replaced.
    pub fn own_capacity(&self, fleet: &Fleet) -> Capacity {
        let own = self
            .workload_nodes()
            .map(|(name, _)| name)
            .filter(|name| self.is_own(fleet, name));
        self.installed_capacity_of(own) + fleet.lent_capacity(&self.name)
    }

    /// Returns whether a schedule or a loan currently keeps the pool from its base size.
    pub fn has_temporary_size(&self, fleet: &Fleet) -> bool {
        self.resized_by_schedule
            || !self.loans.is_empty()
            || fleet.lent_capacity(&self.name) != Capacity::default()
    }

    fn is_own(&self, fleet: &Fleet, member: &ServerName) -> bool {
        !self.loans.contains_key(member) && !fleet.quarantined.contains_key(member)
    }

    /// Returns whether the pool has its base size, and no worker beyond that.
    fn has_base_size(&self, fleet: &Fleet) -> bool {
        let base = self.base_size();
        let capacity = self.own_capacity(fleet);
        let is_surplus = |worker: Capacity| {
            let rest = capacity.saturating_sub(worker);
            rest.cores > 0 && rest.covers(base)
        };

        // A lent worker counts too, because the pool can release it only after its return.
        let lent = fleet.lent_workers(&self.name);
        let has_surplus_worker = self
            .with_role(Role::Worker)
            .filter(|(name, _)| self.is_own(fleet, name))
            .map(|(_, worker)| worker.installed_capacity())
            .chain(lent.iter().map(|worker| worker.capacity))
            .any(is_surplus);
        capacity.covers(base) && !has_surplus_worker
    }

    /// Records that a schedule is about to change the pool's members, so that it returns afterwards.
    pub fn begin_scheduled_resize(&mut self, fleet: &Fleet) {
        if self.resized_by_schedule {
            return;
        }
        if !self.has_base_size(fleet) {
            self.automatic_size.before_schedule = Some(self.own_capacity(fleet));
        }
        self.automatic_size.added_by_schedule.clear();
        self.resized_by_schedule = true;
    }

    /// Forgets the changes of the schedules if the pool has returned to its base size.
    pub fn end_scheduled_resize(&mut self, fleet: &Fleet) {
        if self.resized_by_schedule && self.has_base_size(fleet) {
            self.resized_by_schedule = false;
            self.automatic_size.before_schedule = None;
            self.automatic_size.added_by_schedule.clear();
        }
    }

    /// Records the size that autoscaling has chosen. The pool no longer returns to an earlier one.
    pub fn set_autoscaled_size(&mut self, size: Capacity) {
        self.resized_by_schedule = false;
        self.automatic_size.before_schedule = None;
        self.automatic_size.autoscaled = Some(size);
    }

    /// Records the size that an operator has chosen, which becomes the base size.
    pub fn set_desired_size(&mut self, size: Capacity) {
        self.desired = size;
        self.automatic_size.before_schedule = None;
        self.automatic_size.autoscaled = None;
    }

    /// Removes a member, with its loan and its part in a schedule.
    pub fn remove_member(&mut self, name: &ServerName) -> Option<Member> {
        self.loans.remove(name);
        self.automatic_size.added_by_schedule.remove(name);
        self.members.remove(name)
    }
}
