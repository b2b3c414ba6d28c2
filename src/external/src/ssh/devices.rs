//! Parses the probe's report of GPUs, disks and hardware health.

use std::str::FromStr;

use pooldeck_model::{
    Bytes, PreflightFinding, RemoteName,
    host::{
        devices::{Devices, Disk, Gpu, LocalVolumes},
        stored_data::{DataItem, DataKind, StoredData},
    },
    shell,
};

use super::probe::ProbeValues;

/// The unit of `/sys/block/*/size`, whatever the sector size.
const SECTOR_BYTES: u64 = 512;

/// Occasional corrected errors are normal. This many since boot suggest a failing module.
const CORRECTED_ERRORS_WARNING: u64 = 1000;

const WEAR_WARNING_PERCENT: u64 = 90;

/// Bit 1 of an NVMe critical warning, which clears when the drive cools down.
const NVME_TEMPERATURE: u64 = 0b10;

const MAX_FAULTS: usize = 16;

/// How many claims of a server's local volumes are named.
const MAX_NAMED_CLAIMS: usize = 3;

pub(super) fn parse(values: &ProbeValues<'_>) -> Devices {
    let mut faults: Vec<_> = values
        .all("raid")
        .filter_map(raid)
        .chain(values.all("ecc").filter_map(ecc))
        .chain(values.all("read_only").map(read_only))
        .chain(values.all("smart").filter_map(smart))
        .collect();

    // The disks are queried in parallel, so their order varies.
    faults.sort();
    faults.dedup();
    faults.truncate(MAX_FAULTS);

    Devices {
        cpu_model: values.optional("cpu_model"),
        gpus: values.all("gpu").filter_map(gpu).collect(),
        nvidia_toolkit: values.first("nvidia_toolkit") == "1",
        disks: values.all("disk").filter_map(disk).collect(),
        link_speed: values
            .all("link_speed")
            .filter_map(|speed| speed.parse().ok())
            .filter(|speed| (1..u32::MAX).contains(speed))
            .max(),
        is_virtual: matches!(
            values.first("virt"),
            "kvm" | "qemu" | "vmware" | "microsoft" | "xen"
        ),
        has_smart_data: values.all("smart").next().is_some(),
        faults,
        previous_capacity: None,
        previous_gpu_model: None,
        local_volumes: local_volumes(values.first("local_volumes")),
        replicas: replicas(values),
        signatures_unknown: values.first("signatures_unknown") == "1",
    }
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

fn disk(line: &str) -> Option<Disk> {
    let [name, kind, sectors] = fields(line)?;
    let size = number::<u64>(sectors)?.checked_mul(SECTOR_BYTES)?;
    if size == 0 {
        return None;
    }

    Some(Disk {
        name: RemoteName::sanitize(name).into(),
        kind: kind.parse().ok()?,
        size: Bytes(size),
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

/// The SMART data of one disk: `KEY=VALUE` words.
struct SmartValues<'a>(&'a str);

enum DiskProblem {
    /// The disk should be replaced.
    Failing(&'static str),
    /// The disk should be checked.
    Suspect(&'static str),
}

impl SmartValues<'_> {
    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split(' ').filter_map(|word| word.split_once('='))
    }

    /// Returns the largest value of any of `keys`, or zero if the disk reports none of them.
    fn max(&self, keys: &[&str]) -> u64 {
        self.pairs()
            .filter(|(key, _)| keys.contains(key))
            .filter_map(|(_, value)| number(value))
            .max()
            .unwrap_or(0)
    }

    /// Returns the first problem that applies.
    ///
    /// The ATA attributes are reallocated sectors (5), reported uncorrectable errors (187), pending
    /// sectors (197) and offline uncorrectable sectors (198).
    fn problem(&self) -> Option<DiskProblem> {
        use DiskProblem::{Failing, Suspect};

        // Temperature comes first, because it is a critical warning that needs no new disk.
        let warning = self.max(&["critical_warning"]);
        if warning == NVME_TEMPERATURE {
            Some(Suspect("is outside its temperature range"))
        } else if warning > 0 {
            Some(Failing("reports a critical warning"))
        } else if self.pairs().any(|pair| pair == ("passed", "false")) {
            Some(Failing("fails its SMART health check"))
        } else if self.max(&["ata_197", "ata_198"]) > 0 {
            Some(Failing("has unreadable sectors"))
        } else if self.max(&["ata_187", "media_errors", "uncorrected"]) > 0 {
            // These counters never decrease, even if the disk has since replaced the sectors.
            Some(Suspect("has had uncorrectable errors"))
        } else if self.max(&["ata_5", "grown_defects"]) > 0 {
            Some(Suspect("has reallocated sectors"))
        } else if self.max(&["timeout"]) > 0 {
            Some(Suspect("does not answer SMART queries in time"))
        } else if self.max(&["percentage_used"]) >= WEAR_WARNING_PERCENT {
            Some(Suspect("is near the end of its write endurance"))
        } else {
            None
        }
    }
}

/// Reports a problem in the SMART data of one disk, from `DEVICE[:TYPE] KEY=VALUE...`.
fn smart(line: &str) -> Option<PreflightFinding> {
    let [name, words] = fields(line)?;
    let problem = SmartValues(words).problem()?;

    let name = RemoteName::sanitize(name);
    let command = match name.as_str().split_once(':') {
        Some((device, kind)) => shell!("smartctl -x {} -d {}", device, kind),
        None => shell!("smartctl -x {}", name),
    };
    Some(match problem {
        DiskProblem::Failing(problem) => PreflightFinding::error(
            "smart",
            &format!("disk {name} {problem}"),
            &format!("replace the disk (see {command})"),
        ),
        DiskProblem::Suspect(problem) => PreflightFinding::warning(
            "smart",
            &format!("disk {name} {problem}"),
            &format!("check {command}"),
        ),
    })
}
