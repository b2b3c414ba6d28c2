//! `pooldeck run`: inspects and controls runs.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{ResolveAction, RunCommand},
    autostart, confirm, events, follow,
    format::{age, first_line, or_empty, took},
    freshness, open,
    open::OpenStore,
    submit,
    submit::CommandReceipt,
    table::{Align, table},
};
use crate::{
    model::{RunId, ServerName},
    run::{AnswerRequest, Outcome, PRUNED, Reply, Run},
    status::HistoryEntry,
    store::{
        record::{CommandKind, OutputLine, seen_key},
        snapshot,
        snapshot::Snapshot,
    },
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &RunCommand) -> CliResult {
    match *command {
        RunCommand::Answer {
            id,
            ref server,
            answer,
            ref budget,
        } => resolve(ctx, id, server, answer, budget.as_ref()),
        RunCommand::List => list(ctx),
        RunCommand::History => history(ctx),
        RunCommand::Show { id } => show(ctx, id),
        RunCommand::Logs { id } => logs(ctx, id),
        RunCommand::ByHand { id } => super::manual::manual(ctx, id),
        RunCommand::Pause { id } => control(ctx, id, CommandKind::Pause(id)),
        RunCommand::Resume { id } => control(ctx, id, CommandKind::Resume(id)),
        RunCommand::Cancel { id } => control(ctx, id, CommandKind::Cancel(id)),
        RunCommand::Rollback { id } => control(ctx, id, CommandKind::Rollback(id)),
    }
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = open::store(ctx)?;
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    if snapshot.runs.values().any(Run::is_open) {
        attend(ctx, &opened)?;
    }
    let newest_first = || snapshot.runs.values().rev();
    if ctx.json() {
        let runs: Vec<Value> = newest_first().map(super::json::run_in_short).collect();
        ctx.print_json(&json!({ "stop": snapshot.stop, "runs": runs }))?;
        return Ok(CliExit::Success);
    }
    let now = ctx.now();
    let row = |run: &Run| {
        let (done, all) = run.step_counts();
        [
            run.id().to_string(),
            run.plan().summary.title.clone(),
            if run.is_open() && snapshot.stopped().is_some() {
                "stopped".to_owned()
            } else {
                events::state(run).to_owned()
            },
            or_empty((!run.is_pruned()).then(|| format!("{done} of {all}"))),
            took(
                run.record.accepted,
                if run.is_open() {
                    now
                } else {
                    run.last_event_at
                },
            ),
            age(run.record.accepted, now),
            run.record.by.clone(),
        ]
    };
    let heading = [
        ("RUN", Align::Right),
        ("WHAT", Align::Left),
        ("STATE", Align::Left),
        ("STEPS", Align::Right),
        ("TOOK", Align::Right),
        ("AGE", Align::Right),
        ("BY", Align::Left),
    ];
    ctx.print_all(table(heading, &newest_first().map(row).collect::<Vec<_>>()))
}

fn show(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = open::store(ctx)?;
    let (run, _) = follow::read(opened.store.as_ref(), id)?;
    if run.is_open() {
        attend(ctx, &opened)?;
    }
    if ctx.common.wait && (run.is_open() || ctx.json()) {
        return follow::follow(ctx, &opened, id, None);
    }
    print_run(ctx, &opened, &run)?;
    let waited_for = run.outcome.as_ref().filter(|_| ctx.common.wait);
    Ok(waited_for.map_or(CliExit::Success, follow::exit))
}

fn attend(ctx: &mut CliContext<'_>, opened: &OpenStore) -> Result<(), CliError> {
    match autostart::attend(ctx, opened) {
        Err(CliError::Failed(reason)) => ctx.note(reason),
        other => other.map(drop),
    }
}

fn print_run(ctx: &mut CliContext<'_>, opened: &OpenStore, run: &Run) -> CliResult {
    if ctx.json() {
        ctx.print_json(&super::json::run(run))?;
        return Ok(CliExit::Success);
    }
    ctx.print_all(events::result_lines(run))?;
    ctx.print(format!(
        "{}, plan {}, {}",
        run.record.by,
        run.plan().id.short(),
        run.plan().request
    ))?;
    if let Some((by, reason)) = &run.paused {
        ctx.print(format!("paused by {by}: {reason}"))?;
    }
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    if let Some(reason) = snapshot
        .captain
        .and_then(|it| it.blocked_reason)
        .filter(|_| run.is_open())
    {
        let then = "it goes on by itself when that is over";
        ctx.print(format!("nothing new starts: {reason}; {then}"))?;
    }
    for (server, reason) in &run.waiting {
        ctx.print(format!("{server} waits: {reason}"))?;
    }
    ctx.print_all(events::blocked_drain_lines(run))?;
    let cluster = run.plan().request.pool();
    if let Some(cluster) = cluster.and_then(|pool| snapshot.observed.pools.get(pool)) {
        let homeless = run
            .blocked_drains()
            .filter_map(|it| it.unschedulable_replacement(cluster));
        ctx.print_all(homeless)?;
    }
    if run.is_pruned() {
        return ctx.print_all([PRUNED.to_owned()]);
    }
    if run.is_stuck() {
        let id = run.id();
        let hint = format!("hint: `pooldeck run by-hand {id}` says how to go on without pooldeck");
        ctx.print(hint)?;
    }
    ctx.print("")?;
    ctx.print_all(steps(run))
}

