//! Test fixture: a simulated fleet, its store and helpers to drive captains.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use pooldeck_captain::{CaptainOptions, ExitReason, InventoryProvider, Retention, captain};
use pooldeck_external::ssh::Transport;
use pooldeck_model::{
    BootId, Diagnostic, ErrorKind, FleetId, Pool, PoolName, Role, RunId, ServerName,
};
use pooldeck_planner::{
    ops::{Plan, Request, plan},
    plan::{Action, Confirmation, PlanError, Site as Place},
};
use pooldeck_sim::{
    Clock, Simulator, fleet,
    populate::{self, PoolTemplate},
};
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::{
        Commit, Store, StoreError,
        command::{Command, CommandKind, CommandResult, Submission},
        host::BootTime,
        memory::MemoryStore,
        record::key,
        snapshot::Snapshot,
    },
};
use tokio::task::JoinHandle;

pub use super::requests::{create, destroy, reboot, resize};
use super::{rates::Rates, store::CheckedStore, transport::CheckedTransport};
use crate::invariants::Invariant;

/// The pools that [`TestSite::with_pools`] can create.
const POOLS: [PoolTemplate; 3] = [
    PoolTemplate {
        name: "web",
        env: Some("PROD"),
        protected: true,
        workers: 3,
        addons: &[],
    },
    PoolTemplate {
        name: "batch",
        env: None,
        protected: true,
        workers: 2,
        addons: &[],
    },
    PoolTemplate {
        name: "lab",
        env: None,
        protected: false,
        workers: 1,
        addons: &[],
    },
];

/// A simulated fleet and a store that checks the invariants on every commit.
pub struct TestSite {
    pub sim: Simulator,
    pub store: Arc<CheckedStore>,
    /// How long a run waits for an unreachable server. Shorter than in production to keep
    /// simulations short.
    pub unreachable_timeout: Duration,
    pub rates: Rates,
    /// Set while the test waits through idle time.
    pub(super) is_stretched: Arc<AtomicBool>,
    /// Retention limits for finished runs.
    pub retention: Retention,
    pub recovery_key: Option<std::path::PathBuf>,
    /// The generated fleet, including the inventory given to captains.
    pub fleet: fleet::SimFleet,
    /// Set to make the default gateway of the captain's host unreachable.
    pub gateway_off: Arc<AtomicBool>,
    /// A request that a scenario's setup has prepared, and the directory that it uses.
    pub prepared: Option<(Request, super::backups::BackupDir)>,
}

impl TestSite {
    /// Creates the default fleet of six servers: the pool `web` with three workers, and two spares.
    pub fn small() -> Self {
        Self::with_pools(&["web"], 2)
    }

    /// Creates the named [`POOLS`] with their workloads, and `spares` usable spares. The first spare has
    /// 4 cores, and the others at least 16.
    pub fn with_pools(names: &[&str], spares: usize) -> Self {
        let template = |name: &&str| *POOLS.iter().find(|pool| pool.name == *name).unwrap();
        let templates: Vec<_> = names.iter().map(template).collect();
        let workers: usize = templates.iter().map(|pool| pool.workers).sum();

        let small_spares = spares.min(1);
        let fleet = partial_fleet(
            18,
            names.len() + small_spares,
            workers + spares - small_spares,
        );
        Self::populated(fleet, |fleet, store| {
            populate::populate_with(fleet, store, &templates, &fleet::Anomalies::default()).unwrap()
        })
    }

    /// Creates a fleet with three pools, some unusable servers and some spares.
    pub fn new(servers: usize, seed: u64) -> Self {
        let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
        Self::from_fleet(fleet::generate(servers, seed, clock).unwrap())
    }

    /// Uses `fleet` and creates as many of the default pools as fit.
    pub fn from_fleet(fleet: fleet::SimFleet) -> Self {
        Self::populated(fleet, |fleet, store| {
            populate::populate(fleet, store).unwrap()
        })
    }

    /// Uses `fleet` and lets `populate` create its pools.
    pub fn populated<R>(
        mut fleet: fleet::SimFleet,
        populate: impl FnOnce(&mut fleet::SimFleet, &MemoryStore) -> R,
    ) -> Self {
        let clock = fleet.sim.clock;
        let inner = empty_store("91c2aabbccddeeff", clock);
        populate(&mut fleet, &inner);
        let is_foreign = |name: &ServerName| {
            let workloads = fleet
                .sim
                .machine(name, |machine| machine.foreign.clone())
                .unwrap();
            !workloads.listeners.is_empty() || workloads.cluster.is_some()
        };
        let off_limits = fleet
            .inventory
            .values()
            .filter(|server| !server.enabled || is_foreign(&server.name));
        let off_limits = off_limits.map(|server| server.name.clone()).collect();
        let store = CheckedStore::new(inner, fleet.sim.clone(), off_limits);
        Self {
            sim: fleet.sim.clone(),
            store: Arc::new(store),
            unreachable_timeout: Duration::from_mins(3),
            rates: Rates::from_env(),
            is_stretched: Arc::default(),
            retention: Retention::default(),
            fleet,
            gateway_off: Arc::default(),
            prepared: None,
            recovery_key: None,
        }
    }

