//! Predicts which servers each pool will have at a later time, from its schedules and loans.
//!
//! It assumes that every drain succeeds, and that autoscaling leaves each pool as it is now.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, Capacity, Pool, PoolName, ServerName, auth::token::Token,
    pool::schedule::Limits,
};

use super::{
    lending,
    workers::{self, Worker},
};
use crate::plan::{PlanContext, pods::PodCapacity};

pub const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The fleet at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prediction<'a> {
    pub pools: BTreeMap<&'a PoolName, PoolPrediction<'a>>,
    /// The servers that are in no pool, including the reserve for auto-heal.
    pub spares: Vec<(&'a ServerName, Capacity)>,
}

/// One pool at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolPrediction<'a> {
    /// The nodes that run workloads.
    pub workers: Vec<(&'a ServerName, Capacity)>,
    /// What a scheduled minimum lacks, such as `is 32 cores short`.
    pub shortfall: Option<String>,
}

impl PoolPrediction<'_> {
    pub fn capacity(&self) -> Capacity {
        total(&self.workers)
    }
}

/// The current state from which outlooks are derived.
pub struct Forecast<'a> {
    pub context: PlanContext<'a>,
    spares: Vec<Worker<'a>>,
    /// The tokens with a quota.
    quotas: Vec<&'a Token>,
    pod_capacity: BTreeMap<&'a PoolName, PodCapacity<'a>>,
}

impl<'a> Forecast<'a> {
    pub fn new(context: &PlanContext<'a>, tokens: impl Iterator<Item = &'a Token>) -> Self {
        let candidates = context.survey().candidates;
        let sized_by_pods = context.fleet.pools.values().filter(|pool| {
            pool.schedules
                .values()
                .any(|schedule| schedule.fit.is_some())
        });
        let pod_capacity = sized_by_pods.map(|pool| {
            let pod_capacity = match context.observed.reachable_cluster(&pool.name) {
                Some(cluster) => PodCapacity::of(context, pool, cluster),
                None => PodCapacity::of_new_pool(
                    context,
                    &pool.repos,
                    u32::try_from(pool.addons.len()).unwrap_or_default(),
                ),
            };
            (&pool.name, pod_capacity)
        });
        Self {
            context: *context,
            spares: candidates
                .iter()
                .map(|spare| (&spare.server.name, spare.capacity))
                .collect(),
            quotas: tokens.filter(|token| token.has_quota()).collect(),
            pod_capacity: pod_capacity.collect(),
        }
    }

    /// Divides `range` at each time at which a limit changes or a loan ends.
    pub fn periods(&self, range: Range<Timestamp>) -> Vec<(Range<Timestamp>, Prediction<'a>)> {
        let mut starts = BTreeSet::from([range.start]);
        for pool in self.context.fleet.pools.values() {
            starts.extend(pool.loans.values().map(|loan| loan.until));
            for schedule in pool.schedules.values() {
                for period in schedule.periods(range.start..range.end + schedule.lead) {
                    starts.extend([period.start, period.end]);
                    starts.extend(
                        period
                            .start
                            .checked_sub(schedule.lead)
                            .ok()
                            .filter(|_| schedule.has_minimum()),
                    );
                }
            }
        }
        let mut periods: Vec<(Range<Timestamp>, Prediction<'a>)> = Vec::new();
        for &start in starts.range(range.clone()) {
            let prediction = self.at(start);
            if periods.last().is_none_or(|(_, last)| *last != prediction) {
                if let Some((last, _)) = periods.last_mut() {
                    last.end = start;
                }
                periods.push((start..range.end, prediction));
            }
        }
        periods
    }

    /// Returns the loans that have ended, shrinks the pools, and then grows them in the autoscaler's order.
    pub fn at(&self, time: Timestamp) -> Prediction<'a> {
        let mut pools: Vec<_> = self
            .context
            .fleet
            .pools
            .values()
            .map(|pool| (pool, pool.limits_at(time)))
            .collect();
        pools.sort_by_key(|(pool, limits)| {
            (
                Reverse(pool.automation.priority),
                limits.raised_by.is_empty(),
            )
        });
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut spares = self.spares.clone();
        for (pool, _) in &pools {
            for worker in pool.workload_nodes() {
                let ended = pool
                    .loans
                    .get(worker.0)
                    .filter(|loan| loan.until <= time && !self.context.fleet.is_shut_down(pool));
                match ended.map_or(Some(*pool), |loan| {
                    self.context.fleet.pools.get(&loan.lender)
                }) {
                    Some(owner) => members.entry(&owner.name).or_default().push(worker),
                    None => spares.push(worker),
                }
            }
        }
        for (pool, limits) in &pools {
            spares.extend(self.shrink(pool, limits, members.entry(&pool.name).or_default()));
        }
        let mut outlooks = BTreeMap::new();
        for (pool, limits) in &pools {
            let mut workers = members.remove(&pool.name).unwrap_or_default();
            let shortfall = self.grow(pool, limits, &mut workers, &mut spares);
            outlooks.insert(&pool.name, PoolPrediction { workers, shortfall });
        }
        Prediction {
            pools: outlooks,
            spares,
        }
    }

    /// Returns the size that the pool keeps without a schedule, if one has changed its current size.
    fn base(&self, pool: &Pool) -> Option<Capacity> {
        if pool.automation.autoscale != AutomationMode::Auto {
            return pool.resized_by_schedule.then(|| pool.return_size());
        }
        (!pool.limits_at(self.context.now).raised_by.is_empty()).then_some(pool.automation.min)
    }

