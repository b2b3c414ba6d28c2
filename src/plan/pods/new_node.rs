//! Predicts the Node that a spare server becomes when it joins a pool.

use crate::{
    model::{
        Capacity, NodeStatus, Pool, ServerName,
        pods::Resources,
        scheduling::{HOSTNAME_LABEL, Labels},
    },
    plan::{PlanContext, reservation::Reservation},
};

/// kubelet's default `maxPods`.
const DEFAULT_MAX_PODS: u32 = 110;

/// Returns what pods can request on a server of this size, including `DaemonSet` pods.
pub(crate) fn allocatable(pool: &Pool, capacity: Capacity) -> Resources {
    Reservation::of(capacity)
        .with_overrides(&pool.repos)
        .allocatable(capacity)
}

/// Returns the name and status of the node, without pods.
pub(super) fn new_node(
    context: &PlanContext<'_>,
    pool: &Pool,
    (name, capacity): (&ServerName, Capacity),
) -> (String, NodeStatus) {
    let server = context.fleet.servers.get(name);
    let facts = context
        .observed
        .servers
        .get(name)
        .and_then(|it| it.facts.as_ref());
    // A VM that does not exist yet can only join with the pool's architecture.
    let of_pool = || pool.members.keys().find_map(|it| context.facts(it));
    let arch = facts.or_else(of_pool).map(|it| match it.arch.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    });
    let built_in = [
        (HOSTNAME_LABEL, Some(name.as_str())),
        ("kubernetes.io/os", Some("linux")),
        ("beta.kubernetes.io/os", Some("linux")),
        ("kubernetes.io/arch", arch),
        ("beta.kubernetes.io/arch", arch),
        (
            "topology.kubernetes.io/zone",
            server.and_then(|it| it.zone.as_deref()),
        ),
    ];
    let mut labels: Labels = server.map(|it| it.labels.clone()).unwrap_or_default();
    labels.extend(
        built_in
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))),
    );
    let max_pods = pool.repos.kubelet_configuration.0["maxPods"].as_u64();
    // kubelet's default eviction threshold keeps a tenth of the file system free.
    let storage = facts.map(|it| ("ephemeral-storage".to_owned(), it.disk_total.0 / 10 * 9));
    let Resources { millicores, memory } = allocatable(pool, capacity);
    let node = NodeStatus {
        ready: true,
        allocatable_millicores: millicores,
        allocatable_memory: memory,
        max_pods: max_pods
            .and_then(|it| it.try_into().ok())
            .unwrap_or(DEFAULT_MAX_PODS),
        extended: storage.into_iter().collect(),
        labels,
        ..NodeStatus::default()
    };
    (name.to_string(), node)
}
