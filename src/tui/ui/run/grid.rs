//! Progress grid with a row per server and a column per step.

use jiff::Timestamp;
use ratatui::text::{Line, Span};

use crate::{
    model::ServerName,
    plan::{Phase, Step},
    run::{Run, StepProgress, StepStatus},
    status::{Health, format},
    tui::{list::window, model::Model},
};

/// One server in one phase.
#[derive(Debug, Clone, Default)]
struct GridCell {
    text: String,
    /// Symbol only, for narrow terminals.
    short: String,
    health: Option<Health>,
}

/// Renders the heading and up to `rows` servers.
pub fn lines(
    model: &Model,
    run: &Run,
    selected: Option<&Step>,
    rows: usize,
    width: u16,
) -> Vec<Line<'static>> {
    let look = model.appearance;
    let phases = phases(run);
    let servers: Vec<&ServerName> = run.plan().targets().into_iter().collect();
    let rows = rows.min(servers.len());
    let at = selected.and_then(|step| servers.iter().position(|server| **server == step.target));
    let first = window(at.unwrap_or(0), rows, servers.len());
    let shown = &servers[first..first + rows];
    let cells: Vec<Vec<GridCell>> = shown
        .iter()
        .map(|server| {
            phases
                .iter()
                .map(|phase| cell(run, server, *phase, model.now))
                .collect()
        })
        .collect();
    let range = if servers.len() > rows {
        format!("{}-{} of {}", first + 1, first + rows, servers.len())
    } else {
        String::new()
    };
    let names = shown.iter().map(|name| name.as_str().chars().count());
    let name = names.chain([range.len()]).max().unwrap_or(0).clamp(6, 24) + 2;
    let column = selected.and_then(|step| phases.iter().position(|it| *it == step.action.phase()));
    let space = usize::from(width).saturating_sub(name);
    let fit = VisibleColumns::of(&phases, &cells, column.unwrap_or(0), space);
    let mut heading = format!("{range:<name$}");
    for (n, at) in fit.shown.clone().enumerate() {
        let mark = match n {
            0 if fit.shown.start > 0 => "‹",
            _ => "",
        };
        let word = format!("{mark}{}", phases[at].label());
        let pad = fit.pad(at, &word);
        heading.extend([word, pad]);
    }
    if fit.shown.end < phases.len() {
        heading.push('›');
    }
    let mut lines = vec![Line::styled(heading, look.dim())];
    for (server, cells) in shown.iter().zip(&cells) {
        let mut spans = vec![Span::raw(format!(
            "{:<name$}",
            format::cut(server.as_str(), name - 2)
        ))];
        for at in fit.shown.clone() {
            let cell = &cells[at];
            let text = if fit.short { &cell.short } else { &cell.text };
            let here =
                selected.is_some_and(|it| it.target == **server && it.action.phase() == phases[at]);
            let mut style = cell.health.map_or_else(|| look.dim(), |it| look.health(it));
            if here {
                style = style.patch(look.cursor());
            }
            spans.push(Span::styled(text.clone(), style));
            spans.push(Span::raw(fit.pad(at, text)));
        }
        lines.push(Line::from(spans));
    }
    lines
}

struct VisibleColumns {
    shown: std::ops::Range<usize>,
    widths: Vec<usize>,
    short: bool,
}

impl VisibleColumns {
    /// Tries full labels, then symbols only, then a window around the selected column.
    fn of(phases: &[Phase], cells: &[Vec<GridCell>], column: usize, space: usize) -> Self {
        let widths = |short: bool, gap: usize| -> Vec<usize> {
            let of = |at: usize| {
                let words = cells.iter().map(|row| {
                    let it = &row[at];
                    if short { &it.short } else { &it.text }.chars().count()
                });
                words.chain([phases[at].label().len()]).max().unwrap_or(0) + gap
            };
            (0..phases.len()).map(of).collect()
        };
        let all = 0..phases.len();
        for (short, gap) in [(false, 3), (false, 1), (true, 1)] {
            let widths = widths(short, gap);
            // The last column needs no trailing gap.
            if widths.iter().sum::<usize>() <= space + gap {
                return Self {
                    shown: all,
                    widths,
                    short,
                };
            }
        }
        // Leave space for the overflow markers.
        let widths = widths(true, 2);
        let (mut from, mut to) = (column, column + 1);
        let mut used = widths[column];
        loop {
            if to < phases.len() && used + widths[to] < space {
                used += widths[to];
                to += 1;
            } else if from > 0 && used + widths[from - 1] < space {
                from -= 1;
                used += widths[from];
            } else {
                break;
            }
        }
        Self {
            shown: from..to,
            widths,
            short: true,
        }
    }
}

impl VisibleColumns {
    /// Returns the padding after `text`. The last column has none, as it may end at the screen
    /// edge.
    fn pad(&self, at: usize, text: &str) -> String {
        let last = at + 1 == self.widths.len();
        let width = if last { 0 } else { self.widths[at] };
        " ".repeat(width.saturating_sub(text.chars().count()))
    }
}

/// Returns the run's phases in lifecycle order.
fn phases(run: &Run) -> Vec<Phase> {
    let has = |phase: &Phase| {
        let mut steps = run.plan().steps.iter();
        steps.any(|step| step.action.phase() == *phase)
    };
    Phase::all().filter(has).collect()
}

/// Summarizes the status and duration of a server's steps in one phase.
fn cell(run: &Run, server: &ServerName, phase: Phase, now: Timestamp) -> GridCell {
    let here =
        |(step, _): &(&Step, &StepProgress)| step.target == *server && step.action.phase() == phase;
    let steps: Vec<(StepStatus, &StepProgress)> = run
        .progress()
        .filter(here)
        .map(|(step, progress)| (run.step_status(step, progress), progress))
        .collect();
    let is = |symbol: &str, word: &str, health| GridCell {
        text: format!("{symbol} {word}").trim_end().to_owned(),
        short: symbol.to_owned(),
        health,
    };
    let any = |words: &[StepStatus]| steps.iter().find(|(word, _)| words.contains(word));
    if steps.is_empty() {
        return GridCell::default();
    }
    if any(&[StepStatus::Failed, StepStatus::UndoFailed]).is_some() {
        return is("✖", "failed", Some(Health::Down));
    }
    if let Some((_, progress)) = any(&[StepStatus::Retrying, StepStatus::UndoRetrying]) {
        let word = format!("try {}", progress.attempt + 1);
        return is("▲", &word, Some(Health::Degraded));
    }
    if let Some((_, progress)) = any(&[StepStatus::Running, StepStatus::Undoing]) {
        let took = progress
            .started_at
            .map(|at| format::elapsed(at.duration_until(now)));
        return is("◐", &took.unwrap_or_default(), Some(Health::Changing));
    }
    if let Some((word, _)) = any(&[StepStatus::Cancelled, StepStatus::Abandoned]) {
        return is("·", &word.to_string(), None);
    }
    if steps.iter().all(|(word, _)| *word == StepStatus::Verified) {
        let began = steps.iter().filter_map(|(_, it)| it.started_at).min();
        let ended = steps.iter().filter_map(|(_, it)| it.ended_at).max();
        let took = began
            .zip(ended)
            .map(|(began, ended)| began.duration_until(ended));
        let long = took.filter(|took| took.as_secs() >= 5).map(format::elapsed);
        return is("✓", &long.unwrap_or_default(), Some(Health::Ok));
    }
    if any(&[StepStatus::Undone]).is_some() {
        return is("·", "undone", None);
    }
    is("·", "", None)
}
