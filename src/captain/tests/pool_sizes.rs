//! Properties of resizes and schedules on random fleets. The captain's scanner makes the decisions, and the
//! real plans and runs update the pools.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_captain::services::automation::Scanner;
use pooldeck_fixtures::{
    planning,
    planning::{TestFleet, TestServer, fleet_of, server},
    run_driver::{Membership, Next, RunDriver},
};
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Pool, Role, ServerName, SizeChange,
    cluster::{
        control_plane::Inspection,
        scheduling::{PodTemplate, Workload},
    },
    pool::{
        schedule::Schedule,
        target::{ResizeCause, Target},
    },
};
use pooldeck_planner::{
    ops::{self, Replace, Request, Resize},
    plan::{PlanContext, lint::lint, sizing::forecast::CapacityForecast},
};
use pooldeck_state::{
    run::{EventKind, RollbackCause},
    store::{decision::DecisionState, memory::MemoryStore, snapshot::Snapshot},
};
use proptest::{collection::vec, prelude::*, sample::Index};

const POOLS: [&str; 3] = ["batch", "lab", "web"];

/// More events than any run has.
const NEVER: usize = usize::MAX;

/// The cores, usable MiB and GPUs of servers with 32 to 256 GiB installed.
const MODELS: [(u32, u64, u32); 5] = [
    (8, 32_050, 0),
    (16, 64_205, 0),
    (32, 128_512, 0),
    (24, 257_300, 0),
    (32, 128_512, 4),
];

const LARGEST_WORKER: u32 = 32;

/// Something that an operator does to one pool.
#[derive(Debug, Clone)]
enum Action {
    MinCores(u32),
    MinGib(u64),
    MinGpus,
    Fit(u32),
    MaxCores(u32),
    /// Sets the total of cores. The run is cancelled after this many events, if it lasts that long.
    Resize {
        cores: u32,
        cancel_after: usize,
    },
    /// Cancels the captain's next run, and then makes the same change by hand.
    Intervene {
        cancel_after: usize,
    },
    Replace {
        worker: Index,
        keep_node: bool,
    },
    Wait,
}

/// An action, the index of its pool, the hours until it starts, and the hours for which it lasts.
type Step = (Action, usize, i64, i64);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let action = prop_oneof![
        3 => (40_u32..160).prop_map(Action::MinCores),
        2 => (2_u64..12).prop_map(|count| Action::MinGib(count * 64)),
        1 => Just(Action::MinGpus),
        1 => (30_u32..120).prop_map(Action::Fit),
        3 => (16_u32..64).prop_map(Action::MaxCores),
        3 => (16_u32..130).prop_map(|cores| Action::Resize { cores, cancel_after: NEVER }),
        2 => (16_u32..130, 0_usize..60).prop_map(|(cores, cancel_after)| Action::Resize { cores, cancel_after }),
        2 => (0_usize..40).prop_map(|cancel_after| Action::Intervene { cancel_after }),
        3 => any::<(Index, bool)>().prop_map(|(worker, keep_node)| Action::Replace { worker, keep_node }),
        1 => Just(Action::Wait),
    ];
    vec((action, 0..POOLS.len(), 0_i64..3, 1_i64..5), 2..9)
}

/// Three pools with three workers each, and some spares.
#[derive(Debug, Clone)]
struct Layout {
    /// Each server's index in [`MODELS`], and how many MiB less than that it reports.
    servers: Vec<(usize, u64)>,
    reserve: u32,
    priorities: [bool; 3],
}

fn layouts() -> impl Strategy<Value = Layout> {
    let servers = vec((0..MODELS.len(), 0_u64..200), 10..18);
    (servers, 0_u32..3, any::<[bool; 3]>()).prop_map(|(servers, reserve, priorities)| Layout {
        servers,
        reserve,
        priorities,
    })
}

fn worker(number: usize, (model, deviation): (usize, u64)) -> TestServer {
    let (cores, mib, gpus) = MODELS[model];
    let mut worker = server(&format!("s{number}"));
    worker.status.facts.as_mut().unwrap().capacity =
        Capacity::new(cores, Bytes((mib - deviation) << 20)).with_gpus(gpus);
    worker
}

/// A fleet without pods or faults, in which runs take no time.
struct World {
    state: TestFleet,
    now: Timestamp,
    /// The cores that the operator last asked for, by pool.
    totals: BTreeMap<&'static str, u32>,
}

