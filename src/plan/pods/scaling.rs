//! The autoscaler's questions: which spares help Pending pods, and whether a worker can go.
//!
//! The conventions are those of the Cluster Autoscaler FAQ.

use std::{cmp::Reverse, collections::BTreeSet};

use super::new_node::new_node;
use crate::{
    model::{
        Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
        scheduling::{HOSTNAME_LABEL, PodTemplate, TemplateId},
    },
    plan::{PlanContext, select::CapacityWeights},
    scheduler::{Cluster, NodeFate, Reason},
};

/// Pods of a lower priority are expendable and never cause a scale-up.
const PRIORITY_CUTOFF: i32 = -10;

/// The spares to add for unschedulable pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScaleUp {
    pub servers: Vec<ServerName>,
    /// Pods that could run once `servers` have joined.
    pub helped: u32,
    pub remaining: u32,
    /// Names a workload with remaining pods, and why it is not helped.
    pub reason: Option<String>,
}

struct Spare<'a> {
    name: &'a ServerName,
    capacity: Capacity,
    node: (String, NodeStatus),
}

/// Repeatedly picks the spare that helps most pods; then the smallest, then the first.
///
/// Pods that fit an existing node in the simulation are ignored. Whatever holds them is not
/// modelled, so adding servers for them might never end.
pub(crate) fn scale_up(
    context: &PlanContext<'_>,
    pool: &Pool,
    spares: &[(&ServerName, Capacity)],
    max_servers: usize,
    max_added: Capacity,
) -> ScaleUp {
    let mut result = ScaleUp::default();
    let Some(status) = context
        .observed
        .pools
        .get(&pool.name)
        .filter(|it| !it.pending_pods.is_empty())
    else {
        return result;
    };
    let waiting = unschedulable_pods(status);
    if waiting.is_empty() {
        return result;
    }
    let total = |pods: &[(TemplateId, u32)]| pods.iter().map(|(_, count)| count).sum::<u32>();
    let spare = |&(name, capacity)| Spare {
        name,
        capacity,
        node: new_node(context, pool, (name, capacity)),
    };
    let mut spares: Vec<Spare<'_>> = spares.iter().map(spare).collect();
    let weights = CapacityWeights::of(Capacity::default());
    let (mut nodes, mut left, mut budget) = (Vec::new(), waiting.clone(), max_added);
    while !left.is_empty() && nodes.len() < max_servers {
        let affordable = distinct(status, &waiting, &spares)
            .into_iter()
            .filter(|it| budget.covers(spares[*it].capacity));
        let trials = affordable.map(|index| {
            let nodes = with_node(&nodes, &spares[index]);
            (
                index,
                place(status, &mut Cluster::new(status, &nodes), &waiting),
            )
        });
        let best = trials
            .min_by_key(|(index, rest)| (total(rest), weights.score(spares[*index].capacity)));
        let Some((index, rest)) = best.filter(|(_, rest)| total(rest) < total(&left)) else {
            break;
        };
        let spare = spares.remove(index);
        (left, budget) = (rest, budget.saturating_sub(spare.capacity));
        result.servers.push(spare.name.clone());
        nodes.push(spare.node);
    }
    result.remaining = total(&left);
    result.helped = total(&waiting) - result.remaining;
    result.reason = left.first().map(|(id, _)| {
        let candidates = distinct(status, &waiting, &spares)
            .into_iter()
            .map(|it| &spares[it]);
        format!(
            "{}: {}",
            status.templates[*id].workload,
            explain(status, *id, candidates)
        )
    });
    result
}

fn with_node(nodes: &[(String, NodeStatus)], spare: &Spare<'_>) -> Vec<(String, NodeStatus)> {
    nodes.iter().chain([&spare.node]).cloned().collect()
}

/// Returns the pods that justify a scale-up, highest priority and largest first.
fn unschedulable_pods(status: &ClusterStatus) -> Vec<(TemplateId, u32)> {
    let cluster = Cluster::new(status, &[]);
    let pending = status
        .pending_pods
        .iter()
        .map(|(id, pods)| (*id, pods.unschedulable));
    let mut pods: Vec<_> = pending
        .filter(|(id, count)| {
            *count > 0 && deserves_capacity(&status.templates[*id]) && !cluster.fits(*id)
        })
        .collect();
    pods.sort_by_key(|(id, _)| {
        Reverse((
            status.templates[*id].priority,
            status.templates[*id].requests,
        ))
    });
    pods
}

fn deserves_capacity(pod: &PodTemplate) -> bool {
    pod.priority >= PRIORITY_CUTOFF && pod.is_evictable()
}

