//! Audit history screen.

use ratatui::{Frame, layout::Rect, style::Style, text::Line};

use super::table::{Cells, Column, TableView, row};
use crate::{
    status::{Health, HistoryEntry, HistoryKey, format},
    tui::{list::window, model::Model},
};

/// Lets the user column grow to a sixth of the width and gives the rest to the description.
fn columns(history_entries: &[&HistoryEntry], width: u16) -> [Column; 4] {
    let longest = history_entries
        .iter()
        .map(|act| act.by.chars().count())
        .max();
    let who = u16::try_from(longest.unwrap_or(0)).unwrap_or(width);
    [
        Column::text("WHEN", 12, 0),
        Column::number("RUN", 4, 2),
        Column::text("WHO", who.min(width / 6).max(14), 3),
        Column::text("WHAT", 24, 0).growing(160),
    ]
}

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let history_entries = model.history_entries();
    if history_entries.is_empty() {
        let none = "No history yet.";
        for (y, line) in (0..).zip(format::wrap(none, area.width.into())) {
            row(
                frame.buffer_mut(),
                area,
                y,
                &Line::styled(line, look.dim()),
                None,
            );
        }
        return;
    }
    let keys = model.history_keys();
    let detail = detail(model, area.width.into());
    let under = u16::try_from(detail.len())
        .unwrap_or(0)
        .min(area.height / 2);
    let height = usize::from(area.height - under).saturating_sub(1);
    let first = window(model.history.row(&keys), height, history_entries.len());
    let shown: Vec<&HistoryEntry> = history_entries
        .iter()
        .copied()
        .skip(first)
        .take(height)
        .collect();
    let rows: Vec<Cells> = shown.iter().map(|act| cells(model, act)).collect();
    let table = TableView::fit_numbers(&columns(&shown, area.width), &rows, area.width, 1);
    row(frame.buffer_mut(), area, 0, &table.heading(look), None);
    for (y, (act, cells)) in (1..).zip(shown.into_iter().zip(rows)) {
        let here = model.history.selected() == Some(&act.key);
        let cursor = here.then(|| look.cursor());
        row(frame.buffer_mut(), area, y, &table.line(cells), cursor);
    }
    for (y, line) in (area.height - under..area.height).zip(&detail) {
        row(frame.buffer_mut(), area, y, line, None);
    }
}

/// Renders the selected entry without truncation.
fn detail(model: &Model, width: usize) -> Vec<Line<'static>> {
    let selected = model.history.selected();
    let act = model
        .status
        .history
        .iter()
        .find(|act| Some(&act.key) == selected);
    let Some(act) = act else { return Vec::new() };
    let when = format::moment(act.at, model.now, &model.zone);
    // Only a run's first entry, its confirmation, shows the plan ID.
    let of = match (&act.key, &act.plan) {
        (HistoryKey::Run(run, 0), Some(plan)) => format!(" (run {run}, plan {plan})"),
        (HistoryKey::Run(run, _), _) => format!(" (run {run})"),
        (HistoryKey::Audit(_), _) => String::new(),
    };
    let message = format!("{when}  {}  {}{of}", act.by, act.description);
    let rule = Line::styled("─".repeat(width), model.appearance.dim());
    let wrapped = format::wrap(&message, width).into_iter().map(Line::raw);
    [rule].into_iter().chain(wrapped).collect()
}

fn cells(model: &Model, act: &HistoryEntry) -> Cells {
    let look = model.appearance;
    let style = act
        .health
        .map_or(Style::new(), |health| look.health(health));
    let symbol = act.health.map_or("  ".to_owned(), |health| {
        let symbol = if health == Health::Ok {
            "✓"
        } else {
            health.symbol()
        };
        format!("{symbol} ")
    });
    vec![
        (format::moment(act.at, model.now, &model.zone), Style::new()),
        (
            act.key.run().map(|run| run.to_string()).unwrap_or_default(),
            look.dim(),
        ),
        (act.by.clone(), look.dim()),
        (format!("{symbol}{}", act.description), style),
    ]
}
