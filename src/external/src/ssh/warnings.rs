//! Judges the probe's report of a node's file systems, kernel limits and bonds.
//!
//! The thresholds are those of the warnings in the node-exporter mixin.

use jiff::Timestamp;
use pooldeck_model::{
    RemoteName,
    host::warning::{HostWarning, HostWarningKind},
};

use super::probe::ProbeValues;

/// Applies to both space and inodes.
const MAX_FILE_SYSTEM_PERCENT: u64 = 95;
const MAX_CONNTRACK_PERCENT: u64 = 75;
const MAX_FILE_HANDLES_PERCENT: u64 = 70;
/// The mixin has no rule for PIDs. This is its critical threshold for file handles.
const MAX_PIDS_PERCENT: u64 = 90;

const MAX_WARNINGS: usize = 16;

/// Returns the warnings of a probe that was received at `now`. An unknown value gives none.
pub(super) fn parse(values: &ProbeValues<'_>, now: Timestamp) -> Vec<HostWarning> {
    let mut warnings = Warnings {
        found: Vec::new(),
        now,
    };

    warnings.check_kernel_limits(values);
    for line in values.all("file_system") {
        warnings.check_file_system(line);
    }
    for line in values.all("bond_link_down") {
        warnings.add_bond_link(line);
    }
    warnings.found
}

struct Warnings {
    found: Vec<HostWarning>,
    now: Timestamp,
}

impl Warnings {
    /// Adds a warning, unless it exists. Several of a node's directories can share a file system.
    fn add(&mut self, kind: HostWarningKind, subject: &str, message: String) {
        let exists = self
            .found
            .iter()
            .any(|warning| warning.kind == kind && warning.subject == subject);
        if exists || self.found.len() == MAX_WARNINGS {
            return;
        }

        self.found.push(HostWarning {
            kind,
            subject: subject.to_owned(),
            message,
            since: self.now,
        });
    }

    fn check_kernel_limits(&mut self, values: &ProbeValues<'_>) {
        let number = |key: &str| values.first(key).parse::<u64>().ok();

        let (connections, limit) = (number("nf_conntrack_count"), number("nf_conntrack_max"));
        if let Some(percent) = percent_above(connections, limit, MAX_CONNTRACK_PERCENT) {
            let message = format!("the conntrack table is {percent}% full");
            self.add(HostWarningKind::Conntrack, "", message);
        }

        let (handles, limit) = (number("file-nr"), number("file-max"));
        if let Some(percent) = percent_above(handles, limit, MAX_FILE_HANDLES_PERCENT) {
            let message = format!("{percent}% of the kernel's file handles are in use");
            self.add(HostWarningKind::FileHandles, "", message);
        }

        // Each thread needs a PID, so the lower limit applies.
        let limit = number("pid_max").min(number("threads-max"));
        if let Some(percent) = percent_above(number("threads"), limit, MAX_PIDS_PERCENT) {
            let message = format!("{percent}% of the kernel's PIDs are in use");
            self.add(HostWarningKind::Pids, "", message);
        }
    }

    /// Checks `BLOCKS FREE_BLOCKS INODES FREE_INODES MOUNT_POINT`. Btrfs reports zero inodes.
    fn check_file_system(&mut self, line: &str) {
        let fields: Vec<_> = line.splitn(5, ' ').collect();
        let [blocks, free_blocks, inodes, free_inodes, mount] = fields[..] else {
            return;
        };
        let mount = RemoteName::sanitize(mount);

        for (kind, resource, total, free) in [
            (HostWarningKind::DiskSpace, "space", blocks, free_blocks),
            (HostWarningKind::Inodes, "inodes", inodes, free_inodes),
        ] {
            let (Ok(total), Ok(free)) = (total.parse::<u64>(), free.parse::<u64>()) else {
                continue;
            };

            let used = total.checked_sub(free);
            if let Some(percent) = percent_above(used, Some(total), MAX_FILE_SYSTEM_PERCENT) {
                let message =
                    format!("the file system {mount} has used {percent}% of its {resource}");
                self.add(kind, mount.as_str(), message);
            }
        }
    }

    /// Reports `BOND INTERFACE`.
    fn add_bond_link(&mut self, line: &str) {
        let Some((bond, link)) = line.split_once(' ') else {
            return;
        };

        let (bond, link) = (RemoteName::sanitize(bond), RemoteName::sanitize(link));
        let message = format!("the link {link} of {bond} is down");
        self.add(HostWarningKind::Bond, link.as_str(), message);
    }
}

/// Returns `used` as a percentage of `limit`, rounded down, if it exceeds `threshold` percent.
/// Returns `None` if either is unknown, or if the limit is zero.
fn percent_above(used: Option<u64>, limit: Option<u64>, threshold: u64) -> Option<u128> {
    // systemd raises `fs.file-max` to 2⁶³ - 1, so the products need more than 64 bits.
    let (used, limit) = (u128::from(used?), u128::from(limit?));
    if limit == 0 || used * 100 <= limit * u128::from(threshold) {
        return None;
    }
    Some(used * 100 / limit)
}
