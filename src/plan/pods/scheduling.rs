//! Estimates whether evicted pods fit on the remaining workers, by CPU and memory requests.
//!
//! Imitates the scheduler's least-allocated strategy instead of searching for an optimal packing.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::{
    model::{Capacity, Pool, Role, ServerName, pods::Resources},
    plan::{context::PlanContext, reservation::Reservation},
};

/// The predicted result of rescheduling evicted pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rescheduling {
    /// Number of evicted pods.
    pub pods: u32,
    /// How many of them fit on no node.
    pub pending: u32,
    /// Requests of the largest pod that does not fit.
    pub largest_pending: Resources,
    /// The most resources left free on any one worker.
    pub free: Resources,
    pub before: PoolLoad,
    pub after: PoolLoad,
}

/// Requested and allocatable resources, summed over schedulable workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolLoad {
    pub requested: Resources,
    pub allocatable: Resources,
    /// The highest allocatable CPU and memory of any one worker.
    pub largest: Resources,
}

impl PoolLoad {
    /// Returns `(CPU, memory)` requests as a percentage of allocatable, rounded up.
    pub fn percent(&self) -> (u64, u64) {
        let of = |part: u64, total: u64| {
            let hundredths = u128::from(part) * 100;
            u64::try_from(hundredths.div_ceil(u128::from(total.max(1)))).unwrap_or(u64::MAX)
        };
        (
            of(self.requested.millicores, self.allocatable.millicores),
            of(self.requested.memory.0, self.allocatable.memory.0),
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
        (self.requested, self.allocatable) = (
            self.requested.saturating_add(requested),
            self.allocatable.saturating_add(allocatable),
        );
        // Per dimension: the worker with the most memory may have few CPUs.
        self.largest.millicores = self.largest.millicores.max(allocatable.millicores);
        self.largest.memory = self.largest.memory.max(allocatable.memory);
    }
}

/// kubelet's default `maxPods`.
const DEFAULT_MAX_PODS: u32 = 110;

/// The free resources of a schedulable worker.
struct NodeHeadroom {
    allocatable: Resources,
    free: Resources,
    /// Remaining pod slots.
    pods: u32,
}

impl NodeHeadroom {
    /// The scheduler's least-allocated score: free CPU plus free memory, each in thousandths.
    fn score(&self) -> u64 {
        let of = |part: u64, total: u64| part.saturating_mul(1000) / total.max(1);
        // In MiB to avoid overflow.
        of(self.free.millicores, self.allocatable.millicores)
            + of(self.free.memory.0 >> 20, self.allocatable.memory.0 >> 20)
    }
}

/// Places the evicted pods, largest first. Returns `None` if a node's pods or allocatable resources
/// are unknown.
pub(super) fn simulate(
    context: &PlanContext<'_>,
    pool: &Pool,
    drained: &[ServerName],
    joining: &[Capacity],
) -> Option<Rescheduling> {
    let cluster = context.observed.pools.get(&pool.name)?;
    let nodes = &cluster.nodes;
    let (mut moving, mut from_tainted) = (Vec::new(), !drained.is_empty());
    for node in drained.iter().filter_map(|name| nodes.get(name.as_str())) {
        // Pods on a tainted node may tolerate another tainted node.
        from_tainted &= node.tainted;
        moving.extend(&node.evictable.as_ref()?.requests);
    }
    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    let (mut result, mut targets) = (Rescheduling::default(), Vec::new());
    for name in workers {
        let Some(node) = nodes
            .get(name.as_str())
            .filter(|node| node.is_schedulable())
        else {
            continue;
        };
        let requested = resources(node.requested_millicores, node.requested_memory);
        let allocatable = resources(node.allocatable_millicores, node.allocatable_memory);
        if allocatable == Resources::default() {
            return None;
        }
        result.before.add(requested, allocatable);
        if !drained.contains(name) {
            result.after.add(requested, allocatable);
            let free = allocatable.saturating_sub(requested);
            let pods = match node.max_pods {
                0 => u32::MAX,
                limit => limit.saturating_sub(node.pods),
            };
            if from_tainted || !node.tainted {
                targets.push(NodeHeadroom {
                    allocatable,
                    free,
                    pods,
                });
            }
        }
    }
    for capacity in joining {
        let allocatable = Reservation::of(*capacity)
            .with_overrides(&pool.repos)
            .allocatable(*capacity);
        result.after.add(Resources::default(), allocatable);
        targets.push(NodeHeadroom {
            allocatable,
            free: allocatable,
            pods: DEFAULT_MAX_PODS,
        });
    }
    let first_new = targets.len() - joining.len();
    for (requests, count) in &cluster.pending_by_size {
        for _ in 0..*count {
            // Pods that are already Pending fill new nodes before the drain starts.
            schedule(&mut targets[first_new..], *requests);
        }
    }
    // Pending pods count towards demand.
    result.before.requested = result
        .before
        .requested
        .saturating_add(cluster.pending_requests);
    result.after.requested = result
        .after
        .requested
        .saturating_add(cluster.pending_requests);
    let all = result.after.allocatable;
    moving.sort_by_key(|(requests, _)| Reverse(share(*requests, all)));
    for (requests, count) in moving {
        for _ in 0..count {
            result.pods += 1;
            result.after.requested = result.after.requested.saturating_add(requests);
            if !schedule(&mut targets, requests) {
                result.pending += 1;
                result.largest_pending = result.largest_pending.max(requests);
            }
        }
    }
    let free = targets.iter().map(|target| target.free);
    result.free = free
        .max_by_key(|free| share(*free, all))
        .unwrap_or_default();
    Some(result)
}

/// Places one pod on the least allocated node that fits it. Returns false if none does.
fn schedule(targets: &mut [NodeHeadroom], requests: Resources) -> bool {
    let fitting = targets
        .iter_mut()
        .filter(|target| 0 < target.pods && target.free.covers(requests));
    let target = fitting.max_by_key(|target| target.score());
    target.is_some_and(|target| {
        target.free = target.free.saturating_sub(requests);
        target.pods -= 1;
        true
    })
}

const fn resources(millicores: u64, memory: crate::model::Bytes) -> Resources {
    Resources { millicores, memory }
}

/// Returns the dominant resource share, in millionths of `all`.
fn share(requests: Resources, all: Resources) -> u128 {
    let of = |part: u64, total: u64| u128::from(part) * 1_000_000 / u128::from(total.max(1));
    of(requests.millicores, all.millicores).max(of(requests.memory.0, all.memory.0))
}
