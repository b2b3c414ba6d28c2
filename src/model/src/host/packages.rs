//! What a member's package repositories offer, as reported by `assets/steps/standalone/check-packages.sh`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use semver::Version;
use serde::{Deserialize, Serialize};

use super::preflight::SIGNING_KEY;
use crate::{Diagnostic, PreflightFinding};

/// How many pending updates are stored by name.
const NAMED_UPDATES: usize = 8;
/// How many versions of a component are stored.
const MAX_OFFERS: usize = 40;
/// One for each of the pool's repositories: Kubernetes and containerd.
const MAX_SIGNING_KEYS: usize = 2;
const MAX_TEXT_CHARS: usize = 200;
/// Age at which a report's updates count as unknown, for example because the server is unreachable.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(48);
/// The distribution's packages that `pool upgrade` can upgrade.
pub const DISTRIBUTION_PACKAGES: [&str; 3] = ["runc", "haproxy", "keepalived"];

/// The result of one check of a member's packages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageReport {
    /// When the check started.
    pub at: Timestamp,
    /// The updates that `pool reboot --update-os` would install, or why they are unknown.
    pub updates: Result<OsUpdates, String>,
    /// The versions of the installed [`DISTRIBUTION_PACKAGES`], by package name.
    pub installed: BTreeMap<String, InstalledPackage>,
    /// The versions of kubeadm in the pool's repositories. Only control planes report them.
    pub kubernetes: BTreeSet<Version>,
    /// The versions of containerd.io. Only control planes report them.
    pub containerd: BTreeSet<ContainerdVersion>,
    /// Why one of the pool's repositories could not be read.
    pub repository_error: Option<String>,
    /// The signing keys of the pool's two repositories that were replaced or expire soon.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signing_keys: Vec<PreflightFinding>,
    /// When those keys expire, by the name of their repository's setting.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key_expiries: BTreeMap<String, Timestamp>,
}

/// Pending updates from a server's own package sources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsUpdates {
    pub count: usize,
    /// The names of the first eight packages.
    pub names: Vec<String>,
}

/// The installed version of a package, and the one that an upgrade would install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstalledPackage {
    pub version: String,
    pub candidate: String,
}

impl PackageReport {
    /// Returns the report of a check that could not run.
    pub fn failed(at: Timestamp, reason: &str) -> Self {
        Self {
            at,
            updates: Err(short(reason)),
            installed: BTreeMap::new(),
            kubernetes: BTreeSet::new(),
            containerd: BTreeSet::new(),
            repository_error: Some(short(reason)),
            signing_keys: Vec::new(),
            key_expiries: BTreeMap::new(),
        }
    }

    /// Parses the script's lines. The size of the result is bounded, whatever the server sends.
    pub fn parse(output: &str, at: Timestamp) -> Self {
        let mut report = Self {
            repository_error: None,
            ..Self::failed(at, "the check gave no result")
        };

        for (key, value) in output.lines().filter_map(|line| line.split_once(' ')) {
            let words: Vec<_> = value.split(' ').collect();
            match (key, &words[..]) {
                ("updates", [count, names @ ..]) => {
                    let names = names
                        .iter()
                        .filter(|name| !name.is_empty())
                        .take(NAMED_UPDATES)
                        .map(|name| short(name))
                        .collect();
                    let updates = count.parse().map(|count| OsUpdates { count, names });
                    report.updates = updates.map_err(|_| "invalid count".to_owned());
                }
                ("updates-error", _) => report.updates = Err(short(value)),
                ("repository-error", _) => report.repository_error = Some(short(value)),
                ("signing-key", _) if report.signing_keys.len() < MAX_SIGNING_KEYS => {
                    let (message, remedy) = value.split_once('\t').unwrap_or((value, ""));
                    let finding = PreflightFinding::warning(SIGNING_KEY, message, remedy);
                    report.signing_keys.push(finding);
                }
                ("key-expires", [name @ ("packages" | "containerd_packages"), second]) => {
                    if let Ok(second @ 1..) = second.parse::<i64>()
                        && let Ok(expiry) = Timestamp::from_second(second)
                    {
                        report.key_expiries.insert((*name).to_owned(), expiry);
                    }
                }
                ("installed", [name, version, candidate])
                    if DISTRIBUTION_PACKAGES.contains(name) =>
                {
                    let package = InstalledPackage {
                        version: short(version),
                        candidate: short(candidate),
                    };
                    report.installed.insert((*name).to_owned(), package);
                }
                ("kubeadm", [version]) => report.kubernetes.extend(leading_version(version)),
                ("containerd.io", [version]) => report.containerd.extend(version.parse()),
                _ => (),
            }
        }

        keep_newest(&mut report.kubernetes);
        keep_newest(&mut report.containerd);
        report
    }

