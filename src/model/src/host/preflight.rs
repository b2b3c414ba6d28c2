//! Preflight findings: what keeps a server from becoming a working node.
//!
//! Requirements on the probe's facts are checked here, all others in `assets/steps/provision/preflight.sh`.

use std::{collections::BTreeSet, fmt};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Bytes, Facts, Fleet, Observed, Pool,
    script::{
        exit,
        script_output::{self, RecordTag},
    },
};

/// Free space required in `/var/lib`: 2 GiB for the node's packages and images, the rest for
/// workload images.
pub const MIN_DISK: Bytes = Bytes::gib(5);

/// ID of the finding that a repository's signing key was replaced, has expired or will within 30 days.
pub const SIGNING_KEY: &str = "signing-key";

/// Larger skew breaks certificate validation and leases.
const MAX_CLOCK_SKEW_SECS: f64 = 30.0;

/// `ID` and `VERSION_ID` from os-release(5). A version includes its point releases.
const SUPPORTED_SYSTEMS: [(&str, &[&str]); 7] = [
    ("debian", &["12", "13"]),
    ("ubuntu", &["22.04", "24.04", "26.04"]),
    ("rhel", RHEL_VERSIONS),
    ("rocky", RHEL_VERSIONS),
    ("almalinux", RHEL_VERSIONS),
    ("centos", RHEL_VERSIONS),
    ("ol", RHEL_VERSIONS),
];
const RHEL_VERSIONS: &[&str] = &["9", "10"];

/// The script's output is untrusted, so what is stored of it is bounded.
pub(crate) const MAX_FINDINGS: usize = 64;
const MAX_FIELD_CHARS: usize = 400;

/// Whether a finding keeps the server out of pools.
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
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum FindingSeverity {
    /// The server cannot join a pool.
    Error,
    /// The server can join, and the preview shows the finding.
    Warning,
}

/// A problem found by preflight.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PreflightFinding {
    pub severity: FindingSeverity,
    /// Stable name of the check, such as `mount-noexec`.
    pub id: String,
    pub message: String,
    /// The operator's next action.
    pub remedy: String,
}

/// Removes control characters from a field of a finding, and limits its length.
fn clean(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(MAX_FIELD_CHARS)
        .collect()
}

impl PreflightFinding {
    pub fn error(id: &str, message: &str, remedy: &str) -> Self {
        Self {
            severity: FindingSeverity::Error,
            id: clean(id),
            message: clean(message),
            remedy: clean(remedy),
        }
    }

    pub fn warning(id: &str, message: &str, remedy: &str) -> Self {
        Self {
            severity: FindingSeverity::Warning,
            ..Self::error(id, message, remedy)
        }
    }

    /// Parses the text of a `finding` record: severity, ID, message and remedy, separated by tabs.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, '\t');
        let severity = fields.next()?.parse().ok()?;
        Some(Self {
            severity,
            ..Self::error(fields.next()?, fields.next()?, fields.next()?)
        })
    }

    pub fn is_error(&self) -> bool {
        self.severity == FindingSeverity::Error
    }
}

impl fmt::Display for PreflightFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}]: {}", self.severity, self.id, self.message)
    }
}

/// Returns the distinct [`SIGNING_KEY`] findings of the enabled, reachable servers outside pools.
pub fn expiring_keys<'a>(fleet: &Fleet, observed: &'a Observed) -> BTreeSet<&'a PreflightFinding> {
    let mut found = BTreeSet::new();
    for (name, status) in &observed.servers {
        if status.error.is_some() {
            continue;
        }
        let Some(report) = &status.preflight else {
            continue;
        };

        found.extend(report.findings.iter().filter(|finding| {
            finding.id == SIGNING_KEY
                && fleet.servers.get(name).is_some_and(|server| server.enabled)
                && fleet.pool_of(name).is_none()
        }));
    }
    found
}

/// Returns the distinct [`SIGNING_KEY`] findings of a pool's members, which concern its own repositories.
pub fn pool_keys<'a>(pool: &Pool, observed: &'a Observed) -> BTreeSet<&'a PreflightFinding> {
    pool.members
        .keys()
        .filter_map(|name| observed.servers.get(name))
        .filter_map(|status| status.packages.as_deref())
        .flat_map(|report| &report.signing_keys)
        .collect()
}

/// The result of running `preflight.sh` outside a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreflightReport {
    /// When the script was sent.
    pub at: Timestamp,
    pub findings: Vec<PreflightFinding>,
}

impl PreflightReport {
    /// Parses the exit code and output of `check`. A script that did not finish never passes.
    pub fn parse(code: i32, output: &str, at: Timestamp) -> Self {
        let findings = script_output::records(output, RecordTag::Finding)
            .filter_map(PreflightFinding::parse)
            .take(MAX_FINDINGS)
            .collect();
        let report = Self { at, findings };

        // A failure that no finding explains means that the script stopped early.
        if code == exit::OK || report.first_error().is_some() {
            return report;
        }
        Self::incomplete(&script_output::diagnose(output).summary(), at)
    }