impl World {
    fn new(layout: &Layout) -> Self {
        // The pools start without GPU servers, which are the last model.
        let mut servers = layout.servers.clone();
        for (model, _) in &mut servers[..3 * POOLS.len()] {
            *model %= MODELS.len() - 1;
        }
        let servers = (10..).zip(&servers);
        let mut state = fleet_of(servers.map(|(number, hardware)| worker(number, *hardware)));
        state.fleet.settings.reserve_spares = layout.reserve;

        for (index, name) in POOLS.into_iter().enumerate() {
            let control_plane = format!("s0{index}");
            state.add(server(&control_plane).size(4, 16));
            let workers = [10, 11, 12].map(|first| format!("s{}", first + 3 * index));
            state = state.pool(
                name,
                &control_plane,
                &workers.each_ref().map(String::as_str),
            );

            let settings = &mut state.fleet.pools.get_mut(name).unwrap().settings.automation;
            settings.priority = layout.priorities[index].into();
            settings.auto_heal = AutomationMode::Off;
        }

        let totals = POOLS.map(|name| (name, state.fleet.pools[name].capacity().cores));
        let mut world = Self {
            totals: totals.into(),
            state,
            now: planning::now(),
        };
        world.observe();
        world
    }

    fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.state.fleet.pools.values()
    }

    fn forecast(&self) -> CapacityForecast<'_> {
        let context = PlanContext {
            fleet: &self.state.fleet,
            observed: &self.state.observed,
            site: &self.state.site,
            now: self.now,
            simulates_drains: true,
        };
        CapacityForecast::new(&context)
    }

    /// Makes all observations current.
    fn observe(&mut self) {
        let now = Some(self.now);
        for status in self.state.observed.servers.values_mut() {
            (status.last_attempt, status.last_seen, status.facts_at) = (now, now, now);
        }
        for (name, cluster) in &mut self.state.observed.pools {
            (cluster.last_attempt, cluster.last_seen) = (now, now);
            cluster.inspection = Some(Inspection::healthy(&self.state.fleet.pools[name], self.now));

            // web has no device plugin, so it must not be promised GPUs.
            if name.as_str() != "web" {
                let plugin = PodTemplate {
                    workload: Workload::new("DaemonSet", "gpu/nvidia-device-plugin"),
                    ..PodTemplate::default()
                };
                cluster.templates = vec![plugin].into();
            }
            for node in cluster.nodes.values_mut() {
                node.placed.clear();
                (node.pods, node.requested_millicores, node.requested_memory) = (0, 0, Bytes(0));
            }
        }
    }

    /// Executes `request`. Returns false if the planner rejects it, or if it changes nothing.
    fn execute(&mut self, request: &Request) -> bool {
        self.execute_until(request, NEVER)
    }

    /// Like [`Self::execute`], but cancels the run after a number of events. Returns whether it is complete.
    fn execute_until(&mut self, request: &Request, cancel_after: usize) -> bool {
        let TestFleet {
            fleet,
            observed,
            site,
        } = &self.state;
        let Ok(mut plan) = ops::plan(fleet, observed, request, self.now, site) else {
            return false;
        };
        assert_eq!(lint(&plan), [""; 0], "{request}");
        if plan.is_empty() {
            return false;
        }

        let mut driver = RunDriver::new(plan.clone());
        while driver.run.is_open() && driver.events.len() < cancel_after {
            match driver.options().swap_remove(0) {
                Next::Events(events) => driver.record(events),
                Next::Wait(until) => driver.now = until,
            }
        }
        if driver.run.is_open() {
            driver.record(vec![EventKind::RollingBack {
                by: "ops1".to_owned(),
                cause: RollbackCause::Cancel,
            }]);
        }
        driver.run_to_end(&[]);

        let mut pool = plan.pool.clone().unwrap();
        let memberships = driver.memberships.iter();
        let departed = memberships.filter(|(_, membership)| **membership != Membership::Member);
        let departed = departed.map(|(name, _)| name).collect();
        driver
            .run
            .update_pool(&self.state.fleet, &mut pool, &departed);

        plan.pool = Some(pool);
        plan.policy.leaving.clear();
        self.state = self.state.clone().apply(&plan);
        if let Some((server, record)) = driver.run.quarantine() {
            self.state.fleet.quarantined.insert(server.clone(), record);
        }
        self.observe();
        driver.run.is_complete()
    }

    /// Returns the first run that a newly started captain would submit.
    fn decide(&self) -> Option<Request> {
        let mut snapshot = Snapshot::empty(&MemoryStore::new().unwrap());
        snapshot.fleet = self.state.fleet.clone();
        snapshot
            .inventory
            .servers
            .clone_from(&snapshot.fleet.servers);
        snapshot.observed = self.state.observed.clone();

        // Growth starts only in the second scan, after its delay.
        let mut scanner = Scanner::new(self.now);
        [0, 15].into_iter().find_map(|seconds| {
            let now = self.now + SignedDuration::from_secs(seconds);
            scanner.scan(&snapshot, &self.state.site, None, now);
            let mut verdicts = scanner.decisions().iter().map(|decision| &decision.verdict);
            verdicts
                .find(|verdict| verdict.state == DecisionState::Acting)?
                .request()
                .cloned()
        })
    }

    /// Lets the captain act until it has nothing to do.
    fn settle(&mut self) {
        self.observe();
        for _ in 0..60 {
            let Some(request) = self.decide() else { return };
            assert!(self.execute(&request), "{request}");
        }
        panic!("the captain does not stop resizing");
    }

    fn advance_one_hour(&mut self) {
        self.now += SignedDuration::from_hours(1);
        self.settle();
    }

    /// Performs a step, unless pooldeck refuses it.
    fn perform(&mut self, (action, pool, delay, hours): &Step) {
        let mut pool = self.state.fleet.pools[POOLS[*pool]].clone();
        let from = self.now + SignedDuration::from_hours(*delay);
        let until = Some(from + SignedDuration::from_hours(*hours));
        let mut schedule = Schedule {
            from: Some(from),
            until,
            lead: SignedDuration::from_hours(1),
            ..Schedule::default()
        };

        match action {
            Action::MinCores(cores) => schedule.min.cores = *cores,
            Action::MinGib(gib) => schedule.min.memory = Bytes::gib(*gib),
            Action::MinGpus => schedule.min.gpus = 8,
            Action::Fit(pods) => schedule.fit = Some(format!("{pods}x900m,1GiB").parse().unwrap()),
            Action::MaxCores(cores) => schedule.max.cores = *cores,
            Action::Wait => return self.advance_one_hour(),
            Action::Replace { worker, keep_node } => {
                return self.replace(&pool, *worker, *keep_node);
            }
            Action::Resize {
                cores,
                cancel_after,
            } => return self.resize(&pool, *cores, *cancel_after),
            Action::Intervene { cancel_after } => return self.intervene(*cancel_after),
        }

        let name = format!("number-{}", pool.schedules.len());
        pool.schedules.insert(name.parse().unwrap(), schedule);
        if pool.validate_schedules(self.now).is_ok() {
            self.state.fleet.pools.insert(pool.name.clone(), pool);
        }
    }

    /// Requests a total of cores, and updates [`Self::totals`].
    fn resize(&mut self, pool: &Pool, cores: u32, cancel_after: usize) {
        let request = Resize {
            cores: Some(SizeChange::To(cores)),
            shrink: true,
            ..Resize::unchanged(pool.name.clone())
        };
        let is_complete = self.execute_until(&request.into(), cancel_after);

        let after = &self.state.fleet.pools[&pool.name];
        let total = self.totals.get_mut(pool.name.as_str()).unwrap();
        if is_complete {
            *total = cores;
        } else if after.members != pool.members {
            // A run that was cancelled halfway leaves a size between the two.
            let reached = after.desired.cores.unwrap();
            assert!((cores.min(*total)..=cores.max(*total)).contains(&reached));
            *total = reached;
        }
    }

    /// Lets an hour pass, cancels the run that the captain then starts, and accepts its next proposal.
    fn intervene(&mut self, cancel_after: usize) {
        self.now += SignedDuration::from_hours(1);
        self.observe();
        if let Some(request) = self.decide() {
            self.execute_until(&request, cancel_after);
        }
        if let Some(Request::Resize(proposal)) = self.decide() {
            let cause = ResizeCause::Operator;
            assert!(self.execute(&Resize { cause, ..proposal }.into()));
        }
    }

    /// Replaces a worker. Auto-heal keeps the Node at first.
    fn replace(&mut self, pool: &Pool, worker: Index, keep_node: bool) {
        let workers: Vec<_> = pool.with_role(Role::Worker).map(|(name, _)| name).collect();

        let request = Replace::new(pool.name.clone(), (*worker.get(&workers)).clone());
        let first = Replace {
            keep_node,
            ..request.clone()
        };
        if self.execute(&first.into()) && keep_node {
            assert!(self.execute(&request.into()));
        }
    }
}

