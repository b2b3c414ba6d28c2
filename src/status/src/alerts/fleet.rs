//! Fleet-wide alerts: emergency stop, inventory errors, signing keys, the store and network partitions.

use pooldeck_model::{
    AutomationMode, hint, hint::Words, host::preflight::expiring_keys, shell, suggest,
};
use pooldeck_planner::plan::format::list;
use pooldeck_state::store::{
    FREE_TO_START, disk::StoreFile, heartbeat::CaptainStatus, record::InventoryRecord,
    snapshot::Snapshot,
};

use super::{Alert, AlertKind, AlertTarget::Fleet};
use crate::{Health, ServerRow, failover, format::first_line};

const MB: u64 = 1_000_000;

/// Warns well before [`FREE_TO_START`] blocks new runs.
const LOW_DISK_BYTES: u64 = 1_000 * MB;

/// SQLite checkpoints at about 4 MB, so a WAL this large means that a reader blocks checkpoints.
const MAX_WAL_BYTES: u64 = 64 * MB;

pub(super) fn detect(snapshot: &Snapshot, servers: &[ServerRow]) -> Vec<Alert> {
    let mut alerts = Vec::new();
    if let Some(stop) = &snapshot.stop {
        let message = format!("stopped by {}: {}", stop.by, stop.effect());
        let hint = hint!("clear it with {}", suggest!("resume"));
        let alert = Alert::new(Fleet, AlertKind::Stopped, message, hint);
        alerts.push(alert.with_health(Health::Maintenance).since(Some(stop.at)));
    }

    // An invalid inventory puts auto-heal on hold, which is critical if a pool relies on it.
    if let Some(alert) = invalid_inventory(&snapshot.inventory.errors) {
        let heals = snapshot
            .fleet
            .pools
            .values()
            .any(|pool| pool.settings.automation.auto_heal == AutomationMode::Auto);
        alerts.push(if heals { alert.critical() } else { alert });
    }
    alerts.extend(kept_disabled(&snapshot.inventory));
    if let Some(key) = expiring_keys(&snapshot.fleet, &snapshot.observed).first() {
        alerts.push(Alert::new(
            Fleet,
            AlertKind::SigningKey,
            &key.message,
            &key.remedy,
        ));
    }

    alerts.extend(lost_notifications(snapshot));
    alerts.extend(lost_store(snapshot));

    if let Some(captain) = &snapshot.captain {
        alerts.extend(captain_problems(snapshot, captain));
        alerts.extend(partition(captain, servers));
    }
    alerts
}

/// Reports the problems with failover, background jobs and the store in the captain's last heartbeat.
fn captain_problems(snapshot: &Snapshot, captain: &CaptainStatus) -> Vec<Alert> {
    let mut alerts = Vec::new();
    if let Some(running) = &captain.captains {
        alerts.extend(failover::alert(snapshot, running, &captain.store_members));
    }

    if let Some(export) = &captain.audit_export
        && let Some(error) = &export.error
    {
        let message = format!("cannot write the audit log {error}");
        let hint =
            "let the captain's user append to that file; the entries stay in the store until then";
        alerts.push(Alert::new(Fleet, AlertKind::AuditExport, message, hint));
    }
    if let Some(error) = &captain.notification_error {
        let message = format!("notifications are failing: {error}");
        let hint = "run `pooldeck notify test`; undelivered messages are retried";
        alerts.push(Alert::new(Fleet, AlertKind::Notifications, message, hint));
    }
    if let Some(error) = &captain.backup_error {
        let message = format!("state backup failed: {error}");
        let hint = "fix the cause; the backup is retried automatically";
        alerts.push(Alert::new(Fleet, AlertKind::StateBackup, message, hint));
    }

    if let Some(free) = captain.store_free {
        alerts.extend(low_disk(snapshot, free.0));
    }
    alerts.extend(store_files(&captain.store_files));
    alerts
}

pub fn invalid_inventory(errors: &[String]) -> Option<Alert> {
    let error = first_line(errors.first()?);
    let message = format!(
        "invalid inventory, so auto-heal, new runs and power commands are on hold: {error}"
    );
    let hint = "run `pooldeck inventory check`; monitoring and scheduled backups continue with the last valid inventory";
    Some(Alert::new(Fleet, AlertKind::Inventory, message, hint))
}

/// Reports that the fleet had notifications before `recover`, and has none now.
fn lost_notifications(snapshot: &Snapshot) -> Option<Alert> {
    if !snapshot.recovered.as_ref()?.lost_notifications {
        return None;
    }

    let message = "nobody is notified of alerts, because `notifications.yaml` was lost with the previous store";
    let hint = "write that file again next to the store, then run `pooldeck notify test`";
    Some(Alert::new(
        Fleet,
        AlertKind::NotificationsLost,
        message,
        hint,
    ))
}

