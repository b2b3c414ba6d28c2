//! A server's disks: which it has, which have disappeared, and whose health is unknown.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{devices::Devices, preflight::PreflightFinding};
use crate::{Bytes, cluster::scheduling::is_default};

/// How many missing disks are remembered. A server could otherwise report new ones without end.
const MAX_MISSING_DISKS: usize = 256;

/// How many missing disks a finding names.
const MAX_NAMED_DISKS: usize = 3;

#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum DiskKind {
    Nvme,
    Ssd,
    Hdd,
}

/// How a block device is connected to its server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, strum::EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Attachment {
    #[default]
    Direct,
    /// A volume of a hardware RAID controller.
    Raid,
    Usb,
    /// iSCSI, Fibre Channel, NVMe over Fabrics or Ceph. Pods attach and detach such volumes.
    Network,
}

/// A block device. A hardware RAID volume counts as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The kernel's name, such as `sda`. After a reboot, it may belong to another disk.
    pub name: String,
    pub kind: DiskKind,
    pub size: Bytes,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attachment: Attachment,
    /// The World Wide Identifier, such as `naa.5000c500a1b2c3d4`, if the kernel knows one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wwid: Option<String>,
}

impl Disk {
    /// Returns whether the disk is built into the server.
    pub const fn is_internal(&self) -> bool {
        matches!(self.attachment, Attachment::Direct | Attachment::Raid)
    }

    /// Formats the disk as `sdb (3.6 TiB hdd, naa.5000c500a1b2c3d4)`.
    fn describe(&self) -> String {
        let wwid = self.wwid.as_ref().map(|wwid| format!(", {wwid}"));
        let wwid = wwid.unwrap_or_default();
        format!("{} ({} {}{wwid})", self.name, self.size, self.kind)
    }
}

/// A disk whose health the probe could not read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnmonitoredDisk {
    /// The kernel's name, or the controller and position, such as `bus/0:megaraid,3`.
    pub name: String,
    pub reason: UnmonitoredReason,
}

/// Why the health of a disk is unknown.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
)]
#[serde(rename_all = "snake_case")]
pub enum UnmonitoredReason {
    /// `smartctl` failed or timed out. The disk also has a hardware fault.
    #[strum(to_string = "smartctl cannot read it")]
    Unreadable,
    /// `smartctl` is not installed, or the probe did not run as root.
    #[strum(to_string = "needs root, and smartmontools 7 or newer")]
    NoSmartctl,
    /// The disk answered without health data, or `smartctl` does not support it.
    #[strum(to_string = "no SMART data")]
    NoData,
    /// Only the controller knows whether the volume is degraded.
    #[strum(to_string = "hardware RAID, so check the BMC")]
    RaidVolume,
    /// The disk has spun down, and the probe does not wake it.
    #[strum(to_string = "in standby")]
    Standby,
}

impl Devices {
    pub fn internal_disks(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| disk.is_internal())
    }

    /// Lists the disks by kind and size: `2 × 894 GiB nvme`.
    pub fn describe_disks(&self) -> String {
        let groups = self
            .disks
            .chunk_by(|a, b| a.kind == b.kind && a.size == b.size)
            .map(|same| format!("{} × {} {}", same.len(), same[0].size, same[0].kind));
        groups.collect::<Vec<_>>().join(", ")
    }

    /// Formats `unknown for sda, sdb (no SMART data)`. `None` if the health of every disk is known.
    pub fn describe_unmonitored_disks(&self) -> Option<String> {
        if self.unmonitored_disks.is_empty() {
            return None;
        }

        let groups = self.unmonitored_disks.chunk_by(|a, b| a.reason == b.reason);
        let groups = groups.map(|same| {
            let names: Vec<_> = same.iter().map(|disk| disk.name.as_str()).collect();
            format!("{} ({})", names.join(", "), same[0].reason)
        });
        Some(format!(
            "unknown for {}",
            groups.collect::<Vec<_>>().join("; ")
        ))
    }

    /// Adds a warning if the `earlier` probes of the same machine found more internal disks, unless
    /// it still has the `expected` number.
    pub(crate) fn detect_missing_disks(&mut self, earlier: &Self, expected: Option<u32>) {
        // CSI drivers attach and detach the disks of a virtual machine.
        if self.is_virtual {
            return;
        }

        let present: Vec<_> = self.internal_disks().collect();
        if expected.is_some_and(|expected| present.len() >= expected as usize) {
            return;
        }

        // Include the disks that were already missing, or the warning would end at the next probe.
        let before = earlier.internal_disks().chain(&earlier.missing_disks);
        let mut missing = without_counterparts(before.collect(), present);
        missing.truncate(MAX_MISSING_DISKS);

        let named = missing.iter().take(MAX_NAMED_DISKS).map(Disk::describe);
        let named = named.collect::<Vec<_>>().join(", ");
        let message = match missing.len() {
            0 => return,
            1 => format!("disk {named} has disappeared"),
            2..=MAX_NAMED_DISKS => format!("disks {named} have disappeared"),
            count => format!("{count} disks have disappeared, including {named}"),
        };
        let remedy = "check `dmesg` and replace what has failed; if this is intended, set \
                      `pooldeck_expect_disks` in the inventory";

        // An alert shows only the first fault, so this one precedes the other warnings.
        let errors = self.faults.partition_point(PreflightFinding::is_error);
        let warning = PreflightFinding::warning("missing-disk", &message, remedy);
        self.faults.insert(errors, warning);
        self.missing_disks = missing;
    }
}

