//! `pool resize`: adds and removes workers, by capacity or by name.
//!
//! Workers are removed only if the request names them or lowers a total. Control planes have their own
//! operation.
//!
//! A pool has two sizes. Its *capacity* is the total of its workers, and its *desired* capacity is
//! what the operator asked for. They usually differ, because only whole servers can be added.
//!
//! A resize is planned in stages, each with its own module:
//!
//! 1. `totals` turns relative and omitted sizes into absolute ones.
//! 2. `selection` selects the workers that the pool will have, and `decrease` checks that a shrink
//!    removes about as much as was asked.
//! 3. `resolution` derives the joining and leaving servers, the pool's record and the steps.
//!    `stored_size` decides which size that record gets.
//! 4. `keep_until` adds the schedule that keeps automation from reversing the change.
//! 5. `preview` explains the result.
//!
//! `alternative` looks for a smaller shrink if pods may not fit, and for another worker to remove
//! after a run that could not drain one.

mod alternative;
mod decrease;
mod keep_until;
mod preview;
mod resolution;
mod selection;
mod stored_size;
mod totals;

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Pool, PoolName, ServerName, SizeChange,
    cluster::scheduling::is_default,
    error::Diagnostic,
    pool::{fit::Fit, labels::LabelSelector, target::ResizeCause},
};
use serde::{Deserialize, Serialize};

pub(super) use self::preview::autoscale_caution;
use self::{
    resolution::Resolution,
    selection::{Selection, Selector},
};
use super::{Draft, Operation, Plan, Request};
use crate::plan::{
    IfBlocked, PlanContext, PlanError,
    checks::removal,
    command::CommandLine,
    config::repos::{self, ResolvedRepos},
    pods::{PodCapacity, PodImpact, risk},
};

/// Resizes a pool by absolute or relative capacity, by named servers, or both.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resize {
    pub pool: PoolName,
    /// Logical CPUs.
    pub cores: Option<SizeChange<u32>>,
    /// [Installed](Capacity::installed) memory.
    pub memory: Option<SizeChange<Bytes>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<SizeChange<u32>>,
    /// The pods that must fit, instead of the totals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fit: Option<Fit>,
    pub add: BTreeSet<ServerName>,
    pub remove: BTreeSet<ServerName>,
    /// Limits the servers that are selected automatically. Unlike the pool's selector, it is not kept.
    #[serde(default, skip_serializing_if = "LabelSelector::is_empty")]
    pub only: LabelSelector,
    /// Allow an absolute size that removes workers.
    pub shrink: bool,
    /// Accept up to 5% less capacity than requested.
    pub accept_less: bool,
    pub if_blocked: IfBlocked,
    /// Keeps automation from reversing the change before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_until: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: ResizeCause,
}

impl Resize {
    /// Returns a request that changes nothing.
    pub fn unchanged(pool: PoolName) -> Self {
        Self {
            pool,
            cores: None,
            memory: None,
            gpus: None,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
            shrink: false,
            only: LabelSelector::default(),
            accept_less: false,
            if_blocked: IfBlocked::Revert,
            fit: None,
            keep_until: None,
            cause: ResizeCause::Operator,
        }
    }

    /// Returns whether the request gives a total that needs [`Self::shrink`] to remove workers.
    pub fn lowers_a_total(&self, pool: &Pool) -> bool {
        totals::ResizeTotals::of(pool, self)
            .is_some_and(|totals| !totals.implicit_shrinks.is_empty())
    }

    const fn is_relative_growth(&self) -> bool {
        matches!(self.cores, Some(SizeChange::More(_)))
            || matches!(self.memory, Some(SizeChange::More(_)))
            || matches!(self.gpus, Some(SizeChange::More(_)))
    }

    /// Returns the sizes that are given as `-N`. The other resources are zero.
    fn relative_decrease(&self) -> Capacity {
        let mut decrease = Capacity::default();
        if let Some(SizeChange::Less(cores)) = self.cores {
            decrease.cores = cores;
        }
        if let Some(SizeChange::Less(memory)) = self.memory {
            decrease.memory = memory;
        }
        if let Some(SizeChange::Less(gpus)) = self.gpus {
            decrease.gpus = gpus;
        }
        decrease
    }
}

impl Operation for Resize {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        if stored_size::is_restated(context.pool(&self.pool)?, self) {
            let mut draft = resize(context, &Self::unchanged(self.pool.clone()), None)?;
            draft.request = self.clone().into();
            draft.summary.cautions.push(format!(
                "this is already the size to which {} returns after its schedules; to change it now, use `+N` or `-N`",
                self.pool
            ));
            return Ok(draft);
        }

