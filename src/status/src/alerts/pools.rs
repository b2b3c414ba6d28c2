//! Pool alerts: API availability, quorum, capacity, patching and backups.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, BackupStatus, Bytes, Capacity, ClusterStatus, Hint, NodeStatus, Pool, Role,
    ServerStatus, SizeChange,
    health::{Explanation, FaultKind, PoolHealth},
    hint,
    host::preflight::pool_keys,
    pool::{gate::Gate, target::Target},
    shell, suggest,
    usage::Utilization,
};
use pooldeck_planner::{
    ops::{Request, Resize},
    plan::{format::list, pods::PendingCauses, procedures::control_planes},
};
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{PoolRow, PoolState, backups, downtime, format};

/// A new pool is assumed to be in setup, with nothing worth backing up, for this long.
const FIRST_BACKUP_DUE: SignedDuration = SignedDuration::from_hours(24);

const MAX_BACKUP_AGE: SignedDuration = SignedDuration::from_hours(24 * 7);

/// Usage above both this share of allocatable memory and the requests tends to end in evictions.
const MEMORY_OVERUSE_PERCENT: u64 = 85;

/// Tolerates a small shortfall, which the operator may have accepted when sizing the pool.
const MIN_DESIRED_PERCENT: u64 = 95;

/// Returns the alerts of one pool, except those that a shutdown or an open run explains.
pub(super) fn detect(snapshot: &Snapshot, row: &PoolRow, now: Timestamp) -> Vec<Alert> {
    let pool = &snapshot.fleet.pools[&row.name];
    if snapshot.fleet.is_shut_down(pool) {
        return not_started(snapshot, pool).into_iter().collect();
    }

    let mut alerts = Vec::new();
    for fault in &row.faults {
        let alert = alert(
            pool,
            AlertKind::Fault(fault.kind),
            fault.cause.clone(),
            fault.hint(),
        );
        let health = PoolState::Fault(fault.kind).health();
        alerts.push(alert.with_health(health).since(fault.since));
    }

    // An open run, even a paused one, has an alert of its own and explains these.
    if snapshot.open_run_of(&row.name).is_none() {
        alerts.extend(below_desired(snapshot, pool, now));
        alerts.extend(above_quota(snapshot, pool));
        alerts.extend(incomplete_control_planes(pool, row));
        alerts.extend(version_skew(pool, row));
    }

    // A run that needs an operator may wait for weeks, so it does not suppress the alerts
    // about sources, signing keys and zones.
    let request = snapshot
        .active_run_of(&row.name)
        .map(|run| &run.plan().request);
    if request.is_none() {
        alerts.extend(outdated_sources(snapshot, pool));
        if let Some(key) = pool_keys(pool, &snapshot.observed).first() {
            let message = key.message.clone();
            alerts.push(alert(pool, AlertKind::SigningKey, message, &key.remedy));
        }
    }

    if request.is_none() || snapshot.stopped().is_some() {
        alerts.extend(released_pod(snapshot, pool));
    }

    // These operations pass through placements that the operator did not ask for.
    if !matches!(request, Some(Request::Create(_) | Request::Destroy(_))) {
        alerts.extend(super::zone_risk::detect(snapshot, pool));
    }

    if !downtime::is_incomplete(snapshot, pool)
        && let Some(cluster) = snapshot.observed.pools.get(&row.name)
    {
        if !row.api_unreachable {
            alerts.extend(quorum(snapshot, pool, row, cluster, now));
            if !snapshot.observed.awaits_cni(pool) {
                alerts.extend(pending_pods(pool, cluster, now));
            }
            alerts.extend(memory_overuse(snapshot, pool, row, now));
        } else if !row.partitioned && !downtime::is_api_down(snapshot, pool, now) {
            // Neither a partition, which has its own alert, nor planned downtime explains this.
            alerts.extend(api_unreachable(snapshot, pool, cluster, now));
        }
    }

    alerts.extend(super::addons::detect(snapshot, pool, now));
    alerts.extend(overdue_patches(snapshot, pool, now));
    alerts.extend(super::skipped::detect(snapshot, pool));
    alerts.extend(invalid_gate(snapshot, pool, now));
    alerts.extend(backup_problem(snapshot, pool, row, now));
    alerts
}

