//! Prepares the commands that start and control runs.

use pooldeck_model::{Diagnostic, ErrorKind, Pool, RunId, hint, shell, suggest};
use pooldeck_planner::{
    ops::{Plan, plan_again},
    plan::{Confirmation, PlanContext, compare, format, lint},
};
use pooldeck_state::{
    rules::resume::{Regressions, ResumeCheck, require_turn},
    run::{AnswerRequest, EventKind, Reply, RollbackCause, Run, is_same_member},
    store::snapshot::Snapshot,
};

use super::{LISTED_NAMES, Preview, Work, prepare::Context};

type Prepared = Result<(Preview, Work), Diagnostic>;

/// What a run finishes before it pauses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PauseAfter {
    RunningSteps,
    /// The servers that it is changing, so that they do not stay cordoned.
    CurrentServers,
}

/// Plans the request again, and accepts the result if it is valid and no worse than the preview.
pub(super) fn start(context: &Context<'_>, previewed: &Plan) -> Prepared {
    let Snapshot {
        fleet, observed, ..
    } = context.snapshot;
    let inputs = PlanContext {
        fleet,
        observed,
        now: context.now,
        site: context.site,
        simulates_drains: true,
    };
    let mut fresh = plan_again(&inputs, &previewed.request, &previewed.policy.leaving)?;

    if fresh.is_empty() {
        let message = "nothing to do: already in the requested state";
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message));
    }
    let violations = lint::lint(&fresh);
    if !violations.is_empty() {
        return Err(
            Diagnostic::new(ErrorKind::Internal, "internal error: the plan is invalid")
                .with_cause(violations.join("; "))
                .with_hint("report this bug and keep a copy of the store"),
        );
    }
    require_no_regression(previewed, &fresh)?;

    let mut next = Some(&mut fresh);
    while let Some(plan) = next {
        plan.summary.preview_cautions.clear();
        next = plan.next.as_deref_mut();
    }

    if let Some(automation) = context.by.automation() {
        fresh.summary.title = format!("{automation}: {}", fresh.summary.title);
    }
    let preview = Preview {
        confirm: Some(fresh.summary.confirm.clone()),
        ..Preview::default()
    };
    Ok((preview, Work::Run(Box::new(fresh))))
}

/// Returns a confirmed follow-up plan with its pool's current settings and members.
///
/// # Errors
/// If one of its servers has been removed, disabled or restricted.
pub(super) fn rebase(snapshot: &Snapshot, next: &Plan) -> Result<Plan, Diagnostic> {
    let reject = |message: String| Diagnostic::new(ErrorKind::Conflict, message);
    let fleet = &snapshot.fleet;
    let joining = &next.policy.joining;
    let planned = next.pool.as_ref();
    let current = planned.and_then(|planned| fleet.pools.get(&planned.name));
    let Some((planned, current)) = planned.zip(current) else {
        return Err(reject("its pool no longer exists".to_owned()));
    };

    // During a run, the pool's record includes the servers that are joining.
    let mut members = current.members.clone();
    for (name, member) in &planned.members {
        if joining.contains(name) {
            members.insert(name.clone(), member.clone());
        }
    }

    // The confirmed steps are kept, so each server that they use must still be the planned one,
    // and still be available to this pool.
    for name in next.targets().into_iter().chain(&next.control_planes) {
        if !is_same_member(members.get(name), planned.members.get(name)) {
            return Err(reject(format!("{name} has left the pool")));
        }
    }
    for name in next.must_be_enabled() {
        if !snapshot.is_enabled(name) {
            return Err(reject(format!("{name} is no longer enabled")));
        }
    }
    for name in joining {
        if let Some(tenancy) = fleet.tenancies.get(name)
            && !tenancy.allows(&planned.name)
        {
            return Err(reject(format!("{name} is now restricted to other pools")));
        }
    }

    let pool = Pool {
        desired: planned.desired,
        adjustment: planned.adjustment.clone(),
        version: planned.version.clone(),
        members,
        ..current.clone()
    };
    Ok(Plan {
        pool: Some(pool),
        ..next.clone()
    })
}

