//! One seeded simulation: run operators and faults concurrently, stop the faults, then check
//! convergence.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use pooldeck_captain::InventoryProvider;
use pooldeck_model::{Actor, Bytes, PoolName, Server, ServerName};
use pooldeck_sim::{
    Clock,
    fleet::{self, Anomalies},
    populate::{self, PoolTemplate},
    prng::Prng,
};
use pooldeck_state::{
    run::Run,
    store::{
        Commit, Store, StoreError,
        command::{Command, CommandResult, Submission},
        record::key,
        snapshot::Snapshot,
    },
};
use tokio::{sync::watch, time::sleep};

use super::{
    actors::{create_pods, finish_cleanup, interrupt_runs, submit_requests, unblock_runs},
    automation,
    captains::Supervisor,
    convergence::find_mismatches,
    faults::{clear_faults, inject_faults},
    features,
    stats::SimulationStats,
};
use crate::{
    invariants::Invariant,
    support::site::{TestSite, describe_run},
};

type InventoryResult = Result<BTreeMap<ServerName, Server>, Vec<String>>;

pub const OPERATOR: &str = "ops1@jump1";

/// One seed in this many uses a large fleet.
const LARGE_FLEET_EVERY: u64 = 100;
/// Every run must finish within this time after faults stop.
const RUN_TIMEOUT: Duration = Duration::from_hours(2);
/// Long enough to outlast any sequence of injected captain crashes.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);

/// State shared by the actors of one simulation.
pub struct Simulation {
    pub site: TestSite,
    pub large: bool,
    pub supervisor: Mutex<Supervisor>,
    pub inventory: watch::Sender<InventoryResult>,
    /// Servers that lost power permanently.
    pub lost: Mutex<BTreeSet<ServerName>>,
    /// Initial state per server: whether it was powered off, and its clock offset in seconds.
    pub initial: BTreeMap<ServerName, (bool, f64)>,
    /// A paused run that the simulated operator does not resume for now.
    pub forgotten: Mutex<Option<pooldeck_model::RunId>>,
    disks: BTreeMap<ServerName, Bytes>,
    stats: Mutex<SimulationStats>,
    next_command: AtomicU64,
    verbose: bool,
}

impl Simulation {
    fn new(seed: u64, verbose: bool) -> Self {
        let mut prng = Prng::new(seed ^ 0x0007_a6e5);
        let large = seed % LARGE_FLEET_EVERY == LARGE_FLEET_EVERY - 1;
        let mut site = if large {
            TestSite::new(18, seed)
        } else {
            small_site(seed, &mut prng)
        };
        site = site.at_production_rates();
        site.unreachable_timeout = Duration::from_secs(if large { 180 } else { 45 });
        let (inventory, edited) = watch::channel(Ok(site.fleet.inventory.clone()));
        let mut options = site.options();
        options.source = InventoryProvider::Dynamic(edited);
        let intervals = pooldeck_captain::PollIntervals {
            sample: Duration::from_secs(prng.between(3, 15)),
            // Slow enough that most events fall between two polls.
            tick: Duration::from_millis(500),
            ..Default::default()
        };
        options.intervals = std::sync::Arc::new(move || intervals);
        site.store.backups.store(prng.chance(10), Ordering::SeqCst);
        let mut supervisor = Supervisor::new(site.store.clone(), site.sim.clone(), options);
        supervisor.spawn();
        if prng.chance(15) {
            supervisor.spawn();
        }
        let machine = |name: &ServerName| {
            let found = site
                .sim
                .machine(name, |it| (it.power, it.clock_ahead, it.disk.free));
            found.unwrap()
        };
        let names = || site.fleet.inventory.keys();
        Self {
            large,
            supervisor: Mutex::new(supervisor),
            inventory,
            lost: Mutex::default(),
            forgotten: Mutex::default(),
            initial: names()
                .map(|name| (name.clone(), (!machine(name).0, machine(name).1)))
                .collect(),
            disks: names()
                .map(|name| (name.clone(), machine(name).2))
                .collect(),
            stats: Mutex::default(),
            next_command: AtomicU64::new(0),
            verbose,
            site,
        }
    }

    pub fn forgotten_run(&self) -> Option<pooldeck_model::RunId> {
        *self.forgotten.lock().unwrap()
    }

