//! Run summary: request, expected result and outcome.

use ratatui::{
    style::Style,
    text::{Line, Span},
};

use super::{blockers, wrapped};
use crate::{
    model::{Bytes, Capacity, Diagnostic, Role, ServerName},
    plan::{Action, MemberChange, PlanSummary, Step},
    run::{Outcome, Run, StepState, StepTimings},
    status::format,
    tui::{model::Model, ui::home_lists},
};

/// Renders up to `most` lines and a separator. Blockers take priority over the planned result.
pub fn lines(
    model: &Model,
    run: &Run,
    selected: Option<&Step>,
    width: usize,
    most: usize,
) -> Vec<Line<'static>> {
    let look = model.appearance;
    let mut lines = first(model, run, width);
    let mut news = blockers::lines(model, run, selected, width);
    if let Some((_, by)) = run.rollback.as_ref().filter(|_| run.is_open()) {
        news.extend(set(&format!("rolling back: {by}"), width, look.warn()));
    }
    let note = |word: &str, all: &std::collections::BTreeMap<_, Diagnostic>| {
        let line = |(server, reason): (&ServerName, &Diagnostic)| {
            set(&format!("▲ {server} {word}: {reason}"), width, look.warn())
        };
        all.iter().flat_map(line).collect::<Vec<_>>()
    };
    news.extend(note("is skipped", &run.skipped));
    news.extend(note("stays in the pool", &run.reverted));
    if let Some(it) = run.answers.last() {
        let (at, by) = (format::moment(it.at, model.now, &model.zone), &it.by);
        let message = format!(
            "{}: resolved by {by} at {at}: {}",
            it.server,
            it.reply.describe()
        );
        news.extend(set(&message, width, look.dim()));
    }
    let proposed = run.proposed.iter();
    news.extend(proposed.flat_map(|text| set(&text.to_string(), width, look.warn())));
    if let Some(came) = came(model, run) {
        lines.extend(set(&came, width, look.dim()));
    } else {
        let planned = set(&planned(model, run), width, look.dim());
        if lines.len() + planned.len() + news.len() <= most {
            lines.extend(planned);
        } else if lines.len() + news.len() > most {
            lines.truncate(1);
        }
    }
    lines.append(&mut news);
    let hidden = lines.len().saturating_sub(most);
    if hidden > 0 {
        lines.truncate(most - 1);
        let id = run.id();
        let text = format!("and {} lines more: `pooldeck run show {id}`", hidden + 1);
        lines.push(Line::styled(text, look.dim()));
    }
    lines.push(Line::default());
    lines
}

/// Wraps styled text with a hanging indent.
pub fn set(text: &str, width: usize, style: Style) -> Vec<Line<'static>> {
    let lines = wrapped(text, width, 4).into_iter();
    lines.map(|line| Line::styled(line, style)).collect()
}

/// Wraps styled text and indents every line.
pub fn below(text: &str, width: usize, style: Style) -> Vec<Line<'static>> {
    let lines = format::wrap(text, width.saturating_sub(4)).into_iter();
    lines
        .map(|line| Line::styled(format!("    {line}"), style))
        .collect()
}

/// Renders the title, progress and requester, using a second line if needed.
fn first(model: &Model, run: &Run, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let (done, all) = run.step_counts();
    let (health, symbol) = home_lists::run_badge(run);
    let until = if run.is_open() {
        model.now
    } else {
        run.last_event_at
    };
    let took = format::elapsed(run.record.accepted.duration_until(until));
    let left = model.status.time_remaining(run, model.now);
    let left = left.map_or_else(String::new, |it| format!(", {} left", it.describe()));
    let right = if run.is_pruned() {
        took
    } else {
        format!("{took}{left}   {done} of {all}")
    };
    let who = format!("run {}, {}", run.id(), run.record.by);
    let space = width.saturating_sub(right.chars().count() + 4);
    let title = format::cut(&run.plan().summary.title, space);
    let used = title.chars().count() + 2;
    let whole = used + 3 + who.chars().count() + 2 + right.chars().count() <= width;
    let middle = if whole {
        format!("   {who}")
    } else {
        String::new()
    };
    let gap = width.saturating_sub(used + middle.chars().count() + right.chars().count());
    let mut lines = vec![Line::from(vec![
        Span::styled(format!("{symbol} "), look.health(health)),
        Span::styled(title, look.bold()),
        Span::styled(middle, look.dim()),
        Span::styled(format!("{:gap$}{right}", ""), look.dim()),
    ])];
    if !whole {
        lines.push(Line::styled(who, look.dim()));
    }
    lines
}

