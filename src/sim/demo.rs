//! The demo: an in-process captain and a scripted operator on a simulated fleet.
//!
//! The store is real, so other pooldeck processes can attach to it.

use std::{path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::{runtime::Runtime, task::JoinHandle};

use super::{
    clock::Clock, cluster::PodController, fleet, fleet::SimFleet, populate, prng::Prng,
    simulator::Simulator,
};
use crate::{
    captain,
    captain::{ExitReason, InventoryProvider, captain},
    model::{Bytes, Capacity, Diagnostic, ErrorKind, PoolName, Role, ServerName, SizeChange},
    plan::{Confirmation, IfBlocked, Plan, Request, Resize, Site, plan},
    store::{
        Commit, Store, StoreError,
        command::{Command, CommandKind, CommandResult},
        heartbeat::ControllerStatus,
        location::{DefaultLocations, StoreLocation},
        record::key,
        snapshot::Snapshot,
        sqlite::FILE_NAME,
    },
};

/// Demo parameters, saved in the store so that the demo can be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoOptions {
    pub servers: usize,
    /// The same seed generates the same fleet.
    pub seed: u64,
}

impl Default for DemoOptions {
    fn default() -> Self {
        Self {
            servers: 24,
            seed: 1,
        }
    }
}

/// A running demo. Dropping it stops the captain and deletes a temporary store.
pub struct Demo {
    pub store: Arc<dyn Store>,
    /// The `--store` value for other processes.
    pub location: String,
    sim: Simulator,
    runtime: Option<Runtime>,
    captain: JoinHandle<Result<ExitReason, StoreError>>,
    _temporary: Option<TempDir>,
}

/// Starts a demo, or restarts the one in `store`.
///
/// # Errors
/// If the store belongs to a real fleet or cannot be opened, or the server count is out of range.
pub fn demo(options: DemoOptions, store: Option<&str>) -> Result<Demo, StoreError> {
    let temporary = match store {
        Some(_) => None,
        None => Some(TempDir::with_prefix("pooldeck-demo-").map_err(store_error)?),
    };
    let location = match &temporary {
        Some(dir) => store_url(&dir.path().join(FILE_NAME)),
        None => store.unwrap_or_default().to_owned(),
    };
    let store = StoreLocation::resolve(Some(&location), &DefaultLocations::detect()?)?.open()?;
    let options = init_store(store.as_ref(), options)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(store_error)?;
    let (sim, captain) = {
        let _guard = runtime.enter();
        let clock = Clock::starting(Timestamp::now(), 1);
        let mut fleet = fleet::generate_demo(options.servers, options.seed, clock)
            .map_err(StoreError::InvalidLocation)?;
        populate::populate(&mut fleet, store.as_ref())?;
        runtime.spawn(operate(fleet.sim.clone(), Arc::clone(&store), options.seed));
        (
            fleet.sim.clone(),
            runtime.spawn(run_captain(fleet, Arc::clone(&store))),
        )
    };
    Ok(Demo {
        store,
        location,
        sim,
        runtime: Some(runtime),
        captain,
        _temporary: temporary,
    })
}

impl Demo {
    /// Returns a function that records a backup on a pool's simulated control planes. It writes no
    /// file, and fails if the pool's API server is unavailable.
    pub fn backup_handle(
        &self,
    ) -> impl Fn(&PoolName) -> Result<(), Diagnostic> + Send + Sync + 'static + use<> {
        let sim = self.sim.clone();
        move |pool| {
            let members = sim
                .cluster(pool.as_str(), |cluster| cluster.etcd.clone())
                .ok_or_else(|| {
                    Diagnostic::new(
                        ErrorKind::Unavailable,
                        format!("failed to back up pool \"{pool}\""),
                    )
                    .with_cause("no control plane is available")
                    .with_hint(format!("see `pooldeck pool show {pool}`"))
                })?;
            for name in members.keys() {
                sim.machine(name, |host| host.disk.record_backup(sim.clock.now()));
            }
            Ok(())
        }
    }

    /// Blocks until the captain exits.
    pub fn wait(&mut self) -> Result<ExitReason, StoreError> {
        let Some(runtime) = self.runtime.take() else {
            return Ok(ExitReason::Terminated);
        };
        let ended = runtime.block_on(&mut self.captain);
        runtime.shutdown_timeout(Duration::from_millis(200));
        ended.unwrap_or_else(|error| Err(store_error(error)))
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            self.captain.abort();
            // Lets the captain release its lease before the store is deleted.
            runtime.shutdown_timeout(Duration::from_millis(200));
        }
    }
}

