//! Parses the probe's list of disks, and matches their SMART reports to them.

use pooldeck_model::{
    Bytes, PreflightFinding, RemoteName,
    host::{
        devices::Devices,
        disks::{Attachment, Disk, UnmonitoredDisk, UnmonitoredReason},
    },
    shell,
};

use super::{
    probe::ProbeValues,
    smart::{self, Reading},
};

/// The unit of `/sys/block/*/size`, whatever the sector size.
const SECTOR_BYTES: u64 = 512;

/// Parses `NAME KIND SECTORS [ATTACHMENT [WWID...]]`. Returns `None` for an empty drive.
pub(super) fn parse(line: &str) -> Option<Disk> {
    let mut words = line.split_whitespace();
    let name = RemoteName::sanitize(words.next()?).into();
    let kind = words.next()?.parse().ok()?;
    let sectors: u64 = words.next()?.parse().ok()?;
    if sectors == 0 {
        return None;
    }

    let attachment = words.next().and_then(|word| word.parse().ok());
    // The WWID of an older disk is its vendor, model and serial number, padded with spaces.
    let wwid = words.collect::<Vec<_>>().join("_");
    Some(Disk {
        name,
        kind,
        size: Bytes(sectors.checked_mul(SECTOR_BYTES)?),
        attachment: attachment.unwrap_or_default(),
        wwid: (!wwid.is_empty()).then(|| RemoteName::sanitize(&wwid).into()),
    })
}

/// The result of running smartctl for one disk.
struct Query {
    /// `/dev/sda`, or `/dev/bus/0:megaraid,3` for a disk behind a RAID controller.
    target: RemoteName,
    reading: Reading,
}

/// Adds the faults that SMART reports to `devices`, and lists the disks whose health is unknown.
pub(super) fn check_health(values: &ProbeValues<'_>, devices: &mut Devices) {
    let queries: Vec<_> = values
        .smart_reports()
        .map(|(target, output)| Query {
            target: RemoteName::sanitize(target),
            reading: smart::read(output),
        })
        .filter(|query| !query.is_empty_bay())
        .collect();
    devices
        .faults
        .extend(queries.iter().filter_map(Query::fault));

    // The disks of a virtual machine have no health of their own.
    if devices.is_virtual {
        return;
    }

    let mut unmonitored: Vec<_> = queries.iter().filter_map(Query::unmonitored).collect();
    for disk in devices.internal_disks() {
        if queries.iter().any(|query| query.is_about(disk)) {
            continue;
        }

        let reason = if disk.attachment == Attachment::Raid {
            UnmonitoredReason::RaidVolume
        } else if values.first("smartctl") == "1" {
            UnmonitoredReason::NoData
        } else {
            UnmonitoredReason::NoSmartctl
        };
        let name = disk.name.clone();
        unmonitored.push(UnmonitoredDisk { name, reason });
    }

    unmonitored.sort_by_key(|disk| disk.reason);
    devices.unmonitored_disks = unmonitored;
}

impl Query {
    fn name(&self) -> &str {
        let target = self.target.as_str();
        target.strip_prefix("/dev/").unwrap_or(target)
    }

    /// smartctl queries the NVMe controller `nvme0`, whose disks are `nvme0n1` and so on.
    fn is_about(&self, disk: &Disk) -> bool {
        disk.name.strip_prefix(self.name()).is_some_and(|rest| {
            rest.is_empty() || (self.name().starts_with("nvme") && rest.starts_with('n'))
        })
    }

    /// smartctl cannot list the disks of an HPE Smart Array, so the probe tries each position.
    fn is_empty_bay(&self) -> bool {
        self.name().contains(":cciss,")
            && matches!(self.reading, Reading::OpenFailed | Reading::NoData)
    }

    fn unmonitored(&self) -> Option<UnmonitoredDisk> {
        let reason = match self.reading {
            Reading::Health(_) => return None,
            Reading::TimedOut | Reading::OpenFailed => UnmonitoredReason::Unreadable,
            Reading::Standby => UnmonitoredReason::Standby,
            Reading::NoData => UnmonitoredReason::NoData,
        };
        let name = self.name().to_owned();
        Some(UnmonitoredDisk { name, reason })
    }

    /// Returns one finding with all problems of the disk.
    fn fault(&self) -> Option<PreflightFinding> {
        let (problem, is_serious) = match &self.reading {
            Reading::Standby | Reading::NoData => return None,
            Reading::TimedOut => ("does not answer SMART queries in time".to_owned(), false),
            Reading::OpenFailed => ("cannot be read, so its health is unknown".to_owned(), false),
            Reading::Health(problems) => {
                let is_serious = problems.first()?.is_serious();
                let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
                (texts.join(" and "), is_serious)
            }
        };

        let message = format!("disk {} {problem}", self.target);
        let command = match self.target.as_str().split_once(':') {
            Some((device, kind)) => shell!("smartctl -x {} -d {}", device, kind),
            None => shell!("smartctl -x {}", self.target),
        };
        Some(if is_serious {
            let remedy = format!("replace the disk (see {command})");
            PreflightFinding::error("smart", &message, &remedy)
        } else {
            PreflightFinding::warning("smart", &message, &format!("check {command}"))
        })
    }
}
