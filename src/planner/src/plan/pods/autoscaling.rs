//! The autoscaler's questions: which spares help Pending pods, and whether a worker can go.
//!
//! The conventions are those of the Cluster Autoscaler FAQ.

use std::{cmp::Reverse, collections::BTreeSet};

use pooldeck_model::{
    Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
    cluster::{
        pods::EvictablePods,
        scheduling::{HOSTNAME_LABEL, PodTemplate, TemplateId, Unmodelled},
    },
    host::devices::count_gpus,
};

use super::{
    ClusterView, WorkloadResult, availability::Availability, new_node::new_node,
    replacement::EvictedPods,
};
use crate::plan::{
    PlanContext,
    checks::stored_data,
    kube_scheduler::{Cluster, NodeFate, Reason},
    sizing::rank,
};

/// Pods of a lower priority are expendable and never cause a scale-up.
const PRIORITY_CUTOFF: i32 = -10;

const UNINSPECTED: &str = "its pods, volumes or PodDisruptionBudgets are unknown";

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

/// A spare server, with the Node that it would become.
struct Spare<'a> {
    name: &'a ServerName,
    capacity: Capacity,
    node: (String, NodeStatus),
}

/// The simulated result of adding one more spare.
struct Trial {
    /// An index into the unused spares.
    index: usize,
    unplaced: Vec<(TemplateId, u32)>,
}

/// Selects up to `max_servers` spares, within `max_added` in total, for the unschedulable pods.
///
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
    let Some(status) = context.observed.pools.get(&pool.name) else {
        return result;
    };
    if status.pending_pods.is_empty() {
        return result;
    }
    let waiting = unschedulable_pods(status);
    if waiting.is_empty() {
        return result;
    }

    let mut spares: Vec<Spare<'_>> = spares
        .iter()
        .map(|&(name, capacity)| Spare {
            name,
            capacity,
            node: new_node(context, pool, (name, capacity)),
        })
        .collect();
    let mut offered = Vec::new();
    let mut offered_without_gpus = Vec::new();
    for index in distinct(status, &waiting, &spares) {
        let spare = &spares[index];
        offered.push(spare.node.clone());
        if spare.capacity.gpus == 0 {
            offered_without_gpus.push(spare.node.clone());
        }
    }

    let mut joining = Vec::new();
    let mut unplaced = waiting.clone();
    let mut budget = max_added;
    while !unplaced.is_empty() && joining.len() < max_servers {
        let Some(best) = best_trial(status, &waiting, &unplaced, &joining, &spares, budget) else {
            break;
        };
        if total_pods(&best.unplaced) >= total_pods(&unplaced) {
            break;
        }

        let spare = spares.remove(best.index);
        unplaced = best.unplaced;
        budget = budget.saturating_sub(spare.capacity);
        result.servers.push(spare.name.clone());
        joining.push(spare.node);
    }

    // A remaining pod is helpable if some kind of spare is known to hold it, whatever the limits.
    let with_offered = Cluster::new(status, &offered);
    let without_gpus = Cluster::new(status, &offered_without_gpus);
    for (id, count) in &unplaced {
        let pod = &status.templates[*id];
        let cluster = if requests_gpus(pod) {
            &with_offered
        } else {
            &without_gpus
        };
        if !is_modelled(pod) || !cluster.fits(*id) {
            result.misfits += count;
        }
    }
    result.helpable = total_pods(&waiting) - result.misfits;

    if let Some(&(id, _)) = unplaced.first() {
        let unused = distinct(status, &waiting, &spares)
            .into_iter()
            .map(|index| &spares[index]);
        let workload = &status.templates[id].workload;
        result.reason = Some(format!("{workload}: {}", explain(status, id, unused)));
    }
    result
}

