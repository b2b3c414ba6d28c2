//! Parses the probe's report of GPUs, disks and hardware health.

use std::str::FromStr;

use pooldeck_model::{
    Bytes, PreflightFinding, RemoteName,
    host::{
        devices::{Devices, Gpu, LocalVolumes},
        disks::DiskKind,
        network_mount::NetworkMount,
        stored_data::{DataItem, DataKind, StoredData},
    },
    shell,
};

use super::{disks, probe::ProbeValues};

/// Occasional corrected errors are normal. This many since boot suggest a failing module.
const CORRECTED_ERRORS_WARNING: u64 = 1000;

const MAX_FAULTS: usize = 16;

const MAX_NETWORK_MOUNTS: usize = 32;

/// How many claims of a server's local volumes are named.
const MAX_NAMED_CLAIMS: usize = 3;

pub(super) fn parse(values: &ProbeValues<'_>) -> Devices {
    let faults = values
        .all("raid")
        .filter_map(raid)
        .chain(values.all("ecc").filter_map(ecc))
        .chain(values.all("read_only").map(read_only))
        .collect();

    let mut devices = Devices {
        cpu_model: values.optional("cpu_model"),
        gpus: values.all("gpu").filter_map(gpu).collect(),
        nvidia_toolkit: values.first("nvidia_toolkit") == "1",
        disks: values.all("disk").filter_map(disks::parse).collect(),
        has_ssd_for_etcd: false,
        link_speed: values
            .all("link_speed")
            .filter_map(|speed| speed.parse().ok())
            .filter(|speed| (1..u32::MAX).contains(speed))
            .max(),
        is_virtual: matches!(
            values.first("virt"),
            "kvm" | "qemu" | "vmware" | "microsoft" | "xen"
        ),
        unmonitored_disks: Vec::new(),
        missing_disks: Vec::new(),
        faults,
        previous_capacity: None,
        previous_gpu_model: None,
        local_volumes: local_volumes(values.first("local_volumes")),
        network_mounts: values
            .all("network_mount")
            .filter_map(network_mount)
            .take(MAX_NETWORK_MOUNTS)
            .collect(),
        replicas: replicas(values),
        signatures_unknown: values.first("signatures_unknown") == "1",
    };
    disks::check_health(values, &mut devices);
    devices.has_ssd_for_etcd = has_ssd_for_etcd(values.first("etcd_disk_rotates"), &devices);

    // Errors sort first, so the limit cannot drop them in favour of warnings.
    devices.faults.sort();
    devices.faults.dedup();
    devices.faults.truncate(MAX_FAULTS);
    devices
}

/// Interprets the `ROTA` column of `lsblk` for the device under etcd's directory. A file system such as
/// ZFS has no single device, so then all internal disks must be solid-state.
fn has_ssd_for_etcd(rotates: &str, devices: &Devices) -> bool {
    if !rotates.is_empty() {
        return rotates == "0";
    }

    let mut disks = devices.internal_disks().peekable();
    disks.peek().is_some() && disks.all(|disk| disk.kind != DiskKind::Hdd)
}

/// Returns one item for each kind of replica, with the devices and directories that hold it.
fn replicas(values: &ProbeValues<'_>) -> StoredData {
    let mut replicas = StoredData::default();
    for (key, kind) in [
        ("ceph_osd", DataKind::CephOsd),
        ("ceph_monitor", DataKind::CephMonitor),
        ("longhorn", DataKind::Longhorn),
    ] {
        let places: Vec<_> = values.all(key).collect();
        if !places.is_empty() {
            replicas.insert(DataItem::new(kind, &places.join(", ")));
        }
    }
    replicas
}

/// Parses `COUNT DIRECTORY...`. local-path-provisioner names a directory `VOLUME_NAMESPACE_CLAIM`.
fn local_volumes(line: &str) -> Option<LocalVolumes> {
    let mut words = line.split(' ');
    let count = number(words.next()?)?;
    if count == 0 {
        return None;
    }

    let claims = words
        .take(MAX_NAMED_CLAIMS)
        .map(|directory| {
            let claim = directory
                .split_once('_')
                .map_or(directory, |(_volume, claim)| claim);
            claim.replace('_', "/")
        })
        .collect();
    Some(LocalVolumes { count, claims })
}

/// Parses `SOURCE TARGET`. A diskless server's root is not shared, even if its source is.
fn network_mount(line: &str) -> Option<NetworkMount> {
    let [source, target] = fields(line)?;
    (target.starts_with('/') && target != "/").then(|| NetworkMount {
        source: source.to_owned(),
        target: target.to_owned(),
    })
}

/// Splits a line into `N` fields, of which the last may contain spaces.
fn fields<const N: usize>(line: &str) -> Option<[&str; N]> {
    line.splitn(N, ' ').collect::<Vec<_>>().try_into().ok()
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn gpu(line: &str) -> Option<Gpu> {
    let [vendor, driver, memory, model] = fields(line)?;
    Some(Gpu {
        vendor: vendor.parse().ok()?,
        model: model.to_owned(),
        memory: number(memory).map(Bytes),
        has_driver: matches!(driver, "nvidia" | "amdgpu"),
    })
}

/// Reports a software RAID array that lacks a disk.
fn raid(line: &str) -> Option<PreflightFinding> {
    let [name, missing, action] = fields(line)?;
    if number::<u32>(missing)? == 0 {
        return None;
    }

    let name = RemoteName::sanitize(name);
    Some(if action == "recover" {
        let message = format!("RAID array {name} is rebuilding");
        PreflightFinding::warning("raid", &message, "follow its progress in /proc/mdstat")
    } else {
        let message = format!("RAID array {name} is degraded");
        let remedy = format!(
            "replace the failed disk that {} lists",
            shell!("mdadm --detail /dev/{}", name)
        );
        PreflightFinding::error("raid", &message, &remedy)
    })
}

/// Reports any uncorrected memory error, or else a high number of corrected ones.
fn ecc(line: &str) -> Option<PreflightFinding> {
    const REMEDY: &str = "replace the memory module that the kernel log names";
    let [uncorrected, corrected] = fields(line)?.map(number::<u64>);
    if uncorrected? > 0 {
        return Some(PreflightFinding::error(
            "ecc",
            "the memory has uncorrected ECC errors",
            REMEDY,
        ));
    }
    if corrected? < CORRECTED_ERRORS_WARNING {
        return None;
    }

    let message =
        format!("the memory has over {CORRECTED_ERRORS_WARNING} corrected ECC errors since boot");
    Some(PreflightFinding::warning("ecc", &message, REMEDY))
}

fn read_only(mount: &str) -> PreflightFinding {
    let message = format!("the file system {mount} is read-only");
    PreflightFinding::error(
        "read-only",
        &message,
        "check `dmesg` for I/O errors and repair the file system",
    )
}