/// Returns pools of 8-core workers, of which `web` has priority, and spares of these models.
fn world_with_spares(models: &[usize], reserve: u32) -> World {
    World::new(&Layout {
        servers: [0; 9]
            .iter()
            .chain(models)
            .map(|model| (*model, 0))
            .collect(),
        reserve,
        priorities: [false, false, true],
    })
}

#[test]
fn gpu_spare_is_not_the_reserve_of_a_pool_without_gpus() {
    let mut world = world_with_spares(&[1, 1, 4], 1);
    world.perform(&(Action::MinCores(56), 2, 0, 1));

    let promised = world.forecast().at(world.now).pools["web"].clone();
    world.settle();

    assert_eq!(
        world.state.fleet.pools["web"].capacity(),
        promised.capacity()
    );
    assert_eq!(
        promised.shortfall.unwrap(),
        "is 16 cores short (1 spare reserved for auto-heal, 1 spare kept for GPU requests)"
    );
}

#[test]
fn pool_does_not_hold_a_spare_that_it_cannot_add() {
    let mut world = world_with_spares(&[4], 0);
    world.perform(&(Action::MinGpus, 2, 0, 1));
    world.perform(&(Action::MinGpus, 0, 0, 1));

    world.settle();

    assert_eq!(world.state.fleet.pools["batch"].capacity().gpus, 4);
}

