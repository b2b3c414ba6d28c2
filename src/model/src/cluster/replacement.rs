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

/// The result of checking one workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacementCheck {
    pub workload: Workload,
    /// When the check was requested. All its observations are newer.
    pub at: Timestamp,
    /// Empty if every pod can be evicted and replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub findings: Vec<ReplacementFinding>,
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
    /// The controller would create no new pod.
    NotRecreated(String),
    /// The Job fails if more than `retries` of its pods are evicted.
    LimitedRetries { job: String, retries: u32 },
    /// The API server refuses to create the new pod.
    Rejected(String),
    /// The new pod refers to an object that does not exist.
    CannotStart(String),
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

    /// Returns the workloads on `servers` that can be checked, and have no check from `since` or later.
    pub fn unchecked_workloads<'a>(
        &self,
        servers: impl IntoIterator<Item = &'a ServerName>,
        since: Timestamp,
    ) -> BTreeSet<&Workload> {
        let ids: BTreeSet<_> = servers
            .into_iter()
            .filter_map(|server| self.nodes.get(server.as_str()))
            .flat_map(|node| node.placed.iter().map(|(id, _)| *id))
            .collect();

        let mut unchecked = BTreeSet::new();
        for template in ids.into_iter().map(|id| &self.templates[id]) {
            let workload = &template.workload;
            if !template.is_evictable() || !workload.has_built_in_controller() {
                continue;
            }

            let check = self.replacement_check(workload);
            if check.is_none_or(|check| check.at < since) {
                unchecked.insert(workload);
            }
        }
        unchecked
    }

    /// Records a passed check for every workload. For tests, benchmarks and the demo's history.
    pub fn with_passed_checks(mut self, at: Timestamp) -> Self {
        let workloads: BTreeSet<_> = self.templates.iter().map(|pod| &pod.workload).collect();
        let checks = workloads.into_iter().map(|workload| ReplacementCheck {
            workload: workload.clone(),
            at,
            findings: Vec::new(),
        });
        self.replacements = checks.collect::<Vec<_>>().into();
        self
    }
}
