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
    workers::{self, Budget, Worker},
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

/// The current state from which predictions are derived.
pub struct Forecast<'a> {
    pub context: PlanContext<'a>,
    spares: Vec<Worker<'a>>,
    /// The tokens with a quota.
    quotas: Vec<&'a Token>,
    /// Covers only the pools with a schedule that requires pods to fit.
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

    /// Returns the start of `range`, and the times at which a limit changes or a loan ends. Some of
    /// them may be outside `range`.
    fn period_starts(&self, range: &Range<Timestamp>) -> BTreeSet<Timestamp> {
        let mut starts = BTreeSet::from([range.start]);
        for pool in self.context.fleet.pools.values() {
            starts.extend(pool.loans.values().map(|loan| loan.until));
            for schedule in pool.schedules.values() {
                for period in schedule.periods(range.start..range.end + schedule.lead) {
                    starts.extend([period.start, period.end]);

                    // A minimum takes effect earlier, by the schedule's lead time.
                    if schedule.has_minimum()
                        && let Ok(early) = period.start.checked_sub(schedule.lead)
                    {
                        starts.insert(early);
                    }
                }
            }
        }
        starts
    }

    /// Divides `range` at each time at which a limit or the end of a loan changes the prediction.
    pub fn periods(&self, range: Range<Timestamp>) -> Vec<(Range<Timestamp>, Prediction<'a>)> {
        let mut periods: Vec<(Range<Timestamp>, Prediction<'a>)> = Vec::new();
        for &start in self.period_starts(&range).range(range.clone()) {
            let prediction = self.at(start);
            if let Some((last_period, last_prediction)) = periods.last_mut() {
                if *last_prediction == prediction {
                    continue;
                }
                last_period.end = start;
            }
            periods.push((start..range.end, prediction));
        }
        periods
    }

    /// Predicts the fleet at `time`: ends the expired loans, shrinks the pools, and then grows them.
    pub fn at(&self, time: Timestamp) -> Prediction<'a> {
        // The autoscaler's order: by priority, and then the pools with a scheduled minimum first.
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
            for (name, capacity) in pool.workload_nodes() {
                let servers = match self.owner_at(pool, name, time) {
                    Some(owner) => members.entry(&owner.name).or_default(),
                    None => &mut spares,
                };
                servers.push((name, capacity));
            }
        }

        // All pools shrink before any grows, so that one can use the servers that another releases.
        for (pool, limits) in &pools {
            spares.extend(self.shrink(pool, limits, members.entry(&pool.name).or_default()));
        }
        let mut predictions = BTreeMap::new();
        for (pool, limits) in &pools {
            let mut workers = members.remove(&pool.name).unwrap_or_default();
            let shortfall = self.grow(pool, limits, &mut workers, &mut spares);
            predictions.insert(&pool.name, PoolPrediction { workers, shortfall });
        }

        Prediction {
            pools: predictions,
            spares,
        }
    }

    /// Returns the pool that a worker of `pool` is in at `time`, or `None` if its loan has ended and
    /// the lender no longer exists.
    fn owner_at(&self, pool: &'a Pool, worker: &ServerName, time: Timestamp) -> Option<&'a Pool> {
        let fleet = self.context.fleet;
        match pool.loans.get(worker) {
            Some(loan) if loan.until <= time && !fleet.is_shut_down(pool) => {
                fleet.pools.get(&loan.lender)
            }
            _ => Some(pool),
        }
    }

    /// Returns the size that the pool keeps without a schedule, if one has changed its current size.
    fn base(&self, pool: &Pool) -> Option<Capacity> {
        if pool.automation.autoscale != AutomationMode::Auto {
            return pool.resized_by_schedule.then(|| pool.return_size());
        }
        let is_raised = !pool.limits_at(self.context.now).raised_by.is_empty();
        is_raised.then_some(pool.automation.min)
    }

    /// Removes and returns the workers that are above the maximum, or no longer needed.
    fn shrink(
        &self,
        pool: &Pool,
        limits: &Limits<'_>,
        workers: &mut Vec<Worker<'a>>,
    ) -> Vec<Worker<'a>> {
        let base = self.base(pool);
        let mut removed = Vec::new();
        if self.context.fleet.is_shut_down(pool) {
            return removed;
        }

        for worker in workers.clone().into_iter().rev() {
            let (name, capacity) = worker;
            if pool.is_control_plane(name) {
                continue;
            }

            let others: Vec<_> = workers
                .iter()
                .copied()
                .filter(|other| *other != worker)
                .collect();
            let excess = total(workers).saturating_sub(limits.max);
            let reduces_excess = excess.min(capacity) != Capacity::default();
            let is_unwanted =
                reduces_excess || base.is_some_and(|base| total(&others).covers(base));

            // Even above its maximum, a pool keeps one worker and its scheduled minimums.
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
        if self.context.fleet.is_shut_down(pool) {
            let has_scheduled_minimum = !limits.raised_by.is_empty();
            return has_scheduled_minimum.then(|| "is shut down".to_owned());
        }

        let pod_capacity = self.pod_capacity.get(&pool.name);
        let reserve = self.context.fleet.settings.reserve_spares as usize;
        let max = self.growth_limit(pool, limits);

        // Meet the scheduled minimums first, and then return to the size without a schedule.
        let returning = Limits {
            min: self.base(pool).unwrap_or_default(),
            fits: Vec::new(),
            ..limits.clone()
        };
        for wanted in [limits, &returning] {
            while shortfall(pod_capacity, wanted, workers).is_some() {
                let suitable: Vec<_> = spares
                    .iter()
                    .copied()
                    .filter(|(name, _)| lending::can_join(&self.context, name, pool))
                    .collect();
                let max_servers = suitable.len().saturating_sub(reserve);
                let room = max.saturating_sub(total(workers));
                let added = select(
                    pod_capacity,
                    wanted,
                    workers,
                    &suitable,
                    Budget {
                        servers: max_servers,
                        room,
                    },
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

    /// Returns the largest size that `limits`, the autoscaling limit and the token quotas allow.
    fn growth_limit(&self, pool: &Pool, limits: &Limits<'_>) -> Capacity {
        let mut max = limits.max.min(pool.autoscaling_limit());
        for token in &self.quotas {
            if token.covers(pool.name.as_str()) {
                let room = token.room(self.context.fleet);
                // An unlimited component of the room is close to its type's maximum, so cap it first.
                max = pool.capacity() + room.min(max.saturating_sub(pool.capacity()));
            }
        }
        max.min(limits.max)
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
    if let Some(missing) = limits.min.saturating_sub(total(workers)).format_nonzero() {
        return Some(format!("is {missing} short"));
    }

    let pod_capacity = pod_capacity?;
    for fit in &limits.fits {
        let count = pod_capacity.count(*fit, workers.iter().copied());
        if count < fit.pods {
            return Some(format!("has room for {count} of {}", fit.describe()));
        }
    }
    None
}

/// Selects spares for the first minimum of `limits` that `workers` do not meet and that a spare helps with.
pub fn select<'a>(
    pod_capacity: Option<&PodCapacity<'_>>,
    limits: &Limits<'_>,
    workers: &[Worker<'a>],
    spares: &[Worker<'a>],
    budget: Budget,
) -> Vec<Worker<'a>> {
    if let Some(pod_capacity) = pod_capacity {
        for fit in &limits.fits {
            let added = workers::select_to_fit(pod_capacity, *fit, workers, spares, budget);
            if !added.is_empty() {
                return added;
            }
        }
    }

    select_for_minimum(limits.min, total(workers), spares, budget)
}

/// Selects spares that raise `capacity` to `min`. GPU servers come first, because they also provide cores and
/// memory.
pub fn select_for_minimum<'a>(
    min: Capacity,
    capacity: Capacity,
    spares: &[Worker<'a>],
    budget: Budget,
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