    /// Removes and returns the workers that are above the maximum, or no longer needed.
    fn shrink(
        &self,
        pool: &Pool,
        limits: &Limits<'_>,
        workers: &mut Vec<Worker<'a>>,
    ) -> Vec<Worker<'a>> {
        let (base, mut removed) = (self.base(pool), Vec::new());
        if self.context.fleet.is_shut_down(pool) {
            return removed;
        }
        for worker in workers
            .clone()
            .into_iter()
            .rev()
            .filter(|(name, _)| !pool.is_control_plane(name))
        {
            let others: Vec<_> = workers
                .iter()
                .copied()
                .filter(|other| *other != worker)
                .collect();
            let excess = total(workers).saturating_sub(limits.max);
            let is_unwanted = excess.min(worker.1) != Capacity::default()
                || base.is_some_and(|base| total(&others).covers(base));
            if is_unwanted
                && !others.is_empty()
                && shortfall(self.pod_capacity.get(&pool.name), limits, &others).is_none()
            {
                *workers = others;
                removed.push(worker);
            }
        }
        removed
    }

    /// Moves spares to `workers` for the pool's minimums, and returns what the scheduled ones still lack.
    fn grow(
        &self,
        pool: &Pool,
        limits: &Limits<'_>,
        workers: &mut Vec<Worker<'a>>,
        spares: &mut Vec<Worker<'a>>,
    ) -> Option<String> {
        let (pod_capacity, reserve) = (
            self.pod_capacity.get(&pool.name),
            self.context.fleet.settings.reserve_spares as usize,
        );
        let returning = Limits {
            min: self.base(pool).unwrap_or_default(),
            fits: Vec::new(),
            ..limits.clone()
        };
        if self.context.fleet.is_shut_down(pool) {
            return limits.raised_by.first().map(|_| "is shut down".to_owned());
        }
        let quotas = self
            .quotas
            .iter()
            .filter(|token| token.covers(pool.name.as_str()));
        let max = quotas.fold(limits.max.min(pool.autoscaling_limit()), |max, token| {
            let room = token.room(self.context.fleet);
            // An unlimited component of the room is close to its type's maximum.
            pool.capacity() + room.min(max.saturating_sub(pool.capacity()))
        });
        let max = max.min(limits.max);
        for wanted in [limits, &returning] {
            while shortfall(pod_capacity, wanted, workers).is_some() {
                let suitable: Vec<_> = spares
                    .iter()
                    .copied()
                    .filter(|(name, _)| lending::can_join(&self.context, name, pool))
                    .collect();
                let room = max.saturating_sub(total(workers));
                let added = select(
                    pod_capacity,
                    wanted,
                    workers,
                    &suitable,
                    (suitable.len().saturating_sub(reserve), room),
                );
                if added.is_empty() {
                    break;
                }
                spares.retain(|spare| !added.contains(spare));
                workers.extend(added);
            }
        }
        shortfall(pod_capacity, limits, workers)
    }
}

pub fn total(workers: &[Worker<'_>]) -> Capacity {
    workers.iter().map(|(_, capacity)| *capacity).sum()
}

/// Describes what `workers` lack for the minimums of `limits`: `is 32 cores short`. `pod_capacity` is needed only if
/// pods must fit.
pub fn shortfall(
    pod_capacity: Option<&PodCapacity<'_>>,
    limits: &Limits<'_>,
    workers: &[Worker<'_>],
) -> Option<String> {
    let missing = limits.min.saturating_sub(total(workers)).format_nonzero();
    missing
        .map(|missing| format!("is {missing} short"))
        .or_else(|| {
            limits.fits.iter().find_map(|fit| {
                let count = pod_capacity?.count(*fit, workers.iter().copied());
                (count < fit.pods).then(|| format!("has room for {count} of {}", fit.describe()))
            })
        })
}

/// Selects spares for the first minimum of `limits` that `workers` do not meet and that a spare helps with.
/// `budget` is the most servers, and their most capacity.
pub fn select<'a>(
    pod_capacity: Option<&PodCapacity<'_>>,
    limits: &Limits<'_>,
    workers: &[Worker<'a>],
    spares: &[Worker<'a>],
    budget: (usize, Capacity),
) -> Vec<Worker<'a>> {
    let for_pods = limits.fits.iter().filter_map(|fit| {
        Some(workers::select_to_fit(
            pod_capacity?,
            *fit,
            workers,
            spares,
            budget,
        ))
    });
    let for_minimum =
        std::iter::once_with(|| select_for_minimum(limits.min, total(workers), spares, budget));
    for_pods
        .chain(for_minimum)
        .find(|added| !added.is_empty())
        .unwrap_or_default()
}

/// Selects spares that raise `capacity` to `min`. GPU servers come first, because they also provide cores and
/// memory.
pub fn select_for_minimum<'a>(
    min: Capacity,
    capacity: Capacity,
    spares: &[Worker<'a>],
    budget: (usize, Capacity),
) -> Vec<Worker<'a>> {
    let lacks_gpus = capacity.gpus < min.gpus;
    let min = if lacks_gpus {
        Capacity::default().with_gpus(min.gpus)
    } else {
        min
    };
    let spares: Vec<_> = spares
        .iter()
        .copied()
        .filter(|(_, spare)| (spare.gpus > 0) == lacks_gpus)
        .collect();
    workers::select_until(&spares, budget, workers::hardware_size, &|added| {
        (capacity + total(added)).covers(min)
    })
}
