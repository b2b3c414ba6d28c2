//! Measures the harm that removing workers does to workloads, as a weighted number of pods.

use std::{cmp::Reverse, collections::BTreeMap};

use pooldeck_model::{Capacity, ClusterStatus, NodeStatus, Pool, Role, ServerName};
use serde::{Deserialize, Serialize};

use super::{
    WorkloadResult, availability::Availability, losses::Loss, new_node::new_nodes,
    replacement::EvictedPods,
};
use crate::plan::{
    PlanContext, format,
    kube_scheduler::{Cluster, NodeFate, Reason},
    procedures::succession,
    sizing::{rank, workers::removal_order},
};

/// The weight of a pod that does not return as it was, blocks the drain, or asks not to be evicted.
const FAILURE: u64 = 1000;

/// The weight of a pod that loses ephemeral data.
const DATA_LOSS: u64 = 100;

/// The weight of an outage until a new pod is Ready, of work that starts again, or of a doubt.
const DISRUPTION: u64 = 10;

/// The weight of a node whose pods are likely to fit elsewhere, but not certain to.
const LIKELY: u64 = 1;

/// How many workers are simulated before none is suggested in place of a harmful one.
const MAX_ALTERNATIVES: usize = 10;

/// What removing one node alone costs.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemovalCost {
    /// The weight of the pods that the eviction itself harms.
    eviction: u64,
    /// The pods that no other node has room for.
    stranded: u32,
    /// All pods that are evicted.
    pub pods: u32,
}

impl RemovalCost {
    /// Returns the weighted number of harmed pods. A simulated drain may find more.
    pub fn harm(self) -> u64 {
        self.eviction + u64::from(self.stranded) * FAILURE
    }
}

/// The [`RemovalCost`] of each node of a pool.
#[derive(Debug, Default)]
pub struct RemovalCosts(BTreeMap<String, RemovalCost>);

impl RemovalCosts {
    /// Measures the nodes of `pool`. There are none if its cluster was not observed.
    pub fn of(context: &PlanContext<'_>, pool: &Pool) -> Self {
        let Some(status) = context.observed.pools.get(&pool.name) else {
            return Self::default();
        };
        let cluster = Cluster::new(status, &[]);
        let stranded = cluster.stranded_pods();
        let availability = Availability::new(&cluster, pool.settings.patching.replace_first);

        let costs = status.nodes.iter().map(|(name, node)| {
            let evicted = status.pods_on(node).filter(|(pod, _)| pod.is_evictable());
            let cost = RemovalCost {
                eviction: eviction_risk(status, name, node) + outage_risk(&availability, name),
                stranded: stranded.get(name.as_str()).copied().unwrap_or(0),
                pods: evicted.map(|(_, count)| count).sum(),
            };
            (name.clone(), cost)
        });
        Self(costs.collect())
    }

    /// Returns the cost of a node, which is zero if the cluster has none of that name.
    pub fn of_node(&self, name: &str) -> RemovalCost {
        self.0.get(name).copied().unwrap_or_default()
    }
}

/// Weighs the workloads that are down while `node` is drained.
fn outage_risk(availability: &Availability<'_, '_>, node: &str) -> u64 {
    let mut weights = BTreeMap::<_, u64>::new();
    for (workload, concern) in availability.outages_if_pods_fit(node) {
        let weight = match concern.result {
            result if result.is_failure() => FAILURE,
            WorkloadResult::Interrupted => DISRUPTION,
            _ => 0,
        };
        let worst = weights.entry(workload).or_default();
        *worst = weight.max(*worst);
    }
    weights.values().sum()
}

/// Weighs the pods that an eviction harms, or that delay a drain. An uninspected node counts as one failure.
fn eviction_risk(status: &ClusterStatus, name: &str, node: &NodeStatus) -> u64 {
    let Some(pods) = &node.evictable else {
        return FAILURE;
    };

    let mut risk = pods.awaited.len() as u64 * DISRUPTION;
    for pod in &pods.named {
        let losses = Loss::of(pod, true, NodeFate::Deleted);
        let fails = losses.iter().any(|loss| loss.result().is_failure());
        risk += if fails { FAILURE } else { DATA_LOSS };
    }

    // Without any check, a Job's pod is known to lose its progress, and an operator's to be uncertain.
    let mut has_findings = false;
    for (pod, count) in status.pods_on(node).filter(|(pod, _)| pod.is_evictable()) {
        let workload = &pod.workload;
        if workload.is_job() || !(workload.has_built_in_controller() || pod.belongs_to_node) {
            risk += u64::from(count) * DISRUPTION;
        }
        if pod.eviction_veto().is_some() {
            risk += u64::from(count) * FAILURE;
        }
        has_findings |= status
            .replacement_check(workload)
            .is_some_and(|check| !check.findings.is_empty());
    }
    if !has_findings {
        return risk;
    }

    // Only failures count. If doubts did, every check would move the selection to an unchecked node.
    for concern in EvictedPods::on(status, name)
        .iter()
        .flat_map(EvictedPods::concerns)
    {
        if concern.result.is_failure() {
            risk += u64::from(concern.pods) * FAILURE;
        }
    }
    risk
}

