//! The captain: holds the lease, observes the fleet and executes runs.
//!
//! It journals every action before performing it and stops when another captain takes the lease.
//! `event_loop` handles inputs, `engine` schedules steps and `step_task` runs one.

mod allocator;
mod cache_writer;
mod channel;
mod commands;
mod event_loop;
mod housekeeping;
mod jobs;
mod leadership;
pub mod observers;
pub mod options;
mod pool_script;
mod reconcilers;
mod runs;
pub mod services;
pub mod state;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use pooldeck_external::{k8s::ClusterApi, ssh::Transport};
use pooldeck_model::Epoch;
use pooldeck_state::store::{Store, StoreError, migrate, record::key};

use self::leadership::{lifecycle, standby};
pub use self::{
    allocator::use_one_malloc_arena,
    options::{AuditSink, CaptainOptions, Clock, InventoryProvider, Retention},
};

/// Why the captain exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// Another process holds the lease.
    AlreadyRunning,
    /// No client is attached and no run is active.
    Idle,
    /// A signal was received. Remote units keep running and the next captain reattaches to them.
    Terminated,
    /// A captain with a higher epoch took over.
    Fenced(String),
}

/// Acquires the lease and runs the captain until it exits. On a replicated store, a captain
/// that loses the lease becomes a standby instead.
///
/// # Errors
/// Any store error except `Full`, `Busy` and `Unavailable`, which are retried under a new epoch.
pub async fn captain(
    store: Arc<dyn Store>,
    transport: Arc<dyn Transport>,
    cluster: Arc<dyn ClusterApi>,
    options: CaptainOptions,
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
    let is_replicated = store.replicated().is_some();
    let mut last_reason = None;
    let exit = loop {
        let result = match await_lease(&store, &transport, &options, &mut signals).await {
            Ok(ControlFlow::Continue(lease)) => {
                last_reason = None;
                run_epoch(&store, &transport, &cluster, &options, lease, &mut signals).await
            }
            Ok(ControlFlow::Break(exit)) => Ok(exit),
            Err(error) => Err(error),
        };
        let reason = match result {
            Err(
                error @ (StoreError::Full { .. } | StoreError::Busy | StoreError::Unavailable(_)),
            ) => error.to_string(),
            Err(error @ (StoreError::Fenced { .. } | StoreError::Conflict(_))) if is_replicated => {
                error.to_string()
            }
            Ok(ExitReason::Fenced(reason)) if is_replicated => reason,
            exit => break exit,
        };
        if is_replicated && last_reason.replace(reason.clone()).as_ref() != Some(&reason) {
            (options.log)(&format!("standby: {reason}"));
        }
        // Commits are atomic, and one whose outcome is unknown cannot be applied once another epoch
        // has begun. It is therefore safe to start over when the store accepts writes.
        tokio::select! {
            () = tokio::time::sleep(event_loop::STORE_RETRY_INTERVAL) => (),
            () = signals.recv() => break Ok(ExitReason::Terminated),
        }
    };
    if let Some(replicated) = store.replicated() {
        replicated.announce(None);
    }
    exit
}

/// Acts as a standby until it has the lease. Returns the new epoch and the previous lease's age.
async fn await_lease(
    store: &Arc<dyn Store>,
    transport: &Arc<dyn Transport>,
    options: &CaptainOptions,
    signals: &mut lifecycle::ShutdownSignals,
) -> Result<ControlFlow<ExitReason, (Epoch, Option<Duration>)>, StoreError> {
    standby::announce(store.as_ref(), options, None, None);
    standby::register(store.as_ref(), options)?;
    let acquired = tokio::select! {
        biased;
        () = signals.recv() => return Ok(ControlFlow::Break(ExitReason::Terminated)),
        acquired = lifecycle::acquire_lease(store.as_ref(), options) => acquired?,
        Err(error) = standby::check_periodically(store.as_ref(), transport, options) => return Err(error),
    };
    let Some(lease @ (epoch, _)) = acquired else {
        return Ok(ControlFlow::Break(ExitReason::AlreadyRunning));
    };
    // This captain may have been waiting while a migration held the lease.
    if let Err(error) = migrate::require_not_migrated(store.as_ref()) {
        drop(store.resign(epoch));
        return Err(error);
    }
    if store.replicated().is_some() {
        (options.log)(&format!("active: acquired the lease with epoch {epoch}"));
    }
    standby::announce(store.as_ref(), options, Some(epoch), None);
    Ok(ControlFlow::Continue(lease))
}

/// Runs the event loop for one epoch, then releases the lease.
async fn run_epoch(
    store: &Arc<dyn Store>,
    transport: &Arc<dyn Transport>,
    cluster: &Arc<dyn ClusterApi>,
    options: &CaptainOptions,
    (epoch, lease_age): (Epoch, Option<Duration>),
    signals: &mut lifecycle::ShutdownSignals,
) -> Result<ExitReason, StoreError> {
    let (transport, cluster) = (Arc::clone(transport), Arc::clone(cluster));
    let captain = event_loop::Captain::new(
        Arc::clone(store),
        epoch,
        transport,
        cluster,
        options.clone(),
    )?;
    // Boxed, because the captain is large and every caller's future would contain it.
    let exit = Box::pin(captain.run(lease_age, signals)).await;
    // If this fails, the lease expires on its own.
    drop(store.resign(epoch));
    exit
}
