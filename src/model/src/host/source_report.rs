//! The result of verifying a spare's repositories and images, as reported by `preflight.sh fetch`.
//!
//! It does not affect whether the server can join a pool, which may have other sources than the
//! inventory. The preflight step of a run verifies those.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{packages::short, preflight::MAX_FINDINGS};
use crate::{
    PreflightFinding, Repos,
    script::script_output::{self, RecordTag},
    text::plural::count,
};

/// The packages whose versions are stored. `containerd` stands for an installation that is kept.
const PACKAGES: [&str; 6] = [
    "kubelet",
    "kubeadm",
    "kubectl",
    "kubernetes-cni",
    "containerd.io",
    "containerd",
];
const MAX_IMAGES: usize = 16;

/// What a server could download with the inventory's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceReport {
    /// When the check started.
    pub at: Timestamp,
    /// The [`Repos::digest`] of the settings that were checked.
    settings: String,
    /// The versions that a node would have, by package name.
    pub packages: BTreeMap<String, String>,
    /// The images that a mirror or registry has.
    pub images: BTreeSet<String>,
    pub findings: Vec<PreflightFinding>,
}

impl SourceReport {
    /// Parses the script's output. The size of the result is bounded, whatever the server sends.
    pub fn parse(output: &str, repos: &Repos, at: Timestamp) -> Self {
        let findings = script_output::records(output, RecordTag::Finding)
            .filter_map(PreflightFinding::parse)
            .take(MAX_FINDINGS)
            .collect();
        let mut report = Self {
            at,
            settings: repos.digest(),
            packages: BTreeMap::new(),
            images: BTreeSet::new(),
            findings,
        };

        for line in output.lines() {
            match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                ["package", name, version] if PACKAGES.contains(&name) => {
                    report.packages.insert(name.to_owned(), short(version));
                }
                ["image", image] if report.images.len() < MAX_IMAGES => {
                    report.images.insert(short(image));
                }
                _ => (),
            }
        }

        // A partial result must not pass as a success, so it needs a finding that explains it.
        let has = |name| report.packages.contains_key(name);
        let is_complete = has("kubelet")
            && (has("containerd.io") || has("containerd"))
            && !report.images.is_empty();
        if is_complete || !report.findings.is_empty() {
            return report;
        }
        Self::incomplete("it gave no result", repos, at)
    }

    /// Returns a report whose only finding is that the check did not finish.
    pub fn incomplete(cause: &str, repos: &Repos, at: Timestamp) -> Self {
        let message = format!("cannot verify the sources: {cause}");
        let remedy = "fix the cause, then run `pooldeck server check`";
        Self {
            at,
            settings: repos.digest(),
            packages: BTreeMap::new(),
            images: BTreeSet::new(),
            findings: vec![PreflightFinding::error("incomplete", &message, remedy)],
        }
    }

    /// Returns whether the report was made with these settings.
    pub fn is_about(&self, repos: &Repos) -> bool {
        self.settings == repos.digest()
    }

    /// Lists what was found: `Kubernetes 1.37.3-1.1, containerd.io 2.4.3-1, 10 images`. Returns `None`
    /// if nothing was.
    pub fn summary(&self) -> Option<String> {
        let mut parts = Vec::new();
        if let Some(version) = self.packages.get("kubelet") {
            parts.push(format!("Kubernetes {version}"));
        }
        if let Some(version) = self.packages.get("kubernetes-cni") {
            parts.push(format!("CNI plugins {version}"));
        }
        if let Some(version) = self.packages.get("containerd.io") {
            parts.push(format!("containerd.io {version}"));
        }
        if let Some(version) = self.packages.get("containerd") {
            parts.push(format!("containerd {version} (installed)"));
        }
        if !self.images.is_empty() {
            parts.push(count(self.images.len(), "image"));
        }

        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(output: &str) -> SourceReport {
        SourceReport::parse(output, &Repos::default(), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn summary_names_the_versions_and_ignores_other_packages() {
        let report = parse(
            "package kubelet 1.37.3-1.1\npackage containerd.io 2.4.3-1\npackage x 1\nimage r/pause:3\n",
        );
        assert_eq!(
            report.summary().unwrap(),
            "Kubernetes 1.37.3-1.1, containerd.io 2.4.3-1, 1 image"
        );
        assert_eq!((report.packages.len(), report.findings.len()), (2, 0));
    }

    #[test]
    fn partial_result_without_a_finding_does_not_pass() {
        for output in ["", "package kubelet 1.37.3-1.1\nimage r/pause:3\n"] {
            assert_eq!(parse(output).findings[0].id, "incomplete");
        }
    }
}
