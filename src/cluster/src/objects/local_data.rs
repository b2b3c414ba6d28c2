//! The definition of a pod's local data: the volumes that it loses when it leaves its node.
//!
//! [`Volume::is_local_to`](super::Volume::is_local_to) decides the same for a PersistentVolume.

use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};

use super::is_truncated;

/// Host paths that exist on every node and hold no pod data.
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

/// Returns whether the pod has any of the [`volumes`], or is too large to tell.
pub fn exists(pod: &Pod) -> bool {
    is_truncated(&pod.metadata) || pod.spec.iter().flat_map(volumes).next().is_some()
}

/// Returns the pod's disk-backed emptyDirs, ephemeral volumes, and writable hostPath directories and
/// files. Memory-backed emptyDirs, read-only mounts, devices and sockets do not count.
pub fn volumes(spec: &PodSpec) -> impl Iterator<Item = &Volume> {
    let all = spec.volumes.iter().flatten();
    all.filter(|volume| holds_local_data(spec, volume))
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

/// Returns the pod's PersistentVolumeClaims, as `NAMESPACE/NAME`.
pub fn claims(pod: &Pod) -> impl Iterator<Item = String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    all_volumes(pod)
        .filter_map(|volume| volume.persistent_volume_claim.as_ref())
        .map(move |claim| format!("{namespace}/{}", claim.claim_name))
        .chain(ephemeral_claims(pod))
}

/// Returns the claims of the pod's generic ephemeral volumes, which Kubernetes names `POD-VOLUME`.
pub fn ephemeral_claims(pod: &Pod) -> impl Iterator<Item = String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    all_volumes(pod)
        .filter(|volume| volume.ephemeral.is_some())
        .map(move |volume| format!("{namespace}/{name}-{}", volume.name))
}

fn all_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| &spec.volumes).flatten()
}