    pub fn record_fault(&self, kind: &str) {
        self.trace(|| format!("fault: {kind}"));
        self.stats.lock().unwrap().record_fault(kind);
    }

    pub fn record_request(&self, label: &'static str) {
        self.trace(|| format!("request: {label}"));
        let mut stats = self.stats.lock().unwrap();
        stats.requests += 1;
        *stats.request_kinds.entry(label).or_default() += 1;
    }

    /// Returns whether the server was powered off at the start, or has lost power permanently.
    pub fn stays_off(&self, server: &ServerName) -> bool {
        self.lost.lock().unwrap().contains(server)
            || self.initial.get(server).is_some_and(|it| it.0)
    }

    /// Prints a trace line when a single seed is replayed.
    pub fn trace(&self, text: impl FnOnce() -> String) {
        if self.verbose {
            let now = self.site.sim.clock.now();
            super::print_trace(&format!("{} {}", now.strftime("%H:%M:%S%.3f"), text()));
        }
    }

    pub fn restore_disk(&self, server: &ServerName) {
        self.site.sim.set_free_disk(server, self.disks[server]);
    }

    /// Publishes the original inventory with `change` applied.
    pub fn edit_inventory(&self, change: impl FnOnce(&mut BTreeMap<ServerName, Server>)) {
        let mut inventory = self.site.fleet.inventory.clone();
        change(&mut inventory);
        drop(self.inventory.send_replace(Ok(inventory)));
    }

    /// Waits for `condition`. Returns false on timeout or an invariant violation.
    pub async fn wait(&self, timeout: Duration, condition: impl Fn(&Snapshot) -> bool) -> bool {
        let deadline = tokio::time::Instant::now() + timeout;
        while self.site.store.violations.lock().unwrap().is_empty() {
            if self.site.store.with(&condition) {
                return true;
            }
            if tokio::time::Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(500)).await;
        }
        false
    }

    /// Queues an operator's command and waits for its result.
    pub async fn submit(&self, submission: impl Into<Submission>) -> Option<CommandResult> {
        self.submit_as(OPERATOR.into(), submission).await
    }

    pub async fn submit_as(
        &self,
        by: Actor,
        submission: impl Into<Submission>,
    ) -> Option<CommandResult> {
        let number = self.next_command.fetch_add(1, Ordering::SeqCst);
        let name = key::command(&format!("test-{number}"));
        let command = Command::new(by, self.site.sim.clock.now(), submission);
        let mut commit = Commit::default();
        commit
            .writes
            .insert(name.clone(), Some(serde_json::to_string(&command).unwrap()));
        while let Err(error) = self.site.store.commit(&commit) {
            assert!(matches!(error, StoreError::Full { .. }), "{error}");
            sleep(Duration::from_secs(1)).await;
        }
        let has_result = |it: &Snapshot| {
            it.commands
                .get(&name)
                .is_none_or(|command| command.result.is_some())
        };
        let completed = self.wait(COMMAND_TIMEOUT, has_result).await;
        let violated = !self.site.store.violations.lock().unwrap().is_empty();
        self.site
            .store
            .require(Invariant::CommandsComplete, completed || violated, || {
                format!("{:?} got no result", command.kind)
            });
        self.site
            .store
            .with(|it| it.commands.get(&name)?.result.clone())
    }

    /// Waits until no run is open. A timeout is an invariant violation.
    pub async fn wait_until_idle(&self) -> bool {
        let idle = self
            .wait(RUN_TIMEOUT, |it| !it.runs.values().any(Run::is_open))
            .await;
        let violated = !self.site.store.violations.lock().unwrap().is_empty();
        let open = || {
            self.site.store.with(|it| {
                it.runs
                    .values()
                    .filter(|run| run.is_open())
                    .map(describe_run)
                    .collect::<Vec<_>>()
                    .join("\n")
            })
        };
        self.site
            .store
            .require(Invariant::RunsFinish, idle || violated, open);
        idle
    }
}