/// Returns the disks of `before` that are neither `present` nor replaced by one that is.
fn without_counterparts(mut before: Vec<&Disk>, mut present: Vec<&Disk>) -> Vec<Disk> {
    // From the most to the least certain. In the end, any new disk replaces a missing one.
    let rules: [fn(&Disk, &Disk) -> bool; 4] = [
        |old, new| old.wwid.is_some() && old.wwid == new.wwid,
        |old, new| old.size == new.size && old.name == new.name,
        |old, new| old.size == new.size,
        |_, _| true,
    ];

    for is_counterpart in rules {
        before.retain(|old| {
            let Some(index) = present.iter().position(|new| is_counterpart(old, new)) else {
                return true;
            };
            present.remove(index);
            false
        });
    }
    before.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a server with disks of one size, each given as its name and WWID.
    fn server(disks: &[(&str, &str)]) -> Devices {
        let disks = disks.iter().map(|(name, wwid)| Disk {
            name: (*name).to_owned(),
            kind: DiskKind::Hdd,
            size: Bytes::gib(100),
            attachment: Attachment::Direct,
            wwid: Some((*wwid).to_owned()),
        });
        Devices {
            disks: disks.collect(),
            ..Devices::default()
        }
    }

    fn after(earlier: &Devices, mut now: Devices, expected: Option<u32>) -> Devices {
        now.detect_missing_disks(earlier, expected);
        now
    }

    #[test]
    fn missing_disk_is_named_although_another_has_taken_its_name() {
        let complete = server(&[("sda", "naa.1"), ("sdb", "naa.2")]);
        let rest = server(&[("sda", "naa.2")]);

        let first = after(&complete, rest.clone(), None);
        assert_eq!(
            first.faults[0].message,
            "disk sda (100 GiB hdd, naa.1) has disappeared"
        );
        assert_eq!(first.serious_fault(), None);
        assert_eq!(after(&first, rest, None), first);
    }

    #[test]
    fn warning_ends_with_a_replacement_or_an_expected_count() {
        let complete = server(&[("sda", "naa.1"), ("sdb", "naa.2")]);
        let rest = server(&[("sda", "naa.1")]);
        let damaged = after(&complete, rest.clone(), Some(2));
        assert_eq!(damaged.missing_disks.len(), 1);

        let mut repaired = server(&[("sda", "naa.1"), ("sdc", "naa.3")]);
        repaired.disks[1].size = Bytes::gib(200);
        assert_eq!(after(&damaged, repaired.clone(), None), repaired);
        assert_eq!(after(&damaged, rest.clone(), Some(1)), rest);
    }

    #[test]
    fn detached_volume_is_not_missing() {
        let mut attached = server(&[("sda", "naa.1"), ("sdb", "naa.2")]);
        let detached = server(&[("sda", "naa.1")]);

        let guest = Devices {
            is_virtual: true,
            ..detached.clone()
        };
        assert_eq!(after(&attached, guest, None).faults, []);

        attached.disks[1].attachment = Attachment::Network;
        assert_eq!(after(&attached, detached, None).faults, []);
    }
}
