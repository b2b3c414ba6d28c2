//! Predicts the impact of a drain on pods: data loss, blocked evictions and rescheduling.
//!
//! Anything that could not be inspected is reported as unknown, never as safe.

mod capacity;
mod load;
mod new_node;
mod pending;
mod rescheduling;
pub mod risk;
mod scaling;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    Capacity, Pool, ServerName,
    cluster::pods::{EvictablePods, NamedPod, Resources},
};
use serde::{Deserialize, Serialize};

pub use self::{
    capacity::PodCapacity,
    new_node::allocatable,
    scaling::{
        Eviction, awaits_gpus, has_local_volumes, node_utilization, scale_down_blocker, scale_up,
    },
};
pub use self::{
    capacity::{Allocatable, FitCount},
    load::PoolLoad,
    pending::PendingCauses,
    rescheduling::Rescheduling,
    workload::{ActualPods, WorkloadImpact, WorkloadResult},
};
use super::{
    PlanContext,
    format::{count, list},
};
use crate::plan::scheduler::NodeFate;

/// Accepts the loss of any workload. Used when the pool is destroyed.
pub(crate) const ANY_WORKLOAD: &str = "*";

/// The impact on the pods of drained nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodImpact {
    /// Pods that lose data or are protected by a PodDisruptionBudget.
    pub affected: Vec<AffectedPod>,
    /// Describes what happens if a budget blocks the drain.
    pub if_blocked: String,
    /// The nodes stay in the pool, so their local volumes become available again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
    /// `None` if pod requests are unknown or the pool is destroyed.
    pub rescheduling: Option<Rescheduling>,
    /// A worker that could be removed instead, without harming any pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safer_removal: Option<ServerName>,
}