    /// Replaces the store with an empty one that has a different fleet ID.
    pub fn lose_store(&mut self) {
        let inner = empty_store("0f0f0f0f0f0f0f0f", self.sim.clock);
        let off_limits = self.store.off_limits.clone();
        let mut store = CheckedStore::new(inner, self.sim.clone(), off_limits);
        store.lost = Some(self.store.with(Clone::clone));
        self.store = Arc::new(store);
    }

    /// Returns a site that manages the same servers through another store.
    pub fn with_store(other: &Self, store: Arc<CheckedStore>) -> Self {
        Self {
            sim: other.sim.clone(),
            store,
            unreachable_timeout: other.unreachable_timeout,
            rates: other.rates,
            is_stretched: Arc::clone(&other.is_stretched),
            retention: other.retention,
            fleet: other.fleet.clone(),
            gateway_off: Arc::default(),
            prepared: None,
            recovery_key: None,
        }
    }

    /// Spawns a captain whose remote commands are checked against the invariants.
    pub fn captain(&self) -> JoinHandle<Result<ExitReason, StoreError>> {
        let transport = Arc::new(CheckedTransport::new(&self.sim, &self.store));
        tokio::spawn(captain(
            self.store.clone(),
            transport.clone(),
            transport,
            self.options(),
        ))
    }

    pub fn captain_with_transport(
        &self,
        transport: Arc<dyn Transport>,
    ) -> JoinHandle<Result<ExitReason, StoreError>> {
        let store: Arc<dyn Store> = self.store.clone();
        tokio::spawn(captain(
            store,
            transport,
            Arc::new(self.sim.clone()),
            self.options(),
        ))
    }

    /// Spawns a captain and restarts it whenever the store injects a crash.
    pub fn restarting_captain(&self) -> JoinHandle<()> {
        let store = Arc::clone(&self.store);
        let transport = Arc::new(CheckedTransport::new(&self.sim, &self.store));
        let options = self.options();
        tokio::spawn(async move {
            loop {
                let shared: Arc<dyn Store> = store.clone();
                let exit = captain(
                    shared,
                    transport.clone(),
                    transport.clone(),
                    options.clone(),
                )
                .await;
                let killed = store.crashed.swap(false, Ordering::SeqCst);
                store.require(Invariant::NoUnexpectedExit, killed, || {
                    format!("a captain ended by itself: {exit:?}")
                });
                *store.crash_at.lock().unwrap() = None;
            }
        })
    }

