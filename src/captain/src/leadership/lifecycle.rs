//! Captain startup and shutdown: lease acquisition, stale runs, idle exit and signals.

use std::{future::poll_fn, task::Poll, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Epoch, shell};
use pooldeck_state::{
    run::{AUTOMATIC, EventKind, Run, STALE_AFTER},
    store::{
        Store, StoreError,
        heartbeat::CaptainStatus,
        record::{self, cache_key},
    },
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep},
};

use crate::{captain_state::CaptainState, options::CaptainOptions};

const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The lease that this captain has just acquired.
#[derive(Clone, Copy)]
pub struct AcquiredLease {
    pub epoch: Epoch,
    /// The time since the previous holder renewed the lease, if known.
    pub previous_age: Option<Duration>,
}

/// Waits for the lease.
///
/// With `until_idle`, returns `None` instead of waiting for a live holder.
pub async fn acquire_lease(
    store: &dyn Store,
    options: &CaptainOptions,
) -> Result<Option<AcquiredLease>, StoreError> {
    let mut last_held: Option<Instant> = None;
    let mut has_logged_holder = false;
    loop {
        // A standby has no heartbeat of the previous holder, but has seen when its lease ended.
        let previous_age = match (store.lease()?.map(|lease| lease.age), last_held) {
            (Some(Duration::MAX), Some(at)) => Some(at.elapsed()),
            (age, _) => age,
        };
        if let Some(epoch) = store.campaign(&options.holder)? {
            return Ok(Some(AcquiredLease {
                epoch,
                previous_age,
            }));
        }
        last_held = Some(Instant::now());

        let ttl = pooldeck_state::store::LEASE_TTL;
        // A holder that has missed a renewal may be dead, so wait for its lease to expire.
        let alive = store.lease()?.is_some_and(|lease| lease.age < ttl / 2);
        if options.until_idle && alive {
            return Ok(None);
        }

        // The heartbeat only improves a log message, so a failure to read it is not fatal.
        if alive
            && !has_logged_holder
            && let Ok(Some(holder)) = CaptainStatus::read(store)
        {
            log_holder(&holder);
            has_logged_holder = true;
        }
        sleep(LEASE_POLL_INTERVAL).await;
    }
}

/// Logs which captain this one waits for.
fn log_holder(holder: &CaptainStatus) {
    let CaptainStatus {
        holder: name, pid, ..
    } = holder;

    // Few operators know that a command has started a captain, and with schedules it never exits.
    if holder.autostarted {
        tracing::warn!(
            "waiting: a temporary captain is active ({name}); stop it with {}, and this one takes over",
            shell!("kill {}", pid)
        );
    } else {
        tracing::info!("waiting: another captain is active ({name}, process {pid})");
    }
}

/// Pauses runs that have had no captain for too long. More recent runs resume automatically.
pub fn pause_stale_runs(
    state: &mut CaptainState,
    lease_age: Option<Duration>,
    now: Timestamp,
) -> Result<(), StoreError> {
    // A released lease has no age; fall back to the last heartbeat.
    let heartbeat = state.snapshot.captain.as_ref();
    let downtime = lease_age
        .and_then(|downtime| SignedDuration::try_from(downtime).ok())
        .or_else(|| Some(now.duration_since(heartbeat?.at)));

    let mut stale = Vec::new();
    for run in state.snapshot.runs.values().filter(|run| is_active(run)) {
        // A long step journals nothing, so the age of the last event is only an upper bound.
        let since_last_event = now.duration_since(run.last_event_at);
        let stalled = downtime.map_or(since_last_event, |downtime| downtime.min(since_last_event));
        if stalled > STALE_AFTER {
            stale.push((run.id(), stalled.as_mins()));
        }
    }

    for (id, minutes) in stale {
        let reason =
            format!("no captain was running for {minutes} min; review the run before resuming it");
        state.record(
            id,
            &[EventKind::Paused {
                by: AUTOMATIC.to_owned(),
                reason,
            }],
            now,
        )?;
    }
    Ok(())
}

/// Returns whether the run is in progress, or would resume by itself after an urgent run.
fn is_active(run: &Run) -> bool {
    run.is_open() && (run.paused.is_none() || run.yielded_to().is_some())
}

/// Whether there is no active run, pending command, revocation or changing VM, and no client within `idle_after`.
pub fn is_idle(state: &CaptainState, idle_after: Duration, now: Timestamp) -> bool {
    let snapshot = &state.snapshot;
    let busy = snapshot.runs.values().any(is_active);
    let has_commands = snapshot
        .commands
        .values()
        .any(|command| command.result.is_none());
    // A deletion that keeps failing must not keep a temporary captain running forever.
    let mut vms = snapshot.vms.values();
    let has_vms = snapshot.proxmox().is_ok()
        && vms.any(|vm| vm.is_being_created() || vm.is_changing() && vm.error.is_none());
    let has_revocations = snapshot
        .grants
        .values()
        .any(|grant| grant.revoked.is_some() && now < grant.expires);
    if busy || has_commands || has_vms || has_revocations {
        return false;
    }

    // These settings need a captain even while nothing is in progress.
    if snapshot.fleet.settings.warm_spares > 0
        || snapshot
            .fleet
            .pools
            .values()
            .any(pooldeck_model::Pool::needs_captain)
    {
        return false;
    }

    let Ok(readers) = state.store.read_cache(cache_key::READERS) else {
        return false;
    };
    let limit = SignedDuration::try_from(idle_after).unwrap_or(SignedDuration::MAX);
    !readers.values().any(|at| {
        record::decode_reader_heartbeat(at).is_some_and(|at| now.duration_since(at) < limit)
    })
}

const SHUTDOWN_SIGNALS: [fn() -> SignalKind; 3] = [
    SignalKind::terminate,
    SignalKind::interrupt,
    SignalKind::hangup,
];

/// Shutdown signal handlers. They outlive an epoch, so no signal is lost between two.
#[derive(Debug, Default)]
pub struct ShutdownSignals(Vec<Signal>);

impl ShutdownSignals {
    /// Listens for SIGTERM, SIGINT and SIGHUP.
    pub fn new() -> Self {
        Self(
            SHUTDOWN_SIGNALS
                .iter()
                .filter_map(|kind| signal(kind()).ok())
                .collect(),
        )
    }

    /// Waits for a signal. Never completes for `ShutdownSignals::default()`.
    pub async fn recv(&mut self) {
        poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            if signals.any(|signal| signal.poll_recv(context).is_ready()) {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
    }
}
