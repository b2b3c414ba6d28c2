//! Decides when to install OS updates and reboot.

use std::{collections::BTreeSet, ops::Range};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, ClusterStatus, Diagnostic, Pool, Role, ServerName,
    cluster::scheduling::Workload,
    pool::{gate::GateState, window::Window},
    shell,
};
use pooldeck_planner::{
    ops::{Plan, Reboot, Request},
    plan::{
        checks::skip,
        format,
        pods::{PodImpact, WorkloadImpact, WorkloadResult},
    },
};
use pooldeck_state::{
    run::{Outcome, Run},
    store::decision::{DecisionState, Verdict},
};

use super::{MAX_LISTED, scan::Scan};

/// How long a run must have needed an operator before patching passes it. An operator who has just paused
/// a run expects the pool to stay as it is.
const FORGOTTEN_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// Returns the verdict of auto-patch on `pool`.
pub(super) fn decide<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Verdict {
    let verdict = next_action(scan, pool).unwrap_or_else(|waiting| waiting);

    // Waiting raises no alert, so an open-ended wait could use up the window unnoticed.
    if verdict.state == DecisionState::Waiting
        && verdict.due.is_none()
        && is_missing_window(scan, pool)
    {
        let reason = format!(
            "the open maintenance window has patched nothing: {}",
            verdict.reason
        );
        return Verdict::blocked(
            reason,
            format!("see {}", shell!("pooldeck pool show {}", pool.name)),
        );
    }

    verdict
}

/// Returns whether half of the window has passed without a run, although updates were due when it opened.
fn is_missing_window<'a>(scan: &Scan<'a>, pool: &'a Pool) -> bool {
    let Some(window) = automatic_window(pool) else {
        return false;
    };
    let Ok(period) = window.next(scan.now) else {
        return false;
    };

    let remaining = period.end.duration_since(scan.now);
    let elapsed = scan.now.duration_since(period.start);
    if elapsed <= remaining {
        return false;
    }

    let was_due = pool
        .members
        .keys()
        .filter_map(|name| scan.snapshot.fleet.updates_due.get(name))
        .any(|since| *since < period.start);
    let mut runs_in_window = scan
        .runs(pool)
        .take_while(|run| period.start <= run.record.accepted);
    was_due && !runs_in_window.any(|run| matches!(run.plan().request, Request::Reboot(_)))
}

/// Returns the pool's maintenance window if patching starts in it without confirmation.
fn automatic_window(pool: &Pool) -> Option<&Window> {
    if pool.settings.patching.auto_patch != AutomationMode::Auto {
        return None;
    }
    pool.settings.patching.window.as_ref()
}

/// Decides whether to patch the pool now. The error is a verdict too, and ends the decision early.
fn next_action<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Result<Verdict, Verdict> {
    let cluster = scan.cluster(pool)?;
    scan.await_runs(pool, cluster, |run| is_forgotten(scan, run))?;

    let members = PatchSurvey::of(scan, pool);
    if members.due.is_empty() {
        return Ok(members.explain_none_due());
    }
    let reason = format!(
        "updates or a reboot are due on {}",
        format::list(&members.due, MAX_LISTED)
    );

    // The operator can confirm a proposal at any time, so it is not bound to the window.
    let request = Reboot {
        update_os: true,
        if_needed: true,
        in_window: false,
        ..Reboot::new(pool.name.clone())
    };
    let Some(window) = automatic_window(pool) else {
        return Ok(Verdict::propose(reason, request));
    };
    if let Some(cause) = unresolved_failure(scan, pool, cluster) {
        let reason = format!("{reason}; {cause}, so the next one needs confirmation");
        return Ok(Verdict::propose(reason, request));
    }

    let period = next_usable_period(scan, pool, window, &members.due)
        .map_err(|error| Verdict::blocked(error.message, error.hint.unwrap_or_default()))?;
    if scan.now < period.start {
        let reason = format!("{reason}; the next window opens");
        return Ok(Verdict::waiting(reason, Some(period.start)));
    }

    if let Some(name) = scan.healing.get(&pool.name) {
        return Ok(Verdict::waiting(
            format!("{reason}; waiting for the auto-heal of {name}"),
            None,
        ));
    }
    let failed = scan.failed_members(pool, cluster, Role::Worker);
    if let Some(outage) = scan.mass_failure(pool, cluster, &failed) {
        return Ok(Verdict::blocked(
            format!("{reason}, but {outage}"),
            "repair or replace them; patching then starts",
        ));
    }

    let health = scan.context.health(pool);
    if let Some(name) = members.due.iter().find(|name| health.reboot_breaks(name))
        && let Some(fault) = health.reboot_fault(name)
    {
        let reason = format!("{reason}, but on {name}, {}", fault.cause);
        return Ok(Verdict::blocked(reason, fault.hint()));
    }

    let request = Reboot {
        in_window: true,
        ..request
    };
    Ok(heed_preview(scan, pool, &members, reason, request))
}

