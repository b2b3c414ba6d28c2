//! Recognizes the pods whose eviction means something else than their owner's kind suggests.

use k8s_openapi::{api::core::v1::PodSpec, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use pooldeck_cluster::objects::{
    is_truncated, is_virtual_machine, local_data, was_created_with_node_name,
};
use pooldeck_model::cluster::scheduling::Workload;

/// The `app` labels of the Deployments that Rook creates and deletes for each node. Nothing else tells them
/// from a Deployment that a user has pinned to a node.
const PER_NODE_APPS: [&str; 2] = ["rook-ceph-crashcollector", "rook-ceph-exporter"];

/// Prefixes of the labels and annotations of Kueue, the coscheduling plugin and Volcano.
const GANG_KEYS: [&str; 3] = [
    "kueue.x-k8s.io/",
    "scheduling.x-k8s.io/pod-group",
    "scheduling.k8s.io/group-name",
];

/// Returns whether an operator runs the pod to serve its node, as Longhorn does with its instance managers.
pub(super) fn belongs_to_node(workload: &Workload, pod: &ObjectMeta, spec: &PodSpec) -> bool {
    if !is_placed_by_operator(workload, pod) || is_truncated(pod) {
        return false;
    }

    // A pod with data is missed wherever it ran.
    let mut volumes = spec.volumes.iter().flatten();
    !volumes.any(|volume| volume.persistent_volume_claim.is_some())
        && local_data::volumes(pod, spec).all(local_data::LocalVolume::is_scratch)
}

fn is_placed_by_operator(workload: &Workload, pod: &ObjectMeta) -> bool {
    if workload.has_built_in_controller() {
        let app = pod.labels.as_ref().and_then(|labels| labels.get("app"));
        return app.is_some_and(|app| PER_NODE_APPS.contains(&app.as_str()));
    }
    if workload.is_bare_pod() || workload.is_node_bound() {
        return false;
    }

    // These run a user's work, on the node that the user has chosen.
    let kind = workload.kind.split('.').next().unwrap_or_default();
    let suffixes = ["Job", "Run", "Set", "Workflow"];
    let is_user_work = suffixes.iter().any(|suffix| kind.ends_with(suffix));
    was_created_with_node_name(pod) && !is_user_work && !is_virtual_machine(pod)
}

/// Returns whether the pod belongs to a Job whose pods are admitted together.
pub(super) fn is_gang_member(workload: &Workload, pod: &ObjectMeta) -> bool {
    let mut entries = pod.labels.iter().chain(&pod.annotations).flatten();
    workload.is_job()
        && entries.any(|(key, _)| GANG_KEYS.iter().any(|prefix| key.starts_with(prefix)))
}
