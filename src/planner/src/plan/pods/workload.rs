//! The predicted and the actual result of a drain for one workload.

use std::collections::BTreeSet;

use pooldeck_model::cluster::scheduling::{Workload, is_default};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::plan::{
    format::list,
    scheduler::{Prediction, Reason},
};

/// The prediction for the pods that a workload has on the drained nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadImpact {
    pub workload: Workload,
    /// Evicted pods.
    pub pods: u32,
    /// Its scheduled pods on all other nodes.
    pub unaffected: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub unschedulable: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub uncertain: u32,
    /// Whether some pods fit in one placement order but may not in another.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on_order: bool,
    /// Why pods are unschedulable or else uncertain.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub loses_data: bool,
    /// Whether one batch evicts all of its several pods, with no PodDisruptionBudget to pace that.
    #[serde(skip_serializing_if = "is_default")]
    pub stops_all_replicas: bool,
    /// PodDisruptionBudgets that forbid an eviction now.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked_by: BTreeSet<String>,
    /// A PodDisruptionBudget that allows fewer disruptions than there are pods to evict.
    #[serde(skip_serializing_if = "is_default")]
    pub paced_by: Option<String>,
}

/// The most serious effect of a drain on a workload, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadResult {
    Unschedulable,
    /// A pod without a controller is not recreated.
    Deleted,
    /// A PodDisruptionBudget forbids the eviction.
    Blocked,
    /// The result depends on placement order, or on a feature that is not modelled.
    Uncertain,
    /// The pods reschedule without their local data.
    LosesData,
    Reschedules,
}

/// What became of a workload's evicted pods. Any others have no replacement on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActualPods {
    /// Replacements that are bound to a node.
    pub scheduled: u32,
    /// Those of them that are not Ready.
    #[serde(default)]
    pub unready: u32,
    pub pending: u32,
}

impl ActualPods {
    /// Returns the number of replacements that are Ready.
    pub const fn available(self) -> u32 {
        self.scheduled.saturating_sub(self.unready)
    }
}

impl WorkloadImpact {
    /// Adds the prediction for one of the workload's templates in one batch.
    pub(super) fn add(&mut self, prediction: &Prediction) {
        // Keep the first reason, unless it explains only uncertainty and this one is definite.
        if self.reason.is_none() || (self.unschedulable == 0 && prediction.unschedulable > 0) {
            self.reason = prediction.reason.as_ref().map(ToString::to_string);
        }

        self.depends_on_order |= prediction.reason == Some(Reason::PlacementOrder);
        self.unschedulable += prediction.unschedulable;
        self.uncertain += prediction.pods - prediction.rescheduled - prediction.unschedulable;
    }

    /// Returns how many pods are certain to find a node once they are evicted.
    pub fn rescheduled(&self) -> u32 {
        if self.workload.is_bare_pod() {
            0
        } else {
            self.pods
                .saturating_sub(self.unschedulable)
                .saturating_sub(self.uncertain)
        }
    }

    /// Returns whether the workload's pods on a failed node are replaced only after the Node object is
    /// deleted. See "Force Delete `StatefulSet` Pods" in the Kubernetes documentation.
    pub fn awaits_node_deletion(&self) -> bool {
        self.workload.kind == "StatefulSet" && self.unschedulable < self.pods
    }

    /// Returns the most serious effect on the workload.
    pub fn result(&self) -> WorkloadResult {
        if self.unschedulable > 0 {
            WorkloadResult::Unschedulable
        } else if self.workload.is_bare_pod() {
            WorkloadResult::Deleted
        } else if !self.blocked_by.is_empty() {
            WorkloadResult::Blocked
        } else if self.uncertain > 0 {
            WorkloadResult::Uncertain
        } else if self.loses_data {
            WorkloadResult::LosesData
        } else {
            WorkloadResult::Reschedules
        }
    }

    /// Describes every effect, such as `reschedules; loses local data`.
    pub fn describe(&self) -> String {
        let mut effects = Vec::new();
        effects.extend(self.describe_placement());
        if !self.blocked_by.is_empty() {
            effects.push(format!("blocked by PDB {}", list(&self.blocked_by, 2)));
        }
        if self.loses_data {
            effects.push("loses local data".to_owned());
        }
        effects.join("; ")
    }

    /// Describes the worst outcome for the evicted pods. Returns `None` if they would reschedule,
    /// but a budget forbids their eviction.
    fn describe_placement(&self) -> Option<String> {
        if self.workload.is_bare_pod() {
            return Some("deleted: it has no controller".to_owned());
        }

        let is_blocked = !self.blocked_by.is_empty();
        if self.unschedulable > 0 {
            let text = self.describe_pods(self.unschedulable, "unschedulable");
            // A paced drain waits for replacements, which these pods do not get.
            if !is_blocked && let Some(budget) = &self.paced_by {
                return Some(format!("{text}; PDB {budget} may then block the drain"));
            }
            return Some(text);
        }
        if self.uncertain > 0 {
            return Some(self.describe_pods(self.uncertain, "uncertain"));
        }
        if is_blocked {
            return None;
        }

        Some(match &self.paced_by {
            Some(budget) => format!("reschedules gradually (PDB {budget})"),
            None if self.stops_all_replicas => "reschedules; all replicas stop at once".to_owned(),
            None => "reschedules".to_owned(),
        })
    }

    /// Describes `count` pods in `state`, omitting the number if that is all of them.
    fn describe_pods(&self, count: u32, state: &str) -> String {
        let reason = self.reason.as_deref().unwrap_or_default();
        if count == self.pods {
            format!("{state}: {reason}")
        } else {
            format!("{count} {state}: {reason}")
        }
    }
}
