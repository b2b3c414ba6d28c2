//! Ranks workers by the harm that removing them would do.

use std::collections::BTreeMap;

use pooldeck_model::{NodeStatus, Pool, Role, ServerName};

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
                .map_or(0, |it| *it as usize * OUTAGE_WEIGHT),
            None => scheduling_risk(cluster, name),
        };
        let named = node.evictable.as_ref().map_or(OUTAGE_WEIGHT, |pods| {
            pods.named
                .iter()
                .map(|it| if it.local_volume { OUTAGE_WEIGHT } else { 1 })
                .sum::<usize>()
                + pods.awaited.len()
        });
        (name.as_str(), scheduling + named)
    });
    risks.collect()
}

fn scheduling_risk(cluster: &Cluster<'_>, node: &str) -> usize {
    let forecast = cluster.drain(&[node], NodeFate::Deleted);
    forecast.min_pending as usize * OUTAGE_WEIGHT
        + usize::from(forecast.predictions.values().any(|it| it.reason.is_some()))
}

/// Returns how many pods stay Pending if `nodes` are removed together, and the nodes that have
/// unschedulable ones.
pub(crate) fn stranded_by<'a>(cluster: &Cluster<'_>, nodes: &[&'a str]) -> (u32, Vec<&'a str>) {
    let forecast = cluster.drain(nodes, NodeFate::Deleted);
    let is_stranded = |(id, _): &(usize, u32)| {
        forecast
            .predictions
            .get(id)
            .is_some_and(|it| it.unschedulable > 0)
    };
    let hosts = nodes.iter().filter(|name| {
        cluster
            .status
            .nodes
            .get(**name)
            .is_some_and(|it| it.placed.iter().any(is_stranded))
    });
    (forecast.min_pending, hosts.copied().collect())
}

/// Returns the worker that is closest in size to the healthy worker `server` and whose
/// removal harms no pod.
pub(crate) fn safer_removal(
    context: &PlanContext<'_>,
    pool: &Pool,
    server: &ServerName,
) -> Option<ServerName> {
    let status = context.observed.pools.get(&pool.name)?;
    let is_healthy = |name: &ServerName| {
        status
            .nodes
            .get(name.as_str())
            .is_some_and(NodeStatus::is_schedulable)
    };
    if !is_healthy(server) || status.budgets.is_none() || !status.volumes_known {
        return None;
    }
    let cluster = Cluster::new(status, &[]);
    let (risks, size) = (removal_risks(&cluster), pool.members.get(server)?.capacity);
    let safe = pool.with_role(Role::Worker).filter(|(name, _)| {
        *name != server && is_healthy(name) && risks.get(name.as_str()) == Some(&0)
    });
    let (name, _) = safe.min_by_key(|(_, it)| {
        (
            it.capacity.cores.abs_diff(size.cores),
            it.capacity.memory.0.abs_diff(size.memory.0),
        )
    })?;
    (scheduling_risk(&cluster, name.as_str()) == 0).then(|| name.clone())
}
