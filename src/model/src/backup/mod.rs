//! Metadata about a pool's most recent etcd backup, as recorded on its control planes.

pub mod archive;
pub mod backup_settings;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A pool's most recent backup. Values are ordered from unknown to newest.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupStatus {
    /// The control plane has not been probed, or its record is malformed.
    #[default]
    Unknown,
    Never {
        /// When the pool was created.
        since: Timestamp,
    },
    Taken {
        /// When the etcd snapshot was taken.
        at: Timestamp,
        /// File size in bytes.
        size: u64,
        /// Hex SHA-256 of the file.
        sha256: String,
    },
}

impl BackupStatus {
    /// Combines the records of a pool's control planes.
    pub fn newest(records: Vec<Self>) -> Self {
        let any_unknown = records.contains(&Self::Unknown);
        match records.into_iter().max().unwrap_or_default() {
            // A control plane that was not probed may have recorded a backup.
            Self::Never { .. } if any_unknown => Self::Unknown,
            newest => newest,
        }
    }

    /// Parses the probe's value: `TIME SIZE SHA256` or `never POOL_CREATION_TIME`.
    pub fn parse(line: &str) -> Self {
        Self::try_parse(line).unwrap_or(Self::Unknown)
    }

    fn try_parse(line: &str) -> Option<Self> {
        const SHA256_HEX_DIGITS: usize = 64;

        let fields: Vec<&str> = line.split(' ').collect();
        match fields[..] {
            ["never", since] => Some(Self::Never {
                since: since.parse().ok()?,
            }),
            [at, size, sha256] if sha256.len() == SHA256_HEX_DIGITS => Some(Self::Taken {
                at: at.parse().ok()?,
                size: size.parse().ok()?,
                sha256: sha256.to_owned(),
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_record_is_unknown() {
        let at = "2026-11-21T09:10:00Z";
        let sha256 = "5f".repeat(32);
        let taken = BackupStatus::Taken {
            at: at.parse().unwrap(),
            size: 1482,
            sha256: sha256.clone(),
        };
        assert_eq!(BackupStatus::parse(&format!("{at} 1482 {sha256}")), taken);
        let since = at.parse().unwrap();
        assert_eq!(
            BackupStatus::parse(&format!("never {at}")),
            BackupStatus::Never { since }
        );
        for line in [
            "",
            "never",
            "never ",
            "soon 1 2",
            &format!("{at} -1 {sha256}"),
        ] {
            assert_eq!(BackupStatus::parse(line), BackupStatus::Unknown, "{line}");
        }
    }

    #[test]
    fn never_requires_all_control_planes_to_agree() {
        let never = BackupStatus::Never {
            since: Timestamp::UNIX_EPOCH,
        };
        let taken = BackupStatus::Taken {
            at: Timestamp::UNIX_EPOCH,
            size: 1,
            sha256: String::new(),
        };
        let all =
            |all: &[&BackupStatus]| BackupStatus::newest(all.iter().copied().cloned().collect());
        assert_eq!(all(&[]), BackupStatus::Unknown);
        assert_eq!(all(&[&never, &never]), never);
        assert_eq!(
            all(&[&never, &BackupStatus::Unknown]),
            BackupStatus::Unknown
        );
        assert_eq!(all(&[&taken, &never, &BackupStatus::Unknown]), taken);
    }
}