/// Returns the verdict that runs `request` on those of the due members whose drain breaks nothing.
///
/// Nobody reads the preview of an automatic run, so this heeds its warnings.
fn heed_preview(
    scan: &Scan<'_>,
    pool: &Pool,
    members: &PatchSurvey<'_>,
    mut reason: String,
    mut request: Reboot,
) -> Verdict {
    let mut servers = members.due.clone();

    // Each round leaves out at least one server. If there is no plan, `Scan::check` reports the error.
    while let Ok(plan) = scan.plan(&request.clone().into()) {
        let broken: Vec<_> = broken_workloads(&plan.summary.pods).collect();
        let Some(first) = broken.first() else {
            if may_strand_pods(&plan, members) {
                return Verdict::blocked(
                    format!("{reason}, but evicted pods might not start again"),
                    format!(
                        "repair the faults in {}",
                        shell!("pooldeck pool show {}", pool.name)
                    ),
                );
            }
            break;
        };

        // One user's workload delays only the servers that run it.
        let workloads: BTreeSet<_> = broken.iter().map(|impact| &impact.workload).collect();
        let (delayed, others): (Vec<_>, Vec<_>) = servers
            .into_iter()
            .partition(|name| runs_any(scan, pool, name, &workloads));
        let harm = format!(
            "a drain would break {} ({})",
            first.workload,
            first.describe()
        );
        if delayed.is_empty() || others.is_empty() {
            return Verdict::blocked(
                format!("{reason}, but {harm}"),
                format!(
                    "review and confirm it with {}",
                    shell!("pooldeck pool reboot {} --update-os", pool.name)
                ),
            );
        }

        let delayed = format::list(delayed, MAX_LISTED);
        reason = format!("{reason}; leaving out {delayed}, where {harm}");
        request.servers = others.iter().copied().cloned().collect();
        servers = others;
    }

    Verdict::execute(reason, Request::from(request))
}

/// Returns whether a fault of the pool, or a lack of room, may keep evicted pods from starting.
fn may_strand_pods(plan: &Plan, members: &PatchSurvey<'_>) -> bool {
    // A pool that is too small for its drains even when it is complete was sized that way on
    // purpose, so a lack of room counts only while members are skipped.
    let lacks_room =
        members.has_skipped && plan.rescheduling().is_some_and(|pods| pods.pending > 0);
    plan.summary.pods_may_not_start || lacks_room
}

/// Returns the workloads that would not be as they were once all servers are back, or that must not be
/// evicted. A pool in `auto` mode accepts the loss of bare pods and temporary data.
fn broken_workloads(pods: &PodImpact) -> impl Iterator<Item = &WorkloadImpact> {
    let without_data = pods
        .workloads()
        .iter()
        .filter(|impact| impact.pods_with(WorkloadResult::LeavesData) > 0);
    pods.not_replaced().chain(without_data).chain(pods.vetoed())
}

/// Returns whether a drain of `server` would evict a pod of one of `workloads`.
fn runs_any(
    scan: &Scan<'_>,
    pool: &Pool,
    server: &ServerName,
    workloads: &BTreeSet<&Workload>,
) -> bool {
    let Some(cluster) = scan.snapshot.observed.pools.get(&pool.name) else {
        return false;
    };
    let node = cluster.nodes.get(server.as_str());
    node.into_iter()
        .flat_map(|node| cluster.pods_on(node))
        .any(|(pod, _)| pod.is_evictable() && workloads.contains(&pod.workload))
}

/// Returns whether `run` has needed an operator for at least [`FORGOTTEN_AFTER`].
fn is_forgotten(scan: &Scan<'_>, run: &Run) -> bool {
    let since = match &run.paused {
        Some(pause) if run.yielded_to().is_none() => pause.at,
        _ => run.last_event_at,
    };
    run.needs_operator() && !scan.is_within(since, FORGOTTEN_AFTER)
}

