//! Consistency alerts: differences between the store and what servers and clusters report.
//!
//! Servers and pools that a run is changing, or has changed since they were observed, are skipped.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Facts, Hint, Pool, RunId, ServerName, health::FaultKind, hint, hint::Words, shell, suggest,
};
use pooldeck_planner::plan::format::list;
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{ServerCondition, ServerRow};

/// Upper bound for a Node deletion to reach the store through the cluster watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// A run's last transient units are normally removed within seconds of its end.
const UNIT_CLEANUP_DELAY: SignedDuration = SignedDuration::from_mins(1);

/// Harmless to certificates and leases, but enough to confuse log comparison.
const WARN_SKEW_SECONDS: f64 = 5.0;

/// Beyond this, a server outside a pool is already shown as ineligible.
const INELIGIBLE_SKEW_SECONDS: f64 = 30.0;

/// It takes this many skewed servers, and a majority, to blame the captain's clock.
const MIN_SKEWED_SERVERS: usize = 3;

/// A reachable server and its last probe.
struct Probed<'a> {
    row: &'a ServerRow,
    facts: &'a Facts,
    at: Timestamp,
}

pub(super) fn detect(snapshot: &Snapshot, servers: &[ServerRow], now: Timestamp) -> Vec<Alert> {
    let fleet = &snapshot.fleet;
    let pools = fleet.pools.values();
    let mut alerts: Vec<_> = pools
        .filter_map(|pool| unmanaged_nodes(snapshot, pool))
        .collect();
    let pools = fleet.pools.values();
    alerts.extend(pools.filter_map(|pool| omitted_objects(snapshot, pool)));
    alerts.extend(fleet.duplicates.iter().map(duplicate_host));

    let mut probed = Vec::new();
    for row in servers {
        // A duplicate reports the facts of another server.
        if fleet.duplicates.contains_key(&row.name) {
            continue;
        }
        if let Some(status) = snapshot.observed.servers.get(&row.name)
            && status.error.is_none()
            && let Some(facts) = &status.facts
            && let Some(at) = status.facts_at
        {
            probed.push(Probed { row, facts, at });
        }
    }

    for server in &probed {
        let mut found = Vec::new();
        found.extend(claim_mismatch(snapshot, server));
        found.extend(newer_epoch(snapshot, server));
        found.extend(leftover_config(snapshot, server));

        // `is_settled` searches the runs, so it is called only for the rare server with a finding.
        if !found.is_empty() && is_settled(snapshot, server, now) {
            alerts.extend(found);
        }
        alerts.extend(orphaned_units(snapshot, server));
    }

    alerts.extend(clock_skew(snapshot, &probed));
    alerts
}

fn on_server(name: &ServerName, kind: AlertKind, message: String, hint: impl Into<Hint>) -> Alert {
    Alert::new(AlertTarget::Server(name.clone()), kind, message, hint)
}

/// Returns whether the server is idle and was probed after its last run.
fn is_settled(snapshot: &Snapshot, server: &Probed<'_>, now: Timestamp) -> bool {
    let fleet = &snapshot.fleet;
    let name = &server.row.name;

    // A change dated in the future predates a clock correction and must not hide the server.
    let is_unseen = |at: &Timestamp| (server.at..=now).contains(at);

    if fleet.busy.contains_key(name) || fleet.released_at.get(name).is_some_and(is_unseen) {
        return false;
    }
    !snapshot.runs.values().any(|run| {
        is_unseen(&run.last_event_at) && run.plan().steps.iter().any(|step| step.target == *name)
    })
}

/// Reports the Nodes in a pool's cluster that are not members of the pool.
fn unmanaged_nodes(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let name = &pool.name;
    let cluster = snapshot.observed.reachable_cluster(name)?;

    let mut nodes = Vec::new();
    for node in cluster.nodes.keys() {
        // The captain deletes the Node of a server that is pending cleanup.
        let cleanup = snapshot.fleet.pending_cleanups.get(node.as_str());
        let is_leaving = cleanup.is_some_and(|cleanup| cleanup.pool == *name);
        if !pool.members.contains_key(node.as_str()) && !is_leaving {
            nodes.push(node);
        }
    }
    let node = nodes.first()?;

    // The watch may still show a Node that a run has just deleted.
    let watched_at = cluster.last_seen?;
    let is_changing = snapshot.runs.values().any(|run| {
        run.plan()
            .pool
            .as_ref()
            .is_some_and(|changed| changed.name == *name)
            && (run.is_open() || watched_at.duration_since(run.last_event_at) <= WATCH_DELAY)
    });
    if is_changing {
        return None;
    }

    let message = match nodes.len() {
        1 => format!("node `{node}` is in the cluster but is not a pool member"),
        _ => format!(
            "nodes in the cluster that are not pool members: {}",
            list(&nodes, 3)
        ),
    };
    let hint = format!(
        "find out who joined {node}; to remove it, run {} and {}",
        shell!("kubectl drain {}", node),
        shell!("kubectl delete node {}", node)
    );
    let target = AlertTarget::Pool(name.clone());
    Some(Alert::new(target, AlertKind::UnmanagedNode, message, hint).critical())
}

