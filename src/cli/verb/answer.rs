
use serde_json::json;

use super::super::{CliResult, CliExit, CliError, CliContext, args::ResolveAction, ask, confirm, follow, open, summon};
use crate::{
    fleet::{RunId, ServerName},
    run::{Reply, AnswerRequest},
    store::{record::CommandKind, snapshot::Snapshot},
};

pub fn resolve(
    ctx: &mut CliContext<'_>,
    id: RunId,
    server: &ServerName,
    action: ResolveAction,
    budget: Option<&String>,
) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    follow::read(opened.store.as_ref(), id)?;
    let reply = match (action, budget) {
        (ResolveAction::KeepWaiting, None) => Reply::Wait,
        (ResolveAction::PutBack, None) => Reply::Back,
        (ResolveAction::Another, None) => Reply::Another,
        (ResolveAction::GoOnWithout, None) => Reply::Without,
        (ResolveAction::Evict, Some(budget)) => Reply::Force(budget.clone()),
        _ => {
            let reason = "`--budget` belongs to `evict`, and to nothing else";
            return Err(CliError::Usage(format!("{reason}\nhint: leave it out")));
        }
    };
    summon::captain(ctx, &opened)?;
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    let typed = if let Reply::Force(budget) = &reply {
        Some(confirm_force(ctx, &snapshot, id, server, budget)?)
    } else {
        confirm::yes(ctx, &format!("run {id}, {server}: {}", reply.describe()))?;
        None
    };
    let words = reply.describe();
    let word = AnswerRequest {
        run: id,
        server: server.clone(),
        reply,
        typed,
    };
    ask::submit(ctx, &opened, CommandKind::Decide(word))?;
    if ctx.json() {
        ctx.print_json(&json!({ "run": { "id": id } }))?;
    } else {
        ctx.print(format!(
            "run {id}, {server}: {words}\nhint: `pooldeck run show {id} --wait` follows it"
        ))?;
    }
    Ok(CliExit::Success)
}

fn confirm_force(
    ctx: &mut CliContext<'_>,
    snapshot: &Snapshot,
    id: RunId,
    server: &ServerName,
    budget: &str,
) -> Result<String, CliError> {
    let run = snapshot.runs.get(&id);
    let Some((run, blockade)) = run.and_then(|run| Some((run, run.blocked_drain(server)?))) else {
        return Err(CliError::Failed(format!(
            "no drain of {server} waits in run {id}\nhint: `pooldeck run show {id}` shows what it waits for"
        )));
    };
    for line in blockade.override_effects(budget) {
        ctx.note(line)?;
    }
    let reply = Reply::Force(budget.to_owned());
    let protected = snapshot.is_protected(run);
    let wanted = reply.required_confirmation(run, protected).unwrap_or_default();
    confirm::name(ctx, &wanted, "its budget says no to this")
}
