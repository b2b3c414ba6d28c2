//! `pooldeck run manual`: prints the remaining steps of a run as shell commands. Needs no captain.

use serde_json::{Value, json};

use super::{CliContext, CliExit, CliResult, follow, open};
use crate::{
    model::RunId,
    run::{
        Outcome, PRUNED,
        manual::{ByHand, Part, Task},
    },
    store::snapshot::Snapshot,
};

pub fn manual(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = open::store(ctx)?;
    let (run, _) = follow::read(opened.store.as_ref(), id)?;
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    let procedure = run.by_hand(&snapshot.fleet);
    if ctx.json() {
        ctx.print_json(&document(&procedure))?;
        return Ok(CliExit::Success);
    }
    if procedure.ways.is_empty() {
        let state = procedure.outcome.as_ref().map_or("open", Outcome::label);
        let ended = format!("run {id}: {}: {state}", procedure.title);
        let reason = if run.is_pruned() {
            PRUNED
        } else {
            "nothing is left to do and nothing is owed"
        };
        return ctx.print_all([ended, reason.to_owned()]);
    }
    if ctx.common.read_only {
        let place = opened.store.location();
        ctx.note(format!(
            "read from `{place}`: if that is a copy, say the commands of pooldeck itself where the fleet's own store is, without `--store`"
        ))?;
    }
    ctx.print_all(procedure.text(None).lines().map(str::to_owned))
}

fn document(procedure: &ByHand) -> Value {
    let ways = procedure.ways.iter().map(|way| {
        let parts: Vec<Value> = way.parts.iter().map(part).collect();
        json!({ "end": way.end.word(), "parts": parts })
    });
    json!({
        "run": procedure.run,
        "title": procedure.title,
        "at": procedure.at,
        "events": procedure.events,
        "outcome": procedure.outcome.as_ref().map(Outcome::label),
        "at_work": procedure.at_work,
        "ways": ways.collect::<Vec<_>>(),
    })
}

fn part(part: &Part) -> Value {
    json!({
        "number": part.number,
        "server": part.server,
        "what": part.what,
        "after": part.after,
        "steps": part.tasks.iter().map(task).collect::<Vec<_>>(),
    })
}

fn task(task: &Task) -> Value {
    let blocks = task
        .blocks
        .iter()
        .map(|block| json!({ "on": block.on, "say": block.say, "commands": block.commands }));
    json!({
        "number": task.step,
        "action": task.action,
        "verb": task.verb,
        "state": task.stands,
        "why": task.why,
        "on": task.on,
        "done_when": task.done_when,
        "blocks": blocks.collect::<Vec<_>>(),
    })
}
