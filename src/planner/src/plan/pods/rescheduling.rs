//! Summarizes the scheduling simulation by workload, and compares it with the cluster afterwards.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{ClusterStatus, NodeStatus, Pool, ServerName, cluster::scheduling::Workload};
use serde::{Deserialize, Serialize};

use super::{ActualPods, AffectedPod, PoolLoad, WorkloadImpact};
use crate::plan::scheduler::{Cluster, NodeFate};

/// The predicted result of rescheduling evicted pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rescheduling {
    pub drained: BTreeSet<ServerName>,
    /// Number of evicted pods that a controller recreates.
    pub pods: u32,
    /// How many of them stay Pending at least. Which ones may be uncertain.
    pub pending: u32,
    /// Worst first.
    pub workloads: Vec<WorkloadImpact>,
    pub before: PoolLoad,
    /// With several batches, the load during the worst one.
    pub after: PoolLoad,
}

impl Rescheduling {
    /// Returns a remark for a count of pending pods that exceeds the sum of the workloads' own, or else nothing.
    pub fn capacity_bound(&self) -> &'static str {
        let named: u32 = self
            .workloads
            .iter()
            .map(|workload| workload.unschedulable)
            .sum();
        if named < self.pending {
            " (too little capacity in total; which ones is uncertain)"
        } else {
            ""
        }
    }

    /// Simulates each batch from the current placement. Returns `None` if a node's pods or
    /// allocatable resources are unknown.
    pub(super) fn simulate(
        status: &ClusterStatus,
        pool: &Pool,
        batches: &[Vec<ServerName>],
        fate: NodeFate,
        joining: &[(String, NodeStatus)],
    ) -> Option<Self> {
        let cluster = Cluster::new(status, joining);
        let workers = PoolLoad::workers(status, pool)?;
        let mut result = Self {
            drained: batches.iter().flatten().cloned().collect(),
            before: PoolLoad::of(status, &workers, &[], &[]),
            ..Self::default()
        };
        let loads = batches
            .iter()
            .map(|batch| PoolLoad::of(status, &workers, batch, joining));
        result.after = loads.max_by_key(|it| (!it.survives_largest(), it.percent()))?;
        let mut workloads: BTreeMap<&Workload, WorkloadImpact> = BTreeMap::new();
        for node in result
            .drained
            .iter()
            .filter_map(|it| status.nodes.get(it.as_str()))
        {
            node.evictable.as_ref()?;
            for (template, count) in status.pods_on(node).filter(|(it, _)| it.is_evictable()) {
                workloads.entry(&template.workload).or_default().pods += count;
            }
        }
        let replicas = scheduled(status, |_, _| true);
        for batch in batches {
            let names: Vec<&str> = batch.iter().map(ServerName::as_str).collect();
            let forecast = cluster.drain(&names, fate);
            result.pending += forecast.min_pending;
            for (id, prediction) in &forecast.predictions {
                let template = &status.templates[*id];
                let impact = workloads.entry(&template.workload).or_default();
                impact.add(prediction);
                result.pods += prediction.pods;
                impact.stops_all_replicas |= fate != NodeFate::Failed
                    && prediction.pods > 1
                    && replicas.get(&template.workload) == Some(&prediction.pods);
                let budget = template
                    .budget
                    .as_ref()
                    .filter(|_| fate != NodeFate::Failed);
                if budget.is_some_and(|it| is_paced(status, it, &names, prediction.pods)) {
                    impact.paced_by.clone_from(&template.budget);
                }
            }
        }
        let unaffected = scheduled(status, |name, node| {
            // A what-if must not count on replicas whose node is down already.
            !result.drained.contains(name) && (node.ready || fate != NodeFate::Failed)
        });
        let workloads = workloads
            .into_iter()
            .map(|(workload, impact)| WorkloadImpact {
                workload: workload.clone(),
                unaffected: unaffected.get(workload).copied().unwrap_or(0),
                ..impact
            });
        result.workloads = workloads.collect();
        Some(result)
    }

    /// Adds data loss and blocked evictions to a fresh simulation, and sorts it by severity.
    pub(super) fn with_affected(mut self, affected: &[AffectedPod], fate: NodeFate) -> Self {
        for AffectedPod { pod, .. } in affected {
            let workload = pod.workload();
            if let Ok(index) = self
                .workloads
                .binary_search_by(|it| it.workload.cmp(&workload))
            {
                let impact = &mut self.workloads[index];
                impact.loses_data |=
                    pod.local_data || pod.local_volume && fate != NodeFate::Cordoned;
                impact.blocked_by.extend(pod.blocked_by.iter().cloned());
            }
        }
        self.workloads.sort_by_key(WorkloadImpact::result);
        self
    }

    /// Returns what has become of each of [`Self::workloads`] in `status`.
    pub fn observe(&self, status: &ClusterStatus) -> Vec<ActualPods> {
        // A rebooted node is back in service.
        let scheduled = scheduled(status, |name, node| {
            !self.drained.contains(name) || node.is_schedulable()
        });
        let mut pending: BTreeMap<&Workload, u32> = BTreeMap::new();
        for (id, pods) in &status.pending_pods {
            *pending.entry(&status.templates[*id].workload).or_default() += pods.count;
        }
        let mut unready: BTreeMap<&Workload, u32> = BTreeMap::new();
        for (id, count) in &status.unready_pods {
            *unready.entry(&status.templates[*id].workload).or_default() += count;
        }
        let actual = |it: &WorkloadImpact| {
            let [scheduled, unready, pending] = [&scheduled, &unready, &pending]
                .map(|all| all.get(&it.workload).copied().unwrap_or(0));
            let scheduled = scheduled.saturating_sub(it.unaffected).min(it.pods);
            ActualPods {
                scheduled,
                unready: unready.min(scheduled),
                pending: pending.min(it.pods - scheduled),
            }
        };
        self.workloads.iter().map(actual).collect()
    }
}

/// Returns whether evicting `pods` from `nodes` takes more disruptions than `budget` allows at once.
fn is_paced(status: &ClusterStatus, budget: &str, nodes: &[&str], pods: u32) -> bool {
    let exempt: u32 = nodes
        .iter()
        .filter_map(|it| {
            status
                .nodes
                .get(*it)?
                .evictable
                .as_ref()?
                .exempt
                .get(budget)
        })
        .sum();
    let counts = status.budgets.as_ref().and_then(|it| it.get(budget));
    counts.is_some_and(|it| it.ready.saturating_sub(it.required) < pods.saturating_sub(exempt))
}

/// Counts the evictable pods of each workload on the selected nodes.
fn scheduled(
    status: &ClusterStatus,
    is_selected: impl Fn(&str, &NodeStatus) -> bool,
) -> BTreeMap<&Workload, u32> {
    let mut counts = vec![0; status.templates.len()];
    let nodes = status
        .nodes
        .iter()
        .filter(|(name, node)| is_selected(name, node));
    for (id, count) in nodes.flat_map(|(_, node)| &node.placed) {
        counts[*id] += count;
    }
    let mut found = BTreeMap::new();
    for (template, count) in status
        .templates
        .iter()
        .zip(counts)
        .filter(|(it, _)| it.is_evictable())
    {
        *found.entry(&template.workload).or_default() += count;
    }
    found
}