/// Reports a problem with the pool's backup schedule or, until that has taken a backup, an overdue one.
fn backup_problem(
    snapshot: &Snapshot,
    pool: &Pool,
    row: &PoolRow,
    now: Timestamp,
) -> Option<Alert> {
    if let Some(problem) = backups::problem(snapshot, pool, now) {
        let alert = alert(pool, AlertKind::Backup, problem.message, problem.hint);
        return Some(alert.with_headline(problem.headline));
    }
    if backups::schedule(snapshot, pool).is_some_and(|schedule| schedule.last.is_some()) {
        return None;
    }

    let Some(settings) = &pool.settings.backups else {
        let message = backup_overdue(&row.backup, now)?;
        let schedule = suggest!(
            "pool set",
            "{} --backup-to DIR --backup-recipient KEY",
            pool.name
        );
        let alert = alert(pool, AlertKind::Backup, message, hint!("run {}", schedule));
        return Some(alert.advice());
    };

    // New settings prove nothing, so the alert that prompted them lasts until a backup is stored.
    let has_failed = backups::has_failed(snapshot, pool);
    let state = if has_failed {
        "the last backup failed".to_owned()
    } else {
        backup_overdue(&row.backup, now)?
    };
    let destination = &settings.target.destination;
    let message = format!("{state}; waiting for the first backup to {destination}");
    let hint = "wait for that backup; this alert clears when it succeeds";
    let alert = alert(pool, AlertKind::Backup, message, hint);
    Some(if has_failed {
        alert.with_headline("backup failed")
    } else {
        alert.advice()
    })
}

fn alert(pool: &Pool, kind: AlertKind, message: String, hint: impl Into<Hint>) -> Alert {
    Alert::new(AlertTarget::Pool(pool.name.clone()), kind, message, hint)
}

/// Reports servers that run although their pool is shut down, as they do when the power returns. Their nodes
/// are cordoned, and nothing monitors them.
fn not_started(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let name = &pool.name;
    let since = snapshot.fleet.shut_down_since(pool)?;
    if snapshot.fleet.is_switching_power(name) {
        return None;
    }

    let running = pool.members.keys().filter(|server| {
        let status = snapshot.observed.servers.get(*server);
        snapshot.is_enabled(server)
            && status.is_some_and(|status| status.error.is_none() && Some(since) < status.last_seen)
    });
    let names = pooldeck_planner::plan::format::list(running, 3);
    if names.is_empty() {
        return None;
    }

    let message = format!("shut down, but still running: {names}");
    let hint = hint!(
        "run {}, or {} again",
        suggest!("pool start", "{name}"),
        suggest!("pool shutdown", "{name}")
    );
    Some(alert(pool, AlertKind::NotStarted, message, &hint))
}

/// Reports an unreachable API server. The cause is a diagnosed fault of a control plane, or else the
/// connection error.
fn api_unreachable(
    snapshot: &Snapshot,
    pool: &Pool,
    cluster: &ClusterStatus,
    now: Timestamp,
) -> Option<Alert> {
    let error = cluster.error.as_ref()?;

    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let control_planes = pool.with_role(Role::ControlPlane);
    let mut faults = control_planes.filter_map(|(name, _)| health.node_fault(name));
    let (cause, hint) = match faults.find(|fault| fault.explanation == Explanation::Found) {
        Some(fault) => (fault.to_string(), fault.hint()),
        None => (
            format::first_line(error).to_owned(),
            control_planes::api_unreachable_hint(&snapshot.observed, pool, now),
        ),
    };

    let message = format!("API server unreachable: {cause}");
    Some(
        alert(pool, AlertKind::ApiUnreachable, message, &hint)
            .critical()
            .since(cluster.last_seen),
    )
}

