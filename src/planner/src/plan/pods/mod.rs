//! Predicts the impact of a drain on pods.
//!
//! Each workload gets one [`WorkloadImpact`], which answers six questions:
//!
//! 1. Can its pods be evicted? The watch reports the budgets that forbid it.
//! 2. Are they recreated, and
//! 3. are the new pods admitted? The captain asks the API server (`replacement`).
//! 4. Are they scheduled (`rescheduling`), and can they start (`replacement`)?
//! 5. Does their data follow (`data`)?
//! 6. Does the workload keep a Ready pod meanwhile (`availability`)?
//!
//! Every answer other than yes is a [`Concern`], and the worst concern is the workload's verdict.
//! Anything that could not be inspected is reported as unknown, never as safe.

mod autoscaling;
mod availability;
mod capacity;
mod cluster_view;
mod data;
mod load;
mod losses;
pub(crate) mod lost_roles;
mod new_node;
mod node_preview;
mod pending;
mod replacement;
mod rescheduling;
pub mod risk;
pub(crate) mod shutdown;
mod verdict;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    Capacity, ClusterStatus, NodeStatus, Pool, ServerName,
    cluster::{
        pods::{NamedPod, Resources},
        scheduling::Workload,
    },
    host::network_mount::shared_mounts,
};
use serde::{Deserialize, Serialize};

use self::losses::Loss;
pub use self::{
    autoscaling::{
        PodRequirement, awaits_gpus, has_local_volumes, node_utilization, scale_down_blocker,
        scale_up,
    },
    capacity::{Allocatable, FitCount, PodCapacity},
    cluster_view::ClusterView,
    data::DataFate,
    load::PoolLoad,
    losses::LossSummary,
    new_node::allocatable,
    node_preview::{DrainPurpose, NodePreview},
    pending::PendingCauses,
    rescheduling::Rescheduling,
    verdict::{Concern, WorkloadResult, WorkloadVerdict},
    workload::{ActualPods, WorkloadImpact},
};
use super::{
    PlanContext,
    format::{count, list},
};
use crate::plan::{kube_scheduler::NodeFate, procedures::succession};

/// Accepts the loss of any workload. Used when the pool is destroyed.
pub(crate) const ANY_WORKLOAD: &str = "*";

/// The impact on the pods of drained nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodImpact {
    /// Pods that lose data or are protected by a PodDisruptionBudget.
    pub affected: Vec<AffectedPod>,
    /// See [`EvictablePods::on_shared_mounts`](pooldeck_model::cluster::pods::EvictablePods::on_shared_mounts).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub on_shared_mounts: BTreeSet<String>,
    /// Describes what happens if a budget blocks the drain.
    pub if_blocked: String,
    /// The nodes stay in the pool, so their local volumes become available again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
    /// `None` if pod requests are unknown or the pool is destroyed.
    pub rescheduling: Option<Rescheduling>,
    /// The workloads that a shutdown puts at risk, worst first. A change to these does not invalidate
    /// a confirmation, because a new Job must not keep a pool running until its UPS is empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<WorkloadImpact>,
    /// A worker that could be removed instead, without harming any pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safer_removal: Option<ServerName>,
    /// Set if the pods of a shrink by size are not certain to fit, but those of a smaller one are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certain_size: Option<risk::CertainSize>,
}

/// A pod on a drained node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedPod {
    pub server: ServerName,
    pub pod: NamedPod,
    /// A replacement may start on another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_move: bool,
}

impl AffectedPod {
    /// Identifies the pod's blocked eviction across previews.
    fn budget_key(&self) -> (String, &[String]) {
        (self.pod.workload_key(), &self.pod.blocked_by)
    }
}

impl PodImpact {
    /// Assesses removing `drained`, of which `lost` are force-removed, after the `joining` workers
    /// have been added.
    pub fn of(
        context: &PlanContext<'_>,
        pool: &Pool,
        drained: &[ServerName],
        lost: &[ServerName],
        joining: &[(&ServerName, Capacity)],
    ) -> Self {
        let predecessor = succession::swapped(drained, joining.len());
        Self::replacing(context, pool, drained, lost, joining, predecessor)
    }

