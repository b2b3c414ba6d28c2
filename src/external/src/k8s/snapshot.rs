//! Builds a cluster's status from its cached nodes, pods, PDBs and volumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::ReplicaSet,
    batch::v1::Job,
    core::v1::{Namespace, Node, NodeCondition, Taint},
};
use kube::{ResourceExt, core::PartialObjectMeta};
use pooldeck_cluster::objects::{Budget, Deployment, Service, annotations};
use pooldeck_model::{
    ClusterStatus, NodeStatus, STARTUP_TAINT,
    cluster::{
        cluster_health::{Pressure, PressureKind},
        node_role::NodeRole,
        scheduling::{self, PodTemplate},
    },
    host::packages::leading_version,
    pool::{labels::MANAGED_ANNOTATION, patching::PatchingSettings},
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    claims::{Claims, provisions_on_demand, summarize_claim},
    node_data,
    origin::Watched,
    owners::{CachedOwners, summarize_owner},
    pdb,
    pods::{CachedPod, drain_impact, label_value, summarize_daemon_set, summarize_pod},
    replace_first::{self, ReplaceFirstObstacles},
    requests,
    services::{ServingObjects, summarize_namespace},
    system_pods,
    templates::TemplateTable,
    volumes::{CachedVolume, summarize_volume},
    warnings::WarningCache,
    webhooks,
};

const MAX_IDENTIFIER_CHARS: usize = 64;

/// The label of a node that a shutdown has cordoned.
const SHUTDOWN_LABEL: &str = "pooldeck/shutdown";

/// Converts a Node. The pod totals are filled in by `build_status`.
pub(super) fn summarize_node(node: &Node) -> NodeStatus {
    let spec = node.spec.as_ref();
    let status = node.status.as_ref();
    let info = status.and_then(|status| status.node_info.as_ref());
    let taints = spec
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();

    let conditions = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let ready = conditions
        .iter()
        .find(|condition| condition.type_ == "Ready");

    let allocatable = status.and_then(|status| status.allocatable.as_ref());
    let (max, extended) = allocatable
        .map(requests::from_quantities)
        .unwrap_or_default();

    NodeStatus {
        ready: ready.is_some_and(|ready| ready.status == "True"),
        cordoned: spec.and_then(|spec| spec.unschedulable).unwrap_or(false),
        cordoned_by_shutdown: node.labels().contains_key(SHUTDOWN_LABEL),
        version: info
            .map(|info| short(&info.kubelet_version))
            .unwrap_or_default(),
        containerd: info.and_then(|info| {
            leading_version(
                info.container_runtime_version
                    .strip_prefix("containerd://")?,
            )
        }),
        machine: info.map(|info| short(&info.machine_id)).unwrap_or_default(),
        allocatable_millicores: max.millicores,
        allocatable_memory: max.memory,
        extended,
        labels: node.metadata.labels.clone().unwrap_or_default(),
        // `PreferNoSchedule` never keeps a pod off a node.
        taints: taints
            .iter()
            .filter(|taint| taint.effect != "PreferNoSchedule")
            .map(convert_taint)
            .collect(),
        managed: managed(node),
        role: role(node, taints),
        data: node_data::declared(node),
        scale_down_disabled: annotations::autoscaler(&node.metadata, "scale-down-disabled")
            == Some("true"),
        max_pods: allocatable
            .and_then(|all| all.get("pods")?.0.parse().ok())
            .unwrap_or(0),
        not_ready_since: ready
            .filter(|ready| ready.status != "True")
            .and_then(|ready| ready.last_transition_time.as_ref())
            .map(|time| time.0),
        pressures: conditions.iter().filter_map(pressure).collect(),
        problems: conditions
            .iter()
            .filter(|condition| condition.status == "True")
            .filter_map(|condition| condition.type_.parse().ok())
            .collect(),
        tainted: taints.iter().any(is_blocking_user_taint),
        startup_taint: taints.iter().any(|taint| taint.key == STARTUP_TAINT),
        lacks_cni: ready.is_some_and(reports_missing_cni),
        internal_ip: status.and_then(|status| {
            let mut addresses = status.addresses.iter().flatten();
            addresses
                .find(|address| address.type_ == "InternalIP")?
                .address
                .parse()
                .ok()
        }),
        pod_cidr: spec.and_then(|spec| spec.pod_cidr.as_ref()?.parse().ok()),
        ..NodeStatus::default()
    }
}

