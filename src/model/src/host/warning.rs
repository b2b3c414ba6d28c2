//! Conditions of a node that do no harm yet: a resource that is almost exhausted, or a bond that has
//! lost a link. They raise alerts, but are not [faults](crate::health), because the node still works.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{Facts, ServerStatus};

/// What a [`HostWarning`] is about. `Display` gives the second half of its alert's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum HostWarningKind {
    DiskSpace,
    Inodes,
    Conntrack,
    FileHandles,
    /// Processes and threads. The kubelet reports `PIDPressure` only if it has an eviction threshold
    /// for them, which it lacks by default.
    Pids,
    Bond,
}

impl HostWarningKind {
    /// Returns how long the condition must last before it raises an alert. These are the `for`
    /// durations of the node-exporter mixin. It has no rule for PIDs, which follow file handles.
    const fn grace(self) -> SignedDuration {
        SignedDuration::from_mins(match self {
            Self::Conntrack => 0,
            Self::Bond => 5,
            Self::FileHandles | Self::Pids => 15,
            Self::DiskSpace => 30,
            Self::Inodes => 60,
        })
    }

    /// Returns the operator's next action.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::DiskSpace => "free space on that file system, or enlarge it",
            Self::Inodes => "delete files from that file system; `du -x --inodes` finds them",
            Self::Conntrack => {
                "find the source of the connections with `conntrack -L`, or raise kube-proxy's `conntrack.maxPerCore`"
            }
            Self::FileHandles => "find the process that leaks them, or raise `fs.file-max`",
            Self::Pids => {
                "check `ps -eLf` for a process leak, or raise `kernel.pid_max` and `kernel.threads-max`"
            }
            Self::Bond => {
                "check the cable and the switch port, or remove the interface from the bond"
            }
        }
    }
}

/// A condition that the latest probe of a node found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostWarning {
    pub kind: HostWarningKind,
    /// The mount point or network interface. Empty for a limit of the kernel.
    pub subject: String,
    /// What was observed. For display only.
    pub message: String,
    /// The time of the first of the consecutive probes that found it.
    pub since: Timestamp,
}

impl Facts {
    /// Keeps the start times of the warnings that the `earlier` probe of the same boot also found.
    pub fn continue_warnings(&mut self, earlier: &Self) {
        if self.boot != earlier.boot {
            return;
        }

        for warning in &mut self.warnings {
            let is_same = |other: &&HostWarning| {
                other.kind == warning.kind && other.subject == warning.subject
            };
            if let Some(previous) = earlier.warnings.iter().find(is_same) {
                warning.since = previous.since;
            }
        }
    }
}

impl ServerStatus {
    /// Returns the warnings that have lasted long enough for an alert, unless the server is unreachable.
    ///
    /// Only the time between probes counts, because the condition may have ended since the last one.
    pub fn lasting_warnings(&self) -> Vec<&HostWarning> {
        let (None, Some(facts), Some(probed_at)) = (&self.error, &self.facts, self.facts_at) else {
            return Vec::new();
        };

        facts
            .warnings
            .iter()
            .filter(|warning| probed_at.duration_since(warning.since).abs() >= warning.kind.grace())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BootId;

    /// Records a probe that finds this file system full, and returns whether that raises an alert.
    fn probe(status: &mut ServerStatus, minute: i64, boot: &str, mount: &str) -> bool {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute);
        let mut facts = Facts {
            boot: Some(BootId(boot.to_owned())),
            warnings: vec![HostWarning {
                kind: HostWarningKind::DiskSpace,
                subject: mount.to_owned(),
                message: format!("{mount} at minute {minute}"),
                since: now,
            }],
            ..Facts::default()
        };
        if let Some(earlier) = &status.facts {
            facts.continue_warnings(earlier);
        }

        status.facts = Some(facts);
        status.facts_at = Some(now);
        !status.lasting_warnings().is_empty()
    }

    #[test]
    fn warning_lasts_only_for_the_same_subject_and_boot() {
        let mut status = ServerStatus::default();
        assert!(!probe(&mut status, 0, "first", "/var"));
        assert!(!probe(&mut status, 29, "first", "/var"));
        assert!(probe(&mut status, 30, "first", "/var"));

        assert!(!probe(&mut status, 35, "second", "/var"));
        assert!(!probe(&mut status, 70, "second", "/var/lib/etcd"));
    }
}
