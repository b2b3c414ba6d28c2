//! The predicted and the actual result of a drain for one workload.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::{Workload, is_default};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Concern, DataFate, WorkloadResult};
use crate::plan::{
    format::list,
    kube_scheduler::{Reason, TemplatePrediction},
};

/// The prediction for the pods that a workload has on the drained nodes.
///
/// The fields are evidence. Anything that judges or describes a workload uses [`Self::concerns`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about a workload"
)]
pub struct WorkloadImpact {
    pub workload: Workload,
    /// Evicted pods.
    pub pods: u32,
    /// The pods are stopped on their nodes instead, so only `other_concerns` applies.
    #[serde(skip_serializing_if = "is_default")]
    pub stops_in_place: bool,
    /// Its scheduled pods on all other nodes.
    pub unaffected: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub unschedulable: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub uncertain: u32,
    /// Those of the uncertain pods that fit in every simulated order.
    #[serde(skip_serializing_if = "is_default")]
    pub likely: u32,
    /// Pods that may find a node only once the drained one no longer counts as a topology spread domain.
    #[serde(skip_serializing_if = "is_default")]
    pub held_by_spread: u32,
    /// Whether some pods fit in one placement order but may not in another.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on_order: bool,
    /// Why pods are unschedulable or else uncertain.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<String>,
    /// The number of pods whose local data has each fate. Any other data follows its pod.
    #[serde(skip_serializing_if = "is_default")]
    pub data: BTreeMap<DataFate, u32>,
    /// The mount paths of the data that is deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub deleted_paths: BTreeSet<String>,
    /// The mount path of an `emptyDir` that is deleted too, but is presumed to hold no data.
    #[serde(skip_serializing_if = "is_default")]
    pub scratch_path: Option<String>,
    /// How many of the pods serve only their own node, and so are not replaced elsewhere.
    #[serde(skip_serializing_if = "is_default")]
    pub node_pods: u32,
    /// The annotation that asks not to evict one of the pods.
    #[serde(skip_serializing_if = "is_default")]
    pub eviction_veto: Option<String>,
    /// What endangers the pods apart from scheduling, data and blocking budgets.
    #[serde(skip_serializing_if = "is_default")]
    pub other_concerns: Vec<Concern>,
    /// The API server has not been asked about the replacements.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unchecked: bool,
    /// The pods that find no other node can start on theirs, which returns after the drain.
    #[serde(skip_serializing_if = "is_default")]
    pub returns_with_node: bool,
    /// One batch has all of its Ready pods.
    #[serde(skip_serializing_if = "is_default")]
    pub has_no_other_replica: bool,
    /// The replacement of its last Ready pod starts before that pod is evicted.
    #[serde(skip_serializing_if = "is_default")]
    pub is_replaced_first: bool,
    /// Why that is known to be impossible, so that the workload is down until its new pod is Ready.
    #[serde(skip_serializing_if = "is_default")]
    pub interruption: Option<String>,
    /// An admission webhook that fails closed is down without its pods.
    #[serde(skip_serializing_if = "is_default")]
    pub serves_webhook: bool,
    /// The names of its Jobs that fail.
    #[serde(skip_serializing_if = "is_default")]
    pub failing_jobs: BTreeSet<String>,
    /// Whether one batch evicts all of its several pods. The drain then moves one first.
    #[serde(skip_serializing_if = "is_default")]
    pub stops_all_replicas: bool,
    /// PodDisruptionBudgets that forbid an eviction now.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked_by: BTreeSet<String>,
    /// Budgets that forbid an eviction now, but whose operator may lift that after the cordon.
    #[serde(skip_serializing_if = "is_default")]
    pub operator_budgets: BTreeSet<String>,
    /// A PodDisruptionBudget that allows fewer disruptions than there are pods to evict.
    #[serde(skip_serializing_if = "is_default")]
    pub paced_by: Option<String>,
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
    pub(super) fn add(&mut self, prediction: &TemplatePrediction) {
        let uncertain = prediction.pods - prediction.rescheduled - prediction.unschedulable;
        self.uncertain += uncertain;
        if prediction.reason == Some(Reason::Likely) {
            self.likely += uncertain;
            return;
        }

        // Keep the first reason, unless it explains only uncertainty and this one is definite.
        if self.reason.is_none() || (self.unschedulable == 0 && prediction.unschedulable > 0) {
            self.reason = prediction.reason.as_ref().map(ToString::to_string);
        }
        self.depends_on_order |= prediction.reason == Some(Reason::PlacementOrder);
        self.unschedulable += prediction.unschedulable;
    }

