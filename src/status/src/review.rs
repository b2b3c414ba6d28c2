//! What an operator reviews before confirming a plan: risks first, and each fact once.

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
    fmt,
};

use pooldeck_model::{Bytes, Capacity, Pool, Role, ServerName, cluster::pods::Resources};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        MemberChange, Phase, Step, WarningKind,
        pods::{Allocatable, NodePreview, PodImpact, WorkloadImpact, WorkloadResult},
    },
};
use pooldeck_state::run::{Estimate, StepTimings};

use super::{Health, format, workloads::WorkloadTable};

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

impl Finding {
    fn risk(health: Health, text: &str) -> Self {
        Self {
            health,
            text: text.to_owned(),
            details: Vec::new(),
        }
    }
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

        // The difference is rounded by itself, so that a server has the same size in every pool.
        let gib = |bytes| format::amount(bytes, GIB);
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

/// The pods' requests for one resource, in percent of allocatable. A figure is `None` if no worker
/// is schedulable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestedShare {
    pub before: Option<u64>,
    pub after: Option<u64>,
}

/// How a plan changes the share of a pool that its pods request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestedShares {
    pub cpu: RequestedShare,
    pub memory: RequestedShare,
}

impl RequestedShares {
    /// Returns each share that changes with its label, in display order.
    pub fn labeled(self) -> impl Iterator<Item = (&'static str, RequestedShare)> {
        [
            ("CPU requested", self.cpu),
            ("Memory requested", self.memory),
        ]
        .into_iter()
        .filter(|(_, share)| share.before != share.after)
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
    /// Only the figures that change.
    pub changes: Vec<Change>,
    /// `None` if the plan does not predict how pods are rescheduled.
    pub requested: Option<RequestedShares>,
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
        let sentences = |texts: &[String]| {
            texts
                .iter()
                .map(|text| sentence(plan.pool.as_ref(), text))
                .collect()
        };

        let mut effects = summary.effects.clone();
        effects.extend(summary.allocatable.iter().flat_map(Allocatable::describe));

        Self {
            risks: risks(plan),
            checks: checks(plan),
            effects: sentences(&effects),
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
        std::iter::successors(Some((plan, self)), |(plan, review)| {
            plan.next.as_deref().zip(review.next.as_deref())
        })
        .skip(1)
    }
}

/// Servers that join or leave a pool, and have the same role, size and previous pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberGroup<'a> {
    pub servers: Vec<&'a ServerName>,
    /// Such as `worker, 16 cores, 63 GiB`.
    pub description: String,
}

impl<'a> MemberGroup<'a> {
    /// Groups `changes` in their order. Sizes are equal if `format_size` gives the same text.
    pub fn all(changes: &'a [MemberChange], format_size: impl Fn(Capacity) -> String) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for change in changes {
            let size = format_size(change.capacity);
            let description = format!("{}, {size}{}", change.role, change.origin_suffix());
            match groups
                .iter_mut()
                .find(|group| group.description == description)
            {
                Some(group) => group.servers.push(&change.server),
                None => groups.push(Self {
                    servers: vec![&change.server],
                    description,
                }),
            }
        }
        groups
    }
}

impl fmt::Display for MemberGroup<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for server in &self.servers {
            write!(f, "{server} ")?;
        }
        write!(f, " {}", self.description)
    }
}

/// Capitalizes `text`, unless it starts with the name of a server, pod or program.
fn sentence(pool: Option<&Pool>, text: &str) -> String {
    const PROGRAMS: [&str; 6] = [
        "containerd",
        "etcd",
        "keepalived",
        "kube-proxy",
        "kubeadm",
        "pooldeck",
    ];

    let word = text.split([' ', ':', ',']).next().unwrap_or_default();
    let is_member = pool.is_some_and(|pool| pool.members.contains_key(word));

    if is_member || word.contains('/') || PROGRAMS.contains(&word) {
        text.to_owned()
    } else {
        format::sentence(text)
    }
}

