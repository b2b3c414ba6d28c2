//! Selects the servers that automation adds and removes to bring a pool to its [`Target`].
//!
//! The captain calls these functions for the present, and the forecast for each later time, so the two
//! cannot select by different rules.

use std::{cell::OnceCell, cmp::Reverse};

use jiff::Timestamp;
use pooldeck_model::{
    Capacity, Member, Pool, ServerName, auth::quota::QuotaUsage, pool::target::Target,
};

use super::{
    worker_option::{self, WorkerOption},
    workers::{self, Budget, Worker, WorkerQuery},
};
use crate::plan::{
    PlanContext,
    pods::{PodCapacity, risk::RemovalCosts},
    procedures::warm,
};

/// Returns the sort key of the order in which pools get spares.
///
/// Within a priority, pools with a scheduled minimum go first: a server that one pool's schedule has
/// released must reach the pool whose schedule needs it.
pub fn precedence(pool: &Pool, now: Timestamp) -> (Reverse<i32>, bool) {
    (
        Reverse(pool.settings.automation.priority),
        pool.limits_at(now).raised_by.is_empty(),
    )
}

/// Returns the sort key for spares of one size: those that are warm for `pool` first, and those in
/// standby last.
pub fn join_delay(context: &PlanContext<'_>, pool: Option<&Pool>, spare: &ServerName) -> u32 {
    let is_warm = pool
        .zip(context.facts(spare))
        .is_some_and(|(pool, facts)| warm::is_warm_for(pool, facts));
    2 * u32::from(context.fleet.is_in_standby(spare)) + u32::from(!is_warm)
}

/// Returns the total capacity of `workers`, with usable memory.
pub fn total(workers: &[Worker<'_>]) -> Capacity {
    workers.iter().map(|(_, capacity)| *capacity).sum()
}

/// A pool and its target at one time.
pub struct Scaling<'a> {
    pub target: Target<'a>,
    /// The members that run workloads, without dead ones that have already been replaced.
    pub members: Vec<Worker<'a>>,
    /// Those of `members` that are schedulable. Only they count for a schedule.
    pub schedulable: Vec<Worker<'a>>,
    context: PlanContext<'a>,
    pool: &'a Pool,
    /// Needed only if a schedule requires pods to fit.
    pod_capacity: Option<&'a PodCapacity<'a>>,
    /// Measured when they are first needed, because that takes time in a large pool.
    costs: &'a OnceCell<RemovalCosts>,
}

impl<'a> Scaling<'a> {
    pub fn new(
        context: PlanContext<'a>,
        pool: &'a Pool,
        pod_capacity: Option<&'a PodCapacity<'a>>,
        costs: &'a OnceCell<RemovalCosts>,
        is_schedulable: impl Fn(&ServerName) -> bool,
    ) -> Self {
        let fleet = context.fleet;
        Self {
            target: Target::of(pool, context.now),
            members: pool
                .workload_nodes()
                .filter(|(name, _)| is_schedulable(name) || !fleet.quarantined.contains_key(*name))
                .collect(),
            schedulable: pool
                .workload_nodes()
                .filter(|(name, _)| is_schedulable(name))
                .collect(),
            context,
            pool,
            pod_capacity,
            costs,
        }
    }

