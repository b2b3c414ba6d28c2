//! Prepares the commands that start and control runs.

use pooldeck_model::{Diagnostic, ErrorKind, Member, Pool, RunId, ServerName, hint, suggest};
use pooldeck_planner::{
    ops::{Plan, plan},
    plan::{Confirmation, compare, format, lint},
};

use super::{Preview, Work, prepare::Context};
use crate::{
    rules::resume::{ResumeCheck, require_turn},
    run::{AnswerRequest, EventKind, Reply, RollbackCause, Run},
    store::snapshot::Snapshot,
};

type Prepared = Result<(Preview, Work), Diagnostic>;

/// Plans the request again, and accepts the result if it is valid and no worse than the preview.
pub(super) fn start(context: &Context<'_>, previewed: &Plan) -> Prepared {
    let Snapshot {
        fleet, observed, ..
    } = context.snapshot;
    let mut fresh = plan(
        fleet,
        observed,
        &previewed.request,
        context.now,
        context.site,
    )?;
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
    let (fleet, joining) = (&snapshot.fleet, &next.policy.joining);
    let pools = next
        .pool
        .as_ref()
        .and_then(|planned| Some((planned, fleet.pools.get(&planned.name)?)));
    let (planned, current) = pools.ok_or_else(|| reject("its pool no longer exists".to_owned()))?;
    let mut members = current.members.clone();
    members.extend(
        planned
            .members
            .clone()
            .into_iter()
            .filter(|(name, _)| joining.contains(name)),
    );
    let is_unchanged = |name: &&ServerName| {
        let identity = |member: &Member| (member.machine.clone(), member.address);
        members.get(*name).map(identity) == planned.members.get(*name).map(identity)
    };
    if let Some(name) = next
        .targets()
        .into_iter()
        .chain(&next.control_planes)
        .find(|name| !is_unchanged(name))
    {
        return Err(reject(format!("{name} has left the pool")));
    }
    if let Some(name) = next
        .must_be_enabled()
        .find(|name| !snapshot.is_enabled(name))
    {
        return Err(reject(format!("{name} is no longer enabled")));
    }
    let is_restricted = |name: &&ServerName| {
        fleet
            .tenancies
            .get(*name)
            .is_some_and(|tenancy| !tenancy.allows(&planned.name))
    };
    if let Some(name) = joining.iter().find(is_restricted) {
        return Err(reject(format!("{name} is now restricted to other pools")));
    }
    let pool = Pool {
        desired: planned.desired,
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

/// Pauses a run at once or, with `finishes_servers`, when its current servers are back in service.
pub(super) fn pause(context: &Context<'_>, id: RunId, finishes_servers: bool) -> Prepared {
    let run = open_run(context.snapshot, id)?;
    let (by, current) = (context.by.to_string(), run.current_servers());
    let mut cordoned = run.cordoned();
    let (mut preview, mut events) = (Preview::default(), Vec::new());
    let event = if finishes_servers && !current.is_empty() {
        preview.explain(&format!(
            "The run pauses after it has finished {}.",
            format::list(&current, 8)
        ));
        cordoned.retain(|name| !current.contains(name));
        if run.paused.is_some() {
            events = continuation(context, run, &[], &mut preview)?;
        }
        EventKind::PauseRequested { by }
    } else {
        preview.explain("Steps in progress finish, and no new ones start.");
        let reason = "requested by the operator".to_owned();
        EventKind::Paused { by, reason }
    };
    if !cordoned.is_empty() {
        let names = format::list(cordoned, 8);
        let offer = if finishes_servers || current.is_empty() {
            String::new()
        } else {
            format!(
                "; to finish the current server first, run `pooldeck run pause {id} --after-server`"
            )
        };
        preview.warnings.push(format!(
            "cordoned until the run is resumed or cancelled: {names}{offer}"
        ));
    }
    let is_paused = run.paused.is_some() && run.yielded_to.is_none() && events.is_empty();
    events.extend((!is_paused).then_some(event));
    control(id, preview, events)
}

/// Resumes a run. If its remaining steps are worse than what was confirmed, the pool's name must be typed.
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
    let (snapshot, id) = (context.snapshot, run.id());
    require_turn(snapshot, run)?;
    let ResumeCheck {
        mut events,
        skipped,
        rest,
        regressions,
    } = ResumeCheck::new(snapshot, context.site, run, decided, context.now);
    preview.explain("These steps remain:");
    let remaining = rest.remaining.iter();
    preview
        .details
        .extend(remaining.map(|(server, steps)| format!("{server}: {steps}")));
    preview.warnings.extend(rest.unknown);
    preview.warnings.extend(
        skipped
            .iter()
            .map(|(server, reason)| format!("skips {server} ({reason})")),
    );
    // A rollback may always resume; otherwise it could never finish.
    if run.rollback.is_none() && !rest.blockers.is_empty() {
        let message = format!("cannot resume run {id}: {}", rest.blockers.join("; "));
        let hint = format!("fix this, or run `pooldeck run cancel {id}`");
        preview.blocker = Some(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
    }
    let changes = rest.blockers.iter().chain(&regressions);
    preview
        .warnings
        .extend(changes.map(|change| format!("changed since the plan was confirmed: {change}")));
    if let Some(pool) = run
        .plan()
        .request
        .pool()
        .filter(|_| !regressions.is_empty())
    {
        preview.require_name(
            pool,
            &format!(
                "the remaining steps have become worse: {}",
                regressions.join("; ")
            ),
        );
    }
    let (waits, by) = (run.waiting.keys().cloned(), context.by.to_string());
    events.extend(waits.map(|server| EventKind::WaitEnded { server }));
    events.extend(run.paused.is_some().then_some(EventKind::Resumed { by }));
    Ok(events)
}

/// Cancels or rolls back a run. Resetting nodes that already run pods requires the pool's name.
pub(super) fn roll_back(context: &Context<'_>, id: RunId, is_cancel: bool) -> Prepared {
    let run = open_run(context.snapshot, id)?;
    require_turn(context.snapshot, run)?;
    let mut preview = asking(context.snapshot);
    let nodes = run.nodes_lost_on_rollback();
    if let Some(pool) = run.plan().request.pool().filter(|_| !nodes.is_empty()) {
        let nodes = format::list(&nodes, 8);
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
    let event = EventKind::RollingBack {
        by: context.by.to_string(),
        cause: if is_cancel {
            RollbackCause::Cancel
        } else {
            RollbackCause::Rollback
        },
    };
    let events = run
        .member_changes(&context.snapshot.fleet)
        .into_iter()
        .chain([event]);
    control(id, preview, events.filter(|_| run.rollback.is_none()))
}

pub(super) fn decide(context: &Context<'_>, answer: &AnswerRequest) -> Prepared {
    let (snapshot, server) = (context.snapshot, &answer.server);
    let run = open_run(snapshot, answer.run)?;
    require_turn(snapshot, run)?;
    let mut events = Vec::from_iter(run.member_changes(&snapshot.fleet));
    events.extend(run.answer(answer, &context.by.to_string())?);
    let mut preview = asking(snapshot);
    match (&answer.reply, run.blocked_drain(server)) {
        (Reply::Force(overrides), Some(drain)) => {
            preview.details = drain.force_preview(overrides);
            let name = run.force_confirmation(server, snapshot.is_protected(run));
            preview.require_name(&name, "forcing a drain cannot be undone");
        }
        (Reply::Force(_), None) => {
            let held = run.held_step(server);
            preview
                .details
                .extend(held.map(|it| format!("The step reports: {}.", it.reason)));
            preview
                .details
                .extend(held.map(|it| format!("This will {}.", it.describe_force())));
            if run.paused.is_some() {
                preview.warnings.push(format!(
                    "the run stays paused until `pooldeck run resume {}`",
                    run.id()
                ));
            }
            let name = run.force_confirmation(server, snapshot.is_protected(run));
            preview.require_name(&name, "workloads can be interrupted or lose data");
        }
        (Reply::Wait, _) => preview.explain("Restarts the drain's timeout."),
        _ if run.can_skip(server) => {
            preview.explain("Its changes are rolled back, and the run continues without it.");
        }
        _ if run.has_failed_test(server) => {
            preview.explain("The node stays cordoned, because it has failed its test.");
        }
        _ => preview.explain("The node is uncordoned and stays in its pool."),
    }
    if answer.reply == Reply::Skip && run.can_skip_member(server) && run.is_paused_for(server) {
        let rest = continuation(context, run, &events, &mut preview)?;
        events.extend(rest);
    }
    control(answer.run, preview, events)
}

/// Returns the run, unless it is unknown or has ended.
pub(super) fn open_run(snapshot: &Snapshot, id: RunId) -> Result<&Run, Diagnostic> {
    let run = snapshot.runs.get(&id);
    let run = run.ok_or_else(|| Diagnostic::not_found("run", id))?;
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
    let stop = snapshot.stopped().map(|stop| {
        format!(
            "{} set an emergency stop; no step starts until `pooldeck resume`",
            stop.by
        )
    });
    Preview {
        warnings: stop.into_iter().collect(),
        confirm: Some(Confirmation::Yes),
        ..Preview::default()
    }
}

fn control(id: RunId, preview: Preview, events: impl IntoIterator<Item = EventKind>) -> Prepared {
    let events: Vec<_> = events.into_iter().collect();
    if events.is_empty() {
        return Err(refusal(id, "is already in that state"));
    }
    Ok((preview, Work::Control(id, events)))
}

pub(super) fn refusal(id: RunId, reason: &str) -> Diagnostic {
    Diagnostic::new(ErrorKind::FailedPrecondition, format!("run {id} {reason}"))
        .with_hint(format!("see `pooldeck run show {id}`"))
}
