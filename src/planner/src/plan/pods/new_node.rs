//! Predicts the Node that a spare server becomes when it joins a pool.

use std::collections::BTreeMap;

use pooldeck_model::{
    Capacity, NodeStatus, Pool, Repos, ServerName, cluster::pods::Resources,
    pool::labels::kubelet_labels,
};

use crate::plan::{PlanContext, config::reservation::Reservation, procedures::succession};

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
        .and_then(|status| status.facts.as_ref());

    // A VM that does not exist yet can only join with the pool's architecture.
    let platform_facts =
        facts.or_else(|| pool.members.keys().find_map(|member| context.facts(member)));
    let mut labels = server
        .map(|server| server.node_labels(facts))
        .unwrap_or_default();
    labels.extend(kubelet_labels(name.as_str(), platform_facts));

    let taints: Vec<_> = server
        .into_iter()
        .flat_map(|server| &server.taints)
        .filter(|taint| taint.effect != "PreferNoSchedule")
        .cloned()
        .collect();

    let mut extended = BTreeMap::new();
    if let Some(facts) = facts {
        // kubelet's default eviction threshold keeps a tenth of the file system free.
        extended.insert("ephemeral-storage".to_owned(), facts.disk_total.0 / 10 * 9);

        // A node advertises its GPUs only through a device plugin.
        if let Some(gpu) = facts.devices.gpus.first()
            && context.observed.has_device_plugin(pool)
        {
            extended.insert(gpu.vendor.resource().to_owned(), capacity.gpus.into());
        }
    }

    let Resources { millicores, memory } = allocatable(&pool.repos, capacity);
    let node = NodeStatus {
        ready: true,
        allocatable_millicores: millicores,
        allocatable_memory: memory,
        max_pods: max_pods(&pool.repos),
        extended,
        tainted: !taints.is_empty(),
        taints,
        labels,
        ..NodeStatus::default()
    };
    (name.to_string(), node)
}

/// Like [`new_node`] for each of the `joining` servers, which take over the role of `predecessor`.
pub(super) fn new_nodes(
    context: &PlanContext<'_>,
    pool: &Pool,
    joining: &[(&ServerName, Capacity)],
    predecessor: Option<&ServerName>,
) -> Vec<(String, NodeStatus)> {
    let mut nodes = Vec::new();
    for &(server, capacity) in joining {
        let (name, mut node) = new_node(context, pool, (server, capacity));
        if let Some(predecessor) = predecessor {
            let role = succession::inherited(context, pool, predecessor, server);
            let taints = role.taints.into_iter();
            node.labels.extend(role.labels);
            node.taints
                .extend(taints.filter(|taint| taint.effect != "PreferNoSchedule"));
            node.tainted = !node.taints.is_empty();
        }
        nodes.push((name, node));
    }
    nodes
}