/// Returns whether a node's Ready condition is false because its network plugin is not ready.
fn reports_missing_cni(ready: &NodeCondition) -> bool {
    // The runtime's reason code appears only inside the message.
    let message = ready.message.as_deref().unwrap_or_default();
    ready.status == "False" && message.contains("NetworkPluginNotReady")
}

/// Returns the current values of the labels and taints that pooldeck has set, as in
/// [`NodeStatus::managed`].
fn managed(node: &Node) -> String {
    let Some(annotation) = node.annotations().get(MANAGED_ANNOTATION) else {
        return String::new();
    };

    let ids: BTreeSet<_> = annotation.split(' ').collect();
    ids.into_iter()
        .filter_map(|id| label_or_taint(node, id))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the role that people have given the node.
fn role(node: &Node, taints: &[Taint]) -> NodeRole {
    // kubectl's field managers are named after its commands, such as `kubectl-label`. pooldeck owns
    // the labels that the node has inherited.
    let by_people: BTreeSet<&str> = node
        .managed_fields()
        .iter()
        .filter(|entry| {
            let manager = entry.manager.as_deref().unwrap_or_default();
            manager.starts_with("kubectl") || manager == "pooldeck"
        })
        .filter_map(|entry| entry.fields_v1.as_ref()?.0["f:metadata"]["f:labels"].as_object())
        .flat_map(|fields| fields.keys().filter_map(|field| field.strip_prefix("f:")))
        .collect();
    let labels = node.labels().iter();

    // All taints have one manager, which is their last writer. But only controllers set `timeAdded`.
    let taints = taints.iter().filter(|taint| taint.time_added.is_none());

    let managed = node.annotations().get(MANAGED_ANNOTATION);
    NodeRole::new(
        &node.name_any(),
        labels.filter(|(key, _)| by_people.contains(key.as_str())),
        taints.map(convert_taint),
        managed.map_or("", String::as_str),
    )
}

/// Formats the node's label with the ID `KEY`, or its taint with the ID `KEY:EFFECT`.
fn label_or_taint(node: &Node, id: &str) -> Option<String> {
    let Some((key, effect)) = id.split_once(':') else {
        return Some(format!("{id}={}", node.labels().get(id)?));
    };

    let mut taints = node.spec.as_ref()?.taints.iter().flatten();
    let taint = taints.find(|taint| taint.key == key && taint.effect == effect)?;
    Some(convert_taint(taint).to_string())
}

fn convert_taint(taint: &Taint) -> scheduling::Taint {
    scheduling::Taint {
        key: taint.key.clone(),
        value: taint.value.clone().unwrap_or_default(),
        effect: taint.effect.clone(),
    }
}

/// Copies an identifier that a kubelet chooses freely, up to a length that fits into a message.
fn short(text: &str) -> String {
    text.chars().take(MAX_IDENTIFIER_CHARS).collect()
}

/// Whether a user-defined taint prevents scheduling. Built-in taints mirror node conditions and the
/// control-plane role, which are tracked separately.
fn is_blocking_user_taint(taint: &Taint) -> bool {
    const BUILT_IN: [&str; 8] = [
        "node-role.kubernetes.io/control-plane",
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
        "node.kubernetes.io/unschedulable",
        "node.kubernetes.io/memory-pressure",
        "node.kubernetes.io/disk-pressure",
        "node.kubernetes.io/pid-pressure",
        "node.kubernetes.io/network-unavailable",
    ];
    taint.effect != "PreferNoSchedule" && !BUILT_IN.contains(&taint.key.as_str())
}

fn pressure(condition: &NodeCondition) -> Option<Pressure> {
    let kind = PressureKind::from_condition(&condition.type_)?;
    let since = condition.last_transition_time.as_ref().map(|time| time.0);
    (condition.status == "True").then_some(Pressure { kind, since })
}

/// Summaries of a cluster's objects by `NAMESPACE/NAME`. `None` if a kind could not be listed.
#[derive(Clone, Copy)]
pub(super) struct CachedObjects<'a> {
    pub nodes: &'a BTreeMap<String, NodeStatus>,
    pub pods: &'a BTreeMap<String, CachedPod>,
    pub budgets: Option<&'a BTreeMap<String, Budget>>,
    pub volumes: Option<&'a BTreeMap<String, CachedVolume>>,
    pub claims: Option<Claims<'a>>,
    pub daemon_sets: Option<&'a BTreeMap<String, CachedPod>>,
    pub serving: ServingObjects<'a>,
}