    /// Like [`Self::of`], when the `joining` workers take over the role of `predecessor`.
    pub fn replacing(
        context: &PlanContext<'_>,
        pool: &Pool,
        drained: &[ServerName],
        lost: &[ServerName],
        joining: &[(&ServerName, Capacity)],
        predecessor: Option<&ServerName>,
    ) -> Self {
        Self::losses(context, pool, drained, lost).with_rescheduling(
            context,
            pool,
            &[drained.to_vec()],
            NodeFate::Deleted,
            joining,
            predecessor,
        )
    }

    /// Assesses the sudden failure of the `failed` nodes.
    pub fn failure(context: &PlanContext<'_>, pool: &Pool, failed: &[ServerName]) -> Self {
        let impact = Self::losses(context, pool, failed, failed);
        impact.with_rescheduling(
            context,
            pool,
            &[failed.to_vec()],
            NodeFate::Failed,
            &[],
            None,
        )
    }

    /// Assesses draining one batch of nodes at a time, which stay in the pool.
    pub fn temporary(context: &PlanContext<'_>, pool: &Pool, batches: &[Vec<ServerName>]) -> Self {
        Self::temporary_with(context, pool, batches, &[])
    }

    /// Like [`Self::temporary`], after the `joining` workers have been added.
    pub(crate) fn temporary_with(
        context: &PlanContext<'_>,
        pool: &Pool,
        batches: &[Vec<ServerName>],
        joining: &[(&ServerName, Capacity)],
    ) -> Self {
        let impact = Self {
            temporary: true,
            ..Self::losses(context, pool, &batches.concat(), &[])
        };
        impact.with_rescheduling(context, pool, batches, NodeFate::Cordoned, joining, None)
    }

    /// Adds the scheduling simulation, if the context asks for one and the cluster was observed.
    fn with_rescheduling(
        mut self,
        context: &PlanContext<'_>,
        pool: &Pool,
        batches: &[Vec<ServerName>],
        fate: NodeFate,
        joining: &[(&ServerName, Capacity)],
        predecessor: Option<&ServerName>,
    ) -> Self {
        let new_nodes = new_node::new_nodes(context, pool, joining, predecessor);

        match ClusterView::of_pool(context, pool) {
            Some(cluster) if context.simulates_drains => {
                self.simulate(cluster, batches, fate, &new_nodes);
            }
            _ => self.assume_pods_move(),
        }
        self.doubt_shared_mounts(context, pool, joining);
        self
    }

    /// Adds the scheduling simulation to the result of [`Self::losses_in`].
    fn simulate(
        &mut self,
        cluster: ClusterView<'_>,
        batches: &[Vec<ServerName>],
        fate: NodeFate,
        joining: &[(String, NodeStatus)],
    ) {
        self.assume_pods_move();
        self.rescheduling = Rescheduling::simulate(cluster, batches, fate, joining)
            .map(|rescheduling| rescheduling.with_affected(&mut self.affected, fate));
    }

    /// Records that any pod with a controller may start on another node.
    fn assume_pods_move(&mut self) {
        for affected in &mut self.affected {
            affected.may_move = !affected.pod.is_bare();
        }
    }

    /// Makes the workloads with data on shared mounts uncertain if a `joining` worker lacks one of those.
    fn doubt_shared_mounts(
        &mut self,
        context: &PlanContext<'_>,
        pool: &Pool,
        joining: &[(&ServerName, Capacity)],
    ) {
        if self.on_shared_mounts.is_empty() {
            return;
        }

        let shared = shared_mounts(pool, context.observed);
        let missing = joining.iter().find_map(|(server, _)| {
            let mounts = &context.facts(server)?.devices.network_mounts;
            Some((server, shared.difference(mounts).next()?))
        });
        let (Some((server, mount)), Some(rescheduling)) = (missing, &mut self.rescheduling) else {
            return;
        };

        let reason = format!(
            "may start on {server}, which has not mounted {}",
            mount.target
        );
        for impact in &mut rescheduling.workloads {
            let keys = [false, true].map(|is_volume| impact.workload.consent_key(is_volume));
            if keys.iter().any(|key| self.on_shared_mounts.contains(key)) {
                let doubt = Concern::new(WorkloadResult::Uncertain, impact.pods, &reason);
                impact.other_concerns.push(doubt);
            }
        }
    }

    /// Assesses only data loss and blocked evictions.
    pub(crate) fn losses(
        context: &PlanContext<'_>,
        pool: &Pool,
        drained: &[ServerName],
        lost: &[ServerName],
    ) -> Self {
        ClusterView::of_pool(context, pool)
            .map(|cluster| Self::losses_in(cluster, drained, lost))
            .unwrap_or_default()
    }

