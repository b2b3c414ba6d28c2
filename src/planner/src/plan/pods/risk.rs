//! Ranks workers by the harm that removing them would do.

use std::collections::BTreeMap;

use pooldeck_model::{ClusterStatus, NodeStatus, Pool, Role, ServerName};

use crate::plan::{
    PlanContext,
    scheduler::{Cluster, NodeFate},
};

/// An unschedulable pod or a lost volume weighs as much as this many pods with an emptyDir.
pub(crate) const OUTAGE_WEIGHT: usize = 100;

/// Draining every node in turn takes quadratic time, so larger clusters get a cheaper estimate.
const MAX_SIMULATED_NODES: usize = 100;

/// Returns, by node, the weighted number of pods that removing it alone would harm. Zero is safe.
pub fn removal_risks<'a>(cluster: &Cluster<'a>) -> BTreeMap<&'a str, usize> {
    let status = cluster.status;
    let estimate = (status.nodes.len() > MAX_SIMULATED_NODES).then(|| cluster.stranded_pods());

    let risks = status.nodes.iter().map(|(name, node)| {
        let scheduling = match &estimate {
            Some(stranded) => stranded
                .get(name.as_str())
                .map_or(0, |pods| *pods as usize * OUTAGE_WEIGHT),
            None => scheduling_risk(cluster, name),
        };
        (name.as_str(), scheduling + eviction_risk(node))
    });
    risks.collect()
}

/// Weighs the pods that lose data or delay a drain. An uninspected node counts as one outage.
fn eviction_risk(node: &NodeStatus) -> usize {
    let Some(pods) = &node.evictable else {
        return OUTAGE_WEIGHT;
    };
    let named: usize = pods
        .named
        .iter()
        .map(|pod| if pod.local_volume { OUTAGE_WEIGHT } else { 1 })
        .sum();
    named + pods.awaited.len()
}

/// Weighs the pods that stay Pending without `node`. Zero only if all are certain to reschedule.
fn scheduling_risk(cluster: &Cluster<'_>, node: &str) -> usize {
    let forecast = cluster.drain(&[node], NodeFate::Deleted);
    let is_at_risk = forecast
        .predictions
        .values()
        .any(|prediction| prediction.reason.is_some());
    forecast.min_pending as usize * OUTAGE_WEIGHT + usize::from(is_at_risk)
}

/// Returns how many pods stay Pending if `nodes` are removed together, and the nodes that have
/// unschedulable ones.
pub(crate) fn stranded_by<'a>(cluster: &Cluster<'_>, nodes: &[&'a str]) -> (u32, Vec<&'a str>) {
    let forecast = cluster.drain(nodes, NodeFate::Deleted);

    let mut hosts = Vec::new();
    for &name in nodes {
        let Some(node) = cluster.status.nodes.get(name) else {
            continue;
        };
        let has_stranded_pods = node
            .placed
            .iter()
            .filter_map(|(id, _)| forecast.predictions.get(id))
            .any(|prediction| prediction.unschedulable > 0);
        if has_stranded_pods {
            hosts.push(name);
        }
    }
    (forecast.min_pending, hosts)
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

    let cluster = Cluster::new(status, &[]);
    let risks = removal_risks(&cluster);
    let size = pool.members.get(server)?.capacity;
    let safe = pool.with_role(Role::Worker).filter(|(name, _)| {
        *name != server
            && is_healthy(status, name)
            && risks.get(name.as_str()) == Some(&0)
            && !context.holds_replicas(name)
    });
    let (name, _) = safe.min_by_key(|(_, member)| {
        (
            member.capacity.cores.abs_diff(size.cores),
            member.capacity.memory.0.abs_diff(size.memory.0),
        )
    })?;

    // In a large cluster the risks are estimates, so confirm the choice with a full simulation.
    if scheduling_risk(&cluster, name.as_str()) > 0 {
        return None;
    }
    Some(name.clone())
}

fn is_healthy(status: &ClusterStatus, server: &ServerName) -> bool {
    status
        .nodes
        .get(server.as_str())
        .is_some_and(NodeStatus::is_schedulable)
}