#[test]
fn scheduled_minimum_is_met_by_installed_memory() {
    let mut world = world_with_spares(&[1, 1], 0);
    world.perform(&(Action::MinGib(160), 2, 0, 1));

    world.settle();

    let web = &world.state.fleet.pools["web"];
    assert_eq!(web.installed_capacity().memory, Bytes::gib(160));
}

#[test]
fn schedule_prefers_two_small_spares_to_one_that_is_far_too_large() {
    let mut world = world_with_spares(&[0, 0, 2], 0);
    world.perform(&(Action::MinCores(40), 2, 0, 1));

    world.settle();

    let workers = world.state.fleet.pools["web"].workload_nodes();
    let cores: Vec<_> = workers.map(|(_, size)| size.cores).collect();
    assert_eq!(cores, [8; 5]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    /// Each decision is that of a new scanner, so all drains end before a pool grows, as the forecast assumes.
    #[test]
    fn captain_delivers_what_the_forecast_promised(layout in layouts(), steps in steps()) {
        let mut world = World::new(&layout);
        for step in &steps {
            world.perform(step);
        }

        let end = world.now + SignedDuration::from_hours(7);
        let periods = world.forecast().periods(world.now..end);

        world.settle();
        while world.now < end {
            let (_, prediction) = periods.iter().find(|(time, _)| time.contains(&world.now)).unwrap();
            for pool in world.pools() {
                let promised = &prediction.pools[&pool.name];
                let actual: BTreeMap<ServerName, Capacity> =
                    pool.workload_nodes().map(|(name, size)| (name.clone(), size)).collect();
                prop_assert_eq!(&actual, &promised.workers, "{} at {}", pool.name, world.now);

                let has_minimum = pool.installed_capacity().covers(pool.limits_at(world.now).min);
                prop_assert!(has_minimum || promised.shortfall.is_some());
            }
            world.advance_one_hour();
        }
    }

    #[test]
    fn pools_end_within_one_worker_of_the_last_total(layout in layouts(), steps in steps()) {
        let mut world = World::new(&layout);
        // With enough spares of every model, nothing excuses a pool that stays short.
        for number in 40..100 {
            world.state.add(worker(number, (number % MODELS.len(), 0)));
        }
        for pool in world.state.fleet.pools.values_mut() {
            pool.desired.memory = None;
        }

        for step in &steps {
            world.perform(step);
            world.settle();
            for pool in world.pools() {
                let expected = format!("{} cores, any memory", world.totals[pool.name.as_str()]);
                prop_assert_eq!(pool.desired.to_string(), expected);
            }
        }
        for _ in 0..7 {
            world.advance_one_hour();
        }

        for pool in world.pools() {
            let (total, cores) = (world.totals[pool.name.as_str()], pool.capacity().cores);
            prop_assert_eq!(Target::of(pool, world.now).size, pool.desired);
            prop_assert!(!pool.follows_calendar(world.now), "{:?}", pool);

            // Each replacement that is larger than its predecessor adds to the surplus.
            let replacements = steps.iter().filter(|(action, ..)| matches!(action, Action::Replace { .. }));
            let allowed = LARGEST_WORKER * u32::try_from(1 + replacements.count()).unwrap();
            prop_assert!((total..total + allowed).contains(&cores), "{} has {} of {} cores", pool.name, cores, total);
        }
    }
}

/// Faster than the system allocator for the many small allocations of plans and parsers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
