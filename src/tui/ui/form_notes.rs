//! Planner notes and zone totals in the resize dialog.

use ratatui::text::{Line, Span};

use crate::{
    model::{Bytes, Capacity, ServerName},
    status::format,
    tui::{
        form::{Form, PlanAttempt},
        model::Model,
    },
};

/// Line limit that leaves space for servers on a small terminal.
const MAX_LINES: usize = 4;

/// Returns the notes in priority order.
pub fn notes(model: &Model, form: &Form, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let mut notes = Vec::new();
    let mut warn = |words: &str| {
        let lines = words.lines().flat_map(|line| format::wrap(line, width));
        notes.extend(lines.map(|line| Line::styled(line, look.warn())));
    };
    if let (Some(run), Some(pool)) = (form.blocking_run(&model.status), &form.pool) {
        warn(&format!(
            "run {run} is changing {pool} and must finish first; Enter shows it"
        ));
    }
    match &form.plan_attempt {
        _ if form.manual => notes.push(Line::from(vec![
            Span::raw("manual selection: the sizes are ignored   "),
            Span::styled("=", look.bold()),
            Span::raw(" uses them again"),
        ])),
        // The blocking run was reported above.
        PlanAttempt::Refused(_) if form.blocking_run(&model.status).is_some() => (),
        PlanAttempt::Refused(reason) => warn(reason),
        PlanAttempt::Plan(plan) => {
            let cannot_shrink = plan.summary.cannot_shrink.as_ref();
            let cannot_shrink = cannot_shrink.map(|reason| reason.message.as_str());
            cannot_shrink.into_iter().for_each(&mut warn);
            notes.extend(plan.summary.near_match.as_ref().map(|offer| {
                Line::from(vec![
                    Span::styled(offer.text.clone(), look.warn()),
                    Span::styled("   =", look.bold()),
                    Span::raw(if form.less {
                        " takes the full set"
                    } else {
                        " takes these"
                    }),
                ])
            }));
        }
        PlanAttempt::None | PlanAttempt::Asked => (),
    }
    notes.truncate(MAX_LINES - 1);
    notes.extend(zones(model, form, width));
    notes
}

/// Renders zone counts and failover headroom.
fn zones(model: &Model, form: &Form, width: usize) -> Vec<Line<'static>> {
    let zones = super::zones::words(&model.status, &form.workers, &form.ticked);
    let survives = survives(model, form).unwrap_or_default();
    let mut lines = Vec::new();
    if !zones.is_empty() {
        lines.push(Line::from(vec![
            Span::styled("zones  ", model.appearance.dim()),
            Span::raw(zones),
        ]));
    }
    if !survives.is_empty() {
        let space = width.saturating_sub(survives.chars().count());
        match lines.last_mut() {
            Some(line) if line.width() + 3 <= space => {
                line.push_span(Span::raw(format!("   {survives}")));
            }
            _ => lines.push(Line::raw(survives)),
        }
    }
    lines
}

/// Describes whether pod requests fit without the largest worker, or `None` if unknown.
fn survives(model: &Model, form: &Form) -> Option<String> {
    let pool = form.pool.as_ref()?;
    let row = model.status.pool(pool).filter(|row| !row.api_unreachable)?;
    let (cpus, memory) = (row.cpus.requested?, row.memory.requested?);
    if cpus.partial || memory.partial || form.ticked.is_empty() {
        return None;
    }
    let cluster = model.status.snapshot.observed.pools.get(pool)?;
    let max = |name: &ServerName| -> Option<(u64, u64)> {
        let node = cluster.nodes.get(name.as_str());
        let of_node = node.map(|node| {
            if node.is_schedulable() {
                (node.allocatable_millicores, node.allocatable_memory.0)
            } else {
                (0, 0)
            }
        });
        let of_hardware = |it: Capacity| (u64::from(it.cores) * 1000, it.memory.0);
        of_node.or_else(|| form.size(&model.status, name).map(of_hardware))
    };
    let all: Vec<(u64, u64)> = form.ticked.iter().map(max).collect::<Option<_>>()?;
    let left = |part: fn(&(u64, u64)) -> u64| {
        let largest = all.iter().map(part).max().unwrap_or(0);
        all.iter().map(part).sum::<u64>().saturating_sub(largest)
    };
    let short_cpus = cpus.value.saturating_sub(left(|it| it.0));
    let short_memory = memory.value.saturating_sub(left(|it| it.1));
    Some(match (short_cpus, short_memory) {
        _ if all.len() == 1 => "a single worker has no redundancy".to_owned(),
        (0, 0) => "survives the loss of its largest".to_owned(),
        (0, bytes) => format!("without its largest {} short", Bytes(bytes)),
        (cpus, _) => format!(
            "without its largest {} short",
            format::count_formatted(&format::amount(cpus, 1000), "CPU")
        ),
    })
}