/// Lists the risks of a plan, worst first. See [`PlanReview::risks`].
fn risks(plan: &Plan) -> Vec<Finding> {
    let summary = &plan.summary;

    let mut risks = Vec::new();
    for warning in &summary.warnings {
        let message = &warning.message;
        risks.push(match warning.kind {
            WarningKind::ServiceLoss | WarningKind::DataLoss => {
                Finding::risk(Health::Down, &loses(message))
            }
            WarningKind::ForeignWorkload => Finding::risk(Health::Down, message),
            WarningKind::Disruption | WarningKind::Blocked => {
                Finding::risk(Health::Degraded, message)
            }
        });
    }

    // The warning of a destroy covers everything that its pods lose.
    if !plan.destroys_pool() {
        risks.extend(pod_losses(&summary.pods));
    }
    risks.extend(pod_risks(&summary.pods));

    if let Some(near_match) = &summary.near_match
        && plan.falls_short()
    {
        let text = format!("less than requested: {}", near_match.text);
        risks.push(Finding::risk(Health::Degraded, &text));
    }
    for text in summary.preview_cautions.iter().chain(&summary.cautions) {
        risks.push(Finding::risk(Health::Degraded, text));
    }
    arrange(risks, &summary.unknown, plan.pool.as_ref())
}

/// Lists the risks of a drain in a cluster that is not a pool, as in [`PlanReview::risks`].
pub fn node_risks(preview: &NodePreview) -> Vec<Finding> {
    let mut risks = pod_losses(&preview.pods);
    risks.extend(pod_risks(&preview.pods));
    arrange(risks, &preview.unknown, None)
}

/// Adds what is `unknown` to `risks`, sorts them worst first and capitalizes them.
fn arrange(mut risks: Vec<Finding>, unknown: &[String], pool: Option<&Pool>) -> Vec<Finding> {
    for text in unknown {
        risks.push(Finding::risk(Health::Unknown, text));
    }

    risks.sort_by_key(|risk| Reverse(risk.health));
    for risk in &mut risks {
        risk.text = sentence(pool, &risk.text);
    }
    risks
}

/// Reports the risks to the evicted pods, apart from what they lose.
fn pod_risks(pods: &PodImpact) -> Vec<Finding> {
    let mut risks = refused_evictions(pods);
    risks.extend(pods_not_replaced(pods));
    risks.extend(unschedulable_pods(pods));
    risks.extend(discouraged_evictions(pods));
    risks.extend(interrupted_workloads(pods));

    let mut warnings = pods.blocked(NAMED_PODS);
    warnings.extend(pods.waiting());
    let lost_services = pods.rescheduling.iter().flat_map(|all| &all.lost_services);
    warnings.extend(lost_services.take(NAMED_PODS).cloned());
    warnings.extend(pods.lost_headroom());
    for text in &warnings {
        risks.push(Finding::risk(Health::Degraded, text));
    }
    risks.extend(uncertain_pods(pods));
    risks
}

/// Reports the workloads whose controller cannot replace their pods.
fn pods_not_replaced(pods: &PodImpact) -> Option<Finding> {
    let workloads: Vec<_> = pods.not_replaced().collect();
    let pods: u32 = workloads
        .iter()
        .map(|impact| impact.pods_where(WorkloadResult::ends_pods))
        .sum();
    if pods == 0 {
        return None;
    }

    let text = format!(
        "{} will not be replaced",
        format::count(pods as usize, "pod")
    );
    let mut finding = Finding::risk(Health::Down, &text);
    finding.details = reasons(workloads, WorkloadResult::ends_pods);
    Some(finding)
}

/// Reports the evicted pods that will find no node.
fn unschedulable_pods(pods: &PodImpact) -> Option<Finding> {
    let mut finding = Finding::risk(Health::Down, &pods.unschedulable()?);
    finding.details = reasons(pods.workloads(), |result| {
        result == WorkloadResult::Unschedulable
    });
    Some(finding)
}

/// Reports the workloads that ask not to be evicted, or whose other pods an eviction interrupts.
fn discouraged_evictions(pods: &PodImpact) -> Option<Finding> {
    let details = reasons(pods.workloads(), |result| {
        result == WorkloadResult::Discouraged
    });
    if details.is_empty() {
        return None;
    }

    let workloads = format::count(details.len(), "workload");
    let text = format!("interrupts {workloads} that should not be evicted");
    Some(Finding {
        details,
        ..Finding::risk(Health::Degraded, &text)
    })
}

/// Reports the evictions that something other than a PodDisruptionBudget refuses.
fn refused_evictions(pods: &PodImpact) -> Vec<Finding> {
    let workloads = pods.workloads().iter();
    let unprotected = workloads.filter(|impact| impact.blocked_by.is_empty());
    reasons(unprotected, |result| result == WorkloadResult::Blocked)
        .iter()
        .take(NAMED_PODS)
        .map(|text| Finding::risk(Health::Degraded, text))
        .collect()
}

