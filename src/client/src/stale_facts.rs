//! Selects the servers to probe again, because the captain collects facts only every few minutes.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Facts, Role, ServerName, ServerState, server_state};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::PlanRequest,
};
use pooldeck_state::store::snapshot::Snapshot;

/// Maximum age of the facts that a command uses, since the operator may have just changed a server.
pub const MAX_FACTS_AGE: SignedDuration = SignedDuration::from_secs(3);

/// Maximum servers to probe. It equals the captain's probe concurrency, so that a preview waits for one round of probes in any fleet.
const MAX_SERVERS: usize = 64;

/// Returns the servers whose facts matter to a preview and are older than `max_age`.
///
/// `plan` is `None` if planning failed. Every joining server counts, and at most 64 others: the
/// affected members, then servers that the operator may have just made eligible.
pub fn stale_for_preview(
    snapshot: &Snapshot,
    request: Option<&Request>,
    plan: Option<&Plan>,
    max_age: SignedDuration,
    now: Timestamp,
) -> BTreeSet<ServerName> {
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let pool = request.and_then(|it| fleet.pools.get(it.pool()?));
    let control_planes = pool
        .into_iter()
        .flat_map(|it| it.with_role(Role::ControlPlane));
    let affected = match plan {
        Some(plan) => plan.targets(),
        None => pool.into_iter().flat_map(|it| it.members.keys()).collect(),
    };
    let selects_servers = plan.is_none_or(|it| !it.policy.joining.is_empty());
    let rejected = observed.servers.iter().filter(|(name, status)| {
        selects_servers
            && matches!(
                server_state(fleet, Some(status), name, now),
                ServerState::InUse(_) | ServerState::Ineligible(_)
            )
    });
    let relevant = (request.and_then(Request::server).into_iter())
        .chain(control_planes.map(|(name, _)| name))
        .chain(affected)
        .chain(rejected.map(|(name, _)| name));
    let mut stale = stale_among(snapshot, relevant, max_age, now);
    let joining = plan.into_iter().flat_map(|it| &it.policy.joining);
    stale.extend(
        joining
            .filter(|it| is_stale(snapshot, it, max_age, now))
            .cloned(),
    );
    stale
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
        let status = snapshot.observed.servers.get(name);
        // The captain already retries a server that fails, and waiting for it would take a timeout.
        let facts = status.and_then(|it| it.facts.as_ref().filter(|_| it.error.is_none()));
        // A probe by name would use the admin credentials of a cluster that is not ours.
        let is_foreign =
            |it: &Facts| it.has_admin_kubeconfig() && snapshot.fleet.pool_of(name).is_none();
        if facts.is_some_and(|it| !is_foreign(it)) {
            selected.insert(name);
        }
        if selected.len() == MAX_SERVERS {
            break;
        }
    }
    selected.retain(|name| is_stale(snapshot, name, max_age, now));
    selected.into_iter().cloned().collect()
}

fn is_stale(
    snapshot: &Snapshot,
    server: &ServerName,
    max_age: SignedDuration,
    now: Timestamp,
) -> bool {
    let is_old = |at| max_age < now.duration_since(at);
    // A probe of a control plane by name also inspects etcd.
    let pool = snapshot
        .fleet
        .pool_of(server)
        .filter(|it| it.is_control_plane(server));
    let cluster = pool.and_then(|it| snapshot.observed.pools.get(&it.name));
    if cluster.is_some_and(|it| it.inspection.as_ref().is_none_or(|it| is_old(it.at))) {
        return true;
    }
    snapshot.observed.servers.get(server).is_none_or(|status| {
        // A member keeps the preflight report from before it joined.
        let preflight = status
            .preflight
            .as_ref()
            .filter(|_| snapshot.fleet.pool_of(server).is_none());
        status.facts_at.is_none_or(is_old) || preflight.is_some_and(|it| is_old(it.at))
    })
}
