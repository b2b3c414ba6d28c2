//! Finds data that exists on only one node and is lost when the node is removed.
//!
//! A `PersistentVolume` is node-local if it is a `hostPath` or `local` volume, or if its node
//! affinity allows only that node's name or only one hostname label. For a name, the label key is
//! ignored: local-path, `TopoLVM`, `OpenEBS` and `DirectPV` each use their own, and network storage
//! also sets affinities (a zone, an array, `openebs.io/csi-node: mayastor`). A volume that lists
//! several nodes is replicated.
//!
//! Keep this rule in sync with `drain-pods.gotmpl` and `drain-local-claims.gotmpl` in
//! `assets/steps/programs`. Both sides are tested with `testdata/drain-rule.yaml`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use k8s_openapi::api::core::v1::{
    NodeSelector, PersistentVolume, PersistentVolumeSpec, Pod, PodSpec, Volume,
};
use pooldeck_model::{
    NodeStatus,
    cluster::{
        pods::{LocalStorage, NamedPod},
        scheduling::NodeAffinity,
    },
};

use super::{constraints, node_data::AfterCleanup, pods::CachedPod};

/// The fields of a `PersistentVolume` that determine where its data is.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct CachedVolume {
    /// The bound PVC, such as `db/data-pg-0`.
    claim: Option<String>,
    pub after_cleanup: AfterCleanup,
    /// A `hostPath` or `local` volume.
    on_host: bool,
    /// Its node affinity names one host, which may have left the cluster.
    is_pinned: bool,
    /// Values of the single-valued `In` expressions in its node affinity.
    affinity_values: Vec<String>,
    pub affinity: Option<NodeAffinity>,
}

pub(super) fn summarize_volume(volume: &PersistentVolume) -> CachedVolume {
    let Some(spec) = &volume.spec else {
        return CachedVolume::default();
    };

    let affinity = required_affinity(spec);
    let places = affinity.map(single_values).unwrap_or_default();

    CachedVolume {
        claim: bound_claim(volume),
        after_cleanup: AfterCleanup::of(volume),
        on_host: spec.host_path.is_some() || spec.local.is_some(),
        is_pinned: places
            .iter()
            .any(|&(key, _)| key == "kubernetes.io/hostname"),
        affinity_values: places.iter().map(|&(_, value)| value.to_owned()).collect(),
        affinity: affinity.map(constraints::node_affinity),
    }
}

/// Returns `NAMESPACE/NAME` of the PVC that the volume is bound to.
fn bound_claim(volume: &PersistentVolume) -> Option<String> {
    // A Released volume still references its old PVC, whose name may have been reused.
    if volume.status.as_ref()?.phase.as_deref() != Some("Bound") {
        return None;
    }

    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let namespace = claim.namespace.as_deref().unwrap_or_default();
    let name = claim.name.as_deref().unwrap_or_default();
    Some(format!("{namespace}/{name}"))
}

fn required_affinity(spec: &PersistentVolumeSpec) -> Option<&NodeSelector> {
    spec.node_affinity.as_ref()?.required.as_ref()
}

/// Returns the key and value of each single-valued `In` expression in a node affinity.
fn single_values(affinity: &NodeSelector) -> Vec<(&str, &str)> {
    // Terms are alternatives, so several terms mean several locations.
    let [term] = &affinity.node_selector_terms[..] else {
        return Vec::new();
    };

    let mut values = Vec::new();
    for expression in term.match_expressions.iter().flatten() {
        if expression.operator == "In"
            && let Some([value]) = expression.values.as_deref()
        {
            values.push((expression.key.as_str(), value.as_str()));
        }
    }
    values
}

/// Returns the pod's PVCs, as `NAMESPACE/NAME`.
pub(super) fn claims(pod: &Pod) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    volumes_of(pod)
        .filter_map(|volume| volume.persistent_volume_claim.as_ref())
        .map(|claim| format!("{namespace}/{}", claim.claim_name))
        .chain(ephemeral_claims(pod))
        .collect()
}

/// Returns the PVCs of the pod's generic ephemeral volumes, which Kubernetes names `POD-VOLUME`.
pub(super) fn ephemeral_claims(pod: &Pod) -> impl Iterator<Item = String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    volumes_of(pod)
        .filter(|volume| volume.ephemeral.is_some())
        .map(move |volume| format!("{namespace}/{name}-{}", volume.name))
}

fn volumes_of(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| &spec.volumes).flatten()
}

/// Indexes bound volumes by PVC name.
pub(super) fn by_claim(volumes: &BTreeMap<String, CachedVolume>) -> BTreeMap<&str, &CachedVolume> {
    volumes
        .values()
        .filter_map(|volume| Some((volume.claim()?, volume)))
        .collect()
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
        self.on_host || self.is_pinned_to(node)
    }

    fn is_pinned_to(&self, node: &str) -> bool {
        self.is_pinned || self.affinity_values.iter().any(|place| place == node)
    }

    /// Classifies a volume that is local to `node`.
    pub(super) fn storage_on(&self, node: &str) -> LocalStorage {
        if !self.is_pinned_to(node) {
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
        } else if volume.on_host && !volume.is_pinned {
            // A hostPath volume without affinity could be on any node.
            for node in nodes.keys() {
                unused.push((node.as_str(), NamedPod::unused_volume(claim)));
            }
        }
    }
    unused
}

