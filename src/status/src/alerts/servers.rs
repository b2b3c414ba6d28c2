//! Server alerts. A server that is disabled, in maintenance or shut down raises none.

use jiff::Timestamp;
use pooldeck_model::{
    ConnectErrorKind, ErrorKind, Hint, PoolName, Role, ServerName, ServerState,
    health::{FaultKind, PoolHealth},
    hint,
    host::{
        devices::MIN_MEMORY_PERCENT,
        hardware_id::Ownership,
        power::{BOOT_TIME, BmcStatus, PowerAction},
    },
    shell, suggest,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{Health, ServerCondition, ServerRow, automation, downtime, format, runbook};

pub(super) fn detect(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Vec<Alert> {
    if row.in_maintenance() || row.condition == ServerCondition::ShutDown {
        return Vec::new();
    }

    let mut alerts = Vec::new();
    alerts.extend(unhealthy(snapshot, row, now));
    alerts.extend(quarantined(snapshot, row));
    alerts.extend(unusable_bmc(snapshot, row));
    alerts.extend(bmc_health(snapshot, row));
    alerts.extend(failing_hardware(snapshot, row));
    alerts.extend(next_boot(snapshot, row, now));
    alerts.extend(missing_holds(snapshot, row, now));
    alerts.extend(host_warnings(snapshot, row));
    alerts.extend(node_problems(snapshot, row));
    alerts
}

fn alert(row: &ServerRow, kind: AlertKind, message: &str, hint: impl Into<Hint>) -> Alert {
    Alert::new(AlertTarget::Server(row.name.clone()), kind, message, hint)
}

/// Reports the first of these that applies: expired maintenance, a pending cleanup, an unhealthy
/// condition, a fault that a run hides, and hardware that differs from the inventory.
fn unhealthy(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Option<Alert> {
    // A quarantine has an alert of its own.
    if row.state == ServerState::Disabled || row.condition == ServerCondition::Quarantined {
        return None;
    }

    // An expired window does not uncordon the node, because the work may be unfinished.
    if matches!(row.state, ServerState::Member(_))
        && row.condition == ServerCondition::Cordoned
        && let Some(window) = &row.maintenance
    {
        let message = "maintenance expired, still cordoned";
        let hint = hint!("run {}", suggest!("server return", "{}", row.name));
        let alert = alert(row, AlertKind::MaintenanceExpired, message, &hint);
        return Some(alert.since(Some(window.note.until)));
    }

    if let ServerState::NeedsCleanup(reason) = &row.state {
        let kind = AlertKind::Server(ServerCondition::NeedsCleanup);
        let hint = cleanup_hint(snapshot, &row.name);
        return Some(alert(row, kind, reason, &hint).with_health(Health::Unavailable));
    }

    // The alert of a waiting run says what it waits for.
    if row.health >= Health::Degraded && row.condition != ServerCondition::Waiting {
        let message = describe_failure(row, now);
        let hint =
            heal_status(snapshot, row, now).unwrap_or_else(|| repair_hint(snapshot, row, now));
        let alert = alert(row, alert_kind(row.condition), &message, hint);
        return Some(alert.with_health(row.health).since(row.since));
    }

    if let Some(alert) = hidden_fault(snapshot, row, now) {
        return Some(alert);
    }

    let message = hardware_mismatch(snapshot, row)?;
    let hint = "check for failed hardware, or correct the inventory";
    Some(alert(row, AlertKind::HardwareMismatch, &message, hint))
}

/// Reports a fault from before the run that is changing the server. The server's condition shows that
/// run instead, but the alert must not resolve before the node works.
fn hidden_fault(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Option<Alert> {
    if row.health != Health::Changing && row.condition != ServerCondition::Waiting {
        return None;
    }

    let name = &row.name;
    let pool = snapshot.fleet.pool_of(name)?;
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let fault = health.node_fault(name)?;

    let runs = snapshot.runs.values();
    let mut recent = runs.filter(|run| downtime::is_recent(run, now));
    let run = recent.rfind(|run| run.steps_on(name).next().is_some())?;

    // A fault that began later is an effect of the run's own restarts.
    if !downtime::predates(&fault, run) || !fault.is_persistent(now) {
        return None;
    }

    // These runs replace the node, or the state in which it had the fault.
    let policy = &run.plan().policy;
    let is_repair = matches!(run.plan().request, Request::Repair(_));
    let is_moving = policy.joining.contains(name) || policy.leaving.contains(name);
    if (is_moving && !is_repair) || downtime::is_incomplete(snapshot, pool) {
        return None;
    }

    let hint = if !is_repair {
        fault.hint()
    } else if run.is_open() {
        let show = shell!("pooldeck run show {}", run.id());
        format!("run {} is repairing it; see {show}", run.id()).into()
    } else {
        // A repair ends with a test of the node, which is newer than the other observations.
        return None;
    };

    let message = format!("{} (pool {})", fault.cause, pool.name);
    let alert = alert(row, AlertKind::Fault(fault.kind), &message, hint);
    let health = ServerCondition::Fault(fault.kind).health();
    Some(alert.with_health(health).since(fault.since))
}

fn alert_kind(condition: ServerCondition) -> AlertKind {
    match condition {
        ServerCondition::Fault(kind) => AlertKind::Fault(kind),
        // A host in a reboot loop alternates between timeouts and refusals. Use one alert ID, so
        // that an acknowledgement covers both.
        ServerCondition::ConnectFailed(kind) if kind.is_offline() => AlertKind::Server(
            ServerCondition::ConnectFailed(ConnectErrorKind::Unreachable),
        ),
        condition => AlertKind::Server(condition),
    }
}

fn quarantined(snapshot: &Snapshot, row: &ServerRow) -> Option<Alert> {
    if row.state == ServerState::Disabled {
        return None;
    }
    let name = &row.name;
    let quarantine = snapshot.fleet.quarantined.get(name)?;

    let hint = match row.pool {
        Some(_) => hint!(
            "remove it with {}, or keep it with {}",
            suggest!("server replace", "{name}"),
            suggest!("server return", "{name}")
        ),
        None => hint!(
            "repair it, then run {}",
            suggest!("server return", "{name}")
        ),
    };
    let kind = AlertKind::Server(ServerCondition::Quarantined);
    let message = format!("quarantined: {}", quarantine.reason());
    Some(alert(row, kind, &message, &hint).since(Some(quarantine.since)))
}

/// Returns what auto-heal does about a failed worker, or asks the operator to do.
fn heal_status(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Option<Hint> {
    let decision = automation::decisions(snapshot, now)
        .iter()
        .find(|decision| decision.server.as_ref() == Some(&row.name))?;
    let explain = || format!("auto-heal: {}", automation::explain(&decision.verdict, now));

    // A decision with a hint has an alert of its own, so this one can offer the alternative.
    let hint = decision.verdict.hint.clone();
    if let Some(fault) = &row.fault {
        let status = match hint {
            Some(_) => String::new(),
            None => format!("; {}", explain()),
        };
        return Some(hint!("{}{}", fault.hint(), status));
    }

    Some(match hint {
        Some(hint) => runbook::power_on(snapshot, &row.name)
            .or_else(|| runbook::rejoin(snapshot, &row.name))
            .unwrap_or(hint),
        None => hint!("{}; {}", repair_hint(snapshot, row, now), explain()),
    })
}

/// Describes what is wrong with a server, for example `SSH unreachable for 4m (pool web)`.
fn describe_failure(row: &ServerRow, now: Timestamp) -> String {
    if let Some(fault) = &row.fault {
        return format!("{} (pool {})", fault.cause, fault.pool);
    }

    let failure = row.failure();
    let age = row
        .since
        .map(|since| format!(" for {}", format::age(now.duration_since(since))));
    let pool = row.pool.as_ref().map(|pool| format!(" (pool {pool})"));
    format!(
        "{failure}{}{}",
        age.unwrap_or_default(),
        pool.unwrap_or_default()
    )
}

/// Returns the server's pool if the server is a worker and not the only one.
fn removable_from<'a>(snapshot: &'a Snapshot, row: &ServerRow) -> Option<&'a PoolName> {
    let pool = snapshot.fleet.pool_of(&row.name)?;
    let removable = row.role == Some(Role::Worker) && pool.workload_nodes().count() > 1;
    removable.then_some(&pool.name)
}

/// Returns the operator's next action for an unhealthy server. Advice for a known cause comes before
/// the runbook's general advice.
fn repair_hint(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Hint {
    let name = &row.name;
    if let Some(hint) =
        runbook::power_on(snapshot, name).or_else(|| runbook::rejoin(snapshot, name))
    {
        return hint;
    }

    // The shutdown may also have stopped the kubelet, and `kubectl uncordon` would leave its labels.
    let is_reachable = snapshot.observed.current_facts(name).is_some();
    if is_reachable && let Some(pool) = awaits_start(snapshot, name) {
        return hint!(
            "its pool has not been started since a shutdown; run {}",
            suggest!("pool start", "{pool}")
        );
    }

    if let Some(fault) = &row.fault {
        return fault.hint();
    }

    let observed = snapshot.observed.servers.get(name);
    let error = observed.and_then(|status| status.error.as_ref());

    // A server that is booting can look lost, so this comes before the advice to replace it.
    let last_power_change = snapshot
        .records
        .get(name)
        .and_then(|record| record.last_power_change);
    if let Some((PowerAction::On | PowerAction::Cycle, at)) = last_power_change
        && now.duration_since(at) < BOOT_TIME
        && error.is_some_and(|error| error.kind.is_offline())
    {
        return format!(
            "it was powered on {} ago; wait for it to boot",
            format::age(now.duration_since(at))
        )
        .into();
    }

    if let Some(pool) = removable_from(snapshot, row)
        && row.active_run().is_none()
        && snapshot.observed.is_lost(pool, name)
    {
        let replace = suggest!("server replace", "{name}");
        // A replacement can start beside a paused run, but a resize cannot.
        if snapshot.open_run_of(pool).is_some() {
            return hint!("restore it, or run {}", replace);
        }
        let remove = suggest!("pool resize", "{pool} --remove {name}");
        return hint!("restore it, or run {} or {}", replace, remove);
    }

    if let Some(error) = error
        && let Some(server) = snapshot.fleet.servers.get(name)
        && let Some(first_step) = runbook::for_connect_error(error.kind, server)
            .into_iter()
            .next()
    {
        return first_step;
    }
    runbook::for_condition(row.condition, name)
}

/// Returns the server's pool if its node still has the cordon of a shutdown.
fn awaits_start<'a>(snapshot: &'a Snapshot, name: &ServerName) -> Option<&'a PoolName> {
    let pool = &snapshot.fleet.pool_of(name)?.name;
    let node = snapshot
        .observed
        .pools
        .get(pool)?
        .nodes
        .get(name.as_str())?;
    node.cordoned_by_shutdown.then_some(pool)
}

/// Returns what the operator must do before a server can be cleaned, or else the command to clean it.
fn cleanup_hint(snapshot: &Snapshot, name: &ServerName) -> Hint {
    let observed = snapshot.observed.servers.get(name);
    let facts = observed.and_then(|status| status.facts.as_ref());
    let cleanup = snapshot.fleet.pending_cleanups.get(name).zip(facts);

    if !snapshot.is_enabled(name) {
        "enable the server so that it can be cleaned".into()
    } else if observed.is_none_or(|status| status.error.is_some()) {
        match snapshot.fleet.must_stay_off(name) {
            Some(reason) => reason.to_string().into(),
            None => "restore SSH access so that it can be cleaned".into(),
        }
    } else if cleanup.is_some_and(|(cleanup, facts)| cleanup.may_be_obsolete(facts)) {
        format!(
            "a later run has claimed it; check {} before cleaning",
            shell!("kubectl get node {}", name)
        )
        .into()
    } else if facts.is_some_and(|facts| facts.devices.local_volumes.is_some()) {
        hint!(
            "copy what you need from its /var/lib/pooldeck-volumes; {} then deletes those volumes",
            suggest!("server clean", "{name}")
        )
    } else {
        hint!("run {}", suggest!("server clean", "{name}"))
    }
}

/// Reports configuration that the member's next boot applies, and that its node cannot work with.
fn next_boot(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Option<Alert> {
    let pool = snapshot.fleet.pools.get(row.pool.as_ref()?)?;
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let fault = health.boot_fault(&row.name)?;

    // A restore keeps the old control planes from starting.
    if downtime::is_incomplete(snapshot, pool) {
        return None;
    }

    let message = format!("{} (pool {})", fault.cause, pool.name);
    Some(alert(
        row,
        AlertKind::Fault(fault.kind),
        &message,
        fault.hint(),
    ))
}

/// Reports the packages of Kubernetes and containerd that have lost their hold on a member.
fn missing_holds(snapshot: &Snapshot, row: &ServerRow, now: Timestamp) -> Option<Alert> {
    let pool = snapshot.fleet.pools.get(row.pool.as_ref()?)?;
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let fault = health.hold_fault(&row.name)?;

    let kind = AlertKind::Fault(fault.kind);
    let message = format!("{} (pool {})", fault.cause, pool.name);
    Some(alert(row, kind, &message, fault.hint()))
}

/// Returns one alert for each kind of host warning, such as a nearly full disk, that a pool member
/// has had for longer than that kind allows.
fn host_warnings(snapshot: &Snapshot, row: &ServerRow) -> Vec<Alert> {
    let (Some(_), Some(status)) = (&row.pool, snapshot.observed.servers.get(&row.name)) else {
        return Vec::new();
    };

    let mut alerts: Vec<Alert> = Vec::new();
    for warning in status.lasting_warnings() {
        let kind = AlertKind::Host(warning.kind);
        if let Some(existing) = alerts.iter_mut().find(|existing| existing.kind == kind) {
            existing.message = format!("{}; {}", existing.message, warning.message);
        } else {
            let new = alert(row, kind, &warning.message, warning.kind.remedy());
            alerts.push(new.since(Some(warning.since)));
        }
    }
    alerts
}

/// Reports the conditions that node-problem-detector has set on a member's Node.
fn node_problems(snapshot: &Snapshot, row: &ServerRow) -> Option<Alert> {
    let cluster = snapshot.observed.reachable_cluster(row.pool.as_ref()?)?;
    let node = cluster.nodes.get(row.name.as_str())?;
    let first = node.problems.first()?;

    // The conditions of a node that is down are outdated, and it has an alert of its own.
    if !node.ready {
        return None;
    }

    let conditions: Vec<_> = node.problems.iter().map(ToString::to_string).collect();
    let message = format!("node-problem-detector reports {}", conditions.join(", "));
    Some(alert(row, AlertKind::NodeProblem, &message, first.remedy()))
}

/// Reports a BMC that could not fence its server.
fn unusable_bmc(snapshot: &Snapshot, row: &ServerRow) -> Option<Alert> {
    let status = BmcStatus::of(&snapshot.fleet, &snapshot.observed, &row.name)?;
    let error = status.permit(&row.name, PowerAction::Off).err()?;

    let is_inconclusive = match &status.reading {
        // BMCs drop the occasional request.
        Err(_) => {
            let is_transient = matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Timeout);
            row.partitioned || (is_transient && status.failures < 2)
        }
        Ok(reading) => reading.ownership == Ownership::Unverified && row.last_seen.is_none(),
    };
    if is_inconclusive || !snapshot.is_enabled(&row.name) {
        return None;
    }

    let hint = error.hint.clone().unwrap_or_default();
    Some(alert(row, AlertKind::Bmc, &error.summary(), hint))
}

/// Reports a hardware fault that the BMC has found. It has its own ID, so that acknowledging it does
/// not silence the faults that probes find.
fn bmc_health(snapshot: &Snapshot, row: &ServerRow) -> Option<Alert> {
    let finding = BmcStatus::of(&snapshot.fleet, &snapshot.observed, &row.name)?.finding()?;
    // The BMC of a disabled server is not polled, so the alert would never clear.
    if !snapshot.is_enabled(&row.name) {
        return None;
    }
    Some(alert(
        row,
        AlertKind::BmcHealth,
        &finding.message,
        &finding.remedy,
    ))
}

/// Reports the worst hardware fault, unless it is already the server's condition.
fn failing_hardware(snapshot: &Snapshot, row: &ServerRow) -> Option<Alert> {
    let is_reported = row.condition == ServerCondition::Fault(FaultKind::Hardware);
    if is_reported || row.state == ServerState::Disabled {
        return None;
    }

    let facts = snapshot.observed.current_facts(&row.name)?;
    let fault = facts.devices.faults.first()?;
    Some(
        alert(
            row,
            AlertKind::Fault(FaultKind::Hardware),
            &fault.message,
            &fault.remedy,
        )
        .with_health(Health::Degraded),
    )
}

/// Compares the probed hardware with the inventory, which reveals faults such as a dead DIMM.
fn hardware_mismatch(snapshot: &Snapshot, row: &ServerRow) -> Option<String> {
    let expected = snapshot.fleet.servers.get(&row.name)?.expected;
    let actual = row.capacity?;

    if let Some(cores) = expected.cores.filter(|cores| *cores != actual.cores) {
        return Some(format!("{} found, {cores} expected", actual.cpus()));
    }
    if let Some(gpus) = expected.gpus.filter(|gpus| *gpus != actual.gpus) {
        return Some(format!(
            "{} found, {gpus} expected",
            format::count(actual.gpus as usize, "GPU")
        ));
    }

    if let Some(disks) = expected.disks
        && let Some(facts) = snapshot.observed.current_facts(&row.name)
    {
        let found = facts.devices.internal_disks().count();
        if found < disks as usize {
            let found = format::count(found, "disk");
            return Some(format!("{found} found, {disks} expected"));
        }
    }

    let memory = expected.memory?;
    let short = actual.memory.0 * 100 < memory.0 * MIN_MEMORY_PERCENT;
    short.then(|| format!("{} found, {memory} expected", actual.memory))
}
