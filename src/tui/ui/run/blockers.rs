//! Explains why a run is not progressing.

use jiff::Timestamp;
use ratatui::text::Line;

use super::summary::{below, set};
use crate::{
    plan::{Step, command::replace_program},
    run::{BlockedDrain, Run, STALE_AFTER, StepState},
    status::{self, Health, format},
    tui::model::Model,
};

/// Returns no lines if the run is progressing.
pub fn lines(
    model: &Model,
    run: &Run,
    selected: Option<&Step>,
    width: usize,
) -> Vec<Line<'static>> {
    let look = model.appearance;
    let manual = format!("manual procedure: `pooldeck run manual {}`", run.id());
    let manual = replace_program(&model.program, &manual);
    let manual = || set(&manual, width, look.dim());
    if !run.is_open() {
        return if run.is_stuck() && !run.is_pruned() {
            manual()
        } else {
            Vec::new()
        };
    }
    let mut lines: Vec<Line<'static>> = Vec::new();
    if let Some(text) = stopped(model, run) {
        lines.extend(set(&text, width, look.warn()));
        let ahead = run.remaining_steps().into_iter();
        let ahead: Vec<String> = ahead.map(|(server, it)| format!("{server} {it}")).collect();
        if !ahead.is_empty() {
            let text = format!("remaining: {}", ahead.join("; "));
            lines.extend(set(&format::cut(&text, width * 2), width, look.dim()));
        }
    }
    // Expand the drain that the action menu applies to and summarize the others.
    let selected_server = selected.and_then(|step| run.blocked_drain(&step.target));
    let full = selected_server.or_else(|| run.blocked_drains().next());
    if let Some(it) = &full {
        lines.extend(blocked_drain(model, it, width));
        let pool = run.plan().request.pool();
        let cluster = pool.and_then(|pool| model.status.snapshot.observed.pools.get(pool));
        let unschedulable = cluster.and_then(|cluster| it.unschedulable_replacement(cluster));
        lines.extend(
            unschedulable
                .iter()
                .flat_map(|text| below(text, width, look.warn())),
        );
    }
    for it in run.blocked_drains().filter(|it| Some(it) != full.as_ref()) {
        let since = format::elapsed(model.now.duration_since(it.since));
        let text = format!("{} {} ({since})", Health::Degraded.symbol(), it.describe());
        lines.extend(set(&text, width, look.warn()));
    }
    let blocked = |server| run.blocked_drain(server).is_some();
    for (server, reason) in run.waiting.iter().filter(|(server, _)| !blocked(server)) {
        let symbol = Health::Degraded.symbol();
        let text = format!("{symbol} {server} waits: {reason}");
        lines.extend(set(&text, width, look.warn()));
    }
    if run.is_stuck() || model.status.no_captain_since(model.now).is_some() {
        lines.extend(manual());
    }
    lines
}

/// Describes why and for how long the run has been stopped, and how it resumes.
fn stopped(model: &Model, run: &Run) -> Option<String> {
    let at = status::current_step(run).and_then(|id| run.plan().step(id));
    let at = at.map_or_else(String::new, |step| {
        format!(" in {} {}", step.target, step.action.name())
    });
    let since = |at: Timestamp| format::age(model.now.duration_since(at));
    if let Some(stop) = model.status.snapshot.stopped() {
        let (since, by) = (since(stop.at), &stop.by);
        let text = format!(
            "STOPPED for {since}{at}: {by} stopped all runs\nRunning steps finish; no new steps start until `pooldeck stop --clear`."
        );
        return Some(replace_program(&model.program, &text));
    }
    if let Some((by, reason)) = &run.paused {
        let since = since(run.paused_at.unwrap_or(run.last_event_at));
        let works = |state: &StepState| matches!(state, StepState::Running | StepState::Undoing);
        let mut at_work = run
            .progress()
            .filter(|(_, progress)| works(&progress.state));
        let (stops, then) = match at_work.next() {
            Some((step, _)) => {
                let (server, name) = (&step.target, step.action.name());
                let then = format!("{server} {name} is finishing; no new steps start.");
                ("STOPPING", then)
            }
            None => ("STOPPED", "Waiting for an operator.".to_owned()),
        };
        return Some(format!(
            "{stops} for {since}{at}, by {by}: {reason}\n{then}   A  resume, cancel, roll back"
        ));
    }
    let Some(gone) = model.status.no_captain_since(model.now) else {
        let captain = model.status.snapshot.captain.as_ref()?;
        let reason = captain.blocked_reason.as_ref()?;
        return Some(format!(
            "SUSPENDED{at}: {reason}\nThe run continues automatically when this clears."
        ));
    };
    let since_when = gone.unwrap_or(run.last_event_at);
    let still = STALE_AFTER < model.now.duration_since(since_when);
    let then = if still {
        "The next captain will wait for an operator to review and resume the run."
    } else {
        "The next captain resumes the run automatically."
    };
    let since = since(since_when);
    Some(format!("NO CAPTAIN for {since}: stalled{at}\n{then}"))
}

fn blocked_drain(model: &Model, it: &BlockedDrain<'_>, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let mut lines = Vec::new();
    let Some(first) = it.pods.first() else {
        return lines;
    };
    let since = format::elapsed(model.now.duration_since(it.since));
    let more = match it.pods.len() - 1 {
        0 => String::new(),
        n => format!(" and {n} more"),
    };
    let server = it.server;
    let what = format!(
        "{server} drain waits {since} for {}{more}: {}",
        first.pod,
        first.describe()
    );
    lines.extend(set(&what, width, look.warn()));
    let then = match it.until {
        Some(until) => {
            let until = format::moment(until, model.now, &model.zone);
            format!("unless resolved by {until}: {}", it.timeout_effect())
        }
        None => "waiting for an operator to resolve it".to_owned(),
    };
    lines.extend(below(&then, width, ratatui::style::Style::new()));
    let keys = format!("A  keep waiting, revert {server}, suggest another, force-evict …");
    lines.extend(below(&keys, width, look.dim()));
    lines
}