/// Reports a control plane that is down, unless a run has stopped it.
fn quorum(
    snapshot: &Snapshot,
    pool: &Pool,
    row: &PoolRow,
    cluster: &ClusterStatus,
    now: Timestamp,
) -> Option<Alert> {
    let message = row.quorum_warning()?;

    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let has_unplanned_failure = pool.with_role(Role::ControlPlane).any(|(name, _)| {
        if snapshot.fleet.maintenance(name, now).is_some() {
            return false;
        }

        let is_down = cluster
            .nodes
            .get(name.as_str())
            .is_none_or(|node| !node.is_kubelet_up());
        let has_etcd_fault = health
            .node_fault(name)
            .is_some_and(|fault| fault.is_persistent(now) && fault.kind == FaultKind::EtcdMember);
        (is_down && !downtime::is_rebooting(snapshot, name, now))
            || (has_etcd_fault && !downtime::is_changing(snapshot, name, now))
    });
    if !has_unplanned_failure {
        return None;
    }

    let hint = format!(
        "repair or replace the failed control plane; see {}",
        shell!("pooldeck pool show {}", pool.name)
    );
    Some(alert(pool, AlertKind::Quorum, message, &hint))
}

/// Reports a pool that has more or fewer control planes than intended.
fn incomplete_control_planes(pool: &Pool, row: &PoolRow) -> Option<Alert> {
    let present = row.control_planes;
    let wanted = pool.intended_control_planes();
    if present == usize::from(wanted) {
        return None;
    }

    // A NotReady control plane raises the quorum alert, and must be dealt with first.
    if row.control_planes_ready != Some(present) {
        return None;
    }

    let message = format!(
        "{} instead of {wanted}",
        format::count(present, "control plane")
    );
    let hint = hint!(
        "run {}",
        suggest!("pool resize", "{} --control-planes {wanted}", pool.name)
    );
    Some(alert(pool, AlertKind::ControlPlaneCount, message, &hint))
}

fn pending_pods(pool: &Pool, cluster: &ClusterStatus, now: Timestamp) -> Option<Alert> {
    if !cluster.has_overdue_pods(now) {
        return None;
    }

    let mut pods = match cluster.pending {
        1 => "1 pod is Pending".to_owned(),
        count => format!("{count} pods are Pending"),
    };

    let templates = cluster.pending_pods.keys();
    let workloads: BTreeSet<_> = templates
        .map(|id| &cluster.templates[*id].workload)
        .collect();
    if !workloads.is_empty() {
        pods = format!("{pods} ({})", list(workloads, 2));
    }

    let causes = PendingCauses::of(cluster);
    let message = if causes.other == cluster.pending {
        pods
    } else {
        format!("{pods}: {causes}")
    };
    Some(alert(pool, AlertKind::PodsPending, message, causes.hint()).since(cluster.pending_since))
}

/// Reports a nearly full pool that uses more memory than its pods request.
fn memory_overuse(
    snapshot: &Snapshot,
    pool: &Pool,
    row: &PoolRow,
    now: Timestamp,
) -> Option<Alert> {
    // Only schedulable nodes count as allocatable.
    let nodes = &snapshot.observed.pools.get(&pool.name)?.nodes;
    let schedulable = pool.workload_nodes().map(|(name, _)| name).filter(|name| {
        nodes
            .get(name.as_str())
            .is_some_and(NodeStatus::is_schedulable)
    });
    let usage = Utilization::of_servers(schedulable, &snapshot.observed, now);

    let used = usage.memory?.used;
    let requested = row.memory.requested?.value;
    let nearly_full = row.memory.allocatable?.value * MEMORY_OVERUSE_PERCENT < used * 100;
    if requested == 0 || used <= requested || !nearly_full {
        return None;
    }

    let (used, requested) = (Bytes(used), Bytes(requested));
    let message = format!("{used} of memory in use, only {requested} requested");
    let hint = "add a server, or raise the pods' memory requests";
    Some(alert(pool, AlertKind::MemoryOveruse, message, hint))
}