    /// Like [`Self::losses`], in a cluster that has been observed.
    fn losses_in(cluster: ClusterView<'_>, drained: &[ServerName], lost: &[ServerName]) -> Self {
        let mut impact = Self::default();
        for server in drained {
            let node = cluster.status.nodes.get(server.as_str());
            let Some(evictable) = node.and_then(|node| node.evictable.as_ref()) else {
                continue;
            };

            let shared = evictable.on_shared_mounts.iter().cloned();
            impact.on_shared_mounts.extend(shared);

            let is_force_removed = lost.contains(server);
            for mut pod in evictable.named.iter().cloned() {
                // Force removal does not use the eviction API, so budgets do not apply.
                if is_force_removed {
                    pod.blocked_by.clear();
                }
                if pod.loses_data() || !pod.blocked_by.is_empty() {
                    impact.affected.push(AffectedPod {
                        server: server.clone(),
                        pod,
                        may_move: false,
                    });
                }
            }
        }
        impact
    }

    /// Returns the workloads with evicted pods, worst first. Empty if they are unknown.
    pub fn workloads(&self) -> &[WorkloadImpact] {
        self.rescheduling
            .as_ref()
            .map_or(&[], |rescheduling| &rescheduling.workloads)
    }

    /// Returns the workloads that a preview lists, whether their pods are evicted or stopped.
    pub fn listed_workloads(&self) -> impl Iterator<Item = &WorkloadImpact> {
        self.workloads().iter().chain(&self.stopped)
    }

    /// Returns how many evicted pods are known to stay Pending.
    fn pending_pods(&self) -> u32 {
        self.rescheduling
            .as_ref()
            .map_or(0, |rescheduling| rescheduling.pending)
    }

    /// Returns the names of the workloads that have a result that `is_wanted` accepts.
    fn workloads_where(&self, is_wanted: impl Fn(WorkloadResult) -> bool) -> BTreeSet<String> {
        self.workloads()
            .iter()
            .filter(|impact| impact.pods_where(&is_wanted) > 0)
            .map(|impact| impact.workload.to_string())
            .collect()
    }

    fn unschedulable_workloads(&self) -> BTreeSet<String> {
        self.workloads_where(|result| result == WorkloadResult::Unschedulable)
    }

    /// Returns the workloads whose controller cannot replace their pods. Bare pods are listed by
    /// [`Self::lost`].
    pub fn not_replaced(&self) -> impl Iterator<Item = &WorkloadImpact> {
        self.workloads()
            .iter()
            .filter(|impact| impact.result().ends_pods() && !impact.workload.is_bare_pod())
    }

    /// Returns the workloads that have no Ready pod until the drained servers return.
    pub fn down_until_return(&self) -> impl Iterator<Item = &Workload> {
        let down = self.workloads().iter().filter(|impact| {
            impact.has_no_other_replica && impact.pods_with(WorkloadResult::Waits) == impact.pods
        });
        down.map(|impact| &impact.workload)
    }

    /// Returns the workloads with a pod whose annotation asks that it is not evicted.
    pub fn vetoed(&self) -> impl Iterator<Item = &WorkloadImpact> {
        self.workloads()
            .iter()
            .filter(|impact| impact.eviction_veto.is_some())
    }

    /// Returns the workloads about which the API server has not been asked.
    pub fn unchecked(&self) -> BTreeSet<&Workload> {
        self.workloads()
            .iter()
            .filter(|impact| impact.is_unchecked)
            .map(|impact| &impact.workload)
            .collect()
    }

    /// Makes every workload at least uncertain, because of a fault of the whole pool.
    pub(crate) fn doubt_all(&mut self, reason: &str) {
        for impact in self
            .rescheduling
            .iter_mut()
            .flat_map(|all| &mut all.workloads)
        {
            let doubt = Concern::new(WorkloadResult::Uncertain, impact.pods, reason);
            impact.other_concerns.push(doubt);
        }
    }

    /// Returns the pods that lose data or will not be recreated.
    pub fn losing(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected
            .iter()
            .filter(|affected| affected.pod.loses_data())
    }

    /// Returns the pods whose eviction a budget forbids, and no operator is expected to allow.
    pub fn protected(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected.iter().filter(|affected| {
            !affected.pod.blocked_by.is_empty() && !affected.pod.operator_may_unblock
        })
    }

