//! Alerts for work that a running captain should have done: probes, state backups and run steps.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Pool, hint, suggest};
use pooldeck_planner::plan::format::list;

use super::{Alert, AlertKind, AlertTarget};
use crate::{
    run::{Run, STALE_AFTER},
    status::{HEARTBEAT_TIMEOUT, ServerRow, runs::is_active},
    store::{heartbeat::CaptainStatus, snapshot::Snapshot},
};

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
    let is_running = |it: &&CaptainStatus| now.duration_since(it.at).abs() <= HEARTBEAT_TIMEOUT;
    let Some(captain) = snapshot.captain.as_ref().filter(is_running) else {
        return Vec::new();
    };
    let Some(started_at) = captain
        .started_at
        .filter(|at| STARTUP_GRACE < now.duration_since(*at))
    else {
        return Vec::new();
    };
    let mut alerts = Vec::from_iter(probes(snapshot, servers, started_at, now));
    // A failed backup has an alert with its cause.
    if captain.backup_error.is_none() {
        alerts.extend(state_backup(snapshot, captain.state_backup_at, now));
    }
    // So have a network partition and a full disk.
    if captain.blocked_reason.is_none() {
        let stalled = snapshot
            .runs
            .values()
            .filter(|run| is_stalled(snapshot, run, now));
        alerts.extend(stalled.map(|run| stalled_run(run, now)));
    }
    alerts
}

/// Raises one alert for the fleet, because the alerts of a target that the current captain has not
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
        status.and_then(|it| it.last_attempt).is_none_or(is_old)
            && (row.pool.is_some() || snapshot.is_enabled(&row.name))
    });
    let pools = snapshot.fleet.pools.keys().filter(|name| {
        let cluster = observed.pools.get(*name);
        // A pool has no API server until its first run has created one.
        let is_changing = |run: &Run| {
            run.plan().request.pool() == Some(name) && (run.is_open() || !is_old(run.last_event_at))
        };
        cluster
            .and_then(|it| it.last_seen.max(it.last_attempt))
            .is_none_or(is_old)
            && !snapshot.runs.values().any(is_changing)
    });
    let overdue: Vec<_> = servers
        .map(|row| row.name.to_string())
        .chain(pools.map(|name| format!("the API server of {name}")))
        .collect();
    (!overdue.is_empty()).then(|| {
        let message = format!(
            "not probed for {} minutes: {}",
            limit.as_mins(),
            list(&overdue, 3)
        );
        let hint = hint!(
            "run {}; if it hangs, {CHECK_CAPTAIN_LOG}",
            suggest!("server check")
        );
        Alert::new(AlertTarget::Fleet, AlertKind::ProbeOverdue, message, hint)
    })
}

/// Reports that the latest state backup, from `backed_up_at`, predates the last finished run of a
/// pool.
pub fn state_backup(
    snapshot: &Snapshot,
    backed_up_at: Option<Timestamp>,
    now: Timestamp,
) -> Option<Alert> {
    let exists = |pool: &Pool| snapshot.fleet.pools.contains_key(&pool.name);
    let runs = snapshot.runs.values();
    let finished =
        runs.filter(|run| !run.is_open() && run.plan().pool.as_ref().is_some_and(exists));
    let last_run = finished.map(|run| run.last_event_at).max()?;
    let mut pools = snapshot.fleet.pools.values();
    let overdue = pools.any(|pool| !pool.members.is_empty() && !snapshot.fleet.is_shut_down(pool))
        && backed_up_at < Some(last_run)
        && STATE_BACKUP_OVERDUE < now.duration_since(last_run);
    overdue.then(|| {
        let message = "no state backup since the last run ended";
        let hint = "check `pooldeck server list`: a backup needs a reachable, claimed pool member";
        Alert::new(AlertTarget::Fleet, AlertKind::StateBackup, message, hint)
    })
}

/// Returns whether an open run makes no progress and has no recorded reason for that.
fn is_stalled(snapshot: &Snapshot, run: &Run, now: Timestamp) -> bool {
    run.is_open()
        && STALE_AFTER < now.duration_since(run.last_event_at)
        && run.paused.is_none()
        && run.waiting.is_empty()
        && run.awaiting_operator.is_empty()
        && snapshot.stop_of(run).is_none()
        && !run.progress().any(|(_, it)| is_active(&it.state))
}

pub fn stalled_run(run: &Run, now: Timestamp) -> Alert {
    let (id, title) = (run.id(), &run.plan().summary.title);
    let minutes = now.duration_since(run.last_event_at).as_mins().max(0);
    let message = format!("{title}: no progress for {minutes} min");
    let hint = hint!(
        "see `pooldeck run show {id}`; with a captain running, use {} or {}",
        suggest!("run resume", "{id}"),
        suggest!("run cancel", "{id}")
    );
    Alert::new(AlertTarget::Run(id), AlertKind::Stalled, message, hint).critical()
}
