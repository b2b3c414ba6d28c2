//! Autoscale: grows a pool for its schedules, unschedulable pods, its minimum or its headroom, and
//! removes one worker at a time.
//!
//! A pool gets one verdict per scan. Of the changes that can start, enforcing a scheduled maximum
//! comes first, then growth and finally scale-down.
//!
//! Each reason to grow is a [`Demand`], with the spares that help within a [`Budget`]. If none do,
//! the demand is evaluated again with larger budgets to find out which limit is in the way.

mod calendar;

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeMap,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Capacity, ClusterStatus, NodeStatus, Pool, Role, ServerName,
    cluster::pods::Resources,
    hint,
    pool::target::ResizeCause,
    suggest,
    usage::{Ratio, Utilization},
};
use pooldeck_planner::{
    ops::{Request, Resize},
    plan::{
        format, pods,
        pods::{PodCapacity, PodRequirement},
        procedures::gpus::NVIDIA_ADDON,
        sizing::{
            placement, reach_target,
            reach_target::Scaling,
            workers,
            workers::{Budget, Worker},
        },
    },
};
use pooldeck_state::{
    run::Outcome,
    store::decision::{DecisionState, Verdict},
};

use super::{
    MAX_LISTED,
    scan::{FAILURE_BACKOFF, Scan},
    timers::{Condition, Timers},
    vms::NewVm,
};

/// Lets a burst of pods arrive, and a rollout's surge pass, before servers are selected.
const SCALE_UP_DELAY: SignedDuration = SignedDuration::from_secs(15);

/// A shrink must leave this many percentage points more than the headroom, so that a small
/// increase in requests does not reverse it.
const HYSTERESIS: u8 = 10;

/// The measured usage, in percent, above which a pool is too busy to shrink.
const MAX_USAGE_PERCENT: u8 = 90;

/// Cluster Autoscaler's `--unremovable-node-recheck-timeout`.
const RECHECK_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

/// Bounds the time for which a scan of a large pool blocks the event loop.
const MAX_SIMULATIONS: usize = 3;

/// Caches the simulated removals that failed, from one scan to the next.
pub(super) type Blockers = BTreeMap<(ServerName, PodRequirement), Blocker>;

/// Why a worker could not be removed, and when to simulate its removal again.
pub(super) struct Blocker {
    obstacle: String,
    recheck_at: Timestamp,
}

/// Returns the verdict on the size of `pool`, and the automation that it is attributed to.
pub(super) fn decide<'a>(
    scan: &mut Scan<'a>,
    timers: &mut Timers,
    blockers: &mut Blockers,
    pool: &'a Pool,
) -> (Automation, Verdict) {
    let cluster = match scan.cluster(pool) {
        Ok(cluster) => cluster,
        Err(verdict) => return (Trigger::usual(pool).into(), verdict),
    };

    let workers: BTreeMap<_, _> = pool
        .workload_nodes()
        .filter_map(|(name, _)| Some((name, cluster.nodes.get(name.as_str())?)))
        .filter(|(_, node)| node.is_schedulable() && !node.startup_taint)
        .collect();
    blockers.retain(|_, blocker| scan.now < blocker.recheck_at);

    let pod_capacity = PodCapacity::of(&scan.context, pool, cluster);
    let costs = OnceCell::new();
    let scaling = Scaling::new(scan.context, pool, Some(&pod_capacity), &costs, |name| {
        workers.contains_key(name)
    });
    let mut scaler = Scaler {
        scaling,
        simulations: Cell::new(0),
        scan,
        pool,
        cluster,
        workers,
    };
    let (trigger, verdict) = scaler.decide(timers, blockers);
    (trigger.into(), verdict)
}

/// The inputs of the decision on one pool.
struct Scaler<'s, 'a> {
    scan: &'s mut Scan<'a>,
    pool: &'a Pool,
    cluster: &'a ClusterStatus,
    /// The schedulable members that run workloads.
    workers: BTreeMap<&'a ServerName, &'a NodeStatus>,
    scaling: Scaling<'s>,
    /// The number of removals that this decision has simulated.
    simulations: Cell<usize>,
}

/// What calls for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// The start or end of a schedule. The operator has confirmed it, so the change is automatic in
    /// every mode.
    Schedule,
    /// The pool's pods or autoscaling settings. The change is automatic only in `auto` mode.
    Autoscale,
}

