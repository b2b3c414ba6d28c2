//! What an operator reviews before confirming a plan: risks first, and each fact once.

use std::{cmp::Ordering, collections::BTreeMap};

use pooldeck_model::{Bytes, Role, cluster::pods::Resources};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        MemberChange, Phase, Step, WarningKind,
        pods::{Allocatable, WorkloadImpact},
    },
};

use super::{Health, format, workloads::WorkloadTable};
use crate::run::{Estimate, StepTimings};

/// How many pods a risk names. Longer lists are complete in [`PlanReview::details`].
const NAMED_PODS: usize = 5;

/// A risk, or a check that passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub health: Health,
    pub text: String,
    /// The workloads concerned and their reasons, for views without the workload table.
    pub details: Vec<String>,
}

/// A figure before and after the run, such as `Memory`, `564`, `501 GiB`, `-63`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// At most 14 characters.
    pub label: &'static str,
    pub before: String,
    /// Includes the unit, if there is one.
    pub after: String,
    /// Signed, or empty if the figure does not change.
    pub delta: String,
}

impl Change {
    pub fn count(label: &'static str, before: usize, after: usize) -> Self {
        Self {
            label,
            before: before.to_string(),
            after: after.to_string(),
            delta: delta(&before, &after, &before.abs_diff(after).to_string()),
        }
    }

    pub fn memory(Bytes(before): Bytes, Bytes(after): Bytes) -> Self {
        const GIB: u64 = 1 << 30;
        // Rounded before subtracting, so that the three figures add up.
        let step = if before.max(after) < 10 * GIB { 1 } else { 10 };
        let [before, after] = [before, after]
            .map(|bytes| bytes.saturating_mul(10 / step).saturating_add(GIB / 2) / GIB * step);
        let gib = |tenths| format::amount(tenths, 10);
        Self {
            label: "Memory",
            before: gib(before),
            after: format!("{} GiB", gib(after)),
            delta: delta(&before, &after, &gib(before.abs_diff(after))),
        }
    }
}

fn delta<T: Ord>(before: &T, after: &T, amount: &str) -> String {
    match after.cmp(before) {
        Ordering::Less => format!("-{amount}"),
        Ordering::Equal => String::new(),
        Ordering::Greater => format!("+{amount}"),
    }
}

/// The preview of a plan. Its title, servers and confirmation are in the plan's summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanReview {
    /// Worst first: `Down` for losses and unschedulable pods, `Degraded` for disruptions, blockers
    /// and cautions, `Unknown` for what could not be assessed.
    pub risks: Vec<Finding>,
    /// Checks that passed on observed state, each of about 34 characters or less.
    pub checks: Vec<Finding>,
    /// What the run is meant to do, beyond its title. These are not risks.
    pub effects: Vec<String>,
    pub workloads: WorkloadTable,
    pub changes: Vec<Change>,
    /// CPU, then memory: requests in percent of allocatable, as `(before, after)`. A figure is
    /// `None` if no worker is schedulable.
    pub requested: Option<[(Option<u64>, Option<u64>); 2]>,
    /// The "after" figures hold only at the worst point of the run.
    pub temporary: bool,
    pub phases: Vec<Phase>,
    pub estimate: Option<Estimate>,
    /// At most two sentences on what a failure or cancellation reverts.
    pub rollback: Vec<String>,
    /// Background that is not needed to decide.
    pub details: Vec<String>,
    /// The review of the plan's next plan.
    pub next: Option<Box<Self>>,
}

impl PlanReview {
    pub fn new(plan: &Plan, timings: &StepTimings) -> Self {
        let summary = &plan.summary;
        let temporary = summary.pods.temporary && summary.before == summary.after;
        let sentences = |texts: &[String]| texts.iter().map(|it| sentence(plan, it)).collect();
        Self {
            risks: risks(plan),
            checks: checks(plan),
            effects: sentences(
                &[
                    summary.effects.clone(),
                    summary
                        .allocatable
                        .iter()
                        .flat_map(Allocatable::describe)
                        .collect(),
                ]
                .concat(),
            ),
            workloads: WorkloadTable::predicted(plan),
            changes: changes(plan, temporary),
            requested: requested(plan),
            temporary,
            phases: plan.phases(),
            estimate: timings.for_plan(plan),
            rollback: sentences(&summary.rollback),
            details: sentences(&details(plan)),
            next: plan
                .next
                .as_ref()
                .map(|next| Box::new(Self::new(next, timings))),
        }
    }

