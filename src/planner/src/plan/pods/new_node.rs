//! Predicts the Node that a spare server becomes when it joins a pool.

use pooldeck_model::{
    Capacity, NodeStatus, Pool, Repos, ServerName, cluster::pods::Resources,
    pool::labels::kubelet_labels,
};

use crate::plan::{PlanContext, config::reservation::Reservation};

/// kubelet's default `maxPods`.
pub(super) const DEFAULT_MAX_PODS: u32 = 110;

/// Returns what pods can request on a server of this size, including `DaemonSet` pods.
pub fn allocatable(repos: &Repos, capacity: Capacity) -> Resources {
    Reservation::of(capacity)
        .with_overrides(repos)
        .allocatable(capacity)
}

/// Returns kubelet's limit on the pods of one node.
pub(super) fn max_pods(repos: &Repos) -> u32 {
    let configured = repos.kubelet_configuration.0["maxPods"].as_u64();
    configured
        .and_then(|limit| limit.try_into().ok())
        .unwrap_or(DEFAULT_MAX_PODS)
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
    let mut labels = server.map(|it| it.node_labels(facts)).unwrap_or_default();
    labels.extend(kubelet_labels(name.as_str(), facts.or_else(of_pool)));
    let taints = server.into_iter().flat_map(|it| &it.taints);
    let taints: Vec<_> = taints
        .filter(|it| it.effect != "PreferNoSchedule")
        .cloned()
        .collect();
    let gpu = facts
        .and_then(|it| it.devices.gpus.first())
        .filter(|_| context.observed.has_device_plugin(pool));
    let gpus = gpu.map(|it| (it.vendor.resource().to_owned(), capacity.gpus.into()));

    // kubelet's default eviction threshold keeps a tenth of the file system free.
    let storage = facts.map(|it| ("ephemeral-storage".to_owned(), it.disk_total.0 / 10 * 9));
    let Resources { millicores, memory } = allocatable(&pool.repos, capacity);
    let node = NodeStatus {
        ready: true,
        allocatable_millicores: millicores,
        allocatable_memory: memory,
        max_pods: max_pods(&pool.repos),
        extended: storage.into_iter().chain(gpus).collect(),
        tainted: !taints.is_empty(),
        taints,
        labels,
        ..NodeStatus::default()
    };
    (name.to_string(), node)
}
