
use jiff::Timestamp;
use serde_json::json;

use super::super::{
    CliResult, CliExit, CliError, CliContext,
    ask::{self, CommandReceipt},
    confirm, follow, knowledge,
    open::{self, OpenStore},
    summon,
};
use crate::{
    fleet::{RunId, ServerName},
    run::Outcome,
    store::{record::CommandKind, snapshot::Snapshot},
};

pub(super) fn control(ctx: &mut CliContext<'_>, id: RunId, what: CommandKind) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    let (run, _) = follow::read(opened.store.as_ref(), id)?;
    if let Some(outcome) = &run.outcome {
        return Err(CliError::Failed(format!(
            "run {id} has ended: {}\nhint: `pooldeck run show {id}` shows how",
            outcome.label()
        )));
    }
    let started = summon::captain(ctx, &opened)?;
    let ends = matches!(what, CommandKind::Cancel(_) | CommandKind::Rollback(_));
    let nodes = run.nodes_lost_on_rollback().into_iter().map(ServerName::as_str);
    let nodes = nodes.collect::<Vec<_>>().join(", ");
    if ends && !nodes.is_empty() {
        ctx.note(format!(
            "pods run on {nodes} by now: they end there, with their local data"
        ))?;
    }
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    if let Some(stop) = snapshot.stopped()
        && !matches!(what, CommandKind::Pause(_))
    {
        ctx.note(format!(
            "{} said stop: no server is touched until `pooldeck stop --clear`",
            stop.by
        ))?;
    }
    match what {
        CommandKind::Resume(_) => confirm_resume(ctx, &opened, started, id)?,
        CommandKind::Cancel(_) => {
            let then = "each server is undone, or finished where it is too late for that";
            confirm::yes(ctx, &format!("run {id} ends: {then}"))?;
        }
        CommandKind::Rollback(_) => {
            let then = if run.any_irreversible() {
                "it is too late to undo some server, so that it is finished there"
            } else {
                "what it changed is undone"
            };
            confirm::yes(ctx, &format!("run {id} ends: {then}"))?;
        }
        _ => (),
    }
    let (done, goes_on) = match what {
        CommandKind::Pause(_) => ("paused: what runs ends, nothing new starts", "resume"),
        CommandKind::Resume(_) => ("goes on", "show"),
        _ => ("is being ended", "show"),
    };
    let rolls_back = matches!(what, CommandKind::Rollback(_));
    match ask::submit(ctx, &opened, what)? {
        CommandReceipt::Run(run) if ends && ctx.waits() => {
            let exit = follow::follow(ctx, &opened, run, None)?;
            let (run, _) = follow::read(opened.store.as_ref(), run)?;
            let done = rolls_back && run.outcome == Some(Outcome::RolledBack);
            Ok(if done { CliExit::Success } else { exit })
        }
        CommandReceipt::Run(run) => {
            if ctx.json() {
                ctx.print_json(&json!({ "run": { "id": run } }))?;
            } else {
                ctx.print(format!(
                    "run {run} {done}\nhint: `pooldeck run {goes_on} {run}`"
                ))?;
            }
            Ok(CliExit::Success)
        }
        CommandReceipt::Done(text) => ctx.done(text),
    }
}

fn confirm_resume(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    started: Option<Timestamp>,
    id: RunId,
) -> Result<(), CliError> {
    knowledge::wait(ctx, opened, started)?;
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    let Some(run) = snapshot.runs.get(&id) else {
        return Ok(());
    };
    let rest = run.resume_preview(
        &snapshot.fleet,
        &snapshot.observed,
        &|name| snapshot.is_enabled(name),
        ctx.now(),
    );
    ctx.note(format!("ahead of run {id}, {}:", run.plan().summary.title))?;
    for (server, steps) in &rest.remaining {
        ctx.note(format!("  {server}  {steps}"))?;
    }
    for unknown in &rest.unknown {
        ctx.note(format!("  unknown  {unknown}"))?;
    }
    for worse in &rest.blockers {
        ctx.note(format!("  worse than was confirmed  {worse}"))?;
    }
    confirm::yes(ctx, &format!("run {id} goes on"))
}
