//! Parses the probe's report of GPUs, disks and hardware health.

use std::str::FromStr;

use pooldeck_model::{
    Bytes, PreflightFinding,
    host::devices::{Devices, Disk, Gpu, LocalVolumes},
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

pub(super) fn parse(values: &ProbeValues<'_>) -> Devices {
    let mut faults: Vec<_> = (values.all("raid").filter_map(raid))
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
            .filter_map(|it| it.parse().ok())
            .filter(|it| (1..u32::MAX).contains(it))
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
    }
}

/// Parses `COUNT DIRECTORY...`. local-path-provisioner names a directory `VOLUME_NAMESPACE_CLAIM`.
fn local_volumes(line: &str) -> Option<LocalVolumes> {
    let mut words = line.split(' ');
    let count = number(words.next()?).filter(|it| *it > 0)?;
    let claim = |name: &str| {
        name.split_once('_')
            .map_or(name, |it| it.1)
            .replace('_', "/")
    };
    let claims = words.take(3).map(claim).collect();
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
    let (name, kind) = (name.to_owned(), kind.parse().ok()?);
    (size > 0).then_some(Disk {
        name,
        kind,
        size: Bytes(size),
    })
}

fn raid(line: &str) -> Option<PreflightFinding> {
    let [name, missing, action] = fields(line)?;
    number::<u32>(missing).filter(|it| *it > 0)?;
    Some(if action == "recover" {
        let message = format!("RAID array {name} is rebuilding");
        PreflightFinding::warning("raid", &message, "follow its progress in /proc/mdstat")
    } else {
        let message = format!("RAID array {name} is degraded");
        let remedy = format!("replace the failed disk that `mdadm --detail /dev/{name}` lists");
        PreflightFinding::error("raid", &message, &remedy)
    })
}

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
    (corrected? >= CORRECTED_ERRORS_WARNING).then(|| {
        let message = format!(
            "the memory has over {CORRECTED_ERRORS_WARNING} corrected ECC errors since boot"
        );
        PreflightFinding::warning("ecc", &message, REMEDY)
    })
}

fn read_only(mount: &str) -> PreflightFinding {
    let message = format!("the file system {mount} is read-only");
    PreflightFinding::error(
        "read-only",
        &message,
        "check `dmesg` for I/O errors and repair the file system",
    )
}

/// Judges one disk. The ATA attributes are reallocated sectors (5), reported uncorrectable errors
/// (187), pending sectors (197) and offline uncorrectable sectors (198).
fn smart(line: &str) -> Option<PreflightFinding> {
    let [name, words] = fields(line)?;
    let values = || words.split(' ').filter_map(|it| it.split_once('='));
    let max = |keys: &[&str]| {
        values()
            .filter(|it| keys.contains(&it.0))
            .filter_map(|it| number::<u64>(it.1))
            .max()
            .unwrap_or(0)
    };
    let warning = max(&["critical_warning"]);
    let (is_serious, problem) = if warning == NVME_TEMPERATURE {
        (false, "is outside its temperature range")
    } else if warning > 0 {
        (true, "reports a critical warning")
    } else if values().any(|it| it == ("passed", "false")) {
        (true, "fails its SMART health check")
    } else if max(&["ata_197", "ata_198"]) > 0 {
        (true, "has unreadable sectors")
    } else if max(&["ata_187", "media_errors", "uncorrected"]) > 0 {
        // These counters never decrease, even if the disk has since replaced the sectors.
        (false, "has had uncorrectable errors")
    } else if max(&["ata_5", "grown_defects"]) > 0 {
        (false, "has reallocated sectors")
    } else if max(&["timeout"]) > 0 {
        (false, "does not answer SMART queries in time")
    } else if max(&["percentage_used"]) >= WEAR_WARNING_PERCENT {
        (false, "is near the end of its write endurance")
    } else {
        return None;
    };
    let message = format!("disk {name} {problem}");
    let command = format!("smartctl -x {}", name.replace(':', " -d "));
    Some(if is_serious {
        PreflightFinding::error(
            "smart",
            &message,
            &format!("replace the disk (see `{command}`)"),
        )
    } else {
        PreflightFinding::warning("smart", &message, &format!("check `{command}`"))
    })
}
