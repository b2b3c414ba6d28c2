//! `pooldeck run`: inspects and controls runs.

use jiff::Timestamp;

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{ResolveAction, ResolveArgs, RunCommand},
    confirm, events, follow,
    json::{HistoryJson, LogLineJson, RunDetailJson, RunListJson, RunLogsJson},
    manual, preview, progress, session,
    style::OutputStyle,
    table::{
        Align::{Left, Right},
        field, or_dash, table,
    },
};
use crate::{
    client::{self, OpenStore},
    model::{Diagnostic, ErrorKind, RunId, ServerName},
    run::{AnswerRequest, Outcome, PRUNED, Reply, Run, StepState},
    status::{
        HistoryEntry,
        format::{elapsed, exact_age},
        progress::RunProgress,
        workloads::WorkloadTable,
    },
    store::{command::CommandKind, snapshot::Snapshot},
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &RunCommand) -> CliResult {
    match *command {
        RunCommand::List => list(ctx),
        RunCommand::History => history(ctx),
        RunCommand::Show { id } => show(ctx, id),
        RunCommand::Logs { id } => logs(ctx, id),
        RunCommand::Pause { id } => pause(ctx, id),
        RunCommand::Resume { id } => resume(ctx, id),
        RunCommand::Resolve(ref args) => resolve(ctx, args),
        RunCommand::Cancel { id } => abort(ctx, id, CommandKind::Cancel(id)),
        RunCommand::Rollback { id } => abort(ctx, id, CommandKind::Rollback(id)),
        RunCommand::Manual { id, script } => manual::manual(ctx, id, script),
    }
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = session::open(ctx)?;
    let snapshot = opened.snapshot()?;
    if snapshot.runs.values().any(Run::is_open) {
        start_captain_or_warn(ctx, &opened)?;
    }
    if ctx.flags.json {
        return ctx.print_json(&RunListJson::from(&snapshot));
    }
    let now = ctx.now();
    let heading = [
        ("RUN", Right),
        ("OPERATION", Left),
        ("STATE", Left),
        ("STEPS", Right),
        ("DURATION", Right),
        ("AGE", Right),
        ("USER", Left),
    ];
    let cells = |run: &Run| {
        let (verified, total) = run.step_counts();
        let is_stopped = run.is_open() && snapshot.stop_of(run).is_some();
        let state = if is_stopped {
            "stopped"
        } else {
            events::state(run)
        };
        let end = if run.is_open() {
            now
        } else {
            run.last_event_at
        };
        [
            run.id().to_string(),
            run.plan().summary.title.clone(),
            state.to_owned(),
            or_dash((!run.is_pruned()).then(|| format!("{verified}/{total}"))),
            elapsed(end.duration_since(run.record.accepted)),
            exact_age(run.record.accepted, now),
            run.record.by.clone(),
        ]
    };
    let rows: Vec<_> = snapshot.runs.values().rev().map(cells).collect();
    ctx.print_all(table(heading, &rows))
}

/// Formats the first five of `runs` for `pool show` and `server show`.
pub fn recent<'r>(runs: impl Iterator<Item = &'r Run>, now: Timestamp) -> Vec<String> {
    let line = |run: &Run| {
        let (title, state) = (&run.plan().summary.title, events::state(run));
        let age = exact_age(run.record.accepted, now);
        field(
            &format!("Run {}", run.id()),
            format!("{title} ({state}, {age} ago)"),
        )
    };
    runs.take(5).map(line).collect()
}

fn history(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::open(ctx)?.status()?;
    if ctx.flags.json {
        return ctx.print_json(&HistoryJson::new(status.history.iter()));
    }
    let now = ctx.now();
    let heading = [
        ("AGE", Right),
        ("RUN", Right),
        ("PLAN", Left),
        ("USER", Left),
        ("EVENT", Left),
    ];
    let cells = |entry: &HistoryEntry| {
        [
            exact_age(entry.at, now),
            or_dash(entry.key.run()),
            or_dash(entry.plan.as_ref()),
            entry.by.clone(),
            entry.description.clone(),
        ]
    };
    let rows: Vec<_> = status.history.iter().map(cells).collect();
    ctx.print_all(table(heading, &rows))
}