    /// Lists, separated by spaces, the workloads whose loss the preview shows, and those whose data
    /// only looks local. The drain refuses to lose any other.
    pub fn accepted_losses(&self) -> String {
        let workloads: BTreeSet<String> = self
            .losing()
            .map(|affected| affected.pod.workload_key())
            .chain(self.on_shared_mounts.iter().cloned())
            .collect();
        workloads.into_iter().collect::<Vec<_>>().join(" ")
    }

    /// Returns the input for the plan ID. Uses workloads instead of pod names, which change over time.
    pub fn fingerprint(&self) -> serde_json::Value {
        let protected: BTreeSet<_> = self.protected().map(AffectedPod::budget_key).collect();
        let pending = self
            .rescheduling
            .as_ref()
            .map(|rescheduling| (rescheduling.pending > 0, self.unschedulable_workloads()));

        let mut losses = BTreeSet::new();
        for (loss, pods) in self.by_loss() {
            losses.extend(
                pods.iter()
                    .map(|affected| (loss, affected.pod.workload_key())),
            );
        }

        serde_json::json!([
            self.accepted_losses(),
            losses,
            protected,
            pending,
            self.notable_results()
        ])
    }

    /// Returns each `✕`, each outage of a Deployment and each overridden annotation, with its workload.
    fn notable_results(&self) -> BTreeSet<(&Workload, WorkloadResult)> {
        let mut notable = BTreeSet::new();
        for impact in self.workloads() {
            let workload = &impact.workload;
            let results = impact.concerns().into_iter().map(|concern| concern.result);
            let failing = results.filter(|result| result.is_failure());
            notable.extend(failing.map(|result| (workload, result)));

            if workload.is_deployment() && impact.interruption.is_some() {
                notable.insert((workload, WorkloadResult::Interrupted));
            }
            if impact.eviction_veto.is_some() {
                notable.insert((workload, WorkloadResult::Discouraged));
            }
        }
        notable
    }

    /// Describes every `✕`, permanent loss and overridden annotation, naming at most `limit` pods of each kind.
    pub(crate) fn harms(&self, limit: usize) -> Vec<String> {
        let mut harms = Vec::new();
        for (loss, pods) in self.by_loss() {
            if loss.result() != WorkloadResult::Waits {
                harms.push(format!("loses {}", losses::describe(loss, &pods, limit)));
            }
        }

        // A bare pod is among the losses.
        let failing = self
            .workloads()
            .iter()
            .filter(|impact| impact.result().is_failure() && !impact.workload.is_bare_pod());
        let vetoed = self.vetoed().filter(|impact| !impact.result().is_failure());
        for impact in failing.take(limit).chain(vetoed.take(limit)) {
            harms.push(format!("{}: {}", impact.workload, impact.describe()));
        }

        harms.extend(self.unschedulable());
        harms
    }

    /// Appends a description of every way in which this is worse than `old`.
    pub fn regressions(&self, old: &Self, found: &mut Vec<String>) {
        for text in self.lost_beyond(old) {
            found.push(format!("would be lost: {text}"));
        }

        let confirmed: BTreeSet<_> = old.not_replaced().map(|impact| &impact.workload).collect();
        for impact in self.not_replaced() {
            if !confirmed.contains(&impact.workload) {
                found.push(format!(
                    "would not be replaced: {} ({})",
                    impact.workload,
                    impact.describe()
                ));
            }
        }

        let confirmed: BTreeSet<_> = old.protected().map(AffectedPod::budget_key).collect();
        let unconfirmed = self
            .protected()
            .filter(|pod| !confirmed.contains(&pod.budget_key()));
        for text in self.restricted_to(unconfirmed).blocked(usize::MAX) {
            found.push(format!("would block the run: {text}"));
        }

        let new = &self.unschedulable_workloads() - &old.unschedulable_workloads();
        if !new.is_empty() {
            found.push(format!("would be unschedulable: {}", list(&new, 3)));
        } else if self.pending_pods() > old.pending_pods()
            && let Some(text) = self.unschedulable().or_else(|| self.waiting())
        {
            found.push(format!("would not fit: {text}"));
        }
    }