/// Creates a fleet with one pool, a few spares and one unusable server.
fn small_site(seed: u64, prng: &mut Prng) -> TestSite {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let size = usize::try_from(prng.between(6, 9)).unwrap();
    let generated = fleet::generate(size, seed, clock).unwrap();
    let wanted = PoolTemplate {
        addons: &[],
        name: "web",
        env: None,
        protected: prng.chance(50),
        workers: usize::try_from(prng.between(1, 3)).unwrap(),
    };
    let unusable = Anomalies {
        kinds: vec![usize::try_from(prng.below(4)).unwrap()],
        disabled: usize::from(size > 8),
    };
    TestSite::populated(generated, |generated, store| {
        populate::populate_with(generated, store, &[wanted], &unusable).unwrap()
    })
}

fn is_reconciled(it: &Snapshot) -> bool {
    it.fleet.pending_cleanups.is_empty()
}

/// Statistics, invariant violations and the commit log of one simulation.
pub struct SimulationResult {
    pub stats: SimulationStats,
    pub violations: Vec<String>,
    pub log: Vec<BTreeMap<String, Option<String>>>,
}

pub async fn simulate(seed: u64, verbose: bool) -> SimulationResult {
    let simulation = Simulation::new(seed, verbose);
    let fork_prng = |salt: u64| Prng::new(pooldeck_sim::prng::mix(seed) ^ salt);
    let mut prng = fork_prng(0);
    let (first, second) = (prng.between(1, 2), prng.below(4) / 3);
    automation::enable(&simulation, fork_prng(7));
    let backups = OnceCell::new();
    let scenario = async {
        tokio::join!(
            inject_faults(&simulation, fork_prng(1)),
            submit_requests(&simulation, fork_prng(2), first),
            submit_requests(&simulation, fork_prng(3), second * first),
            interrupt_runs(&simulation, fork_prng(4)),
            create_pods(&simulation, fork_prng(6)),
            automation::provoke(&simulation, fork_prng(8)),
            features::exercise(&simulation, fork_prng(10), &backups),
        );
        clear_faults(&simulation);
        simulation.trace(|| "faults stopped".to_owned());
        automation::settle(&simulation, fork_prng(9)).await;
        if simulation.wait_until_idle().await {
            // Give servers time to boot and the captain time to run automatic cleanups.
            sleep(Duration::from_secs(10)).await;
            let api_is_up = |pool: &PoolName| simulation.site.sim.nodes(pool.as_str()).is_some();
            let is_healthy =
                |it: &Snapshot| is_reconciled(it) && it.fleet.pools.keys().all(api_is_up);
            simulation.wait(Duration::from_secs(15), is_healthy).await;
            simulation.wait_until_idle().await;
            finish_cleanup(&simulation).await;
            features::await_vms(&simulation).await;
        }
    };
    tokio::select! {
        biased;
        () = scenario => (),
        () = unblock_runs(&simulation, fork_prng(5)) => (),
    }
    let store = &simulation.site.store;
    if store.violations.lock().unwrap().is_empty() {
        let mismatches = find_mismatches(&simulation);
        store.require(Invariant::Converges, mismatches.is_empty(), || {
            mismatches.join("; ")
        });
    }
    let violations = store.violations.lock().unwrap().clone();
    if verbose || !violations.is_empty() {
        store.with(|it| {
            it.runs
                .values()
                .for_each(|run| super::print_trace(&describe_run(run)));
        });
    }
    let mut stats = std::mem::take(&mut *simulation.stats.lock().unwrap());
    stats.seeds = 1;
    for (kind, count) in simulation.site.sim.take_triggered() {
        *stats.faults.entry(kind).or_default() += count;
    }
    stats.commits = store.log.lock().unwrap().len() as u64;
    stats.commands = simulation.site.sim.commands();
    stats.invariants = store.invariants.evaluations.lock().unwrap().clone();
    store.with(|it| {
        stats.runs = it.runs.len() as u64;
        for run in it.runs.values() {
            let label = run.outcome.as_ref().map_or("open", |it| it.label());
            *stats.outcomes.entry(label).or_default() += 1;
            if let Some(kind) = crate::support::automation::kind(run) {
                *stats.request_kinds.entry(kind).or_default() += 1;
            }
        }
    });
    let mut log = std::mem::take(&mut *store.log.lock().unwrap());
    // The names of some audit entries count the commands of the whole process.
    for writes in &mut log {
        writes.retain(|key, _| !key.starts_with("audit/"));
    }
    SimulationResult {
        stats,
        violations,
        log,
    }
}