    /// Returns a report whose only finding is that the checks did not finish.
    pub fn incomplete(cause: &str, at: Timestamp) -> Self {
        let message = format!("preflight did not finish: {cause}");
        let remedy =
            "check the server for overload or a hung mount, then run `pooldeck server check`";
        Self {
            at,
            findings: vec![PreflightFinding::error("incomplete", &message, remedy)],
        }
    }

    pub fn first_error(&self) -> Option<&PreflightFinding> {
        self.findings.iter().find(|finding| finding.is_error())
    }
}

/// Checks the requirements on the probe's facts, most important first.
pub fn check_facts(facts: &Facts) -> Vec<PreflightFinding> {
    let error = PreflightFinding::error;
    let mut found = Vec::new();

    if !facts.root {
        found.push(error(
            "root",
            "no root access",
            "set `ansible_become: true`, or log in as root",
        ));
    }
    if facts.machine.is_none() {
        found.push(error(
            "machine-id",
            "no machine-id",
            "run `systemd-machine-id-setup`",
        ));
    }
    if facts.capacity.cores == 0 || facts.capacity.memory.0 == 0 {
        found.push(error(
            "size",
            "CPU or memory size is unknown",
            "check that /proc and /sys are mounted",
        ));
    }

    found.extend(facts.devices.faults.iter().cloned());
    found.extend(facts.devices.check_gpu_software());
    found.extend(check_os(&facts.os));

    let ahead = facts.clock_ahead;
    if ahead.abs() > MAX_CLOCK_SKEW_SECS {
        let direction = if ahead > 0.0 { "ahead" } else { "behind" };
        let message = format!("clock is {:.0}s {direction}", ahead.abs());
        found.push(error(
            "clock",
            &message,
            "enable NTP with `timedatectl set-ntp true`",
        ));
    }

    // A total of zero means that the size is unknown.
    if facts.disk_total.0 > 0 && facts.disk_free < MIN_DISK {
        let message = format!("/var/lib has {} free, {MIN_DISK} required", facts.disk_free);
        found.push(error(
            "disk",
            &message,
            "free up space or enlarge the file system",
        ));
    }

    if facts.foreign_listeners().next().is_some() {
        let message = format!("other services are running: {}", facts.listeners.join(", "));
        found.push(error(
            "services",
            &message,
            "stop them, or list them in `pooldeck_allowed_services`",
        ));
    }

    if let Some(check) = &facts.failed_check {
        found.push(error(
            "incomplete",
            &format!("failed to check {check}"),
            "run that command on the server, to see whether it fails or is slow",
        ));
    }

    found
}

/// Checks an OS such as `rocky9.4`. An unknown distribution is an error, and an unknown release of
/// a supported one is a warning.
fn check_os(os: &str) -> Option<PreflightFinding> {
    const REMEDY: &str =
        "install Debian 12 or 13, Ubuntu LTS, or release 9 or 10 of the RHEL family";

    let (id, version) = os.split_at(os.find(|c: char| c.is_ascii_digit()).unwrap_or(os.len()));
    let Some((_, versions)) = SUPPORTED_SYSTEMS.iter().find(|(name, _)| *name == id) else {
        let os = if os.is_empty() { "unknown" } else { os };
        return Some(PreflightFinding::error(
            "os",
            &format!("unsupported OS `{os}`"),
            REMEDY,
        ));
    };

    let major = version.split('.').next().unwrap_or_default();
    let is_supported = versions
        .iter()
        .any(|supported| *supported == version || *supported == major);
    if is_supported {
        return None;
    }

    let message = format!("unsupported OS release `{os}`");
    Some(PreflightFinding::warning("os", &message, REMEDY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_that_the_probe_could_not_run_is_an_error() {
        let facts = Facts {
            failed_check: Some("listening sockets (ss)".to_owned()),
            ..Facts::default()
        };

        let findings = check_facts(&facts);

        let finding = findings.iter().find(|finding| finding.id == "incomplete");
        assert!(finding.is_some_and(PreflightFinding::is_error));
    }

    #[test]
    fn unknown_distribution_is_an_error_and_unknown_release_a_warning() {
        for (systems, expected) in [
            ("debian12 debian13 ubuntu24.04 rocky9.4 centos10", None),
            (
                "debian11 debian ubuntu24.10 rhel8.10",
                Some(FindingSeverity::Warning),
            ),
            ("alpine3.20 olive9 arch", Some(FindingSeverity::Error)),
        ] {
            for os in systems.split(' ') {
                assert_eq!(
                    check_os(os).map(|finding| finding.severity),
                    expected,
                    "{os}"
                );
            }
        }
    }

    #[test]
    fn unfinished_script_does_not_pass() {
        let output = "noise\n::finding:: warning\tfirewall\tdrops\u{1b}\topen it\n";
        let parse = |code| PreflightReport::parse(code, output, Timestamp::UNIX_EPOCH);
        assert_eq!(
            parse(0).findings,
            [PreflightFinding::warning("firewall", "drops", "open it")]
        );
        for code in [1, 3, 124] {
            assert_eq!(parse(code).first_error().unwrap().id, "incomplete");
        }
    }
}