/// An open run needs a captain, but must be viewable even if none can start (on a full disk).
fn start_captain_or_warn(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    match session::try_ensure_captain(ctx, opened) {
        Err(CliError::Failed(error)) => ctx.warn(error),
        other => other.map(drop),
    }
}

fn show(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = session::open(ctx)?;
    let (run, _) = client::read_run(&*opened.store, id)?;
    if run.is_open() {
        start_captain_or_warn(ctx, &opened)?;
    }
    // With `--wait`, the JSON shape and exit code must not depend on whether the run already ended.
    let wait = ctx.flags.wait == Some(true);
    if wait && (run.is_open() || ctx.flags.json) {
        return follow::follow(ctx, &opened, id, None);
    }
    if ctx.flags.json {
        return ctx.print_json(&RunDetailJson::from(&run));
    }
    let progress = RunProgress::new(&run, ctx.now());
    ctx.print_all(detail_lines(&opened.snapshot()?, &run, &progress))?;
    if !run.is_pruned() {
        ctx.print("")?;
        ctx.print_styled(&progress::table(&progress))?;
        let workloads = WorkloadTable::compared(&run);
        if !workloads.rows.is_empty() {
            let style = OutputStyle::detect(&std::io::stdout());
            ctx.print("")?;
            ctx.print_styled(&preview::workloads(&workloads, ctx.flags.verbose, style))?;
        }
        if ctx.flags.verbose {
            ctx.print("")?;
            ctx.print_all(step_table(&run))?;
        }
    }
    Ok(run
        .outcome
        .as_ref()
        .filter(|_| wait)
        .map_or(CliExit::Success, follow::exit))
}

fn detail_lines(snapshot: &Snapshot, run: &Run, progress: &RunProgress) -> Vec<String> {
    let (id, plan) = (run.id(), run.plan());
    let mut lines = events::result_lines(run);
    lines.push(format!(
        "started by {}, plan {}: {}",
        run.record.by,
        plan.id.short(),
        plan.request
    ));
    if run.is_open() {
        if let Some((by, reason)) = &run.paused {
            lines.push(format!("paused by {by}: {reason}"));
            lines.push(format!("hint: {}", run.resume_hint()));
        }
        let captain = snapshot.captain.as_ref();
        if let Some(reason) = captain.and_then(|captain| captain.blocked_reason.as_ref()) {
            lines.push(format!(
                "new steps are suspended until this clears: {reason}"
            ));
        }
    }
    for (server, reason) in &run.waiting {
        lines.push(format!("{server} is waiting: {reason}"));
    }
    lines.extend(other_errors(run, progress));
    lines.extend(events::blocked_drain_lines(run));
    if let Some(cluster) = plan
        .request
        .pool()
        .and_then(|pool| snapshot.observed.pools.get(pool))
    {
        lines.extend(
            run.blocked_drains()
                .filter_map(|drain| drain.unschedulable_replacement(cluster)),
        );
    }
    if run.is_pruned() {
        lines.push(PRUNED.to_owned());
        return lines;
    }
    if run.is_stuck() {
        lines.push(format!("hint: {}", manual_hint(id)));
    }
    lines
}

/// Describes the errors that are not shown as a wait, a blocked drain or the result of the run.
fn other_errors(run: &Run, progress: &RunProgress) -> Vec<String> {
    let mut lines = Vec::new();
    for server in &progress.servers {
        let name = &server.name;
        let undo_failed = run
            .steps_on(name)
            .any(|(_, it)| matches!(it.state, StepState::UndoFailed { .. }));
        let is_shown = if run.is_open() {
            run.waiting.contains_key(name) || run.blocked_drain(name).is_some()
        } else {
            !undo_failed && (run.skipped.contains_key(name) || run.reverted.contains_key(name))
        };
        if let Some(error) = server.error.as_ref().filter(|_| !is_shown) {
            lines.push(format!("{name}: {error}"));
        }
    }
    lines
}

pub fn manual_hint(id: RunId) -> String {
    format!("`pooldeck run manual {id}` shows how to continue manually")
}

