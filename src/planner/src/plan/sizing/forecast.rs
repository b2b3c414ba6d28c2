//! Predicts which servers each pool will have at a later time, from its schedules.
//!
//! It makes the captain's changes on a copy of the fleet, in the order of their times, and selects the
//! servers with [`Scaling`] as the captain does. A pool therefore keeps what it got first.
//!
//! It assumes that every drain succeeds at once, that the load stays as it is, and that an autoscaled
//! pool returns to its current size after a schedule.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, Capacity, Fleet, Member, NodeStatus, Pool, PoolName, Role, ServerName,
    pool::target::{Adjustment, AdjustmentKind},
};

use super::{
    offers, placement, reach_target,
    reach_target::Scaling,
    workers::{Budget, Worker},
};
use crate::plan::{
    PlanContext,
    config::cidr,
    format,
    pods::{PodCapacity, risk::RemovalCosts},
};

pub const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The fleet at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetPrediction {
    pub pools: BTreeMap<PoolName, PoolPrediction>,
    /// The servers that are in no pool, including the reserve for auto-heal.
    pub spares: BTreeMap<ServerName, Capacity>,
}

/// One pool at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolPrediction {
    /// The nodes that run workloads.
    pub workers: BTreeMap<ServerName, Capacity>,
    /// What the pool lacks of its target, and why: `is 32 cores short (no spare is left)`.
    pub shortfall: Option<String>,
}

impl PoolPrediction {
    pub fn capacity(&self) -> Capacity {
        self.workers.values().copied().sum()
    }
}

/// The current state from which predictions are derived.
pub struct CapacityForecast<'a> {
    pub context: PlanContext<'a>,
    /// The current spares, each with the record that it would have as a worker.
    spares: BTreeMap<ServerName, Member>,
    /// Those of `spares` that can join each pool.
    compatible: BTreeMap<&'a PoolName, BTreeSet<&'a ServerName>>,
    /// Covers only the pools with a schedule that requires pods to fit.
    pod_capacity: BTreeMap<&'a PoolName, PodCapacity<'a>>,
    costs: BTreeMap<&'a PoolName, OnceCell<RemovalCosts>>,
}

impl<'a> CapacityForecast<'a> {
    pub fn new(context: &PlanContext<'a>) -> Self {
        let survey = context.survey();

        let mut compatible = BTreeMap::new();
        let mut pod_capacity = BTreeMap::new();
        for pool in context.fleet.pools.values() {
            let mut suitable = survey.clone();
            placement::retain_compatible(context, pool, &mut suitable);
            suitable.exclude(|spare| placement::worker_objection(&pool.scheduling, spare, true));
            let names = suitable.candidates.iter().map(|spare| &spare.server.name);
            compatible.insert(&pool.name, names.collect());

            if pool
                .schedules
                .values()
                .any(|schedule| schedule.fit.is_some())
            {
                pod_capacity.insert(&pool.name, measure(context, pool));
            }
        }

        Self {
            context: *context,
            spares: survey
                .candidates
                .iter()
                .map(|spare| (spare.name().clone(), spare.to_member(Role::Worker)))
                .collect(),
            compatible,
            pod_capacity,
            costs: context
                .fleet
                .pools
                .keys()
                .map(|name| (name, OnceCell::new()))
                .collect(),
        }
    }

    /// Predicts the fleet at `time`.
    pub fn at(&self, time: Timestamp) -> FleetPrediction {
        self.simulate_until(time).prediction()
    }

    /// Divides `range` at each time at which the prediction changes.
    pub fn periods(&self, range: Range<Timestamp>) -> Vec<(Range<Timestamp>, FleetPrediction)> {
        let mut simulation = self.simulate_until(range.start);
        let mut periods = vec![(range.clone(), simulation.prediction())];
        for start in self.change_times(range.clone()) {
            simulation.advance_to(start);
            let prediction = simulation.prediction();
            if let Some((last_period, last_prediction)) = periods.last_mut()
                && *last_prediction != prediction
            {
                last_period.end = start;
                periods.push((start..range.end, prediction));
            }
        }
        periods
    }

    /// Makes all changes from now up to and including `end`.
    fn simulate_until(&self, end: Timestamp) -> Simulation<'_> {
        let now = self.context.now;

        // Windows repeat weekly, so only their last week is needed. `end` may be years away.
        let mut times = self.change_times(now.max(end - WEEK)..end);
        for pool in self.context.fleet.pools.values() {
            for schedule in pool.schedules.values() {
                times.extend(schedule.from.into_iter().chain(schedule.until));
            }
        }
        times.retain(|time| (now..end).contains(time));
        times.extend([now, end]);

