//! Decides when to install OS updates and reboot.

use jiff::SignedDuration;
use pooldeck_model::{
    Automation, AutomationMode, ClusterStatus, Pool, Role, ServerName, pool::gate::GateState,
};
use pooldeck_planner::{
    ops::{Plan, Reboot, Request},
    plan::{checks::skip, format},
};
use pooldeck_state::{
    run::{Outcome, Run},
    store::decision::{DecisionState, Verdict},
};

use super::scan::Scan;

/// How long a run must have needed an operator before patching passes it. An operator who has just paused
/// a run expects the pool to stay as it is.
const FORGOTTEN_AFTER: SignedDuration = SignedDuration::from_hours(24);

pub(super) fn decide<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Verdict {
    let verdict = verdict(scan, pool).unwrap_or_else(|waiting| waiting);
    if verdict.state == DecisionState::Waiting
        && verdict.due.is_none()
        && is_missing_window(scan, pool)
    {
        let reason = format!(
            "the open maintenance window has patched nothing: {}",
            verdict.reason
        );
        return Verdict::blocked(reason, format!("see `pooldeck pool show {}`", pool.name));
    }
    verdict
}

/// Returns whether half of the window has passed without a run, although updates were due when it opened.
fn is_missing_window<'a>(scan: &Scan<'a>, pool: &'a Pool) -> bool {
    let settings = &pool.patching;
    let window = settings
        .window
        .as_ref()
        .filter(|_| settings.auto_patch == AutomationMode::Auto);
    window
        .and_then(|window| window.next(scan.now).ok())
        .is_some_and(|open| {
            let mut due = pool
                .members
                .keys()
                .filter_map(|name| scan.snapshot.fleet.updates_due.get(name));
            let mut runs = scan
                .runs(pool)
                .take_while(|run| open.start <= run.record.accepted);
            open.end.duration_since(scan.now) < scan.now.duration_since(open.start)
                && due.any(|since| *since < open.start)
                && !runs.any(|run| matches!(run.plan().request, Request::Reboot(_)))
        })
}

fn verdict<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Result<Verdict, Verdict> {
    let (context, settings) = (&scan.context, &pool.patching);
    let cluster = scan.cluster(pool)?;
    scan.await_runs(pool, cluster, |run| {
        let since = run
            .paused_at
            .filter(|_| run.paused.is_some() && run.yielded_to.is_none());
        run.needs_operator() && !scan.is_within(since.unwrap_or(run.last_event_at), FORGOTTEN_AFTER)
    })?;
    let skipped = skip::members(context, pool, skip::reboot_obstacle);
    let (mut needing, mut unknown, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
    for name in pool.members.keys() {
        match (context.needs_patching(name), skipped.get(name)) {
            (Some(false), _) => (),
            (_, Some(obstacle)) => left_out.push(format!("{name} ({})", obstacle.reason)),
            (Some(true), None) => needing.push(name),
            (None, None) => unknown.push(name),
        }
    }
    if needing.is_empty() {
        return Ok(
            match (format::list(unknown, 3), format::list(left_out, 3)) {
                (names, _) if !names.is_empty() => {
                    Verdict::waiting(format!("the updates of {names} are unknown"), None)
                }
                (_, names) if !names.is_empty() => {
                    Verdict::waiting(format!("cannot patch {names}"), None)
                }
                _ => Verdict::idle("no server needs updates or a reboot"),
            },
        );
    }
    let reason = format!(
        "updates or a reboot are due on {}",
        format::list(&needing, 3)
    );
    let request = |in_window| Reboot {
        update_os: true,
        if_needed: true,
        in_window,
        ..Reboot::new(pool.name.clone())
    };
    let window = settings.window.as_ref();
    let Some(window) = window.filter(|_| settings.auto_patch == AutomationMode::Auto) else {
        return Ok(Verdict::run(false, reason, request(false)));
    };
    if let Some(cause) = unresolved_failure(scan, pool, cluster) {
        let reason = format!("{reason}; {cause}, so the next one needs confirmation");
        return Ok(Verdict::run(false, reason, request(false)));
    }
    let next = |after| {
        let found = window.next(after);
        found.map_err(|error| Verdict::blocked(error.message, error.hint.unwrap_or_default()))
    };
    let mut current = next(scan.now)?;
    // A server that a run could not patch would fail in the same way again. Only one that no run has
    // tried, such as one that was down, gets another run in the same window.
    let runs: Vec<_> = (scan.runs(pool))
        .filter(|run| {
            run.automation() == Some(Automation::AutoPatch)
                && current.contains(&run.record.accepted)
        })
        .collect();
    let is_untried =
        |name: &&ServerName| runs.iter().all(|run| run.steps_on(name).next().is_none());
    let has_succeeded = |run: &&Run| {
        matches!(
            run.outcome,
            Some(Outcome::Succeeded | Outcome::SucceededWithout(_))
        )
    };
    if !runs.iter().all(has_succeeded) || !needing.iter().any(is_untried) {
        current = next(current.end)?;
    }
    if scan.now < current.start {
        let reason = format!("{reason}; the next window opens");
        return Ok(Verdict::waiting(reason, Some(current.start)));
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
    // Nobody reads the preview of an automatic run.
    let plan = scan.plan(&request(true).into());
    // A pool that is too small for its drains even when it is complete was sized that way on purpose.
    let lacks_room = |plan: &Plan| {
        !skipped.is_empty() && plan.rescheduling().is_some_and(|pods| pods.pending > 0)
    };
    if plan.is_ok_and(|plan| plan.summary.pods_may_not_start || lacks_room(&plan)) {
        return Ok(Verdict::blocked(
            format!("{reason}, but evicted pods might not start again"),
            format!("repair the faults in `pooldeck pool show {}`", pool.name),
        ));
    }
    Ok(Verdict::run(true, reason, request(true)))
}

/// Describes a failed reboot after which another must not start by itself.
fn unresolved_failure<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Option<String> {
    let reboots = scan
        .runs(pool)
        .filter(|run| matches!(run.plan().request, Request::Reboot(_)))
        .filter(|run| {
            !matches!(
                run.outcome,
                None | Some(Outcome::Cancelled | Outcome::RolledBack)
            )
        });
    let mut failures = reboots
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
    (!has_recovered).then(|| format!("run {last} failed and some pods are not Ready"))
}