    /// Returns a copy whose updates are unknown, if the report lists updates and is over two days old.
    pub fn expired(&self, now: Timestamp) -> Option<Self> {
        if self.updates.is_err() || now.duration_since(self.at) <= MAX_AGE {
            return None;
        }

        Some(Self {
            updates: Err("not checked for two days".to_owned()),
            ..self.clone()
        })
    }

    /// Returns whether the check found OS updates.
    pub fn has_updates(&self) -> bool {
        self.updates.as_ref().is_ok_and(|updates| updates.count > 0)
    }

    /// Returns since when the server has needed updates or a reboot. That is still `previous` if it needs
    /// them now, or if this check failed.
    pub fn due_since(
        &self,
        previous: Option<Timestamp>,
        reboot_required: bool,
    ) -> Option<Timestamp> {
        if self.has_updates() || reboot_required {
            previous.or(Some(self.at))
        } else if self.updates.is_err() {
            previous
        } else {
            None
        }
    }
}

fn keep_newest<T: Ord>(versions: &mut BTreeSet<T>) {
    while versions.len() > MAX_OFFERS {
        versions.pop_first();
    }
}

/// Removes control characters from a server's text, and limits its length for the store.
pub(crate) fn short(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(MAX_TEXT_CHARS)
        .collect()
}

/// Parses the `X.Y.Z` at the start of a package's or runtime's version, such as `v2.3.7~ds1-1`.
pub fn leading_version(text: &str) -> Option<Version> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let numbers = text
        .split(|c: char| c != '.' && !c.is_ascii_digit())
        .next()?;
    Version::parse(numbers).ok()
}

/// A containerd release and the revision of its package: `2.3.7-2`. A new revision of containerd.io
/// usually contains a newer runc.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContainerdVersion {
    pub release: Version,
    /// The package revision, if known. `None` sorts before every revision.
    pub revision: Option<u32>,
}

impl ContainerdVersion {
    fn parse(text: &str) -> Option<Self> {
        let (release, revision) = match text.split_once('-') {
            Some((release, suffix)) => {
                let revision = suffix.split(['~', '.']).next()?.parse().ok()?;
                (release, Some(revision))
            }
            None => (text, None),
        };

        let release = Version::parse(release.trim_start_matches('v')).ok()?;
        if !release.build.is_empty() {
            return None;
        }
        Some(Self { release, revision })
    }
}

impl FromStr for ContainerdVersion {
    type Err = Diagnostic;

    /// Parses `X.Y.Z[-REVISION]`, ignoring a suffix as in `2.3.7-1~debian.12` or `2.3.7-1.el9`.
    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        Self::parse(text).ok_or_else(|| {
            Diagnostic::invalid_input(
                format!("invalid containerd version `{}`", text.escape_debug()),
                "use a version such as 2.3.7, or 2.3.7-2 with the package's revision",
            )
        })
    }
}

impl TryFrom<String> for ContainerdVersion {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<ContainerdVersion> for String {
    fn from(version: ContainerdVersion) -> Self {
        version.to_string()
    }
}

impl fmt::Display for ContainerdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.release)?;
        if let Some(revision) = self.revision {
            write!(f, "-{revision}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_versions_of_both_package_formats() {
        let output = "kubeadm 1.37.4-1.1\nkubeadm 1.37.3-150500.1.1\ncontainerd.io 2.3.7-2~debian.12~bookworm\n\
            containerd.io 2.3.7-1.el9\ncontainerd.io 2.4.0~rc.1-1\ninstalled runc 1.1.5 1.1.6\ninstalled x 1 2\nupdates 2 a b";
        let report = PackageReport::parse(output, Timestamp::UNIX_EPOCH);
        let json = serde_json::json!(report);
        assert_eq!(json["kubernetes"].to_string(), r#"["1.37.3","1.37.4"]"#);
        assert_eq!(json["containerd"].to_string(), r#"["2.3.7-1","2.3.7-2"]"#);
        assert!(report.installed.keys().eq(["runc"]));
        assert_eq!(report.updates.unwrap().names, ["a", "b"]);
    }

    #[test]
    fn updates_become_unknown_once_after_two_days() {
        let report = PackageReport::parse("updates 0", Timestamp::UNIX_EPOCH);
        assert_eq!(report.expired(report.at + MAX_AGE), None);
        let later = report.at + MAX_AGE * 2;
        let expired = report.expired(later).unwrap();
        assert!(expired.updates.is_err() && expired.expired(later).is_none());
    }

    #[test]
    fn failed_check_neither_starts_nor_ends_the_period_of_need() {
        let (mut previous, mut periods) = (None, Vec::new());
        let outputs = [
            "",
            "updates 1 a",
            "updates-error 404",
            "updates 2 a b",
            "updates 0",
        ];
        for (second, output) in (0..).zip(outputs) {
            let report = PackageReport::parse(output, Timestamp::from_second(second).unwrap());
            previous = report.due_since(previous, false);
            periods.push(previous.map(Timestamp::as_second));
        }
        assert_eq!(periods, [None, Some(1), Some(1), Some(1), None]);
    }
}
