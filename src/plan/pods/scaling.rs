//! The autoscaler's questions: which spares help Pending pods, and whether a worker can go.
//!
//! The conventions are those of the Cluster Autoscaler FAQ.

use std::{cmp::Reverse, collections::BTreeSet};

use super::new_node::new_node;
use crate::{
    model::{
        Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
        devices::count_gpus,
        scheduling::{HOSTNAME_LABEL, PodTemplate, TemplateId, Unmodelled},
    },
    plan::{
        PlanContext,
        scheduler::{Cluster, NodeFate, Reason},
        select::CapacityWeights,
    },
};

/// Pods of a lower priority are expendable and never cause a scale-up.
const PRIORITY_CUTOFF: i32 = -10;

/// The spares to add for unschedulable pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScaleUp {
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
pub(crate) fn awaits_gpus(status: &ClusterStatus) -> bool {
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
pub(crate) enum Eviction {
    MustReschedule,
    /// A pod may stay Pending, unless it is a system pod or has a PodDisruptionBudget.
    MayStayPending,
}

/// Returns why `server` must not be removed automatically, or `None` if its pods can be evicted as `eviction`
/// demands, without losing data that they need.
pub(crate) fn scale_down_blocker(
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
pub(crate) fn node_utilization(cluster: &ClusterStatus, node: &str) -> Option<u64> {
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
pub(crate) fn has_local_volumes(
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

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        external::k8s::snapshot::from_objects,
        model::{Bytes, Fleet, Observed},
        plan::{Site, pods::PendingCauses},
        sim::{Clock, fleet, populate::populate},
        store::{Store, sqlite::SqliteStore},
    };

    /// Calls `test` with `objects` in a cluster of the 4-CPU nodes `a` and `b`.
    fn with_cluster<R>(objects: &[Value], test: impl FnOnce(&PlanContext<'_>, &Pool) -> R) -> R {
        let (dir, now) = (tempfile::tempdir().unwrap(), Timestamp::UNIX_EPOCH);
        let store = SqliteStore::open(&dir.path().join("store.db")).unwrap();
        let pool = populate(
            &mut fleet::generate(12, 1, Clock::starting(now, 1)).unwrap(),
            &store,
        )
        .unwrap()
        .remove(0);
        let mut observed = Observed::default();
        let objects = [&["a", "b"].map(node)[..], objects].concat();
        observed
            .pools
            .insert(pool.name.clone(), from_objects(&objects, now).unwrap());
        test(
            &PlanContext {
                fleet: &Fleet::empty(store.fleet()),
                observed: &observed,
                now,
                site: &Site::default(),
                simulates_drains: true,
            },
            &pool,
        )
    }

    fn node(name: &str) -> Value {
        let status = json!({"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]});
        json!({"kind": "Node", "metadata": {"name": name, "labels": {HOSTNAME_LABEL: name}}, "status": status})
    }

    fn pod(number: u32, cpu: &str, spec: &Value) -> Value {
        let mut spec = spec.clone();
        spec["containers"] = json!([{"resources": {"requests": {"cpu": cpu}}}]);
        let owner = json!({"kind": "StatefulSet", "name": "app", "controller": true});
        let meta =
            json!({"namespace": "x", "name": number.to_string(), "ownerReferences": [owner]});
        let status = json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]});
        json!({"kind": "Pod", "metadata": meta, "spec": spec, "status": status})
    }

    #[test]
    fn scale_up_adds_few_servers_that_the_pods_can_use() {
        let names = ["s4", "s32", "s8", "t8"].map(|it| it.parse().unwrap());
        let spares: Vec<_> = names
            .iter()
            .zip([4, 32, 8, 8].map(|it| Capacity::new(it, Bytes::gib(32))))
            .collect();
        let only = |name| json!({"nodeSelector": {HOSTNAME_LABEL: name}});
        for (count, cpu, spec, max_cores, servers, misfits, reason) in [
            (1, "6", json!({}), u32::MAX, "s8", 0, ""),
            (3, "6", json!({}), u32::MAX, "s32", 0, ""),
            (3, "6", json!({}), 20, "s8 t8", 0, "exceed a limit"),
            (1, "6", only("t8"), u32::MAX, "t8", 0, ""),
            (1, "6", only("s4"), u32::MAX, "", 1, "insufficient CPU"),
            (1, "6", json!({"priority": -11}), u32::MAX, "", 0, ""),
            (1, "1", json!({}), u32::MAX, "", 0, ""),
        ] {
            let pods: Vec<_> = (0..count).map(|it| pod(it, cpu, &spec)).collect();
            let limit = Capacity::new(max_cores, Bytes(u64::MAX));
            let found = with_cluster(&pods, |context, pool| {
                scale_up(context, pool, &spares, 9, limit)
            });
            assert!(
                found
                    .servers
                    .iter()
                    .map(ServerName::as_str)
                    .eq(servers.split_whitespace()),
                "{found:?}"
            );
            assert_eq!(found.misfits, misfits, "{found:?}");
            assert!(found.reason.unwrap_or_default().contains(reason));
        }
    }

    #[test]
    fn scale_up_is_sized_only_for_pods_that_a_server_would_help() {
        let names = ["s1", "s2", "s3"].map(|it| it.parse().unwrap());
        let size = Capacity::new(4, Bytes::gib(32));
        let spares: Vec<_> = names.iter().map(|it| (it, size)).collect();
        let class = |name, provisioner, mode| json!({"kind": "StorageClass", "metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode});
        let claim = |name, phase| json!({"kind": "PersistentVolumeClaim", "metadata": {"namespace": "x", "name": name}, "spec": {"storageClassName": name}, "status": {"phase": phase}});
        let mounts = |name| json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]});
        let cluster = [
            pod(0, "4", &json!({"nodeName": "a"})),
            pod(1, "4", &json!({"nodeName": "b"})),
            pod(2, "3", &json!({})),
            class("on-demand", "csi.example", "WaitForFirstConsumer"),
            class("immediate", "csi.example", "Immediate"),
            class(
                "manual",
                "kubernetes.io/no-provisioner",
                "WaitForFirstConsumer",
            ),
            claim("on-demand", "Pending"),
            claim("immediate", "Pending"),
            claim("manual", "Pending"),
            claim("unknown-class", "Pending"),
            claim("bound", "Bound"),
        ];
        let (capacity, volume) = (
            "2 wait for capacity",
            "1 waits for capacity, 1 waits for a volume",
        );
        let other = "1 waits for capacity, 1 waits for something else";
        for (spec, helpable, causes) in [
            (mounts("on-demand"), 2, capacity),
            (mounts("bound"), 2, capacity),
            (mounts("immediate"), 1, volume),
            (mounts("manual"), 1, volume),
            (mounts("unknown-class"), 1, volume),
            (mounts("missing"), 1, volume),
            (json!({"nodeSelector": {"gpu": "yes"}}), 1, other),
            (json!({"nodeSelector": {HOSTNAME_LABEL: "a"}}), 1, other),
            (json!({"schedulerName": "custom"}), 1, other),
            (
                json!({"schedulingGates": [{"name": "quota"}]}),
                1,
                "1 waits for capacity, 1 waits for a scheduling gate",
            ),
        ] {
            let objects = [&cluster[..], &[pod(3, "3", &spec)]].concat();
            with_cluster(&objects, |context, pool| {
                let found = scale_up(
                    context,
                    pool,
                    &spares,
                    9,
                    Capacity::new(99, Bytes::gib(999)),
                );
                assert_eq!(
                    (found.helpable, found.servers.len()),
                    (helpable, helpable as usize),
                    "{spec}"
                );
                let found = PendingCauses::of(&context.observed.pools[&pool.name]);
                assert_eq!(found.to_string(), causes, "{spec}");
            });
        }
    }

    #[test]
    fn scale_down_follows_cluster_autoscaler_conventions() {
        let annotated = |object: &Value, key: &str, value: &str| {
            let mut object = object.clone();
            object["metadata"]["annotations"][format!("cluster-autoscaler.kubernetes.io/{key}")] =
                value.into();
            vec![object]
        };
        let plain = pod(0, "3", &json!({"nodeName": "a"}));
        let cache = pod(
            0,
            "3",
            &json!({"nodeName": "a", "volumes": [{"name": "tmp", "emptyDir": {}}]}),
        );
        for (objects, expected) in [
            (vec![plain.clone()], None),
            (annotated(&cache, "safe-to-evict", "true"), None),
            (
                annotated(&cache, "safe-to-evict-local-volumes", "log,tmp"),
                None,
            ),
            (
                annotated(&cache, "safe-to-evict-local-volumes", "log"),
                Some("x/app has local data"),
            ),
            (
                annotated(&plain, "safe-to-evict", "false"),
                Some("x/app is annotated safe-to-evict=false"),
            ),
            (
                annotated(&node("a"), "scale-down-disabled", "true"),
                Some("it has the scale-down-disabled annotation"),
            ),
            (
                vec![plain, pod(1, "3", &json!({"nodeName": "b"}))],
                Some("x/app would not reschedule: insufficient CPU"),
            ),
            (vec![pod(1, "3", &json!({}))], None),
            (
                vec![
                    pod(1, "3", &json!({})),
                    pod(2, "3", &json!({"nodeName": "b"})),
                ],
                Some("x/app is Pending and could use it"),
            ),
            (vec![pod(1, "9", &json!({}))], None),
        ] {
            let found = with_cluster(&objects, |context, pool| {
                scale_down_blocker(
                    context,
                    pool,
                    &"a".parse().unwrap(),
                    Eviction::MustReschedule,
                )
            });
            assert_eq!(found.as_deref(), expected);
        }
    }
}