fn step_table(run: &Run) -> Vec<String> {
    let heading = [
        ("STEP", Right),
        ("SERVER", Left),
        ("ACTION", Left),
        ("STATE", Left),
        ("DURATION", Right),
        ("DETAILS", Left),
    ];
    let rows = run.progress().map(|(step, progress)| {
        let error = events::step_error(&progress.state).or(progress.last_error.as_ref());
        [
            step.id.0.to_string(),
            step.target.to_string(),
            step.action.name().to_owned(),
            run.step_status(step, progress).to_string(),
            or_dash(events::step_duration(progress)),
            or_dash(error.map(Diagnostic::summary)),
        ]
    });
    table(heading, &rows.collect::<Vec<_>>())
}

fn logs(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = session::open(ctx)?;
    let (run, journal) = client::read_run(&*opened.store, id)?;
    let mut lines = Vec::new();
    for event in &journal {
        lines.extend(events::line(&run, event).map(|text| LogLineJson { at: event.at, text }));
    }
    for step in &run.plan().steps {
        for line in client::step_output(&*opened.store, id, step.id)? {
            let (time, action) = (events::clock(line.at), step.action.name());
            let text = format!("{time}  {}  {action}: {}", step.target, line.text);
            lines.push(LogLineJson { at: line.at, text });
        }
    }
    lines.sort_by_key(|line| line.at);
    if ctx.flags.json {
        return ctx.print_json(&RunLogsJson { run: id.0, lines });
    }
    let pruned = run.is_pruned().then_some(PRUNED);
    ctx.print_all(lines.iter().map(|line| line.text.as_str()).chain(pruned))
}

/// Opens the store to control a run. Fails if the run has ended.
fn open_run(ctx: &mut CliContext<'_>, id: RunId) -> CliResult<(OpenStore, Run)> {
    let opened = session::open_writable(ctx)?;
    let (run, _) = client::read_run(&*opened.store, id)?;
    if let Some(outcome) = &run.outcome {
        return Err(CliError::failed(
            ErrorKind::FailedPrecondition,
            format!("run {id} has already ended: {}", outcome.label()),
            format!("see `pooldeck run show {id}`"),
        ));
    }
    Ok((opened, run))
}

fn warn_if_stopped(ctx: &mut CliContext<'_>, snapshot: &Snapshot) -> CliResult<()> {
    snapshot.stopped().map_or(Ok(()), |stop| {
        ctx.warn(format!(
            "{} set an emergency stop; no step starts until `pooldeck stop --clear`",
            stop.by
        ))
    })
}

fn pause(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let (opened, _) = open_run(ctx, id)?;
    session::submit(ctx, &opened, CommandKind::Pause(id))?;
    follow::detach(
        ctx,
        &opened,
        id,
        None,
        "paused; steps in progress will finish",
    )
}

fn resume(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let (opened, run) = open_run(ctx, id)?;
    let started = session::ensure_captain(ctx, &opened)?;
    session::await_observations(ctx, &opened, started)?;
    let snapshot = opened.snapshot()?;
    warn_if_stopped(ctx, &snapshot)?;

    let run = snapshot.runs.get(&id).unwrap_or(&run);
    let preview = run.resume_preview(
        &snapshot.fleet,
        &snapshot.observed,
        &|name| snapshot.is_enabled(name),
        ctx.now(),
    );
    ctx.note(format!(
        "remaining steps of run {id} ({}):",
        run.plan().summary.title
    ))?;
    for (server, steps) in &preview.remaining {
        ctx.note(format!("  {server}  {steps}"))?;
    }
    for unknown in &preview.unknown {
        ctx.warn(unknown)?;
    }
    for blocker in &preview.blockers {
        ctx.warn(format!("changed since the plan was confirmed: {blocker}"))?;
    }
    confirm::yes(ctx, &format!("resume run {id}"))?;
    session::submit(ctx, &opened, CommandKind::Resume(id))?;
    if ctx.flags.wait == Some(true) {
        return follow::follow(ctx, &opened, id, None);
    }
    follow::detach(ctx, &opened, id, None, "resumed")
}

