//! The autoscaler's questions: which spares help Pending pods, and whether a worker can go.
//!
//! The conventions are those of the Cluster Autoscaler FAQ.

use std::{cmp::Reverse, collections::BTreeSet};

use pooldeck_model::{
    Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
    cluster::scheduling::{HOSTNAME_LABEL, PodTemplate, TemplateId, Unmodelled},
    host::devices::count_gpus,
};

use super::new_node::new_node;
use crate::plan::{
    PlanContext,
    scheduler::{Cluster, NodeFate, Reason},
    sizing::select::CapacityWeights,
};

/// Pods of a lower priority are expendable and never cause a scale-up.
const PRIORITY_CUTOFF: i32 = -10;

/// The spares to add for unschedulable pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScaleUp {
    pub servers: Vec<ServerName>,
    /// Pods that another server would help, even if a limit leaves no room for it.
    pub helpable: u32,
    /// Pods that fit on none of the spares.
    pub misfits: u32,
    /// Names a workload that `servers` do not help, and why.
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
pub fn scale_up(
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
    let offered: Vec<_> = distinct(status, &waiting, &spares)
        .into_iter()
        .map(|it| spares[it].node.clone())
        .collect();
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
        // A GPU server joins only for pods that request GPUs.
        let is_justified = |(index, rest): &(usize, Vec<_>)| {
            spares[*index].capacity.gpus == 0 || gpu_pods(status, rest) < gpu_pods(status, &left)
        };
        let best = trials.filter(is_justified).min_by_key(|(index, rest)| {
            let capacity = spares[*index].capacity;
            (total(rest), capacity.gpus, weights.score(capacity))
        });
        let Some((index, rest)) = best.filter(|(_, rest)| total(rest) < total(&left)) else {
            break;
        };
        let spare = spares.remove(index);
        (left, budget) = (rest, budget.saturating_sub(spare.capacity));
        result.servers.push(spare.name.clone());
        nodes.push(spare.node);
    }
    let with_offered = Cluster::new(status, &offered);
    let misfits = left
        .iter()
        .filter(|(id, _)| !(is_modelled(&status.templates[*id]) && with_offered.fits(*id)));
    result.misfits = misfits.map(|(_, count)| count).sum();
    result.helpable = total(&waiting) - result.misfits;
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

/// Counts the pods that request GPUs.
fn gpu_pods(status: &ClusterStatus, pods: &[(TemplateId, u32)]) -> u32 {
    let pods = pods
        .iter()
        .filter(|(id, _)| count_gpus(&status.templates[*id].extended) > 0);
    pods.map(|(_, count)| count).sum()
}

/// Returns whether a pod that justifies a scale-up requests GPUs.
pub fn awaits_gpus(status: &ClusterStatus) -> bool {
    !status.pending_pods.is_empty() && gpu_pods(status, &unschedulable_pods(status)) > 0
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

/// Returns whether a pod runs wherever the simulation places it. An unbound claim does not matter:
/// unless its pod counts as awaiting a volume, it is bound once the pod fits a node.
pub(super) const fn is_modelled(pod: &PodTemplate) -> bool {
    matches!(pod.unmodelled, None | Some(Unmodelled::UnboundVolume))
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
                && node.taints.iter().all(|it| pod.tolerates(it))
                && pod
                    .volume_affinity
                    .iter()
                    .all(|it| it.matches(name, &node.labels))
        };
        seen.insert((
            (
                capacity.cores,
                capacity.memory,
                capacity.gpus,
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
            let may_fit = is_modelled(&status.templates[*id]);
            while *count > 0 && may_fit && cluster.schedule(*id) {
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

/// What must become of the pods of a worker that is removed automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Eviction {
    MustReschedule,
    /// A pod may stay Pending, unless it is a system pod or has a PodDisruptionBudget.
    MayStayPending,
}

/// Returns why `server` must not be removed automatically, or `None` if its pods can be evicted as `eviction`
/// demands, without losing data that they need.
pub fn scale_down_blocker(
    context: &PlanContext<'_>,
    pool: &Pool,
    server: &ServerName,
    eviction: Eviction,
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
    if has_local_volumes(context, status, server) == Some(true) {
        return Some("it has local-path volumes".to_owned());
    }
    for (pod, _) in status.pods_on(node).filter(|(it, _)| it.is_evictable()) {
        if let Some(objection) = eviction_objection(pod) {
            return Some(format!("{} {objection}", pod.workload));
        }
    }
    let cluster = Cluster::new(status, &[]);
    for (id, pending) in &status.pending_pods {
        if pending.awaiting_volume == pending.count || eviction == Eviction::MayStayPending {
            continue;
        }
        let pod = &status.templates[*id];
        // A pod that also fits elsewhere is waiting for something other than capacity.
        let fits_elsewhere = || {
            cluster.fits(*id)
                && status
                    .nodes
                    .keys()
                    .any(|other| other != name && cluster.obstacle(*id, other).is_none())
        };
        if deserves_capacity(pod) && cluster.could_use(*id, name) && !fits_elsewhere() {
            return Some(format!("{} is Pending and could use it", pod.workload));
        }
    }
    // A pod that must wait for the Node's deletion would be down, or stall the drain on its budget.
    [NodeFate::Deleted, NodeFate::Cordoned]
        .into_iter()
        .find_map(|fate| {
            let predictions = cluster.drain(&[name], fate).predictions.into_iter();
            let mut predictions = predictions.filter(|(id, _)| {
                let pod = &status.templates[*id];
                eviction == Eviction::MustReschedule
                    || pod.budget.is_some()
                    || pod.workload.namespace == "kube-system"
            });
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

/// Returns the largest of a node's CPU, memory and GPU requests in percent of allocatable, rounded down.
pub fn node_utilization(cluster: &ClusterStatus, node: &str) -> Option<u64> {
    let node = cluster.nodes.get(node)?;
    let percent = |part: u64, total| part.saturating_mul(100).checked_div(total);
    let cpu = percent(node.requested_millicores, node.allocatable_millicores)?;
    let gpus = percent(cluster.requested_gpus(node), node.allocatable_gpus()).unwrap_or(0);
    Some(
        cpu.max(gpus)
            .max(percent(node.requested_memory.0, node.allocatable_memory.0)?),
    )
}

/// Returns whether `node` has `local-path` volumes or a bound PersistentVolume that exists only
/// there, or `None` if that is unknown.
pub fn has_local_volumes(
    context: &PlanContext<'_>,
    cluster: &ClusterStatus,
    node: &ServerName,
) -> Option<bool> {
    if (context.facts(node)).is_some_and(|it| it.devices.local_volumes.is_some()) {
        return Some(true);
    }
    let pods = cluster.nodes.get(node.as_str())?.evictable.as_ref()?;
    cluster
        .volumes_known
        .then(|| pods.named.iter().any(|it| it.local_volume))
}