/// Fails with `Conflict` if `fresh` is worse than the plan that the operator reviewed.
pub fn require_no_regression(previewed: &Plan, fresh: &Plan) -> Result<(), Diagnostic> {
    let worse = compare::regressions(previewed, fresh);
    if worse.is_empty() {
        return Ok(());
    }
    let message = format!("changed since the preview: {}", worse.join("; "));
    Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint("review and confirm the new plan"))
}

/// Pauses a run, and warns about the nodes that stay cordoned meanwhile.
pub(super) fn pause(context: &Context<'_>, id: RunId, after: PauseAfter) -> Prepared {
    let run = open_run(context.snapshot, id)?;
    let by = context.by.to_string();
    let current = run.current_servers();
    let mut cordoned = run.cordoned();
    let mut preview = Preview::default();
    let mut events = Vec::new();

    let event = if after == PauseAfter::CurrentServers && !current.is_empty() {
        let names = format::list(&current, LISTED_NAMES);
        preview.explain(&format!("The run pauses after it has finished {names}."));
        cordoned.retain(|name| !current.contains(name));
        // A paused run has to resume in order to finish them.
        if run.paused.is_some() {
            events = continuation(context, run, &[], &mut preview)?;
        }
        EventKind::PauseRequested { by }
    } else {
        preview.explain("Steps in progress finish, and no new ones start.");
        let reason = pooldeck_state::run::REQUESTED_PAUSE.to_owned();
        EventKind::Paused { by, reason }
    };

    if !cordoned.is_empty() {
        let names = format::list(cordoned, LISTED_NAMES);
        let offer = if after == PauseAfter::CurrentServers || current.is_empty() {
            String::new()
        } else {
            format!(
                "; to finish the current server first, run {}",
                shell!("pooldeck run pause {} --after-server", id)
            )
        };
        preview.warnings.push(format!(
            "cordoned until the run is resumed or cancelled: {names}{offer}"
        ));
    }

    // A run that has yielded would continue by itself, so it can still be paused.
    let stays_paused = run.paused.is_some() && run.yielded_to().is_none() && events.is_empty();
    if !stays_paused {
        events.push(event);
    }
    control(id, preview, events)
}

/// Resumes a run. If its remaining steps are worse than what was confirmed, a name must be typed.
pub(super) fn resume(context: &Context<'_>, id: RunId) -> Prepared {
    let snapshot = context.snapshot;
    let run = open_run(snapshot, id)?;
    if run.paused.is_none() && run.waiting.is_empty() {
        return Err(match snapshot.stopped() {
            Some(_) => refusal(id, "is not paused; an emergency stop is set")
                .with_hint(hint!("run {}", suggest!("resume"))),
            None => refusal(id, "is already in that state"),
        });
    }

    let mut preview = asking(snapshot);
    let events = continuation(context, run, &[], &mut preview)?;
    control(id, preview, events)
}

