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

        // The worst batch is one without headroom for a worker failure, and then the fullest.
        result.after = batches
            .iter()
            .map(|batch| PoolLoad::of(status, &workers, batch, joining))
            .max_by_key(|load| (!load.survives_largest(), load.percent()))?;

        let mut workloads = evicted_workloads(status, &result.drained)?;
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

                // A failure is not an eviction, so no budget could pace it.
                if fate == NodeFate::Failed {
                    continue;
                }
                impact.stops_all_replicas |= prediction.pods > 1
                    && replicas.get(&template.workload) == Some(&prediction.pods);
                if let Some(budget) = &template.budget
                    && is_paced(status, budget, &names, prediction.pods)
                {
                    impact.paced_by.clone_from(&template.budget);
                }
            }
        }

        let unaffected = scheduled(status, |name, node| {
            // A what-if must not count on replicas whose node is down already.
            !result.drained.contains(name) && (node.ready || fate != NodeFate::Failed)
        });
        result.workloads = workloads
            .into_iter()
            .map(|(workload, impact)| WorkloadImpact {
                workload: workload.clone(),
                unaffected: unaffected.get(workload).copied().unwrap_or(0),
                ..impact
            })
            .collect();
        Some(result)
    }

    /// Adds data loss and blocked evictions to a fresh simulation, and sorts it by severity.
    pub(super) fn with_affected(mut self, affected: &[AffectedPod], fate: NodeFate) -> Self {
        for AffectedPod { pod, .. } in affected {
            let workload = pod.workload();
            // `simulate` leaves the list sorted by workload.
            if let Ok(index) = self
                .workloads
                .binary_search_by(|impact| impact.workload.cmp(&workload))
            {
                let impact = &mut self.workloads[index];
                impact.loses_data |=
                    pod.local_data || (pod.local_volume && fate != NodeFate::Cordoned);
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

        let mut actual = Vec::with_capacity(self.workloads.len());
        for impact in &self.workloads {
            let scheduled = scheduled.get(&impact.workload).copied().unwrap_or(0);
            let unready = unready.get(&impact.workload).copied().unwrap_or(0);
            let pending = pending.get(&impact.workload).copied().unwrap_or(0);

            // Only counts are known, so any pod beyond the unaffected ones is taken as a replacement.
            let replaced = scheduled.saturating_sub(impact.unaffected).min(impact.pods);
            actual.push(ActualPods {
                scheduled: replaced,
                unready: unready.min(replaced),
                pending: pending.min(impact.pods - replaced),
            });
        }
        actual
    }
}

/// Returns an impact with only `pods` set for each workload on the `drained` nodes, or `None` if the
/// pods of one node have not been inspected.
fn evicted_workloads<'a>(
    status: &'a ClusterStatus,
    drained: &BTreeSet<ServerName>,
) -> Option<BTreeMap<&'a Workload, WorkloadImpact>> {
    let mut workloads: BTreeMap<&Workload, WorkloadImpact> = BTreeMap::new();
    for name in drained {
        let Some(node) = status.nodes.get(name.as_str()) else {
            continue;
        };
        node.evictable.as_ref()?;

        for (template, count) in status.pods_on(node).filter(|(pod, _)| pod.is_evictable()) {
            workloads.entry(&template.workload).or_default().pods += count;
        }
    }
    Some(workloads)
}

/// Returns whether evicting `pods` from `nodes` takes more disruptions than `budget` allows at once.
fn is_paced(status: &ClusterStatus, budget: &str, nodes: &[&str], pods: u32) -> bool {
    let exempt: u32 = nodes
        .iter()
        .filter_map(|name| status.nodes.get(*name)?.evictable.as_ref())
        .filter_map(|evictable| evictable.exempt.get(budget))
        .sum();
    let disruptions = pods.saturating_sub(exempt);

    let counts = status.budgets.as_ref().and_then(|all| all.get(budget));
    counts.is_some_and(|counts| counts.ready.saturating_sub(counts.required) < disruptions)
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
    for (template, count) in status.templates.iter().zip(counts) {
        if template.is_evictable() {
            *found.entry(&template.workload).or_default() += count;
        }
    }
    found
}
