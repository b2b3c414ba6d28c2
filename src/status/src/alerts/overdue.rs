//! Alerts for work that a running captain should have done: probes, state backups and run steps.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Pool, hint, shell, suggest};
use pooldeck_planner::plan::format::list;
use pooldeck_state::{
    run::{Run, STALE_AFTER},
    store::snapshot::Snapshot,
};

use super::{Alert, AlertKind, AlertTarget};
use crate::{HEARTBEAT_TIMEOUT, ServerRow, runs::is_active};

/// Allows for connection timeouts. A large fleet gets ten sample intervals, for queueing.
const PROBE_OVERDUE: SignedDuration = SignedDuration::from_mins(5);

/// A state backup normally follows within a minute of a run and is retried every 30 s.
const STATE_BACKUP_OVERDUE: SignedDuration = SignedDuration::from_mins(15);

/// Time for a new captain to fence the servers, continue its runs and upload a state backup.
const STARTUP_GRACE: SignedDuration = SignedDuration::from_mins(1);

pub const CHECK_CAPTAIN_LOG: &str =
    "check `journalctl -u pooldeck` or captain.log next to the store, then restart the captain";

pub(super) fn detect(snapshot: &Snapshot, servers: &[ServerRow], now: Timestamp) -> Vec<Alert> {
    // Without a captain, these would only be symptoms.
    let Some(captain) = &snapshot.captain else {
        return Vec::new();
    };
    if now.duration_since(captain.at).abs() > HEARTBEAT_TIMEOUT {
        return Vec::new();
    }

    let Some(started_at) = captain.started_at else {
        return Vec::new();
    };
    if now.duration_since(started_at) <= STARTUP_GRACE {
        return Vec::new();
    }

    let mut alerts = Vec::from_iter(probes(snapshot, servers, started_at, now));
    // A failed backup has an alert with its cause.
    if captain.backup_error.is_none() {
        alerts.extend(state_backup(snapshot, captain.state_backup_at, now));
    }

    // A network partition or a full disk blocks runs, and has an alert of its own.
    if captain.blocked_reason.is_none() {
        let stalled = snapshot
            .runs
            .values()
            .filter(|run| is_stalled(snapshot, run, now));
        alerts.extend(stalled.map(|run| stalled_run(run, now)));
    }
    alerts
}

/// Reports the servers and API servers that the captain has not tried to probe for too long.
///
/// This is one alert for the fleet, because the alerts of a target that the current captain has not
/// observed are not sent as notifications.
fn probes(
    snapshot: &Snapshot,
    servers: &[ServerRow],
    started_at: Timestamp,
    now: Timestamp,
) -> Option<Alert> {
    let limit = PROBE_OVERDUE.max(snapshot.fleet.sample_interval() * 10);
    let is_old = |at: Timestamp| limit < now.duration_since(at);
    // Give the captain time to probe a newly loaded inventory.
    if !is_old(started_at) || !snapshot.inventory.loaded_at.is_some_and(is_old) {
        return None;
    }

    let observed = &snapshot.observed;
    let servers = servers.iter().filter(|row| {
        let status = observed.servers.get(&row.name);
        status
            .and_then(|status| status.last_attempt)
            .is_none_or(is_old)
            && (row.pool.is_some() || snapshot.is_enabled(&row.name))
    });

    let pools = snapshot.fleet.pools.keys().filter(|name| {
        let cluster = observed.pools.get(*name);
        // A pool has no API server until its first run has created one.
        let is_changing = |run: &Run| {
            run.plan().request.pool() == Some(name) && (run.is_open() || !is_old(run.last_event_at))
        };
        cluster
            .and_then(|cluster| cluster.last_seen.max(cluster.last_attempt))
            .is_none_or(is_old)
            && !snapshot.runs.values().any(is_changing)
    });

    let overdue: Vec<_> = servers
        .map(|row| row.name.to_string())
        .chain(pools.map(|name| format!("the API server of {name}")))
        .collect();
    if overdue.is_empty() {
        return None;
    }

    let message = format!(
        "not probed for {} minutes: {}",
        limit.as_mins(),
        list(&overdue, 3)
    );
    let hint = hint!(
        "run {}; if it hangs, {CHECK_CAPTAIN_LOG}",
        suggest!("server check")
    );
    Some(Alert::new(
        AlertTarget::Fleet,
        AlertKind::ProbeOverdue,
        message,
        hint,
    ))
}

/// Reports that the latest state backup, from `backed_up_at`, predates the last finished run of a
/// pool.
pub fn state_backup(
    snapshot: &Snapshot,
    backed_up_at: Option<Timestamp>,
    now: Timestamp,
) -> Option<Alert> {
    let exists = |pool: &Pool| snapshot.fleet.pools.contains_key(&pool.name);
    let last_run = snapshot
        .runs
        .values()
        .filter(|run| !run.is_open() && run.plan().pool.as_ref().is_some_and(exists))
        .map(|run| run.last_event_at)
        .max()?;
    if backed_up_at >= Some(last_run) || now.duration_since(last_run) <= STATE_BACKUP_OVERDUE {
        return None;
    }

    // The backup is stored on pool members, so it needs a pool that is running.
    let mut pools = snapshot.fleet.pools.values();
    if !pools.any(|pool| !pool.members.is_empty() && !snapshot.fleet.is_shut_down(pool)) {
        return None;
    }

    let message = "no state backup since the last run ended";
    let hint = "check `pooldeck server list`: a backup needs a reachable, claimed pool member";
    Some(Alert::new(
        AlertTarget::Fleet,
        AlertKind::StateBackup,
        message,
        hint,
    ))
}

/// Returns whether an open run makes no progress and has no recorded reason for that.
fn is_stalled(snapshot: &Snapshot, run: &Run, now: Timestamp) -> bool {
    run.is_open()
        && STALE_AFTER < now.duration_since(run.last_event_at)
        && run.paused.is_none()
        && run.waiting.is_empty()
        && run.awaiting_operator.is_empty()
        && snapshot.stop_of(run).is_none()
        && !run
            .progress()
            .any(|(_, progress)| is_active(&progress.state))
}

pub fn stalled_run(run: &Run, now: Timestamp) -> Alert {
    let id = run.id();
    let title = &run.plan().summary.title;
    let minutes = now.duration_since(run.last_event_at).as_mins().max(0);
    let message = format!("{title}: no progress for {minutes} min");
    let hint = hint!(
        "see {}; with a captain running, use {} or {}",
        shell!("pooldeck run show {}", id),
        suggest!("run resume", "{id}"),
        suggest!("run cancel", "{id}")
    );
    Alert::new(AlertTarget::Run(id), AlertKind::Stalled, message, hint).critical()
}