/// Reports the objects that the watch leaves out or truncates.
fn omitted_objects(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let omissions = &snapshot.observed.pools.get(&pool.name)?.omissions;
    if omissions.is_empty() {
        return None;
    }

    let message = format!("previews are incomplete: {}", list(omissions, 3));
    let hint = "delete or shrink these objects, and limit a namespace with `kubectl create quota`";
    let target = AlertTarget::Pool(pool.name.clone());
    Some(Alert::new(target, AlertKind::ObjectLimit, message, hint))
}

fn duplicate_host((name, original): (&ServerName, &ServerName)) -> Alert {
    let message = format!("has the same machine ID as {original} and is ignored");
    let hint = hint!(
        "remove one of them from the inventory; for a cloned machine, regenerate /etc/machine-id and run {}",
        suggest!("server forget", "{name}")
    );
    on_server(name, AlertKind::DuplicateHost, message, &hint)
}

/// Compares the claim file on a server with its pool membership in the store.
fn claim_mismatch(snapshot: &Snapshot, server: &Probed<'_>) -> Option<Alert> {
    let fleet = &snapshot.fleet;
    let row = server.row;
    let name = &row.name;
    let needs_cleanup =
        fleet.pending_cleanups.contains_key(name) || row.condition == ServerCondition::NeedsCleanup;

    let (message, hint) = match (&server.facts.claim, &row.pool) {
        (Some(claim), None) if claim.belongs_to(&fleet.id) && !needs_cleanup => (
            format!(
                "claimed for pool {} by run {}, but the store has no such member",
                claim.pool, claim.run
            ),
            "make sure that no other copy of the store is in use, then enable and clean the server".into(),
        ),
        (None, Some(pool)) => (
            format!("member of pool {pool} without a claim, so another fleet could take it"),
            match &row.fault {
                // A reinstallation removes the claim together with the kubelet's configuration.
                Some(fault) if fault.kind == FaultKind::NotJoined => fault.hint(),
                _ => "find out why /var/lib/pooldeck/claim is missing, then remove the server from its pool".into(),
            },
        ),
        (Some(claim), Some(pool)) if !claim.belongs_to(&fleet.id) => (
            format!("member of pool {pool}, but {}", claim.describe()),
            "contact that fleet's operator; its claim blocks all changes to the server".into(),
        ),
        (Some(claim), Some(pool)) if claim.pool != pool.as_str() => (
            format!("member of pool {pool}, but claimed for pool {}", claim.pool),
            "another copy of the store may be in use; /var/lib/pooldeck/claim names its captain".into(),
        ),
        _ => return None,
    };

    Some(on_server(name, AlertKind::ClaimMismatch, message, hint).critical())
}

/// Reports a claim of this fleet with an epoch that the store has not reached, which means that a
/// captain has used another copy of the store.
fn newer_epoch(snapshot: &Snapshot, server: &Probed<'_>) -> Option<Alert> {
    let claim = server.facts.claim.as_ref()?;
    let epoch = snapshot.lease.as_ref()?.epoch.0;
    if !claim.belongs_to(&snapshot.fleet.id) || claim.epoch <= epoch {
        return None;
    }

    let message = format!(
        "claim has epoch {}, but the store is at {epoch}",
        claim.epoch
    );
    let hint = "this store is an outdated copy; find the current one before starting any run";
    Some(on_server(&server.row.name, AlertKind::NewerEpoch, message, hint).critical())
}