        let mut simulation = Simulation::new(self);
        for time in times {
            simulation.advance_to(time);
        }
        simulation
    }

    /// Returns the times in `range` at which a limit changes, or maintenance ends.
    fn change_times(&self, range: Range<Timestamp>) -> BTreeSet<Timestamp> {
        let fleet = self.context.fleet;
        let maintenance = fleet.maintenance_windows.values();
        let mut times: BTreeSet<_> = maintenance.map(|window| window.note.until).collect();

        for pool in fleet.pools.values() {
            for schedule in pool.schedules.values() {
                for period in schedule.periods(range.start..range.end + schedule.lead) {
                    times.extend([period.start, period.end]);

                    // A minimum takes effect earlier, by the schedule's lead time.
                    if schedule.has_minimum()
                        && let Ok(early) = period.start.checked_sub(schedule.lead)
                    {
                        times.insert(early);
                    }
                }
            }
        }

        times.retain(|time| range.contains(time));
        times
    }

    /// Returns whether a member is expected to be schedulable at `time`. One that is not now stays so,
    /// unless a run or a maintenance window explains it.
    fn is_schedulable(&self, pool: &Pool, member: &ServerName, time: Timestamp) -> bool {
        let PlanContext {
            fleet, observed, ..
        } = self.context;
        let cluster = observed.reachable_cluster(&pool.name);
        let node = cluster.and_then(|cluster| cluster.nodes.get(member.as_str()));
        if node.is_none_or(NodeStatus::is_schedulable) {
            return true;
        }

        match fleet.maintenance_windows.get(member) {
            Some(window) => self.context.now < window.note.until && window.note.until <= time,
            None => fleet.changed_by(member).is_some() && !fleet.quarantined.contains_key(member),
        }
    }
}

/// Measures the room for pods in `pool`, or estimates it if the cluster is unreachable.
fn measure<'a>(context: &PlanContext<'a>, pool: &'a Pool) -> PodCapacity<'a> {
    if let Some(cluster) = context.observed.reachable_cluster(&pool.name) {
        return PodCapacity::of(context, pool, cluster);
    }
    let addons = u32::try_from(pool.addons.len()).unwrap_or_default();
    PodCapacity::of_new_pool(context, &pool.repos, addons)
}

/// One change that the captain would make to a pool.
enum Change {
    Remove(ServerName),
    Add(Vec<ServerName>),
}

/// The fleet as it is expected to be at `time`.
struct Simulation<'a> {
    forecast: &'a CapacityForecast<'a>,
    time: Timestamp,
    fleet: Fleet,
    spares: BTreeMap<ServerName, Member>,
}

impl<'a> Simulation<'a> {
    fn new(forecast: &'a CapacityForecast<'a>) -> Self {
        let PlanContext { fleet, now, .. } = forecast.context;

        // Autoscaling is expected to release the workers that a current schedule has added.
        let mut copy = fleet.clone();
        for pool in copy.pools.values_mut() {
            if pool.settings.automation.autoscale == AutomationMode::Auto
                && !pool.is_resized_by_schedule()
                && !pool.limits_at(now).raised_by.is_empty()
            {
                let added = pool.installed_capacity_of(pool.added_by_schedule());
                pool.adjustment = Some(Adjustment {
                    kind: AdjustmentKind::Scheduled,
                    base: pool.own_capacity(fleet).saturating_sub(added).into(),
                    added_by_schedule: pool.added_by_schedule().cloned().collect(),
                });
            }
        }

        Self {
            forecast,
            time: now,
            fleet: copy,
            spares: forecast.spares.clone(),
        }
    }

    /// Makes the changes that are due at `time`.
    fn advance_to(&mut self, time: Timestamp) {
        /// A server can be released, join a pool and turn out to be surplus there.
        const MAX_CHANGES_PER_SERVER: usize = 3;

        self.time = time;
        let current = self.forecast.context.fleet;
        let mut order: Vec<_> = current.pools.values().collect();
        order.retain(|pool| !current.is_shut_down(pool));
        order.sort_by_cached_key(|pool| reach_target::precedence(pool, time));

        for _ in 0..current.servers.len() * MAX_CHANGES_PER_SERVER {
            let pools = || order.iter().map(|pool| &self.fleet.pools[&pool.name]);

            // The captain waits before it grows a pool, but not before it releases a worker.
            let next = pools()
                .find_map(|pool| Some((pool, self.release(pool)?)))
                .or_else(|| pools().find_map(|pool| Some((pool, self.growth(pool)?))));
            let Some((pool, change)) = next else { break };
            self.apply(pool.clone(), change);
        }
    }

