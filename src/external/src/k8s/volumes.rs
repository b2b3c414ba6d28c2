//! Finds data that exists on only one node and is lost when the node is removed.
//!
//! [`objects::Volume`] and [`local_data`] define what is local. This module classifies it for a preview.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, PodSpec, Volume};
use pooldeck_cluster::{
    objects::{
        self, is_truncated,
        local_data::{self, LocalVolume},
    },
    text::one_line,
};
use pooldeck_model::{
    NodeStatus,
    cluster::{
        pods::{LocalStorage, NamedPod},
        scheduling::NodeAffinity,
    },
};

use super::{constraints, node_data::AfterCleanup, pods::CachedPod};

/// Limits for the paths of one pod, which a status repeats for each of its replicas.
const MAX_MOUNT_PATHS: usize = 3;
const MAX_MOUNT_PATH_CHARS: usize = 60;
const MAX_HOST_PATH_BYTES: usize = 512;

/// The fields of a `PersistentVolume` that planning needs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct CachedVolume {
    pub location: objects::Volume,
    pub after_cleanup: AfterCleanup,
    pub affinity: Option<NodeAffinity>,
    /// The directory of a `hostPath` or `local` volume.
    pub path: Option<String>,
}

pub(super) fn summarize_volume(volume: &PersistentVolume) -> CachedVolume {
    let spec = volume.spec.as_ref();
    let affinity = spec.and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());

    CachedVolume {
        location: objects::Volume::of(volume),
        after_cleanup: AfterCleanup::of(volume),
        affinity: affinity.map(constraints::node_affinity),
        path: spec.and_then(|spec| {
            let local_path = spec.local.as_ref().map(|local| &local.path);
            local_path
                .or(spec.host_path.as_ref().map(|host| &host.path))
                .cloned()
        }),
    }
}

/// Indexes bound volumes by PVC name.
pub(super) fn by_claim(volumes: &BTreeMap<String, CachedVolume>) -> BTreeMap<&str, &CachedVolume> {
    volumes
        .values()
        .filter_map(|volume| Some((volume.location.claim.as_deref()?, volume)))
        .collect()
}

impl CachedVolume {
    pub(super) fn affinity_values(&self) -> impl Iterator<Item = &str> {
        self.location.affinity_values.iter().map(String::as_str)
    }

    /// Classifies a volume that is local to `node`.
    pub(super) fn storage_on(&self, node: &str) -> LocalStorage {
        if !self.location.is_pinned_to(node) {
            LocalStorage::HostPath
        } else if self.is_deleted_by_cleanup() {
            LocalStorage::LocalPathVolume
        } else {
            LocalStorage::PinnedVolume
        }
    }
}

/// Returns the node-local volumes that no pod mounts, such as those of a workload scaled to zero,
/// with their node.
pub(super) fn unused<'a>(
    pods: &'a BTreeMap<String, CachedPod>,
    volumes: &BTreeMap<&str, &CachedVolume>,
    nodes: &'a BTreeMap<String, NodeStatus>,
) -> Vec<(&'a str, NamedPod)> {
    // Unscheduled pods and pods that are about to terminate do not count as users, so their volumes
    // are reported here.
    let mut used = BTreeSet::new();
    for pod in pods.values() {
        let (Some(node), Some(eviction)) = (&pod.node, &pod.eviction) else {
            continue;
        };
        if pod.terminating && nodes.get(node).is_some_and(|node| node.ready) {
            continue;
        }
        used.extend(eviction.claims.iter().map(String::as_str));
    }

    let mut unused = Vec::new();
    for (claim, volume) in volumes {
        if used.contains(claim) {
            continue;
        }

        let named_node = volume
            .affinity_values()
            .find_map(|value| nodes.get_key_value(value));
        if let Some((node, _)) = named_node {
            unused.push((node.as_str(), NamedPod::unused_volume(claim)));
        } else if volume.location.on_host && !volume.location.is_pinned {
            // A hostPath volume without affinity could be on any node.
            let entry = NamedPod {
                host_paths: all_or_none(volume.path.iter()),
                ..NamedPod::unused_volume(claim)
            };
            for node in nodes.keys() {
                unused.push((node.as_str(), entry.clone()));
            }
        }
    }
    unused
}

