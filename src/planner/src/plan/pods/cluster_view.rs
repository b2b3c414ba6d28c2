//! The inputs of a drain's prediction, which need no fleet.

use pooldeck_model::{ClusterStatus, NodeStatus, Pool, pool::patching::PatchingSettings};

use crate::plan::PlanContext;

/// The taints that keep workloads off a control plane. Kubernetes used the second until 1.24.
const CONTROL_PLANE_TAINTS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// An observed cluster, with the settings of its drains.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    pub status: &'a ClusterStatus,
    pub settings: &'a PatchingSettings,
    /// `None` if pooldeck does not manage the cluster.
    pool: Option<&'a Pool>,
}

impl<'a> ClusterView<'a> {
    /// Returns the pool's cluster as it was last observed, or `None` if it never was.
    pub fn of_pool(context: &PlanContext<'a>, pool: &'a Pool) -> Option<Self> {
        Some(Self {
            status: context.observed.pools.get(&pool.name)?,
            settings: &pool.settings.patching,
            pool: Some(pool),
        })
    }

    pub const fn unmanaged(status: &'a ClusterStatus, settings: &'a PatchingSettings) -> Self {
        Self {
            status,
            settings,
            pool: None,
        }
    }

    /// Returns the pool's Kubernetes version, which is ahead of its nodes in an upgrade.
    pub fn version(self) -> Option<&'a str> {
        Some(&self.pool?.version)
    }

    /// Returns the nodes that are meant to run workloads, by name.
    pub fn workload_nodes(self) -> Vec<(&'a str, &'a NodeStatus)> {
        let nodes = &self.status.nodes;
        if let Some(pool) = self.pool {
            let names = pool.workload_nodes().map(|(name, _)| name.as_str());
            return names
                .filter_map(|name| Some((name, nodes.get(name)?)))
                .collect();
        }

        nodes
            .iter()
            .filter(|(_, node)| !is_reserved_for_control_plane(node))
            .map(|(name, node)| (name.as_str(), node))
            .collect()
    }
}

fn is_reserved_for_control_plane(node: &NodeStatus) -> bool {
    let mut taints = node.taints.iter();
    taints.any(|taint| CONTROL_PLANE_TAINTS.contains(&taint.key.as_str()))
}