/// Builds a status from the items of `kubectl get -A -o json --show-managed-fields`, for the kinds that
/// the watch follows.
///
/// # Errors
/// If an object is malformed.
pub fn from_objects(
    objects: &[Value],
    observed_at: Timestamp,
) -> serde_json::Result<ClusterStatus> {
    let replica_sets = cache::<PartialObjectMeta<ReplicaSet>, _>(objects, summarize_owner)?;
    let jobs = cache::<PartialObjectMeta<Job>, _>(objects, summarize_owner)?;
    let owners = CachedOwners {
        replica_sets: Some(&replica_sets),
        jobs: Some(&jobs),
    };

    let mut pods = cache(objects, summarize_pod)?;
    for pod in pods.values_mut() {
        owners.resolve(pod);
    }

    Ok(build_status(
        CachedObjects {
            nodes: &cache(objects, summarize_node)?,
            pods: &pods,
            budgets: Some(&cache(objects, Budget::of)?),
            volumes: Some(&cache(objects, summarize_volume)?),
            claims: Some(Claims {
                claims: &cache(objects, summarize_claim)?,
                classes: &cache(objects, provisions_on_demand)?,
            }),
            daemon_sets: Some(&cache(objects, summarize_daemon_set)?),
            serving: ServingObjects {
                deployments: Some(&cache(objects, Deployment::of)?),
                services: Some(&cache(objects, Service::of)?),
                webhooks: [
                    Some(&cache(objects, webhooks::of_mutating)?),
                    Some(&cache(objects, webhooks::of_validating)?),
                ],
                namespaces: Some(&cache::<PartialObjectMeta<Namespace>, _>(
                    objects,
                    summarize_namespace,
                )?),
            },
        },
        None,
        &PatchingSettings::default(),
        observed_at,
    ))
}

/// Deserializes and summarizes the objects of kind `K`, keyed as in a watch cache.
fn cache<K: Watched<DynamicType = ()> + DeserializeOwned, T>(
    objects: &[Value],
    summarize: fn(&K) -> T,
) -> serde_json::Result<BTreeMap<String, T>> {
    let mut summaries = BTreeMap::new();
    for json in objects {
        if json["kind"] == *K::kind(&()) {
            // Parse from text, as kube does. Deserializing from the `Value` would compile another copy
            // of every Kubernetes type's deserializer.
            let object: K = serde_json::from_str(&json.to_string())?;
            summaries.insert(object.key(), summarize(&object));
        }
    }
    Ok(summaries)
}

/// Builds a cluster's status from the summaries of its objects. `warnings` is `None` if events are
/// not watched.
pub(super) fn build_status(
    objects: CachedObjects<'_>,
    warnings: Option<&WarningCache>,
    settings: &PatchingSettings,
    observed_at: Timestamp,
) -> ClusterStatus {
    let CachedObjects {
        nodes,
        pods,
        budgets,
        volumes,
        ..
    } = objects;
    let mut status = ClusterStatus {
        last_seen: Some(observed_at),
        nodes: nodes.clone(),
        warnings: warnings.and_then(|cache| cache.recent(observed_at)),
        budgets: budgets.map(pdb::active),
        volumes_known: volumes.is_some(),
        services: Arc::new(objects.serving.endpoints(pods)),
        services_unknown: objects.serving.lacks_services(),
        released_pods: replace_first::released_pods(pods),
        ..ClusterStatus::default()
    };

    if let Some(volumes) = volumes {
        node_data::add_volumes(&mut status.nodes, pods, volumes);
        node_data::add_host_paths(&mut status.nodes, pods);
    }

    // This needs all the labels of the nodes, so it must precede `drop_unused_labels`.
    system_pods::find_problems(&mut status, objects, warnings, observed_at);

    // The pods come first, because they stand in for DaemonSets that could not be listed.
    let obstacles = ReplaceFirstObstacles::new(objects);
    let mut table = TemplateTable::new(objects, &obstacles);
    count_pods(&mut status, objects, &mut table);
    status.daemon_sets = table.daemon_sets();
    status.templates = Arc::new(table.templates);
    drop_unused_labels(&mut status);

    // Record what a drain of each node would affect, and the pods that match a `wait_for` selector.
    let is_replaced_first =
        |pod: &CachedPod| settings.replace_first && obstacles.is_unblocked_by_replacement(pod);
    let mut impact = drain_impact(
        pods,
        budgets,
        volumes,
        nodes,
        settings,
        is_replaced_first,
        observed_at,
    );
    for (name, pod) in pods {
        if pod.eviction.is_some()
            && let Some(node) = &pod.node
            && settings.awaits_pod(|key| label_value(&pod.labels, key))
        {
            let evictable = impact.entry(node).or_default();
            evictable.awaited.push(name.clone());
            if pod.template.workload.is_job() {
                evictable.awaited_jobs.insert(pod.template.workload.clone());
            }
        }
    }
    for (name, node) in &mut status.nodes {
        node.evictable = Some(Arc::new(impact.remove(name.as_str()).unwrap_or_default()));
    }

    status
}

