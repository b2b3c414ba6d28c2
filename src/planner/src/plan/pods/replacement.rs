//! Judges whether evicted pods are recreated, admitted and able to start, from the captain's checks.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    ClusterStatus, NodeStatus,
    cluster::{
        pods::EvictablePods,
        replacement::{ReplacementFinding, ReplacementProblem},
        scheduling::Workload,
    },
};

use super::{Concern, WorkloadResult};
use crate::plan::kube_scheduler::NodeFate;

/// The pods that one workload has on the drained nodes.
pub(super) struct EvictedPods<'a> {
    status: &'a ClusterStatus,
    pub workload: &'a Workload,
    by_node: BTreeMap<&'a str, u32>,
    /// How often they are evicted at most. A replacement can start on a node of a later batch.
    max_evictions: u32,
    fate: NodeFate,
    /// How many of them serve only their own node.
    pub node_pods: u32,
    /// The annotation that asks not to evict one of them.
    pub eviction_veto: Option<&'static str>,
    /// See [`PodTemplate::scratch_path`](pooldeck_model::cluster::scheduling::PodTemplate::scratch_path).
    pub scratch_path: Option<&'a String>,
    pub is_gang: bool,
}

impl<'a> EvictedPods<'a> {
    /// Groups the pods on the nodes of all `batches` by workload, and sorts them by it.
    pub fn of(status: &'a ClusterStatus, batches: &[Vec<&'a str>], fate: NodeFate) -> Vec<Self> {
        let mut workloads = BTreeMap::new();
        for (batch, drains_left) in batches.iter().rev().zip(1..) {
            for &name in batch {
                let node = status.nodes.get(name);
                let pods = node.into_iter().flat_map(|node| status.pods_on(node));
                for (template, count) in pods.filter(|(template, _)| template.is_evictable()) {
                    let workload = &template.workload;
                    let evicted = workloads.entry(workload).or_insert_with(|| Self {
                        status,
                        workload,
                        by_node: BTreeMap::new(),
                        max_evictions: 0,
                        fate,
                        node_pods: 0,
                        eviction_veto: None,
                        scratch_path: None,
                        is_gang: false,
                    });
                    if template.belongs_to_node {
                        evicted.node_pods += count;
                    }
                    evicted.eviction_veto = evicted.eviction_veto.or(template.eviction_veto());
                    evicted.scratch_path = evicted.scratch_path.or(template.scratch_path.as_ref());
                    evicted.is_gang |= template.is_gang_member;
                    *evicted.by_node.entry(name).or_default() += count;
                    evicted.max_evictions += count * drains_left;
                }
            }
        }
        workloads.into_values().collect()
    }

    /// Like [`Self::of`], for the removal of one node.
    pub fn on(status: &'a ClusterStatus, node: &'a str) -> Vec<Self> {
        Self::of(status, &[vec![node]], NodeFate::Deleted)
    }

    pub fn count(&self) -> u32 {
        self.by_node.values().sum()
    }

    /// Returns whether the workload can be checked, but has not been.
    pub fn is_unchecked(&self) -> bool {
        let check = self.status.replacement_check(self.workload);
        !self.workload.is_bare_pod()
            && check.is_none_or(|check| check.skips_eviction && self.is_drained())
    }

    /// Returns what is known to endanger the replacement of the pods.
    pub fn concerns(&self) -> Vec<Concern> {
        let findings = self.findings().iter();
        let mut concerns: Vec<_> = findings.filter_map(|finding| self.judge(finding)).collect();

        let needs_replacement = self.node_pods < self.count();
        if needs_replacement && self.has_operator() {
            let reason = format!(
                "the operator of its {} decides whether it is recreated",
                self.workload.kind
            );
            concerns.push(Concern::new(
                WorkloadResult::Uncertain,
                self.count(),
                reason,
            ));
        }
        concerns
    }

    fn has_operator(&self) -> bool {
        !self.workload.has_built_in_controller() && !self.workload.is_bare_pod()
    }

    /// Returns why the present state does not show that the replacements would work.
    pub fn doubt(&self) -> Option<Concern> {
        let mut omissions = self.status.omissions.iter();
        let omission = omissions
            .find(|omission| omission.is_in_namespace(&self.workload.namespace))
            .map(ToString::to_string);

        let reason = if self
            .inspected()
            .any(|pods| pods.unready.contains(self.workload))
        {
            "a pod is not Ready now"
        } else if let Some(omission) = &omission {
            omission
        } else if !self.status.volumes_known && self.may_have_claims() {
            "PersistentVolumes cannot be listed"
        } else if self.status.budgets.is_none() && self.is_drained() {
            "PodDisruptionBudgets cannot be listed"
        } else {
            return None;
        };
        Some(Concern::new(
            WorkloadResult::Uncertain,
            self.count(),
            reason,
        ))
    }

    /// Returns the names of the Jobs that fail.
    pub fn failing_jobs(&self) -> BTreeSet<String> {
        let mut jobs = BTreeSet::new();
        for finding in self.findings() {
            if let ReplacementProblem::LimitedRetries { job, .. } = &finding.problem
                && self
                    .judge(finding)
                    .is_some_and(|concern| concern.result.is_failure())
            {
                jobs.insert(job.clone());
            }
        }
        jobs
    }

    fn findings(&self) -> &'a [ReplacementFinding] {
        let check = self.status.replacement_check(self.workload);
        check.map_or(&[], |check| &check.findings)
    }

    /// Returns what a finding means for these pods, or `None` if it does not affect them.
    fn judge(&self, finding: &ReplacementFinding) -> Option<Concern> {
        let pods = match &finding.pods {
            None => self.count(),
            Some(by_node) => self
                .by_node
                .keys()
                .filter_map(|node| by_node.get(*node))
                .sum(),
        };
        if pods == 0 {
            return None;
        }

        let (result, reason) = match &finding.problem {
            ReplacementProblem::LimitedRetries { retries, .. } => {
                return self.judge_job(pods, *retries);
            }
            // This matters only for a workload's last Ready pod. See `availability`.
            ReplacementProblem::CannotReplaceFirst(_) => return None,
            ReplacementProblem::EvictionRefused(_) | ReplacementProblem::EvictionDeferred(_)
                if !self.is_drained() =>
            {
                return None;
            }
            // An operator gives this answer both while it moves the pod, and if it never will.
            ReplacementProblem::EvictionDeferred(reason) if self.has_operator() => (
                WorkloadResult::Uncertain,
                &format!("its operator must allow the eviction: {reason}"),
            ),
            ReplacementProblem::EvictionRefused(reason)
            | ReplacementProblem::EvictionDeferred(reason) => {
                (WorkloadResult::Blocked, &format!("blocked: {reason}"))
            }
            ReplacementProblem::NotRecreated(reason) => (WorkloadResult::Deleted, reason),
            ReplacementProblem::Rejected(reason) => (WorkloadResult::Rejected, reason),
            ReplacementProblem::CannotStart(reason) => (WorkloadResult::CannotStart, reason),
            ReplacementProblem::Uncertain(reason) => (WorkloadResult::Uncertain, reason),
            ReplacementProblem::NotPermitted(requests) => (
                WorkloadResult::Uncertain,
                &format!("no permission for {requests}"),
            ),
        };
        Some(Concern::new(result, pods, reason))
    }

    /// Judges the eviction of `pods` pods of a Job that has `retries` left.
    fn judge_job(&self, pods: u32, retries: u32) -> Option<Concern> {
        if pods <= retries {
            let repeated_evictions = self.max_evictions - self.count();
            if pods + repeated_evictions <= retries {
                return None;
            }
            let reason = format!("later drains may use up the Job's retries ({retries} left)");
            return Some(Concern::new(WorkloadResult::Uncertain, pods, reason));
        }

        let is_awaited = self
            .inspected()
            .all(|pods| pods.awaited_jobs.contains(self.workload));
        if is_awaited && self.is_drained() {
            let reason = "the Job fails unless it finishes within the wait limit";
            return Some(Concern::new(WorkloadResult::Uncertain, pods, reason));
        }

        let reason = match retries {
            0 => "it does not retry an evicted pod".to_owned(),
            _ => format!("it retries only {retries} of {pods} evicted pods"),
        };
        Some(Concern::new(WorkloadResult::JobFails, pods, reason))
    }

    /// Returns whether a pod may use a claim. If volumes are unknown, every claim counts as unbound.
    fn may_have_claims(&self) -> bool {
        self.nodes()
            .flat_map(|node| self.status.pods_on(node))
            .any(|(pod, _)| pod.workload == *self.workload && pod.unmodelled.is_some())
    }

    /// Returns whether a drain removes the pods, as opposed to the failure of their nodes.
    fn is_drained(&self) -> bool {
        self.fate != NodeFate::Failed && self.nodes().any(|node| node.ready)
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.by_node
            .keys()
            .filter_map(|name| self.status.nodes.get(*name))
    }

    fn inspected(&self) -> impl Iterator<Item = &EvictablePods> {
        self.nodes().filter_map(|node| node.evictable.as_deref())
    }
}