/// Reports the workloads that are down until their new pod is Ready.
fn interrupted_workloads(pods: &PodImpact) -> Option<Finding> {
    let workloads = pods.workloads().iter();
    let interrupted: Vec<_> = workloads
        .filter(|impact| impact.interruption.is_some() && !impact.result().is_failure())
        .collect();

    let text = match interrupted[..] {
        [] => return None,
        [only] => format!("{} is down until its new pod is Ready", only.workload),
        _ => format!(
            "{} workloads are down until their new pods are Ready",
            interrupted.len()
        ),
    };
    let mut finding = Finding::risk(Health::Degraded, &text);
    finding.details = reasons(interrupted, |result| result == WorkloadResult::Interrupted);
    Some(finding)
}

/// Reports the evicted pods that may or may not run again, and then those that are likely to.
fn uncertain_pods(pods: &PodImpact) -> Vec<Finding> {
    // A missing check has its own line. Without it, the other doubts are visible before the answer arrives.
    let mut workloads = pods.workloads().to_vec();
    for impact in &mut workloads {
        impact.is_unchecked = false;
    }
    let total = |result| {
        workloads
            .iter()
            .map(|impact| pods_in_doubt(impact, result))
            .sum::<usize>()
    };

    let mut findings = Vec::new();
    let uncertain = total(WorkloadResult::Uncertain);
    if uncertain > 0 {
        let mut text = format!("{} may not reschedule", format::count(uncertain, "pod"));
        if workloads.iter().any(|impact| impact.depends_on_order) {
            text.push_str("; add a worker or scale workloads down first");
        }

        let mut finding = Finding::risk(Health::Unknown, &text);
        finding.details = reasons(&workloads, |result| result == WorkloadResult::Uncertain);
        findings.push(finding);
    }

    let likely = total(WorkloadResult::Likely);
    if likely > 0 {
        let text = format!("{} will likely reschedule", format::count(likely, "pod"));
        findings.push(Finding::risk(Health::Unknown, &text));
    }

    let unchecked = pods.unchecked().len();
    if unchecked > 0 {
        let text = format!("{} not checked yet", format::count(unchecked, "workload"));
        findings.push(Finding::risk(Health::Unknown, &text));
    }
    findings
}

/// Counts the pods that have `result`, without those that a risk already reports as failing.
fn pods_in_doubt(impact: &WorkloadImpact, result: WorkloadResult) -> usize {
    let remaining = impact.pods - impact.pods_where(WorkloadResult::is_failure);
    impact.pods_with(result).min(remaining) as usize
}

/// Returns `WORKLOAD: REASON` for each workload that has a result that `is_wanted` accepts.
fn reasons<'a>(
    workloads: impl IntoIterator<Item = &'a WorkloadImpact>,
    is_wanted: impl Fn(WorkloadResult) -> bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    for impact in workloads {
        if let Some(concern) = impact
            .concerns()
            .iter()
            .find(|concern| is_wanted(concern.result))
        {
            lines.push(format!("{}: {}", impact.workload, concern.reason));
        }
    }
    lines
}

fn loses(what: &str) -> String {
    format!("loses {what}")
}

/// Reports what pods lose.
fn pod_losses(pods: &PodImpact) -> Vec<Finding> {
    let losses = pods.summarize_losses(NAMED_PODS);
    let findings = losses.into_iter().map(|loss| Finding {
        details: Vec::from_iter(loss.pods),
        ..Finding::risk(loss.result.into(), &loses(&loss.text))
    });
    findings.collect()
}

/// Lists the checks that a plan has passed. One that failed or could not run is left out.
fn checks(plan: &Plan) -> Vec<Finding> {
    let summary = &plan.summary;
    let pods = &summary.pods;
    let mut texts = Vec::new();

    if let Some(rescheduling) = &pods.rescheduling {
        let workloads = pods.workloads();
        match workloads
            .iter()
            .map(WorkloadImpact::rescheduled)
            .sum::<u32>()
        {
            0 => {}
            1 => texts.push("1 pod reschedules".to_owned()),
            count => texts.push(format!("{count} pods reschedule")),
        }

        if plan.steps.iter().any(Step::evicts) && summary.unknown.is_empty() {
            if summary.all_lost(0).is_empty() {
                texts.push("No pod loses local data".to_owned());
            }

            let may_stall = workloads
                .iter()
                .any(|impact| impact.may_stall() || !impact.operator_budgets.is_empty());
            if pods.protected().next().is_none() && !may_stall {
                texts.push("No PodDisruptionBudget blocks".to_owned());
            }
        }

        let fits = workloads
            .iter()
            .all(|impact| impact.unschedulable + impact.uncertain == 0);
        if fits && !pods.temporary && rescheduling.after.survives_largest() {
            texts.push("Headroom for one worker failure".to_owned());
        }
    }

    if summary.keeps_quorum {
        texts.push("etcd keeps quorum".to_owned());
    }

    texts
        .into_iter()
        .map(|text| Finding {
            health: Health::Ok,
            text,
            details: Vec::new(),
        })
        .collect()
}