    /// Appends the outages that `old` has ruled out, and the annotations that it has not shown.
    ///
    /// This applies only until a run starts. From then on, its drains block instead of causing these.
    pub fn broken_promises(&self, old: &Self, found: &mut Vec<String>) {
        let promised = old
            .workloads()
            .iter()
            .filter(|impact| impact.is_replaced_first);
        let promised: BTreeSet<_> = promised.map(|impact| &impact.workload).collect();
        for impact in self.workloads() {
            if let Some(reason) = &impact.interruption
                && promised.contains(&impact.workload)
            {
                found.push(format!("would be down: {} ({reason})", impact.workload));
            }
        }

        let shown: BTreeSet<_> = old.vetoed().map(|impact| &impact.workload).collect();
        for impact in self.vetoed() {
            if !shown.contains(&impact.workload) {
                found.push(format!(
                    "would be evicted despite its annotation: {}",
                    impact.workload
                ));
            }
        }
    }

    fn restricted_to<'a>(&self, affected: impl Iterator<Item = &'a AffectedPod>) -> Self {
        Self {
            affected: affected.cloned().collect(),
            temporary: self.temporary,
            ..Self::default()
        }
    }

    /// Describes blocked evictions, naming at most `limit` pods per budget.
    pub fn blocked(&self, limit: usize) -> Vec<String> {
        let mut by_budget: BTreeMap<&[String], Vec<&AffectedPod>> = BTreeMap::new();
        for affected in self.protected() {
            by_budget
                .entry(&affected.pod.blocked_by)
                .or_default()
                .push(affected);
        }

        let mut lines = Vec::new();
        for (budgets, pods) in by_budget {
            let names = names(&pods, limit);
            let line = match budgets {
                [budget] if pods.iter().all(|affected| affected.pod.unhealthy) => format!(
                    "{names}: PodDisruptionBudget {budget} allows no disruptions; the pods are unhealthy, so waiting will not help"
                ),
                [budget] => format!("{names}: PodDisruptionBudget {budget} allows no disruptions"),
                more => format!(
                    "{names}: cannot be evicted with multiple PodDisruptionBudgets ({})",
                    more.join(", ")
                ),
            };
            lines.push(line);
        }

        if !lines.is_empty() && !self.if_blocked.is_empty() {
            lines.push(self.if_blocked.clone());
        }
        lines
    }

    /// Describes the evicted pods that find no other node, but have no data that ties them to theirs.
    pub fn waiting(&self) -> Option<String> {
        let rescheduling = self.rescheduling.as_ref().filter(|_| self.temporary)?;
        let reported: u32 = self
            .workloads()
            .iter()
            .map(|impact| {
                let tied = impact.data.get(&DataFate::Waits).copied().unwrap_or(0);
                tied + impact.pods_with(WorkloadResult::Unschedulable)
            })
            .sum();

        let subject = match rescheduling.pending.saturating_sub(reported) {
            0 => return None,
            1 => "1 pod is Pending until its server returns".to_owned(),
            pods => format!("{pods} pods are Pending until their server returns"),
        };
        Some(subject + rescheduling.capacity_bound())
    }

    /// Describes the evicted pods that fit on no node, other than those that wait for their server.
    pub fn unschedulable(&self) -> Option<String> {
        let rescheduling = self.rescheduling.as_ref()?;
        let pending = if self.temporary {
            let workloads = self.workloads().iter();
            workloads
                .map(|impact| impact.pods_with(WorkloadResult::Unschedulable))
                .sum()
        } else {
            rescheduling.pending
        };
        if pending == 0 {
            return None;
        }

        let is_exact = rescheduling
            .workloads
            .iter()
            .all(|impact| impact.uncertain == 0);
        let prefix = if is_exact { "" } else { "at least " };
        let verb = if pending == 1 { "becomes" } else { "become" };
        Some(format!(
            "{prefix}{} {verb} unschedulable{}",
            count(pending as usize, "pod"),
            rescheduling.capacity_bound()
        ))
    }

    /// Describes the loss of N-1 headroom, unless unschedulable pods already imply it.
    pub fn lost_headroom(&self) -> Option<String> {
        let Rescheduling {
            before,
            after,
            pending,
            ..
        } = *self.rescheduling.as_ref()?;
        if pending > 0 || !before.survives_largest() || after.survives_largest() {
            return None;
        }

        let shortfall = if after.largest == after.allocatable {
            "no other worker is schedulable".to_owned()
        } else {
            format!("{} short", size(after.short_without_largest()))
        };
        Some(format!("no headroom for a worker failure: {shortfall}"))
    }

    /// Returns the most serious reason for typed confirmation. The preview lists every loss.
    pub(crate) fn confirmation_reason(&self) -> Option<String> {
        let losses = self.by_loss();
        if losses.contains_key(&Loss::Data(DataFate::StartsWithout)) {
            return Some("pods will run without their data".to_owned());
        }
        if losses
            .keys()
            .any(|loss| loss.result() != WorkloadResult::Waits)
        {
            return Some("the loss of pods or data is permanent".to_owned());
        }

        let ended = self.workloads_where(WorkloadResult::ends_pods);
        if !ended.is_empty() {
            return Some(format!("pods of {} will not be replaced", list(&ended, 2)));
        }

        let unschedulable = self.unschedulable_workloads();
        if !unschedulable.is_empty() {
            return Some(format!(
                "pods of {} will be unavailable",
                list(&unschedulable, 2)
            ));
        }

        // A wait that ends when its server returns is no loss.
        if !self.temporary && self.pending_pods() > 0 {
            return Some("some pods will be unavailable".to_owned());
        }
        None
    }
}

