//! Errors, hints, eligibility checks and past runs on the server screen.

use ratatui::text::{Line, Span};

use super::{run_lines::RunLines, server::fact};
use crate::{
    model::eligibility::checks,
    plan::command::replace_program,
    run::Run,
    status::{ServerRow, format, last_failure_on, runbook},
    tui::model::Model,
};

/// Maximum runs listed.
const RUNS: usize = 5;

/// Renders the connection error, pending cleanup, last failed step and eligibility checks.
pub fn wrong(model: &Model, row: &ServerRow, width: u16) -> Vec<Line<'static>> {
    let snapshot = &model.status.snapshot;
    let seen = snapshot.observed.servers.get(&row.name);
    let server = snapshot.fleet.servers.get(&row.name);
    let mut body = Vec::new();
    let error = seen.and_then(|seen| seen.error.as_ref());
    if let Some(error) = error {
        let since = format::moment(error.since, model.now, &model.zone);
        head(
            model,
            &mut body,
            "LAST ERROR",
            format!("{} since {since}", error.kind.label()),
        );
        prose(&mut body, &error.message(), width);
        let steps = server.map(|server| runbook::for_connect_error(error.kind, server));
        to_do(model, &mut body, &steps.unwrap_or_default(), width);
    } else if snapshot.inventory.captain_host.as_ref() != Some(&row.name) {
        to_do(
            model,
            &mut body,
            &runbook::for_state(&row.state, &row.name),
            width,
        );
    }
    if let Some(cleanup) = snapshot.fleet.pending_cleanups.get(&row.name) {
        let since = format::moment(cleanup.since, model.now, &model.zone);
        head(
            model,
            &mut body,
            "CLEANUP",
            format!(
                "pending from {} since {since}, left by run {}",
                cleanup.pool, cleanup.run
            ),
        );
        prose(&mut body, &cleanup.reason, width);
    }
    if let Some((run, step, reason)) = last_failure_on(&model.status, &row.name) {
        head(
            model,
            &mut body,
            "FAILED LAST",
            format!("{} in run {run}", step.script()),
        );
        prose(&mut body, reason.lines().next().unwrap_or_default(), width);
        to_do(model, &mut body, &runbook::for_step(step), width);
    }
    body.extend(rules(model, row));
    body
}

/// Renders eligibility checks, except for pool members.
fn rules(model: &Model, row: &ServerRow) -> Vec<Line<'static>> {
    let seen = model.status.snapshot.observed.servers.get(&row.name);
    let Some(facts) = seen
        .and_then(|seen| seen.facts.as_ref())
        .filter(|_| row.pool.is_none())
    else {
        return Vec::new();
    };
    let (bad, good): (Vec<_>, Vec<_>) = checks(facts)
        .into_iter()
        .partition(|it| it.failure.is_some());
    let good: Vec<&str> = good.iter().map(|check| check.name).collect();
    let mut body = vec![
        Line::default(),
        fact(model, "CHECKS", format!("✓ {}", good.join(", "))),
    ];
    body.extend(bad.into_iter().map(|check| {
        let reason = check.failure.unwrap_or_default();
        Line::styled(
            format!("            ▲ {}: {reason}", check.name),
            model.appearance.warn(),
        )
    }));
    body
}

/// Lists the runs that involved the server, newest first.
pub fn history(model: &Model, row: &ServerRow, width: u16) -> Vec<Line<'static>> {
    let runs: Vec<&Run> = model.status.runs_on(&row.name).collect();
    let mut body = vec![Line::default()];
    let more = match runs.len().saturating_sub(RUNS) {
        0 => String::new(),
        n => format!("   and {n} older"),
    };
    let count = if runs.is_empty() {
        "no runs".to_owned()
    } else {
        format!("{}{more}", format::count(runs.len(), "run"))
    };
    body.push(fact(model, "HISTORY", count));
    let shown = runs.into_iter().take(RUNS);
    let columns = RunLines::of(model, shown.clone(), true, width);
    body.extend(shown.map(|run| columns.line(model, run)));
    body
}

fn head(model: &Model, body: &mut Vec<Line<'static>>, label: &str, value: String) {
    body.push(Line::default());
    body.push(Line::from(vec![
        Span::styled(format!("{label:<12}"), model.appearance.bold()),
        Span::styled(value, model.appearance.warn()),
    ]));
}

fn prose(body: &mut Vec<Line<'static>>, words: &str, width: u16) {
    let lines = words
        .lines()
        .flat_map(|line| format::wrap(line, width.into()));
    body.extend(lines.map(Line::raw));
}

/// Appends runbook steps in order.
fn to_do(model: &Model, body: &mut Vec<Line<'static>>, steps: &[String], width: u16) {
    for (at, step) in steps.iter().enumerate() {
        let label = if at == 0 { "WHAT TO DO" } else { "" };
        let step = replace_program(&model.program, step);
        let lines = format::wrap(&step, usize::from(width).saturating_sub(12));
        for (line, words) in lines.into_iter().enumerate() {
            let label = if line == 0 { label } else { "" };
            let style = model.appearance.bold();
            body.push(Line::from(vec![
                Span::styled(format!("{label:<12}"), style),
                Span::raw(words),
            ]));
        }
    }
}
