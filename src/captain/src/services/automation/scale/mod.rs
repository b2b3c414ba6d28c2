//! Autoscale: grows a pool for its schedules, unschedulable pods, its minimum or its headroom, and removes one
//! worker at a time.

mod calendar;

use std::cell::Cell;
use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Capacity, ClusterStatus, NodeStatus, Pool, Role, ServerName,
    auth::token::Token, cluster::pods::Resources, hint, pool::schedule::Limits, suggest,
};
use pooldeck_planner::{
    ops::{Request, Resize},
    plan::{
        format,
        pods::{self, Eviction, PodCapacity},
        procedures::gpus::NVIDIA_ADDON,
        sizing::{
            forecast, placement,
            workers::{self, Worker},
        },
    },
};
use pooldeck_state::{
    run::Outcome,
    store::decision::{DecisionState, Verdict},
};

use super::{
    scan::{FAILURE_BACKOFF, Scan},
    timers::{Condition, Timers},
    vms::NewVm,
};

/// Lets a burst of pods arrive, and a rollout's surge pass, before servers are selected.
const SCALE_UP_DELAY: SignedDuration = SignedDuration::from_secs(15);

/// A shrink must leave this many percentage points more than the headroom, so that a small
/// increase in requests does not reverse it.
const HYSTERESIS: u8 = 10;

/// Cluster Autoscaler's `--unremovable-node-recheck-timeout`.
const RECHECK_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

/// Bounds the time for which a scan of a large pool blocks the event loop.
const MAX_SIMULATIONS: usize = 3;

/// Why each underused worker could not be removed, and when to simulate its removal again.
pub(super) type Blockers = BTreeMap<(ServerName, Eviction), (String, Timestamp)>;

pub(super) fn decide<'a>(
    scan: &mut Scan<'a>,
    timers: &mut Timers,
    blockers: &mut Blockers,
    pool: &'a Pool,
) -> Verdict {
    let cluster = match scan.cluster(pool) {
        Ok(cluster) => cluster,
        Err(verdict) => return verdict,
    };
    let workers = pool
        .workload_nodes()
        .filter_map(|(name, _)| Some((name, cluster.nodes.get(name.as_str())?)))
        .filter(|(_, node)| node.is_schedulable() && !node.startup_taint)
        .collect();
    blockers.retain(|_, (_, until)| scan.now < *until);
    Scaler {
        limits: pool.limits_at(scan.now),
        pod_capacity: PodCapacity::of(&scan.context, pool, cluster),
        simulations: Cell::new(0),
        scan,
        pool,
        cluster,
        workers,
    }
    .decide(timers, blockers)
    .unwrap_or_else(|wait| wait)
}

struct Scaler<'s, 'a> {
    scan: &'s mut Scan<'a>,
    pool: &'a Pool,
    cluster: &'a ClusterStatus,
    /// The schedulable members that run workloads.
    workers: BTreeMap<&'a ServerName, &'a NodeStatus>,
    /// The limits of the schedules that apply now.
    limits: Limits<'a>,
    pod_capacity: PodCapacity<'a>,
    /// The number of removals that this decision has simulated.
    simulations: Cell<usize>,
}

/// A reason to grow.
struct Demand {
    reason: String,
    /// Empty if no spare helps.
    servers: Vec<ServerName>,
    /// Why some pods fit no spare.
    misfit: Option<String>,
    /// Whether the pool grows to meet a scheduled minimum, or to regain its size after a scheduled maximum.
    is_scheduled: bool,
}