        resize(context, self, None)
    }

    fn command(&self) -> CommandLine {
        let cores = self
            .cores
            .map(|change| format_change(change, |n| n.to_string()));
        let if_blocked = match self.if_blocked {
            IfBlocked::Wait => Some("wait"),
            IfBlocked::Revert => None,
            IfBlocked::Suggest => Some("suggest"),
        };

        CommandLine::new("pool resize", &self.pool)
            .option("cores", cores)
            .option(
                "memory",
                self.memory
                    .map(|change| format_change(change, Bytes::exact)),
            )
            .option(
                "gpus",
                self.gpus
                    .map(|change| format_change(change, |n| n.to_string())),
            )
            .fit(self.fit)
            .option("add", &self.add)
            .option("remove", &self.remove)
            .selector("only", &self.only)
            .flag("shrink", self.shrink)
            .flag("accept-less", self.accept_less)
            .option("if-blocked", if_blocked)
            .option("keep-until", self.keep_until)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn suggest_alternative(
        &self,
        context: &PlanContext<'_>,
        original: &Plan,
        retained: &BTreeSet<ServerName>,
    ) -> Option<Diagnostic> {
        Some(alternative::suggest(context, self, original, retained))
    }
}

/// Formats a size as the command line takes it: `8`, `+8` or `-8`.
fn format_change<T>(change: SizeChange<T>, text: fn(T) -> String) -> String {
    match change {
        SizeChange::To(n) => text(n),
        SizeChange::More(n) => format!("+{}", text(n)),
        SizeChange::Less(n) => format!("-{}", text(n)),
    }
}

/// Plans the resize. If the workers that leave were `previewed`, no others do.
pub(super) fn resize(
    context: &PlanContext<'_>,
    request: &Resize,
    previewed: Option<&BTreeSet<ServerName>>,
) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    let pod_capacity = PodCapacity::of(context, pool, context.cluster(pool)?);
    let survey = selection::survey(context, pool, request);
    selection::check_names(context, pool, request, &survey)?;

    let costs = selection::removal_costs(context, pool, request);
    let selector = Selector {
        context,
        pool,
        request,
        survey: &survey,
        pod_capacity: &pod_capacity,
        costs: &costs,
        previewed,
    };
    let Selection {
        mut resolution,
        reason,
        near_match,
        risk: joint_risk,
        mismatch,
    } = selector.select_checked()?;
    resolution.cause = stored_size::cause(context, &resolution, &pod_capacity);

    let next = resolution.pool_during_run(context, &survey)?;
    let repos = ResolvedRepos::of(&pool.repos, &repos::parse_version(&next.version)?)?;
    let lost = resolution.lost(context);
    let pods = pod_impact(&selector, &resolution, &lost, joint_risk.as_ref());

    let mut steps = resolution.steps(context, &next, &repos, &lost, &pods);
    let schedule_effect = keep_until::add_schedule(context, &resolution, &mut steps)?;

    let stored_desired = next.desired;
    let mut draft = Draft::for_pool(Request::Resize(request.clone()), next, steps);
    draft.policy.if_blocked = request.if_blocked;
    draft.policy.has_alternatives = true;
    draft.policy.awaits_cni = context.observed.awaits_cni(pool);

    let target = resolution.target_capacity(stored_desired.minimum());
    preview::record_member_changes(&mut draft, &resolution, reason);
    draft.baseline(context, pool);

    let summary = &mut draft.summary;
    summary.title = preview::title(pool, &resolution.incoming, &resolution.outgoing);
    summary.after = resolution.capacity_after();
    summary.desired = target;
    summary.near_match = near_match;
    summary.pods = pods;
    summary.cautions.extend(mismatch);
    if request.memory.is_some() {
        summary.note_usable_memory(resolution.installed_after());
    }
    summary.effects.extend(schedule_effect);
    preview::note_allocatable(summary, &resolution, &pod_capacity);
    preview::note_automation(summary, context, &resolution);
    let selector_caution = request
        .only
        .caution(context.fleet, context.observed, &request.add);
    summary.cautions.extend(selector_caution);
    draft.note_survey(&survey);
    preview::note_desired_change(&mut draft.summary, &resolution, stored_desired);

    if !resolution.incoming.is_empty() {
        draft.note_repos(context, &repos);
        draft.allow_node_networks(context);
        draft.note_smoke_test();
        draft.note_reservations();
    }

    if resolution.outgoing.is_empty() {
        draft.summary.cannot_shrink = preview::explain_no_shrink(&resolution);
    } else {
        removal::summarize(&mut draft, context, pool, request.if_blocked, &lost);
    }
    preview::note_kept_replicas(&mut draft.summary, context, &resolution);
    Ok(draft)
}

/// Predicts what becomes of the evicted pods, and looks for a safer size or worker if they are at risk.
fn pod_impact(
    selector: &Selector<'_, '_>,
    resolution: &Resolution<'_>,
    lost: &[ServerName],
    joint_risk: Option<&risk::JointRisk>,
) -> PodImpact {
    let Selector { context, pool, .. } = *selector;
    let mut pods = PodImpact::of(
        context,
        pool,
        &resolution.outgoing,
        lost,
        &resolution.joining(),
    );
    if let Some(risk) = joint_risk {
        pods.certain_size = alternative::certain_size(selector, resolution, risk);
    }

    // If removing one worker puts pods at risk, the preview offers a safer one.
    let is_uncertain = pods.workloads().iter().any(|impact| impact.uncertain > 0);
    let is_harmful = pods.confirmation_reason().is_some() || pods.vetoed().next().is_some();
    if let Some(server) = resolution.single_removal()
        && context.simulates_drains
        && (is_uncertain || is_harmful || context.holds_replicas(server))
    {
        pods.safer_removal = risk::safer_removal(context, pool, server);
    }
    pods
}