const fn falls_short(actual: u64, desired: u64) -> bool {
    actual.saturating_mul(100) < desired.saturating_mul(MIN_DESIRED_PERCENT)
}

/// Reports a pool with fewer cores, less memory or fewer GPUs than desired.
///
/// A scheduled minimum that is not met has an alert of its own.
fn below_desired(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Option<Alert> {
    // A schedule's maximum keeps the pool below its desired size on purpose.
    let target = Target::of(pool, now);
    if !target.limits.lowered_by.is_empty() {
        return None;
    }

    let actual = pool.installed_capacity();
    let desired = pool.base_size().minimum();
    let is_short = falls_short(actual.cores.into(), desired.cores.into())
        || falls_short(actual.memory.0, desired.memory.0)
        || actual.gpus < desired.gpus;
    if !is_short || snapshot.open_move_for(pool).is_some() {
        return None;
    }

    let hint = hint!(
        "run {}, or lower the desired size",
        &growth_to(pool, desired)
    );

    let cpus = actual.cpus();
    let memory = pool.capacity().memory;
    let desired = pool.base_size();
    let message = format!(
        "has {cpus}, {memory}{}, below the desired {desired}",
        actual.gpu_suffix()
    );
    Some(alert(pool, AlertKind::BelowDesired, message, hint))
}

/// Warns before a failure that a quota will prevent the replacement of the failed server.
fn above_quota(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let usages = snapshot.fleet.quotas_of(&pool.name);
    let (quota, total) = usages
        .iter()
        .find_map(|usage| Some((usage.quota, usage.excess_total()?)))?;

    // A run that heals another pool of the scope exceeds the quota only until it ends.
    let mut pools = snapshot.fleet.pools.keys();
    if pools.any(|name| quota.scope.covers(name) && snapshot.open_run_of(name).is_some()) {
        return None;
    }

    let message = format!(
        "above the quota of {}, so a failed server cannot be replaced",
        quota.describe()
    );
    let hint = format!(
        "shrink one of those pools, or reinstall and release their failed servers; {}",
        quota.change_hint(total)
    );
    Some(alert(pool, AlertKind::AboveQuota, message, hint))
}

/// Returns the resize that raises each resource of the pool that is below `size`.
fn growth_to(pool: &Pool, size: Capacity) -> Request {
    let size = size.only_resources_of(size.saturating_sub(pool.installed_capacity()));
    let (cores, memory) = size.constraints();
    Request::from(Resize {
        cores: cores.map(SizeChange::To),
        memory: memory.map(SizeChange::To),
        gpus: (size.gpus > 0).then_some(SizeChange::To(size.gpus)),
        ..Resize::unchanged(pool.name.clone())
    })
}

fn version_skew(pool: &Pool, row: &PoolRow) -> Option<Alert> {
    let [oldest, .., newest] = &row.versions[..] else {
        return None;
    };
    let message = format!("nodes run both v{oldest} and v{newest}");
    let hint = hint!(
        "finish the upgrade with {}",
        suggest!("pool upgrade", "{} --version {newest}", pool.name)
    );
    Some(alert(pool, AlertKind::VersionSkew, message, &hint))
}

/// Reports package repositories and keys that `pool set-sources` would change.
fn outdated_sources(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let wanted = snapshot.fleet.inventory_repos(pool).package_repos();
    let mut pairs = pool.repos.package_repos().into_iter().zip(wanted);
    let (used, _) = pairs.find(|(used, wanted)| used != wanted)?;
    let message = format!(
        "its `{}` repository or signing key differs from the inventory",
        used.setting
    );
    let hint = hint!("run {}", suggest!("pool set-sources", "{}", pool.name));
    Some(alert(pool, AlertKind::Sources, message, &hint))
}

/// Reports a pod that a drain has released from its ReplicaSet, while no drain continues with it.
fn released_pod(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let released = &snapshot
        .observed
        .reachable_cluster(&pool.name)?
        .released_pods;
    let (path, template_hash) = released.first_key_value()?;
    let (namespace, name) = path.split_once('/')?;

    let message = format!(
        "no rollout updates {}, which an unfinished drain has released from its ReplicaSet",
        list(released.keys(), 3)
    );
    let label = format!("pod-template-hash={template_hash}");
    let command = shell!("kubectl -n {} label pod {} {}", namespace, name, label);
    let hint = format!("resume or cancel the run, or else run {command}");
    Some(alert(pool, AlertKind::ReleasedPod, message, hint))
}

/// Reports a gate that can never open, which would block the next drain.
fn invalid_gate(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Option<Alert> {
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let (gate, state) = health.control_plane().ok()?.invalid_gate(pool)?;
    let message = format!("gate `{gate}` {state}");
    Some(alert(
        pool,
        AlertKind::Gate,
        message,
        Gate::invalid_hint(&pool.name),
    ))
}

/// Reports members that have needed updates or a reboot for too long. With auto-patch, also reports
/// those whose updates cannot be listed, because it would never patch them.
fn overdue_patches(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Option<Alert> {
    let name = &pool.name;
    let settings = &pool.settings.patching;
    let status = |name| snapshot.observed.servers.get(name);

    let overdue = pool.members.keys().filter(|name| {
        let age = snapshot
            .fleet
            .updates_due
            .get(*name)
            .map(|since| now.duration_since(*since));
        status(*name).and_then(ServerStatus::needs_patching) != Some(false)
            && age >= Some(settings.patch_within)
    });
    let names = pooldeck_planner::plan::format::list(overdue, 3);

    let failure = if settings.auto_patch == AutomationMode::Off {
        None
    } else {
        pool.members.keys().find_map(|server| {
            let error = status(server)?.packages.as_ref()?.updates.as_ref().err()?;
            Some(format!("cannot list the OS updates of {server}: {error}"))
        })
    };

    if !names.is_empty() {
        let limit = format::age(settings.patch_within);
        let also = failure
            .map(|failure| format!("; {failure}"))
            .unwrap_or_default();
        let message =
            format!("OS updates or a reboot have been due for over {limit} on {names}{also}");
        let hint = hint!(
            "run {}",
            suggest!("pool reboot", "{name} --update-os --if-needed")
        );
        return Some(alert(pool, AlertKind::PatchOverdue, message, &hint));
    }

    let message = failure?;
    let hint = hint!(
        "fix its package sources, then run {}",
        suggest!("pool upgrade", "{name} --list")
    );
    Some(alert(pool, AlertKind::PatchOverdue, message, &hint))
}

/// Describes an overdue backup. An unknown backup status is not treated as overdue.
fn backup_overdue(backup: &BackupStatus, now: Timestamp) -> Option<String> {
    match backup {
        BackupStatus::Never { since } if FIRST_BACKUP_DUE < now.duration_since(*since) => {
            Some("never backed up".to_owned())
        }
        BackupStatus::Taken { at, .. } if MAX_BACKUP_AGE < now.duration_since(*at) => {
            let days = now.duration_since(*at).as_hours() / 24;
            Some(format!("last backup {days} days ago"))
        }
        // A wrong clock would otherwise suppress the warning until that date.
        BackupStatus::Taken { at, .. } if FIRST_BACKUP_DUE < at.duration_since(now) => {
            Some("last backup is dated in the future".to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_due_after_first_day_then_weekly() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let ago = |hours| now - SignedDuration::from_hours(hours);
        let never = |hours| BackupStatus::Never { since: ago(hours) };
        let taken = |hours| BackupStatus::Taken {
            at: ago(hours),
            size: 1,
            sha256: String::new(),
        };
        for (backup, expected) in [
            (BackupStatus::Unknown, None),
            (never(24), None),
            (never(25), Some("never backed up")),
            (taken(24 * 7), None),
            (taken(24 * 9), Some("last backup 9 days ago")),
        ] {
            assert_eq!(
                backup_overdue(&backup, now).as_deref(),
                expected,
                "{backup:?}"
            );
        }
    }
}