impl Demand {
    fn new(reason: String, spares: &[Worker<'_>], is_scheduled: bool) -> Self {
        let servers = spares.iter().map(|(name, _)| (*name).clone()).collect();
        Self {
            reason,
            servers,
            misfit: None,
            is_scheduled,
        }
    }
}

impl<'a> Scaler<'_, 'a> {
    /// Returns the next change, or as an error what it has to wait for.
    fn decide(&mut self, timers: &mut Timers, blockers: &mut Blockers) -> Result<Verdict, Verdict> {
        let (pool, cluster) = (self.pool, self.cluster);
        let failed = self.scan.failed_members(pool, cluster, Role::Worker);
        if let Some(outage) = self.scan.mass_failure(pool, cluster, &failed) {
            return Err(Verdict::waiting(format!("stopped because {outage}"), None));
        }
        let underused = self.underused(timers);
        self.scan.await_run(pool, cluster)?;
        if let Some(run) = self
            .scan
            .runs(pool)
            .find(|run| run.automation() == Some(Automation::Autoscale))
            && run.outcome != Some(Outcome::Succeeded)
            && self.scan.is_within(run.last_event_at, FAILURE_BACKOFF)
        {
            return Err(Verdict::waiting(
                format!("run {} did not succeed; continuing", run.id()),
                Some(run.last_event_at + FAILURE_BACKOFF),
            ));
        }
        // Growing for the pods of a failed worker would replace it twice.
        if let Some(name) = self.scan.healing.get(&pool.name) {
            return Err(Verdict::waiting(
                format!("waiting for auto-heal of {name}"),
                None,
            ));
        }

        let overdue = [self.end_loans(blockers), self.shrink_to_maximum(blockers)];
        let overdue: Vec<_> = overdue.into_iter().flatten().collect();
        if let Some(verdict) = overdue
            .iter()
            .find(|verdict| verdict.state == DecisionState::Acting)
        {
            return Ok(verdict.clone());
        }
        let growth = self.grow(timers)?;
        if let Some(verdict) = growth
            .as_ref()
            .filter(|verdict| verdict.state == DecisionState::Acting)
        {
            return Ok(verdict.clone());
        }
        let shrink = match failed.first() {
            Some(name) => Verdict::idle(format!("no scale-down while {name} is NotReady")),
            None => self.return_to_desired(blockers).unwrap_or_else(|| {
                match pool.automation.autoscale {
                    AutomationMode::Off => self.describe_calendar(),
                    _ => self.shrink(&underused, blockers),
                }
            }),
        };
        // A pod that fits no server at all must not prevent scale-down forever.
        if shrink.state == DecisionState::Acting
            && growth
                .as_ref()
                .is_none_or(|verdict| verdict.action.is_none())
        {
            return Ok(shrink);
        }
        let mut verdicts: Vec<_> = overdue
            .into_iter()
            .chain(growth)
            .chain(self.warn_of_shortage())
            .chain([shrink])
            .collect();
        // A verdict with a hint raises an alert, so it takes precedence.
        let urgent = verdicts.iter().position(|verdict| verdict.hint.is_some());
        Ok(verdicts.swap_remove(urgent.unwrap_or(0)))
    }

    /// Returns the verdict for a change. One that `is_scheduled` was confirmed with its schedule or loan.
    fn change(&self, reason: String, request: impl Into<Request>, is_scheduled: bool) -> Verdict {
        match self.scan.cancellation(self.pool, Automation::Autoscale) {
            Some(cancellation) => Verdict::run(
                false,
                format!("{reason} (not automatic because {cancellation})"),
                request,
            ),
            None => Verdict::run(
                is_scheduled || self.pool.automation.autoscale == AutomationMode::Auto,
                reason,
                request,
            ),
        }
    }

    fn resize(
        &self,
        reason: String,
        add: &[ServerName],
        remove: Option<&ServerName>,
        is_scheduled: bool,
    ) -> Verdict {
        let request = Resize {
            add: add.iter().cloned().collect(),
            remove: remove.into_iter().cloned().collect(),
            // In `auto` mode, the pool has no size to which it would return.
            scheduled: is_scheduled && self.pool.automation.autoscale != AutomationMode::Auto,
            ..Resize::unchanged(self.pool.name.clone())
        };
        self.change(reason, request, is_scheduled)
    }

