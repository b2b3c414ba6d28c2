//! The captain, pooldeck's daemon: it observes the fleet, admits commands and executes runs.
//!
//! Clients never call the captain. They queue commands in the [`Store`], and read the results and
//! the observations from it. Only the captain that holds the store's lease may act. Each
//! acquisition of the lease starts a new epoch, and both the store and the fenced servers reject
//! older ones.
//!
//! The start of every step is journaled before it changes a server. A captain can therefore be
//! killed at any time, and the next one continues from the store. `docs/protocol.md` has the rules.
//!
//! # Main types
//!
//! - [`captain()`] is the entry point. It acquires the lease and runs one event loop per epoch.
//! - [`CaptainOptions`] has the settings, the clock and the connectors that the simulator replaces.
//! - `Captain`, in `event_loop.rs`, owns all mutable state and handles one input at a time.
//! - [`captain_state::CaptainState`] is its copy of the store, through which it commits.
//! - `CommandQueue`, in `command_queue.rs`, takes each command from the queue to its result.
//! - `Engine` and `StepTask`, in `runs/`, schedule the steps of runs and execute them.
//!
//! The event loop never waits for a server. Such work runs in tasks that own their data. A task
//! either sends a `CaptainInput` (`channel.rs`), or is a job whose `JobHandle` its owner polls (`jobs.rs`).
//!
//! # Folders
//!
//! | Folder | Responsibility |
//! |---|---|
//! | `leadership` | The lease, standby captains and fencing |
//! | [`observers`] | Probes, cluster watches, inspections, diagnoses and the inventory |
//! | `runs` | Executing steps, and reacting to outside changes during a run |
//! | `reconcilers` | Automatic actions, cleanups, scheduled backups, BMCs and VMs |
//! | `housekeeping` | Exporting, backing up and pruning the store's records |
//! | [`services`] | Decisions of auto-heal and autoscale, notifications, the timeline and logs |
//!
//! `services` imports nothing from the rest of this crate, and the CLI uses parts of it too.
//!
//! # From a confirmed plan to a finished run
//!
//! 1. `Captain::tick` refreshes the state, and `CommandQueue::tick` finds the new command.
//! 2. The command waits while its servers are probed and its control planes are inspected.
//! 3. [`captain_state::CaptainState::admit`] plans again with those observations. One commit then creates
//!    the run, reserves its servers and stores the command's result.
//! 4. `Engine::start_ready` spawns a `StepTask` for each step that is ready.
//! 5. The task runs the step's check, sends `Started` to the event loop, and waits until that is
//!    durable. It then applies the step, checks again and sends the outcome.
//! 6. [`captain_state::CaptainState::record`] commits each event together with its effects. The commit that
//!    ends the run also releases its remaining servers.

mod activity_log;
mod allocator;
mod cache_writer;
pub mod captain_state;
mod channel;
mod command_queue;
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

use std::{ops::ControlFlow, sync::Arc};

use pooldeck_external::{k8s::ClusterApi, ssh::Transport};
use pooldeck_state::store::{Store, StoreError, migrate, record::key};

use self::leadership::{
    lifecycle::{self, AcquiredLease},
    standby,
};
pub use self::{
    allocator::use_one_malloc_arena,
    options::{AuditSink, CaptainOptions, Clock, InventoryProvider, PollIntervals, Retention},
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

        // On a replicated store, a captain that has lost the lease waits for it again.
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
        if last_reason.as_ref() != Some(&reason) {
            tracing::warn!("waiting to acquire the lease: {reason}");
            last_reason = Some(reason);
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

/// Acts as a standby until it has the lease, or a reason to exit.
async fn await_lease(
    store: &Arc<dyn Store>,
    transport: &Arc<dyn Transport>,
    options: &CaptainOptions,
    signals: &mut lifecycle::ShutdownSignals,
) -> Result<ControlFlow<ExitReason, AcquiredLease>, StoreError> {
    standby::announce(store.as_ref(), options, None, None);
    standby::register(store.as_ref(), options)?;

    let acquired = tokio::select! {
        biased;
        () = signals.recv() => return Ok(ControlFlow::Break(ExitReason::Terminated)),
        acquired = lifecycle::acquire_lease(store.as_ref(), options) => acquired?,
        Err(error) = standby::check_periodically(store.as_ref(), transport, options) => return Err(error),
    };
    let Some(lease) = acquired else {
        return Ok(ControlFlow::Break(ExitReason::AlreadyRunning));
    };
    let epoch = lease.epoch;

    // This captain may have been waiting while a migration held the lease.
    if let Err(error) = migrate::require_not_migrated(store.as_ref()) {
        drop(store.resign(epoch));
        return Err(error);
    }

    tracing::info!("active: acquired the lease with epoch {epoch}");
    standby::announce(store.as_ref(), options, Some(epoch), None);
    Ok(ControlFlow::Continue(lease))
}

/// Runs the event loop for one epoch, then releases the lease.
async fn run_epoch(
    store: &Arc<dyn Store>,
    transport: &Arc<dyn Transport>,
    cluster: &Arc<dyn ClusterApi>,
    options: &CaptainOptions,
    lease: AcquiredLease,
    signals: &mut lifecycle::ShutdownSignals,
) -> Result<ExitReason, StoreError> {
    let captain = event_loop::Captain::new(
        Arc::clone(store),
        lease.epoch,
        Arc::clone(transport),
        Arc::clone(cluster),
        options.clone(),
    )?;

    // Boxed, because the captain is large and every caller's future would contain it.
    let exit = Box::pin(captain.run(lease.previous_age, signals)).await;

    // If this fails, the lease expires on its own.
    drop(store.resign(lease.epoch));
    exit
}
