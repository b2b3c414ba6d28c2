//! Predicts the impact of a drain on pods: data loss, blocked evictions and rescheduling.
//!
//! Anything that could not be inspected is reported as unknown, never as safe.

pub mod room;
mod words;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::room::{PoolLoad, Rescheduling};
use super::PlanContext;
use crate::fleet::{
    Capacity, Pool, ServerName,
    pods::{EvictablePods, NamedPod},
};

/// Accepts the loss of any workload. Used when the pool is destroyed.
pub(super) const ANY_WORKLOAD: &str = "*";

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
}

/// A pod on a drained node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedPod {
    pub server: ServerName,
    pub pod: NamedPod,
}

impl PodImpact {
    /// Assesses draining `drained`, of which `lost` are force-removed, after workers with the
    /// `joining` capacities have been added.
    pub(super) fn of(
        context: &PlanContext<'_>,
        pool: &Pool,
        drained: &[ServerName],
        lost: &[ServerName],
        joining: &[Capacity],
    ) -> Self {
        let nodes = context.observed.pools.get(&pool.name).map(|cluster| &cluster.nodes);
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
            if_blocked: String::new(),
            temporary: false,
            rescheduling: room::simulate(context, pool, drained, joining),
        }
    }

    /// Returns the pods that lose data or will not be recreated.
    pub fn losing(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected.iter().filter(|it| it.pod.loses_data())
    }

    /// Returns the pods whose eviction a budget currently forbids.
    pub fn protected(&self) -> impl Iterator<Item = &AffectedPod> {
        self.affected.iter().filter(|it| !it.pod.blocked_by.is_empty())
    }

    /// Lists, separated by spaces, the workloads whose loss the preview shows. The drain script
    /// refuses to lose any other.
        pub fn accepted_losses(&self) -> String {
        let workloads: BTreeSet<String> = self.losing().map(|it| it.pod.workload_key()).collect();
        workloads.into_iter().collect::<Vec<_>>().join(" ")
    }

    /// Input for the plan ID. Uses workloads instead of pod names, which change over time.
    pub(super) fn fingerprint(&self) -> serde_json::Value {
        let protected: BTreeSet<_> = self
            .protected()
            .map(|it| (it.pod.workload_key(), &it.pod.blocked_by))
            .collect();
        let pending = self.rescheduling.as_ref().map(|rescheduling| rescheduling.pending > 0);
        serde_json::json!([self.accepted_losses(), protected, pending])
    }

    /// Appends a description of every way in which this is worse than `old`.
    pub(super) fn regressions(&self, old: &Self, found: &mut Vec<String>) {
        let loss_key = |it: &AffectedPod| (it.pod.workload_key(), it.pod.local_data);
        let confirmed: BTreeSet<_> = old.losing().map(loss_key).collect();
        let new = self.only(self.losing().filter(|it| !confirmed.contains(&loss_key(it))));
        let lost = new.lost(usize::MAX).into_iter();
        found.extend(lost.map(|text| format!("would be lost: {text}")));
        let budget_key = |it: &AffectedPod| (it.pod.workload_key(), it.pod.blocked_by.clone());
        let confirmed: BTreeSet<_> = old.protected().map(budget_key).collect();
        let new = self.only(self.protected().filter(|it| !confirmed.contains(&budget_key(it))));
        let blocked = new.blocked(usize::MAX).into_iter();
        found.extend(blocked.map(|text| format!("would hold it up: {text}")));
        let pending = |it: &Self| it.rescheduling.as_ref().map_or(0, |rescheduling| rescheduling.pending);
        if pending(self) > pending(old) {
            let moves = self.moves().unwrap_or_default();
            found.push(format!("would be without room: {moves}"));
        }
    }

    fn only<'a>(&self, affected: impl Iterator<Item = &'a AffectedPod>) -> Self {
        Self {
            affected: affected.cloned().collect(),
            temporary: self.temporary,
            ..Self::default()
        }
    }
}

/// Describes what could not be determined about the pods on `drained`.
pub(super) fn unknown(context: &PlanContext<'_>, pool: &Pool, drained: &[ServerName]) -> Vec<String> {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return Vec::new();
    };
    let node = |name: &&ServerName| cluster.nodes.get(name.as_str());
    let uninspected = |name: &&ServerName| node(name).is_some_and(|node| node.evictable.is_none());
    let uninspected: Vec<&ServerName> = drained.iter().filter(uninspected).collect();
    let pods: u32 = uninspected.iter().filter_map(node).map(|node| node.pods).sum();
    let pods = (!uninspected.is_empty()).then(|| {
        let (lose, find) = match pods {
            1 => ("loses", "it finds"),
            _ => ("lose", "they find"),
        };
        format!(
            "what the {} on {} {lose}, and whether {find} room: the captain has not looked at them one by one; a pod with local data, or that nothing brings back, is not evicted",
            super::words::count(pods as usize, "pod"),
            super::words::list(uninspected, 3)
        )
    });
    let budgets = cluster.budgets.is_none().then(|| {
        "whether a disruption budget holds a drain up: the list of budgets cannot be read"
            .to_owned()
    });
    let volumes = (!cluster.volumes_known).then(|| {
        "whether pods have a PersistentVolume that only their server has: the list of volumes cannot be read; such a pod is not evicted"
            .to_owned()
    });
    let leaving = drained.iter().filter_map(|name| node(&name));
    let leaving = leaving.filter_map(|node| node.evictable.as_deref());
    let jobs: BTreeSet<&String> = leaving.flat_map(|it| &it.jobs).collect();
    let jobs = (!jobs.is_empty()).then(|| {
        format!(
            "whether Jobs bear that their pods end and begin anew, which counts as a failure: {} are among them",
            jobs.into_iter().take(EvictablePods::MAX_JOBS).map(String::as_str).collect::<Vec<_>>().join(", ")
        )
    });
    let known = [pods, budgets, volumes, jobs];
    known.into_iter().flatten().collect()
}