/// Lists the pool's figures before and after the run. If the effect is `temporary`, lists only the
/// drop in healthy control planes at the worst point.
fn changes(plan: &Plan, temporary: bool) -> Vec<Change> {
    let Some(pool) = &plan.pool else {
        return Vec::new();
    };
    if plan.policy.power.is_some() {
        return Vec::new();
    }

    let summary = &plan.summary;
    let mut changes = Vec::new();
    if !temporary {
        let before = summary.before;
        let after = summary.after;
        changes.push(Change::count(
            "Cores",
            before.cores as usize,
            after.cores as usize,
        ));
        changes.push(Change::memory(before.memory, after.memory));
        changes.push(Change::count(
            "GPUs",
            before.gpus as usize,
            after.gpus as usize,
        ));
        changes.push(worker_change(plan, pool));
    }

    // These counts are `(healthy, total)`.
    let quorum = summary.quorum;
    let (before, after) = if temporary {
        (quorum.before.0, quorum.lowest.0)
    } else {
        (quorum.before.1, quorum.after.1)
    };
    changes.push(Change::count("Control planes", before.into(), after.into()));

    changes.retain(|change| !change.delta.is_empty());
    changes
}

/// Counts the workers in service before and after the run. `pool` is the plan's, which has both the
/// incoming and the outgoing servers.
fn worker_change(plan: &Plan, pool: &Pool) -> Change {
    let summary = &plan.summary;
    let mut absent_before = count_workers(&summary.incoming);
    let mut absent_after = count_workers(&summary.outgoing);

    // A worker in maintenance is a member, but out of service on one side of the change.
    if plan.request.maintenance_target().is_some() {
        match summary.before.cores.cmp(&summary.after.cores) {
            Ordering::Less => absent_before += 1,
            Ordering::Greater => absent_after += 1,
            Ordering::Equal => {}
        }
    }

    let all = pool.with_role(Role::Worker).count();
    Change::count(
        "Workers",
        all.saturating_sub(absent_before),
        all.saturating_sub(absent_after),
    )
}

fn count_workers(members: &[MemberChange]) -> usize {
    members
        .iter()
        .filter(|member| member.role == Role::Worker)
        .count()
}

/// Computes [`PlanReview::requested`].
fn requested(plan: &Plan) -> Option<RequestedShares> {
    let rescheduling = plan.summary.pods.rescheduling.as_ref()?;
    let [(cpu_before, memory_before), (cpu_after, memory_after)] =
        [rescheduling.before, rescheduling.after].map(|load| {
            if load.allocatable == Resources::default() {
                return (None, None);
            }
            let (cpu, memory) = load.percent();
            (Some(cpu), Some(memory))
        });
    Some(RequestedShares {
        cpu: RequestedShare {
            before: cpu_before,
            after: cpu_after,
        },
        memory: RequestedShare {
            before: memory_before,
            after: memory_after,
        },
    })
}

/// Lists the background of a plan: complete lists of pods, why each server was selected or
/// excluded, and the plan's notes.
fn details(plan: &Plan) -> Vec<String> {
    let summary = &plan.summary;
    let pods = &summary.pods;

    // Repeat a list of pods only if the risks do not show it in full.
    let mut shown = pods.blocked(NAMED_PODS);
    if !plan.destroys_pool() {
        let losses = pods.summarize_losses(NAMED_PODS);
        shown.extend(losses.into_iter().map(|loss| loss.text));
    }
    let is_new = |text: &String| !shown.contains(text);
    let lost = pods.lost(usize::MAX).into_iter().filter(is_new);
    let mut details: Vec<_> = lost.map(|loss| loses(&loss)).collect();
    details.extend(pods.blocked(usize::MAX).into_iter().filter(is_new));

    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in summary.incoming.iter().chain(&summary.outgoing) {
        reasons
            .entry(&member.reason)
            .or_default()
            .push(member.server.as_str());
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
            .map(|failure| format!("afterwards, the API survives {failure}")),
    );
    details.extend_from_slice(&summary.notes);
    if !summary.incoming.is_empty() {
        let excluded = summary.excluded.iter();
        details.extend(
            excluded
                .map(|exclusion| format!("excluded {}: {}", exclusion.server, exclusion.reason)),
        );
    }
    details
}
