//! Whether the pods of a workload would be replaced after an eviction, according to the API server.
//!
//! A check takes several requests, so the captain makes one only for the workloads that a preview or
//! a run affects. A workload without a [`ReplacementCheck`] is unknown, not healthy.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::scheduling::{Workload, is_default};
use crate::{ClusterStatus, ServerName};

/// How long a check is kept. One that found something is then repeated, and any other is dropped.
pub const CHECK_LIFETIME: SignedDuration = SignedDuration::from_mins(5);

/// How long a preview reuses a check that has passed. Nothing watches for a new quota or policy, so
/// this bounds the time for which a `✓` can be wrong.
const REUSE_TIME: SignedDuration = SignedDuration::from_secs(30);

/// The result of checking one workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacementCheck {
    pub workload: Workload,
    /// When the check was requested. All its observations are newer.
    pub at: Timestamp,
    /// Empty if every pod can be evicted and replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub findings: Vec<ReplacementFinding>,
    /// The check was made for a failure, so it does not show whether the pods can be evicted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skips_eviction: bool,
    /// The workload now has a pod of a revision that was not checked.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_new_revision: bool,
}

/// What a check is needed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckPurpose {
    /// The prediction of a failure, which evicts nothing.
    Failure,
    /// The preview of a drain.
    Preview,
    /// The start of a drain, for which no earlier check is reused.
    Run,
}

/// Which checks are good enough for a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckDemand {
    pub purpose: CheckPurpose,
    /// Any check from this time or later is recent enough.
    pub since: Timestamp,
}

impl CheckDemand {
    pub const fn new(purpose: CheckPurpose, since: Timestamp) -> Self {
        Self { purpose, since }
    }

    pub fn is_met_by(self, check: &ReplacementCheck) -> bool {
        if check.skips_eviction && self.purpose != CheckPurpose::Failure {
            return false;
        }
        if self.since <= check.at {
            return true;
        }

        // A check with a finding is always repeated, because the operator may have just fixed its cause.
        self.purpose != CheckPurpose::Run
            && check.findings.is_empty()
            && !check.has_new_revision
            && self.since.duration_since(check.at) < REUSE_TIME
    }
}

impl ReplacementCheck {
    /// Returns a complete check without findings.
    pub const fn passed(workload: Workload, at: Timestamp) -> Self {
        Self {
            workload,
            at,
            findings: Vec::new(),
            skips_eviction: false,
            has_new_revision: false,
        }
    }
}

/// A problem, and the pods that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacementFinding {
    pub problem: ReplacementProblem,
    /// The number of these pods on each node, or `None` for all pods of the workload.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pods: Option<BTreeMap<String, u32>>,
}

/// Something that may keep an evicted pod from running again. Each text is for display only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplacementProblem {
    /// An admission webhook or policy refuses the eviction.
    EvictionRefused(String),
    /// An admission webhook refuses the eviction for now, with status 429.
    EvictionDeferred(String),
    /// The controller would create no new pod.
    NotRecreated(String),
    /// The Job fails if more than `retries` of its pods are evicted.
    LimitedRetries { job: String, retries: u32 },
    /// The API server refuses to create the new pod.
    Rejected(String),
    /// The new pod refers to an object that does not exist.
    CannotStart(String),
    /// The API server refuses to let the new pod start before the old one is evicted.
    CannotReplaceFirst(String),
    /// The result cannot be predicted, or the check failed.
    Uncertain(String),
    /// The account may not make some requests of the check, such as `dry runs of evictions`.
    NotPermitted(String),
}

impl ClusterStatus {
    /// Returns the latest check of `workload`.
    pub fn replacement_check(&self, workload: &Workload) -> Option<&ReplacementCheck> {
        let index = self
            .replacements
            .binary_search_by(|check| check.workload.cmp(workload));
        self.replacements.get(index.ok()?)
    }

    /// Returns the workloads on `servers` that can be checked, and have no check that meets `demand`.
    pub fn unchecked_workloads<'a>(
        &self,
        servers: impl IntoIterator<Item = &'a ServerName>,
        demand: CheckDemand,
    ) -> BTreeSet<&Workload> {
        let ids: BTreeSet<_> = servers
            .into_iter()
            .filter_map(|server| self.nodes.get(server.as_str()))
            .flat_map(|node| node.placed.iter().map(|(id, _)| *id))
            .collect();

        let mut unchecked = BTreeSet::new();
        for template in ids.into_iter().map(|id| &self.templates[id]) {
            let workload = &template.workload;
            if !template.is_evictable() || workload.is_bare_pod() {
                continue;
            }

            let check = self.replacement_check(workload);
            if check.is_none_or(|check| !demand.is_met_by(check)) {
                unchecked.insert(workload);
            }
        }
        unchecked
    }

    /// Records a passed check for every workload. For tests, benchmarks and the demo's history.
    pub fn with_passed_checks(mut self, at: Timestamp) -> Self {
        let workloads: BTreeSet<_> = self.templates.iter().map(|pod| &pod.workload).collect();
        let checks = workloads
            .into_iter()
            .map(|workload| ReplacementCheck::passed(workload.clone(), at));
        self.replacements = checks.collect::<Vec<_>>().into();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_preview_reuses_a_check_and_only_one_that_passed_for_the_same_pods() {
        use CheckPurpose::{Failure, Preview, Run};

        let at = Timestamp::UNIX_EPOCH;
        let met = |check: &ReplacementCheck, seconds| {
            let since = at + SignedDuration::from_secs(seconds);
            [Failure, Preview, Run].map(|purpose| CheckDemand::new(purpose, since).is_met_by(check))
        };
        let passed = ReplacementCheck::passed(Workload::default(), at);
        assert_eq!(met(&passed, 0), [true; 3]);
        assert_eq!(met(&passed, 29), [true, true, false]);
        assert_eq!(met(&passed, 30), [false; 3]);

        let mut changed = passed.clone();
        changed.has_new_revision = true;
        assert_eq!(met(&changed, 29), [false; 3]);

        let mut partial = passed.clone();
        partial.skips_eviction = true;
        assert_eq!(met(&partial, 0), [true, false, false]);

        let mut failed = passed;
        failed.findings.push(ReplacementFinding {
            problem: ReplacementProblem::Rejected(String::new()),
            pods: None,
        });
        assert_eq!(met(&failed, 29), [false; 3]);
    }
}
