//! The definition of a pod's local data: the volumes that it loses when it leaves its node.
//!
//! [`Volume::is_local_to`](super::Volume::is_local_to) decides the same for a PersistentVolume.

use std::path::Path;

use k8s_openapi::{
    api::core::v1::{Pod, PodSpec, Volume},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{annotations, empty_dir, is_truncated};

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

/// The directories of storage systems, and the subdirectories in which those keep no data.
const STORAGE_DIRECTORIES: [&str; 2] = ["/var/lib/longhorn", "/var/lib/rook"];
const STORAGE_SUPPORT_DIRECTORIES: [&str; 6] = [
    "crash",
    "engine-binaries",
    "exporter",
    "log",
    "logs",
    "unix-domain-socket",
];

/// The types of hostPath that can hold data, unlike sockets and devices.
const DATA_HOST_PATH_TYPES: [&str; 5] =
    ["", "Directory", "DirectoryOrCreate", "File", "FileOrCreate"];

/// A volume whose files do not follow its pod to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalVolume<'a> {
    /// An `emptyDir` without signs of data. It counts only in a pool with `protect_empty_dirs`.
    Scratch { mount_path: Option<&'a str> },
    /// An `emptyDir` with signs of data, or an ephemeral volume.
    Ephemeral { mount_path: Option<&'a str> },
    /// A directory or file of the node.
    HostPath { path: &'a str },
}

/// Returns whether the pod has [`volumes`] other than scratch space, or is too large to tell.
pub fn exists(pod: &Pod) -> bool {
    is_truncated(&pod.metadata) || pod_volumes(pod).any(|volume| !volume.is_scratch())
}

pub fn has_scratch_space(pod: &Pod) -> bool {
    pod_volumes(pod).any(LocalVolume::is_scratch)
}

fn pod_volumes(pod: &Pod) -> impl Iterator<Item = LocalVolume<'_>> {
    let spec = pod.spec.iter();
    spec.flat_map(|spec| volumes(&pod.metadata, spec))
}

/// Returns the pod's disk-backed emptyDirs, ephemeral volumes and writable hostPaths, except for system
/// paths and the volumes that its annotations give up.
pub fn volumes<'a>(
    pod: &'a ObjectMeta,
    spec: &'a PodSpec,
) -> impl Iterator<Item = LocalVolume<'a>> {
    let all = spec.volumes.iter().flatten();
    all.filter_map(|volume| LocalVolume::of(pod, spec, volume))
}

/// Returns the first mount path that is taken for scratch space only for lack of signs of data.
pub fn presumed_scratch_path<'a>(pod: &'a ObjectMeta, spec: &'a PodSpec) -> Option<&'a str> {
    if empty_dir::is_virtual_machine(pod) {
        return None;
    }

    volumes(pod, spec).find_map(|volume| match volume {
        LocalVolume::Scratch { mount_path } => {
            mount_path.filter(|path| !empty_dir::looks_like_scratch(path))
        }
        _ => None,
    })
}

impl<'a> LocalVolume<'a> {
    fn of(pod: &ObjectMeta, spec: &'a PodSpec, volume: &'a Volume) -> Option<Self> {
        if annotations::is_disposable(pod, &volume.name) {
            return None;
        }

        // Charts set `safe-to-evict` on all their pods, so it does not give up a directory that was
        // meant to outlive the pod.
        if let Some(source) = &volume.host_path {
            let holds_data = is_writable_host_path(spec, volume) && !is_system_path(&source.path);
            return holds_data.then_some(Self::HostPath { path: &source.path });
        }
        if annotations::safe_to_evict(pod) == Some(true) {
            return None;
        }

        if volume.ephemeral.is_some() {
            let mount_path = writable_path(spec, &volume.name);
            return Some(Self::Ephemeral { mount_path });
        }

        if volume.empty_dir.as_ref()?.medium.as_deref() == Some("Memory") {
            return None;
        }
        Some(match empty_dir::data_path(pod, spec, &volume.name) {
            Some(path) => Self::Ephemeral {
                mount_path: Some(path),
            },
            None => Self::Scratch {
                mount_path: writable_path(spec, &volume.name),
            },
        })
    }

    pub const fn is_scratch(self) -> bool {
        matches!(self, Self::Scratch { .. })
    }
}

/// Returns whether the volume is a directory or file of the node to which a container can write.
pub fn is_writable_host_path(spec: &PodSpec, volume: &Volume) -> bool {
    let Some(source) = &volume.host_path else {
        return false;
    };
    DATA_HOST_PATH_TYPES.contains(&source.type_.as_deref().unwrap_or_default())
        && writable_path(spec, &volume.name).is_some()
}

/// Returns whether a pod that mounts `path` works just as well with that of another node.
pub fn is_system_path(path: &str) -> bool {
    if empty_dir::is_below(path, &STORAGE_DIRECTORIES) {
        let mut names = STORAGE_SUPPORT_DIRECTORIES.iter();
        return names.any(|name| Path::new(path).ends_with(name));
    }
    Path::new(path) == Path::new("/") || empty_dir::is_below(path, &SYSTEM_DIRECTORIES)
}

/// Returns the first path at which a container can write to the volume.
fn writable_path<'a>(spec: &'a PodSpec, volume: &str) -> Option<&'a str> {
    // Init containers include sidecars.
    let mut containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    let mount =
        containers.find_map(|container| empty_dir::writable_mounts(container, volume).next())?;
    Some(&mount.mount_path)
}

/// Returns whether the pod itself, without a claim, names a writable block device.
///
/// Kubernetes lets two nodes attach the same iSCSI, Fibre Channel or RBD volume, which corrupts its file
/// system. It refuses the second attachment of a cloud disk.
pub fn has_inline_disk(pod: &Pod) -> bool {
    all_volumes(pod).any(|volume| {
        let read_only_flags = [
            volume.iscsi.as_ref().map(|disk| disk.read_only),
            volume.fc.as_ref().map(|disk| disk.read_only),
            volume.rbd.as_ref().map(|disk| disk.read_only),
            volume.cinder.as_ref().map(|disk| disk.read_only),
            volume
                .gce_persistent_disk
                .as_ref()
                .map(|disk| disk.read_only),
            volume
                .aws_elastic_block_store
                .as_ref()
                .map(|disk| disk.read_only),
            volume.azure_disk.as_ref().map(|disk| disk.read_only),
            volume.vsphere_volume.as_ref().map(|_| None),
        ];
        let mut disks = read_only_flags.into_iter().flatten();
        disks.any(|read_only| read_only != Some(true))
    })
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
