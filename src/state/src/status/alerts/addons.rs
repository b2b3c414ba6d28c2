//! Add-on alerts: unhealthy add-ons, NetworkPolicies that nothing enforces, and kubelets without a
//! serving certificate.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Cni, Hint, Pool,
    addon::{AddonObservations, Capability},
    hint, suggest,
};

use super::{Alert, AlertKind, AlertTarget};
use crate::{
    status::{
        addons::{self, AddonRow, AddonState},
        format,
    },
    store::snapshot::Snapshot,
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
        .filter_map(|it| unhealthy(pool, it, now))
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

fn unhealthy(pool: &Pool, row: &AddonRow<'_>, now: Timestamp) -> Option<Alert> {
    let (pool_name, name) = (&pool.name, row.name);
    let reinstall = suggest!("addon enable", "{pool_name} {name} --reinstall");
    let hint = match row.state {
        AddonState::Incomplete => hint!(
            "run {} to finish the change, with `--set` to take it back, or disable the add-on",
            suggest!("addon enable", "{pool_name} {name}")
        ),
        AddonState::Missing | AddonState::Drifted => hint!("run {}", reinstall),
        AddonState::Degraded if row.since.is_none_or(|it| now.duration_since(it) >= GRACE) => {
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

fn unenforced_policies(
    snapshot: &Snapshot,
    pool: &Pool,
    observed: &AddonObservations,
) -> Option<Alert> {
    let policies = observed.consumers_of(Capability::NetworkPolicy, None)?;
    let first = policies.names.first()?;
    let cluster = snapshot.observed.pools.get(&pool.name)?;
    let runs = |part: &str| {
        let mut sets = cluster.daemon_sets.iter();
        sets.any(|id| cluster.templates[*id].workload.name.contains(part))
    };
    let mut capabilities = pool.addons.values().flat_map(|it| &it.provides);
    // Of a CNI that the operator installed, only Flannel is known not to enforce them.
    let is_unenforced = (pool.cni == Cni::Flannel || runs("flannel"))
        && !capabilities.any(|it| *it == Capability::NetworkPolicy)
        && !ENFORCERS.into_iter().any(runs);
    is_unenforced.then(|| {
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
        alert(pool, AlertKind::NetworkPolicy, message, hint)
    })
}

fn unapproved_certificate(
    pool: &Pool,
    observed: &AddonObservations,
    now: Timestamp,
) -> Option<Alert> {
    let mut requests = observed.serving_requests.iter();
    let request = requests.find(|it| {
        it.node()
            .is_some_and(|node| pool.members.contains_key(node))
            && (it.rejection(pool).is_some() || now.duration_since(it.created) >= GRACE)
    })?;
    let node = request.node()?;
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
    let is_needed = pool.node_requirements().serving_certificates;
    is_needed.then(|| alert.since(Some(request.created)))
}
