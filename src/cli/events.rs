//! Formats run events and run results as text.

use super::format::{first_line, took};
use crate::{
    plan::StepId,
    run::{BlockedPod, Event, EventKind, Outcome, RollbackCause, Run, RunActivity},
    status::time_zone,
};

/// Formats an event as `12:40:11  s08  drain: started`. Returns `None` for events that are not
/// shown.
pub fn line(run: &Run, event: &Event) -> Option<String> {
    let text = match &event.kind {
        EventKind::Started { step, attempt, .. } => {
            let suffix = if *attempt > 1 {
                format!(", attempt {attempt}")
            } else {
                String::new()
            };
            step_line(run, *step, &format!("begins{suffix}"))
        }
        EventKind::Verified { step } => {
            step_line(run, *step, &format!("done{}", duration_suffix(run, *step)))
        }
        EventKind::Retrying { step, reason, .. } => {
            step_line(run, *step, &format!("tried again: {}", reason.message))
        }
        EventKind::Failed { step, reason } => step_line(run, *step, &format!("failed: {reason}")),
        EventKind::Skipped { server, reason } => {
            format!("{server}  the run goes on without it: {}", reason.message)
        }
        EventKind::RemovalReverted { server, reason } => {
            format!("{server}  put back into its pool: {}", reason.message)
        }
        EventKind::UndoStarted { step, .. } => step_line(run, *step, "is being undone"),
        EventKind::Undone { step } => step_line(run, *step, "undone"),
        EventKind::UndoFailed { step, reason } => {
            step_line(run, *step, &format!("could not be undone: {reason}"))
        }
        EventKind::Paused { by, reason } => format!("paused by {by}: {}", first_line(reason)),
        EventKind::Resumed { by } => format!("resumed by {by}"),
        EventKind::RollingBack { by, cause } => format!(
            "{} by {by}: each server is undone, or finished where it is too late for that",
            match cause {
                RollbackCause::Cancel => "cancelled",
                RollbackCause::Rollback => "rolled back",
                RollbackCause::Failure => "ended",
            }
        ),
        EventKind::Waiting { server, reason } | EventKind::AwaitingOperator { server, reason } => {
            format!("{server}  waits: {reason}")
        }
        EventKind::WaitEnded { server } => format!("{server}  goes on"),
        EventKind::Blocked { step, pods: kept } => {
            // An attempt that started before a PDB was overridden still reports that PDB.
            let server = &run.plan().step(*step)?.target;
            let mut blocking = kept.iter().filter(|it| {
                let mut decisions = run
                    .answers
                    .iter()
                    .filter(|decisions| decisions.at <= event.at);
                !decisions.any(|decisions| decisions.overrides(server, &it.budget))
            });
            let first = blocking.next()?;
            step_line(
                run,
                *step,
                &format!("waits for {}: {}", first.pod, first.describe()),
            )
        }
        EventKind::Answered { server, by, reply } => {
            format!("{server}  {by} said: {}", reply.describe())
        }
        // Shown by `result_lines`.
        EventKind::Proposed { .. } | EventKind::Ended { .. } => return None,
    };
    Some(format!("{}  {text}", clock(event.at)))
}

/// Formats the local time of day.
pub fn clock(at: jiff::Timestamp) -> String {
    let local = at.to_zoned(time_zone::local());
    local.strftime("%H:%M:%S").to_string()
}

fn step_line(run: &Run, step: StepId, text: &str) -> String {
    match run.plan().step(step) {
        Some(step) => format!("{}  {}: {text}", step.target, step.action.name()),
        None => format!("step {}: {text}", step.0),
    }
}

fn duration_suffix(run: &Run, step: StepId) -> String {
    run.progress_of(step)
        .and_then(|progress| Some((progress.started_at?, progress.ended_at?)))
        .map(|(started, ended)| format!(", {}", took(started, ended)))
        .unwrap_or_default()
}

/// Describes the outcome of a run, including skipped and reverted servers.
pub fn result_lines(run: &Run) -> Vec<String> {
    let id = run.id();
    let title = &run.plan().summary.title;
    let took = took(run.record.accepted, run.last_event_at);
    let Some(outcome) = &run.outcome else {
        return vec![format!("run {id} is open: {title}")];
    };
    let mut lines = vec![format!(
        "run {id}: {title}: {}, {took}",
        run.outcome_label().unwrap_or(outcome.label())
    )];
    match outcome {
        Outcome::Failed(reason) | Outcome::Stuck(reason) => lines.push(reason.to_string()),
        Outcome::Succeeded
        | Outcome::SucceededWithout(_)
        | Outcome::RolledBack
        | Outcome::Cancelled => (),
    }
    for (server, reason) in &run.skipped {
        lines.push(format!("without {server}: {reason}"));
    }
    for (server, reason) in &run.reverted {
        lines.push(format!("{server} stays in its pool: {reason}"));
    }
    lines.extend(run.proposed.iter().map(ToString::to_string));
    lines
}

/// Describes the blocked drains of a run and how to resolve them.
pub fn blocked_drain_lines(run: &Run) -> Vec<String> {
    let mut lines = Vec::new();
    for it in run.blocked_drains() {
        lines.push(format!("{} since {}", it.describe(), clock(it.since)));
        let pod_line =
            |pod: &BlockedPod| format!("  {} of {}: {}", pod.pod, pod.owner, pod.describe());
        lines.extend(it.pods.iter().map(pod_line));
        if let Some(until) = it.until {
            lines.push(format!(
                "  no answer by {}: {}",
                clock(until),
                it.timeout_effect()
            ));
        }
        lines.push(format!("hint: {}", run.answer_hint(&it)));
    }
    lines
}

/// Returns the label of the STATE column.
pub fn state(run: &Run) -> &'static str {
    run.outcome_label().unwrap_or_else(|| match run.activity() {
        RunActivity::DrainBlocked(_) => "waiting",
        RunActivity::Paused(_) => "paused",
        RunActivity::Waiting(_) => "parked",
        RunActivity::RollingBack => "undoing",
        RunActivity::Running => "running",
    })
}
