//! The checks of `pooldeck doctor`: is pooldeck itself healthy, and does the store match reality?
//!
//! Findings are ordinary [`Alert`]s. Servers and pools that a run is changing are skipped.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::{SignedDuration, Timestamp};

use super::{
    Alert, AlertKind,
    AlertTarget::{self, Fleet},
    Area, FleetStatus, HEARTBEAT_TIMEOUT, ServerCondition,
    alerts::fleet::{invalid_inventory, low_disk},
    runs::is_active,
};
use crate::{
    model::{ConnectErrorKind, Diagnostic, Facts, Pool, RunId, ServerName},
    run::{Run, STALE_AFTER},
    store::{LEASE_TTL, disk::StoreFile, heartbeat::StateBackupStatus, snapshot::Snapshot},
};

/// SQLite checkpoints at about 4 MB, so a WAL this large means that a reader blocks checkpoints.
const MAX_WAL_BYTES: u64 = 64_000_000;
/// Allows for connection timeouts and for queueing in a large fleet.
const PROBE_OVERDUE: SignedDuration = SignedDuration::from_mins(5);
/// A state backup normally follows within a minute of a run and is retried every 30 s.
const STATE_BACKUP_OVERDUE: SignedDuration = SignedDuration::from_mins(15);
/// Upper bound for a Node deletion to reach the store through the cluster watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// A run's last transient units are normally removed within seconds of its end.
const UNIT_CLEANUP_DELAY: SignedDuration = SignedDuration::from_mins(1);
/// Harmless to certificates and leases, but enough to confuse log comparison.
const WARN_SKEW_SECONDS: f64 = 5.0;
/// Beyond this, a server outside a pool is already shown as ineligible.
const INELIGIBLE_SKEW_SECONDS: f64 = 30.0;

const CHECK_CAPTAIN_LOG: &str =
    "check `journalctl -u pooldeck` or captain.log next to the store, then restart the captain";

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
    let mut found = store_files(local);
    found.extend(local.free_bytes.and_then(|free| low_disk(snapshot, free)));
    found.extend(invalid_inventory(&local.inventory_errors));
    if let Some(alert) = captain(snapshot, now) {
        // Overdue probes and backups would only be symptoms of this.
        found.push(alert);
    } else {
        found.extend(overdue_probes(status, now));
        found.extend(overdue_state_backup(snapshot, local, now));
    }
    found.extend(never_probed(snapshot));
    found.extend(
        status
            .open_runs()
            .filter_map(|run| stalled_run(snapshot, run, now)),
    );
    for pool in snapshot.fleet.pools.values() {
        found.extend(unmanaged_nodes(snapshot, pool));
    }
    found.extend(snapshot.fleet.duplicates.iter().map(duplicate_host));
    let settled = settled_facts(snapshot, now);
    for &(name, facts) in &settled {
        found.extend(claim_mismatch(status, name, facts));
        found.extend(newer_epoch(snapshot, name, facts));
        found.extend(leftover_config(snapshot, name, facts));
    }
    found.extend(clock_skew(snapshot, &settled));
    for (name, observed) in &snapshot.observed.servers {
        if let (None, Some(facts), Some(at)) = (&observed.error, &observed.facts, observed.facts_at)
        {
            let units = facts.units.iter();
            found.extend(units.filter_map(|unit| orphaned_unit(snapshot, name, unit, at)));
        }
    }
    // Where both report an alert, use the status's copy, which may be acknowledged.
    found.retain(|alert| status.alert(&alert.id).is_none());
    found.extend(status.alerts.iter().filter(|it| is_finding(it)).cloned());
    found.sort_by_cached_key(|it| (Reverse(it.severity()), it.kind.area(), it.target.clone()));
    found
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

