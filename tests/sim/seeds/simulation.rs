//! One seeded simulation: run operators and faults concurrently, stop the faults, then check
//! convergence.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use pooldeck_captain::InventoryProvider;
use pooldeck_model::{Actor, Bytes, Diagnostic, ErrorKind, PoolName, Server, ServerName};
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
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    actors::{create_pods, enter_commands, finish_cleanup, interrupt_runs, unblock_runs},
    automation,
    captains::Supervisor,
    convergence::find_mismatches,
    faults::{clear_faults, inject_faults, leave_inventory_invalid},
    features, outage,
    remedies::follow_remedies,
    stats::SimulationStats,
    themes::{self, Theme},
    workloads,
};
use crate::{
    invariants::Invariant,
    support::{
        backups::BackupDir,
        site::{TestSite, describe_run},
    },
};

type InventoryResult = Result<BTreeMap<ServerName, Server>, Vec<String>>;

pub const OPERATOR: &str = "ops1@jump1";
/// The pool that every fleet starts with.
pub const MAIN_POOL: &str = "web";

/// One seed in this many uses a large fleet.
const LARGE_FLEET_EVERY: u64 = 100;
/// Every run must finish within this time after faults stop.
pub const RUN_TIMEOUT: Duration = Duration::from_hours(2);
/// Long enough to outlast any sequence of injected captain crashes.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);

/// State shared by the actors of one simulation.
pub struct Simulation {
    pub site: TestSite,
    pub large: bool,
    pub theme: &'static Theme,
    pub supervisor: Mutex<Supervisor>,
    pub inventory: watch::Sender<InventoryResult>,
    /// Servers that lost power permanently.
    pub lost: Mutex<BTreeSet<ServerName>>,
    /// The initial clock offset of each server, in seconds.
    pub clock_offsets: BTreeMap<ServerName, f64>,
    /// A paused run that the simulated operator does not resume for now.
    pub forgotten: Mutex<Option<pooldeck_model::RunId>>,
    disks: BTreeMap<ServerName, Bytes>,
    backups: OnceLock<BackupDir>,
    stats: Mutex<SimulationStats>,
    next_command: AtomicU64,
    verbose: bool,
}