    /// Returns every reason why the workload does not simply reschedule, worst first.
    pub fn concerns(&self) -> Vec<Concern> {
        let mut concerns = self.budget_concerns();
        if self.workload.is_bare_pod() && !self.stops_in_place {
            concerns.push(Concern::new(
                WorkloadResult::Deleted,
                self.pods,
                "it has no controller",
            ));
        }
        for (fate, pods) in &self.data {
            let mut reason = fate.reason().to_owned();
            if *fate == DataFate::Deleted && !self.deleted_paths.is_empty() {
                reason = format!("{reason} in {}", list(&self.deleted_paths, 3));
            }
            concerns.push(Concern::new(fate.result(), *pods, reason));
        }
        if let Some(annotation) = &self.eviction_veto {
            let reason = format!("is annotated {annotation}");
            concerns.push(Concern::new(WorkloadResult::Discouraged, self.pods, reason));
        }
        concerns.extend(self.scheduling_concerns());
        concerns.extend_from_slice(&self.other_concerns);
        self.add_interruption(&mut concerns);
        if self.held_by_spread > 0
            && let Some(budget) = &self.paced_by
        {
            let reason =
                format!("PDB {budget} may wait for a pod that topology spread keeps Pending");
            concerns.push(Concern::new(WorkloadResult::Uncertain, self.pods, reason));
        }
        if self.is_unchecked {
            concerns.push(Concern::new(
                WorkloadResult::Uncertain,
                self.pods,
                "not checked yet",
            ));
        }

        // Doubts and delays add nothing once all pods are known not to return.
        let all_end = concerns
            .iter()
            .any(|concern| concern.result.ends_pods() && concern.pods >= self.pods);
        if all_end {
            let moot = [
                WorkloadResult::Uncertain,
                WorkloadResult::Waits,
                WorkloadResult::Likely,
            ];
            concerns.retain(|concern| !moot.contains(&concern.result));
        }

        concerns.sort_by_key(|concern| concern.result);
        concerns
    }

    /// Inserts the workload's own outage before those of its Services, unless all of its pods fail anyway.
    pub(super) fn add_interruption(&self, concerns: &mut Vec<Concern>) {
        let all_fail = concerns
            .iter()
            .any(|concern| concern.result.is_failure() && concern.pods >= self.pods);
        if let Some(reason) = self.interruption.as_ref().filter(|_| !all_fail) {
            let reason = format!("down until its new pod is Ready: {reason}");
            concerns.insert(0, Concern::new(WorkloadResult::Interrupted, 1, reason));
        }
    }

    fn budget_concerns(&self) -> Vec<Concern> {
        let mut concerns = Vec::new();
        if !self.blocked_by.is_empty() {
            let reason = format!("blocked by PDB {}", list(&self.blocked_by, 2));
            concerns.push(Concern::new(WorkloadResult::Blocked, self.pods, reason));
        }
        if !self.operator_budgets.is_empty() {
            let budgets = list(&self.operator_budgets, 2);
            let reason = format!("its operator must release PDB {budgets} after the cordon");
            concerns.push(Concern::new(WorkloadResult::Uncertain, self.pods, reason));
        }
        concerns
    }

    fn scheduling_concerns(&self) -> Vec<Concern> {
        let reason = self.reason.as_deref().unwrap_or_default();

        // The pods that their data ties to the node have a concern that says so.
        let tied: u32 = self
            .data
            .iter()
            .filter(|(fate, _)| !fate.result().moves_pods())
            .map(|(_, pods)| pods)
            .sum();
        let without_node = if self.returns_with_node {
            WorkloadResult::Waits
        } else {
            WorkloadResult::Unschedulable
        };

        // Only one reason is kept, and it is that of the unschedulable pods if there are any.
        let doubt = if self.unschedulable == 0 {
            reason
        } else {
            "may find no node"
        };

        let mut concerns = vec![
            Concern::new(
                without_node,
                self.unschedulable.saturating_sub(tied),
                reason,
            ),
            Concern::new(
                WorkloadResult::Uncertain,
                self.uncertain.saturating_sub(self.likely),
                doubt,
            ),
            Concern::new(
                WorkloadResult::Likely,
                self.likely,
                Reason::Likely.to_string(),
            ),
        ];
        concerns.retain(|concern| concern.pods > 0);
        concerns
    }