/// A pod on a drained node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedPod {
    pub server: ServerName,
    pub pod: NamedPod,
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
        Self::losses(context, pool, drained, lost).with_rescheduling(
            context,
            pool,
            &[drained.to_vec()],
            NodeFate::Deleted,
            joining,
        )
    }

    /// Assesses the sudden failure of the `failed` nodes.
    pub fn failure(context: &PlanContext<'_>, pool: &Pool, failed: &[ServerName]) -> Self {
        let impact = Self::losses(context, pool, failed, failed);
        impact.with_rescheduling(context, pool, &[failed.to_vec()], NodeFate::Failed, &[])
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
        impact.with_rescheduling(context, pool, batches, NodeFate::Cordoned, joining)
    }

    fn with_rescheduling(
        mut self,
        context: &PlanContext<'_>,
        pool: &Pool,
        batches: &[Vec<ServerName>],
        fate: NodeFate,
        joining: &[(&ServerName, Capacity)],
    ) -> Self {
        let joining: Vec<_> = joining
            .iter()
            .map(|it| new_node::new_node(context, pool, *it))
            .collect();
        self.rescheduling = context
            .observed
            .pools
            .get(&pool.name)
            .filter(|_| context.simulates_drains)
            .and_then(|status| Rescheduling::simulate(status, pool, batches, fate, &joining))
            .map(|it| it.with_affected(&self.affected, fate));
        self
    }

    /// Assesses only data loss and blocked evictions.
    pub(crate) fn losses(
        context: &PlanContext<'_>,
        pool: &Pool,
        drained: &[ServerName],
        lost: &[ServerName],
    ) -> Self {
        let nodes = context
            .observed
            .pools
            .get(&pool.name)
            .map(|cluster| &cluster.nodes);
        let on = |server: &ServerName| {
            let node = nodes.and_then(|nodes| nodes.get(server.as_str()));
            let leaving = node.and_then(|node| node.evictable.as_ref());
            let affected = leaving.map_or(&[][..], |leaving| &leaving.named[..]);
            // Force removal does not use the eviction API, so budgets do not apply.
            let evicted = !lost.contains(server);
            let pods = affected.iter().cloned().map(move |mut pod| {
                pod.blocked_by.retain(|_| evicted);
                pod
            });
            let on_server = |pod| AffectedPod {
                server: server.clone(),
                pod,
            };
            let pods = pods.filter(|pod| pod.loses_data() || !pod.blocked_by.is_empty());
            pods.map(on_server).collect::<Vec<_>>()
        };
        Self {
            affected: drained.iter().flat_map(on).collect(),
            ..Self::default()
        }
    }

    /// Returns the workloads with evicted pods, worst first. Empty if they are unknown.
    pub fn workloads(&self) -> &[WorkloadImpact] {
        self.rescheduling.as_ref().map_or(&[], |it| &it.workloads)
    }

    fn unschedulable_workloads(&self) -> BTreeSet<String> {
        let workloads = self.workloads().iter().filter(|it| it.unschedulable > 0);
        workloads.map(|it| it.workload.to_string()).collect()
    }

    /// Returns the pods that lose data or will not be recreated.
    pub fn losing(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected.iter().filter(|it| it.pod.loses_data())
    }

    /// Returns the pods whose eviction a budget currently forbids.
    pub fn protected(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected
            .iter()
            .filter(|it| !it.pod.blocked_by.is_empty())
    }

    /// Lists, separated by spaces, the workloads whose loss the preview shows. The drain script
    /// refuses to lose any other.
    pub fn accepted_losses(&self) -> String {
        let workloads: BTreeSet<String> = self.losing().map(|it| it.pod.workload_key()).collect();
        workloads.into_iter().collect::<Vec<_>>().join(" ")
    }

    /// Input for the plan ID. Uses workloads instead of pod names, which change over time.
    pub(crate) fn fingerprint(&self) -> serde_json::Value {
        let protected: BTreeSet<_> = self
            .protected()
            .map(|it| (it.pod.workload_key(), &it.pod.blocked_by))
            .collect();
        let pending = self
            .rescheduling
            .as_ref()
            .map(|it| (it.pending > 0, self.unschedulable_workloads()));
        let loss_kinds = self.by_loss().map(|pods| !pods.is_empty());
        serde_json::json!([self.accepted_losses(), loss_kinds, protected, pending])
    }

    /// Appends a description of every way in which this is worse than `old`.
    pub fn regressions(&self, old: &Self, found: &mut Vec<String>) {
        let loss_key = |it: &AffectedPod| (it.pod.workload_key(), it.pod.local_data);
        let confirmed: BTreeSet<_> = old.losing().map(loss_key).collect();
        let new = self.only(
            self.losing()
                .filter(|it| !confirmed.contains(&loss_key(it))),
        );
        let lost = new.lost(usize::MAX).into_iter();
        found.extend(lost.map(|text| format!("would be lost: {text}")));
        let budget_key = |it: &AffectedPod| (it.pod.workload_key(), it.pod.blocked_by.clone());
        let confirmed: BTreeSet<_> = old.protected().map(budget_key).collect();
        let new = self.only(
            self.protected()
                .filter(|it| !confirmed.contains(&budget_key(it))),
        );
        let blocked = new.blocked(usize::MAX).into_iter();
        found.extend(blocked.map(|text| format!("would block the run: {text}")));
        let pending = |it: &Self| {
            it.rescheduling
                .as_ref()
                .map_or(0, |rescheduling| rescheduling.pending)
        };
        let new = &self.unschedulable_workloads() - &old.unschedulable_workloads();
        if !new.is_empty() {
            found.push(format!("would be unschedulable: {}", list(&new, 3)));
        } else if pending(self) > pending(old) {
            let moves = self.unschedulable().unwrap_or_default();
            found.push(format!("would not fit: {moves}"));
        }
    }

    fn only<'a>(&self, affected: impl Iterator<Item = &'a AffectedPod>) -> Self {
        Self {
            affected: affected.cloned().collect(),
            temporary: self.temporary,
            ..Self::default()
        }
    }

    /// Describes permanent losses, naming at most `limit` pods of each kind.
    pub fn lost(&self, limit: usize) -> Vec<String> {
        let [volumes_lost, data_lost, unmanaged] = self.by_loss();
        let (idle, volumes_lost): (Vec<_>, Vec<_>) = volumes_lost
            .into_iter()
            .partition(|it| it.pod.is_unused_volume());
        let pods = |all: &[&AffectedPod]| count(all.len(), "pod");
        let mut lines = Vec::new();
        if !volumes_lost.is_empty() {
            let (pods, names) = (pods(&volumes_lost), names(&volumes_lost, limit));
            lines.push(if self.temporary {
                format!(
                    "availability of {pods} with local PersistentVolumes, until the server returns: {names}"
                )
            } else {
                format!("PersistentVolumes of {pods}, which cannot start without them: {names}")
            });
        }
        if !idle.is_empty() && !self.temporary {
            let volumes = count(idle.len(), "unused PersistentVolume");
            let names = names(&idle, limit);
            lines.push(format!("{volumes}: {names}"));
        }
        if !data_lost.is_empty() {
            let names = names(&data_lost, limit);
            lines.push(format!("local data of {}: {names}", pods(&data_lost)));
        }
        if !unmanaged.is_empty() {
            let names = names(&unmanaged, limit);
            lines.push(format!(
                "{} without a controller: {names}",
                pods(&unmanaged)
            ));
        }
        lines
    }

    /// Groups pods into those that lose a local PersistentVolume, lose other local data, or have no
    /// controller.
    ///
    /// A pod whose volume is lost permanently appears only in the first group.
    fn by_loss(&self) -> [Vec<&AffectedPod>; 3] {
        let owned = |it: &&AffectedPod| it.pod.owner.is_some();
        let volumes_lost = |it: &&AffectedPod| {
            let waits = self.temporary && it.pod.is_unused_volume();
            it.pod.local_volume && (owned(it) || !self.temporary) && !waits
        };
        let other = |it: &&AffectedPod| !it.pod.local_volume || self.temporary;
        let others = || self.losing().filter(other);
        [
            self.losing().filter(volumes_lost).collect(),
            others()
                .filter(|it| owned(it) && it.pod.local_data)
                .collect(),
            others().filter(|it| !owned(it)).collect(),
        ]
    }

    /// Describes blocked evictions, naming at most `limit` pods per budget.
    pub fn blocked(&self, limit: usize) -> Vec<String> {
        let mut by_budget: BTreeMap<&[String], Vec<&AffectedPod>> = BTreeMap::new();
        for it in self.protected() {
            by_budget.entry(&it.pod.blocked_by).or_default().push(it);
        }
        let line = |(budgets, pods): (&[String], Vec<&AffectedPod>)| {
            let names = names(&pods, limit);
            match budgets {
                [budget] if pods.iter().all(|it| it.pod.unhealthy) => format!(
                    "{names}: PodDisruptionBudget {budget} allows no disruptions; the pods are unhealthy, so waiting will not help"
                ),
                [budget] => format!("{names}: PodDisruptionBudget {budget} allows no disruptions"),
                more => format!(
                    "{names}: cannot be evicted with multiple PodDisruptionBudgets ({})",
                    more.join(", ")
                ),
            }
        };
        let mut lines: Vec<String> = by_budget.into_iter().map(line).collect();
        if !lines.is_empty() && !self.if_blocked.is_empty() {
            lines.push(self.if_blocked.clone());
        }
        lines
    }

    /// Describes the evicted pods that fit on no node, if there are any.
    pub fn unschedulable(&self) -> Option<String> {
        let found = self.rescheduling.as_ref().filter(|it| it.pending > 0)?;
        let is_exact = found.workloads.iter().all(|it| it.uncertain == 0);
        let prefix = if is_exact { "" } else { "at least " };
        let verb = if found.pending == 1 {
            "becomes"
        } else {
            "become"
        };
        Some(format!(
            "{prefix}{} {verb} unschedulable{}",
            count(found.pending as usize, "pod"),
            found.capacity_bound()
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
        let [volumes, data, unmanaged] = self.by_loss().map(|pods| !pods.is_empty());
        let unschedulable = self.unschedulable_workloads();
        if volumes && !self.temporary || data || unmanaged {
            Some("the loss of pods or data is permanent".to_owned())
        } else if unschedulable.is_empty() {
            (volumes || self.unschedulable().is_some())
                .then(|| "some pods will be unavailable".to_owned())
        } else {
            Some(format!(
                "pods of {} will be unavailable",
                list(&unschedulable, 2)
            ))
        }
    }
}

/// Describes what could not be determined about the pods on `drained`.
pub(crate) fn unknown(
    context: &PlanContext<'_>,
    pool: &Pool,
    drained: &[ServerName],
) -> Vec<String> {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return Vec::new();
    };
    let node = |name: &&ServerName| cluster.nodes.get(name.as_str());
    let uninspected = |name: &&ServerName| node(name).is_some_and(|node| node.evictable.is_none());
    let uninspected: Vec<&ServerName> = drained.iter().filter(uninspected).collect();
    let pods: u32 = uninspected
        .iter()
        .filter_map(node)
        .map(|node| node.pods)
        .sum();
    let pods = (!uninspected.is_empty()).then(|| {
        format!(
            "impact on {} on {}: not inspected yet; pods with local data or no controller will not be evicted",
            super::format::count(pods as usize, "pod"),
            super::format::list(uninspected, 3)
        )
    });
    let budgets = cluster
        .budgets
        .is_none()
        .then(|| "cannot list PodDisruptionBudgets; one may block the drain".to_owned());
    let volumes = (!cluster.volumes_known).then(|| {
        "cannot list PersistentVolumes; pods with a local volume will not be evicted".to_owned()
    });
    let leaving = drained.iter().filter_map(|name| node(&name));
    let leaving = leaving.filter_map(|node| node.evictable.as_deref());
    let jobs: BTreeSet<&String> = leaving.flat_map(|it| &it.jobs).collect();
    let jobs = (!jobs.is_empty()).then(|| {
        format!(
            "evictions count towards the backoff limit of Jobs, including {}",
            jobs.into_iter()
                .take(EvictablePods::MAX_JOBS)
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(", ")
        )
    });
    let known = [pods, budgets, volumes, jobs];
    known.into_iter().flatten().collect()
}

/// `cache/redis-0 (s08), build/runner-2 (s11) +4 more`.
fn names(pods: &[&AffectedPod], limit: usize) -> String {
    let named = pods.iter().take(limit);
    let named: Vec<String> = named
        .map(|it| format!("{} ({})", it.pod.name, it.server))
        .collect();
    let more = match pods.len().saturating_sub(limit) {
        0 => String::new(),
        n => format!(" +{n} more"),
    };
    format!("{}{more}", named.join(", "))
}

/// Formats as `6.5 cores, 22 GiB`, omitting a zero part. Cores above one are rounded down to tenths.
fn size(requests: Resources) -> String {
    let (whole, part) = (requests.millicores / 1000, requests.millicores % 1000);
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