impl Trigger {
    /// Returns what a verdict is attributed to if it concerns no particular change.
    fn usual(pool: &Pool) -> Self {
        match pool.settings.automation.autoscale {
            AutomationMode::Off => Self::Schedule,
            _ => Self::Autoscale,
        }
    }
}

impl From<Trigger> for Automation {
    fn from(trigger: Trigger) -> Self {
        match trigger {
            Trigger::Schedule => Self::Schedule,
            Trigger::Autoscale => Self::Autoscale,
        }
    }
}

/// A verdict and what it responds to.
type Response = (Trigger, Verdict);

/// The total resources of the schedulable workers.
#[derive(Clone, Copy, Default)]
struct Load {
    requested: Resources,
    allocatable: Resources,
}

/// A worker below the utilization threshold.
#[derive(Clone, Copy)]
struct Underused<'a> {
    name: &'a ServerName,
    /// How much of it is requested.
    percent: u64,
    /// From when it may be removed. Never in the past, so all workers that are due sort equally.
    due: Timestamp,
}

/// The result of simulating the eviction of a worker's pods.
enum Simulation {
    Removable,
    Blocked(String),
    /// This decision has used up its [`MAX_SIMULATIONS`].
    LimitReached,
}

/// A reason to grow.
struct Demand {
    reason: String,
    /// Empty if no spare helps.
    servers: Vec<ServerName>,
    /// Why some pods fit no spare.
    misfit: Option<String>,
    trigger: Trigger,
}

impl Demand {
    fn new(reason: String, spares: &[Worker<'_>], trigger: Trigger) -> Self {
        let servers = spares.iter().map(|(name, _)| (*name).clone()).collect();
        Self {
            reason,
            servers,
            misfit: None,
            trigger,
        }
    }

    fn has_servers(&self) -> bool {
        !self.servers.is_empty()
    }
}

impl<'a> Scaler<'_, 'a> {
    /// Returns the next change, or what it has to wait for.
    fn decide(&mut self, timers: &mut Timers, blockers: &mut Blockers) -> Response {
        let Self { pool, cluster, .. } = *self;
        let usual = Trigger::usual(pool);
        let failed = self.scan.failed_members(pool, cluster, Role::Worker);
        if let Some(outage) = self.scan.mass_failure(pool, cluster, &failed) {
            return (
                usual,
                Verdict::waiting(format!("stopped because {outage}"), None),
            );
        }

        // Observe the workers before waiting, or each run would reset their timers.
        let underused = self.underused(timers);
        if let Err(wait) = self.await_other_changes() {
            return (usual, wait);
        }

        // A maximum that cannot be enforced now does not hold up other changes.
        let is_acting = |(_, verdict): &Response| verdict.state == DecisionState::Acting;
        let for_schedule = |verdict| (Trigger::Schedule, verdict);
        let mut responses = Vec::new();
        match self.shrink_to_maximum(blockers).map(for_schedule) {
            Some(removal) if is_acting(&removal) => return removal,
            blocked => responses.extend(blocked),
        }

        let growth = match self.grow(timers) {
            Ok(Some(growth)) if is_acting(&growth) => return growth,
            Ok(growth) => growth,
            Err(wait) => return *wait,
        };

        let shrink = if let Some(name) = failed.first() {
            (
                usual,
                Verdict::idle(format!("no scale-down while {name} is NotReady")),
            )
        } else if let Some(verdict) = self.release_surplus(blockers) {
            for_schedule(verdict)
        } else if pool.settings.automation.autoscale == AutomationMode::Off {
            self.describe_calendar()
        } else {
            (Trigger::Autoscale, self.shrink(&underused, blockers))
        };

        // Proposed growth holds back a shrink, but blocked growth does not: a pod that fits no
        // server at all must not prevent scale-down forever.
        let is_growth_proposed = growth
            .as_ref()
            .is_some_and(|(_, verdict)| verdict.action.is_some());
        if is_acting(&shrink) && !is_growth_proposed {
            return shrink;
        }

        // Nothing starts. A verdict with a hint raises an alert, so it takes precedence.
        responses.extend(growth);
        responses.extend(self.warn_of_shortage().map(for_schedule));
        responses.push(shrink);
        let urgent = responses
            .iter()
            .position(|(_, verdict)| verdict.hint.is_some());
        responses.swap_remove(urgent.unwrap_or(0))
    }