/// The members of a pool that are not known to be up to date.
#[derive(Default)]
struct PatchSurvey<'a> {
    /// Members that need updates or a reboot, and that a run can patch.
    due: Vec<&'a ServerName>,
    /// Members whose pending updates are unknown.
    unknown: Vec<&'a ServerName>,
    /// Members that a run would skip, each as `NAME (REASON)`.
    unpatchable: Vec<String>,
    /// Whether a run would skip any member, even one that is up to date.
    has_skipped: bool,
}

impl<'a> PatchSurvey<'a> {
    fn of(scan: &Scan<'a>, pool: &'a Pool) -> Self {
        let skipped = skip::members(&scan.context, pool, skip::reboot_obstacle);
        let mut survey = Self {
            has_skipped: !skipped.is_empty(),
            ..Self::default()
        };

        for name in pool.members.keys() {
            match (scan.context.needs_patching(name), skipped.get(name)) {
                (Some(false), _) => (),
                (_, Some(obstacle)) => {
                    let entry = format!("{name} ({})", obstacle.reason);
                    survey.unpatchable.push(entry);
                }
                (Some(true), None) => survey.due.push(name),
                (None, None) => survey.unknown.push(name),
            }
        }
        survey
    }

    /// Returns the verdict for a pool in which a run would patch nothing.
    fn explain_none_due(&self) -> Verdict {
        if !self.unknown.is_empty() {
            let names = format::list(&self.unknown, MAX_LISTED);
            return Verdict::waiting(format!("the updates of {names} are unknown"), None);
        }
        if !self.unpatchable.is_empty() {
            let names = format::list(&self.unpatchable, MAX_LISTED);
            return Verdict::waiting(format!("cannot patch {names}"), None);
        }
        Verdict::idle("no server needs updates or a reboot")
    }
}

/// Returns the first period of `window` in which a run for the `due` members may start.
fn next_usable_period<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    window: &Window,
    due: &[&ServerName],
) -> Result<Range<Timestamp>, Diagnostic> {
    let period = window.next(scan.now)?;
    let runs: Vec<_> = scan
        .runs(pool)
        .filter(|run| {
            run.automation() == Some(Automation::AutoPatch) && period.contains(&run.record.accepted)
        })
        .collect();

    // A server that a run could not patch would fail in the same way again. Only one that no run has
    // tried, such as one that was down, gets another run in the same window.
    let all_succeeded = runs.iter().all(|run| {
        matches!(
            run.outcome,
            Some(Outcome::Succeeded | Outcome::SucceededWithout(_))
        )
    });
    let is_untried = |name| runs.iter().all(|run| run.steps_on(name).next().is_none());
    if all_succeeded && due.iter().copied().any(is_untried) {
        return Ok(period);
    }

    window.next(period.end)
}

/// Describes a failed reboot after which another must not start by itself.
fn unresolved_failure<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Option<String> {
    // Find the latest streak of failures. Open, cancelled and rolled-back runs do not interrupt it.
    let mut failures = scan
        .runs(pool)
        .filter(|run| matches!(run.plan().request, Request::Reboot(_)))
        .filter(|run| {
            !matches!(
                run.outcome,
                None | Some(Outcome::Cancelled | Outcome::RolledBack)
            )
        })
        .take_while(|run| matches!(run.outcome, Some(Outcome::Failed(_) | Outcome::Stuck(_))));
    let last = failures.next()?.id();

    // A bad update must not break one more server in every window.
    if let Some(earlier) = failures.next() {
        return Some(format!("runs {} and {last} failed", earlier.id()));
    }

    let gates = scan
        .context
        .health(pool)
        .control_plane()
        .map(|status| &status.gates);
    let is_open = |state: &GateState| matches!(state, GateState::Open(_) | GateState::Exists(_));
    if !gates.is_ok_and(|gates| gates.values().all(is_open)) {
        return Some(format!("run {last} failed and a gate is not open"));
    }

    // A new run's gates would accept whatever the failed one has left down.
    let has_recovered =
        cluster.pending == 0 && cluster.unready_pods.is_empty() && cluster.disruptions.is_empty();
    if has_recovered {
        return None;
    }
    Some(format!("run {last} failed and some pods are not Ready"))
}
