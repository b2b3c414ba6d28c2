//! `pooldeck run`: inspects and controls runs.

use jiff::Timestamp;
use pooldeck_client::OpenStore;
use pooldeck_model::{Diagnostic, PoolName, RunId, shell};
use pooldeck_state::{
    run::{Outcome, PRUNED, Run, StepState},
    store::{command::CommandKind, snapshot::Snapshot},
};
use pooldeck_status::{
    events,
    format::{elapsed, exact_age},
    progress::RunProgress,
    run_state,
    shown_errors::ShownErrors,
    workloads::WorkloadTable,
};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::RunCommand,
    command,
    filter::StateFilter,
    follow, manual, preview, progress, session,
    style::OutputStyle,
    table::{
        Align::{Left, Right},
        field, or_dash, table,
    },
};
use crate::json::{LogLineJson, RunDetailJson, RunListJson, RunLogsJson};

/// How many runs `pool show` and `server show` list.
const RECENT_RUNS: usize = 5;

pub fn dispatch(ctx: &mut CliContext<'_>, command: &RunCommand) -> CliResult {
    match *command {
        RunCommand::List {
            ref pool,
            ref state,
        } => list(ctx, pool.as_ref(), state),
        RunCommand::Show { id } => show(ctx, id),
        RunCommand::Logs { id } => logs(ctx, id),
        RunCommand::Manual { id, script } => manual::manual(ctx, id, script),
    }
}

fn list(ctx: &mut CliContext<'_>, pool: Option<&PoolName>, states: &StateFilter) -> CliResult {
    states.require_known(events::STATES.into_iter().chain(["stopped"]))?;
    let opened = session::open(ctx)?;
    let snapshot = opened.snapshot()?;
    if snapshot.runs.values().any(Run::is_open) {
        start_captain_or_warn(ctx, &opened)?;
    }

    let runs = snapshot.runs.values().rev().filter(|run| {
        (pool.is_none() || run.plan().request.pool() == pool)
            && states.matches(run_state(&snapshot, run))
    });
    if ctx.flags.json {
        return ctx.print_json(&RunListJson::new(&snapshot, runs));
    }
    ctx.print_all(run_table(&snapshot, runs, ctx.now()))
}

pub fn run_table<'r>(
    snapshot: &Snapshot,
    runs: impl Iterator<Item = &'r Run>,
    now: Timestamp,
) -> Vec<String> {
    let heading = [
        ("RUN", Right),
        ("OPERATION", Left),
        ("STATE", Left),
        ("STEPS", Right),
        ("DURATION", Right),
        ("AGE", Right),
        ("USER", Left),
    ];
    let rows: Vec<_> = runs.map(|run| run_cells(snapshot, run, now)).collect();
    table(heading, &rows)
}

fn run_cells(snapshot: &Snapshot, run: &Run, now: Timestamp) -> [String; 7] {
    let (verified, total) = run.step_counts();
    let steps = if run.is_pruned() {
        "-".to_owned()
    } else {
        format!("{verified}/{total}")
    };
    let end = if run.is_open() {
        now
    } else {
        run.last_event_at
    };

    [
        run.id().to_string(),
        run.plan().summary.title.clone(),
        run_state(snapshot, run).to_owned(),
        steps,
        elapsed(end.duration_since(run.record.accepted)),
        exact_age(run.record.accepted, now),
        run.record.by.to_string(),
    ]
}

/// Formats the first few of `runs` for `pool show` and `server show`.
pub fn recent<'r>(runs: impl Iterator<Item = &'r Run>, now: Timestamp) -> Vec<String> {
    runs.take(RECENT_RUNS)
        .map(|run| {
            let title = &run.plan().summary.title;
            let state = events::state(run);
            let age = exact_age(run.record.accepted, now);
            field(
                &format!("Run {}", run.id()),
                format!("{title} ({state}, {age} ago)"),
            )
        })
        .collect()
}

/// Starts a captain for an open run. A failure only warns, because the run must be viewable even if
/// no captain can start, as on a full disk.
fn start_captain_or_warn(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    match session::try_ensure_captain(ctx, opened) {
        Err(CliError::Failed(error)) => ctx.warn(error),
        other => other.map(drop),
    }
}