/// Returns the events that make `run` continue after `decided`, and adds its remaining steps to `preview`.
fn continuation(
    context: &Context<'_>,
    run: &Run,
    decided: &[EventKind],
    preview: &mut Preview,
) -> Result<Vec<EventKind>, Diagnostic> {
    let snapshot = context.snapshot;
    let id = run.id();
    require_turn(snapshot, run)?;
    let ResumeCheck {
        mut events,
        skipped,
        rest,
        regressions,
    } = ResumeCheck::new(snapshot, context.site, run, decided, context.now);

    preview.explain("These steps remain:");
    for (server, steps) in &rest.remaining {
        preview.details.push(format!("{server}: {steps}"));
    }
    preview.warnings.extend(rest.unknown);
    for (server, reason) in &skipped {
        preview.warnings.push(format!("skips {server} ({reason})"));
    }
    for change in &rest.blockers {
        preview
            .warnings
            .push(format!("changed since the plan was confirmed: {change}"));
    }

    // A rollback may always resume; otherwise it could never finish.
    if run.rollback.is_none() && !rest.blockers.is_empty() {
        let message = format!("cannot resume run {id}: {}", rest.blockers.join("; "));
        let hint = format!("fix this, or run {}", shell!("pooldeck run cancel {}", id));
        preview.blocker = Some(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
    }

    confirm_regressions(preview, run, &regressions);

    for server in run.waiting.keys().cloned() {
        events.push(EventKind::WaitEnded { server });
    }
    if run.paused.is_some() {
        events.push(EventKind::Resumed {
            by: context.by.to_string(),
        });
    }
    Ok(events)
}

/// Warns of the ways in which the rest of `run` has become worse. Unlike a blocker, the operator can
/// accept them by typing a name.
fn confirm_regressions(preview: &mut Preview, run: &Run, regressions: &Regressions) {
    let Regressions { changes, id } = regressions;
    for change in changes {
        preview
            .warnings
            .push(format!("changed since the plan was confirmed: {change}"));
    }

    // The operator types only one name.
    if changes.is_empty() || matches!(preview.confirm, Some(Confirmation::TypeName { .. })) {
        return;
    }
    if let Some(pool) = run.plan().request.pool() {
        let reason = format!(
            "the remaining steps have become worse: {}",
            changes.join("; ")
        );

        // A script that always passes the pool's name must not accept what it has never seen.
        preview.require_name(&format!("{pool}-{id}"), &reason);
    }
}

/// Cancels or rolls back a run. Resetting nodes that already run pods requires the pool's name.
pub(super) fn roll_back(context: &Context<'_>, id: RunId, cause: RollbackCause) -> Prepared {
    let run = open_run(context.snapshot, id)?;
    require_turn(context.snapshot, run)?;
    if run.rollback.is_some() {
        return Err(refusal(id, "is already in that state"));
    }

    let mut preview = asking(context.snapshot);
    let nodes = run.nodes_lost_on_rollback();
    if !nodes.is_empty()
        && let Some(pool) = run.plan().request.pool()
    {
        let nodes = format::list(&nodes, LISTED_NAMES);
        preview.warnings.push(format!(
            "pods on {nodes} will be deleted with their local data"
        ));
        preview.require_name(pool, "new nodes are reset without a drain");
    }

    if run.halts_on_cancel() {
        let warning = "nothing is undone, so the pool may stay down until it is restored again";
        preview.warnings.push(warning.to_owned());
    } else {
        preview.explain(
            "Each server is rolled back, or completed if it is past its point of no return.",
        );
        if run.any_irreversible() {
            let warning = "evictions are not undone, and servers past their drain may be completed";
            preview.warnings.push(warning.to_owned());
        }
    }

    // Changed members are recorded first, so that nothing is undone on a server that has left.
    let mut events = Vec::from_iter(run.member_changes(&context.snapshot.fleet));
    events.push(EventKind::RollingBack {
        by: context.by.to_string(),
        cause,
    });
    control(id, preview, events)
}

/// Prepares `run resolve`: an operator's answer for a server that holds up a run.
pub(super) fn decide(context: &Context<'_>, answer: &AnswerRequest) -> Prepared {
    let snapshot = context.snapshot;
    let server = &answer.server;
    let run = open_run(snapshot, answer.run)?;
    require_turn(snapshot, run)?;

    let mut events = Vec::from_iter(run.member_changes(&snapshot.fleet));
    events.extend(run.answer(answer, &context.by.to_string())?);
    let mut preview = preview_answer(snapshot, run, answer);

    // The node has been in service since its drain stopped, so it may have new pods and data.
    if run.has_stopped_drain(server) && matches!(answer.reply, Reply::Wait | Reply::Force(_)) {
        let check = ResumeCheck::new(snapshot, context.site, run, &[], context.now);
        confirm_regressions(&mut preview, run, &check.regressions);
    }

    // Skipping the only member that has failed removes the reason for the pause.
    if answer.reply == Reply::Skip && run.can_skip_member(server) && run.is_paused_for(server) {
        let rest = continuation(context, run, &events, &mut preview)?;
        events.extend(rest);
    }
    control(answer.run, preview, events)
}

/// Describes the effect of a valid answer. Forcing anything needs a typed confirmation.
fn preview_answer(snapshot: &Snapshot, run: &Run, answer: &AnswerRequest) -> Preview {
    let server = &answer.server;
    let mut preview = asking(snapshot);

    match (&answer.reply, run.blocked_drain(server)) {
        (Reply::Force(overrides), Some(drain)) => {
            preview.details = drain.force_preview(overrides);
            let name = run.force_confirmation(server, snapshot.is_protected(run));
            preview.require_name(&name, "forcing a drain cannot be undone");
        }
        // Without a blocked drain, the answer forces a gate, a wait for pods or a node test.
        (Reply::Force(_), None) => {
            if let Some(held) = run.held_step(server) {
                preview.explain(&format!("The step reports: {}.", held.reason));
                preview.explain(&format!("This will {}.", held.describe_force()));
            }
            if run.paused.is_some() {
                preview.warnings.push(format!(
                    "the run stays paused until {}",
                    shell!("pooldeck run resume {}", run.id())
                ));
            }
            let name = run.force_confirmation(server, snapshot.is_protected(run));
            preview.require_name(&name, "workloads can be interrupted or lose data");
        }
        (Reply::Wait, _) if run.has_stopped_drain(server) => {
            preview
                .explain("Cordons the node again, and continues the drain if the cause is gone.");
        }
        (Reply::Wait, _) => preview.explain("Restarts the drain's timeout."),
        // `Skip` and `Suggest` remain. Their effect differs between a new server and a member.
        _ if run.can_skip(server) => {
            preview.explain("Its changes are rolled back, and the run continues without it.");
        }
        _ if run.has_failed_test(server) => {
            preview.explain("The node stays cordoned, because it has failed its test.");
        }
        _ => preview.explain("The node is uncordoned and stays in its pool."),
    }
    preview
}

/// Returns the run, unless it is unknown or has ended.
pub(super) fn open_run(snapshot: &Snapshot, id: RunId) -> Result<&Run, Diagnostic> {
    let Some(run) = snapshot.runs.get(&id) else {
        return Err(Diagnostic::not_found("run", id));
    };
    match &run.outcome {
        Some(outcome) => Err(refusal(
            id,
            &format!("has already ended: {}", outcome.label()),
        )),
        None => Ok(run),
    }
}

/// Returns a preview that needs a yes, and warns if no step can start.
fn asking(snapshot: &Snapshot) -> Preview {
    let mut preview = Preview {
        confirm: Some(Confirmation::Yes),
        ..Preview::default()
    };
    if let Some(stop) = snapshot.stopped() {
        preview.warnings.push(format!(
            "{} set an emergency stop; no step starts until `pooldeck resume`",
            stop.by
        ));
    }
    preview
}

/// Returns the work that adds `events` to a run. Fails if there are none, since nothing would change.
fn control(id: RunId, preview: Preview, events: Vec<EventKind>) -> Prepared {
    if events.is_empty() {
        return Err(refusal(id, "is already in that state"));
    }
    Ok((preview, Work::Control(id, events)))
}

pub(super) fn refusal(id: RunId, reason: &str) -> Diagnostic {
    Diagnostic::new(ErrorKind::FailedPrecondition, format!("run {id} {reason}"))
        .with_hint(format!("see {}", shell!("pooldeck run show {}", id)))
}