    /// Returns how many pods have a result that `is_counted` accepts. Concerns may overlap, so this
    /// is an upper bound.
    pub fn pods_where(&self, is_counted: impl Fn(WorkloadResult) -> bool) -> u32 {
        let concerns = self.concerns().into_iter();
        let pods: u32 = concerns
            .filter(|concern| is_counted(concern.result))
            .map(|concern| concern.pods)
            .sum();
        pods.min(self.pods)
    }

    /// Returns how many pods have `result`, whether or not it is their worst.
    pub fn pods_with(&self, result: WorkloadResult) -> u32 {
        self.pods_where(|other| other == result)
    }

    /// Returns how many pods are certain to run on another node, with their persistent data.
    pub fn rescheduled(&self) -> u32 {
        if self.stops_in_place {
            return 0;
        }

        let harmless = [
            WorkloadResult::LosesData,
            WorkloadResult::Discouraged,
            WorkloadResult::Interrupted,
        ];
        let in_doubt = self.pods_where(|result| !harmless.contains(&result));
        (self.pods - in_doubt).saturating_sub(self.node_pods)
    }

    /// Returns whether all of the pods serve only their own nodes, like those of a DaemonSet.
    pub const fn belongs_to_node(&self) -> bool {
        self.node_pods > 0 && self.node_pods == self.pods
    }

    /// Returns whether some of the pods' data is deleted or stays behind.
    pub fn loses_data(&self) -> bool {
        self.data.keys().any(|fate| *fate != DataFate::Waits)
    }

    /// Returns whether a budget paces the evictions, and so waits for replacements that may not come.
    pub fn may_stall(&self) -> bool {
        self.paced_by.is_some() && self.pods_where(|result| !result.moves_pods()) > 0
    }

    /// Returns whether the workload's pods on a failed node are replaced only after the Node object is
    /// deleted. See "Force Delete `StatefulSet` Pods" in the Kubernetes documentation.
    pub fn awaits_node_deletion(&self) -> bool {
        self.workload.kind == "StatefulSet" && self.unschedulable < self.pods
    }

    /// Returns the most serious effect on the workload.
    pub fn result(&self) -> WorkloadResult {
        self.concerns()
            .first()
            .map_or(WorkloadResult::Reschedules, |worst| worst.result)
    }

    /// Describes every effect, such as `reschedules; loses ephemeral data`.
    pub fn describe(&self) -> String {
        let mut effects = Vec::new();
        if self.belongs_to_node() {
            effects.push("serves only its own node".to_owned());
        } else if self.rescheduled() == self.pods
            && self.pods_with(WorkloadResult::Interrupted) == 0
        {
            effects.push(self.describe_move());
        }

        // One doubt is enough to explain a `?`.
        let mut concerns = self.concerns();
        concerns.dedup_by(|next, previous| {
            [next.result, previous.result] == [WorkloadResult::Uncertain; 2]
        });
        effects.extend(
            concerns
                .iter()
                .map(|concern| self.describe_concern(concern)),
        );

        // Only the operator can tell whether the presumption is right.
        if let Some(path) = &self.scratch_path
            && !self.loses_data()
            && self.result().moves_pods()
        {
            effects.push(format!("discards scratch space in {path}"));
        }

        let is_missing_pods = self.unschedulable > 0 || self.result().ends_pods();
        let is_blocked = !self.budget_concerns().is_empty();
        if is_missing_pods
            && !is_blocked
            && let Some(budget) = &self.paced_by
        {
            effects.push(format!("PDB {budget} may then block the drain"));
        }
        effects.join("; ")
    }

    fn describe_concern(&self, concern: &Concern) -> String {
        if concern.result == WorkloadResult::Waits && !self.has_no_other_replica {
            return format!(
                "fewer replicas until its server returns: {}",
                concern.reason
            );
        }
        concern.describe(self.pods)
    }

    fn describe_move(&self) -> String {
        match &self.paced_by {
            _ if self.is_replaced_first => "reschedules; its new pod starts first".to_owned(),
            Some(budget) => format!("reschedules gradually (PDB {budget})"),
            None if self.held_by_spread > 0 => {
                "reschedules once the node is deleted (topology spread)".to_owned()
            }
            None if self.workload.is_job() => "reschedules; its work starts again".to_owned(),
            None if self.stops_all_replicas => "reschedules, one replica first".to_owned(),
            None => "reschedules".to_owned(),
        }
    }
}
