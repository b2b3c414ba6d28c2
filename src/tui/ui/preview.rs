//! Plan preview screen.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{confirm, sizes, table::row};
use crate::{
    plan::{MemberChange, Plan, PlanSummary},
    status::format,
    tui::{model::Model, preview::Preview},
};

/// Width of the label column.
const LABEL: usize = 10;
/// Maximum pods named per summary line. Full lists follow at the end.
const NAMED: usize = 3;

pub fn draw(model: &Model, preview: &Preview, frame: &mut Frame, area: Rect) -> usize {
    let look = model.appearance;
    let width = usize::from(area.width);
    let (title, body, foot) = match &preview.plan {
        None => (
            Line::styled("Planning …", look.bold()),
            Vec::new(),
            Vec::new(),
        ),
        Some(Err(reason)) => (
            Line::styled("Planning failed", look.bold()),
            reason
                .lines()
                .flat_map(|line| format::wrap(line, width))
                .map(Line::raw)
                .collect(),
            Vec::new(),
        ),
        Some(Ok(plan)) if plan.is_empty() => (
            Line::styled(nothing(plan), look.bold()),
            why_nothing(plan, width),
            Vec::new(),
        ),
        Some(Ok(plan)) => (
            title(model, preview, plan),
            body(model, preview, plan, width),
            confirm::foot(model, preview, plan, width),
        ),
    };
    row(frame.buffer_mut(), area, 0, &title, None);
    let foot = last(&foot, usize::from(area.height / 2));
    let below = u16::try_from(foot.len()).unwrap_or(0);
    let middle = Rect {
        y: area.y + 1,
        height: area.height.saturating_sub(1 + below),
        ..area
    };
    let end = super::lines(model, &body, preview.scroll, frame, middle);
    for (y, line) in (area.height - below..).zip(foot) {
        row(frame.buffer_mut(), area, y, line, None);
    }
    end
}

/// Trims leading paragraphs to fit `space`, keeping the confirmation controls.
fn last<'l>(foot: &'l [Line<'l>], space: usize) -> &'l [Line<'l>] {
    let Some(cut) = foot.len().checked_sub(space).filter(|cut| *cut > 0) else {
        return foot;
    };
    let paragraph = foot[cut..].iter().position(|line| line.width() == 0);
    &foot[cut + paragraph.unwrap_or(0)..]
}

const fn nothing(plan: &Plan) -> &'static str {
    match plan.summary.cannot_shrink {
        Some(_) => "Nothing to do: no server can be removed",
        None => "Nothing to do: already in the desired state",
    }
}

fn why_nothing(plan: &Plan, width: usize) -> Vec<Line<'static>> {
    let reason = plan.summary.cannot_shrink.as_ref().map(ToString::to_string);
    reason
        .iter()
        .flat_map(|reason| reason.lines())
        .flat_map(|line| format::wrap(line, width))
        .map(Line::raw)
        .collect()
}

fn title(model: &Model, preview: &Preview, plan: &Plan) -> Line<'static> {
    let look = model.appearance;
    let mut spans = vec![Span::styled(
        format::sentence(&plan.summary.title),
        look.bold(),
    )];
    let name = plan.request.pool();
    if let Some(pool) = name.and_then(|name| model.status.snapshot.fleet.pools.get(name)) {
        if let Some(env) = &pool.env {
            spans.push(Span::styled(format!("  {env}"), look.warn()));
        }
        if pool.protected {
            spans.push(Span::styled("  protected", look.dim()));
        }
    }
    let age = format::age(model.now.duration_since(preview.planned));
    spans.push(Span::styled(
        format!("     plan {}, {age} old", plan.id.short()),
        look.dim(),
    ));
    Line::from(spans)
}