    /// Returns the total capacity of members or spares, with installed memory.
    pub fn installed(&self, workers: &[Worker<'_>]) -> Capacity {
        workers
            .iter()
            .map(|(name, capacity)| {
                let member = self.pool.members.get(*name);
                member.map_or_else(|| capacity.installed(), Member::installed_capacity)
            })
            .sum()
    }

    /// Describes what `workers` lack for the scheduled minimums: `is 32 cores short`.
    pub fn shortfall(&self, workers: &[Worker<'_>]) -> Option<String> {
        let limits = &self.target.limits;
        let missing = limits.min.saturating_sub(self.installed(workers));
        if let Some(missing) = missing.format_nonzero() {
            return Some(format!("is {missing} short"));
        }

        let pod_capacity = self.pod_capacity?;
        for fit in &limits.fits {
            let count = pod_capacity.count(*fit, workers.iter().copied());
            if count < fit.pods {
                return Some(format!("has room for {count} of {}", fit.describe()));
            }
        }
        None
    }

    /// Returns what the pool still has to regain now that a scheduled maximum has ended.
    pub fn missing_after_schedule(&self) -> Option<Capacity> {
        // Under a maximum, a smaller spare could take the place of the worker that has just left.
        if !self.pool.is_resized_by_schedule() || !self.target.limits.lowered_by.is_empty() {
            return None;
        }
        self.missing_for(self.pool.base_size().minimum())
    }

    /// Returns what the pool lacks of the minimum of autoscaling.
    pub fn missing_for_autoscale(&self) -> Option<Capacity> {
        self.missing_for(self.target.autoscale_min)
    }

    fn missing_for(&self, size: Capacity) -> Option<Capacity> {
        let missing = size.saturating_sub(self.installed(&self.members));
        (missing != Capacity::default()).then_some(missing)
    }

    /// Returns whether the target calls for GPU servers. Otherwise they neither join nor count
    /// towards the reserve for auto-heal.
    pub fn needs_gpus(&self) -> bool {
        let limits = &self.target.limits;
        let missing = [self.missing_after_schedule(), self.missing_for_autoscale()];
        total(&self.schedulable).gpus < limits.min.gpus
            || limits.fits.iter().any(|fit| fit.gpus > 0)
            || missing.iter().flatten().any(|missing| missing.gpus > 0)
    }

    /// Returns the usage of each quota that covers the pool.
    pub fn quotas(&self) -> Vec<QuotaUsage<'a>> {
        self.context.fleet.quotas_of(&self.pool.name)
    }

    /// Returns those of `spares` that the pool's quotas allow, each by itself.
    pub fn allowed_by_quotas<'w>(&self, spares: &[Worker<'w>]) -> Vec<Worker<'w>> {
        let quotas = self.quotas();
        let mut allowed = spares.to_vec();
        allowed.retain(|spare| quotas.iter().all(|usage| usage.allows(&[*spare], None)));
        allowed
    }

    /// Drops those of the `selected` spares that the pool's quotas do not allow together with the
    /// earlier ones. `spares` has their capacities.
    pub fn trim_to_quotas(&self, selected: &mut Vec<ServerName>, spares: &[Worker<'_>]) {
        let quotas = self.quotas();
        let mut kept = Vec::new();
        selected.retain(|name| {
            let mut joining = kept.clone();
            joining.extend(spares.iter().copied().find(|(spare, _)| *spare == name));

            let is_allowed = quotas.iter().all(|usage| usage.allows(&joining, None));
            if is_allowed {
                kept = joining;
            }
            is_allowed
        });
    }

    /// Returns how much of `spares` the pool may take, given the reserve for auto-heal and its maximums.
    pub fn budget(&self, spares: &[Worker<'_>]) -> Budget {
        let maximum = self.pool.autoscaling_limit().min(self.target.limits.max);
        let room = maximum.saturating_sub(total(&self.members));

        let reserve = self.context.fleet.settings.reserve_spares as usize;
        Budget {
            servers: spares.len().saturating_sub(reserve),
            room,
        }
    }

    /// Selects spares for the first scheduled minimum that is not met and that a spare helps with.
    pub fn select_for_schedules<'w>(&self, spares: &[Worker<'w>], budget: Budget) -> Vec<Worker<'w>>
    where
        'a: 'w,
    {
        let limits = &self.target.limits;
        if let Some(pod_capacity) = self.pod_capacity {
            for fit in &limits.fits {
                let added =
                    workers::select_to_fit(pod_capacity, *fit, &self.schedulable, spares, budget);
                if !added.is_empty() {
                    return added;
                }
            }
        }

        let missing = limits.min.saturating_sub(self.installed(&self.schedulable));
        self.select(missing, spares, budget)
    }

    /// Selects spares that provide `missing`, or as much of it as `budget` allows.
    pub fn select<'w>(
        &self,
        missing: Capacity,
        spares: &[Worker<'w>],
        budget: Budget,
    ) -> Vec<Worker<'w>>
    where
        'a: 'w,
    {
        let option = |&(name, usable): &Worker<'w>| {
            WorkerOption::spare(&self.context, Some(self.pool), name, usable)
        };
        let fixed: Vec<_> = self.members.iter().map(option).collect();
        let movable: Vec<_> = spares.iter().map(option).collect();
        let query = WorkerQuery {
            fixed: &fixed,
            ..WorkerQuery::of_spares(worker_option::total(&fixed) + missing, &movable)
        };

        if let Ok(selection) = workers::choose(&query) {
            let mut added = spares.to_vec();
            added.retain(|(name, _)| selection.workers.iter().any(|worker| worker.name == *name));
            if added.len() <= budget.servers && budget.room.covers(total(&added)) {
                return added;
            }
        }

        // GPU servers come first, because they also provide cores and memory.
        let lacks_gpus = missing.gpus > 0;
        let wanted = if lacks_gpus {
            Capacity::default().with_gpus(missing.gpus)
        } else {
            missing
        };
        let mut spares = spares.to_vec();
        spares.retain(|(_, spare)| (spare.gpus > 0) == lacks_gpus);
        workers::select_until(&spares, budget, workers::hardware_size, &|added| {
            self.installed(added).covers(wanted)
        })
    }

    /// Returns by how much the schedulable workers exceed the scheduled maximum.
    pub fn excess(&self) -> Capacity {
        total(&self.schedulable).saturating_sub(self.target.limits.max)
    }

    /// Returns the workers of which one should leave for a scheduled maximum, best first.
    pub fn above_maximum(&self) -> Vec<&'a ServerName> {
        // Removing a worker helps only if it has some of the resource that is in excess.
        let excess = self.excess();
        self.removable(excess, |worker| {
            excess.min(worker.capacity) != Capacity::default()
        })
    }

    /// Returns the workers of which one should leave because only a schedule needed it, best first.
    pub fn surplus(&self) -> Vec<&'a ServerName> {
        if !self.pool.is_resized_by_schedule() {
            return Vec::new();
        }

        let needed = self
            .pool
            .base_size()
            .minimum()
            .max(self.target.autoscale_min);
        let capacity = self.installed(&self.schedulable);
        let surplus = capacity.saturating_sub(needed).only_resources_of(needed);
        self.removable(surplus, |worker| {
            let rest = capacity.saturating_sub(worker.installed_capacity());
            rest.covers(needed)
        })
    }

    /// Returns the unwanted workers that no schedule needs, in the order in which they should leave for
    /// a decrease by `amount`.
    fn removable(
        &self,
        amount: Capacity,
        is_unwanted: impl Fn(&Member) -> bool,
    ) -> Vec<&'a ServerName> {
        let pool = self.pool;
        let names = self.schedulable.iter().map(|(name, _)| *name);
        let unwanted: Vec<_> = names
            .filter(|name| !pool.is_control_plane(name) && is_unwanted(&pool.members[*name]))
            .filter(|name| self.reason_to_keep(name).is_none())
            .collect();
        self.removal_order(amount, &unwanted)
    }

    /// Sorts some `workers` as [`workers::removal_order`] does.
    pub fn removal_order(
        &self,
        amount: Capacity,
        workers: &[&'a ServerName],
    ) -> Vec<&'a ServerName> {
        if workers.len() < 2 {
            return workers.to_vec();
        }
        let costs = self
            .costs
            .get_or_init(|| RemovalCosts::of(&self.context, self.pool));
        workers::removal_order(&self.context, self.pool, costs, amount, workers)
    }

    /// Returns why a schedule needs the worker to stay.
    pub fn reason_to_keep(&self, name: &ServerName) -> Option<String> {
        let schedule = self.target.limits.raised_by.first()?;

        let mut others = self.schedulable.clone();
        others.retain(|(other, _)| *other != name);
        self.shortfall(&others)
            .map(|_| format!("schedule {schedule} needs it"))
    }

    /// Returns whether a schedule is waiting for each of the `joining` or `leaving` workers to move.
    pub(crate) fn calls_for(&self, joining: &[Worker<'a>], leaving: &[Worker<'a>]) -> bool {
        let is_each_needed = |moved: &[Worker<'a>], is_waiting: &dyn Fn(&[Worker<'a>]) -> bool| {
            (0..moved.len())
                .all(|index| is_waiting(&[&moved[..index], &moved[index + 1..]].concat()))
        };

        match (joining.is_empty(), leaving.is_empty()) {
            (false, true) => is_each_needed(joining, &|others| {
                let missing = self.missing_after_schedule();
                self.shortfall(&[&self.schedulable, others].concat())
                    .is_some()
                    || missing.is_some_and(|missing| !self.installed(others).covers(missing))
            }),
            (true, false) => {
                is_each_needed(leaving, &|others| !total(others).covers(self.excess()))
            }
            _ => false,
        }
    }
}
