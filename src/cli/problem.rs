//! `pooldeck problem`: lists and acknowledges problems.
//!
//! The list is a monitoring check with Nagios exit codes. It reports a missing captain instead of
//! starting one.

use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::ProblemCommand,
    autostart,
    format::{age, first_line, or_empty, until},
    open, submit,
    table::{Align, table},
};
use crate::{
    model::Note,
    status::{Problem, ProblemTarget},
    store::{
        metadata::{MetadataUpdate, ProblemId, Severity},
        record::ControllerStatus,
    },
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &ProblemCommand) -> CliResult {
    match command {
        ProblemCommand::List => list(ctx).or_else(|error| unknown(ctx, error)),
        ProblemCommand::Ack { id, until, reason } => acknowledge(ctx, id, until, reason),
        ProblemCommand::Unack { id } => unacknowledge(ctx, id),
    }
}

/// Reports a failure to read the store as the check result UNKNOWN.
fn unknown(ctx: &mut CliContext<'_>, error: CliError) -> CliResult {
    if matches!(error, CliError::Io(_)) {
        return Err(error);
    }
    if ctx.json() {
        ctx.print_json(&json!({ "problems": null, "unknown": error.to_string() }))?;
    } else {
        ctx.print(format!("unknown: {error}"))?;
    }
    Ok(CliExit::Check(3))
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = open::store(ctx)?;
    let status = open::read(ctx, &opened)?;
    let mut problems = status.problems;
    if !autostart::has_captain(opened.store.as_ref())? {
        problems.insert(0, no_captain(status.snapshot.captain.as_ref()));
    }
    let active = problems.iter().filter(|it| it.acknowledged.is_none());
    let worst = active.map(Problem::severity).max();
    let exit = CliExit::Check(match worst {
        Some(Severity::Critical) => 2,
        Some(Severity::Warning) => 1,
        None => 0,
    });
    if ctx.json() {
        let problems: Vec<Value> = problems.iter().map(document).collect();
        ctx.print_json(&json!({ "problems": problems, "unknown": null }))?;
        return Ok(exit);
    }
    if problems.is_empty() {
        ctx.print("no problems")?;
        return Ok(exit);
    }
    let now = ctx.now();
    let row = |problem: &Problem| {
        let ack = problem.acknowledged.as_ref();
        let severity = ack.map_or(problem.severity().as_str(), |_| "acknowledged");
        let suffix = ack.map_or_else(String::new, |ack| {
            format!(
                "  (by {} until {}: {})",
                ack.user(),
                until(ack.until),
                ack.reason
            )
        });
        [
            severity.to_owned(),
            problem.id.to_string(),
            or_empty(problem.since.map(|since| age(since, now))),
            format!(
                "{}{}{suffix}",
                first_line(&problem.message),
                problem.hint_suffix()
            ),
        ]
    };
    let rows: Vec<[String; 4]> = problems.iter().map(row).collect();
    let heading = [
        ("SEVERITY", Align::Left),
        ("PROBLEM", Align::Left),
        ("SINCE", Align::Right),
        ("WHAT", Align::Left),
    ];
    ctx.print_all(table(heading, &rows))?;
    let stuck = status.snapshot.runs.values().filter(|run| {
        let listed = |it: &Problem| it.target == ProblemTarget::Run(run.id());
        run.is_stuck() && problems.iter().any(listed)
    });
    for run in stuck {
        let id = run.id();
        let hint = format!("hint: `pooldeck run by-hand {id}` says how to go on without pooldeck");
        ctx.note(hint)?;
    }
    Ok(exit)
}

fn no_captain(last: Option<&ControllerStatus>) -> Problem {
    let text = "no captain is there, nothing is watched and nothing goes on";
    let hint = "start one with `pooldeck captain`";
    let problem = Problem::new(
        ProblemTarget::Fleet,
        crate::status::ProblemKind::NoCaptain,
        text,
        hint,
    )
    .critical();
    problem.since(last.map(|last| last.at))
}

fn acknowledge(ctx: &mut CliContext<'_>, id: &ProblemId, until: &str, reason: &str) -> CliResult {
    ctx.require_writable()?;
    let now = ctx.now();
    let until = ctx.until(until)?;
    let note =
        Note::new("", now, until, reason).map_err(|error| CliError::Usage(error.to_string()))?;
    let opened = open::store(ctx)?;
    autostart::captain(ctx, &opened)?;
    let status = open::read(ctx, &opened)?;
    let Some(problem) = status.problem(id) else {
        return Err(CliError::Failed(format!(
            "there is no problem `{id}` now\nhint: `pooldeck problem list` shows them"
        )));
    };
    let update = MetadataUpdate::Acknowledge {
        problem: id.clone(),
        severity: problem.severity(),
        until,
        reason: note.reason,
    };
    submit::update_metadata(ctx, &opened, update)
}

fn unacknowledge(ctx: &mut CliContext<'_>, id: &ProblemId) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    autostart::captain(ctx, &opened)?;
    submit::update_metadata(ctx, &opened, MetadataUpdate::Unacknowledge(id.clone()))
}

fn document(problem: &Problem) -> Value {
    json!({
        "id": problem.id,
        "severity": problem.severity(),
        "subject": problem.subject,
        "text": problem.message,
        "todo": problem.hint,
        "since": problem.since,
        "acknowledged": problem.acknowledged,
    })
}
