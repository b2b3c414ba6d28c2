//! `pooldeck run`: inspects and controls runs.

use serde_json::{Value, json};

use super::{
    super::{
        CliResult, CliExit, CliError, CliContext,
        args::RunCommand,
        document, events, follow,
        open::{self, OpenStore},
        summon,
        table::{Align, table},
        words::{age, first_line, or_empty, took},
    },
    steer::control,
};
use crate::{
    fleet::RunId,
    run::{PRUNED, Run},
    store::{
        record::{OutputLine, CommandKind, seen_key},
        snapshot::{self, Snapshot},
    },
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &RunCommand) -> CliResult {
    match *command {
        RunCommand::Answer {
            id,
            ref server,
            answer,
            ref budget,
        } => super::answer::resolve(ctx, id, server, answer, budget.as_ref()),
        RunCommand::List => list(ctx),
        RunCommand::History => super::history::history(ctx),
        RunCommand::Show { id } => show(ctx, id),
        RunCommand::Logs { id } => logs(ctx, id),
        RunCommand::ByHand { id } => super::by_hand::manual(ctx, id),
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
        let runs: Vec<Value> = newest_first().map(document::run_in_short).collect();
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
                if run.is_open() { now } else { run.last_event_at },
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
    match summon::attend(ctx, opened) {
        Err(CliError::Failed(reason)) => ctx.note(reason),
        other => other.map(drop),
    }
}

fn print_run(ctx: &mut CliContext<'_>, opened: &OpenStore, run: &Run) -> CliResult {
    if ctx.json() {
        ctx.print_json(&document::run(run))?;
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
        let homeless = run.blocked_drains().filter_map(|it| it.unschedulable_replacement(cluster));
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
            let reason = document::why(&progress.state).map(|reason| first_line(reason).to_owned());
            [
                step.id.0.to_string(),
                step.target.to_string(),
                step.action.name().to_owned(),
                run.step_label(step, progress).to_owned(),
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