fn steps(run: &Run) -> Vec<String> {
    let rows: Vec<[String; 6]> = run
        .progress()
        .map(|(step, progress)| {
            let time = progress.started_at.zip(progress.ended_at);
            let again = (progress.attempt > 1).then(|| format!("attempt {}", progress.attempt));
            let reason =
                super::json::why(&progress.state).map(|reason| first_line(reason).to_owned());
            [
                step.id.0.to_string(),
                step.target.to_string(),
                step.action.name().to_owned(),
                run.step_status(step, progress).to_string(),
                or_empty(time.map(|(began, ended)| took(began, ended))),
                or_empty(reason.or(again)),
            ]
        })
        .collect();
    let heading = [
        ("STEP", Align::Right),
        ("SERVER", Align::Left),
        ("WHAT", Align::Left),
        ("STATE", Align::Left),
        ("TOOK", Align::Right),
        ("WHY", Align::Left),
    ];
    table(heading, &rows)
}

fn logs(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = open::store(ctx)?;
    let store = opened.store.as_ref();
    let (run, happened) = follow::read(store, id)?;
    let mut lines: Vec<(jiff::Timestamp, String)> = happened
        .iter()
        .filter_map(|event| Some((event.at, events::line(&run, event)?)))
        .collect();
    for step in &run.plan().steps {
        let key = seen_key::lines(id, step.id);
        if let Some(text) = store.read_cache(&key)?.remove(&key) {
            let output: Vec<OutputLine> = snapshot::decode(&key, &text)?;
            let about = |line: OutputLine| {
                let what = step.action.name();
                let text = format!(
                    "{}  {}  {what}: {}",
                    events::clock(line.at),
                    step.target,
                    line.text
                );
                (line.at, text)
            };
            lines.extend(output.into_iter().map(about));
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    if ctx.json() {
        let line = |(at, text): &(jiff::Timestamp, String)| json!({ "at": at, "text": text });
        let lines: Vec<Value> = lines.iter().map(line).collect();
        ctx.print_json(&json!({ "run": id, "lines": lines }))?;
        return Ok(CliExit::Success);
    }
    let pruned = run.is_pruned().then(|| PRUNED.to_owned());
    ctx.print_all(lines.into_iter().map(|(_, line)| line).chain(pruned))
}

pub fn history(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = open::store(ctx)?;
    let status = open::read(ctx, &opened)?;
    if ctx.json() {
        let acts: Vec<Value> = status.history.iter().map(history_document).collect();
        ctx.print_json(&json!({ "history": acts }))?;
        return Ok(CliExit::Success);
    }
    let now = ctx.now();
    let row = |act: &HistoryEntry| {
        [
            age(act.at, now),
            or_empty(act.key.run()),
            or_empty(act.plan.clone()),
            act.by.clone(),
            act.description.clone(),
        ]
    };
    let heading = [
        ("AGE", Align::Right),
        ("RUN", Align::Right),
        ("PLAN", Align::Left),
        ("WHO", Align::Left),
        ("WHAT", Align::Left),
    ];
    let rows: Vec<[String; 5]> = status.history.iter().map(row).collect();
    ctx.print_all(table(heading, &rows))
}

fn history_document(act: &HistoryEntry) -> Value {
    json!({
        "at": act.at,
        "by": act.by,
        "run": act.key.run(),
        "plan": act.plan,
        "what": act.description,
    })
}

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
    let started = autostart::captain(ctx, &opened)?;
    let ends = matches!(what, CommandKind::Cancel(_) | CommandKind::Rollback(_));
    let nodes = run
        .nodes_lost_on_rollback()
        .into_iter()
        .map(ServerName::as_str);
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
    match submit::submit(ctx, &opened, what)? {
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
    freshness::wait(ctx, opened, started)?;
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
        (ResolveAction::PutBack, None) => Reply::Revert,
        (ResolveAction::Another, None) => Reply::Suggest,
        (ResolveAction::GoOnWithout, None) => Reply::Skip,
        (ResolveAction::Evict, Some(budget)) => Reply::Force(budget.clone()),
        _ => {
            let reason = "`--budget` belongs to `evict`, and to nothing else";
            return Err(CliError::Usage(format!("{reason}\nhint: leave it out")));
        }
    };
    autostart::captain(ctx, &opened)?;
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
    submit::submit(ctx, &opened, CommandKind::Decide(word))?;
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
    let wanted = reply
        .required_confirmation(run, protected)
        .unwrap_or_default();
    confirm::name(ctx, &wanted, "its budget says no to this")
}