    /// Waits for the pool's runs, for the backoff after a failed resize, and for auto-heal.
    fn await_other_changes(&self) -> Result<(), Verdict> {
        let pool = self.pool;
        self.scan.await_run(pool, self.cluster)?;
        if let Some(run) = self.scan.snapshot.open_move_for(pool) {
            return Err(Verdict::waiting(
                format!("run {} is moving workers", run.id()),
                None,
            ));
        }

        if let Some(run) = self
            .scan
            .runs(pool)
            .find(|run| run.automation().is_some_and(Automation::resizes))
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

        Ok(())
    }

    /// Returns whether the pool's mode lets `trigger` start a change without confirmation.
    fn is_automatic(&self, trigger: Trigger) -> bool {
        trigger != Trigger::Autoscale
            || self.pool.settings.automation.autoscale == AutomationMode::Auto
    }

    /// Executes or proposes a change. After a recent cancellation, every change is only proposed.
    fn change(&self, request: impl Into<Request>, trigger: Trigger, reason: String) -> Verdict {
        let mut request = request.into();
        let reason = match self.scan.cancellation(self.pool, Automation::Autoscale) {
            Some(cancellation) => format!("{reason} (not automatic because {cancellation})"),
            None if self.is_automatic(trigger) => return Verdict::execute(reason, request),
            None => reason,
        };

        // An operator who accepts a proposal of autoscaling chooses that size. The planner recognizes one
        // that a schedule is waiting for.
        if let Request::Resize(resize) = &mut request {
            resize.cause = ResizeCause::Operator;
        }
        Verdict::propose(reason, request)
    }

    /// Returns the request that adds `spares` to the pool.
    fn addition(&self, spares: &[ServerName], trigger: Trigger) -> Resize {
        Resize {
            add: spares.iter().cloned().collect(),
            ..self.empty_resize(trigger)
        }
    }

    /// Returns the verdict that removes `worker` from the pool.
    fn remove(&self, worker: &ServerName, trigger: Trigger, reason: String) -> Verdict {
        let request = Resize {
            remove: [worker.clone()].into(),
            ..self.empty_resize(trigger)
        };
        self.change(request, trigger, reason)
    }

    fn empty_resize(&self, trigger: Trigger) -> Resize {
        let cause = match trigger {
            Trigger::Schedule => ResizeCause::Schedule,
            Trigger::Autoscale => ResizeCause::Autoscale,
        };
        Resize {
            cause,
            ..Resize::unchanged(self.pool.name.clone())
        }
    }

    fn load(&self) -> Load {
        let mut load = Load::default();
        for node in self.workers.values() {
            let requested = (node.requested_millicores, node.requested_memory).into();
            load.requested = load.requested.saturating_add(requested);
            load.allocatable = load.allocatable.saturating_add(allocatable(node));
        }
        load
    }

    /// Decides how to meet the most urgent demand. Returns `None` if the pool needs no more
    /// capacity, and as an error the wait for [`SCALE_UP_DELAY`].
    fn grow(&mut self, timers: &mut Timers) -> Result<Option<Response>, Box<Response>> {
        let pool = self.pool;
        let now = self.scan.now;

        // Survey the spares only if there is a demand at all.
        let no_servers = Budget {
            servers: 0,
            room: Capacity::UNLIMITED,
        };
        if self.demand(&[], no_servers).is_none() {
            return Ok(None);
        }

        let candidates = self.scan.spares(pool, Automation::Autoscale);
        let needs_gpus = self.needs_gpus();
        let spares: Vec<Worker<'_>> = candidates
            .iter()
            .filter(|spare| {
                placement::worker_objection(&pool.scheduling, spare, needs_gpus).is_none()
            })
            .map(|spare| (spare.name(), spare.capacity))
            .collect();

        let budget = self.scaling.budget(&spares);
        let allowed = self.scaling.allowed_by_quotas(&spares);
        let Some(Demand {
            reason,
            mut servers,
            trigger,
            ..
        }) = self.demand(&allowed, budget)
        else {
            return Ok(None);
        };
        self.scaling.trim_to_quotas(&mut servers, &allowed);

        // Hold the spares during the delay too, so that no pool with a lower priority takes them.
        // A pool that cannot add them, such as one without a device plugin, must not block the others.
        if !servers.is_empty()
            && self
                .scan
                .plan(&self.addition(&servers, trigger).into())
                .is_ok()
        {
            self.scan.hold(pool, Automation::Autoscale, &servers);
        }
        let due = timers.observe(Condition::NeedsCapacity(pool.name.clone()), now) + SCALE_UP_DELAY;
        if now < due {
            let wait = Verdict::waiting(format!("{reason}; deciding"), Some(due));
            return Err(Box::new((trigger, wait)));
        }

        if !servers.is_empty() {
            let reason = format!("{reason}: add {}", format::list(&servers, MAX_LISTED));
            let request = self.addition(&servers, trigger);
            return Ok(Some((trigger, self.change(request, trigger, reason))));
        }
        let verdict = self
            .create_vm(&spares, budget.room)
            .unwrap_or_else(|| self.explain_no_growth(&reason, &spares, budget.room));
        Ok(Some((trigger, verdict)))
    }

