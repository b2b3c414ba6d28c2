//! The size that a pool should have at one time, and where it comes from.
//!
//! 1. Operators set [`Pool::desired`]. Nothing else changes it.
//! 2. Automation records what it has done to the pool in an [`Adjustment`], which has the *base size*.
//! 3. [`Target::of`] raises the base size to the minimum of the schedules, or lowers it to their maximum.
//!
//! All sizes have [installed](Capacity::installed) memory, except for maximums.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{schedule::Limits, size::Size};
use crate::{AutomationMode, Capacity, Fleet, Member, Pool, Role, ServerName};

/// What a resize is made for, which decides how it is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResizeCause {
    /// The only cause that changes [`Pool::desired`]. The alias is in the runs of release 0.2.0.
    #[default]
    #[serde(alias = "loan")]
    Operator,
    Autoscale,
    Schedule,
}

/// What automation records instead of changing [`Pool::desired`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adjustment {
    pub kind: AdjustmentKind,
    /// The size that the pool has outside its schedules.
    pub base: Size,
    /// The workers that joined for a schedule, which are the first to leave.
    pub added_by_schedule: BTreeSet<ServerName>,
}

/// How an [`Adjustment`] ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdjustmentKind {
    /// Autoscaling has chosen the base size, which applies until an operator resizes the pool.
    Autoscaled,
    /// A schedule keeps the pool from its base size, to which it returns afterwards.
    Scheduled,
}

/// The size that a pool should have at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target<'a> {
    /// The size with everything applied. The pods of [`Limits::fits`] may need more.
    pub size: Size,
    /// The minimum of autoscaling, or zero if that is off.
    pub autoscale_min: Capacity,
    /// The limits of the schedules that apply.
    pub limits: Limits<'a>,
}

impl<'a> Target<'a> {
    /// Derives the target of `pool` at `now`.
    pub fn of(pool: &'a Pool, now: Timestamp) -> Self {
        let base = pool.base_size().minimum();
        let autoscale_min = match pool.settings.automation.autoscale {
            AutomationMode::Off => Capacity::default(),
            _ => pool.settings.automation.min,
        };
        let limits = pool.limits_at(now);

        // A maximum also lowers a pool whose base size does not name that resource.
        let is_held_down =
            pool.is_resized_by_schedule() && !pool.base_size().is_met_by(pool.installed_capacity());
        let mut excess = base.saturating_sub(limits.max);
        if is_held_down || !limits.max.covers(pool.capacity()) {
            let limited = Capacity::UNLIMITED.saturating_sub(limits.max);
            excess = excess + limited.saturating_sub(limited.only_resources_of(base));
        }

        // Under a maximum for one resource, the others are whatever the remaining workers have.
        let lowered = if excess == Capacity::default() {
            base
        } else {
            limits.max.only_resources_of(excess)
        };

        Self {
            size: lowered.max(autoscale_min).max(limits.min).into(),
            autoscale_min,
            limits,
        }
    }
}

impl Pool {
    /// Returns the size that the pool has outside its schedules.
    pub fn base_size(&self) -> Size {
        let adjustment = self.adjustment.as_ref();
        adjustment.map_or(self.desired, |adjustment| adjustment.base)
    }

    /// Returns whether a schedule currently keeps the pool from its base size.
    pub fn is_resized_by_schedule(&self) -> bool {
        let adjustment = self.adjustment.as_ref();
        adjustment.is_some_and(|adjustment| adjustment.kind == AdjustmentKind::Scheduled)
    }

    /// Returns the workers that joined for a schedule.
    pub fn added_by_schedule(&self) -> impl Iterator<Item = &ServerName> {
        let adjustment = self.adjustment.iter();
        adjustment.flat_map(|adjustment| &adjustment.added_by_schedule)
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

    /// Returns the installed capacity without the members that have been replaced.
    pub fn own_capacity(&self, fleet: &Fleet) -> Capacity {
        let names = self.workload_nodes().map(|(name, _)| name);
        self.installed_capacity_of(names.filter(|name| !fleet.quarantined.contains_key(*name)))
    }

    /// Returns whether the pool has its base size, and no worker beyond that.
    fn has_base_size(&self, fleet: &Fleet) -> bool {
        let base = self.base_size();
        let capacity = self.own_capacity(fleet);
        let has_surplus_worker = self.with_role(Role::Worker).any(|(name, worker)| {
            let rest = capacity.saturating_sub(worker.installed_capacity());
            !fleet.quarantined.contains_key(name) && rest.cores > 0 && base.is_met_by(rest)
        });
        base.is_met_by(capacity) && !has_surplus_worker
    }

    /// Returns the adjustment with which a schedule changes the members, so that the pool returns
    /// afterwards.
    pub fn scheduled_adjustment(&self, fleet: &Fleet) -> Adjustment {
        if let Some(current) = &self.adjustment
            && current.kind == AdjustmentKind::Scheduled
        {
            return current.clone();
        }

        // The end of a schedule must undo only what the schedule did, even if the pool was short or
        // had a surplus worker before.
        let base = if self.has_base_size(fleet) {
            self.base_size()
        } else {
            self.own_capacity(fleet).into()
        };
        Adjustment {
            kind: AdjustmentKind::Scheduled,
            base,
            added_by_schedule: BTreeSet::new(),
        }
    }

    /// Forgets the changes of the schedules if the pool has returned to its base size.
    pub fn end_scheduled_resize(&mut self, fleet: &Fleet) {
        if self.is_resized_by_schedule() && self.has_base_size(fleet) {
            self.adjustment = None;
        }
    }

    /// Records the size that autoscaling has chosen. The pool no longer returns to an earlier one.
    pub fn set_autoscaled_size(&mut self, size: Capacity) {
        self.adjustment = Some(Adjustment {
            kind: AdjustmentKind::Autoscaled,
            base: size.into(),
            added_by_schedule: self.added_by_schedule().cloned().collect(),
        });
    }

    /// Records the size that an operator has chosen, which becomes the base size.
    pub fn set_desired_size(&mut self, size: Size) {
        self.desired = size;
        match &mut self.adjustment {
            Some(adjustment) if adjustment.kind == AdjustmentKind::Scheduled => {
                adjustment.base = size;
            }
            _ => self.adjustment = None,
        }
    }

    /// Removes a member, and its part in a schedule.
    pub fn remove_member(&mut self, name: &ServerName) -> Option<Member> {
        if let Some(adjustment) = &mut self.adjustment {
            adjustment.added_by_schedule.remove(name);
        }
        self.members.remove(name)
    }
}
