//! The steps common to every operation: preview, confirm, submit and follow.

use std::io;

use super::{
    CliContext, CliError, CliExit, CliResult, confirm, follow,
    json::PlanJson,
    preview,
    session::{self, Accepted},
    style::OutputStyle,
};
use crate::{
    client,
    model::{Diagnostic, ErrorKind},
    plan::{Plan, Request},
    run::StepTimings,
    status::review::PlanReview,
    store::command::CommandKind,
};

/// Previews `request` and, once it is confirmed, has the captain execute it.
pub fn run(ctx: &mut CliContext<'_>, request: &Request) -> CliResult {
    if !ctx.flags.plan_only {
        ctx.require_writable()?;
    }
    let opened = session::open_for_planning(ctx)?;
    let snapshot = opened.snapshot()?;
    if let Some(error) = snapshot.inventory.blocking_error() {
        return Err(CliError::Usage(error));
    }
    let plan = client::preview(&snapshot, request, ctx.now())?;
    check_plan_id(ctx, &plan)?;
    let timings = StepTimings::from_runs(&snapshot.runs, None);
    let review = PlanReview::new(&plan, &timings);
    let document = PlanJson::from(&plan);

    if ctx.flags.plan_only || plan.is_empty() {
        if ctx.flags.json {
            ctx.print_json(&document)?;
        } else {
            let style = OutputStyle::detect(&io::stdout());
            ctx.print_styled(&preview::lines(ctx, &plan, &review, style))?;
        }
        if plan.is_empty() {
            ctx.note("nothing to do")?;
        }
        return Ok(CliExit::Success);
    }

    if !ctx.flags.json || ctx.interactive {
        let style = OutputStyle::detect(&io::stderr());
        ctx.note_styled(&preview::lines(ctx, &plan, &review, style))?;
    }
    let typed = confirm::plan(ctx, &plan)?;
    let plan = Box::new(plan);
    let id = match session::submit(ctx, &opened, CommandKind::Confirm { plan, typed })? {
        Accepted::Run(id) => id,
        Accepted::Done(message) => {
            let error = Diagnostic::new(ErrorKind::Internal, "the captain did not start a run");
            return Err(error.with_cause(message).into());
        }
    };
    if ctx.waits() {
        ctx.note(format!("run {id} started"))?;
        return follow::follow(ctx, &opened, id, Some(document));
    }
    follow::detach(ctx, &opened, id, Some(document), "started")
}

/// Fails if `--plan` names a different plan than the current one.
fn check_plan_id(ctx: &CliContext<'_>, plan: &Plan) -> CliResult<()> {
    match &ctx.flags.plan {
        Some(reviewed) if !plan.id.0.starts_with(reviewed) => Err(CliError::failed(
            ErrorKind::Conflict,
            format!(
                "the plan has changed from {reviewed} to {}",
                plan.id.short()
            ),
            format!("review it with `{} --plan-only`", plan.request),
        )),
        _ => Ok(()),
    }
}