async fn run_captain(fleet: SimFleet, store: Arc<dyn Store>) -> Result<ExitReason, StoreError> {
    let sim = Arc::new(fleet.sim);
    let options = captain::ControllerOptions {
        holder: "demo".to_owned(),
        networks: Vec::new(),
        machine: None,
        forwarded_agent: false,
        gateway: Arc::new(|| None),
        ..captain::ControllerOptions::for_this_host(
            InventoryProvider::Fixed(fleet.inventory),
            false,
        )
    };
    captain(store, Arc::clone(&sim), sim, options).await
}

/// Marks an empty store as a demo store, or returns the options saved in an existing one.
fn init_store(store: &dyn Store, options: DemoOptions) -> Result<DemoOptions, StoreError> {
    if let Some(found) = store.get(key::DEMO)? {
        return serde_json::from_str(&found.value).map_err(store_error);
    }
    if !store.list("")?.is_empty() {
        return Err(StoreError::location(
            format!("{} is not a demo store", store.location()),
            "pass `--store sqlite:FILE` with a file that does not exist yet",
        ));
    }
    // Validate the options before saving them.
    fleet::generate_demo(
        options.servers,
        options.seed,
        Clock::starting(Timestamp::UNIX_EPOCH, 1),
    )
    .map_err(StoreError::InvalidLocation)?;
    let mut commit = Commit::default();
    commit.reads.insert(key::DEMO.to_owned(), 0);
    let text = serde_json::to_string(&options).map_err(store_error)?;
    commit.writes.insert(key::DEMO.to_owned(), Some(text));
    store.commit(&commit)?;
    Ok(options)
}

fn store_url(file: &Path) -> String {
    format!("sqlite:{}", file.display())
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn store_error(error: impl ToString) -> StoreError {
    StoreError::Backend(error.to_string())
}

const OPERATOR: &str = "simulated operator";
/// The pool that the scripted operator resizes.
const POOL: &str = "batch";
const FIRST_RUN_DELAY: Duration = Duration::from_secs(20);

/// Generates activity until the demo ends, using the same commands as a real operator.
pub async fn operate(sim: Simulator, store: Arc<dyn Store>, seed: u64) {
    let resizing = resize_periodically(&sim, store.as_ref());
    let outages = power_cycle_spares(&sim, store.as_ref(), Prng::new(seed));
    let load = vary_load(&sim, Prng::new(seed ^ 0xff));
    tokio::join!(resizing, outages, load);
}

/// Alternately grows and shrinks the pool by one server.
async fn resize_periodically(sim: &Simulator, store: &dyn Store) {
    sim.clock.sleep(FIRST_RUN_DELAY).await;
    for turn in 0_u64.. {
        let Ok(Some(size)) = worker_capacity(store) else {
            sim.clock.sleep(Duration::from_secs(30)).await;
            continue;
        };
        let cores = if turn % 2 == 0 {
            SizeChange::More(size.cores)
        } else {
            SizeChange::Less(size.cores)
        };
        if resize(sim, store, cores).await.is_err() {
            return;
        }
        sim.clock.sleep(Duration::from_secs(90)).await;
    }
}

fn worker_capacity(store: &dyn Store) -> Result<Option<Capacity>, StoreError> {
    let snapshot = Snapshot::read(store)?;
    let pool = snapshot.fleet.pools.get(POOL);
    let mut sizes = pool
        .into_iter()
        .flat_map(|pool| pool.with_role(Role::Worker));
    Ok(sizes.next().map(|(_, member)| member.capacity))
}

async fn resize(
    sim: &Simulator,
    store: &dyn Store,
    cores: SizeChange<u32>,
) -> Result<(), StoreError> {
    let Ok(pool) = POOL.parse::<PoolName>() else {
        return Ok(());
    };
    let request = Request::Resize(Resize {
        pool,
        cores: Some(cores),
        memory: None,
        add: std::collections::BTreeSet::new(),
        remove: std::collections::BTreeSet::new(),
        shrink: true,
        accept_less: false,
        if_blocked: IfBlocked::Revert,
    });
    let snapshot = Snapshot::read(store)?;
    let site = snapshot
        .captain
        .as_ref()
        .map_or_else(Site::default, ControllerStatus::site);
    let planned = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &request,
        sim.clock.now(),
        &site,
    );
    match planned {
        Ok(plan) if !plan.is_empty() => confirm(sim, store, plan).await,
        // The pool is busy or there is no spare server. Try again next time.
        _ => Ok(()),
    }
}

