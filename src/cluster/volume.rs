//! Finds data that exists on only one node and is lost when the node is removed.
//!
//! A `PersistentVolume` is node-local if it is a `hostPath` or `local` volume, or if its node
//! affinity has that node's name as its only value. The label key is ignored: local-path,
//! `TopoLVM`, `OpenEBS` and `DirectPV` each use their own, and network storage also sets affinities
//! (a zone, an array, `openebs.io/csi-node: mayastor`). A volume that lists several nodes is
//! replicated.
//!
//! Keep this rule in sync with `assets/steps/drain.sh`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    NodeSelectorTerm, PersistentVolume, PersistentVolumeSpec, Pod, PodSpec, Volume as OfPod,
};

use super::pod::CachedPod;
use crate::fleet::{NodeStatus, pods::NamedPod};

/// The fields of a `PersistentVolume` that determine where its data is.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct CachedVolume {
    /// The bound PVC, such as `db/data-pg-0`.
    claim: Option<String>,
    /// A `hostPath` or `local` volume.
    on_host: bool,
    /// Values of the single-valued `In` expressions in its node affinity.
    affinity_values: Vec<String>,
}

pub(super) fn summarize_volume(volume: &PersistentVolume) -> CachedVolume {
    let phase = volume.status.as_ref().and_then(|it| it.phase.as_deref());
    let spec = volume.spec.as_ref();
    // A Released volume still references its old PVC, whose name may have been reused.
    let claim = spec.and_then(|spec| spec.claim_ref.as_ref());
    let claim = claim.filter(|_| phase == Some("Bound"));
    let name = |it: &Option<String>| it.clone().unwrap_or_default();
    CachedVolume {
        claim: claim.map(|it| format!("{}/{}", name(&it.namespace), name(&it.name))),
        on_host: spec.is_some_and(|spec| spec.host_path.is_some() || spec.local.is_some()),
        affinity_values: spec.map(affinity_values).unwrap_or_default(),
    }
}

fn affinity_values(spec: &PersistentVolumeSpec) -> Vec<String> {
    let affinity = spec.node_affinity.as_ref();
    let required = affinity.and_then(|it| it.required.as_ref());
    // Terms are alternatives, so several terms mean several locations.
    let Some(
        [
            NodeSelectorTerm {
                match_expressions, ..
            },
        ],
    ) = required.map(|it| &it.node_selector_terms[..])
    else {
        return Vec::new();
    };
    let all = match_expressions.iter().flatten();
    let all = all.filter(|it| it.operator == "In");
    let single = all.filter_map(|it| match it.values.as_deref() {
        Some([single]) => Some(single.clone()),
        _ => None,
    });
    single.collect()
}

/// The pod's PVCs, as `NAMESPACE/NAME`.
pub(super) fn claims(pod: &Pod) -> Vec<String> {
    let meta = &pod.metadata;
    let [namespace, name] = [&meta.namespace, &meta.name].map(|it| it.as_deref().unwrap_or_default());
    let claim = |volume: &OfPod| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(format!("{namespace}/{}", claim.claim_name)),
        // Kubernetes names the PVC of a generic ephemeral volume `POD-VOLUME`.
        (None, Some(_)) => Some(format!("{namespace}/{name}-{}", volume.name)),
        (None, None) => None,
    };
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().filter_map(claim).collect()
}

/// Indexes bound volumes by PVC name.
pub(super) fn by_claim(volumes: &BTreeMap<String, CachedVolume>) -> BTreeMap<&str, &CachedVolume> {
    let claimed = |it| CachedVolume::claim(it).map(|claim| (claim, it));
    volumes.values().filter_map(claimed).collect()
}

impl CachedVolume {
    fn claim(&self) -> Option<&str> {
        self.claim.as_deref()
    }

    pub(super) fn affinity_values(&self) -> impl Iterator<Item = &str> {
        self.affinity_values.iter().map(String::as_str)
    }

    /// Whether the data exists only on `node`, given that a pod there mounts the volume.
    pub(super) fn is_local_to(&self, node: &str) -> bool {
        self.on_host || self.affinity_values.iter().any(|place| place == node)
    }
}

/// Node-local volumes that no pod mounts, such as those of a workload scaled to zero, with their
/// node.
pub(super) fn unused<'a>(
    pods: &'a BTreeMap<String, CachedPod>,
    volumes: &BTreeMap<&str, &CachedVolume>,
    nodes: &'a BTreeMap<String, NodeStatus>,
) -> Vec<(&'a str, NamedPod)> {
    // Unscheduled pods and pods that are about to terminate do not count as users, so their volumes
    // are reported here.
    let is_ready = |node: &String| nodes.get(node).is_some_and(|node| node.ready);
    let scheduled = pods.values();
    let scheduled = scheduled.filter(|pod| {
        pod.node
            .as_ref()
            .is_some_and(|node| !(pod.terminating && is_ready(node)))
    });
    let claims = scheduled.filter_map(|pod| pod.eviction.as_ref());
    let used: BTreeSet<&str> = claims
        .flat_map(|it| it.claims.iter().map(String::as_str))
        .collect();
    let unused = volumes.iter().filter(|(claim, _)| !used.contains(*claim));
    let on_nodes = |(claim, volume): (&&str, &&CachedVolume)| {
        let named = volume.affinity_values().find_map(|it| nodes.get_key_value(it));
        // A hostPath volume without affinity could be on any node.
        let any = nodes.iter().filter(|_| named.is_none() && volume.on_host);
        let candidates = named.into_iter().chain(any);
        let entries = candidates.map(|(node, _)| (node.as_str(), NamedPod::unused_volume(claim)));
        entries.collect::<Vec<_>>()
    };
    unused.flat_map(on_nodes).collect()
}

/// Host paths that exist on every node and hold no pod data. Keep in sync with `drain.sh`.
const SYSTEM_HOST_PATHS: [&str; 7] = [
    "/dev",
    "/etc/localtime",
    "/proc",
    "/run/containerd/containerd.sock",
    "/run/docker.sock",
    "/sys",
    "/var/run/docker.sock",
];

/// Whether the pod has a disk-backed emptyDir or a writable hostPath directory. Memory-backed
/// emptyDirs, read-only mounts, devices and sockets do not count.
pub(super) fn has_local_data(spec: &PodSpec) -> bool {
    let mut volumes = spec.volumes.iter().flatten();
    volumes.any(|volume| {
        let empty = volume.empty_dir.as_ref();
        let path = volume.host_path.as_ref();
        let kinds = [None, Some(""), Some("Directory"), Some("DirectoryOrCreate")];
        empty.is_some_and(|empty| empty.medium.as_deref() != Some("Memory"))
            || path.is_some_and(|path| {
                kinds.contains(&path.type_.as_deref())
                    && !SYSTEM_HOST_PATHS.contains(&path.path.as_str())
            }) && is_mounted_writable(spec, &volume.name)
    })
}

fn is_mounted_writable(spec: &PodSpec, volume: &str) -> bool {
    let mounts = spec.containers.iter().flat_map(|it| &it.volume_mounts);
    let mut mounts = mounts.flatten().filter(|mount| mount.name == volume);
    mounts.any(|mount| mount.read_only != Some(true))
}

#[cfg(test)]
mod tests;
