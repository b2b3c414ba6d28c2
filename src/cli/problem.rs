//! `pooldeck problem`: lists and acknowledges problems.
//!
//! The list is a monitoring check with Nagios exit codes. It reports a missing captain instead of
//! starting one.

use jiff::Timestamp;

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{NoteArgs, ProblemCommand},
    json::ProblemListJson,
    run, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::{
    client,
    model::Diagnostic,
    run::Run,
    status::{
        Problem, ProblemKind, ProblemTarget,
        format::{exact_age, first_line, local_time},
    },
    store::{
        command::CommandKind,
        metadata::{MetadataUpdate, ProblemId, Severity},
    },
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &ProblemCommand) -> CliResult {
    match command {
        ProblemCommand::List => match list(ctx) {
            Err(CliError::Failed(error) | CliError::Usage(error)) => report_unknown(ctx, error),
            result => result,
        },
        ProblemCommand::Ack { id, note } => acknowledge(ctx, id, note),
        ProblemCommand::Unack { id } => {
            let opened = session::open_writable(ctx)?;
            let update = MetadataUpdate::Unacknowledge(id.clone());
            session::submit_and_print(ctx, &opened, CommandKind::UpdateMetadata(update))
        }
    }
}

fn report_unknown(ctx: &mut CliContext<'_>, error: Diagnostic) -> CliResult {
    if ctx.flags.json {
        ctx.print_json(&ProblemListJson {
            problems: None,
            error: Some(error),
        })?;
    } else {
        ctx.print(format!("unknown: {error}"))?;
    }
    Ok(CliExit::Check(3))
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = session::open(ctx)?;
    let status = opened.status()?;
    let mut problems = status.problems;
    if !client::has_captain(&*opened.store)? {
        let problem = Problem::new(
            ProblemTarget::Fleet,
            ProblemKind::NoCaptain,
            "no captain is running: servers are not monitored and runs cannot progress",
            "start one with `pooldeck captain`",
        );
        let last_heartbeat = status.snapshot.captain.as_ref().map(|captain| captain.at);
        problems.insert(0, problem.critical().since(last_heartbeat));
    }
    if ctx.flags.json {
        ctx.print_json(&ProblemListJson {
            problems: Some(problems.iter().map(Into::into).collect()),
            error: None,
        })?;
    } else if problems.is_empty() {
        ctx.print("no problems")?;
    } else {
        let heading = [
            ("SEVERITY", Left),
            ("PROBLEM", Left),
            ("AGE", Right),
            ("MESSAGE", Left),
        ];
        let rows: Vec<_> = problems
            .iter()
            .map(|problem| cells(problem, ctx.now()))
            .collect();
        ctx.print_all(table(heading, &rows))?;
        for id in status
            .snapshot
            .runs
            .values()
            .filter(|run| run.is_stuck())
            .map(Run::id)
        {
            if problems
                .iter()
                .any(|it| it.target == ProblemTarget::Run(id))
            {
                ctx.hint(run::manual_hint(id))?;
            }
        }
    }
    let active = problems.iter().filter(|it| it.acknowledged.is_none());
    Ok(CliExit::Check(match active.map(Problem::severity).max() {
        None => 0,
        Some(Severity::Warning) => 1,
        Some(Severity::Critical) => 2,
    }))
}

fn cells(problem: &Problem, now: Timestamp) -> [String; 4] {
    let (severity, suffix) = match &problem.acknowledged {
        Some(ack) => {
            let (user, until) = (ack.user(), local_time(ack.until));
            (
                "acknowledged",
                format!("  (by {user} until {until}: {})", ack.reason),
            )
        }
        None => (problem.severity().as_str(), String::new()),
    };
    [
        severity.to_owned(),
        problem.id.to_string(),
        or_dash(problem.since.map(|since| exact_age(since, now))),
        format!(
            "{}{}{suffix}",
            first_line(&problem.message),
            problem.hint_suffix()
        ),
    ]
}

fn acknowledge(ctx: &mut CliContext<'_>, id: &ProblemId, note: &NoteArgs) -> CliResult {
    let (until, reason) = note.resolve(ctx.now()).map_err(CliError::Usage)?;
    let opened = session::open_writable(ctx)?;
    session::ensure_captain(ctx, &opened)?;
    let status = opened.status()?;
    let problem = status
        .problem(id)
        .ok_or_else(|| CliError::not_found("problem", id))?;
    let update = MetadataUpdate::Acknowledge {
        problem: id.clone(),
        severity: problem.severity(),
        until,
        reason,
    };
    session::submit_and_print(ctx, &opened, CommandKind::UpdateMetadata(update))
}