    /// Returns the options for a captain that polls at `self.rates`. Also sets how often the simulated
    /// Kubernetes watches poll.
    pub fn options(&self) -> CaptainOptions {
        self.sim
            .with(|world| world.watch_interval = self.rates.background);
        let (clock, off) = (self.sim.clock, Arc::clone(&self.gateway_off));
        CaptainOptions {
            source: InventoryProvider::Fixed(self.fleet.inventory.clone()),
            holder: "ops1 on jump1".to_owned(),
            host: "jump1".to_owned(),
            networks: Vec::new(),
            machine: None,
            cores: 2,
            until_idle: false,
            handle_signals: false,
            forwarded_agent: false,
            intervals: self.poll_intervals(),
            idle_after: Duration::from_mins(1),
            unreachable_timeout: self.unreachable_timeout,
            retention: self.retention,
            recovery_key: self.recovery_key.clone(),
            api_certificate: None,
            audit_log: None,
            clock: Arc::new(move || clock.now()),
            bmcs: Arc::new(self.sim.clone()),
            proxmox: Arc::new(self.sim.clone()),
            downloader: Arc::new(self.sim.clone()),
            gateway: Arc::new(move || {
                let address = "10.7.0.1".parse().ok()?;
                Some((address, !off.load(Ordering::SeqCst)))
            }),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    pub fn pool(&self, name: &str) -> Option<Pool> {
        self.store
            .with(|snapshot| snapshot.fleet.pools.get(name).cloned())
    }

    pub fn run(&self, id: RunId) -> Run {
        self.store.with(|snapshot| snapshot.runs[&id].clone())
    }

    /// Polls until `condition` returns a value. Panics on an invariant violation or after 30
    /// simulated minutes.
    ///
    /// The condition runs even if the store is unchanged, because it may read the simulator or the clock.
    pub async fn wait_until<R>(
        &self,
        description: &str,
        mut condition: impl FnMut(&Snapshot) -> Option<R>,
    ) -> R {
        for _ in 0..900 {
            assert_eq!(*self.store.violations.lock().unwrap(), Vec::<String>::new());
            if let Some(found) = condition(&self.store.current()) {
                return found;
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        let snapshot = self.store.current();
        let runs: Vec<String> = snapshot.runs.values().map(describe_run).collect();
        panic!(
            "timed out waiting for \"{description}\": {} {:?}",
            runs.join("\n"),
            snapshot
                .commands
                .values()
                .map(|command| &command.result)
                .collect::<Vec<_>>()
        );
    }

    /// Plans a request once every server and pool has been observed.
    pub async fn plan(&self, request: &Request) -> Result<Plan, PlanError> {
        // A restore, a renewal, a start, or destroying a pool without a drain, does not need its API server.
        let needs_api = !matches!(request, Request::Destroy(end) if end.without_drain)
            && !matches!(
                request,
                Request::Restore(_) | Request::RenewCerts(_) | Request::Start(_)
            );
        let ready = self.wait_until("all servers and pools observed", |snapshot| {
            let pools = snapshot.fleet.pools.keys();
            let is_observed = |pool: &&PoolName| {
                let observed = snapshot.observed.pools.get(*pool);
                observed.is_some_and(|it| {
                    let record = &snapshot.fleet.pools[*pool];
                    let is_inspected = it
                        .inspection
                        .as_ref()
                        .is_some_and(|it| it.result.as_ref().map_or(true, |it| it.covers(record)));
                    !needs_api || it.error.is_none() && is_inspected
                })
            };
            let all = snapshot.observed.servers.len() == snapshot.fleet.servers.len();
            (pools.clone().all(|pool| is_observed(&pool)) && all).then(|| self.store.current())
        });
        let it = ready.await;
        let now = self.sim.clock.now();
        plan(&it.fleet, &it.observed, request, now, &Place::default())
    }

    /// Plans and confirms a request. Returns the run or the reason for its rejection.
    pub async fn try_start(&self, request: &Request) -> Result<RunId, Diagnostic> {
        let plan = self.plan(request).await?;
        let typed = match &plan.summary.confirm {
            Confirmation::Yes => None,
            Confirmation::TypeName { name, .. } => Some(name.clone()),
        };
        match self
            .submit(CommandKind::Confirm(Box::new(plan)).typed(typed))
            .await
        {
            CommandResult::Run(run) => Ok(run),
            CommandResult::Rejected(reason) => Err(reason),
            other => panic!("unexpected result: {other:?}"),
        }
    }

    /// Plans and confirms a request, planning again if the preview became stale.
    pub async fn start(&self, request: Request) -> RunId {
        for _ in 0..6 {
            match self.try_start(&request).await {
                Ok(run) => return run,
                Err(reason) if reason.kind == ErrorKind::Conflict => {
                    tokio::time::sleep(Duration::from_secs(3)).await;
                }
                Err(reason) => panic!("{reason}"),
            }
        }
        panic!("the preview was stale on every attempt");
    }

    /// Adds the pool's name to a cancel or rollback, as an operator does who accepts losing pods.
    pub fn with_pool_name(&self, kind: CommandKind) -> Submission {
        let (CommandKind::Cancel(run) | CommandKind::Rollback(run)) = kind else {
            return kind.into();
        };
        kind.typed(self.run(run).plan().request.pool().map(ToString::to_string))
    }

    /// Queues a command and waits for its result.
    pub async fn submit(&self, submission: impl Into<Submission>) -> CommandResult {
        let name = key::command(&format!("test-{}", self.store.current().commands.len()));
        let command = Command::new("ops1@jump1".into(), self.sim.clock.now(), submission);
        let mut commit = Commit::default();
        commit
            .writes
            .insert(name.clone(), Some(serde_json::to_string(&command).unwrap()));
        self.store.commit(&commit).unwrap();
        self.wait_until("command result", |snapshot| {
            snapshot.commands.get(&name)?.result.clone()
        })
        .await
    }

    pub async fn wait_for_outcome(&self, run: RunId) -> Outcome {
        self.idle_until("ended", |snapshot| snapshot.runs.get(&run)?.outcome.clone())
            .await
    }

    pub async fn wait_for_cleanup(&self, server: &ServerName) {
        self.wait_until("cleanup finished", |snapshot| {
            let (pending, busy) = (&snapshot.fleet.pending_cleanups, &snapshot.fleet.busy);
            (!pending.contains_key(server) && !busy.contains_key(server)).then_some(())
        })
        .await;
    }

    pub async fn wait_for_step(
        &self,
        run: RunId,
        action: Action,
        server: &ServerName,
        wanted: &StepState,
    ) {
        self.wait_until("step state reached", |snapshot| {
            (step_state(&snapshot.runs[&run], action, server) == *wanted).then_some(())
        })
        .await;
    }

    /// Waits until `server` needs operator action and returns the reason.
    pub async fn wait_until_awaiting_operator(&self, run: RunId, server: &ServerName) -> String {
        self.idle_until("server awaiting operator", |snapshot| {
            let run = &snapshot.runs[&run];
            let awaiting = run.awaiting_operator.contains(server);
            awaiting.then(|| run.waiting[server].to_string())
        })
        .await
    }

    /// Asserts that no run is open, that claims, nodes and pool membership agree, and that spare
    /// servers are clean.
    pub fn assert_consistent(&self) {
        assert_eq!(*self.store.violations.lock().unwrap(), Vec::<String>::new());
        let snapshot = self.store.current();
        let open = snapshot.runs.values().any(Run::is_open);
        assert!(!open, "a run is open");
        let claims = self.sim.claims();
        for pool in snapshot.fleet.pools.values() {
            let members: BTreeSet<String> = pool.members.keys().map(ToString::to_string).collect();
            assert_eq!(
                self.sim.nodes(pool.name.as_str()),
                Some(members),
                "nodes of {}",
                pool.name
            );
            for member in pool.members.keys() {
                assert_eq!(
                    claims.get(member).map(|claim| claim.pool.as_str()),
                    Some(pool.name.as_str()),
                    "{member}"
                );
            }
        }
        for (name, server) in &snapshot.fleet.servers {
            let record = snapshot.records.get(name).cloned().unwrap_or_default();
            assert_eq!(
                record.busy, None,
                "{name} is busy with a run that has ended"
            );
            let free = snapshot.fleet.pool_of(name).is_none() && record.pending_cleanup.is_none();
            let is_foreign = self.sim.machine(name, |it| it.foreign.cluster.is_some());
            if free
                && is_foreign != Some(true)
                && server.enabled
                && !self.store.off_limits.contains(name)
            {
                assert_eq!(
                    self.sim.traces(name),
                    Vec::<String>::new(),
                    "{name} is free and not clean"
                );
                assert_eq!(claims.get(name), None, "{name} is free and claimed");
            }
        }
    }
}

/// Generates `servers` servers, and keeps `small` control-plane candidates and `large` worker candidates.
pub(super) fn partial_fleet(servers: usize, small: usize, large: usize) -> fleet::SimFleet {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let mut fleet = fleet::generate(servers, 3, clock).unwrap();
    fleet.small.truncate(small);
    fleet.large.truncate(large);

    let is_kept = |name: &ServerName| fleet.small.contains(name) || fleet.large.contains(name);
    fleet.inventory.retain(|name, _| is_kept(name));
    fleet
        .sim
        .with(|world| world.machines.retain(|name, _| is_kept(name)));
    fleet
}

fn empty_store(fleet: &str, clock: Clock) -> MemoryStore {
    let moment = move || BootTime {
        boot: BootId("virtual".to_owned()),
        uptime: Duration::from_millis(clock.now().as_millisecond().unsigned_abs()),
    };
    MemoryStore::with(FleetId(fleet.to_owned()), Arc::new(moment))
}

pub fn step_state(run: &Run, action: Action, server: &ServerName) -> StepState {
    let mut steps = run.progress();
    let found = steps.find(|(step, _)| step.action == action && step.target == *server);
    found.unwrap().1.state.clone()
}

/// Returns the first server that the run adds with `role`.
pub fn joining_server(run: &Run, role: Role) -> ServerName {
    let mut moves = run.plan().summary.incoming.iter();
    moves.find(|it| it.role == role).unwrap().server.clone()
}

/// Formats a run and its steps for assertion messages.
pub fn describe_run(run: &Run) -> String {
    let steps = run.progress().map(|(step, progress)| {
        format!(
            "  {} {} {} {:?} attempt {}",
            step.id.0,
            step.target,
            step.action.script(),
            progress.state,
            progress.attempt
        )
    });
    let steps: Vec<String> = steps.collect();
    format!(
        "{}: {:?} waiting {:?} rollback {:?}\n{}",
        run.plan().summary.title,
        run.outcome,
        run.waiting,
        run.rollback,
        steps.join("\n")
    )
}