/// Renders a label with wrapped text beside it.
fn labelled_lines(label: &str, tone: Style, text: &str, width: usize) -> Vec<Line<'static>> {
    let space = width.saturating_sub(LABEL).max(20);
    let wrapped = text.lines().flat_map(|line| format::wrap(line, space));
    wrapped
        .enumerate()
        .map(|(n, line)| {
            let label = if n == 0 { label } else { "" };
            Line::from(vec![
                Span::styled(format!("{label:<LABEL$}"), tone),
                Span::raw(line),
            ])
        })
        .collect()
}

fn body(model: &Model, preview: &Preview, plan: &Plan, width: usize) -> Vec<Line<'static>> {
    let (look, effects) = (model.appearance, &plan.summary);
    let mut lines = Vec::new();
    let mut say = |label: &str, style: Style, texts: &[String]| {
        for (n, text) in texts.iter().enumerate() {
            let label = if n == 0 { label } else { "" };
            lines.extend(labelled_lines(label, style, text, width));
        }
    };
    say("CHANGED", look.warn(), &preview.differs);
    say("LOST", look.alarm(), &effects.all_lost(NAMED));
    say("WARNING", look.warn(), &effects.disruptions());
    say("BLOCKED", look.warn(), &effects.all_blocked(NAMED));
    say("MOVES", look.dim(), effects.pods.moves().as_slice());
    lines.extend(sizes::rows(plan, look));
    let mut say = |label: &str, texts: Vec<String>| {
        for (n, text) in texts.iter().enumerate() {
            let label = if n == 0 { label } else { "" };
            lines.extend(labelled_lines(label, look.dim(), text, width));
        }
    };
    say(
        "QUORUM",
        sizes::quorum(effects.quorum).into_iter().collect(),
    );
    say("IN", moved(&effects.incoming));
    say("OUT", moved(&effects.outgoing));
    say("UNKNOWN", effects.unknown.clone());
    say(
        "OPTION",
        effects
            .near_match
            .iter()
            .map(|it| it.text.clone())
            .collect(),
    );
    say(
        "TIME",
        model.status.step_times.describe(plan).into_iter().collect(),
    );
    say("UNDO", effects.rollback.clone());
    say("NOTE", effects.notes.clone());
    say("EXCLUDED", left_out(effects).into_iter().collect());
    say("BY NAME", by_name(effects));
    lines
}

/// Returns the full form of each abbreviated pod list.
fn by_name(effects: &PlanSummary) -> Vec<String> {
    let all = |most| [effects.pods.lost(most), effects.pods.blocked(most)].concat();
    let (short, whole) = (all(NAMED), all(usize::MAX));
    whole
        .into_iter()
        .filter(|line| !short.contains(line))
        .collect()
}

/// Lists excluded candidates if the plan adds servers.
fn left_out(effects: &PlanSummary) -> Option<String> {
    const NAMED: usize = 3;
    let all = &effects.excluded;
    if all.is_empty() || effects.incoming.is_empty() {
        return None;
    }
    let named = all.iter().take(NAMED);
    let named: Vec<String> = named
        .map(|it| format!("{} {}", it.server, it.reason))
        .collect();
    let more = match all.len().saturating_sub(NAMED) {
        0 => String::new(),
        n => format!(", and {n} more"),
    };
    Some(format!("{}{more}", named.join(", ")))
}

/// Groups membership changes by role, capacity and reason.
fn moved(moves: &[MemberChange]) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for it in moves {
        let (hw, gib) = (it.capacity, format::amount(it.capacity.memory.0, 1 << 30));
        let what = format!("{}, {}, {gib} GiB: {}", it.role, hw.cpus(), it.reason);
        match groups.iter_mut().find(|(same, _)| *same == what) {
            Some((_, servers)) => servers.push(it.server.as_str()),
            None => groups.push((what, vec![it.server.as_str()])),
        }
    }
    let line = |(what, servers): (String, Vec<&str>)| format!("{}  {what}", servers.join(" "));
    groups.into_iter().map(line).collect()
}