/// Returns the index of the first of each set of spares that the pods cannot tell apart.
fn distinct(
    status: &ClusterStatus,
    pods: &[(TemplateId, u32)],
    spares: &[Spare<'_>],
) -> Vec<usize> {
    let keys: BTreeSet<&str> = status
        .templates
        .iter()
        .flat_map(PodTemplate::topology_keys)
        .filter(|it| *it != HOSTNAME_LABEL)
        .collect();
    let ids = pods.iter().map(|(id, _)| id).chain(&status.daemon_sets);
    let templates: Vec<_> = ids.map(|id| &status.templates[*id]).collect();
    let needs_extended = templates.iter().any(|it| !it.extended.is_empty());
    let mut seen = BTreeSet::new();
    let is_first = |index: &usize| {
        let Spare {
            capacity,
            node: (name, node),
            ..
        } = &spares[*index];
        let selects = |pod: &&PodTemplate| {
            pod.selects_node(name, &node.labels)
                && pod
                    .volume_affinity
                    .iter()
                    .all(|it| it.matches(name, &node.labels))
        };
        seen.insert((
            (
                capacity.cores,
                capacity.memory,
                needs_extended.then_some(&node.extended),
            ),
            templates.iter().map(selects).collect::<Vec<_>>(),
            keys.iter()
                .map(|key| node.labels.get(*key))
                .collect::<Vec<_>>(),
        ))
    };
    (0..spares.len()).filter(is_first).collect()
}

/// Schedules as many of `pods` as it can and returns the rest.
fn place(
    status: &ClusterStatus,
    cluster: &mut Cluster<'_>,
    pods: &[(TemplateId, u32)],
) -> Vec<(TemplateId, u32)> {
    let mut left = pods.to_vec();
    // A placement can satisfy the affinity or spread constraint of an earlier pod.
    let mut progressed = true;
    while std::mem::take(&mut progressed) {
        left.retain_mut(|(id, count)| {
            while *count > 0 && status.templates[*id].unmodelled.is_none() && cluster.schedule(*id)
            {
                *count -= 1;
                progressed = true;
            }
            *count > 0
        });
    }
    left
}

/// Explains why none of the unused `spares` was picked for a pod.
fn explain<'a>(
    status: &ClusterStatus,
    id: TemplateId,
    spares: impl Iterator<Item = &'a Spare<'a>>,
) -> String {
    let pod = &status.templates[id];
    if let Some(feature) = pod.unmodelled {
        return Reason::Unmodelled(feature).to_string();
    }
    let mut obstacles = Vec::new();
    for spare in spares {
        let cluster = Cluster::new(status, std::slice::from_ref(&spare.node));
        if cluster.fits(id) {
            return "another server would exceed a limit".to_owned();
        }
        obstacles.push(cluster.obstacle(id, spare.name.as_str()));
    }
    match obstacles.into_iter().max() {
        None => "no spare is available".to_owned(),
        Some(None) => "no spare is known to have the resources that it requests".to_owned(),
        Some(Some(obstacle)) => format!("no spare fits ({})", obstacle.describe(pod)),
    }
}

/// Returns why `server` must not be removed automatically, or `None` if every pod is certain to
/// reschedule without losing data that it needs.
pub(crate) fn scale_down_blocker(
    context: &PlanContext<'_>,
    pool: &Pool,
    server: &ServerName,
) -> Option<String> {
    let name = server.as_str();
    let known = context
        .cluster(pool)
        .ok()
        .filter(|it| it.volumes_known && it.budgets.is_some());
    let known = known.and_then(|it| {
        let node = it.nodes.get(name)?;
        Some((it, node, node.evictable.as_ref()?))
    });
    let Some((status, node, evictable)) = known else {
        return Some("its pods, volumes or PodDisruptionBudgets are unknown".to_owned());
    };
    if node.scale_down_disabled {
        return Some("it has the scale-down-disabled annotation".to_owned());
    }
    for pod in &evictable.named {
        if pod.local_volume {
            return Some(format!("{} has a local PersistentVolume", pod.name));
        }
        if let Some(budget) = pod.blocked_by.first() {
            return Some(format!("PodDisruptionBudget {budget} blocks {}", pod.name));
        }
    }
    for (pod, _) in status.pods_on(node).filter(|(it, _)| it.is_evictable()) {
        if let Some(objection) = eviction_objection(pod) {
            return Some(format!("{} {objection}", pod.workload));
        }
    }
    let cluster = Cluster::new(status, &[]);
    for id in status.pending_pods.keys() {
        let pod = &status.templates[*id];
        if deserves_capacity(pod) && cluster.could_use(*id, name) {
            return Some(format!("{} is Pending and could use it", pod.workload));
        }
    }
    // A pod that must wait for the Node's deletion would be down, or stall the drain on its budget.
    [NodeFate::Deleted, NodeFate::Cordoned]
        .into_iter()
        .find_map(|fate| {
            let mut predictions = cluster.drain(&[name], fate).predictions.into_iter();
            predictions.find_map(|(id, it)| {
                let verb = if it.unschedulable > 0 {
                    "would"
                } else {
                    "might"
                };
                Some(format!(
                    "{} {verb} not reschedule: {}",
                    status.templates[id].workload, it.reason?
                ))
            })
        })
}

fn eviction_objection(pod: &PodTemplate) -> Option<&'static str> {
    let workload = &pod.workload;
    let is_system = workload.namespace == "kube-system" && workload.name != "coredns";
    match pod.safe_to_evict {
        Some(false) => Some("is annotated safe-to-evict=false"),
        None if workload.is_bare_pod() => Some("has no controller"),
        None if pod.needs_local_data => Some("has local data"),
        None if is_system && pod.budget.is_none() => {
            Some("is a system workload without a PodDisruptionBudget")
        }
        _ => None,
    }
}

/// Returns the larger of a node's CPU and memory requests in percent of allocatable, rounded down.
pub(crate) fn node_utilization(cluster: &ClusterStatus, node: &str) -> Option<u64> {
    let node = cluster.nodes.get(node)?;
    let percent = |part: u64, total| part.saturating_mul(100).checked_div(total);
    let cpu = percent(node.requested_millicores, node.allocatable_millicores)?;
    Some(cpu.max(percent(node.requested_memory.0, node.allocatable_memory.0)?))
}

/// Returns whether a bound PersistentVolume exists only on `node`, or `None` if that is unknown.
pub(crate) fn has_local_volumes(cluster: &ClusterStatus, node: &str) -> Option<bool> {
    let pods = cluster.nodes.get(node)?.evictable.as_ref()?;
    cluster
        .volumes_known
        .then(|| pods.named.iter().any(|it| it.local_volume))
}