/// Whether all evicted pods find a node, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Certainty {
    Certain,
    Likely,
    /// Some pods may stay Pending, or are known to.
    Doubtful,
}

/// The risk of removing several workers together.
pub(crate) struct JointRisk {
    pub certainty: Certainty,
    /// The weight of the pods that the eviction itself harms.
    pub eviction: u64,
    /// That, and the weight of the pods that may find no node.
    pub harm: u64,
    /// The leaving workers, starting with the one that has the most pods at risk.
    pub worst_first: Vec<ServerName>,
}

impl JointRisk {
    /// Simulates the same drain as the preview. Returns `None` if the cluster was not observed.
    pub fn of(
        context: &PlanContext<'_>,
        pool: &Pool,
        costs: &RemovalCosts,
        leaving: &[ServerName],
        joining: &[(&ServerName, Capacity)],
    ) -> Option<Self> {
        let status = context.observed.pools.get(&pool.name)?;
        let predecessor = succession::swapped(leaving, joining.len());
        let joining = new_nodes(context, pool, joining, predecessor);
        let names: Vec<_> = leaving.iter().map(ServerName::as_str).collect();
        let forecast = Cluster::new(status, &joining).drain(&names, NodeFate::Deleted);

        let mut certainty = Certainty::Certain;
        let mut eviction = 0;
        let mut scheduling = u64::from(forecast.min_pending) * FAILURE;
        let mut ranked = Vec::new();
        for name in leaving {
            let Some(node) = status.nodes.get(name.as_str()) else {
                continue;
            };
            eviction += costs.of_node(name.as_str()).eviction;

            let mut of_node = match node.evictable {
                Some(_) => Certainty::Certain,
                None => Certainty::Doubtful,
            };
            let mut at_risk = 0;
            for (id, count) in &node.placed {
                let prediction = forecast.predictions.get(id);
                let (result, weight) = match prediction.and_then(|found| found.reason.as_ref()) {
                    None => continue,
                    Some(Reason::Likely) => (Certainty::Likely, LIKELY),
                    Some(Reason::Unschedulable(_)) => (Certainty::Doubtful, FAILURE),
                    Some(_) => (Certainty::Doubtful, DISRUPTION),
                };
                of_node = of_node.max(result);
                at_risk += u64::from(*count) * weight;
            }

            scheduling += match of_node {
                Certainty::Certain => 0,
                Certainty::Likely => LIKELY,
                Certainty::Doubtful => DISRUPTION,
            };
            certainty = certainty.max(of_node);
            ranked.push((Reverse(at_risk), name));
        }
        ranked.sort_unstable();

        Some(Self {
            certainty,
            eviction,
            harm: eviction + scheduling,
            worst_first: ranked.into_iter().map(|(_, name)| name.clone()).collect(),
        })
    }
}

/// The nearest size to a requested one at which every evicted pod is certain to find a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertainSize {
    /// The capacity of the remaining workers.
    pub capacity: Capacity,
    /// The decrease to request. Only one resource is not zero, and memory is in whole GiB.
    pub decrease: Capacity,
    /// That request as a command line.
    pub request: String,
}

impl CertainSize {
    pub fn describe(&self) -> String {
        format!(
            "All pods are certain to fit at {}",
            format::size(self.capacity)
        )
    }
}

/// Returns the worker that is closest in size to the healthy worker `server` and whose
/// removal harms no pod.
pub(crate) fn safer_removal(
    context: &PlanContext<'_>,
    pool: &Pool,
    server: &ServerName,
) -> Option<ServerName> {
    let status = context.observed.pools.get(&pool.name)?;
    if !is_healthy(status, server) || status.budgets.is_none() || !status.volumes_known {
        return None;
    }

    let costs = RemovalCosts::of(context, pool);
    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    let mut safe: Vec<_> = workers
        .filter(|name| *name != server && is_healthy(status, name))
        .filter(|name| costs.of_node(name.as_str()).harm() == 0 && !context.holds_replicas(name))
        .collect();
    safe.reverse();

    let size = pool.members.get(server)?.installed_capacity();
    let mut ordered = removal_order(context, pool, &costs, size, &safe);
    ordered.sort_by_key(|name| rank::distance(pool.members[*name].installed_capacity(), size));
    let name = ordered.into_iter().take(MAX_ALTERNATIVES).find(|name| {
        let risk = JointRisk::of(context, pool, &costs, std::slice::from_ref(name), &[]);
        risk.is_some_and(|risk| risk.harm == 0)
    })?;
    Some(name.clone())
}

fn is_healthy(status: &ClusterStatus, server: &ServerName) -> bool {
    status
        .nodes
        .get(server.as_str())
        .is_some_and(NodeStatus::is_schedulable)
}