/// Prints a run. With `--wait`, follows it and exits with the status of its outcome.
fn show(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = session::open(ctx)?;
    let (run, _) = pooldeck_client::read_run(&*opened.store, id)?;
    if run.is_open() {
        start_captain_or_warn(ctx, &opened)?;
    }

    // With `--wait`, the JSON shape and exit code must not depend on whether the run already ended.
    // The exit code of a plan that spans two runs is that of the second.
    let wait = ctx.flags.wait == Some(true);
    if wait && (run.is_open() || run.next.is_some() || ctx.flags.json) {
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

        let workloads = WorkloadTable::compared(&run, ctx.now());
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

    match &run.outcome {
        Some(outcome) if wait => Ok(follow::exit(outcome)),
        _ => Ok(CliExit::Success),
    }
}

/// Formats the text above the tables of `run show`: the result, what holds the run up, and hints.
fn detail_lines(snapshot: &Snapshot, run: &Run, progress: &RunProgress) -> Vec<String> {
    let id = run.id();
    let plan = run.plan();
    let mut shown = ShownErrors::default();
    let mut lines = events::result_lines(run, &mut shown);
    lines.push(format!(
        "started by {}, plan {}: {}",
        run.record.by,
        plan.id.short(),
        plan.request
    ));
    lines.extend(other_errors(run, progress, &mut shown));

    if run.is_open() {
        if let Some(pause) = &run.paused {
            lines.push(format!(
                "paused by {}: {}",
                pause.by(),
                shown.shorten(&pause.reason)
            ));
            lines.push(format!("hint: {}", run.resume_hint()));
        }
        if let Some(captain) = &snapshot.captain
            && let Some(reason) = &captain.blocked_reason
        {
            lines.push(format!(
                "new steps are suspended until this clears: {reason}"
            ));
        }
    }

    for (server, reason) in &run.waiting {
        // The lines of the drain itself have the same cause and hint.
        if run.has_stopped_drain(server) && run.blocked_drain(server).is_some() {
            lines.push(format!("{server} is waiting: {}", reason.message));
        } else {
            lines.push(format!("{server} is waiting: {reason}"));
        }
    }
    lines.extend(events::blocked_drain_lines(run));
    if let Some(pool) = plan.request.pool()
        && let Some(cluster) = snapshot.observed.pools.get(pool)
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
    lines.extend(events::support_hint(run).map(|hint| format!("hint: {hint}")));
    lines
}

/// Describes the errors that are not shown as a wait, a blocked drain or the result of the run.
fn other_errors(run: &Run, progress: &RunProgress, shown: &mut ShownErrors) -> Vec<String> {
    let mut lines = Vec::new();
    for server in &progress.servers {
        let name = &server.name;
        let undo_failed = run
            .steps_on(name)
            .any(|(_, step)| matches!(step.state, StepState::UndoFailed { .. }));
        let is_shown = if run.is_open() {
            run.waiting.contains_key(name) || run.blocked_drain(name).is_some()
        } else {
            !undo_failed && (run.skipped.contains_key(name) || run.reverted.contains_key(name))
        };

        if let Some(error) = &server.error
            && !is_shown
        {
            lines.push(shown.describe(&error.clone().context(name)));
        }
    }
    lines
}

pub fn manual_hint(id: RunId) -> String {
    format!(
        "{} shows how to continue manually",
        shell!("pooldeck run manual {}", id)
    )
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

/// Prints a run's events and the output of its steps, merged by time.
fn logs(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = session::open(ctx)?;
    let (run, journal) = pooldeck_client::read_run(&*opened.store, id)?;

    let mut lines = Vec::new();
    for event in &journal {
        lines.extend(events::line(&run, event).map(|text| LogLineJson { at: event.at, text }));
    }
    for step in &run.plan().steps {
        for line in pooldeck_client::step_output(&*opened.store, id, step.id)? {
            let time = events::clock(line.at);
            let action = step.action.name();
            let text = format!("{time}  {}  {action}: {}", step.target, line.text);
            lines.push(LogLineJson { at: line.at, text });
        }
    }
    lines.sort_by_key(|line| line.at);

    if ctx.flags.json {
        return ctx.print_json(&RunLogsJson { run: id.0, lines });
    }
    ctx.print_all(lines.iter().map(|line| &line.text))?;
    if run.is_pruned() {
        ctx.print(PRUNED)?;
    }
    Ok(CliExit::Success)
}

/// Submits a command that controls run `id`, and follows the run if the flags ask for that.
pub fn control(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    id: RunId,
    kind: &CommandKind,
) -> CliResult {
    if matches!(kind, CommandKind::Resume(_)) {
        // Fail before the wait if the run has ended.
        pooldeck_commands::preview(&opened.snapshot()?, kind, ctx.now())?;
        session::current_state(ctx, opened)?;
    }

    // An unreadable run cannot be shown or followed. Look it up first, because cancelling discards
    // it.
    let is_unreadable = opened.snapshot()?.unreadable_runs.contains_key(&id);
    // Earlier events would report the problem that this command answers as if it were new.
    let follower = pooldeck_client::RunFollower::from_now(&*opened.store, id);
    let accepted = command::submit(ctx, opened, kind)?;
    if is_unreadable {
        return ctx.done(accepted.to_string());
    }

    let status = match kind {
        CommandKind::Pause(_) => "paused; steps in progress will finish".to_owned(),
        CommandKind::PauseAfterServer(_) => {
            "pauses once its current servers are finished".to_owned()
        }
        CommandKind::Resume(_) => "resumed".to_owned(),
        CommandKind::Decide(answer) => format!(
            "resolved for {} ({})",
            answer.server,
            answer.reply.describe()
        ),
        CommandKind::Rollback(_) => "is rolling back".to_owned(),
        _ => "is being cancelled".to_owned(),
    };
    let follows = match kind {
        CommandKind::Pause(_) | CommandKind::PauseAfterServer(_) | CommandKind::Decide(_) => false,
        CommandKind::Resume(_) => ctx.flags.wait == Some(true),
        _ => ctx.waits(),
    };
    if !follows {
        return follow::detach(ctx, opened, id, None, &status);
    }

    let exit = follow::follow_with(ctx, opened, follower?, None)?;
    let (run, _) = pooldeck_client::read_run(&*opened.store, id)?;
    // A rolled-back run normally counts as failed, but here it is the requested result.
    let succeeded =
        matches!(kind, CommandKind::Rollback(_)) && run.outcome == Some(Outcome::RolledBack);
    Ok(if succeeded { CliExit::Success } else { exit })
}
