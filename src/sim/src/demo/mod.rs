//! The demo: an in-process captain and a scripted operator on a simulated fleet.
//!
//! The store is real, so other pooldeck processes can attach to it.

mod operator;
mod past_incidents;
mod past_pool_usage;
mod past_runs;
mod past_usage;
mod seed;
mod site;

use std::{path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_captain::{ExitReason, InventoryProvider, captain};
use pooldeck_state::store::{
    Commit, Store, StoreError,
    location::{DefaultLocations, OpenMode, StoreLocation},
    migrate,
    record::{cache_key, key},
    sqlite::FILE_NAME,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::{runtime::Runtime, task::JoinHandle};

use crate::{clock::Clock, fleet::SimFleet};

/// The default of `--servers`.
const DEFAULT_SERVERS: usize = 27;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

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
            servers: DEFAULT_SERVERS,
            seed: 1,
        }
    }
}

/// A running demo. Dropping it stops the captain and deletes a temporary store.
pub struct Demo {
    pub store: Arc<dyn Store>,
    /// The `--store` value for other processes.
    pub location: String,
    /// Reaches the simulated servers. Its calls must run on `handle`.
    pub transport: Arc<crate::Simulator>,
    pub handle: tokio::runtime::Handle,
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

    let resolved = StoreLocation::resolve(Some(&location), &DefaultLocations::detect()?)?;
    let store = resolved
        .open_as(OpenMode::Create)?
        .ok_or_else(|| resolved.not_found())?;
    migrate::require_not_migrated(store.as_ref())?;
    let options = init_store(store.as_ref(), options)?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(store_error)?;
    let (transport, captain) = {
        let _guard = runtime.enter();
        let clock = Clock::starting(Timestamp::now(), 1);
        let fleet = site::build(options, clock, store.as_ref())?;
        seed::seed(&fleet, store.as_ref())?;

        runtime.spawn(operator::operate(
            fleet.sim.clone(),
            fleet.large.clone(),
            Arc::clone(&store),
            options.seed,
        ));
        (
            Arc::new(fleet.sim.clone()),
            runtime.spawn(run_captain(fleet, Arc::clone(&store))),
        )
    };

    // Without a heartbeat, the first frame would mark everything as stale.
    while !captain.is_finished() && store.read_cache(cache_key::CAPTAIN)?.is_empty() {
        std::thread::sleep(Duration::from_millis(10));
    }

    Ok(Demo {
        store,
        location,
        transport,
        handle: runtime.handle().clone(),
        runtime: Some(runtime),
        captain,
        _temporary: temporary,
    })
}

impl Demo {
    /// Blocks until the captain exits.
    pub fn wait(&mut self) -> Result<ExitReason, StoreError> {
        let Some(runtime) = self.runtime.take() else {
            return Ok(ExitReason::Terminated);
        };
        let ended = runtime.block_on(&mut self.captain);
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        ended.unwrap_or_else(|error| Err(store_error(error)))
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            self.captain.abort();
            // Lets the captain release its lease before the store is deleted.
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        }
    }
}

async fn run_captain(fleet: SimFleet, store: Arc<dyn Store>) -> Result<ExitReason, StoreError> {
    let sim = Arc::new(fleet.sim);
    let options = pooldeck_captain::CaptainOptions {
        holder: "demo".to_owned(),
        host: "demo".to_owned(),
        networks: Vec::new(),
        machine: None,
        forwarded_agent: false,
        gateway: Arc::new(|| None),
        bmcs: sim.clone(),
        proxmox: sim.clone(),
        downloader: sim.clone(),
        ..pooldeck_captain::CaptainOptions::for_this_host(
            InventoryProvider::Fixed(fleet.inventory),
            false,
        )
    };
    captain(store, sim.clone(), sim, options).await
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
    site::validate(options).map_err(StoreError::InvalidLocation)?;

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
