//! Builds a cluster's status from its cached nodes, pods, PDBs and volumes.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    List,
    api::core::v1::{Node, NodeCondition, Pod, Taint},
};

use super::{
    pdb,
    pdb::CachedPdb,
    pods::{CachedPod, drain_impact, summarize_pod},
    requests::ResourceRequests,
    volumes::CachedVolume,
};
use crate::model::{
    ClusterStatus, NodeStatus, STARTUP_TAINT,
    cluster_health::{Pressure, PressureKind, WarningEvent},
    pods::Resources,
};

/// Converts a Node. The pod totals are filled in by `build_status`.
pub(super) fn summarize_node(node: &Node) -> NodeStatus {
    let spec = node.spec.as_ref();
    let status = node.status.as_ref();
    let info = status.and_then(|status| status.node_info.as_ref());
    let conditions = status.and_then(|status| status.conditions.as_ref());
    let ready = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition.type_ == "Ready");
    let allocatable = status.and_then(|status| status.allocatable.as_ref());
    let max = allocatable
        .map(ResourceRequests::from_quantities)
        .unwrap_or_default();
    let taints = || {
        spec.and_then(|spec| spec.taints.as_ref())
            .into_iter()
            .flatten()
    };
    NodeStatus {
        ready: ready.is_some_and(|ready| ready.status == "True"),
        cordoned: spec.and_then(|spec| spec.unschedulable).unwrap_or(false),
        version: info
            .map(|info| info.kubelet_version.clone())
            .unwrap_or_default(),
        machine: info.map(|info| info.machine_id.clone()).unwrap_or_default(),
        allocatable_millicores: max.millicores(),
        allocatable_memory: max.bytes(),
        max_pods: allocatable
            .and_then(|all| all.get("pods")?.0.parse().ok())
            .unwrap_or(0),
        not_ready_since: ready
            .filter(|ready| ready.status != "True")
            .and_then(|ready| ready.last_transition_time.as_ref())
            .map(|time| time.0),
        pressures: conditions
            .into_iter()
            .flatten()
            .filter_map(pressure)
            .collect(),
        tainted: taints().any(is_blocking_user_taint),
        startup_taint: taints().any(|taint| taint.key == STARTUP_TAINT),
        // The runtime's reason code appears only inside the message.
        lacks_cni: ready
            .filter(|ready| ready.status == "False")
            .and_then(|ready| ready.message.as_ref())
            .is_some_and(|message| message.contains("NetworkPluginNotReady")),
        ..NodeStatus::default()
    }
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

/// Builds a status from the output of `kubectl get nodes -o json` and `kubectl get pods -A -o
/// json`.
///
/// # Errors
/// If either list is malformed.
pub fn from_json(
    nodes: &str,
    pods: &str,
    observed_at: Timestamp,
) -> serde_json::Result<ClusterStatus> {
    let nodes: List<Node> = serde_json::from_str(nodes)?;
    let pods: List<Pod> = serde_json::from_str(pods)?;
    let name = |it: Option<String>| it.unwrap_or_default();
    let nodes = nodes.items.into_iter();
    let nodes = nodes.map(|it| (name(it.metadata.name.clone()), summarize_node(&it)));
    let pods = pods.items.into_iter().map(|it| {
        let (namespace, pod_name) = (it.metadata.namespace.clone(), it.metadata.name.clone());
        (
            format!("{}/{}", name(namespace), name(pod_name)),
            summarize_pod(&it),
        )
    });
    Ok(build_status(
        &nodes.collect(),
        &pods.collect(),
        None,
        None,
        None,
        observed_at,
    ))
}

/// `None` for `budgets`, `volumes` or `warnings` means that they could not be listed.
pub(super) fn build_status(
    nodes: &BTreeMap<String, NodeStatus>,
    pods: &BTreeMap<String, CachedPod>,
    budgets: Option<&BTreeMap<String, CachedPdb>>,
    volumes: Option<&BTreeMap<String, CachedVolume>>,
    warnings: Option<Vec<WarningEvent>>,
    observed_at: Timestamp,
) -> ClusterStatus {
    let mut sums: BTreeMap<&str, (u32, ResourceRequests)> = BTreeMap::new();
    let (mut pending, mut waiting) = (0, ResourceRequests::default());
    let mut queue: BTreeMap<Resources, u32> = BTreeMap::new();
    for pod in pods.values().filter(|pod| !pod.finished) {
        // The API lists a pod as running for up to a minute after its node is deleted.
        match pod.node.as_ref().filter(|node| nodes.contains_key(*node)) {
            // On a NotReady node a terminating pod stays listed alongside its replacement.
            Some(node) if pod.terminating && !nodes[node].ready => (),
            Some(node) => {
                let (count, sum) = sums.entry(node).or_default();
                *count += 1;
                *sum = sum.plus(pod.requests);
            }
            None if pod.node.is_some() && (pod.terminating || pod.eviction.is_none()) => (),
            None => {
                (pending, waiting) = (pending + 1, waiting.plus(pod.requests));
                *queue.entry(pod.requests.need()).or_default() += 1;
            }
        }
    }
    let mut impact = drain_impact(pods, budgets, volumes, nodes);
    let mut with_pods = |(name, node): (&String, &NodeStatus)| {
        let (pods, requested) = sums.get(name.as_str()).copied().unwrap_or_default();
        let node = NodeStatus {
            pods,
            requested_millicores: requested.millicores(),
            requested_memory: requested.bytes(),
            evictable: Some(Arc::new(impact.remove(name.as_str()).unwrap_or_default())),
            ..node.clone()
        };
        (name.clone(), node)
    };
    ClusterStatus {
        last_seen: Some(observed_at),
        last_attempt: None,
        error: None,
        nodes: nodes.iter().map(&mut with_pods).collect(),
        pending,
        pending_since: None,
        pending_requests: waiting.need(),
        pending_by_size: queue.into_iter().collect(),
        warnings,
        budgets: budgets.map(pdb::active),
        volumes_known: volumes.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::Bytes;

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
        let status = build_status(&nodes, &pods, None, None, None, Timestamp::UNIX_EPOCH);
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