/// Tries each kind of spare within `budget` beside the `joining` nodes, and returns the best result.
///
/// Each trial simulates scheduling all `waiting` pods. `unplaced` is the baseline: the pods that stay
/// Pending if only the `joining` nodes are added.
fn best_trial(
    status: &ClusterStatus,
    waiting: &[(TemplateId, u32)],
    unplaced: &[(TemplateId, u32)],
    joining: &[(String, NodeStatus)],
    spares: &[Spare<'_>],
    budget: Capacity,
) -> Option<Trial> {
    let trials = distinct(status, waiting, spares)
        .into_iter()
        .filter(|index| budget.covers(spares[*index].capacity))
        .map(|index| {
            let nodes = with_node(joining, &spares[index]);
            Trial {
                index,
                unplaced: place(status, &mut Cluster::new(status, &nodes), waiting),
            }
        });

    // A GPU server joins only for pods that request GPUs.
    let justified = trials.filter(|trial| {
        spares[trial.index].capacity.gpus == 0
            || gpu_pods(status, &trial.unplaced) < gpu_pods(status, unplaced)
    });

    justified.min_by_key(|trial| {
        let capacity = spares[trial.index].capacity;
        (
            total_pods(&trial.unplaced),
            capacity.gpus,
            rank::score(capacity),
        )
    })
}

fn total_pods(pods: &[(TemplateId, u32)]) -> u32 {
    pods.iter().map(|(_, count)| count).sum()
}

fn requests_gpus(pod: &PodTemplate) -> bool {
    count_gpus(&pod.extended) > 0
}

/// Counts the pods that request GPUs.
fn gpu_pods(status: &ClusterStatus, pods: &[(TemplateId, u32)]) -> u32 {
    pods.iter()
        .filter(|(id, _)| requests_gpus(&status.templates[*id]))
        .map(|(_, count)| count)
        .sum()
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
    let mut pods: Vec<_> = status
        .pending_pods
        .iter()
        .map(|(id, pods)| (*id, pods.unschedulable))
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
    // Every spare has its own hostname, so that label would make all of them distinct.
    let keys: BTreeSet<&str> = status
        .templates
        .iter()
        .flat_map(PodTemplate::topology_keys)
        .filter(|key| *key != HOSTNAME_LABEL)
        .collect();
    let ids = pods.iter().map(|(id, _)| id).chain(&status.daemon_sets);
    let templates: Vec<_> = ids.map(|id| &status.templates[*id]).collect();
    let needs_extended = templates.iter().any(|pod| !pod.extended.is_empty());

    let mut seen = BTreeSet::new();
    let mut firsts = Vec::new();
    for (index, spare) in spares.iter().enumerate() {
        let (name, node) = &spare.node;
        let capacity = spare.capacity;
        let extended = needs_extended.then_some(&node.extended);
        let size = (capacity.cores, capacity.memory, capacity.gpus, extended);
        let admitted: Vec<_> = templates
            .iter()
            .map(|pod| admits(name, node, pod))
            .collect();
        let domains: Vec<_> = keys.iter().map(|key| node.labels.get(*key)).collect();

        if seen.insert((size, admitted, domains)) {
            firsts.push(index);
        }
    }
    firsts
}

/// Returns whether the name, labels and taints of a node suit `pod` and its volumes.
fn admits(name: &str, node: &NodeStatus, pod: &PodTemplate) -> bool {
    pod.selects_node(name, &node.labels)
        && node.taints.iter().all(|taint| pod.tolerates(taint))
        && pod
            .volume_affinity
            .iter()
            .all(|affinity| affinity.matches(name, &node.labels))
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
    while progressed {
        progressed = false;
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
    if !is_modelled(pod)
        && let Some(feature) = pod.unmodelled
    {
        return Reason::Unmodelled(feature).to_string();
    }

    let mut obstacles = Vec::new();
    let mut fits_gpu_server = false;
    for spare in spares {
        let cluster = Cluster::new(status, std::slice::from_ref(&spare.node));
        if !cluster.fits(id) {
            obstacles.push(cluster.obstacle(id, spare.name.as_str()));
        } else if spare.capacity.gpus > 0 && !requests_gpus(pod) {
            fits_gpu_server = true;
        } else {
            return "another server would exceed a limit".to_owned();
        }
    }
    if fits_gpu_server {
        return "only a GPU server fits, and the pod requests no GPU".to_owned();
    }

    // The greatest obstacle is that of the spare that passed the most filters.
    match obstacles.into_iter().max() {
        None => "no spare is available".to_owned(),
        Some(None) => "no spare is known to have the resources that it requests".to_owned(),
        Some(Some(obstacle)) => format!("no spare fits ({})", obstacle.describe(pod)),
    }
}

/// What must become of the pods of a worker that is removed automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodRequirement {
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
    eviction: PodRequirement,
) -> Option<String> {
    let cluster = ClusterView::of_pool(context, pool).filter(|_| context.cluster(pool).is_ok());
    let Some(cluster) = cluster else {
        return Some(UNINSPECTED.to_owned());
    };
    let data_obstacle = stored_data::removal_obstacle(context, cluster.status, server);
    cluster_blocker(cluster, server.as_str(), eviction, data_obstacle)
}

/// Like [`scale_down_blocker`], for any cluster. `data_obstacle` is why the node's data keeps it.
pub(super) fn cluster_blocker(
    view: ClusterView<'_>,
    name: &str,
    eviction: PodRequirement,
    data_obstacle: Option<String>,
) -> Option<String> {
    let status = view.status;
    let Some((node, evictable)) = inspected_node(status, name) else {
        return Some(UNINSPECTED.to_owned());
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
    if let Some(pod) = evictable.held_by_finalizers.keys().next() {
        return Some(format!("a finalizer holds the deleted pod {pod}"));
    }
    if data_obstacle.is_some() {
        return data_obstacle;
    }
    for (pod, _) in status.pods_on(node).filter(|(pod, _)| pod.is_evictable()) {
        if let Some(objection) = eviction_objection(pod) {
            return Some(format!("{} {objection}", pod.workload));
        }
    }
    if let Some(pod) = evictable.named.iter().find(|pod| pod.local_data) {
        return Some(format!("{} has local data", pod.workload()));
    }
    if let Some(blocker) = replacement_blocker(status, name, node) {
        return Some(blocker);
    }

    // The simulations are the expensive part, so they come last.
    let cluster = Cluster::new(status, &[]);
    if eviction == PodRequirement::MustReschedule
        && let Some(pod) = pending_pod_that_needs(&cluster, name)
    {
        return Some(format!("{} is Pending and could use it", pod.workload));
    }
    rescheduling_blocker(&cluster, name, eviction)
        .or_else(|| outage_blocker(&cluster, view.settings.replace_first, name))
}

/// Describes the first workload on `node` that may be down for longer than its new pod takes to start.
///
/// As for Cluster Autoscaler, that time alone is no obstacle. A PodDisruptionBudget makes it one.
fn outage_blocker(cluster: &Cluster<'_>, replaces_first: bool, node: &str) -> Option<String> {
    let outages = Availability::new(cluster, replaces_first).outages_without(node);
    let (workload, concern) = outages
        .into_iter()
        .find(|(_, concern)| concern.result != WorkloadResult::Interrupted)?;
    Some(format!("{workload}: {}", concern.describe(concern.pods)))
}

/// Describes the first workload on the node whose pods may not be replaced.
///
/// A workload that has not been checked is no blocker: the captain checks it, and then decides
/// again, before it starts an automatic run.
fn replacement_blocker(status: &ClusterStatus, name: &str, node: &NodeStatus) -> Option<String> {
    for evicted in EvictedPods::on(status, name) {
        // The annotation accepts a risk or the end of a Job, but not an outage that is known.
        let is_safe_to_evict = status
            .pods_on(node)
            .filter(|(pod, _)| pod.workload == *evicted.workload)
            .all(|(pod, _)| pod.safe_to_evict == Some(true));

        for concern in evicted.concerns() {
            let is_acceptable = matches!(
                concern.result,
                WorkloadResult::Uncertain | WorkloadResult::JobFails
            );
            if !(is_safe_to_evict && is_acceptable) {
                return Some(format!(
                    "{}: {}",
                    evicted.workload,
                    concern.describe(evicted.count())
                ));
            }
        }
    }
    None
}

/// Returns a node with its pods, or `None` if pods, volumes or budgets are unknown.
fn inspected_node<'a>(
    status: &'a ClusterStatus,
    name: &str,
) -> Option<(&'a NodeStatus, &'a EvictablePods)> {
    if !status.volumes_known || status.budgets.is_none() {
        return None;
    }
    let node = status.nodes.get(name)?;
    Some((node, node.evictable.as_deref()?))
}

/// Returns a Pending pod that waits for capacity and could run on `node`.
fn pending_pod_that_needs<'a>(cluster: &Cluster<'a>, node: &str) -> Option<&'a PodTemplate> {
    let status = cluster.status;
    for (id, pending) in &status.pending_pods {
        if pending.awaiting_volume == pending.count {
            continue;
        }
        let pod = &status.templates[*id];
        if !deserves_capacity(pod) || !cluster.could_use(*id, node) {
            continue;
        }

        // A pod that also fits elsewhere is waiting for something other than capacity.
        let fits_elsewhere = cluster.fits(*id)
            && status
                .nodes
                .keys()
                .any(|other| other != node && cluster.obstacle(*id, other).is_none());
        if !fits_elsewhere {
            return Some(pod);
        }
    }
    None
}