/// Reports a released server that still has pooldeck's entries in its system files.
fn leftover_config(snapshot: &Snapshot, server: &Probed<'_>) -> Option<Alert> {
    let fleet = &snapshot.fleet;
    let name = &server.row.name;
    let facts = server.facts;
    let released = server.row.pool.is_none()
        && !fleet.pending_cleanups.contains_key(name)
        && facts.claim.is_none();
    if !released || facts.marks.is_empty() {
        return None;
    }

    let message = format!("leftover pool configuration: {}", facts.marks.join(", "));
    let hint = "remove the entries marked `pooldeck` from /etc/hosts, /etc/fstab, \
                /etc/containerd and /etc/systemd/system";
    Some(on_server(name, AlertKind::LeftoverConfig, message, hint))
}

/// Reports the members and enabled servers whose clock differs from the captain's.
fn clock_skew(snapshot: &Snapshot, servers: &[Probed<'_>]) -> Vec<Alert> {
    let managed = servers
        .iter()
        .filter(|server| server.row.pool.is_some() || snapshot.is_enabled(&server.row.name));
    let skewed = managed
        .clone()
        .map(|server| (server.row, server.facts.clock_ahead))
        .filter(|(_, skew)| WARN_SKEW_SECONDS < skew.abs());
    let count = skewed.clone().count();
    if count == 0 {
        return Vec::new();
    }

    // If most servers disagree with the captain, the captain's clock is the wrong one.
    let total = managed.count();
    if count >= MIN_SKEWED_SERVERS && count * 2 > total {
        let message = format!("the captain's clock differs from {count} of {total} servers");
        let hint = "check `timedatectl` on the captain's host";
        return vec![
            Alert::new(AlertTarget::Fleet, AlertKind::CaptainClock, message, hint).critical(),
        ];
    }

    skewed
        .filter(|(row, skew)| row.pool.is_some() || skew.abs() <= INELIGIBLE_SKEW_SECONDS)
        .map(|(row, skew)| {
            let direction = if skew > 0.0 { "ahead" } else { "behind" };
            let message = format!("clock is {:.0} s {direction}", skew.abs());
            let hint = "enable NTP with chrony or systemd-timesyncd";
            on_server(&row.name, AlertKind::ClockSkew, message, hint)
        })
        .collect()
}

/// A step's systemd unit that belongs to no open run. A running unit sorts after the others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Orphan<'a> {
    is_running: bool,
    unit: &'a str,
    state: &'a str,
    owner: String,
}

/// Reports the step units that belong to no open run, naming a running one if there is any.
fn orphaned_units(snapshot: &Snapshot, server: &Probed<'_>) -> Option<Alert> {
    const MAX_LISTED: usize = 8;

    let mut orphans = Vec::new();
    for line in &server.facts.units {
        // Each line is `UNIT ACTIVE/SUB`.
        let (unit, state) = line.split_once(' ').unwrap_or((line, "unknown"));
        if let Some(owner) = former_owner(snapshot, server, unit) {
            orphans.push(Orphan {
                is_running: state.ends_with("/running"),
                unit,
                state,
                owner,
            });
        }
    }

    let Orphan {
        is_running,
        unit,
        state,
        owner,
    } = orphans.iter().max()?;
    let more = match orphans.len() - 1 {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    let message = format!("orphaned unit {unit} ({state}) from {owner}{more}");

    let all = Words::new(orphans.iter().map(|orphan| orphan.unit).take(MAX_LISTED));
    let hint = format!(
        "check {}, then run {}",
        shell!("systemctl status {}", unit),
        shell!("systemctl stop {}", all)
    );
    let alert = on_server(&server.row.name, AlertKind::OrphanedUnit, message, &hint);
    Some(if *is_running { alert.critical() } else { alert })
}

/// Describes what left a step unit behind, or returns `None` if the unit is not orphaned.
fn former_owner(snapshot: &Snapshot, server: &Probed<'_>, unit: &str) -> Option<String> {
    let (fleet, id) = parse_step_unit(unit)?;
    if fleet != snapshot.fleet.id.0 {
        // Another fleet's units matter only on members of this fleet's pools.
        return server.row.pool.is_some().then(|| format!("fleet {fleet}"));
    }

    let is_recent = |at: &Timestamp| server.at.duration_since(*at) < UNIT_CLEANUP_DELAY;
    if let Some(run) = snapshot.runs.get(&id) {
        let is_current = run.is_open() || is_recent(&run.last_event_at);
        return (!is_current).then(|| format!("finished run {id}"));
    }

    // An API token does not see the runs of other pools, but it sees the servers that they release.
    let released_at = snapshot.fleet.released_at.get(&server.row.name);
    (!released_at.is_some_and(is_recent)).then(|| format!("unknown run {id}"))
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
