//! Add-on alerts: unhealthy add-ons, NetworkPolicies that nothing enforces, and kubelets without a
//! serving certificate.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Cni, Hint, Pool,
    addon::{AddonObservations, Capability},
    hint, suggest,
};
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{
    addons,
    addons::{AddonRow, AddonState},
    format,
};

/// Pods are routinely unready for a while after a drain or a reboot.
const GRACE: SignedDuration = SignedDuration::from_mins(3);

/// Parts of the names of the `DaemonSet`s with which well-known projects enforce NetworkPolicy.
const ENFORCERS: [&str; 7] = [
    "antrea",
    "calico",
    "canal",
    "cilium",
    "kube-network-policies",
    "kube-router",
    "weave",
];

pub(super) fn detect(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<Alert> {
    let rows = addons::rows(snapshot, pool, now);
    let mut alerts: Vec<_> = rows
        .iter()
        .filter_map(|row| unhealthy(pool, row, now))
        .collect();
    if let Some(observed) = addons::observations(snapshot, pool, now) {
        alerts.extend(unenforced_policies(snapshot, pool, observed));
        alerts.extend(unapproved_certificate(pool, observed, now));
    }
    alerts
}

fn alert(pool: &Pool, kind: AlertKind, message: String, hint: Hint) -> Alert {
    Alert::new(AlertTarget::Pool(pool.name.clone()), kind, message, hint)
}

/// Reports an add-on that is incomplete, missing or drifted, or has been degraded for [`GRACE`].
fn unhealthy(pool: &Pool, row: &AddonRow<'_>, now: Timestamp) -> Option<Alert> {
    let pool_name = &pool.name;
    let name = row.name;
    let reinstall = suggest!("addon enable", "{pool_name} {name} --reinstall");

    let hint = match row.state {
        AddonState::Incomplete => hint!(
            "run {} to finish the change, with `--set` to take it back, or disable the add-on",
            suggest!("addon enable", "{pool_name} {name}")
        ),
        AddonState::Missing | AddonState::Drifted => hint!("run {}", reinstall),
        AddonState::Degraded
            if row
                .since
                .is_none_or(|since| now.duration_since(since) >= GRACE) =>
        {
            hint!(
                "check its pods with kubectl; {} restores its objects",
                reinstall
            )
        }
        _ => return None,
    };

    let message = format!("add-on {} is {}", row.name, row.describe());
    Some(alert(pool, AlertKind::Addon(row.name.clone()), message, hint).since(row.since))
}

/// Reports NetworkPolicies in a Flannel cluster in which no add-on or known DaemonSet enforces them.
fn unenforced_policies(
    snapshot: &Snapshot,
    pool: &Pool,
    observed: &AddonObservations,
) -> Option<Alert> {
    let policies = observed.consumers_of(Capability::NetworkPolicy, None)?;
    let first = policies.names.first()?;
    let cluster = snapshot.observed.pools.get(&pool.name)?;

    let has_daemon_set = |part: &str| {
        let mut sets = cluster.daemon_sets.iter();
        sets.any(|id| cluster.templates[*id].workload.name.contains(part))
    };

    // Of a CNI that the operator installed, only Flannel is known not to enforce them.
    if pool.cni != Cni::Flannel && !has_daemon_set("flannel") {
        return None;
    }
    let mut capabilities = pool.addons.values().flat_map(|addon| &addon.provides);
    if capabilities.any(|capability| *capability == Capability::NetworkPolicy)
        || ENFORCERS.into_iter().any(has_daemon_set)
    {
        return None;
    }

    let message = match policies.count - 1 {
        0 => format!("nothing enforces the NetworkPolicy {first}"),
        more => format!(
            "nothing enforces the NetworkPolicy {first} and {}",
            format::count(more, "other")
        ),
    };
    let hint = hint!(
        "run {}",
        suggest!("addon enable", "{} network-policy", pool.name)
    );
    Some(alert(pool, AlertKind::NetworkPolicy, message, hint))
}

/// Reports a member's request for a serving certificate that was refused, or has waited for [`GRACE`].
fn unapproved_certificate(
    pool: &Pool,
    observed: &AddonObservations,
    now: Timestamp,
) -> Option<Alert> {
    let mut requests = observed.serving_requests.iter();
    let request = requests.find(|request| {
        request
            .node()
            .is_some_and(|node| pool.members.contains_key(node))
            && (request.rejection(pool).is_some() || now.duration_since(request.created) >= GRACE)
    })?;

    let node = request.node()?;
    if !pool.node_requirements().serving_certificates {
        return None;
    }

    let (message, hint) = match request.rejection(pool) {
        Some(reason) => (
            format!("refused to approve a serving certificate for {node}: {reason}"),
            "check the node's addresses, then delete the request that `kubectl get csr` lists as Pending",
        ),
        None => (
            format!("the serving certificate of {node} is not approved yet"),
            "see the captain's log, and `kubectl get csr`",
        ),
    };
    let alert = alert(pool, AlertKind::ServingCertificate, message, hint.into());
    Some(alert.since(Some(request.created)))
}