/// Describes what could not be determined about the pods on `drained`.
pub(crate) fn unknown(
    context: &PlanContext<'_>,
    pool: &Pool,
    drained: &[ServerName],
) -> Vec<String> {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return vec!["impact on pods: the cluster has not been observed".to_owned()];
    };

    let mut uninspected = Vec::new();
    let mut uninspected_pods = 0;
    for name in drained {
        let Some(node) = cluster.nodes.get(name.as_str()) else {
            continue;
        };
        if node.evictable.is_none() {
            uninspected.push(name);
            uninspected_pods += node.pods;
        }
    }

    let mut lines = Vec::new();
    if !uninspected.is_empty() {
        lines.push(format!(
            "impact on {} on {}: not inspected yet; pods with local data or no controller will not be evicted",
            count(uninspected_pods as usize, "pod"),
            list(uninspected, 3)
        ));
    }
    if cluster.budgets.is_none() {
        lines.push("cannot list PodDisruptionBudgets; one may block the drain".to_owned());
    }
    if !cluster.volumes_known {
        lines.push(
            "cannot list PersistentVolumes; pods with a local volume will not be evicted"
                .to_owned(),
        );
    }
    if cluster.owners_unknown {
        lines.push(
            "cannot list ReplicaSets or Jobs; their pods with local data may block the drain"
                .to_owned(),
        );
    }
    if cluster.services_unknown {
        lines.push("cannot list Services or webhooks; one may lose its last endpoint".to_owned());
    }
    lines.extend(omitted(cluster));
    lines
}

/// Describes the objects that exceed a limit of the watch.
fn omitted(cluster: &ClusterStatus) -> Option<String> {
    let omissions = list(&cluster.omissions, 3);
    (!omissions.is_empty()).then(|| format!("some objects are not included: {omissions}"))
}

/// Lists up to `limit` pods, as in `cache/redis-0 (s08), build/runner-2 (s11) +4 more`.
fn names(pods: &[&AffectedPod], limit: usize) -> String {
    let named: Vec<String> = pods
        .iter()
        .take(limit)
        .map(|affected| format!("{} ({})", affected.pod.name, affected.server))
        .collect();
    let more = match pods.len().saturating_sub(limit) {
        0 => String::new(),
        n => format!(" +{n} more"),
    };
    format!("{}{more}", named.join(", "))
}

/// Formats as `6.5 cores, 22 GiB`, omitting a zero part. Cores above one are rounded down to tenths.
fn size(requests: Resources) -> String {
    let whole = requests.millicores / 1000;
    let part = requests.millicores % 1000;
    let cpus = match (whole, part / 100) {
        (0, _) => format!("0.{part:03}").trim_end_matches('0').to_owned(),
        (_, 0) => whole.to_string(),
        (_, tenths) => format!("{whole}.{tenths}"),
    };
    let cpus = format!(
        "{cpus} core{}",
        if requests.millicores == 1000 { "" } else { "s" }
    );

    let mib = requests.memory.0.div_ceil(1 << 20);
    let memory = if mib < 1024 {
        format!("{mib} MiB")
    } else {
        requests.memory.to_string()
    };

    match (requests.millicores, mib) {
        (0, 0) => "nothing".to_owned(),
        (0, _) => memory,
        (_, 0) => cpus,
        _ => format!("{cpus}, {memory}"),
    }
}