    fn scaling<'s>(&'s self, pool: &'s Pool) -> Scaling<'s> {
        let forecast = self.forecast;
        let pod_capacity = forecast.pod_capacity.get(&pool.name);
        let context = PlanContext {
            fleet: &self.fleet,
            now: self.time,
            ..forecast.context
        };
        Scaling::new(
            context,
            pool,
            pod_capacity,
            &forecast.costs[&pool.name],
            |name| forecast.is_schedulable(pool, name, self.time),
        )
    }

    /// Returns the change by which the next worker leaves `pool`.
    fn release(&self, pool: &Pool) -> Option<Change> {
        if !pool.follows_calendar(self.time) {
            return None;
        }
        let scaling = self.scaling(pool);
        if scaling.schedulable.len() <= 1 {
            return None;
        }

        // Automation never drains a worker with storage replicas, or one that is in maintenance.
        let context = &self.forecast.context;
        let mut unwanted = scaling.above_maximum().into_iter().chain(scaling.surplus());
        let worker = unwanted.find(|name| {
            !context.holds_replicas(name) && self.fleet.maintenance(name, self.time).is_none()
        })?;
        Some(Change::Remove(worker.clone()))
    }

    /// Returns the change by which the next spares join `pool`.
    fn growth(&self, pool: &Pool) -> Option<Change> {
        let scaling = self.scaling(pool);
        let is_short = scaling.shortfall(&scaling.schedulable).is_some()
            || scaling.missing_after_schedule().is_some()
            || scaling.missing_for_autoscale().is_some();
        if !is_short {
            return None;
        }

        let spares = self.spares_for(pool, scaling.needs_gpus());
        let budget = scaling.budget(&spares);
        let selected = select(pool, &scaling, &spares, budget);
        if selected.is_empty() || self.rejection(pool, &selected).is_some() {
            return None;
        }
        Some(Change::Add(selected))
    }

    /// Returns why the planner would reject adding the `selected` spares to `pool`.
    fn rejection(&self, pool: &Pool, selected: &[ServerName]) -> Option<&'static str> {
        let has_gpus = selected
            .iter()
            .any(|name| self.spares[name].capacity.gpus > 0);
        if has_gpus && !self.forecast.context.observed.has_device_plugin(pool) {
            return Some("it has no GPU device plugin");
        }

