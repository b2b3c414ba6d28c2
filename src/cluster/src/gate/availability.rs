//! Which workloads have lost available pods during a run. Everything here is a pure function.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::{
    scheduling::Workload,
    unavailable_workload::{GateFinding, Replicas, UnavailableWorkload},
};

use super::state::AvailablePods;
use crate::{
    cause::{Cause, CauseKind},
    objects::Budget,
};

const BUDGET_KIND: &str = "PodDisruptionBudget";

/// A workload with fewer available pods than it needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    pub workload: Workload,
    pub available: u32,
    /// The most that it had at any gate. That is capped at what it wants now, less the pods whose loss
    /// the preview predicted.
    pub needed: u32,
    /// What it had at the previous gate, and at most `needed`.
    pub at_previous_gate: u32,
    pub cause: Cause,
    /// It is a pod or a Job that a shutdown has stopped.
    pub follows_shutdown: bool,
}

impl Shortfall {
    /// Returns `shop/Deployment/page (1 of 2 pods available; REASON)`.
    pub fn describe(&self, needed: u32) -> String {
        let separator = if self.cause.reason.is_empty() {
            ""
        } else {
            "; "
        };
        format!(
            "{} ({} of {needed} pods available{separator}{})",
            self.workload.key(),
            self.available,
            self.cause.reason
        )
    }

    pub fn finding(&self) -> GateFinding {
        GateFinding::Workload(UnavailableWorkload {
            workload: self.workload.key(),
            available: self.available,
            needed: self.needed,
            failing: self.cause.kind != CauseKind::Starting,
            reason: self.cause.reason.clone(),
        })
    }
}

/// Compares the workloads' current `counts` with what they had `before`. The causes are left empty.
pub fn shortfalls(
    counts: &BTreeMap<Workload, Replicas>,
    before: &BTreeMap<Workload, AvailablePods>,
    predicted_losses: &BTreeMap<Workload, u32>,
) -> Vec<Shortfall> {
    let shortfall = |(workload, replicas): (&Workload, &Replicas)| {
        let earlier = before.get(workload).copied();
        let earlier = if workload.is_job() {
            // A Job is counted only once it was evicted, and then wants the pods that it needs.
            AvailablePods {
                previous: earlier.map_or(replicas.wanted, |pods| pods.previous),
                most: replicas.wanted,
            }
        } else {
            earlier?
        };

        let predicted = predicted_losses.get(workload).copied().unwrap_or(0);
        let needed = earlier.most.min(replicas.wanted).saturating_sub(predicted);
        (replicas.available < needed).then(|| Shortfall {
            workload: workload.clone(),
            available: replicas.available,
            needed,
            at_previous_gate: earlier.previous.min(needed),
            cause: Cause::default(),
            follows_shutdown: false,
        })
    };
    let (budgets, mut found): (Vec<_>, Vec<_>) = counts
        .iter()
        .filter_map(shortfall)
        .partition(|shortfall| shortfall.workload.kind == BUDGET_KIND);

    // A budget counts the same pods as their controller, which has the prediction and the better explanation.
    let controllers = found
        .iter()
        .map(|shortfall| &shortfall.workload)
        .filter(|workload| !workload.is_job());
    let mut explained: BTreeSet<_> = controllers
        .chain(predicted_losses.keys())
        .map(|workload| workload.namespace.clone())
        .collect();
    for budget in budgets {
        if explained.insert(budget.workload.namespace.clone()) {
            found.push(budget);
        }
    }
    found
}

/// Returns whether a workload has no standard status, so that it is counted by its Ready pods. That
/// covers the controllers of operators.
pub fn is_counted_by_pods(workload: &Workload) -> bool {
    let has_status = matches!(
        workload.kind.as_str(),
        "Deployment" | "StatefulSet" | BUDGET_KIND
    );
    !has_status && !workload.is_job() && !workload.is_node_bound() && !workload.is_bare_pod()
}

/// Returns the healthy pods of an operator's budget.
///
/// Returns `None` for any other budget, because those often select pods that finish or are scaled down.
pub fn count_budget(budget: &Budget) -> Option<Replicas> {
    let kind = budget.owner.as_ref()?.kind.split('.').next()?;
    if kind.ends_with("Job") || kind.ends_with("Workflow") {
        return None;
    }

    Some(Replicas {
        wanted: budget.counts.total.max(budget.counts.required),
        available: budget.counts.ready,
    })
}