impl Simulation {
    fn new(seed: u64, verbose: bool) -> Self {
        let mut prng = Prng::new(seed ^ 0x0007_a6e5);
        let large = seed % LARGE_FLEET_EVERY == LARGE_FLEET_EVERY - 1;
        let theme = themes::pick(&mut prng);
        let mut site = if large {
            TestSite::new(18, seed)
        } else {
            small_site(seed, theme, &mut prng)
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
                .machine(name, |host| (host.clock_ahead, host.disk.free));
            found.unwrap()
        };
        let names = || site.fleet.inventory.keys();
        Self {
            large,
            theme,
            supervisor: Mutex::new(supervisor),
            inventory,
            lost: Mutex::default(),
            forgotten: Mutex::default(),
            clock_offsets: names()
                .map(|name| (name.clone(), machine(name).0))
                .collect(),
            disks: names()
                .map(|name| (name.clone(), machine(name).1))
                .collect(),
            backups: OnceLock::new(),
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

    pub fn record_command(&self, path: &'static str, is_accepted: bool) {
        let mut stats = self.stats.lock().unwrap();
        *stats.tried.entry(path).or_default() += 1;
        *stats.accepted.entry(path).or_default() += u64::from(is_accepted);
    }

    /// Returns whether the server has lost power permanently.
    pub fn is_lost(&self, server: &ServerName) -> bool {
        self.lost.lock().unwrap().contains(server)
    }

    pub fn has_violation(&self) -> bool {
        !self.site.store.violations.lock().unwrap().is_empty()
    }

    async fn wait_for_violation(&self) {
        while !self.has_violation() {
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns the directory for backups, which is created on first use.
    pub fn backups(&self) -> &BackupDir {
        self.backups.get_or_init(BackupDir::new)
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

    /// Waits until an outage has ended. Clients run on the captain's host, so it stops them too.
    pub async fn wait_for_power(&self) {
        let mut has_power = self.supervisor.lock().unwrap().has_power.subscribe();
        drop(has_power.wait_for(|has_power| *has_power).await);
    }

    /// Waits for `condition`. Returns false on timeout or an invariant violation. An outage does not
    /// count towards the timeout.
    pub async fn wait(&self, timeout: Duration, condition: impl Fn(&Snapshot) -> bool) -> bool {
        let mut deadline = Instant::now() + timeout;
        while !self.has_violation() {
            if self.site.store.with(&condition) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(500)).await;

            let before = Instant::now();
            self.wait_for_power().await;
            deadline += before.elapsed();
        }
        false
    }

    /// Commits a direct command, or queues any other one and waits for its result.
    pub async fn submit(
        &self,
        by: &Actor,
        submission: Submission,
    ) -> Result<CommandResult, Diagnostic> {
        let store = &self.site.store;
        let now = self.site.sim.clock.now();
        if submission.kind.is_direct() {
            let sent = pooldeck_client::send(&**store, by, submission, now)?;
            return Ok(CommandResult::Done(sent.into_text()));
        }

        // A real key counts the commands of the whole process, so it would differ in a replay.
        let number = self.next_command.fetch_add(1, Ordering::SeqCst);
        let name = key::command(&format!("test-{number:05}"));
        let command = Command::new(by.clone(), now, submission);
        let mut commit = Commit::default();
        commit
            .writes
            .insert(name.clone(), Some(serde_json::to_string(&command).unwrap()));
        while let Err(error) = store.commit(&commit) {
            assert!(matches!(error, StoreError::Full { .. }), "{error}");
            sleep(Duration::from_secs(1)).await;
        }

        let has_result = |snapshot: &Snapshot| {
            let stored = snapshot.commands.get(&name);
            stored.is_none_or(|command| command.result.is_some())
        };
        let is_complete = self.wait(COMMAND_TIMEOUT, has_result).await || self.has_violation();
        store.require(Invariant::CommandsComplete, is_complete, || {
            format!("{:?} got no result", command.kind)
        });
        let result = store.with(|snapshot| snapshot.commands.get(&name)?.result.clone());
        result.ok_or_else(|| Diagnostic::new(ErrorKind::Timeout, "the command got no result"))
    }

    /// Waits until no run is open. A timeout is an invariant violation.
    pub async fn wait_until_idle(&self) -> bool {
        let idle = self
            .wait(RUN_TIMEOUT, |it| !it.runs.values().any(Run::is_open))
            .await;
        let violated = self.has_violation();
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

/// Creates a fleet with one or two pools, a few spares and one unusable server.
fn small_site(seed: u64, theme: &Theme, prng: &mut Prng) -> TestSite {
    let mut size = usize::try_from(prng.between(6, 9)).unwrap();
    let mut pools = vec![PoolTemplate {
        addons: &[],
        name: MAIN_POOL,
        env: None,
        protected: prng.chance(50),
        workers: usize::try_from(prng.between(1, 3)).unwrap(),
    }];
    if prng.chance(theme.second_pool) {
        size += 3;
        pools.push(PoolTemplate {
            name: "team",
            workers: usize::try_from(prng.between(1, 2)).unwrap(),
            ..pools[0]
        });
    }

    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let generated = fleet::generate(size, seed, clock).unwrap();
    let unusable = Anomalies {
        kinds: vec![usize::try_from(prng.below(4)).unwrap()],
        disabled: usize::from(size > 8),
    };
    TestSite::populated(generated, |generated, store| {
        populate::populate_with(generated, store, &pools, &unusable).unwrap()
    })
}

fn is_reconciled(it: &Snapshot) -> bool {
    it.fleet.pending_cleanups.is_empty()
}

/// Statistics, invariant violations and the commit log of one simulation.
pub struct SimulationResult {
    pub stats: SimulationStats,
    pub violations: Vec<String>,
    /// Whether a backup directory was used.
    pub has_backups: bool,
    pub log: Vec<BTreeMap<String, Option<String>>>,
}

/// Runs the operators, the cluster's users and the faults concurrently, until all have finished.
async fn disturb(simulation: &Simulation, fork_prng: impl Fn(u64) -> Prng) {
    let mut prng = fork_prng(0);
    let (fewest, most) = simulation.theme.length;
    let first = prng.between(fewest, most);
    let second = if prng.chance(25) {
        prng.between(1, 2)
    } else {
        0
    };
    let operator = OPERATOR.into();
    let token = features::create_token(simulation, fork_prng(11));
    features::take_first_backup(simulation, fork_prng(15)).await;

    tokio::join!(
        inject_faults(simulation, fork_prng(1)),
        enter_commands(simulation, &operator, fork_prng(2), first),
        enter_commands(simulation, &operator, fork_prng(3), second),
        interrupt_runs(simulation, fork_prng(4)),
        create_pods(simulation, fork_prng(6)),
        automation::provoke(simulation, fork_prng(8)),
        features::exercise(simulation, fork_prng(10)),
        features::use_token(simulation, token, fork_prng(12)),
        outage::cut_power(simulation, fork_prng(13)),
        leave_inventory_invalid(simulation, fork_prng(14)),
    );
}

/// Stops the faults, and does what an operator would to bring the fleet to rest.
async fn recover(simulation: &Simulation, prng: Prng) {
    clear_faults(simulation);
    simulation.trace(|| "faults stopped".to_owned());
    automation::settle(simulation, prng).await;
    automation::await_calendar(simulation).await;
    follow_remedies(simulation).await;
    if !simulation.wait_until_idle().await {
        return;
    }

    // Give servers time to boot and the captain time to run automatic cleanups.
    sleep(Duration::from_secs(10)).await;
    let api_is_up = |pool: &PoolName| simulation.site.sim.nodes(pool.as_str()).is_some();
    let is_healthy =
        |snapshot: &Snapshot| is_reconciled(snapshot) && snapshot.fleet.pools.keys().all(api_is_up);
    simulation.wait(Duration::from_secs(15), is_healthy).await;
    simulation.wait_until_idle().await;
    finish_cleanup(simulation).await;
    features::await_vms(simulation).await;

    // The end of a schedule may have started another run meanwhile.
    follow_remedies(simulation).await;
}

pub async fn simulate(seed: u64, verbose: bool) -> SimulationResult {
    let simulation = Simulation::new(seed, verbose);
    let fork_prng = |salt: u64| Prng::new(pooldeck_sim::prng::mix(seed) ^ salt);
    simulation.trace(|| format!("theme: {}", simulation.theme.name));
    workloads::deploy(&simulation, fork_prng(16));
    automation::enable(&simulation, fork_prng(7));

    let scenario = async {
        Box::pin(disturb(&simulation, fork_prng)).await;
        Box::pin(recover(&simulation, fork_prng(9))).await;
    };
    tokio::select! {
        biased;
        () = scenario => (),
        () = unblock_runs(&simulation, fork_prng(5)) => (),
        () = simulation.wait_for_violation() => (),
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
                *stats.automatic_runs.entry(kind).or_default() += 1;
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
        has_backups: simulation.backups.get().is_some(),
        log,
    }
}
