//! Selects what to observe again. The captain probes a server only every few minutes, and checks a
//! workload only on request.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Role, ServerName, ServerState, cluster::replacement::CheckDemand, server_state,
};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::PlanRequest,
};
use pooldeck_state::store::{command::StaleFacts, snapshot::Snapshot};

/// Maximum age of the facts that a command uses, since the operator may have just changed a server.
pub const MAX_FACTS_AGE: SignedDuration = SignedDuration::from_secs(3);

/// How often a preview refreshes its facts at most. Fresh facts can make the planner select other servers.
pub const MAX_REFRESH_ROUNDS: usize = 5;

/// Maximum servers to probe. It equals the captain's probe concurrency, so that a preview waits for
/// one round of probes in any fleet.
const MAX_SERVERS: usize = 64;

/// Returns the facts that matter to a preview and are older than `max_age`.
///
/// `plan` is `None` if planning failed. Every joining server counts, and at most 64 others: the
/// affected members, then servers that the operator may have just made eligible.
pub fn stale_for_preview(
    snapshot: &Snapshot,
    request: Option<&Request>,
    plan: Option<&Plan>,
    max_age: SignedDuration,
    now: Timestamp,
) -> StaleFacts {
    let fleet = &snapshot.fleet;
    let pool = request.and_then(|request| fleet.pools.get(request.pool()?));
    let control_planes = pool
        .into_iter()
        .flat_map(|pool| pool.with_role(Role::ControlPlane));
    let affected = match plan {
        Some(plan) => plan.targets(),
        None => pool
            .into_iter()
            .flat_map(|pool| pool.members.keys())
            .collect(),
    };

    // A server that is in use or ineligible matters only if the request may add servers.
    let selects_servers = plan.is_none_or(|plan| !plan.policy.joining.is_empty());
    let rejected = snapshot.observed.servers.iter().filter(|(name, status)| {
        selects_servers
            && matches!(
                server_state(fleet, Some(status), name, now),
                ServerState::InUse(_) | ServerState::Ineligible(_)
            )
    });

    // The most relevant servers come first, because the list is cut off.
    let relevant = request
        .and_then(Request::server)
        .into_iter()
        .chain(control_planes.map(|(name, _)| name))
        .chain(affected)
        .chain(rejected.map(|(name, _)| name));
    let mut stale = stale_among(snapshot, relevant, max_age, now);

    if let Some(plan) = plan {
        for name in &plan.policy.joining {
            if is_stale(snapshot, name, max_age, now) {
                stale.insert(name.clone());
            }
        }
    }

    let vacated = plan.into_iter().flat_map(Plan::vacated);
    let stale = StaleFacts {
        servers: stale,
        ..StaleFacts::default()
    };
    with_stale_workloads(stale, snapshot, vacated, now - max_age)
}

/// Returns the checks that the prediction of a failure of `servers` lacks.
pub fn stale_for_failure<'a>(
    snapshot: &Snapshot,
    servers: impl IntoIterator<Item = &'a ServerName>,
    max_age: SignedDuration,
    now: Timestamp,
) -> StaleFacts {
    let stale = StaleFacts {
        is_failure: true,
        ..StaleFacts::default()
    };
    with_stale_workloads(stale, snapshot, servers, now - max_age)
}

/// Adds those of `servers` that have a workload without a check that is reusable, or from `since` or later.
fn with_stale_workloads<'a>(
    mut stale: StaleFacts,
    snapshot: &Snapshot,
    servers: impl IntoIterator<Item = &'a ServerName>,
    since: Timestamp,
) -> StaleFacts {
    let demand = CheckDemand::new(stale.check_purpose(), since);
    for server in servers {
        if let Some(pool) = snapshot.fleet.pool_of(server)
            && let Some(cluster) = snapshot.observed.reachable_cluster(&pool.name)
            && snapshot.fleet.servers.contains_key(server)
            && !cluster.unchecked_workloads([server], demand).is_empty()
        {
            stale.workloads_on.insert(server.clone());
        }
    }
    stale
}

/// Returns how many workloads the captain checks to refresh `stale`.
pub fn count_pending_checks(snapshot: &Snapshot, stale: &StaleFacts, now: Timestamp) -> usize {
    let demand = CheckDemand::new(stale.check_purpose(), now);
    let clusters = snapshot.observed.pools.values();
    clusters
        .map(|cluster| {
            cluster
                .unchecked_workloads(&stale.workloads_on, demand)
                .len()
        })
        .sum()
}

/// Returns those of the first 64 reachable `servers` whose facts are older than `max_age`.
pub fn stale_among<'a>(
    snapshot: &Snapshot,
    servers: impl IntoIterator<Item = &'a ServerName>,
    max_age: SignedDuration,
    now: Timestamp,
) -> BTreeSet<ServerName> {
    let mut selected = BTreeSet::new();
    for name in servers {
        if can_probe(snapshot, name) {
            selected.insert(name);
        }
        if selected.len() == MAX_SERVERS {
            break;
        }
    }

    selected.retain(|name| is_stale(snapshot, name, max_age, now));
    selected.into_iter().cloned().collect()
}

/// Returns whether a probe of `server` by name is likely to respond, and is safe.
fn can_probe(snapshot: &Snapshot, server: &ServerName) -> bool {
    let Some(status) = snapshot.observed.servers.get(server) else {
        return false;
    };
    let Some(facts) = &status.facts else {
        return false;
    };

    // The captain already retries a server that fails, and waiting for it would take a timeout.
    if status.error.is_some() {
        return false;
    }

    // A preview must not wait for an overloaded server, or add to its load.
    if snapshot.observed.is_overloaded(server) {
        return false;
    }

    // A probe by name would use the admin credentials of a cluster that is not ours.
    let is_foreign = facts.has_admin_kubeconfig() && snapshot.fleet.pool_of(server).is_none();
    !is_foreign
}

/// Returns whether anything that a probe of `server` would refresh is older than `max_age`.
fn is_stale(
    snapshot: &Snapshot,
    server: &ServerName,
    max_age: SignedDuration,
    now: Timestamp,
) -> bool {
    let pool = snapshot.fleet.pool_of(server);
    let is_old = |at| max_age < now.duration_since(at);

    // A probe of a control plane by name also inspects etcd.
    if let Some(pool) = pool
        && pool.is_control_plane(server)
        && let Some(cluster) = snapshot.observed.pools.get(&pool.name)
    {
        let inspected_at = cluster.inspection.as_ref().map(|inspection| inspection.at);
        if inspected_at.is_none_or(is_old) {
            return true;
        }
    }

    let Some(status) = snapshot.observed.servers.get(server) else {
        return true;
    };
    if status.facts_at.is_none_or(is_old) {
        return true;
    }

    // A member keeps the preflight report from before it joined.
    let preflight_at = status.preflight.as_ref().map(|report| report.at);
    pool.is_none() && preflight_at.is_some_and(is_old)
}
