//! Summarizes the scheduling simulation by workload, and compares it with the cluster afterwards.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    ClusterStatus, NodeStatus, ServerName,
    cluster::scheduling::{PodTemplate, TemplateId, Workload},
};
use serde::{Deserialize, Serialize};

use super::{
    ActualPods, AffectedPod, ClusterView, Concern, DataFate, PoolLoad, WorkloadImpact,
    WorkloadResult, availability::Availability, replacement::EvictedPods,
};
use crate::plan::kube_scheduler::{Cluster, DrainForecast, NodeFate};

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
    /// Describes the Services that lose their last endpoint because a DaemonSet provides it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_services: Vec<String>,
    pub before: PoolLoad,
    /// With several batches, the load during the worst one.
    pub after: PoolLoad,
}

impl Rescheduling {
    /// Returns whether more pods stay Pending than can be attributed to their workloads.
    pub(super) fn is_short_in_total(&self) -> bool {
        let named: u32 = self
            .workloads
            .iter()
            .map(|workload| workload.unschedulable)
            .sum();
        named < self.pending
    }

    /// Returns a remark for a count of pending pods that exceeds the sum of the workloads' own, or else nothing.
    pub fn capacity_bound(&self) -> &'static str {
        if self.is_short_in_total() {
            " (too little capacity in total; which ones is uncertain)"
        } else {
            ""
        }
    }

    /// Simulates each batch from the current placement. Returns `None` if a node's pods or
    /// allocatable resources are unknown.
    pub(super) fn simulate(
        view: ClusterView<'_>,
        batches: &[Vec<ServerName>],
        fate: NodeFate,
        joining: &[(String, NodeStatus)],
    ) -> Option<Self> {
        let status = view.status;
        let cluster =
            Cluster::new(status, joining).with_version(view.version().unwrap_or_default());
        let workers = PoolLoad::workers(view)?;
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

        let batches: Vec<Vec<&str>> = batches
            .iter()
            .map(|batch| batch.iter().map(ServerName::as_str).collect())
            .collect();
        let replicas = scheduled(status, |_, _| true);
        let mut workloads = evicted_workloads(status, &batches, &replicas, fate)?;
        let availability = Availability::new(&cluster, view.settings.replace_first);
        for names in &batches {
            let forecast = cluster.drain(names, fate);
            result.pending += forecast.min_pending;

            if fate != NodeFate::Failed {
                let lost = availability.assess(names, &forecast, &mut workloads);
                result.lost_services.extend(lost);
            }
            if fate == NodeFate::Deleted {
                for (id, pods) in held_by_spread(&cluster, names, &forecast) {
                    workloads
                        .entry(&status.templates[id].workload)
                        .or_default()
                        .held_by_spread += pods;
                }
            }

            // The pods of one workload or budget can have several templates, such as one for each zone.
            let mut by_workload = BTreeMap::<&Workload, u32>::new();
            let mut by_budget = BTreeMap::<&String, u32>::new();
            for (id, prediction) in &forecast.predictions {
                let template = &status.templates[*id];
                *by_workload.entry(&template.workload).or_default() += prediction.pods;
                if let Some(budget) = &template.budget {
                    *by_budget.entry(budget).or_default() += prediction.pods;
                }
            }

            for (id, prediction) in &forecast.predictions {
                let template = &status.templates[*id];
                let impact = workloads.entry(&template.workload).or_default();
                impact.add(prediction);
                // A built-in controller recreates a pod with a `nodeName` at once, so that the drain cannot end.
                let is_recreated = template.pinned && template.workload.has_built_in_controller();
                impact.returns_with_node |= fate == NodeFate::Cordoned && !is_recreated;
                result.pods += prediction.pods;

                // A failure is not an eviction, so no budget could pace it.
                if fate == NodeFate::Failed {
                    continue;
                }
                impact
                    .other_concerns
                    .extend(self_affinity(template, prediction.pods));
                let evicted = by_workload[&template.workload];
                impact.stops_all_replicas |=
                    evicted > 1 && replicas.get(&template.workload) == Some(&evicted);
                if let Some(budget) = &template.budget
                    && is_paced(status, budget, names, by_budget[budget])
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

    /// Adds data and blocked evictions to a fresh simulation, and sorts it by severity. Also records
    /// which of the `affected` pods cannot move.
    pub(super) fn with_affected(mut self, affected: &mut [AffectedPod], fate: NodeFate) -> Self {
        for affected in affected {
            // `simulate` leaves the list sorted by workload.
            let workload = affected.pod.workload();
            let Ok(index) = self
                .workloads
                .binary_search_by(|impact| impact.workload.cmp(&workload))
            else {
                continue;
            };
            let impact = &mut self.workloads[index];

            affected.may_move &= impact.unschedulable < impact.pods;
            for data in DataFate::of(&affected.pod, affected.may_move, fate) {
                *impact.data.entry(data).or_default() += 1;
            }
            let paths = affected.pod.mount_paths.iter().cloned();
            impact.deleted_paths.extend(paths);

            let budgets = affected.pod.blocked_by.iter().cloned();
            if affected.pod.operator_may_unblock {
                impact.operator_budgets.extend(budgets);
            } else {
                impact.blocked_by.extend(budgets);
            }
        }

        self.workloads.sort_by_cached_key(WorkloadImpact::result);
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

/// Returns what is known without a simulation about each workload on the drained nodes, or `None` if
/// the pods of one node have not been inspected.
fn evicted_workloads<'a>(
    status: &'a ClusterStatus,
    batches: &[Vec<&'a str>],
    replicas: &BTreeMap<&Workload, u32>,
    fate: NodeFate,
) -> Option<BTreeMap<&'a Workload, WorkloadImpact>> {
    let mut nodes = batches
        .iter()
        .flatten()
        .filter_map(|name| status.nodes.get(*name));
    if nodes.any(|node| node.evictable.is_none()) {
        return None;
    }

    let mut workloads = BTreeMap::new();
    for evicted in EvictedPods::of(status, batches, fate) {
        let mut other_concerns = evicted.concerns();
        other_concerns.extend(evicted.doubt());

        let all_pods = replicas.get(evicted.workload).copied().unwrap_or(0);
        if evicted.is_gang && all_pods > 1 {
            let reason = format!("all {all_pods} pods of its gang lose their work");
            let concern = Concern::new(WorkloadResult::Discouraged, evicted.count(), reason);
            other_concerns.push(concern);
        }

        // A failure is not an eviction, so no annotation could prevent it.
        let eviction_veto = evicted.eviction_veto.filter(|_| fate != NodeFate::Failed);

        let impact = WorkloadImpact {
            pods: evicted.count(),
            node_pods: evicted.node_pods,
            eviction_veto: eviction_veto.map(str::to_owned),
            scratch_path: evicted.scratch_path.cloned(),
            is_unchecked: evicted.is_unchecked(),
            failing_jobs: evicted.failing_jobs(),
            other_concerns,
            ..WorkloadImpact::default()
        };
        workloads.insert(evicted.workload, impact);
    }
    Some(workloads)
}

/// Returns, by template, how many pods have a worse result while `nodes` are only cordoned than in
/// the forecast for their deletion. The drain precedes the deletion, so it must not wait for them.
fn held_by_spread(
    cluster: &Cluster<'_>,
    nodes: &[&str],
    deleted: &DrainForecast,
) -> Vec<(TemplateId, u32)> {
    let has_spread = |id: &TemplateId| !cluster.status.templates[*id].spread.is_empty();
    if !deleted.predictions.keys().any(has_spread) {
        return Vec::new();
    }

    let mut held = Vec::new();
    for (id, cordoned) in cluster.drain_bounds(nodes, NodeFate::Cordoned).predictions {
        if has_spread(&id)
            && let Some(later) = deleted.predictions.get(&id)
        {
            let fewer_certain = later.rescheduled.saturating_sub(cordoned.rescheduled);
            let more_unschedulable = cordoned.unschedulable.saturating_sub(later.unschedulable);
            held.push((id, fewer_certain.max(more_unschedulable)));
        }
    }
    held
}

/// Returns a doubt if several evicted pods require each other as neighbours.
///
/// No replacement fits while one of them remains on the cordoned node, and kube-scheduler may not
/// retry for five minutes after the last has gone.
fn self_affinity(template: &PodTemplate, pods: u32) -> Option<Concern> {
    let needs_replicas = template
        .affinity
        .iter()
        .any(|term| term.matches(template) != Some(false));
    if pods < 2 || !needs_replicas {
        return None;
    }

    let reason = "pod affinity ties its replicas together, so all of them may be down for minutes";
    Some(Concern::new(WorkloadResult::Uncertain, pods, reason))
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
