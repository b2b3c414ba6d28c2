//! Finds the data that stays on each node's disks if the node leaves its pool.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use pooldeck_model::{
    NodeStatus,
    host::stored_data::{DataItem, DataKind, HOLDS_DATA_ANNOTATION, StoredData},
};

use super::{
    pods::CachedPod,
    volumes::{self, CachedVolume},
};

/// The start of the paths that `remove_local_volumes` in `assets/steps/lib/cleanup-lib.sh` deletes.
const DELETED_PATH_PREFIX: &str = "/var/lib/pooldeck-volumes/pvc-";

/// What the cleanup of a node does to a PersistentVolume, if the volume is on that node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum AfterCleanup {
    /// The volume has no claim, so it has no data of the pool.
    #[default]
    Unclaimed,
    Deleted,
    Stays(DataItem),
}

impl AfterCleanup {
    pub(super) fn of(volume: &PersistentVolume) -> Self {
        let Some(spec) = &volume.spec else {
            return Self::Unclaimed;
        };

        let local_path = spec.local.as_ref().map(|local| &local.path);
        let path = local_path.or(spec.host_path.as_ref().map(|host| &host.path));
        if path.is_some_and(|path| path.starts_with(DELETED_PATH_PREFIX)) {
            return Self::Deleted;
        }

        // A Released volume still has its data. An Available one is at most reserved for a claim.
        let phase = volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        let (Some(claim), Some("Bound" | "Released" | "Failed")) = (&spec.claim_ref, phase) else {
            return Self::Unclaimed;
        };

        let namespace = claim.namespace.as_deref().unwrap_or_default();
        let name = claim.name.as_deref().unwrap_or_default();
        let detail = match (path, &spec.csi) {
            (Some(path), _) => format!("{namespace}/{name} at {path}"),
            (None, Some(csi)) => format!(
                "{namespace}/{name} in {} as {}",
                csi.driver, csi.volume_handle
            ),
            (None, None) => format!("{namespace}/{name}"),
        };
        Self::Stays(DataItem::new(DataKind::Volume, &detail))
    }
}

impl CachedVolume {
    /// Returns whether this is a `local-path` volume, which is deleted when its node leaves the pool.
    pub(super) fn is_deleted_by_cleanup(&self) -> bool {
        self.after_cleanup == AfterCleanup::Deleted
    }
}

/// Returns the data that the node's annotation declares.
pub(super) fn declared(node: &Node) -> StoredData {
    let description = node.annotations().get(HOLDS_DATA_ANNOTATION);
    let item = description.map(|text| DataItem::new(DataKind::Declared, text));
    item.into_iter().collect()
}

/// Adds each node-local PersistentVolume that a cleanup keeps to the data of its node.
pub(super) fn add_volumes(
    nodes: &mut BTreeMap<String, NodeStatus>,
    pods: &BTreeMap<String, CachedPod>,
    volumes: &BTreeMap<String, CachedVolume>,
) {
    for volume in volumes.values() {
        for name in volume.affinity_values() {
            if let AfterCleanup::Stays(item) = &volume.after_cleanup
                && let Some(node) = nodes.get_mut(name)
            {
                node.data.insert(item.clone());
            }
        }
    }

    // A volume that names no node has files wherever a pod mounts it.
    let mut unplaced = volumes::by_claim(volumes);
    unplaced.retain(|_, volume| {
        !volume.is_deleted_by_cleanup()
            && !volume
                .affinity_values()
                .any(|name| nodes.contains_key(name))
    });
    for pod in pods.values() {
        let (Some(name), Some(eviction)) = (&pod.node, &pod.eviction) else {
            continue;
        };

        for claim in &eviction.claims {
            if let Some(volume) = unplaced.get(claim.as_str())
                && volume.location.is_local_to(name)
                && let AfterCleanup::Stays(item) = &volume.after_cleanup
                && let Some(node) = nodes.get_mut(name)
            {
                let mut item = item.clone();
                item.kind = DataKind::MountedVolume;
                node.data.insert(item);
            }
        }
    }
}

/// Adds the data that each workload keeps in a `hostPath` to the data of its node.
pub(super) fn add_host_paths(
    nodes: &mut BTreeMap<String, NodeStatus>,
    pods: &BTreeMap<String, CachedPod>,
) {
    for pod in pods.values() {
        let (Some(name), Some(eviction)) = (&pod.node, &pod.eviction) else {
            continue;
        };

        // Provisioners such as `local-path` create and delete their volumes with bare pods, which
        // must not mark the node for good.
        let has_controller = !pod.template.workload.is_bare_pod();
        if has_controller
            && !eviction.local_data.host_paths.is_empty()
            && let Some(node) = nodes.get_mut(name)
        {
            let detail = format!("hostPath of {}", pod.template.workload);
            node.data
                .insert(DataItem::new(DataKind::MountedVolume, &detail));
        }
    }
}