    /// Returns the members that run workloads, without dead ones that have already been replaced.
    fn members(&self) -> Vec<Worker<'a>> {
        let quarantined = &self.scan.snapshot.fleet.quarantined;
        let members = self.pool.workload_nodes();
        members
            .filter(|(name, _)| self.workers.contains_key(name) || !quarantined.contains_key(*name))
            .collect()
    }

    /// Returns the members that run workloads and are schedulable.
    fn schedulable(&self) -> Vec<Worker<'a>> {
        let members = self.pool.workload_nodes();
        members
            .filter(|(name, _)| self.workers.contains_key(name))
            .collect()
    }

    fn capacity(&self) -> Capacity {
        forecast::total(&self.members())
    }

    /// Returns the total requested and allocatable resources of the schedulable workers.
    fn load(&self) -> (Resources, Resources) {
        let sum = |of: fn(&NodeStatus) -> Resources| {
            self.workers
                .values()
                .map(|node| of(node))
                .fold(Resources::default(), Resources::saturating_add)
        };
        (
            sum(|node| (node.requested_millicores, node.requested_memory).into()),
            sum(allocatable),
        )
    }

    /// Returns `None` if the pool needs no more capacity.
    fn grow(&mut self, timers: &mut Timers) -> Result<Option<Verdict>, Verdict> {
        let (pool, now) = (self.pool, self.scan.now);
        if self.demand(&[], 0, Capacity::UNLIMITED).is_none() {
            return Ok(None);
        }
        let mut spares = self.scan.spares(pool, Automation::Autoscale);
        let needs_gpus = self.needs_gpus();
        spares.retain(|it| placement::worker_objection(&pool.scheduling, it, needs_gpus).is_none());
        let spares: Vec<Worker<'_>> = spares.iter().map(|it| (it.name(), it.capacity)).collect();
        let reserve = self.scan.snapshot.fleet.settings.reserve_spares as usize;
        let below_maximum = pool
            .autoscaling_limit()
            .min(self.limits.max)
            .saturating_sub(self.capacity());
        let room = self
            .quotas()
            .fold(below_maximum, |room, (_, left)| room.min(left));
        let Some(Demand {
            reason,
            servers,
            is_scheduled,
            ..
        }) = self.demand(&spares, spares.len().saturating_sub(reserve), room)
        else {
            return Ok(None);
        };
        self.scan.hold(pool, Automation::Autoscale, &servers);
        let due = timers.observe(Condition::NeedsCapacity(pool.name.clone()), now) + SCALE_UP_DELAY;
        if now < due {
            return Err(Verdict::waiting(format!("{reason}; deciding"), Some(due)));
        }
        if servers.is_empty() {
            let explain = || self.explain_no_growth(&reason, &spares, room);
            return Ok(Some(self.create_vm(&spares, room).unwrap_or_else(explain)));
        }
        let reason = format!("{reason}: add {}", format::list(&servers, 3));
        Ok(Some(self.resize(reason, &servers, None, is_scheduled)))
    }

    /// Returns whether the pool should get more GPUs.
    ///
    /// It should not while a node advertises none of its own, as after a reboot. Its pods would
    /// otherwise cause a new server to join.
    fn needs_gpus(&self) -> bool {
        let is_starting = |(name, node): (&&ServerName, &&NodeStatus)| {
            self.pool.members[*name].capacity.gpus > 0 && node.allocatable_gpus() == 0
        };
        self.capacity().gpus
            < self
                .pool
                .automation
                .min
                .max(self.limits.min)
                .max(self.return_size())
                .gpus
            || self.limits.fits.iter().any(|fit| fit.gpus > 0)
            || pods::awaits_gpus(self.cluster) && !self.workers.iter().any(is_starting)
    }

    /// Returns each API token whose quota covers the pool, with the room that it leaves. Expired
    /// tokens count, because expiry must not lift a limit.
    fn quotas(&self) -> impl Iterator<Item = (&Token, Capacity)> {
        let snapshot = &self.scan.snapshot;
        let tokens = snapshot.tokens.values();
        tokens
            .filter(|it| it.has_quota() && it.covers(self.pool.name.as_str()))
            .map(|it| (it, it.room(&snapshot.fleet)))
    }

    /// Returns `None` unless VMs are allowed and one that fits into `room` would help.
    fn create_vm(&self, spares: &[Worker<'_>], room: Capacity) -> Option<Verdict> {
        let vm = NewVm::allowed(self.scan, self.pool).filter(|vm| room.covers(vm.nominal))?;
        let demand = self.demand(&[(&vm.name, vm.capacity)], 1, room);
        let demand = demand.filter(|it| !it.servers.is_empty())?;
        // The reserve for auto-heal is filled first.
        let reserve = self.scan.snapshot.fleet.settings.reserve_spares as usize;
        let is_auto = (demand.is_scheduled
            || self.pool.automation.autoscale == AutomationMode::Auto)
            && (self.scan.cancellation(self.pool, Automation::Autoscale)).is_none();
        Some(vm.decide(
            self.scan,
            (self.pool, Automation::Autoscale),
            is_auto,
            reserve.saturating_sub(spares.len()) + 1,
            &format!("{}, and no spare is available", demand.reason),
        ))
    }

    fn explain_no_growth(&self, reason: &str, spares: &[Worker<'_>], room: Capacity) -> Verdict {
        let helps = |demand: &Demand| !demand.servers.is_empty();
        if let Some(verdict) = self.held_at_maximum(reason, spares) {
            return verdict;
        }
        let unlimited = self.demand(spares, 1, Capacity::UNLIMITED);
        let awaits_gpus = pods::awaits_gpus(self.cluster);
        let (obstacle, hint) =
            if awaits_gpus && !self.scan.snapshot.observed.has_device_plugin(self.pool) {
                (
                    "the pool has no GPU device plugin".to_owned(),
                    hint!(
                        "run {}",
                        suggest!("addon enable", "{} {NVIDIA_ADDON}", self.pool.name)
                    ),
                )
            } else if awaits_gpus && spares.iter().all(|(_, it)| it.gpus == 0) {
                (
                    "no GPU server is available".to_owned(),
                    "free a GPU server, or check that the pool's nodes advertise their GPUs".into(),
                )
            } else if spares.is_empty() {
                (
                    "no spare is available".to_owned(),
                    "enable more servers, or raise the pool's priority".into(),
                )
            } else if self.demand(spares, 1, room).as_ref().is_some_and(helps) {
                (
                    "the remaining spares are reserved for auto-heal".to_owned(),
                    hint!(
                        "enable more servers, or run {}",
                        suggest!("fleet set", "--reserve-spares 0")
                    ),
                )
            } else if unlimited.as_ref().is_some_and(helps)
                && let Some((token, _)) = self
                    .quotas()
                    .find(|(_, left)| !self.demand(spares, 1, *left).as_ref().is_some_and(helps))
            {
                (
                    format!(
                        "another server would exceed the quota of token \"{}\" ({})",
                        token.name,
                        token.limit()
                    ),
                    "shrink another pool in its scope, or replace the token".into(),
                )
            } else if unlimited.as_ref().is_some_and(helps) {
                (
                    format!(
                        "another server would exceed the maximum of {}",
                        format::amount(self.pool.automation.max)
                    ),
                    "raise the pool's `--max-cores`, `--max-memory` or `--max-gpus`".into(),
                )
            } else {
                let misfit = unlimited
                    .and_then(|it| it.misfit)
                    .map(|it| format!(" ({it})"));
                (
                    format!("no spare fits{}", misfit.unwrap_or_default()),
                    "change the pods, or enable a server that suits them".into(),
                )
            };
        Verdict::blocked(format!("{reason}, but {obstacle}"), hint)
    }

    /// Returns the most urgent demand that at most `limit` spares within `room` can help with, or
    /// else the most urgent one.
    fn demand(&self, spares: &[Worker<'_>], limit: usize, room: Capacity) -> Option<Demand> {
        let (pool, settings) = (self.pool, &self.pool.automation);
        let mut demands = self.scheduled_demands(spares, (limit, room));
        if settings.autoscale == AutomationMode::Off {
            return demands
                .into_iter()
                .min_by_key(|demand| demand.servers.is_empty());
        }
        if self.cluster.pending > 0 {
            let found = pods::scale_up(&self.scan.context, pool, spares, limit, room);
            let count = if found.helpable > 0 {
                found.helpable
            } else {
                found.misfits
            } as usize;
            if count > 0 {
                demands.push(Demand {
                    reason: format!("{} cannot be scheduled", format::count(count, "pod")),
                    servers: found.servers,
                    misfit: found.reason,
                    is_scheduled: false,
                });
            }
        }
        let capacity = self.capacity();
        if !capacity.covers(settings.min) {
            let reason = format!(
                "the pool is below its minimum of {}",
                format::amount(settings.min)
            );
            demands.push(Demand::new(
                reason,
                &forecast::select_for_minimum(settings.min, capacity, spares, (limit, room)),
                false,
            ));
        }
        let (requested, total) = self.load();
        let is_enough = |added: &[Worker<'_>]| {
            let added = added
                .iter()
                .map(|(_, capacity)| pods::allocatable(&pool.repos, *capacity));
            settings.headroom == 0
                || has_headroom(
                    requested,
                    added.fold(total, Resources::saturating_add),
                    settings.headroom,
                )
        };
        if !is_enough(&[]) {
            let spares: Vec<_> = spares
                .iter()
                .copied()
                .filter(|(_, capacity)| capacity.gpus == 0)
                .collect();
            let reason = format!(
                "less than {}% of CPU or memory is unrequested",
                settings.headroom
            );
            demands.push(Demand::new(
                reason,
                &workers::select_until(&spares, (limit, room), workers::hardware_size, &is_enough),
                false,
            ));
        }
        demands.into_iter().min_by_key(|it| it.servers.is_empty())
    }

    /// Returns the workers below the utilization threshold, each with its utilization and the time
    /// from which it may be removed. Those that are due come first, emptiest first.
    fn underused(&self, timers: &mut Timers) -> Vec<(Timestamp, u64, &'a ServerName)> {
        let (settings, now) = (&self.pool.automation, self.scan.now);
        let mut underused: Vec<_> = self
            .workers
            .keys()
            .filter(|name| !self.pool.is_control_plane(name))
            .filter_map(|name| {
                let percent = pods::node_utilization(self.cluster, name.as_str())
                    .filter(|it| *it < settings.scale_down_utilization.into())?;
                let since = timers.observe(Condition::Underused((*name).clone()), now);
                Some((
                    now.max(since + settings.scale_down_unneeded_time),
                    percent,
                    *name,
                ))
            })
            .collect();
        underused.sort_unstable();
        underused
    }

    fn shrink(
        &self,
        underused: &[(Timestamp, u64, &ServerName)],
        blockers: &mut Blockers,
    ) -> Verdict {
        let (pool, settings, now) = (self.pool, &self.pool.automation, self.scan.now);
        let delay = settings.scale_down_delay_after_add;
        let cooldown = self
            .scan
            .runs(pool)
            .find(|run| !run.plan().policy.joining.is_empty())
            .filter(|run| self.scan.is_within(run.last_event_at, delay));
        let (load, capacity) = (
            self.load(),
            self.workers
                .keys()
                .map(|name| &pool.members[*name])
                .map(|it| it.role.usable(it.capacity))
                .sum(),
        );
        let mut first_obstacle = None;
        for &(due, percent, name) in underused {
            let usage = format!("{name} is {percent}% requested");
            let mut obstacle = self.removal_limit(name, load, capacity).or_else(|| {
                Some(
                    blockers
                        .get(&(name.clone(), Eviction::MustReschedule))?
                        .0
                        .clone(),
                )
            });
            if obstacle.is_none() {
                if let Some(run) = cooldown.filter(|run| due < run.last_event_at + delay) {
                    return Verdict::waiting(
                        format!("{usage}; the cooldown after run {} ends", run.id()),
                        Some(run.last_event_at + delay),
                    );
                }
                if now < due {
                    return Verdict::waiting(
                        format!("{usage}; its removal is considered"),
                        Some(due),
                    );
                }
                let Some(simulated) =
                    self.simulate_removal(name, Eviction::MustReschedule, blockers)
                else {
                    break;
                };
                obstacle = simulated.err();
            }
            let Some(obstacle) = obstacle else {
                return self.resize(
                    format!("{usage} and its pods fit elsewhere: remove it"),
                    &[],
                    Some(name),
                    false,
                );
            };
            first_obstacle.get_or_insert_with(|| format!("{usage}, but stays: {obstacle}"));
        }
        Verdict::idle(first_obstacle.unwrap_or_else(|| {
            format!(
                "no pod needs another server, and no worker is below {}% requested",
                settings.scale_down_utilization
            )
        }))
    }

    /// Returns whether the worker's pods can be evicted, or why not. `None` if this decision has used up its
    /// simulations.
    fn simulate_removal(
        &self,
        name: &ServerName,
        eviction: Eviction,
        blockers: &mut Blockers,
    ) -> Option<Result<(), String>> {
        let key = (name.clone(), eviction);
        if let Some((obstacle, _)) = blockers.get(&key) {
            return Some(Err(obstacle.clone()));
        }
        if self.simulations.replace(self.simulations.get() + 1) >= MAX_SIMULATIONS {
            return None;
        }
        let Some(obstacle) =
            pods::scale_down_blocker(&self.scan.context, self.pool, name, eviction)
        else {
            return Some(Ok(()));
        };
        let recheck =
            self.scan.now + RECHECK_TIMEOUT.min(self.pool.automation.scale_down_unneeded_time);
        blockers.insert(key, (obstacle.clone(), recheck));
        Some(Err(obstacle))
    }

    /// Returns a reason to keep an underused worker that needs no scheduling simulation.
    fn removal_limit(
        &self,
        name: &ServerName,
        (requested, total): (Resources, Resources),
        capacity: Capacity,
    ) -> Option<String> {
        let settings = &self.pool.automation;
        let headroom = settings.headroom + HYSTERESIS;
        if self.workers.len() > 1 {
            if !capacity
                .saturating_sub(self.pool.members[name].capacity)
                .covers(settings.min)
            {
                return Some(format!("the minimum is {}", format::amount(settings.min)));
            }
            if !has_headroom(
                requested,
                total.saturating_sub(allocatable(self.workers[name])),
                headroom,
            ) {
                return Some(format!(
                    "less than {headroom}% of the pool would be unrequested"
                ));
            }
        }
        self.reserved_by_calendar(name)
            .or_else(|| self.removal_obstacle(name))
    }

    /// Returns a reason to keep the worker, whatever calls for its removal.
    fn removal_obstacle(&self, name: &ServerName) -> Option<String> {
        let snapshot = self.scan.snapshot;
        let quarantined = &snapshot.fleet.quarantined;
        Some(if self.workers.len() == 1 {
            "it is the only schedulable worker".to_owned()
        } else if let Some(other) = quarantined
            .keys()
            .find(|other| self.workers.contains_key(other))
            && !quarantined.contains_key(name)
        {
            format!("the pool would depend on {other}, which is quarantined")
        } else if !snapshot.allows_background_work(name, self.scan.now) {
            "it is disabled, unreachable or in maintenance".to_owned()
        } else {
            let run = self
                .scan
                .recent_runs()
                .find(|run| run.reverted.contains_key(name))?;
            format!("run {} could not drain it", run.id())
        })
    }
}

fn allocatable(node: &NodeStatus) -> Resources {
    (node.allocatable_millicores, node.allocatable_memory).into()
}

fn has_headroom(requested: Resources, allocatable: Resources, percent: u8) -> bool {
    let fits = |requested: u64, total: u64| {
        u128::from(requested) * 100
            <= u128::from(total) * u128::from(100_u8.saturating_sub(percent))
    };
    fits(requested.millicores, allocatable.millicores)
        && fits(requested.memory.0, allocatable.memory.0)
}