/// Cancels or rolls back a run, depending on `kind`.
fn abort(ctx: &mut CliContext<'_>, id: RunId, kind: CommandKind) -> CliResult {
    let (opened, run) = open_run(ctx, id)?;
    session::ensure_captain(ctx, &opened)?;
    let nodes: Vec<_> = run
        .nodes_lost_on_rollback()
        .into_iter()
        .map(ServerName::as_str)
        .collect();
    if !nodes.is_empty() {
        ctx.warn(format!(
            "pods on {} will be deleted with their local data",
            nodes.join(", ")
        ))?;
    }
    if run.halts_on_cancel() {
        ctx.warn("nothing is undone, so the pool may stay down until it is restored again")?;
    } else if run.any_irreversible() {
        ctx.warn("evictions are not undone, and servers past their drain may be completed")?;
    }
    warn_if_stopped(ctx, &opened.snapshot()?)?;

    let is_rollback = matches!(kind, CommandKind::Rollback(_));
    let (action, status) = if is_rollback {
        ("roll back", "is rolling back")
    } else {
        ("cancel", "is being cancelled")
    };
    match run.plan().request.pool().filter(|_| !nodes.is_empty()) {
        Some(pool) => drop(confirm::name(
            ctx,
            pool.as_str(),
            "new nodes are reset without a drain",
        )?),
        None => confirm::yes(ctx, &format!("{action} run {id}"))?,
    }
    session::submit(ctx, &opened, kind)?;
    if !ctx.waits() {
        return follow::detach(ctx, &opened, id, None, status);
    }
    let exit = follow::follow(ctx, &opened, id, None)?;
    let (run, _) = client::read_run(&*opened.store, id)?;
    // A rolled-back run normally counts as failed, but here it is the requested result.
    let succeeded = is_rollback && run.outcome == Some(Outcome::RolledBack);
    Ok(if succeeded { CliExit::Success } else { exit })
}

fn resolve(ctx: &mut CliContext<'_>, args: &ResolveArgs) -> CliResult {
    let (id, server) = (args.id, args.server.clone());
    if args.pdb.is_some() && args.action != ResolveAction::Force {
        return Err(CliError::usage(
            "`--pdb` applies only to `force`",
            "remove `--pdb`",
        ));
    }
    let (opened, run) = open_run(ctx, id)?;
    session::ensure_captain(ctx, &opened)?;
    let reply = match args.action {
        ResolveAction::Wait => Reply::Wait,
        ResolveAction::Skip => Reply::Skip,
        ResolveAction::Suggest => Reply::Suggest,
        ResolveAction::Force => preview_force(ctx, &run, args)?,
        ResolveAction::Cancel => return abort(ctx, id, CommandKind::Cancel(id)),
    };
    let decision = format!("{server} ({})", reply.describe());
    let typed = if args.action == ResolveAction::Force {
        let name = run.force_confirmation(&server, opened.snapshot()?.is_protected(&run));
        Some(confirm::name(
            ctx,
            &name,
            "forcing a drain cannot be undone",
        )?)
    } else {
        confirm::yes(ctx, &format!("resolve run {id} for {decision}"))?;
        None
    };
    let request = AnswerRequest {
        run: id,
        server,
        reply,
        typed,
    };
    session::submit(ctx, &opened, CommandKind::Decide(request))?;
    follow::detach(ctx, &opened, id, None, &format!("resolved for {decision}"))
}

/// Prints what `force` would do, and returns the reply that does exactly that.
fn preview_force(ctx: &mut CliContext<'_>, run: &Run, args: &ResolveArgs) -> CliResult<Reply> {
    let (id, server) = (args.id, &args.server);
    let reject = |message: String| {
        CliError::failed(
            ErrorKind::FailedPrecondition,
            message,
            format!("see `pooldeck run show {id}`"),
        )
    };
    let drain = run
        .blocked_drain(server)
        .ok_or_else(|| reject(format!("run {id} has no blocked drain on {server}")))?;
    let mut overrides = drain.overrides();
    if let Some(pdb) = &args.pdb {
        overrides.retain(|key| key.strip_prefix("pdb:") == Some(pdb));
        if overrides.is_empty() {
            return Err(reject(format!(
                "no pod on {server} is blocked by PDB {pdb} alone"
            )));
        }
    }
    for line in drain.force_preview(&overrides) {
        ctx.note(line)?;
    }
    Ok(Reply::Force(overrides))
}