    /// Returns the plans that run after `plan`, whose review this is, each with its own review.
    pub fn following<'a>(&'a self, plan: &'a Plan) -> impl Iterator<Item = (&'a Plan, &'a Self)> {
        let next = |(plan, review): &(&'a Plan, &'a Self)| {
            plan.next.as_deref().zip(review.next.as_deref())
        };
        std::iter::successors(Some((plan, self)), next).skip(1)
    }
}

/// Capitalizes `text`, unless it starts with the name of a server, pod or program.
fn sentence(plan: &Plan, text: &str) -> String {
    const PROGRAMS: [&str; 6] = [
        "containerd",
        "etcd",
        "keepalived",
        "kube-proxy",
        "kubeadm",
        "pooldeck",
    ];
    let word = text.split([' ', ':', ',']).next().unwrap_or_default();
    let is_member = plan
        .pool
        .as_ref()
        .is_some_and(|pool| pool.members.contains_key(word));
    if is_member || word.contains('/') || PROGRAMS.contains(&word) {
        text.to_owned()
    } else {
        format::sentence(text)
    }
}

fn risks(plan: &Plan) -> Vec<Finding> {
    let (summary, pods) = (&plan.summary, &plan.summary.pods);
    let (mut down, mut degraded) = (Vec::new(), Vec::new());
    for warning in &summary.warnings {
        let message = warning.message.clone();
        match warning.kind {
            WarningKind::ServiceLoss | WarningKind::DataLoss => down.push(loses(&message)),
            WarningKind::ForeignWorkload => down.push(message),
            WarningKind::Disruption | WarningKind::Blocked => degraded.push(message),
        }
    }
    down.extend(named_losses(plan).iter().map(|it| loses(it)));
    degraded.extend(pods.blocked(NAMED_PODS));
    degraded.extend(pods.lost_headroom());
    if let Some(near_match) = &summary.near_match
        && !summary.after.covers(summary.desired)
    {
        degraded.push(format!("less than requested: {}", near_match.text));
    }
    degraded.extend_from_slice(&summary.cautions);
    let uncertain: u32 = pods.workloads().iter().map(|it| it.uncertain).sum();
    let advice = if pods.workloads().iter().any(|it| it.depends_on_order) {
        "; add a worker or scale workloads down first"
    } else {
        ""
    };
    let uncertain = (uncertain > 0).then(|| {
        format!(
            "{} may not reschedule{advice}",
            format::count(uncertain as usize, "pod")
        )
    });
    let finding = |health, text: &String| Finding {
        health,
        text: sentence(plan, text),
        details: Vec::new(),
    };
    let with_reasons = |health, text: Option<String>| {
        let workloads = pods
            .workloads()
            .iter()
            .filter(|it| (it.unschedulable > 0) == (health == Health::Down));
        let details =
            workloads.filter_map(|it| Some(format!("{}: {}", it.workload, it.reason.as_ref()?)));
        text.map(|text| Finding {
            details: details.collect(),
            ..finding(health, &text)
        })
    };
    let mut risks: Vec<_> = down.iter().map(|it| finding(Health::Down, it)).collect();
    risks.extend(with_reasons(Health::Down, pods.unschedulable()));
    risks.extend(degraded.iter().map(|it| finding(Health::Degraded, it)));
    risks.extend(with_reasons(Health::Unknown, uncertain));
    risks.extend(
        summary
            .unknown
            .iter()
            .map(|it| finding(Health::Unknown, it)),
    );
    risks
}

fn loses(what: &str) -> String {
    format!("loses {what}")
}

/// Returns the pod losses that are listed as risks. The warning of a destroy covers all of them.
fn named_losses(plan: &Plan) -> Vec<String> {
    if plan.destroys_pool() {
        Vec::new()
    } else {
        plan.summary.pods.lost(NAMED_PODS)
    }
}