/// Confirms a plan and waits for its run to end.
async fn confirm(sim: &Simulator, store: &dyn Store, plan: Plan) -> Result<(), StoreError> {
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    let command = Command {
        by: OPERATOR.to_owned(),
        at: sim.clock.now(),
        kind: CommandKind::Confirm {
            plan: Box::new(plan),
            typed,
        },
        result: None,
    };
    let name = command.submit(store)?;
    loop {
        sim.clock.sleep(Duration::from_secs(1)).await;
        let snapshot = Snapshot::read(store)?;
        let answer = snapshot
            .commands
            .get(&name)
            .and_then(|command| command.result.clone());
        let run = match answer {
            Some(CommandResult::Run(run)) => snapshot.runs.get(&run),
            Some(_) => return Ok(()),
            None => continue,
        };
        if run.is_some_and(|run| !run.is_open()) {
            return Ok(());
        }
    }
}

/// Occasionally powers a spare server off and on.
async fn power_cycle_spares(sim: &Simulator, store: &dyn Store, mut prng: Prng) {
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(45, 100)))
            .await;
        let Ok(spare) = spare(sim, store) else {
            return;
        };
        let chosen = spare.get(usize::try_from(prng.below(spare.len() as u64)).unwrap_or(0));
        if let Some(server) = chosen {
            sim.power_off(server);
            sim.clock
                .sleep(Duration::from_secs(prng.between(15, 40)))
                .await;
            sim.power_on(server);
        }
    }
}

/// Returns the powered-on servers that are in no pool or run.
fn spare(sim: &Simulator, store: &dyn Store) -> Result<Vec<ServerName>, StoreError> {
    let fleet = Snapshot::read(store)?.fleet;
    let free = fleet.servers.keys().filter(|server| {
        fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(*server)
            && sim.machine(server, |machine| machine.power) == Some(true)
    });
    Ok(free.cloned().collect())
}

/// Randomly scales a Deployment up and down.
async fn vary_load(sim: &Simulator, mut prng: Prng) {
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(6, 15)))
            .await;
        let more = prng.chance(50);
        sim.cluster("web", |cluster| {
            let each = cluster
                .pods
                .iter()
                .find(|pod| pod.workload == "shop/frontend")
                .map(|pod| pod.millicores);
            match each {
                Some(each) if more => {
                    cluster.add_pod(
                        "shop/frontend",
                        PodController::Deployment,
                        each,
                        Bytes(1 << 30),
                    );
                }
                _ => cluster.scale_down("shop/frontend", 4),
            }
        });
    }
}
