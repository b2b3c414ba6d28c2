//! Lists the pods and data that a drain loses, for the preview and for the checks of the run.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::{pods::NamedPod, scheduling::Workload};
use serde::Serialize;

use super::{AffectedPod, DataFate, PodImpact, Rescheduling, WorkloadResult, names};
use crate::plan::{format::count, kube_scheduler::NodeFate};

/// What a named pod loses, in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Loss {
    Data(DataFate),
    /// The entry stands for a node-local PersistentVolume that no pod uses.
    UnusedVolume,
    /// The pod has no controller.
    Pod,
}

/// One kind of loss in a preview.
pub struct LossSummary {
    pub result: WorkloadResult,
    /// The words that follow "loses".
    pub text: String,
    /// The first pods, unless `text` names them.
    pub pods: Option<String>,
}

impl Loss {
    /// Returns everything that the pod loses. See [`DataFate::of`].
    pub fn of(pod: &NamedPod, may_move: bool, node: NodeFate) -> BTreeSet<Self> {
        let mut losses = BTreeSet::new();
        if pod.is_unused_volume() {
            if node != NodeFate::Cordoned {
                losses.insert(Self::UnusedVolume);
            }
            return losses;
        }

        let mut data = DataFate::of(pod, may_move, node);
        if pod.is_bare() {
            // The pod does not wait for anything, and its temporary data is part of it.
            data.retain(|fate| fate.result().is_failure());
            losses.insert(Self::Pod);
        }
        losses.extend(data.into_iter().map(Self::Data));
        losses
    }

    pub const fn result(self) -> WorkloadResult {
        match self {
            Self::Data(fate) => fate.result(),
            Self::UnusedVolume => WorkloadResult::LeavesData,
            Self::Pod => WorkloadResult::Deleted,
        }
    }

    /// Returns the words that follow "loses".
    fn describe(self, entries: usize) -> String {
        let pods = count(entries, "pod");
        match self {
            Self::Data(DataFate::VolumeDeleted) => format!("the local-path volumes of {pods}"),
            Self::Data(DataFate::StaysBehind) => {
                format!("access to the data of {pods}, which stays on the server")
            }
            Self::Data(DataFate::StartsWithout) => {
                format!("access to the data of {pods}, which will start elsewhere without it")
            }
            Self::Data(DataFate::Waits) => {
                format!("availability of {pods} with data on the server, until it returns")
            }
            Self::Data(DataFate::Deleted) => format!("ephemeral data of {pods}"),
            Self::UnusedVolume => {
                format!("access to {}", count(entries, "unused PersistentVolume"))
            }
            Self::Pod => format!("{pods} without a controller"),
        }
    }
}

impl PodImpact {
    /// Groups the named pods by what they lose.
    pub(super) fn by_loss(&self) -> BTreeMap<Loss, Vec<&AffectedPod>> {
        let node = if self.temporary {
            NodeFate::Cordoned
        } else {
            NodeFate::Deleted
        };

        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for affected in self.losing() {
            for loss in Loss::of(&affected.pod, affected.may_move, node) {
                groups.entry(loss).or_default().push(affected);
            }
        }
        groups
    }

    /// Describes each kind of loss for a preview. Pods are only counted if the table of workloads has
    /// them. Otherwise, at most `limit` are named.
    pub fn summarize_losses(&self, limit: usize) -> Vec<LossSummary> {
        let mut summaries = Vec::new();
        for (loss, pods) in self.by_loss() {
            let is_in_table = self.rescheduling.is_some() && loss != Loss::UnusedVolume;
            let (text, pods) = if is_in_table {
                (loss.describe(pods.len()), Some(names(&pods, limit)))
            } else {
                (describe(loss, &pods, limit), None)
            };
            summaries.push(LossSummary {
                result: loss.result(),
                text,
                pods,
            });
        }
        summaries
    }

    /// Describes each kind of loss, naming at most `limit` pods.
    pub fn lost(&self, limit: usize) -> Vec<String> {
        let groups = self.by_loss().into_iter();
        groups
            .map(|(loss, pods)| describe(loss, &pods, limit))
            .collect()
    }

    /// Describes the losses that `confirmed` does not have for the same workload. The names of its
    /// pods may have changed.
    pub(super) fn lost_beyond(&self, confirmed: &Self) -> Vec<String> {
        let confirmed = confirmed.by_loss();

        let mut lines = Vec::new();
        for (loss, mut pods) in self.by_loss() {
            let known = confirmed.get(&loss).into_iter().flatten();
            let known: BTreeSet<_> = known.map(|affected| affected.pod.workload_key()).collect();
            pods.retain(|affected| !known.contains(&affected.pod.workload_key()));
            if !pods.is_empty() {
                lines.push(describe(loss, &pods, usize::MAX));
            }
        }
        lines
    }

    /// Returns how many pods of each workload will be missing at the end of the run. The operator
    /// has confirmed that, so the run's checks do not wait for them.
    ///
    /// `nodes_return` is whether the run uncordons the drained nodes.
    pub(crate) fn predicted_losses(&self, nodes_return: bool) -> BTreeMap<Workload, u32> {
        let mut lost = BTreeMap::new();
        if !nodes_return {
            lost = self.predicted_pending();
        }

        for impact in self.workloads() {
            let ended = match impact.result() {
                // A Job that fails stops its other pods too.
                WorkloadResult::JobFails => impact.pods + impact.unaffected,
                _ => impact.pods_where(WorkloadResult::ends_pods),
            };
            if ended > 0 && !impact.workload.is_bare_pod() {
                let count = lost.entry(impact.workload.clone()).or_default();
                *count = ended.max(*count);
            }
        }
        lost
    }

    /// Returns how many more pods of each workload may stay Pending during the drains, until their
    /// node is uncordoned or deleted.
    pub(crate) fn predicted_waits(&self, nodes_return: bool) -> BTreeMap<Workload, u32> {
        if !nodes_return {
            let held = self
                .workloads()
                .iter()
                .filter(|impact| impact.held_by_spread > 0);
            return held
                .map(|impact| (impact.workload.clone(), impact.held_by_spread))
                .collect();
        }

        let lost = self.predicted_losses(nodes_return);
        let mut waiting = self.predicted_pending();
        waiting.retain(|workload, _| !lost.contains_key(workload));
        waiting
    }

    /// Returns how many pods of each workload find no node while the drained ones are out of service.
    fn predicted_pending(&self) -> BTreeMap<Workload, u32> {
        let mut pending = BTreeMap::new();

        // This is known even if the scheduling could not be simulated.
        for affected in &self.affected {
            let is_tied = Loss::of(&affected.pod, affected.may_move, NodeFate::Cordoned)
                .contains(&Loss::Data(DataFate::Waits));
            if is_tied {
                *pending.entry(affected.pod.workload()).or_default() += 1;
            }
        }

        // If capacity is short in total, the operator has accepted that any uncertain pod may stay Pending.
        let is_short = self
            .rescheduling
            .as_ref()
            .is_some_and(Rescheduling::is_short_in_total);
        for impact in self.workloads() {
            let uncertain = if is_short { impact.uncertain } else { 0 };
            let pods = impact.unschedulable + impact.node_pods + uncertain;
            if pods > 0 {
                let count = pending.entry(impact.workload.clone()).or_default();
                *count = pods.max(*count);
            }
        }
        pending
    }
}

pub(super) fn describe(loss: Loss, pods: &[&AffectedPod], limit: usize) -> String {
    format!("{}: {}", loss.describe(pods.len()), names(pods, limit))
}