/// Host paths that exist on every node and hold no pod data. Keep in sync with `drain-pods.gotmpl`
/// and `testdata/drain-rule.yaml`.
const SYSTEM_HOST_PATHS: [&str; 11] = [
    "/dev",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/timezone",
    "/proc",
    "/run/containerd/containerd.sock",
    "/run/docker.sock",
    "/run/xtables.lock",
    "/sys",
    "/var/run/docker.sock",
];

/// The types of hostPath that can hold data, unlike sockets and devices.
const DATA_HOST_PATH_TYPES: [&str; 5] =
    ["", "Directory", "DirectoryOrCreate", "File", "FileOrCreate"];

/// Directories that every node has, with sockets, logs or files of the operating system.
const SYSTEM_DIRECTORIES: [&str; 16] = [
    "/dev",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/pki/ca-trust",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/share/ca-certificates",
    "/usr/share/zoneinfo",
    "/var/lib/kubelet",
    "/var/log",
    "/var/run",
];

/// Returns whether a pod that mounts `path` works just as well with that of another node.
pub(super) fn is_system_path(path: &str) -> bool {
    let path = Path::new(path);

    // Every daemon of Rook mounts these, including those that can run anywhere.
    let rook_directories = ["log", "crash", "exporter"];
    if path.starts_with("/var/lib/rook") && rook_directories.iter().any(|name| path.ends_with(name))
    {
        return true;
    }
    path == Path::new("/")
        || SYSTEM_DIRECTORIES
            .iter()
            .any(|directory| path.starts_with(directory))
}

/// Classifies the pod's [`local_data`].
pub(super) fn local_storage(pod: &Pod) -> BTreeSet<LocalStorage> {
    let mut kinds = BTreeSet::new();
    let Some(spec) = &pod.spec else {
        return kinds;
    };

    let mut has_disposable_path = false;
    for volume in volumes_of(pod).filter(|volume| holds_local_data(spec, volume)) {
        let Some(source) = &volume.host_path else {
            kinds.insert(LocalStorage::Scratch);
            continue;
        };
        if is_system_path(&source.path) || constraints::is_disposable(&pod.metadata, &volume.name) {
            has_disposable_path = true;
        } else {
            kinds.insert(LocalStorage::HostPath);
        }
    }

    // The drain needs consent for any writable path. Beside real data, it is not worth a mention.
    if has_disposable_path && kinds.is_empty() {
        kinds.insert(LocalStorage::Scratch);
    }
    kinds
}

/// Returns the names of the pod's disk-backed emptyDirs, ephemeral volumes, and writable hostPath
/// directories and files. Memory-backed emptyDirs, read-only mounts, devices and sockets do not count.
pub(super) fn local_data(spec: &PodSpec) -> impl Iterator<Item = &str> {
    spec.volumes
        .iter()
        .flatten()
        .filter(|volume| holds_local_data(spec, volume))
        .map(|volume| volume.name.as_str())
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

fn holds_local_data(spec: &PodSpec, volume: &Volume) -> bool {
    if let Some(empty_dir) = &volume.empty_dir
        && empty_dir.medium.as_deref() != Some("Memory")
    {
        return true;
    }
    if volume.ephemeral.is_some() {
        return true;
    }

    let Some(host_path) = &volume.host_path else {
        return false;
    };
    DATA_HOST_PATH_TYPES.contains(&host_path.type_.as_deref().unwrap_or_default())
        && !SYSTEM_HOST_PATHS.contains(&host_path.path.as_str())
        && is_mounted_writable(spec, &volume.name)
}

fn is_mounted_writable(spec: &PodSpec, volume: &str) -> bool {
    // Init containers include sidecars.
    spec.init_containers
        .iter()
        .flatten()
        .chain(&spec.containers)
        .flat_map(|container| &container.volume_mounts)
        .flatten()
        .any(|mount| mount.name == volume && mount.read_only != Some(true))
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
            assert_eq!(volume.is_local_to("s09"), expected, "{kind} {terms}");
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
        assert_eq!(claims(&pod), ["db/data-pg-0", "db/pg-0-scratch"]);
    }

    #[test]
    fn writable_host_directory_is_local_data() {
        let loses = |kind: &str, read_only: bool| {
            let spec = json!({
                "volumes": [{"name": "v", "hostPath": {"path": "/srv/pg", "type": kind}}],
                "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/d", "readOnly": read_only}]}],
            });
            local_data(&serde_json::from_value(spec).unwrap()).count() > 0
        };
        assert!(loses("", false) && loses("DirectoryOrCreate", false));
        assert!(!loses("", true) && !loses("Socket", false));
    }
}
