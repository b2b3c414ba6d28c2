//! Previews an operation, asks for confirmation and submits it.

use super::{
    CliContext, CliError, CliExit, CliResult, autostart, follow, freshness, json, open,
    open::OpenStore, preview, submit, submit::CommandReceipt,
};
use crate::{
    plan::{Confirmation, Plan, Request, plan},
    run::StepTimings,
    store::{record, record::CommandKind, snapshot::Snapshot},
};

pub fn request(ctx: &mut CliContext<'_>, request: &Request) -> CliResult {
    if !ctx.common.plan_only {
        ctx.require_writable()?;
    }
    let opened = open::store(ctx)?;
    if !ctx.common.read_only {
        let started = autostart::captain(ctx, &opened)?;
        freshness::wait(ctx, &opened, started)?;
    }
    let (plan, times) = preview(ctx, &opened, request)?;
    is_the_plan(ctx, &plan)?;
    if ctx.common.plan_only {
        show(ctx, &plan, &times)?;
        return Ok(CliExit::Success);
    }
    if plan.is_empty() {
        show(ctx, &plan, &times)?;
        match &plan.summary.cannot_shrink {
            Some(reason) => ctx.note(format!("there is nothing to do: {reason}"))?,
            None => ctx.note("there is nothing to do: it is as was asked")?,
        }
        return Ok(CliExit::Success);
    }
    if !ctx.json() || ctx.interactive {
        for line in preview::lines(&plan, &times, &ctx.common) {
            ctx.note(line)?;
        }
    }
    let typed = confirmed(ctx, &plan)?;
    let document = json::plan(&plan);
    let what = CommandKind::Confirm {
        plan: Box::new(plan),
        typed,
    };
    match submit::submit(ctx, &opened, what)? {
        CommandReceipt::Run(run) => follow::accepted(ctx, &opened, run, Some(&document)),
        CommandReceipt::Done(text) => Err(CliError::Failed(text)),
    }
}

fn preview(
    ctx: &CliContext<'_>,
    opened: &OpenStore,
    request: &Request,
) -> Result<(Plan, StepTimings), CliError> {
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    if let Some(reason) = snapshot.inventory.blocking_error() {
        return Err(CliError::Usage(reason.to_string()));
    }
    let captain = snapshot.captain.as_ref();
    let site = captain
        .map(record::ControllerStatus::site)
        .unwrap_or_default();
    plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        ctx.now(),
        &site,
    )
    .map(|plan| (plan, StepTimings::from_runs(&snapshot.runs, None)))
    .map_err(|error| CliError::Failed(error.to_string()))
}

fn show(ctx: &mut CliContext<'_>, plan: &Plan, times: &StepTimings) -> Result<(), CliError> {
    if ctx.json() {
        return ctx.print_json(&json::plan(plan));
    }
    for line in preview::lines(plan, times, &ctx.common) {
        ctx.print(line)?;
    }
    Ok(())
}

fn is_the_plan(ctx: &CliContext<'_>, plan: &Plan) -> Result<(), CliError> {
    let Some(wanted) = &ctx.common.plan else {
        return Ok(());
    };
    if wanted.len() < 4 {
        return Err(CliError::Usage(format!(
            "`{wanted}` is too short for a plan's id\nhint: give at least 4 characters of it"
        )));
    }
    if plan.id.0.starts_with(wanted.as_str()) {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "the plan is another one now: `{}` instead of `{wanted}`\nhint: read it with `{} --plan-only`",
        plan.id.short(),
        plan.request
    )))
}

fn confirmed(ctx: &mut CliContext<'_>, plan: &Plan) -> Result<Option<String>, CliError> {
    match &plan.summary.confirm {
        Confirmation::Yes if ctx.common.yes => Ok(None),
        Confirmation::Yes => match (ctx.common.confirm.clone(), plan.request.pool()) {
            (Some(typed), Some(pool)) if typed == pool.as_str() => Ok(Some(typed)),
            (Some(typed), _) => Err(other_name(&typed)),
            (None, _) if ctx.interactive => match ctx.prompt("y confirms, everything else cancels:")? {
                answer if answer == "Y" || answer == "y" => Ok(None),
                _ => Err(not_confirmed()),
            },
            (None, _) => Err(CliError::Failed(
                "nothing was changed: this has to be confirmed, and there is no terminal to ask\nhint: add `--yes`, or `--plan-only` to look"
                    .to_owned(),
            )),
        },
        Confirmation::TypeName { name, reason } => self::name(ctx, name, reason).map(Some),
    }
}

pub fn name(ctx: &mut CliContext<'_>, name: &str, reason: &str) -> Result<String, CliError> {
    let typed = match ctx.common.confirm.clone() {
        Some(given) if given == name => given,
        Some(given) => return Err(other_name(&given)),
        None if ctx.interactive => ctx.prompt(&format!("{reason}\ntype {name} to confirm:"))?,
        None => {
            return Err(CliError::Failed(format!(
                "nothing was changed: {reason}, so the name has to be given\nhint: add `--confirm {}`; `--yes` is not enough here",
                word(name)
            )));
        }
    };
    if typed == name {
        Ok(typed)
    } else {
        Err(not_confirmed())
    }
}

fn word(name: &str) -> String {
    if name.contains(' ') {
        format!("\"{name}\"")
    } else {
        name.to_owned()
    }
}

fn other_name(typed: &str) -> CliError {
    CliError::Failed(format!(
        "nothing was changed: `{typed}` is not the name that was asked for\nhint: `--confirm` takes the name as the preview writes it"
    ))
}

fn not_confirmed() -> CliError {
    CliError::Failed(
        "nothing was changed\nhint: the same command shows the preview again".to_owned(),
    )
}

pub fn yes(ctx: &mut CliContext<'_>, question: &str) -> Result<(), CliError> {
    if ctx.common.yes {
        return Ok(());
    }
    if !ctx.interactive {
        return Err(CliError::Failed(format!(
            "nothing was changed: {question}, and there is no terminal to ask\nhint: add `--yes`"
        )));
    }
    match ctx.prompt(&format!("{question}. y confirms:"))?.as_str() {
        "Y" | "y" => Ok(()),
        _ => Err(not_confirmed()),
    }
}