/// Adds each unfinished pod to its node, or to the pending pods if it needs one.
fn count_pods<'a>(
    status: &mut ClusterStatus,
    objects: CachedObjects<'a>,
    table: &mut TemplateTable<'a>,
) {
    for (name, pod) in objects.pods.iter().filter(|(_, pod)| !pod.finished) {
        let node = pod
            .node
            .as_ref()
            .and_then(|node| status.nodes.get_mut(node));
        let Some(node) = node else {
            if needs_node(name, pod, status.nodes.len()) {
                count_pending(status, pod, objects.claims, table);
            }
            continue;
        };

        // On a NotReady node a terminating pod stays listed alongside its replacement. Only a
        // StatefulSet's pod, which keeps its `eviction`, has yet to be replaced.
        if pod.terminating && !node.ready {
            let is_replaced = pod.eviction.is_none() || pod.release.is_some();
            node.place(table.intern(pod, is_replaced));
            continue;
        }

        node.add_requests(pod.template.requests);
        let template = table.intern(pod, pod.terminating || pod.is_replaced());
        node.place(template);
        if node.ready && !pod.terminating && !pod.readiness.is_ready {
            *status.unready_pods.entry(template).or_default() += 1;
        }
    }
}

/// Returns whether a pod that is on none of the cluster's nodes counts as pending.
fn needs_node(name: &str, pod: &CachedPod, node_count: usize) -> bool {
    if pod.terminating {
        return false;
    }

    // The API lists a pod as running for up to a minute after its node is deleted. It then needs
    // another node, unless it is a static, DaemonSet or released pod.
    if pod.node.is_some() && (pod.eviction.is_none() || pod.release.is_some()) {
        return false;
    }

    // In a pool that has shrunk to one node, anti-affinity keeps the second CoreDNS replica Pending.
    !(node_count == 1 && system_pods::is_coredns(name, pod))
}

/// Adds a pod to the pending totals, along with what it is waiting for.
fn count_pending<'a>(
    status: &mut ClusterStatus,
    pod: &'a CachedPod,
    claims: Option<Claims<'_>>,
    table: &mut TemplateTable<'a>,
) {
    status.pending += 1;
    status.pending_requests = status
        .pending_requests
        .saturating_add(pod.template.requests);

    let template = table.intern(pod, pod.terminating);
    let pending = status.pending_pods.entry(template).or_default();
    pending.count += 1;

    // A pod without its volume is marked Unschedulable too, but another node would not help it.
    let mut claim_names = pod.eviction.iter().flat_map(|eviction| &eviction.claims);
    if let Some(claims) = claims
        && claim_names.any(|name| claims.blocks_scheduling(name))
    {
        pending.awaiting_volume += 1;
    } else if pod.unschedulable {
        pending.unschedulable += 1;
    }
}