/// A pod's [`local_data`], before the pool's setting for scratch space is applied.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct LocalData {
    /// The mount paths of its emptyDirs with data and of its ephemeral volumes. `None` for an unknown one.
    ephemeral: Vec<Option<String>>,
    /// The same for its other emptyDirs.
    scratch: Vec<Option<String>>,
    pub host_paths: Vec<String>,
}

impl LocalData {
    pub fn of(pod: &Pod) -> Self {
        let mut data = Self::default();
        let spec = pod.spec.iter();
        for volume in spec.flat_map(|spec| local_data::volumes(&pod.metadata, spec)) {
            match volume {
                LocalVolume::Scratch { mount_path } => {
                    data.scratch.push(mount_path.map(printable_path));
                }
                LocalVolume::Ephemeral { mount_path } => {
                    data.ephemeral.push(mount_path.map(printable_path));
                }
                LocalVolume::HostPath { path } => data.host_paths.push(path.to_owned()),
            }
        }

        // The drain needs consent for a truncated pod, which may have any volume.
        if is_truncated(&pod.metadata) {
            data.ephemeral.push(None);
        }
        data.ephemeral.truncate(MAX_MOUNT_PATHS);
        data.scratch.truncate(MAX_MOUNT_PATHS);
        data
    }

    /// Returns the kinds of storage that hold data. The result is empty only if the pod loses none.
    pub fn storage(&self, protect_empty_dirs: bool) -> BTreeSet<LocalStorage> {
        let mut kinds = BTreeSet::new();
        if self.deleted(protect_empty_dirs).next().is_some() {
            kinds.insert(LocalStorage::Scratch);
        }
        if !self.host_paths.is_empty() {
            kinds.insert(LocalStorage::HostPath);
        }
        kinds
    }

    /// Returns the value of [`NamedPod::mount_paths`].
    pub fn mount_paths(&self, protect_empty_dirs: bool) -> Vec<String> {
        let paths = self.deleted(protect_empty_dirs).flatten();
        paths.take(MAX_MOUNT_PATHS).cloned().collect()
    }

    fn deleted(&self, protect_empty_dirs: bool) -> impl Iterator<Item = &Option<String>> {
        let scratch = self.scratch.iter().filter(move |_| protect_empty_dirs);
        self.ephemeral.iter().chain(scratch)
    }
}

/// Shortens a mount path for a preview.
pub(super) fn printable_path(path: &str) -> String {
    one_line(path).chars().take(MAX_MOUNT_PATH_CHARS).collect()
}

/// Returns the value of [`NamedPod::host_paths`]. A partial list could hide a directory on a local disk.
pub(super) fn all_or_none<'a>(paths: impl Iterator<Item = &'a String> + Clone) -> Vec<String> {
    let bytes: usize = paths.clone().map(String::len).sum();
    if bytes > MAX_HOST_PATH_BYTES {
        return Vec::new();
    }
    paths.cloned().collect()
}