fn checks(plan: &Plan) -> Vec<Finding> {
    let (summary, pods) = (&plan.summary, &plan.summary.pods);
    let mut texts = Vec::new();
    if let Some(rescheduling) = &pods.rescheduling {
        let rescheduled: u32 = pods
            .workloads()
            .iter()
            .map(WorkloadImpact::rescheduled)
            .sum();
        let fits = rescheduled == rescheduling.pods;
        let unblocked = pods
            .workloads()
            .iter()
            .filter(|it| it.blocked_by.is_empty());
        match unblocked.map(WorkloadImpact::rescheduled).sum::<u32>() {
            0 => {}
            _ if summary.pods_may_not_start => {}
            1 => texts.push("1 pod reschedules".to_owned()),
            count => texts.push(format!("{count} pods reschedule")),
        }
        if plan.steps.iter().any(Step::evicts) && summary.unknown.is_empty() {
            if summary.all_lost(0).is_empty() {
                texts.push("No pod loses local data".to_owned());
            }
            let may_stall = |it: &WorkloadImpact| it.paced_by.is_some() && it.reason.is_some();
            if pods.protected().next().is_none() && !pods.workloads().iter().any(may_stall) {
                texts.push("No PodDisruptionBudget blocks".to_owned());
            }
        }
        if fits && !pods.temporary && rescheduling.after.survives_largest() {
            texts.push("Headroom for one worker failure".to_owned());
        }
    }
    if summary.keeps_quorum {
        texts.push("etcd keeps quorum".to_owned());
    }
    let health = Health::Ok;
    texts
        .into_iter()
        .map(|text| Finding {
            health,
            text,
            details: Vec::new(),
        })
        .collect()
}

fn changes(plan: &Plan, temporary: bool) -> Vec<Change> {
    let (Some(pool), None) = (&plan.pool, plan.policy.power) else {
        return Vec::new();
    };
    let summary = &plan.summary;
    let (before, after, quorum) = (summary.before, summary.after, summary.quorum);
    let mut changes = Vec::new();
    if !temporary {
        // A worker in maintenance is a member, but out of service on one side of the change.
        let workers = |absent: &[MemberChange], is_smaller: bool| {
            let absent = absent.iter().filter(|it| it.role == Role::Worker).count()
                + usize::from(is_smaller && plan.request.maintenance_target().is_some());
            pool.with_role(Role::Worker).count().saturating_sub(absent)
        };
        changes.extend([
            Change::count("Cores", before.cores as usize, after.cores as usize),
            Change::memory(before.memory, after.memory),
            Change::count(
                "Workers",
                workers(&summary.incoming, before.cores < after.cores),
                workers(&summary.outgoing, after.cores < before.cores),
            ),
        ]);
        if before.gpus > 0 || after.gpus > 0 {
            changes.insert(
                2,
                Change::count("GPUs", before.gpus as usize, after.gpus as usize),
            );
        }
    }
    let (before, after) = if temporary {
        (quorum.before.0, quorum.lowest.0)
    } else {
        (quorum.before.1, quorum.after.1)
    };
    if before != after {
        changes.push(Change::count("Control planes", before.into(), after.into()));
    }
    changes
}

fn requested(plan: &Plan) -> Option<[(Option<u64>, Option<u64>); 2]> {
    let rescheduling = plan.summary.pods.rescheduling.as_ref()?;
    let [before, after] = [rescheduling.before, rescheduling.after].map(|load| {
        (load.allocatable != Resources::default())
            .then(|| load.percent())
            .unzip()
    });
    Some([(before.0, after.0), (before.1, after.1)])
}

fn details(plan: &Plan) -> Vec<String> {
    let (summary, pods) = (&plan.summary, &plan.summary.pods);
    let shown = [named_losses(plan), pods.blocked(NAMED_PODS)].concat();
    let is_new = |text: &String| !shown.contains(text);
    let lost = pods.lost(usize::MAX).into_iter().filter(is_new);
    let mut details: Vec<_> = lost.map(|it| loses(&it)).collect();
    details.extend(pods.blocked(usize::MAX).into_iter().filter(is_new));

    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for it in summary.incoming.iter().chain(&summary.outgoing) {
        reasons
            .entry(&it.reason)
            .or_default()
            .push(it.server.as_str());
    }
    if !plan.destroys_pool() {
        details.extend(
            reasons
                .iter()
                .map(|(reason, names)| format!("{}: {reason}", names.join(", "))),
        );
    }
    details.extend(
        summary
            .survives
            .iter()
            .map(|it| format!("afterwards, the API survives {it}")),
    );
    details.extend_from_slice(&summary.notes);
    if !summary.incoming.is_empty() {
        let excluded = summary.excluded.iter();
        details.extend(excluded.map(|it| format!("excluded {}: {}", it.server, it.reason)));
    }
    details
}