/// Removes the node labels that no pod template refers to, which keeps the stored status small.
fn drop_unused_labels(status: &mut ClusterStatus) {
    let used: BTreeSet<&str> = status
        .templates
        .iter()
        .flat_map(PodTemplate::node_label_keys)
        .collect();

    for node in status.nodes.values_mut() {
        node.labels.retain(|key, _| used.contains(key.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_model::Bytes;
    use serde_json::json;

    use super::*;

    fn read_pod(spec: &serde_json::Value, phase: &str) -> CachedPod {
        let all = json!({"metadata": {"name": "p"}, "spec": spec, "status": {"phase": phase}});
        summarize_pod(&serde_json::from_value(all).unwrap())
    }

    #[test]
    fn only_built_in_taints_are_ignored() {
        for (key, expected) in [
            ("node.kubernetes.io/not-ready", (false, false)),
            ("node-role.kubernetes.io/infra", (true, false)),
            (STARTUP_TAINT, (true, true)),
        ] {
            let node = json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
            let status = summarize_node(&serde_json::from_value(node).unwrap());
            assert_eq!((status.tainted, status.startup_taint), expected, "{key}");
        }
    }

    #[test]
    fn converts_all_node_fields() {
        let object: Node = serde_json::from_value(json!({
            "metadata": {"name": "s01"}, "spec": {"unschedulable": true},
            "status": {
                "allocatable": {"cpu": "1900m", "memory": "3Gi", "pods": "110"},
                "conditions": [
                    {"type": "MemoryPressure", "status": "True", "lastTransitionTime": "2026-11-21T11:00:00Z"},
                    {"type": "DiskPressure", "status": "False"},
                    {"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-11-21T12:00:00Z"}
                ],
                "nodeInfo": {
                    "kubeletVersion": "v1.37.3", "machineID": "3d12", "architecture": "", "bootID": "",
                    "containerRuntimeVersion": "", "kernelVersion": "", "kubeProxyVersion": "",
                    "operatingSystem": "", "osImage": "", "systemUUID": ""
                }
            }
        })).unwrap();
        let status = summarize_node(&object);
        assert!(status.ready && status.cordoned);
        assert_eq!(
            (status.version.as_str(), status.machine.as_str()),
            ("v1.37.3", "3d12")
        );
        assert_eq!(
            (
                status.allocatable_millicores,
                status.allocatable_memory,
                status.max_pods
            ),
            (1900, Bytes::gib(3), 110)
        );
        assert_eq!(status.pressures.len(), 1);
        assert_eq!(status.pressures[0].kind, PressureKind::Memory);
        assert_eq!(
            status.pressures[0].since.unwrap().to_string(),
            "2026-11-21T11:00:00Z"
        );
        assert_eq!(status.not_ready_since, None);
    }

    #[test]
    fn only_true_conditions_of_node_problem_detector_are_problems() {
        let node = json!({"status": {"conditions": [
            {"type": "NTPProblem", "status": "True"},
            {"type": "KernelDeadlock", "status": "True"},
            {"type": "ReadonlyFilesystem", "status": "False"},
            {"type": "FrequentKubeletRestart", "status": "Unknown"},
            {"type": "EtcdIsVoter", "status": "True"}
        ]}});
        let status = summarize_node(&serde_json::from_value(node).unwrap());

        let problems: Vec<_> = status.problems.iter().map(ToString::to_string).collect();
        assert_eq!(problems, ["KernelDeadlock", "NTPProblem"]);
    }

    #[test]
    fn not_ready_node_has_transition_time() {
        let object: Node = serde_json::from_value(json!({"metadata": {"name": "s01"}, "status": {"conditions": [{
            "type": "Ready", "status": "Unknown",
            "lastHeartbeatTime": "2026-11-21T12:00:00Z", "lastTransitionTime": "2026-11-21T12:04:00Z"
        }]}}))
        .unwrap();
        let since = summarize_node(&object).not_ready_since;
        assert_eq!(since.unwrap().to_string(), "2026-11-21T12:04:00Z");
    }

    #[test]
    fn node_without_status_is_not_ready() {
        assert_eq!(summarize_node(&Node::default()), NodeStatus::default());
    }

    #[test]
    fn pods_on_deleted_nodes_count_as_pending() {
        let on = |node: &str| json!({"nodeName": node, "containers": [{"name": "c", "resources": {"requests": {"cpu": "250m", "memory": "1Mi"}}}]});
        let daemon_pod = CachedPod {
            eviction: None,
            ..read_pod(&on("gone"), "Running")
        };
        let pods = [
            read_pod(&on("s01"), "Running"),
            read_pod(&on("s01"), "Pending"),
            read_pod(&on("s01"), "Succeeded"),
            read_pod(&on("gone"), "Running"),
            read_pod(&json!({"containers": []}), "Pending"),
            daemon_pod,
        ];
        let pods = pods
            .into_iter()
            .enumerate()
            .map(|(n, pod)| (n.to_string(), pod))
            .collect();
        let nodes = ["s01", "s02"]
            .map(|name| (name.to_owned(), NodeStatus::default()))
            .into();
        let objects = CachedObjects {
            serving: ServingObjects::default(),
            nodes: &nodes,
            pods: &pods,
            budgets: None,
            volumes: None,
            claims: None,
            daemon_sets: None,
        };
        let status = build_status(
            objects,
            None,
            &PatchingSettings::default(),
            Timestamp::UNIX_EPOCH,
        );
        let s01 = &status.nodes["s01"];
        assert_eq!(
            (s01.pods, s01.requested_millicores, s01.requested_memory),
            (2, 500, Bytes(2 << 20))
        );
        assert_eq!(
            (status.nodes["s02"].pods, status.pending, status.nodes.len()),
            (0, 2, 2)
        );
    }
}