        let mut grown = pool.clone();
        for name in selected {
            grown
                .members
                .insert(name.clone(), self.spares[name].clone());
        }
        cidr::check_capacity(&grown)
            .is_err()
            .then_some("its pod CIDR is too small")
    }

    /// Returns the spares that can join `pool`, in the order in which the captain prefers them.
    fn spares_for(&self, pool: &Pool, may_have_gpus: bool) -> Vec<Worker<'_>> {
        let forecast = self.forecast;
        let context = PlanContext {
            fleet: &self.fleet,
            ..forecast.context
        };

        // Only a server that is a spare now has been probed as one.
        let is_compatible = |name: &ServerName| {
            !forecast.spares.contains_key(name) || forecast.compatible[&pool.name].contains(name)
        };
        let mut spares: Vec<_> = self
            .spares
            .iter()
            .filter(|(_, spare)| may_have_gpus || spare.capacity.gpus == 0)
            .filter(|(name, _)| is_compatible(name) && offers::can_join(&context, name, pool))
            .map(|(name, spare)| (name, spare.capacity))
            .collect();
        spares.sort_by_cached_key(|(name, _)| reach_target::join_delay(&context, Some(pool), name));
        spares
    }

    /// Records `change` as the run that makes it would.
    fn apply(&mut self, mut pool: Pool, change: Change) {
        let mut adjustment = pool.scheduled_adjustment(&self.fleet);
        match change {
            Change::Remove(name) => {
                adjustment.added_by_schedule.remove(&name);
                self.spares.extend(pool.members.remove_entry(&name));
            }
            Change::Add(names) => {
                for name in names {
                    pool.members.extend(self.spares.remove_entry(&name));
                    adjustment.added_by_schedule.insert(name);
                }
            }
        }
        pool.adjustment = Some(adjustment);
        pool.end_scheduled_resize(&self.fleet);
        self.fleet.pools.insert(pool.name.clone(), pool);

        // A server that has joined the pool of a scoped token cannot join others afterwards.
        let restricted = self.fleet.unrecorded_tenancies();
        self.fleet.tenancies.extend(restricted);
    }

    fn prediction(&self) -> FleetPrediction {
        let pools = self.fleet.pools.values().map(|pool| {
            let prediction = PoolPrediction {
                workers: pool
                    .workload_nodes()
                    .map(|(name, capacity)| (name.clone(), capacity))
                    .collect(),
                shortfall: self.shortfall(pool),
            };
            (pool.name.clone(), prediction)
        });

        FleetPrediction {
            pools: pools.collect(),
            spares: self
                .spares
                .iter()
                .map(|(name, spare)| (name.clone(), spare.capacity))
                .collect(),
        }
    }

    /// Describes what `pool` lacks of a scheduled minimum, or of the size to which it returns.
    fn shortfall(&self, pool: &Pool) -> Option<String> {
        let scaling = self.scaling(pool);
        if self.fleet.is_shut_down(pool) {
            let has_scheduled_minimum = !scaling.target.limits.raised_by.is_empty();
            return has_scheduled_minimum.then(|| "is shut down".to_owned());
        }

        let shortfall = match scaling.shortfall(&scaling.schedulable) {
            Some(shortfall) => shortfall,
            // An autoscaled pool is not promised its earlier size.
            None if pool.settings.automation.autoscale == AutomationMode::Auto => return None,
            None => {
                let missing = format::amount(scaling.missing_after_schedule()?);
                format!("is {missing} short of its usual size")
            }
        };
        Some(format!("{shortfall} ({})", self.obstacle(pool, &scaling)))
    }

    /// Explains why a pool that is short gets none of the remaining spares.
    fn obstacle(&self, pool: &Pool, scaling: &Scaling<'_>) -> String {
        if self.spares.is_empty() {
            return "no spare is left".to_owned();
        }

        let usable = self.spares_for(pool, scaling.needs_gpus());
        let budget = scaling.budget(&usable);
        if let Some(reason) = self.rejection(pool, &select(pool, scaling, &usable, budget)) {
            return reason.to_owned();
        }

        // Lift the limits in turn to find the one that is in the way, starting with the reserve.
        let one_helps = |room| !select(pool, scaling, &usable, Budget::one_server(room)).is_empty();
        let is_reserve_in_the_way = one_helps(budget.room);
        let one_server = Budget::one_server(Capacity::UNLIMITED);
        let helps_without_limits = !select_among(pool, scaling, &usable, one_server).is_empty();
        if !is_reserve_in_the_way && helps_without_limits {
            return "another server would exceed its maximum or a quota".to_owned();
        }

        let reserved = if is_reserve_in_the_way {
            usable.len()
        } else {
            0
        };
        let with_gpus = self.spares_for(pool, true).len() - usable.len();
        let unsuitable = self.spares.len() - reserved - with_gpus;
        let groups: Vec<_> = [
            (reserved, "reserved for auto-heal"),
            (with_gpus, "kept for GPU requests"),
            (unsuitable, "unsuitable for it"),
        ]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, state)| format!("{} {state}", format::count(count, "spare")))
        .collect();
        groups.join(", ")
    }
}

/// Like [`select_among`], within the pool's quotas.
fn select(
    pool: &Pool,
    scaling: &Scaling<'_>,
    spares: &[Worker<'_>],
    budget: Budget,
) -> Vec<ServerName> {
    let allowed = scaling.allowed_by_quotas(spares);
    let mut selected = select_among(pool, scaling, &allowed, budget);
    scaling.trim_to_quotas(&mut selected, &allowed);
    selected
}

/// Selects spares for the pool's most urgent need that they can help with.
fn select_among(
    pool: &Pool,
    scaling: &Scaling<'_>,
    spares: &[Worker<'_>],
    budget: Budget,
) -> Vec<ServerName> {
    let mut selected = scaling.select_for_schedules(spares, budget);
    if selected.is_empty()
        && let Some(missing) = scaling.missing_after_schedule()
    {
        selected = scaling.select(missing, spares, budget);
    }
    if selected.is_empty()
        && pool.settings.automation.autoscale == AutomationMode::Auto
        && let Some(missing) = scaling.missing_for_autoscale()
    {
        selected = scaling.select(missing, spares, budget);
    }
    selected.iter().map(|(name, _)| (*name).clone()).collect()
}
