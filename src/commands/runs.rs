//! Prepares the commands that start and control runs.

use super::{Preview, Work, prepare::Context};
use crate::{
    model::{Diagnostic, ErrorKind, RunId},
    ops::{Plan, plan},
    plan::{Confirmation, compare, format, lint},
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

/// Fails with `Conflict` if `fresh` is worse than the plan that the operator reviewed.
pub fn require_no_regression(previewed: &Plan, fresh: &Plan) -> Result<(), Diagnostic> {
    let worse = compare::regressions(previewed, fresh);
    if worse.is_empty() {
        return Ok(());
    }
    let message = format!("changed since the preview: {}", worse.join("; "));
    Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint("review and confirm the new plan"))
}

pub(super) fn pause(context: &Context<'_>, id: RunId) -> Prepared {
    let run = open_run(context.snapshot, id)?;
    let event = EventKind::Paused {
        by: context.by.to_string(),
        reason: "requested by the operator".to_owned(),
    };
    let mut preview = Preview::default();
    preview.explain("Steps in progress finish, and no new ones start.");
    control(id, preview, run.paused.is_none().then_some(event))
}

/// Resumes a run if its remaining steps are no worse than what was confirmed.
pub(super) fn resume(context: &Context<'_>, id: RunId) -> Prepared {
    let snapshot = context.snapshot;
    let run = open_run(snapshot, id)?;
    if run.paused.is_none() && run.waiting.is_empty() && snapshot.stopped().is_some() {
        let error = refusal(id, "is not paused; an emergency stop is set");
        return Err(error.with_hint("run `pooldeck resume`"));
    }
    let is_enabled = |name: &_| snapshot.is_enabled(name);
    let rest = run.resume_preview(
        &snapshot.fleet,
        &snapshot.observed,
        &is_enabled,
        context.now,
    );
    let mut preview = asking(snapshot);
    preview.explain("These steps remain:");
    let remaining = rest.remaining.iter();
    preview
        .details
        .extend(remaining.map(|(server, steps)| format!("{server}: {steps}")));
    preview.warnings.extend(rest.unknown);
    // A rollback may always resume; otherwise it could never finish.
    if run.rollback.is_none() && !rest.blockers.is_empty() {
        let message = format!("cannot resume run {id}: {}", rest.blockers.join("; "));
        let hint = format!("fix this, or run `pooldeck run cancel {id}`");
        preview.blocker = Some(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
    }
    let changes = rest.blockers.iter();
    preview
        .warnings
        .extend(changes.map(|it| format!("changed since the plan was confirmed: {it}")));
    let waits = run.waiting.keys().cloned();
    let by = context.by.to_string();
    let events = waits.map(|server| EventKind::WaitEnded { server });
    control(
        id,
        preview,
        events.chain(run.paused.is_some().then_some(EventKind::Resumed { by })),
    )
}

/// Cancels or rolls back a run. Resetting nodes that already run pods requires the pool's name.
pub(super) fn roll_back(context: &Context<'_>, id: RunId, is_cancel: bool) -> Prepared {
    let run = open_run(context.snapshot, id)?;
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
    control(id, preview, run.rollback.is_none().then_some(event))
}

pub(super) fn decide(context: &Context<'_>, answer: &AnswerRequest) -> Prepared {
    let (snapshot, server) = (context.snapshot, &answer.server);
    let run = open_run(snapshot, answer.run)?;
    let events = run.answer(answer, &context.by.to_string())?;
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
        _ => preview.explain("The node is uncordoned and stays in its pool."),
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