    /// Returns whether the pool should get more GPUs.
    fn needs_gpus(&self) -> bool {
        if self.scaling.needs_gpus() {
            return true;
        }
        if self.pool.settings.automation.autoscale == AutomationMode::Off
            || !pods::awaits_gpus(self.cluster)
        {
            return false;
        }

        // A node may not advertise its GPUs yet, as after a reboot. The pods that wait for them
        // must not cause a new server to join.
        let is_node_starting = self.workers.iter().any(|(name, node)| {
            self.pool.members[*name].capacity.gpus > 0 && node.allocatable_gpus() == 0
        });
        !is_node_starting
    }

    /// Decides on creating a VM. Returns `None` unless VMs are allowed and one that fits into `room`
    /// and the quotas would help.
    fn create_vm(&self, spares: &[Worker<'_>], room: Capacity) -> Option<Verdict> {
        let vm = NewVm::allowed(self.scan, self.pool).filter(|vm| room.covers(vm.nominal))?;
        if self
            .scaling
            .allowed_by_quotas(&[(&vm.name, vm.nominal)])
            .is_empty()
        {
            return None;
        }
        let demand = self.demand(&[(&vm.name, vm.capacity)], Budget::one_server(room))?;
        if !demand.has_servers() {
            return None;
        }

        // The reserve for auto-heal is filled first.
        let reserve = self.scan.snapshot.fleet.settings.reserve_spares as usize;
        let needed = reserve.saturating_sub(spares.len()) + 1;

        let is_auto = self.is_automatic(demand.trigger)
            && self
                .scan
                .cancellation(self.pool, Automation::Autoscale)
                .is_none();
        Some(vm.decide(
            self.scan,
            self.pool,
            Automation::Autoscale,
            is_auto,
            needed,
            &format!("{}, and no spare is available", demand.reason),
        ))
    }

    /// Returns a verdict that says why no spare was selected for the demand with this `reason`.
    fn explain_no_growth(&self, reason: &str, spares: &[Worker<'_>], room: Capacity) -> Verdict {
        if let Some(verdict) = self.held_at_maximum(reason, spares) {
            return verdict;
        }

        let awaits_gpus = pods::awaits_gpus(self.cluster);
        if awaits_gpus && !self.scan.snapshot.observed.has_device_plugin(self.pool) {
            return Verdict::blocked(
                format!("{reason}, but the pool has no GPU device plugin"),
                hint!(
                    "run {}",
                    suggest!("addon enable", "{} {NVIDIA_ADDON}", self.pool.name)
                ),
            );
        }
        if awaits_gpus && spares.iter().all(|(_, capacity)| capacity.gpus == 0) {
            return Verdict::blocked(
                format!("{reason}, but no GPU server is available"),
                "free a GPU server, or check that the pool's nodes advertise their GPUs",
            );
        }
        if spares.is_empty() {
            return Verdict::blocked(
                format!("{reason}, but no spare is available"),
                "enable more servers, or raise the pool's priority",
            );
        }

        // Lift the limits in turn to find the one that is in the way, starting with the reserve.
        if self.one_spare_helps(&self.scaling.allowed_by_quotas(spares), room) {
            return Verdict::blocked(
                format!("{reason}, but the remaining spares are reserved for auto-heal"),
                hint!(
                    "enable more servers, or run {}",
                    suggest!("fleet set", "--reserve-spares 0")
                ),
            );
        }
        let unlimited = self.demand(spares, Budget::one_server(Capacity::UNLIMITED));
        if unlimited.as_ref().is_some_and(Demand::has_servers) {
            return self.explain_lack_of_room(reason, spares);
        }

        let misfit = match unlimited.and_then(|demand| demand.misfit) {
            Some(misfit) => format!(" ({misfit})"),
            None => String::new(),
        };
        Verdict::blocked(
            format!("{reason}, but no spare fits{misfit}"),
            "change the pods, or enable a server that suits them",
        )
    }

    /// Names the quota, or else the pool's maximum, that has no room for a spare that would help.
    fn explain_lack_of_room(&self, reason: &str, spares: &[Worker<'_>]) -> Verdict {
        let one_server = Budget::one_server(Capacity::UNLIMITED);
        let wanted = self.demand(spares, one_server);
        let mut joining = spares.to_vec();
        joining.retain(|(name, _)| {
            wanted
                .as_ref()
                .is_some_and(|demand| demand.servers.contains(name))
        });

        // If a spare that the quotas allow would help, they are not the obstacle.
        let allowed = self.scaling.allowed_by_quotas(spares);
        if !self.one_spare_helps(&allowed, Capacity::UNLIMITED) {
            for usage in self.scaling.quotas() {
                if let Err(error) = usage.check(&joining, None) {
                    let quota = usage.quota.describe();
                    return Verdict::blocked(
                        format!("{reason}, but another server would exceed the quota of {quota}"),
                        error.hint.unwrap_or_default(),
                    );
                }
            }
        }

        Verdict::blocked(
            format!(
                "{reason}, but another server would exceed the maximum of {}",
                format::amount(self.pool.settings.automation.max)
            ),
            "raise the pool's `--max-cores`, `--max-memory` or `--max-gpus`",
        )
    }

    /// Returns whether one of `spares` fits into `room` and helps with some demand.
    fn one_spare_helps(&self, spares: &[Worker<'_>], room: Capacity) -> bool {
        self.demand(spares, Budget::one_server(room))
            .is_some_and(|demand| demand.has_servers())
    }

    /// Returns the most urgent demand that `spares` can help with inside `budget`, or else the most
    /// urgent one.
    fn demand(&self, spares: &[Worker<'_>], budget: Budget) -> Option<Demand> {
        let mut demands = self.scheduled_demands(spares, budget);
        if self.pool.settings.automation.autoscale != AutomationMode::Off {
            demands.extend(self.pod_demand(spares, budget));
            demands.extend(self.minimum_demand(spares, budget));
            demands.extend(self.headroom_demand(spares, budget));
        }

        let index = demands.iter().position(Demand::has_servers).unwrap_or(0);
        demands.into_iter().nth(index)
    }

    /// Returns a demand if Pending pods wait for another server.
    fn pod_demand(&self, spares: &[Worker<'_>], budget: Budget) -> Option<Demand> {
        if self.cluster.pending == 0 {
            return None;
        }

        let found = pods::scale_up(
            &self.scan.context,
            self.pool,
            spares,
            budget.servers,
            budget.room,
        );
        let count = if found.helpable > 0 {
            found.helpable
        } else {
            found.misfits
        };
        if count == 0 {
            return None;
        }

        Some(Demand {
            reason: format!(
                "{} cannot be scheduled",
                format::count(count as usize, "pod")
            ),
            servers: found.servers,
            misfit: found.reason,
            trigger: Trigger::Autoscale,
        })
    }

    /// Returns a demand if the pool is below the minimum of its autoscaling settings.
    fn minimum_demand(&self, spares: &[Worker<'_>], budget: Budget) -> Option<Demand> {
        let missing = self.scaling.missing_for_autoscale()?;
        let reason = format!(
            "the pool is below its minimum of {}",
            format::amount(self.pool.settings.automation.min)
        );
        let selected = self.scaling.select(missing, spares, budget);
        Some(Demand::new(reason, &selected, Trigger::Autoscale))
    }

    /// Returns a demand if too little CPU or memory is unrequested. It selects no GPU servers.
    fn headroom_demand(&self, spares: &[Worker<'_>], budget: Budget) -> Option<Demand> {
        let headroom = self.pool.settings.automation.headroom;
        if headroom == 0 {
            return None;
        }

        let load = self.load();
        let is_enough = |added: &[Worker<'_>]| self.has_headroom_with(load, added);
        if is_enough(&[]) {
            return None;
        }

        let mut spares = spares.to_vec();
        spares.retain(|(_, capacity)| capacity.gpus == 0);
        let reason = format!("less than {headroom}% of CPU or memory is unrequested");
        let selected = workers::select_until(&spares, budget, workers::hardware_size, &is_enough);
        Some(Demand::new(reason, &selected, Trigger::Autoscale))
    }

    /// Returns whether the pool would have its headroom once the `added` servers have joined.
    fn has_headroom_with(&self, load: Load, added: &[Worker<'_>]) -> bool {
        let allocatable = added
            .iter()
            .map(|(_, capacity)| pods::allocatable(&self.pool.repos, *capacity))
            .fold(load.allocatable, Resources::saturating_add);
        has_headroom(
            load.requested,
            allocatable,
            self.pool.settings.automation.headroom,
        )
    }

    /// Returns the workers below the utilization threshold, and keeps their timers running. Those
    /// that are due come first.
    fn underused(&self, timers: &mut Timers) -> Vec<Underused<'a>> {
        let settings = &self.pool.settings.automation;
        let now = self.scan.now;

        let mut underused = Vec::new();
        for &name in self.workers.keys() {
            if !self.pool.is_control_plane(name)
                && let Some(percent) = pods::node_utilization(self.cluster, name.as_str())
                && percent < settings.scale_down_utilization.into()
            {
                let since = timers.observe(Condition::Underused(name.clone()), now);
                let due = now.max(since + settings.scale_down_unneeded_time);
                underused.push(Underused { name, percent, due });
            }
        }

        underused.sort_unstable_by_key(|worker| (worker.due, worker.percent, worker.name));
        underused
    }

    /// Removes the first `underused` worker that the pool can do without, or waits until it is due.
    /// If there is none, says why the first one stays.
    fn shrink(&self, underused: &[Underused<'a>], blockers: &mut Blockers) -> Verdict {
        let pool = self.pool;
        let settings = &pool.settings.automation;
        let cooldown = settings.scale_down_delay_after_add;
        let recent_growth = self
            .scan
            .runs(pool)
            .find(|run| !run.plan().policy.joining.is_empty())
            .filter(|run| self.scan.is_within(run.last_event_at, cooldown));

        let load = self.load();
        let capacity = self.scaling.installed(&self.scaling.schedulable);

        // Of the workers that are due, the best selection comes first.
        let is_due = |worker: &&Underused<'a>| worker.due <= self.scan.now;
        let due: Vec<_> = underused
            .iter()
            .filter(is_due)
            .map(|worker| worker.name)
            .collect();
        let order = self.scaling.removal_order(Capacity::default(), &due);
        let mut underused = underused.to_vec();
        underused[..due.len()]
            .sort_by_cached_key(|worker| order.iter().position(|name| *name == worker.name));

        let mut first_obstacle = None;
        for Underused { name, percent, due } in underused {
            let usage = format!("{name} is {percent}% requested");

            // Known obstacles come first, so that the pool does not wait for a worker that stays.
            let obstacle = if let Some(limit) = self.removal_limit(name, load, capacity) {
                limit
            } else if let Some(blocker) =
                blockers.get(&(name.clone(), PodRequirement::MustReschedule))
            {
                blocker.obstacle.clone()
            } else {
                // Report the wait that ends last. No later worker is due any sooner.
                if let Some(run) = recent_growth
                    && due < run.last_event_at + cooldown
                {
                    return Verdict::waiting(
                        format!("{usage}; the cooldown after run {} ends", run.id()),
                        Some(run.last_event_at + cooldown),
                    );
                }
                if self.scan.now < due {
                    return Verdict::waiting(
                        format!("{usage}; its removal is considered"),
                        Some(due),
                    );
                }

                match self.simulate_removal(name, PodRequirement::MustReschedule, blockers) {
                    Simulation::Removable => {
                        let reason = format!("{usage} and its pods fit elsewhere: remove it");
                        return self.remove(name, Trigger::Autoscale, reason);
                    }
                    Simulation::Blocked(obstacle) => obstacle,
                    Simulation::LimitReached => break,
                }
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

    /// Simulates evicting the worker's pods. A failure is cached in `blockers`, so that later scans
    /// spend their simulations on other workers.
    fn simulate_removal(
        &self,
        name: &ServerName,
        eviction: PodRequirement,
        blockers: &mut Blockers,
    ) -> Simulation {
        let key = (name.clone(), eviction);
        if let Some(blocker) = blockers.get(&key) {
            return Simulation::Blocked(blocker.obstacle.clone());
        }

        if self.simulations.get() >= MAX_SIMULATIONS {
            return Simulation::LimitReached;
        }
        self.simulations.set(self.simulations.get() + 1);

        let Some(obstacle) =
            pods::scale_down_blocker(&self.scan.context, self.pool, name, eviction)
        else {
            return Simulation::Removable;
        };

        let timeout = RECHECK_TIMEOUT.min(self.pool.settings.automation.scale_down_unneeded_time);
        let blocker = Blocker {
            obstacle: obstacle.clone(),
            recheck_at: self.scan.now + timeout,
        };
        blockers.insert(key, blocker);
        Simulation::Blocked(obstacle)
    }

    /// Returns a reason to keep an underused worker that needs no scheduling simulation.
    fn removal_limit(&self, name: &ServerName, load: Load, capacity: Capacity) -> Option<String> {
        let settings = &self.pool.settings.automation;
        let headroom = settings.headroom + HYSTERESIS;

        // For the only worker, `removal_obstacle` has the more specific reason.
        if self.workers.len() > 1 {
            let capacity_left =
                capacity.saturating_sub(self.pool.members[name].installed_capacity());
            if !capacity_left.covers(settings.min) {
                return Some(format!("the minimum is {}", format::amount(settings.min)));
            }

            let allocatable_left = load
                .allocatable
                .saturating_sub(allocatable(self.workers[name]));
            if !has_headroom(load.requested, allocatable_left, headroom) {
                return Some(format!(
                    "less than {headroom}% of the pool would be unrequested"
                ));
            }

            if let Some(limit) = self.usage_limit(name) {
                return Some(limit);
            }
        }

        self.scaling
            .reason_to_keep(name)
            .or_else(|| self.removal_obstacle(name))
    }

    /// Describes measured usage that is too high to remove the worker `name`. Pods can use far more
    /// than they request.
    fn usage_limit(&self, name: &ServerName) -> Option<String> {
        let workers = self.workers.keys().copied();
        let usage = Utilization::of_servers(workers, &self.scan.snapshot.observed, self.scan.now);

        // Pods keep the CPU that they request, so only a pool that is already saturated must stay.
        if let Some(cpu) = usage.cpu
            && cpu.percent() > MAX_USAGE_PERCENT
        {
            return Some(format!(
                "the pool uses over {MAX_USAGE_PERCENT}% of its CPU"
            ));
        }

        // A lack of memory kills pods, so what is in use must fit on the remaining workers.
        let usable_left = reach_target::total(&self.scaling.schedulable)
            .saturating_sub(self.pool.members[name].capacity);
        let memory = Ratio::new(usage.memory?.used, usable_left.memory.0)?;
        if memory.percent() > MAX_USAGE_PERCENT {
            return Some(format!(
                "the pool would use over {MAX_USAGE_PERCENT}% of its memory"
            ));
        }
        None
    }

    /// Returns a reason to keep the worker, whatever calls for its removal.
    fn removal_obstacle(&self, name: &ServerName) -> Option<String> {
        if self.workers.len() == 1 {
            return Some("it is the only schedulable worker".to_owned());
        }

        let snapshot = self.scan.snapshot;
        let quarantined = &snapshot.fleet.quarantined;
        if let Some(other) = quarantined
            .keys()
            .find(|other| self.workers.contains_key(other))
            && !quarantined.contains_key(name)
        {
            return Some(format!(
                "the pool would depend on {other}, which is quarantined"
            ));
        }

        if !snapshot.allows_background_work(name, self.scan.now) {
            return Some("it is disabled, unreachable or in maintenance".to_owned());
        }

        let run = self
            .scan
            .recent_runs()
            .find(|run| run.reverted.contains_key(name))?;
        Some(format!("run {} could not drain it", run.id()))
    }
}

fn allocatable(node: &NodeStatus) -> Resources {
    (node.allocatable_millicores, node.allocatable_memory).into()
}

/// Returns whether at least `percent` of both CPU and memory is unrequested.
fn has_headroom(requested: Resources, allocatable: Resources, percent: u8) -> bool {
    let fits = |requested: u64, total: u64| {
        u128::from(requested) * 100
            <= u128::from(total) * u128::from(100_u8.saturating_sub(percent))
    };
    fits(requested.millicores, allocatable.millicores)
        && fits(requested.memory.0, allocatable.memory.0)
}
