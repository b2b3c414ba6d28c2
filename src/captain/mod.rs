//! The controller process ("captain"): holds the lease, observes the fleet and executes runs.
//!
//! It journals every action before performing it and stops when another controller takes the lease.
//! `controller` is the event loop, `engine` schedules steps and `step_task` runs one.

mod accept;
pub mod ask;
mod buffer;
mod by_hand;
mod carry;
pub mod clusters;
mod copies;
mod deadline;
pub mod debt;
pub mod door;
pub mod engine;
mod errand;
mod executor;
mod facts;
pub mod fence;
mod gate;
pub mod gateway;
mod hear;
mod introduce;
pub mod inventory;
mod last_look;
mod life;
mod news;
mod note;
pub mod observe;
pub mod options;
mod owner;
mod process;
mod prune;
mod quiet;
pub mod recover;
mod refit;
mod replacement;
mod room;
mod settle;
pub mod state;
pub mod steer;
mod step;
pub mod storm;
mod strangers;
mod unfenced;
mod words;

use std::{sync::Arc, time::Duration};

pub use self::options::{Clock, Retention, ControllerOptions, InventoryProvider};
use crate::{
    cluster::ClusterApi,
    fleet::Epoch,
    ssh::Transport,
    store::{Store, StoreError, record::key},
};

/// Why the controller exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// Another process holds the lease.
    AlreadyRunning,
    /// No client is attached and no run is active.
    Idle,
    /// A signal was received. Remote units keep running and the next controller reattaches to them.
    Terminated,
    /// A controller with a higher epoch took over.
    Fenced(String),
}

/// Acquires the lease and runs the controller until it exits.
///
/// # Errors
/// Any store error except `Full` and `Busy`, which are retried under a new epoch.
pub async fn captain<T: Transport, C: ClusterApi>(
    store: Arc<dyn Store>,
    transport: Arc<T>,
    cluster: Arc<C>,
    options: ControllerOptions,
) -> Result<ExitReason, StoreError> {
    if matches!(options.source, InventoryProvider::Path(_)) && store.get(key::DEMO)?.is_some() {
        let text = format!(
            "{} is a demo's store: its servers do not exist\nhint: name another place with `--store`, or `pooldeck demo` to go on with it",
            store.location()
        );
        return Err(StoreError::InvalidLocation(text));
    }
    let mut signals = if options.handle_signals {
        process::ShutdownSignals::new()
    } else {
        process::ShutdownSignals::default()
    };
    loop {
        let acquired = tokio::select! {
            acquired = life::acquire_lease(store.as_ref(), &options) => acquired,
            () = signals.recv() => return Ok(ExitReason::Terminated),
        };
        let result = match acquired {
            Ok(Some(lease)) => {
                run_epoch(&store, &transport, &cluster, &options, lease, &mut signals).await
            }
            Ok(None) => return Ok(ExitReason::AlreadyRunning),
            Err(error) => Err(error),
        };
        let Err(StoreError::Full { .. } | StoreError::Busy) = result else {
            return result;
        };
        // Commits are atomic, so it is safe to start over once the store accepts writes.
        tokio::select! {
            () = tokio::time::sleep(room::STORE_RETRY_INTERVAL) => (),
            () = signals.recv() => return Ok(ExitReason::Terminated),
        }
    }
}

/// Runs the event loop for one epoch, then releases the lease.
async fn run_epoch<T: Transport, C: ClusterApi>(
    store: &Arc<dyn Store>,
    transport: &Arc<T>,
    cluster: &Arc<C>,
    options: &ControllerOptions,
    (epoch, lease_age): (Epoch, Option<Duration>),
    signals: &mut process::ShutdownSignals,
) -> Result<ExitReason, StoreError> {
    let (transport, cluster) = (Arc::clone(transport), Arc::clone(cluster));
    let controller = owner::Controller::new(
        Arc::clone(store),
        epoch,
        transport,
        cluster,
        options.clone(),
    )?;
    let exit = controller.run(lease_age, signals).await;
    // If this fails, the lease expires on its own.
    drop(store.resign(epoch));
    exit
}
