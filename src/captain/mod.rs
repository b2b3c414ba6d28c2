//! The controller process ("captain"): holds the lease, observes the fleet and executes runs.
//!
//! It journals every action before performing it and stops when another controller takes the lease.
//! `controller` is the event loop, `engine` schedules steps and `step_task` runs one.

mod automation;
mod backup_queries;
mod backup_schedule;
mod cache_writer;
mod channel;
mod cluster_watch;
mod commands;
mod controller;
mod download_checks;
mod engine;
mod external_change;
mod fence;
pub mod gateway;
mod inventory_watch;
mod lifecycle;
mod logs;
mod manual_upload;
mod metadata;
pub mod options;
mod partition;
mod power;
mod prober;
mod reconcile;
mod retention;
mod serving_certificates;
pub mod state;
mod step_task;
mod transfer;
mod usage_recorder;
mod vms;
mod workload_outcome;

use std::{sync::Arc, time::Duration};

pub use self::options::{Clock, ControllerOptions, InventoryProvider, Retention};
use crate::{
    k8s::ClusterApi,
    model::Epoch,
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
        return Err(StoreError::location(
            format!(
                "{} is a demo store; its servers are simulated",
                store.location()
            ),
            "run `pooldeck demo`, or choose another store with `--store`",
        ));
    }
    let mut signals = if options.handle_signals {
        lifecycle::ShutdownSignals::new()
    } else {
        lifecycle::ShutdownSignals::default()
    };
    loop {
        let acquired = tokio::select! {
            acquired = lifecycle::acquire_lease(store.as_ref(), &options) => acquired,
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
            () = tokio::time::sleep(controller::STORE_RETRY_INTERVAL) => (),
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
    signals: &mut lifecycle::ShutdownSignals,
) -> Result<ExitReason, StoreError> {
    let (transport, cluster) = (Arc::clone(transport), Arc::clone(cluster));
    let controller = controller::Controller::new(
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
