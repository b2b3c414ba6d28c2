//! State, attempts and output of the selected step.

use jiff::Timestamp;
use ratatui::text::{Line, Span};

use super::summary::set;
use crate::{
    plan::Step,
    run::{Run, StepState, StepStatus},
    status::format,
    store::record,
    tui::model::Model,
};

/// Renders the step heading and its error, if any.
pub fn head(model: &Model, run: &Run, step: &Step, width: u16) -> Vec<Line<'static>> {
    let look = model.appearance;
    let Some(progress) = run.progress_of(step.id) else {
        return Vec::new();
    };
    let on = progress
        .executor
        .as_ref()
        .map(|executor| format!(" on {executor}"))
        .unwrap_or_default();
    let left = format!("{} {}{on} ", step.target, step.action.name());
    let right = format!(" {}", tries(model, run, step));
    let used = left.chars().count() + right.chars().count();
    let rule = "─".repeat(usize::from(width).saturating_sub(used));
    let mut lines = vec![Line::from(vec![
        Span::styled(left, look.bold()),
        Span::styled(format!("{rule}{right}"), look.dim()),
    ])];
    let (reason, after) = match &progress.state {
        StepState::Failed { reason } | StepState::UndoFailed { reason } => (reason, None),
        StepState::Retrying { reason, after } | StepState::UndoRetrying { reason, after } => {
            (reason, Some(*after))
        }
        _ => return lines,
    };
    // The summary already explains when an operator is needed.
    let held = run.waiting.contains_key(&step.target) || run.paused.is_some();
    let tried = matches!(
        run.step_status(step, progress),
        StepStatus::Retrying | StepStatus::UndoRetrying
    );
    let again = after
        .filter(|_| tried && !held)
        .map_or_else(String::new, |at| {
            format!("retry at {}: ", format::clock(at, &model.zone))
        });
    lines.extend(set(
        &format!("{again}{reason}"),
        usize::from(width),
        look.warn(),
    ));
    lines
}

/// Formats the attempt and duration, such as `attempt 3, 1m40s`.
pub fn tries(model: &Model, run: &Run, step: &Step) -> String {
    let Some(progress) = run.progress_of(step.id).filter(|it| it.attempt > 0) else {
        return "not started".to_owned();
    };
    let word = match run.step_status(step, progress) {
        word @ (StepStatus::Cancelled | StepStatus::Abandoned) => format!(", {word}"),
        _ => String::new(),
    };
    let until = if run.is_open() {
        model.now
    } else {
        run.last_event_at
    };
    let until = progress.ended_at.unwrap_or(until);
    let took = progress
        .started_at
        .map(|at| format!(", {}", format::elapsed(at.duration_until(until))))
        .unwrap_or_default();
    format!("attempt {}{took}{word}", progress.attempt)
}

/// Renders the output with a marker at each retry, or a placeholder if it is empty.
pub fn lines(model: &Model, run: &Run, step: &Step, width: u16) -> Vec<Line<'static>> {
    let look = model.appearance;
    let printed = printed(model, run, step);
    let space = usize::from(width).saturating_sub(10);
    if printed.is_empty() {
        return set(&nothing(run, step), usize::from(width), look.dim());
    }
    let mut tries = run
        .progress_of(step.id)
        .map_or(&[][..], |it| &it.attempt_times)
        .iter()
        .enumerate()
        .skip(1)
        .peekable();
    let mut lines = Vec::new();
    for line in printed {
        while let Some((n, at)) = tries.next_if(|(_, at)| **at <= line.at) {
            lines.push(mark(model, n + 1, *at));
        }
        lines.push(Line::from(vec![
            Span::styled(format::clock(line.at, &model.zone), look.dim()),
            Span::raw(format!("  {}", format::cut(&line.text, space))),
        ]));
    }
    lines
}

fn mark(model: &Model, number: usize, at: Timestamp) -> Line<'static> {
    let at = format::clock(at, &model.zone);
    Line::styled(
        format!("{at}  attempt {number} started"),
        model.appearance.dim(),
    )
}

/// Returns the loaded output if it belongs to `step`.
pub fn printed<'a>(model: &'a Model, run: &Run, step: &Step) -> &'a [record::OutputLine] {
    match &model.printed {
        Some((of, at, lines)) if (*of, *at) == (run.id(), step.id) => lines,
        _ => &[],
    }
}

/// Explains why a step has no output.
fn nothing(run: &Run, step: &Step) -> String {
    let Some(progress) = run.progress_of(step.id) else {
        return String::new();
    };
    match progress.state {
        StepState::Pending if run.is_open() => {
            let waits = |id: &&crate::plan::StepId| {
                run.progress_of(**id)
                    .is_some_and(|it| it.state != StepState::Verified)
            };
            let needs = step.needs.iter().filter(waits);
            let names = needs.filter_map(|id| run.plan().step(*id));
            let names: Vec<String> = names
                .map(|it| format!("{} {}", it.target, it.action.name()))
                .collect();
            match names.as_slice() {
                [] => "Waiting for the server to be free.".to_owned(),
                names => format!("Runs after {}.", names.join(", ")),
            }
        }
        StepState::Pending => "Never started.".to_owned(),
        StepState::Verified if !progress.changes => {
            "Already satisfied; nothing was changed.".to_owned()
        }
        _ if progress.ended_at.is_some() => "No output.".to_owned(),
        _ => "No output yet.".to_owned(),
    }
}