/// Returns the names of the pod's `emptyDir` volumes with `medium: Memory`. It omits those that are
/// mounted only on `/dev/shm`, where they hold shared memory instead of files.
pub(super) fn in_memory(spec: &PodSpec) -> impl Iterator<Item = &str> {
    let is_in_memory = |volume: &&Volume| {
        let medium = volume
            .empty_dir
            .as_ref()
            .and_then(|empty_dir| empty_dir.medium.as_deref());
        medium == Some("Memory")
    };
    let holds_files = |name: &&str| {
        let mut mounts = spec
            .containers
            .iter()
            .flat_map(|container| &container.volume_mounts)
            .flatten();
        mounts.any(|mount| mount.name == *name && mount.mount_path != "/dev/shm")
    };

    let volumes = spec.volumes.iter().flatten().filter(is_in_memory);
    volumes
        .map(|volume| volume.name.as_str())
        .filter(holds_files)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn make_volume(kind: &str, terms: &Value, phase: &str) -> CachedVolume {
        let spec = json!({
            kind: {"path": "/srv/data", "driver": "d", "volumeHandle": "v"},
            "claimRef": {"namespace": "db", "name": "data-pg-0"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
        });
        let all = json!({"metadata": {"name": "pv"}, "spec": spec, "status": {"phase": phase}});
        summarize_volume(&serde_json::from_value(all).unwrap())
    }

    fn term(key: &str, values: &[&str]) -> Value {
        json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]})
    }

    #[test]
    fn volume_is_local_only_when_pinned_to_one_node() {
        let mut both = term("topology.kubernetes.io/zone", &["a"]);
        let own = json!({"key": "topology.topolvm.io/node", "operator": "In", "values": ["s09"]});
        both["matchExpressions"].as_array_mut().unwrap().push(own);
        let mut other = term("kubernetes.io/hostname", &["s09"]);
        other["matchExpressions"][0]["operator"] = json!("NotIn");
        for (kind, terms, expected) in [
            ("hostPath", json!([]), true),
            (
                "local",
                json!([term("kubernetes.io/hostname", &["s09"])]),
                true,
            ),
            ("csi", json!([term("openebs.io/nodename", &["s09"])]), true),
            ("csi", json!([both]), true),
            ("csi", json!([]), false),
            ("csi", json!([other]), false),
            (
                "csi",
                json!([term("topology.kubernetes.io/zone", &["a"])]),
                false,
            ),
            (
                "csi",
                json!([term("openebs.io/csi-node", &["mayastor"])]),
                false,
            ),
            (
                "csi",
                json!([term("linbit.com/hostname", &["s08", "s09"])]),
                false,
            ),
            (
                "csi",
                json!([
                    term("linbit.com/hostname", &["s08"]),
                    term("linbit.com/hostname", &["s09"])
                ]),
                false,
            ),
        ] {
            let volume = make_volume(kind, &terms, "Bound");
            assert_eq!(
                volume.location.is_local_to("s09"),
                expected,
                "{kind} {terms}"
            );
        }
    }

    #[test]
    fn unused_includes_terminating_pods_and_unpinned_host_paths() {
        let pods_deleted_at = |deleted: Option<&str>| {
            let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "uid": "1", "controller": true}]);
            let meta = json!({"namespace": "db", "name": "pg-0", "deletionTimestamp": deleted, "ownerReferences": owner});
            let volumes =
                json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data-pg-0"}}]);
            let spec = json!({"nodeName": "s09", "containers": [], "volumes": volumes});
            let pod = serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap();
            BTreeMap::from([("db/pg-0".to_owned(), crate::k8s::pods::summarize_pod(&pod))])
        };
        let ready = NodeStatus {
            ready: true,
            ..NodeStatus::default()
        };
        let nodes = ["s09", "s10"]
            .map(|name| (name.to_owned(), ready.clone()))
            .into();
        let own = json!([term("kubernetes.io/hostname", &["s09"])]);
        for (pods, kind, terms, expected) in [
            (pods_deleted_at(None), "local", &own, vec![]),
            (
                pods_deleted_at(Some("2026-12-24T02:00:00Z")),
                "local",
                &own,
                vec!["s09"],
            ),
            (BTreeMap::new(), "hostPath", &json!([]), vec!["s09", "s10"]),
        ] {
            let volumes = BTreeMap::from([("pv".to_owned(), make_volume(kind, terms, "Bound"))]);
            let found = unused(&pods, &by_claim(&volumes), &nodes);
            assert_eq!(
                found.into_iter().map(|(node, _)| node).collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn released_volume_has_no_claim() {
        let bound = |phase| {
            let all = BTreeMap::from([("pv".to_owned(), make_volume("local", &json!([]), phase))]);
            by_claim(&all).contains_key("db/data-pg-0")
        };
        assert!(bound("Bound") && !bound("Released"));
    }

    #[test]
    fn claims_include_ephemeral_volumes() {
        let pod = json!({
            "metadata": {"namespace": "db", "name": "pg-0"},
            "spec": {"containers": [], "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data-pg-0"}},
                {"name": "scratch", "ephemeral": {}},
                {"name": "tmp", "emptyDir": {}},
            ]}
        });
        let pod = serde_json::from_value(pod).unwrap();
        let claims: Vec<_> = local_data::claims(&pod).collect();
        assert_eq!(claims, ["db/data-pg-0", "db/pg-0-scratch"]);
    }

    #[test]
    fn writable_host_directory_is_local_data() {
        let loses = |kind: &str, read_only: bool| {
            let spec = json!({
                "volumes": [{"name": "v", "hostPath": {"path": "/srv/pg", "type": kind}}],
                "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/d", "readOnly": read_only}]}],
            });
            local_data::exists(&serde_json::from_value(json!({"spec": spec})).unwrap())
        };
        assert!(loses("", false) && loses("DirectoryOrCreate", false));
        assert!(!loses("", true) && !loses("Socket", false));
    }
}