/// Excludes routine outages and capacity warnings, which `pooldeck alert list` covers.
fn is_finding(alert: &Alert) -> bool {
    use ConnectErrorKind::{HostKeyChanged, HostKeyUnknown, MachineIdMismatch};
    use ServerCondition::{ConnectFailed, NeedsCleanup, NodeMissing, NotListed};

    alert.acknowledged.is_none()
        && match &alert.kind {
            AlertKind::Quorum
            | AlertKind::Server(
                NodeMissing
                | NotListed
                | NeedsCleanup
                | ConnectFailed(HostKeyUnknown | HostKeyChanged | MachineIdMismatch),
            ) => true,
            kind => !matches!(kind.area(), Area::Pools | Area::Servers),
        }
}

fn on_server(name: &ServerName, kind: AlertKind, message: String, hint: &str) -> Alert {
    Alert::new(AlertTarget::Server(name.clone()), kind, message, hint)
}

fn is_managed(snapshot: &Snapshot, name: &ServerName) -> bool {
    snapshot.is_enabled(name) || snapshot.fleet.pool_of(name).is_some()
}

fn store_files(local: &LocalChecks) -> Vec<Alert> {
    let mut found = Vec::new();
    for error in &local.integrity_errors {
        let message = format!("store integrity check failed: {error}");
        let hint = "stop the captain, move the store and its `-wal` and `-shm` files away, \
                    then run `pooldeck recover --from-servers`";
        found.push(Alert::new(Fleet, AlertKind::StoreCorrupt, message, hint).critical());
    }
    for file in &local.files {
        let path = file.path.display();
        if file.is_world_accessible() {
            let message = format!("`{path}` is accessible to all users (mode {:o})", file.mode);
            let hint = format!("run `chmod o-rwx {path}` and find out who changed the mode");
            found.push(Alert::new(
                Fleet,
                AlertKind::StorePermissions,
                message,
                hint,
            ));
        }
        if file.is_wal() && MAX_WAL_BYTES < file.bytes {
            let megabytes = file.bytes / 1_000_000;
            let message = format!("WAL `{path}` is {megabytes} MB: a reader blocks checkpoints");
            let hint = format!("find the process with `fuser {path}` and restart it");
            found.push(Alert::new(Fleet, AlertKind::LargeWal, message, hint));
        }
    }
    found
}