/// Suggests `recover` if the store has never been used, but enabled servers belong to a fleet.
fn lost_store(snapshot: &Snapshot) -> Option<Alert> {
    let fleet = &snapshot.fleet;
    if !fleet.pools.is_empty() || !snapshot.runs.is_empty() {
        return None;
    }

    let claimed = fleet.servers.keys().filter(|name| {
        let claim = snapshot
            .observed
            .facts(name)
            .and_then(|facts| facts.claim.as_ref());
        snapshot.is_enabled(name) && claim.is_some_and(|claim| !claim.belongs_to(&fleet.id))
    });
    let names = list(claimed, 3);
    if names.is_empty() {
        return None;
    }

    let message = format!("this store is empty, but a fleet has claimed {names}");
    let hint = "if its store was lost, stop the captain and run `pooldeck recover --from-servers`; otherwise check `--store`";
    Some(Alert::new(Fleet, AlertKind::StoreEmpty, message, hint))
}

/// Reports the servers that a takeover would have enabled.
fn kept_disabled(inventory: &InventoryRecord) -> Option<Alert> {
    if inventory.kept_disabled.is_empty() {
        return None;
    }

    let message = format!(
        "kept disabled, because the previous captain's inventory did not enable them: {}",
        list(&inventory.kept_disabled, 3)
    );
    let hint = format!(
        "set `pooldeck_use: false` for them in `{}` on the active captain's host; to use them, enable them again once this alert clears",
        inventory.path
    );
    Some(Alert::new(
        Fleet,
        AlertKind::InventoryOutdated,
        message,
        hint,
    ))
}

/// Reports low space on the store's file system. It is critical once no run can start.
pub fn low_disk(snapshot: &Snapshot, free_bytes: u64) -> Option<Alert> {
    let health = match free_bytes {
        ..FREE_TO_START => Health::Down,
        FREE_TO_START..LOW_DISK_BYTES => Health::Degraded,
        _ => return None,
    };
    let message = format!("only {} MB free at {}", free_bytes / MB, snapshot.location);
    let hint = format!("free disk space; runs need {} MB", FREE_TO_START / MB);
    Some(Alert::new(Fleet, AlertKind::StoreFull, message, hint).with_health(health))
}

/// Reports files that are world-accessible, and the largest write-ahead log if it is too large.
pub fn store_files(files: &[StoreFile]) -> Vec<Alert> {
    let mut alerts = Vec::new();

    let exposed: Vec<_> = files
        .iter()
        .filter(|file| file.is_world_accessible())
        .collect();
    if let Some(file) = exposed.first() {
        let path = file.path.display();
        let message = format!("`{path}` is accessible to all users (mode {:o})", file.mode);
        let paths = Words::new(exposed.iter().map(|file| file.path.display()));
        let hint = format!(
            "run {} and find out who changed the mode",
            shell!("chmod o-rwx {}", paths)
        );
        alerts.push(Alert::new(
            Fleet,
            AlertKind::StorePermissions,
            message,
            hint,
        ));
    }

    let large = files
        .iter()
        .filter(|file| file.is_wal() && MAX_WAL_BYTES < file.bytes);
    if let Some(file) = large.max_by_key(|file| file.bytes) {
        let path = file.path.display();
        let megabytes = file.bytes / MB;
        let message = format!("WAL `{path}` is {megabytes} MB: a reader blocks checkpoints");
        let hint = format!(
            "find the process with {} and restart it",
            shell!("fuser {}", path)
        );
        alerts.push(Alert::new(Fleet, AlertKind::LargeWal, message, hint));
    }
    alerts
}

/// Reports a suspected partition once, instead of once per unreachable server.
fn partition(captain: &CaptainStatus, servers: &[ServerRow]) -> Option<Alert> {
    captain.partition.as_ref()?;

    let gateway = captain.gateway.as_ref();
    let gateway_down =
        gateway.and_then(|gateway| Some((gateway.address, gateway.unreachable_since()?)));
    let affected = servers.iter().filter(|row| row.partitioned);

    let message = match (affected.clone().count(), gateway_down) {
        (0, Some((address, _))) => format!("the captain's gateway {address} is unreachable"),
        (count, _) => format!("{count} of {} servers are unreachable", servers.len()),
    };
    let gateway = gateway_down.map_or_else(String::new, |(address, _)| {
        format!(", gateway {address} first")
    });
    // A power failure looks the same, and this alert hides those of the servers that are off.
    let hint = hint!(
        "check the captain's network{gateway}; runs are suspended; after a power failure, run {}",
        suggest!("fleet start")
    );

    let since = affected
        .filter_map(|row| row.since)
        .chain(gateway_down.map(|(_, since)| since))
        .min();
    Some(
        Alert::new(Fleet, AlertKind::Partition, message, hint)
            .critical()
            .since(since),
    )
}

#[cfg(test)]
mod tests {
    use pooldeck_model::Bytes;
    use pooldeck_state::store::memory::MemoryStore;

    use super::*;

    #[test]
    fn low_disk_space_warns_before_it_is_critical() {
        let mut snapshot = Snapshot::read(&MemoryStore::new().unwrap()).unwrap();
        let mut health = |megabytes: u64| {
            snapshot.captain = Some(CaptainStatus {
                store_free: Some(Bytes(megabytes * MB)),
                ..CaptainStatus::default()
            });
            detect(&snapshot, &[]).first().map(|alert| alert.health)
        };
        assert_eq!(health(1_500), None);
        assert_eq!(health(900), Some(Health::Degraded));
        assert_eq!(health(150), Some(Health::Down));
    }
}
