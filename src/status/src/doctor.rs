//! The checks of `pooldeck doctor`: is pooldeck itself healthy, and does the store match reality?
//!
//! Findings are ordinary [`Alert`]s. They include every unacknowledged alert of the fleet's status;
//! this module adds those that must work without a captain.

use std::cmp::Reverse;

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, hint, suggest};
use pooldeck_state::store::{
    LEASE_TTL, disk::StoreFile, heartbeat::StateBackupStatus, snapshot::Snapshot,
};

use super::{
    Alert, AlertKind,
    AlertTarget::Fleet,
    FleetStatus, HEARTBEAT_TIMEOUT,
    alerts::{
        fleet::{invalid_inventory, low_disk, store_files},
        overdue::{self, CHECK_CAPTAIN_LOG},
    },
};

/// Results that the caller gathers on the local machine, because a snapshot does not hold them.
#[derive(Debug, Clone, Default)]
pub struct LocalChecks {
    /// Output of the store's integrity check; empty if it passed.
    pub integrity_errors: Vec<String>,
    pub files: Vec<StoreFile>,
    /// Free space on the store's file system.
    pub free_bytes: Option<u64>,
    /// The latest copies of the store on pool members.
    pub backups: Option<StateBackupStatus>,
    /// Errors in the inventory files as they are on disk now.
    pub inventory_errors: Vec<String>,
}

/// Runs every check and returns the findings, most severe first.
pub fn findings(status: &FleetStatus, local: &LocalChecks, now: Timestamp) -> Vec<Alert> {
    let snapshot = &status.snapshot;
    let mut found = store_files(&local.files);
    found.extend(
        local
            .integrity_errors
            .iter()
            .map(|error| store_corrupt(error)),
    );
    found.extend(local.free_bytes.and_then(|free| low_disk(snapshot, free)));
    found.extend(invalid_inventory(&local.inventory_errors));

    if let Some(alert) = captain_problem(snapshot, now) {
        // An overdue backup would only be a symptom of this.
        found.push(alert);
    } else {
        let backed_up_at = local.backups.as_ref().map(|backup| backup.at);
        found.extend(overdue::state_backup(snapshot, backed_up_at, now));
    }
    found.extend(never_probed(snapshot));

    // Without a captain, no run makes progress.
    if snapshot
        .lease
        .as_ref()
        .is_none_or(|lease| lease.age > LEASE_TTL)
    {
        let abandoned = status.open_runs().filter(|run| run.paused.is_none());
        found.extend(abandoned.map(|run| overdue::stalled_run(run, now)));
    }

    // Where both report an alert, use the status's copy, which may be acknowledged.
    found.retain(|alert| status.alert(&alert.id).is_none());
    for alert in &status.alerts {
        if alert.acknowledged.is_none() && !is_fixed(alert, &local.files) {
            found.push(alert.clone());
        }
    }

    found.sort_by_cached_key(|alert| {
        (
            Reverse(alert.severity()),
            alert.kind.area(),
            alert.target.clone(),
        )
    });
    found
}

/// Returns whether `alert` is about the store's files, and `files` no longer have that problem.
///
/// The last heartbeat of a stopped captain may describe files that have since been fixed.
fn is_fixed(alert: &Alert, files: &[StoreFile]) -> bool {
    let is_about_files = matches!(
        alert.kind,
        AlertKind::StorePermissions | AlertKind::LargeWal
    );
    if !is_about_files || files.is_empty() {
        return false;
    }
    store_files(files)
        .iter()
        .all(|current| current.kind != alert.kind)
}

/// Returns the finding for a store that cannot be opened or read.
pub fn unreadable(error: &Diagnostic) -> Alert {
    let hint = error
        .hint
        .as_deref()
        .unwrap_or("check the store file and its permissions");
    Alert::new(Fleet, AlertKind::StoreUnreadable, error.summary(), hint).critical()
}

/// Returns the finding for a host that lacks the observations that the other checks need.
pub fn not_observed(error: &Diagnostic) -> Alert {
    let hint = "run `pooldeck doctor` on the active captain's host to check servers and pools";
    Alert::new(Fleet, AlertKind::Failover, error.summary(), hint)
}

fn store_corrupt(error: &str) -> Alert {
    let message = format!("store integrity check failed: {error}");
    let hint = "stop the captain, move the store and its `-wal` and `-shm` files away, \
                then run `pooldeck recover --from-servers`";
    Alert::new(Fleet, AlertKind::StoreCorrupt, message, hint).critical()
}

/// Reports that no captain holds the lease, or that the holder's heartbeat is missing, old or in
/// the future.
fn captain_problem(snapshot: &Snapshot, now: Timestamp) -> Option<Alert> {
    let critical = |kind, message, hint| Some(Alert::new(Fleet, kind, message, hint).critical());

    let lease = snapshot.lease.as_ref();
    let Some(lease) = lease.filter(|lease| lease.age <= LEASE_TTL) else {
        let last = lease
            .filter(|lease| !lease.holder.is_empty())
            .map_or_else(String::new, |lease| format!(" (last: {})", lease.holder));
        let message = format!("no captain holds the lease{last}");
        let hint = "run `pooldeck captain` or `systemctl start pooldeck`";
        return critical(AlertKind::NoCaptain, message, hint);
    };

    let holder = &lease.holder;
    let Some(heartbeat) = &snapshot.captain else {
        let message = format!("{holder} holds the lease but has never sent a heartbeat");
        return critical(AlertKind::NoCaptain, message, CHECK_CAPTAIN_LOG);
    };

    let age = now.duration_since(heartbeat.at);
    let seconds = age.abs().as_secs();
    if age > HEARTBEAT_TIMEOUT {
        let message = format!("{holder} holds the lease but has sent no heartbeat for {seconds} s");
        critical(AlertKind::NoCaptain, message, CHECK_CAPTAIN_LOG)
    } else if age < -HEARTBEAT_TIMEOUT {
        let message = format!("the captain's last heartbeat is {seconds} s ahead of this clock");
        let hint = "correct the clock with `timedatectl`; ages are unreliable until then";
        critical(AlertKind::CaptainClock, message, hint)
    } else {
        None
    }
}

/// Reports that there are no probe results, because every server check would then pass vacuously.
fn never_probed(snapshot: &Snapshot) -> Option<Alert> {
    let mut observed = snapshot.observed.servers.values();
    if snapshot.fleet.servers.is_empty() || observed.any(|status| status.last_seen.is_some()) {
        return None;
    }

    let message = "no server has been probed successfully";
    let hint = hint!(
        "run {} to see the connection errors",
        suggest!("server check")
    );
    Some(Alert::new(Fleet, AlertKind::ProbeOverdue, message, hint))
}
