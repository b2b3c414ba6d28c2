//! The resources of a pool: what is in service now, and what its open runs will make of that.

use std::borrow::Cow;

use jiff::Timestamp;
use pooldeck_model::{
    Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
    usage::{Ratio, Utilization},
};
use pooldeck_state::{
    run::{Direction, Run},
    store::snapshot::Snapshot,
};

/// A resource sum over servers, some of which may not have reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Total {
    /// Millicores or bytes.
    pub value: u64,
    /// At least one server is missing from the sum, so `value` is a lower bound.
    pub partial: bool,
}

impl Total {
    /// Returns a sum that includes every server.
    pub const fn exact(value: u64) -> Self {
        Self {
            value,
            partial: false,
        }
    }

    /// Returns the amount in use.
    pub const fn used(ratio: Ratio) -> Self {
        Self {
            value: ratio.used,
            partial: ratio.partial,
        }
    }
}

/// CPU (millicores), memory (bytes) or GPU totals of the nodes that run workloads. `None` means unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceTotals {
    /// Sum of pod requests.
    pub requested: Option<Total>,
    /// Allocatable resources of nodes that are Ready, uncordoned and not under pressure.
    pub allocatable: Option<Total>,
    /// Hardware capacity of the servers that are in service.
    pub capacity: Option<Total>,
    /// Hardware capacity after the open runs, if that differs.
    pub planned: Option<u64>,
}

impl ResourceTotals {
    /// Returns the capacity from which a change to [`Self::planned`] starts. It is 0 in a new pool.
    pub fn current(&self) -> u64 {
        self.capacity.map_or(0, |total| total.value)
    }

    /// Returns the requested share of the capacity, if both are known.
    pub fn requested_ratio(&self) -> Option<Ratio> {
        let requested = self.requested?;
        Some(Ratio {
            partial: requested.partial,
            ..Ratio::new(requested.value, self.capacity?.value)?
        })
    }
}

/// The totals of the nodes that run a pool's workloads.
#[derive(Debug, Clone, Copy)]
pub struct PoolResources {
    /// Measured on the servers.
    pub usage: Utilization,
    pub cpus: ResourceTotals,
    pub memory: ResourceTotals,
    /// `None` if the pool has no GPUs.
    pub gpus: Option<ResourceTotals>,
}

impl PoolResources {
    /// Sums the resources of the members that are in service. Without a `cluster`, the requested and
    /// allocatable amounts are unknown.
    pub fn of(
        snapshot: &Snapshot,
        pool: &Pool,
        cluster: Option<&ClusterStatus>,
        now: Timestamp,
    ) -> Self {
        let runs: Vec<&Run> = snapshot
            .runs
            .values()
            .filter(|run| run.is_open() && run.plan().request.pool() == Some(&pool.name))
            .collect();

        // A server is a member from the start of its run until the end, but runs pods only from the
        // time its Node is Ready until it has left.
        let known = snapshot.observed.pools.get(&pool.name);
        let is_ready = |name: &ServerName| {
            let node = known.and_then(|cluster| cluster.nodes.get(name.as_str()));
            node.is_some_and(|node| node.ready)
        };
        let in_service = without(pool, |name| {
            runs.iter().any(|run| {
                let is_joining = run.plan().policy.joining.contains(name) && !run.has_joined(name);
                run.has_left(name) || (is_joining && !is_ready(name))
            })
        });
        let planned = without(pool, |name| runs.iter().any(|run| will_lack(run, name)));

        let [cpus, memory, gpus] = totals(&in_service, planned.capacity(), cluster);
        Self {
            usage: Utilization::of_pool(&in_service, &snapshot.observed, now),
            cpus,
            memory,
            gpus: (gpus.capacity.is_some() || gpus.planned.is_some()).then_some(gpus),
        }
    }

    /// Returns the pods' CPU and memory requests as shares of allocatable.
    pub fn requests(&self) -> Utilization {
        let share =
            |totals: ResourceTotals| Ratio::new(totals.requested?.value, totals.allocatable?.value);
        Utilization {
            cpu: share(self.cpus),
            memory: share(self.memory),
            disk: None,
        }
    }
}

/// Returns `pool` without the members for which `is_excluded` holds.
fn without(pool: &Pool, is_excluded: impl Fn(&ServerName) -> bool) -> Cow<'_, Pool> {
    let mut rest = Cow::Borrowed(pool);
    for name in pool.members.keys().filter(|name| is_excluded(name)) {
        rest.to_mut().members.remove(name);
    }
    rest
}

/// Returns whether the server is no member after `run`, if that continues in its current direction.
fn will_lack(run: &Run, name: &ServerName) -> bool {
    let policy = &run.plan().policy;
    if policy.leaving.contains(name) {
        return run.has_left(name) || run.direction(name) == Direction::Forward;
    }
    policy.joining.contains(name) && run.direction(name) == Direction::Back
}

/// Returns the CPU, memory and GPU totals of the members of `pool` that run workloads.
fn totals(pool: &Pool, planned: Capacity, cluster: Option<&ClusterStatus>) -> [ResourceTotals; 3] {
    let current = pool.capacity();
    let hardware = |amount: fn(Capacity) -> u64| ResourceTotals {
        capacity: Some(Total::exact(amount(current))).filter(|total| total.value > 0),
        planned: Some(amount(planned)).filter(|planned| *planned != amount(current)),
        ..ResourceTotals::default()
    };
    let mut cpus = hardware(|capacity| u64::from(capacity.cores) * 1000);
    let mut memory = hardware(|capacity| capacity.memory.0);
    let mut gpus = hardware(|capacity| capacity.gpus.into());

    if let Some(cluster) = cluster
        && pool.workload_nodes().next().is_some()
    {
        // A member without a Node counts as zero.
        let mut nodes: Vec<_> = pool
            .workload_nodes()
            .filter_map(|(name, _)| cluster.nodes.get(name.as_str()))
            .collect();
        cpus.requested = Some(sum(&nodes, |node| node.requested_millicores));
        memory.requested = Some(sum(&nodes, |node| node.requested_memory.0));
        gpus.requested = Some(sum(&nodes, |node| cluster.requested_gpus(node)));

        nodes.retain(|node| node.is_schedulable());
        cpus.allocatable = Some(sum(&nodes, |node| node.allocatable_millicores));
        memory.allocatable = Some(sum(&nodes, |node| node.allocatable_memory.0));
        gpus.allocatable = Some(sum(&nodes, NodeStatus::allocatable_gpus));
    }
    [cpus, memory, gpus]
}

fn sum(nodes: &[&NodeStatus], amount: impl Fn(&NodeStatus) -> u64) -> Total {
    let amounts = nodes.iter().copied().map(amount);
    Total::exact(amounts.fold(0, u64::saturating_add))
}
