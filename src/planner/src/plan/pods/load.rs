//! The total requests of a pool, before and after a change.

use pooldeck_model::{ClusterStatus, NodeStatus, ServerName, cluster::pods::Resources};
use serde::{Deserialize, Serialize};

use super::ClusterView;

/// Requested and allocatable resources, summed over schedulable workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolLoad {
    pub requested: Resources,
    pub allocatable: Resources,
    /// The highest allocatable CPU and memory of any one worker.
    pub largest: Resources,
}

impl PoolLoad {
    /// Returns the schedulable workers, or `None` if the size of one is unknown.
    pub(super) fn workers(cluster: ClusterView<'_>) -> Option<Vec<(&str, &NodeStatus)>> {
        let mut workers = cluster.workload_nodes();
        workers.retain(|(_, node)| node.is_schedulable());

        let are_sizes_known = workers
            .iter()
            .all(|(_, node)| node.allocatable() != Resources::default());
        are_sizes_known.then_some(workers)
    }

    /// Sums the workers' requests and allocatable resources after `drained` leave and `joining`
    /// join. Requests include evicted and Pending pods, even those that cannot be scheduled.
    pub(super) fn of(
        status: &ClusterStatus,
        workers: &[(&str, &NodeStatus)],
        drained: &[ServerName],
        joining: &[(String, NodeStatus)],
    ) -> Self {
        let mut load = Self {
            requested: status.pending_requests,
            ..Self::default()
        };
        let is_drained = |name: &str| drained.iter().any(|server| server.as_str() == name);
        for (_, node) in workers.iter().filter(|(name, _)| !is_drained(name)) {
            load.add(node.requested(), node.allocatable());
        }

        for (name, node) in joining {
            let daemons = status.daemon_sets.iter().map(|id| &status.templates[*id]);
            let overhead = daemons
                .filter(|pod| pod.selects_node(name, &node.labels))
                .filter(|pod| node.taints.iter().all(|taint| pod.tolerates(taint)))
                .map(|pod| pod.requests);
            load.add(
                overhead.fold(Resources::default(), Resources::saturating_add),
                node.allocatable(),
            );
        }

        // Of the pods on drained nodes, only those that a controller recreates need room elsewhere.
        let drained = drained
            .iter()
            .filter_map(|name| status.nodes.get(name.as_str()));
        for (pod, count) in drained.flat_map(|node| status.pods_on(node)) {
            if pod.is_moved() {
                load.add(pod.requests.times(count), Resources::default());
            }
        }
        load
    }

    /// Returns `(CPU, memory)` requests as a percentage of allocatable, rounded up.
    pub fn percent(&self) -> (u64, u64) {
        (
            percent_rounded_up(self.requested.millicores, self.allocatable.millicores),
            percent_rounded_up(self.requested.memory.0, self.allocatable.memory.0),
        )
    }

    /// Returns the requests that would not fit if the largest worker failed.
    pub const fn short_without_largest(&self) -> Resources {
        self.requested
            .saturating_sub(self.allocatable.saturating_sub(self.largest))
    }

    /// Returns whether all pods fit without the largest worker. Always false for a single worker.
    pub fn survives_largest(&self) -> bool {
        self.largest != self.allocatable && self.short_without_largest() == Resources::default()
    }

    fn add(&mut self, requested: Resources, allocatable: Resources) {
        self.requested = self.requested.saturating_add(requested);
        self.allocatable = self.allocatable.saturating_add(allocatable);

        // Per dimension: the worker with the most memory may have few CPUs.
        self.largest.millicores = self.largest.millicores.max(allocatable.millicores);
        self.largest.memory = self.largest.memory.max(allocatable.memory);
    }
}

fn percent_rounded_up(part: u64, total: u64) -> u64 {
    let hundredths = u128::from(part) * 100;
    u64::try_from(hundredths.div_ceil(u128::from(total.max(1)))).unwrap_or(u64::MAX)
}
