//! Ranks workers by the harm that removing them would do.

use std::{cmp::Reverse, collections::BTreeMap};

use pooldeck_model::{Capacity, ClusterStatus, NodeStatus, Pool, Role, ServerName};
use serde::{Deserialize, Serialize};

use super::{
    availability::Availability, losses::Loss, new_node::new_node, replacement::EvictedPods,
};
use crate::plan::{
    PlanContext, format,
    scheduler::{Cluster, NodeFate, Reason},
};

/// A pod that does not return as it was weighs as much as this many pods that lose ephemeral data.
/// So does one whose annotation asks that it is not evicted.
pub(crate) const OUTAGE_WEIGHT: usize = 100;

/// Draining every node in turn takes quadratic time, so larger clusters get a cheaper estimate.
pub(crate) const MAX_SIMULATED_NODES: usize = 100;

/// How many workers are examined for outages before none is suggested in place of a harmful one.
const MAX_ALTERNATIVES: usize = 10;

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
        (
            name.as_str(),
            scheduling + eviction_risk(status, name, node),
        )
    });
    risks.collect()
}

/// Weighs the pods that an eviction harms, or that delay a drain. An uninspected node counts as one outage.
fn eviction_risk(status: &ClusterStatus, name: &str, node: &NodeStatus) -> usize {
    let Some(pods) = &node.evictable else {
        return OUTAGE_WEIGHT;
    };

    let mut risk = pods.awaited.len();
    for pod in &pods.named {
        let losses = Loss::of(pod, true, NodeFate::Deleted);
        let fails = losses.iter().any(|loss| loss.result().is_failure());
        risk += if fails { OUTAGE_WEIGHT } else { 1 };
    }

    // Without any check, a Job's pod is known to lose its progress, and an operator's to be uncertain.
    let mut has_findings = false;
    for (pod, count) in status.pods_on(node).filter(|(pod, _)| pod.is_evictable()) {
        let workload = &pod.workload;
        if workload.is_job() || !(workload.has_built_in_controller() || pod.belongs_to_node) {
            risk += count as usize;
        }
        if pod.eviction_veto().is_some() {
            risk += count as usize * OUTAGE_WEIGHT;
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
            risk += concern.pods as usize * OUTAGE_WEIGHT;
        }
    }
    risk
}

/// Weighs the pods that stay Pending without `node`. Zero only if all are certain to reschedule.
fn scheduling_risk(cluster: &Cluster<'_>, node: &str) -> usize {
    let forecast = cluster.drain_bounds(&[node], NodeFate::Deleted);
    let is_at_risk = forecast
        .predictions
        .values()
        .any(|prediction| prediction.reason.is_some());
    forecast.min_pending as usize * OUTAGE_WEIGHT + usize::from(is_at_risk)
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
    /// How many pods stay Pending at least.
    pending: u32,
    /// The weight of the pods that the eviction itself harms.
    pub eviction: usize,
    /// The leaving workers, starting with the one that has the most pods at risk.
    pub worst_first: Vec<ServerName>,
}

impl JointRisk {
    /// Simulates the same drain as the preview. Returns `None` if the cluster was not observed.
    pub fn of(
        context: &PlanContext<'_>,
        pool: &Pool,
        leaving: &[ServerName],
        joining: &[(&ServerName, Capacity)],
    ) -> Option<Self> {
        let status = context.observed.pools.get(&pool.name)?;
        let joining: Vec<_> = joining
            .iter()
            .map(|worker| new_node(context, pool, *worker))
            .collect();
        let names: Vec<_> = leaving.iter().map(ServerName::as_str).collect();
        let forecast = Cluster::new(status, &joining).drain(&names, NodeFate::Deleted);

        let mut certainty = Certainty::Certain;
        let mut eviction = 0;
        let mut ranked = Vec::new();
        for name in leaving {
            let Some(node) = status.nodes.get(name.as_str()) else {
                continue;
            };
            eviction += eviction_risk(status, name.as_str(), node);
            if node.evictable.is_none() {
                certainty = Certainty::Doubtful;
            }

            let mut at_risk = 0;
            for (id, count) in &node.placed {
                let prediction = forecast.predictions.get(id);
                let (result, weight) = match prediction.and_then(|found| found.reason.as_ref()) {
                    None => continue,
                    Some(Reason::Likely) => (Certainty::Likely, 1),
                    Some(Reason::Unschedulable(_)) => (Certainty::Doubtful, OUTAGE_WEIGHT),
                    Some(_) => (Certainty::Doubtful, 1),
                };
                certainty = certainty.max(result);
                at_risk += *count as usize * weight;
            }
            ranked.push((Reverse(at_risk), name));
        }
        ranked.sort_unstable();

        Some(Self {
            certainty,
            pending: forecast.min_pending,
            eviction,
            worst_first: ranked.into_iter().map(|(_, name)| name.clone()).collect(),
        })
    }

    /// Returns a key by which the safer removal sorts first. Harm comes before certainty, so that no
    /// data is given up to turn a likely result into a certain one.
    pub fn rank(&self) -> (usize, Certainty) {
        let doubt = usize::from(self.certainty == Certainty::Doubtful);
        let harm = self.pending as usize * OUTAGE_WEIGHT + self.eviction + doubt;
        (harm, self.certainty)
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

    let cluster = Cluster::new(status, &[]);
    let risks = removal_risks(&cluster);
    let size = pool.members.get(server)?.capacity;
    let safe = pool.with_role(Role::Worker).filter(|(name, _)| {
        *name != server
            && is_healthy(status, name)
            && risks.get(name.as_str()) == Some(&0)
            && !context.holds_replicas(name)
    });
    let mut safe: Vec<_> = safe.collect();
    safe.sort_by_key(|(_, member)| {
        (
            member.capacity.cores.abs_diff(size.cores),
            member.capacity.memory.0.abs_diff(size.memory.0),
        )
    });

    let availability = Availability::new(&cluster, pool.patching.replace_first);
    let mut closest = safe.into_iter().take(MAX_ALTERNATIVES);
    let (name, _) =
        closest.find(|(name, _)| availability.outages_without(name.as_str()).is_empty())?;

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