fn captain(snapshot: &Snapshot, now: Timestamp) -> Option<Alert> {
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

fn overdue_probes(status: &FleetStatus, now: Timestamp) -> Vec<Alert> {
    let snapshot = &status.snapshot;
    let limit = PROBE_OVERDUE.max(snapshot.fleet.stale_after());
    let is_old = |at: Timestamp| limit < now.duration_since(at);
    let mut found = Vec::new();
    // Give the captain time to probe a newly loaded inventory.
    if !snapshot.inventory.loaded_at.is_some_and(is_old) {
        return found;
    }
    let minutes = limit.as_mins();
    let mut overdue = snapshot.fleet.servers.keys().filter(|name| {
        let observed = snapshot.observed.servers.get(*name);
        is_managed(snapshot, name) && observed.and_then(|it| it.last_attempt).is_none_or(is_old)
    });
    if let Some(name) = overdue.next() {
        let message = match overdue.count() {
            0 => format!("not probed for {minutes} minutes"),
            more => format!("not probed for {minutes} minutes, along with {more} more"),
        };
        let hint = format!("run `pooldeck server check {name}`; if it hangs, {CHECK_CAPTAIN_LOG}");
        found.push(on_server(name, AlertKind::ProbeOverdue, message, &hint));
    }
    for name in snapshot.fleet.pools.keys() {
        let cluster = snapshot.observed.pools.get(name);
        let polled_at = cluster.and_then(|it| it.last_seen.max(it.last_attempt));
        if status.open_run_of(name).is_none() && polled_at.is_none_or(is_old) {
            let message = format!("API server not polled for {minutes} minutes");
            let (target, kind) = (AlertTarget::Pool(name.clone()), AlertKind::ProbeOverdue);
            found.push(Alert::new(target, kind, message, CHECK_CAPTAIN_LOG));
        }
    }
    found
}

/// Without any probe results, every server check would pass vacuously.
fn never_probed(snapshot: &Snapshot) -> Option<Alert> {
    let mut observed = snapshot.observed.servers.values();
    (observed.all(|it| it.last_seen.is_none()) && !snapshot.fleet.servers.is_empty()).then(|| {
        let message = "no server has been probed successfully";
        let hint = "run `pooldeck server check` to see the connection errors";
        Alert::new(Fleet, AlertKind::ProbeOverdue, message, hint)
    })
}

fn overdue_state_backup(snapshot: &Snapshot, local: &LocalChecks, now: Timestamp) -> Option<Alert> {
    let finished = snapshot.runs.values().filter(|run| !run.is_open());
    let last_run = finished.map(|run| run.last_event_at).max()?;
    let mut pools = snapshot.fleet.pools.values();
    let overdue = pools.any(|pool| !pool.members.is_empty())
        && local.backups.as_ref().is_none_or(|it| it.at < last_run)
        && STATE_BACKUP_OVERDUE < now.duration_since(last_run);
    overdue.then(|| {
        let message = "no state backup since the last run ended";
        let hint = "check `pooldeck server list`: a backup needs a reachable, claimed pool member";
        Alert::new(Fleet, AlertKind::StateBackup, message, hint)
    })
}

/// Reports an open run that makes no progress and has not recorded a reason.
fn stalled_run(snapshot: &Snapshot, run: &Run, now: Timestamp) -> Option<Alert> {
    let no_captain = snapshot.lease.as_ref().is_none_or(|it| it.age > LEASE_TTL);
    let idle_for = now.duration_since(run.last_event_at);
    let idle = !run.progress().any(|(_, it)| is_active(&it.state))
        && run.waiting.is_empty()
        && run.awaiting_operator.is_empty()
        && STALE_AFTER < idle_for;
    (run.paused.is_none() && (no_captain || idle)).then(|| {
        let (id, title) = (run.id(), &run.plan().summary.title);
        let message = format!("{title}: no progress for {} min", idle_for.as_mins().max(0));
        let hint = format!(
            "see `pooldeck run show {id}`; with a captain running, \
             use `pooldeck run resume {id}` or `pooldeck run cancel {id}`"
        );
        Alert::new(AlertTarget::Run(id), AlertKind::Stalled, message, hint).critical()
    })
}

fn unmanaged_nodes(snapshot: &Snapshot, pool: &Pool) -> Vec<Alert> {
    let name = &pool.name;
    let mut runs = snapshot
        .runs
        .values()
        .filter(|run| run.plan().pool.as_ref().is_some_and(|it| it.name == *name));
    let cluster = snapshot.observed.pools.get(name).filter(|cluster| {
        cluster.error.is_none()
            && cluster.last_seen.is_some_and(|at| {
                runs.all(|run| !run.is_open() && WATCH_DELAY < at.duration_since(run.last_event_at))
            })
    });
    // The captain deletes the Node of a server that is pending cleanup.
    let is_known = |node: &str| {
        let cleanup = snapshot.fleet.pending_cleanups.get(node);
        pool.members.contains_key(node) || cleanup.is_some_and(|it| it.pool == *name)
    };
    let nodes = cluster.into_iter().flat_map(|cluster| cluster.nodes.keys());
    nodes
        .filter(|node| !is_known(node))
        .map(|node| {
            let message = format!("node `{node}` is in the cluster but is not a pool member");
            let hint = format!(
                "find out who joined it; to remove it, run `kubectl drain {node}` and \
                 `kubectl delete node {node}`"
            );
            let target = AlertTarget::Pool(name.clone());
            Alert::new(target, AlertKind::UnmanagedNode, message, hint).critical()
        })
        .collect()
}

fn duplicate_host((name, original): (&ServerName, &ServerName)) -> Alert {
    let message = format!("has the same machine ID as {original} and is ignored");
    let hint = format!(
        "remove one of them from the inventory; for a cloned machine, regenerate \
         /etc/machine-id and run `pooldeck server forget {name}`"
    );
    on_server(name, AlertKind::DuplicateHost, message, &hint)
}

/// Returns the facts of idle, reachable servers that were probed after their last run.
fn settled_facts(snapshot: &Snapshot, now: Timestamp) -> Vec<(&ServerName, &Facts)> {
    let fleet = &snapshot.fleet;
    let mut changed_at: BTreeMap<_, _> = fleet.released_at.iter().collect();
    for run in snapshot.runs.values() {
        for name in run.plan().targets() {
            let at = changed_at.entry(name).or_insert(&run.last_event_at);
            *at = (*at).max(&run.last_event_at);
        }
    }
    let idle = fleet
        .servers
        .keys()
        .filter(|name| !fleet.busy.contains_key(*name));
    idle.filter_map(|name| {
        let observed = snapshot.observed.servers.get(name)?;
        let probed_at = observed.facts_at.filter(|_| observed.error.is_none())?;
        // A change dated in the future predates a clock correction and must not hide the server.
        let is_current = changed_at
            .get(name)
            .is_none_or(|&&at| at < probed_at || now < at);
        is_current.then_some((name, observed.facts.as_ref()?))
    })
    .collect()
}

/// Compares the claim file on a server with its pool membership in the store.
fn claim_mismatch(status: &FleetStatus, name: &ServerName, facts: &Facts) -> Option<Alert> {
    let fleet = &status.snapshot.fleet;
    let needs_cleanup = fleet.pending_cleanups.contains_key(name)
        || status.server(name)?.condition == ServerCondition::NeedsCleanup;
    let (message, hint) = match (&facts.claim, fleet.pool_of(name).map(|pool| &pool.name)) {
        (Some(claim), None) if claim.belongs_to(&fleet.id) && !needs_cleanup => (
            format!(
                "claimed for pool {} by run {}, but the store has no such member",
                claim.pool, claim.run
            ),
            "make sure that no other copy of the store is in use, then enable and clean the server",
        ),
        (None, Some(pool)) => (
            format!("member of pool {pool} without a claim, so another fleet could take it"),
            "find out why /var/lib/pooldeck/claim is missing, then remove the server from its pool",
        ),
        (Some(claim), Some(pool)) if !claim.belongs_to(&fleet.id) => (
            format!("member of pool {pool}, but {}", claim.describe()),
            "contact that fleet's operator; its claim blocks all changes to the server",
        ),
        (Some(claim), Some(pool)) if claim.pool != pool.as_str() => (
            format!("member of pool {pool}, but claimed for pool {}", claim.pool),
            "another copy of the store may be in use; /var/lib/pooldeck/claim names its captain",
        ),
        _ => return None,
    };
    Some(on_server(name, AlertKind::ClaimMismatch, message, hint).critical())
}

fn newer_epoch(snapshot: &Snapshot, name: &ServerName, facts: &Facts) -> Option<Alert> {
    let claim = facts.claim.as_ref()?;
    let epoch = snapshot.lease.as_ref().map_or(0, |lease| lease.epoch.0);
    (claim.belongs_to(&snapshot.fleet.id) && epoch < claim.epoch).then(|| {
        let message = format!(
            "claim has epoch {}, but the store is at {epoch}",
            claim.epoch
        );
        let hint = "this store is an outdated copy; find the current one before starting any run";
        on_server(name, AlertKind::ClaimMismatch, message, hint).critical()
    })
}

fn leftover_config(snapshot: &Snapshot, name: &ServerName, facts: &Facts) -> Option<Alert> {
    let fleet = &snapshot.fleet;
    let released = fleet.pool_of(name).is_none()
        && !fleet.pending_cleanups.contains_key(name)
        && facts.claim.is_none();
    (released && !facts.marks.is_empty()).then(|| {
        let message = format!("leftover pool configuration: {}", facts.marks.join(", "));
        let hint = "remove the entries marked `pooldeck` from /etc/hosts, /etc/fstab, \
                    /etc/containerd and /etc/systemd/system";
        on_server(name, AlertKind::LeftoverConfig, message, hint)
    })
}

fn clock_skew(snapshot: &Snapshot, servers: &[(&ServerName, &Facts)]) -> Vec<Alert> {
    let managed = servers
        .iter()
        .filter(|(name, _)| is_managed(snapshot, name));
    let skewed = managed
        .clone()
        .map(|&(name, facts)| (name, facts.clock_ahead))
        .filter(|(_, skew)| WARN_SKEW_SECONDS < skew.abs());
    let (count, total) = (skewed.clone().count(), managed.count());
    // If most servers disagree with the captain, the captain's clock is the wrong one.
    if 2 < count && total < count * 2 {
        let message = format!("the captain's clock differs from {count} of {total} servers");
        let hint = "check `timedatectl` on the captain's host";
        return vec![Alert::new(Fleet, AlertKind::CaptainClock, message, hint).critical()];
    }
    skewed
        .filter(|(name, skew)| {
            snapshot.fleet.pool_of(name).is_some() || skew.abs() <= INELIGIBLE_SKEW_SECONDS
        })
        .map(|(name, skew)| {
            let direction = if skew > 0.0 { "ahead" } else { "behind" };
            let message = format!("clock is {:.0} s {direction}", skew.abs());
            let hint = "enable NTP with chrony or systemd-timesyncd";
            on_server(name, AlertKind::ClockSkew, message, hint)
        })
        .collect()
}

/// Reports a step unit that belongs to no open run. `line` is the probe's `UNIT ACTIVE/SUB`.
fn orphaned_unit(
    snapshot: &Snapshot,
    name: &ServerName,
    line: &str,
    probed_at: Timestamp,
) -> Option<Alert> {
    let (unit, state) = line.split_once(' ').unwrap_or((line, "unknown"));
    let (fleet, id) = parse_step_unit(unit)?;
    let owner = if fleet == snapshot.fleet.id.0 {
        let is_recent =
            |run: &Run| probed_at.duration_since(run.last_event_at) < UNIT_CLEANUP_DELAY;
        match snapshot.runs.get(&id) {
            None => format!("unknown run {id}"),
            Some(run) if run.is_open() || is_recent(run) => return None,
            Some(_) => format!("finished run {id}"),
        }
    } else {
        // Another fleet's units matter only on members of this fleet's pools.
        snapshot.fleet.pool_of(name)?;
        format!("fleet {fleet}")
    };
    let message = format!("orphaned unit {unit} ({state}) from {owner}");
    let hint = format!("check `systemctl status {unit}`, then run `systemctl stop {unit}`");
    let alert = on_server(name, AlertKind::OrphanedUnit, message, &hint);
    Some(if state.ends_with("/running") {
        alert.critical()
    } else {
        alert
    })
}

/// Extracts the fleet and run from `pooldeck-FLEET-RUN-STEP-ATTEMPT-VERB.service`.
fn parse_step_unit(unit: &str) -> Option<(&str, RunId)> {
    let parts: Vec<&str> = unit.strip_prefix("pooldeck-")?.rsplitn(5, '-').collect();
    let [_verb, attempt, step, run, fleet] = parts[..] else {
        return None;
    };
    match [attempt, step, run].map(str::parse::<u64>) {
        [Ok(_), Ok(_), Ok(run)] => Some((fleet, RunId(run))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_step_units_are_parsed() {
        assert_eq!(
            parse_step_unit("pooldeck-91c2-12-7-1-apply.service"),
            Some(("91c2", RunId(12)))
        );
        for other in [
            "pooldeck-wall.service",
            "pooldeck-91c2-copy-812.service",
            "pooldeck-91c2-fence-5.service",
            "ssh.service",
        ] {
            assert_eq!(parse_step_unit(other), None, "{other}");
        }
    }
}