/// Summarizes the plan as it was confirmed.
fn planned(model: &Model, run: &Run) -> String {
    let PlanSummary {
        before,
        after,
        quorum,
        ..
    } = &run.plan().summary;
    let mut parts = Vec::new();
    if before != after {
        let gib = |bytes| format::amount(bytes, 1 << 30);
        parts.push(format!("{} → {}", before.cores, after.cpus()));
        parts.push(format!(
            "{} → {} GiB",
            gib(before.memory.0),
            gib(after.memory.0)
        ));
    }
    if quorum.lowest.1 > 0 {
        parts.push(format!(
            "quorum never below {} of {}",
            quorum.lowest.0, quorum.lowest.1
        ));
    }
    parts.extend(time(model, run));
    match parts.as_slice() {
        [] => "no capacity change planned".to_owned(),
        parts => format!("planned: {}", parts.join(", ")),
    }
}

/// Estimates the duration from earlier runs only.
fn time(model: &Model, run: &Run) -> Option<String> {
    let times = StepTimings::from_runs(&model.status.snapshot.runs, Some(run.id()));
    Some(times.for_plan(run.plan())?.describe())
}

/// Compares a finished run's outcome with its plan.
fn came(model: &Model, run: &Run) -> Option<String> {
    let outcome = run.outcome.as_ref()?;
    let mut parts = Vec::new();
    let effects = &run.plan().summary;
    // Maintenance changes schedulable capacity but not membership, so there is nothing to compare.
    let moves = run.plan().request.maintenance_target().is_none();
    if moves && effects.before != effects.after {
        let has = reached(run);
        let size = format!(
            "{}, {} GiB",
            has.cpus(),
            format::amount(has.memory.0, 1 << 30)
        );
        // A cancelled or rolled-back run is not expected to reach the planned size.
        let ended = matches!(outcome, Outcome::Cancelled | Outcome::RolledBack);
        parts.extend(match has {
            it if it == effects.after => Some("capacity ✓".to_owned()),
            it if ended && it == effects.before => None,
            _ if ended => Some(format!("capacity {size}")),
            _ => Some(format!("capacity ✖ {size}")),
        });
    }
    let proof = run
        .progress()
        .find(|(step, _)| step.action == Action::VerifyPool);
    // Quorum is unknown unless verification ran.
    match proof.map(|(_, proof)| &proof.state) {
        Some(StepState::Verified) => parts.push("quorum ✓".to_owned()),
        Some(StepState::Failed { .. }) => parts.push("quorum ✖".to_owned()),
        _ => (),
    }
    let took = format::elapsed(run.record.accepted.duration_until(run.last_event_at));
    let planned = time(model, run).map_or_else(String::new, |it| format!(" (estimated {it})"));
    parts.push(format!("took {took}{planned}"));
    let reason = match outcome {
        Outcome::Failed(reason) | Outcome::Stuck(reason) => format!("\n{reason}"),
        _ => String::new(),
    };
    let ending = run.outcome_label().unwrap_or(outcome.label());
    Some(format!("{ending}: {}{reason}", parts.join("  ")))
}

/// Returns worker capacity based on the servers that actually joined and left.
fn reached(run: &Run) -> Capacity {
    let effects = &run.plan().summary;
    let sum = |all: &[MemberChange], counts: &dyn Fn(&ServerName) -> bool| -> Capacity {
        let workers = all.iter().filter(|it| it.role == Role::Worker);
        workers
            .filter(|it| counts(&it.server))
            .map(|it| it.capacity)
            .sum()
    };
    let came = sum(&effects.incoming, &|name| run.has_joined(name));
    let left = sum(&effects.outgoing, &|name| run.has_left(name));
    let Capacity { cores, memory } = effects.before;
    Capacity::new(
        (cores + came.cores).saturating_sub(left.cores),
        Bytes((memory.0 + came.memory.0).saturating_sub(left.memory.0)),
    )
}