/// Describes the first workload on `node` that must reschedule but is not certain to.
fn rescheduling_blocker(
    cluster: &Cluster<'_>,
    node: &str,
    eviction: PodRequirement,
) -> Option<String> {
    // A pod that must wait for the Node's deletion would be down, or stall the drain on its budget.
    // So it must also reschedule while the node is only cordoned.
    for fate in [NodeFate::Deleted, NodeFate::Cordoned] {
        for (id, prediction) in cluster.drain_bounds(&[node], fate).predictions {
            let pod = &cluster.status.templates[id];
            let must_reschedule = eviction == PodRequirement::MustReschedule
                || pod.budget.is_some()
                || pod.workload.namespace == "kube-system";

            if must_reschedule && let Some(reason) = prediction.reason {
                let verb = if prediction.unschedulable > 0 {
                    "would"
                } else {
                    "might"
                };
                return Some(format!("{} {verb} not reschedule: {reason}", pod.workload));
            }
        }
    }
    None
}

/// Returns why a pod must not be evicted automatically. Its `safe-to-evict` annotation overrides
/// the other rules.
fn eviction_objection(pod: &PodTemplate) -> Option<String> {
    if let Some(annotation) = pod.eviction_veto() {
        return Some(format!("is annotated {annotation}"));
    }
    if pod.safe_to_evict == Some(true) {
        return None;
    }

    let workload = &pod.workload;
    if workload.is_bare_pod() {
        return Some("has no controller".to_owned());
    }

    let is_system = workload.namespace == "kube-system" && workload.name != "coredns";
    (is_system && pod.budget.is_none())
        .then(|| "is a system workload without a PodDisruptionBudget".to_owned())
}

/// Returns the largest of a node's CPU, memory and GPU requests in percent of allocatable, rounded down.
pub fn node_utilization(cluster: &ClusterStatus, node: &str) -> Option<u64> {
    let node = cluster.nodes.get(node)?;
    let percent = |part: u64, total| part.saturating_mul(100).checked_div(total);
    let cpu = percent(node.requested_millicores, node.allocatable_millicores)?;
    let gpus = percent(cluster.requested_gpus(node), node.allocatable_gpus()).unwrap_or(0);
    let memory = percent(node.requested_memory.0, node.allocatable_memory.0)?;
    Some(cpu.max(gpus).max(memory))
}

/// Returns whether `node` has `local-path` volumes or a bound PersistentVolume that exists only
/// there, or `None` if that is unknown.
pub fn has_local_volumes(
    context: &PlanContext<'_>,
    cluster: &ClusterStatus,
    node: &ServerName,
) -> Option<bool> {
    if let Some(facts) = context.facts(node)
        && facts.devices.local_volumes.is_some()
    {
        return Some(true);
    }

    let pods = cluster.nodes.get(node.as_str())?.evictable.as_ref()?;
    if !cluster.volumes_known {
        return None;
    }
    Some(pods.named.iter().any(|pod| pod.local_volume))
}
