//! The list of alerts and open runs below the pool tiles.

use ratatui::{
    style::Style,
    text::{Line, Span},
};

use crate::{
    status::{Health, format},
    wall::{
        model::WallModel,
        view::{WallAlert, WallRun, WallView},
    },
};

const MAX_ROWS: usize = 2;
const NAME_WIDTH: usize = 8;

/// A rendered alert or run.
pub struct ListItem {
    pub lines: Vec<Line<'static>>,
    /// Reports an outage, which pins its page.
    pub alarm: bool,
}

pub fn items(model: &WallModel, view: &WallView, width: u16) -> Vec<ListItem> {
    let width = usize::from(width);
    let alerts = view.alerts.iter().map(|it| alert_item(model, it, width));
    let runs = view.runs.iter().map(|it| run_item(model, it, width));
    let mut all: Vec<ListItem> = alerts.chain(runs).collect();
    let message = match (all.is_empty(), view.omitted) {
        (true, _) => Some("no alerts, no active runs".to_owned()),
        (_, 0) => None,
        (_, n) => Some(format!("and {n} more in the dashboard")),
    };
    all.extend(message.map(|message| ListItem {
        lines: vec![Line::styled(message, model.appearance.theme.dim)],
        alarm: false,
    }));
    all
}

fn alert_item(model: &WallModel, alert: &WallAlert, width: usize) -> ListItem {
    let since = alert.since.map_or_else(String::new, |at| {
        let at = at.checked_add(model.clock_offset).unwrap_or(at);
        format!(" since {}", format::moment(at, model.now, &model.zone))
    });
    let name = format!("{:<NAME_WIDTH$}", alert.subject);
    render_item(
        model,
        alert.health,
        &name,
        &format!("{}{since}", alert.text),
        width,
    )
}

fn run_item(model: &WallModel, run: &WallRun, width: usize) -> ListItem {
    let age = format::age(model.age(run.since));
    let WallRun {
        title,
        by,
        phase,
        done,
        all,
        ..
    } = run;
    let message = format!("{title}   {by}   {phase}   {done} of {all}   {age}");
    render_item(model, run.health, "", &message, width)
}

/// Renders a health symbol, a name and a message wrapped to [`MAX_ROWS`].
fn render_item(
    model: &WallModel,
    health: Health,
    name: &str,
    message: &str,
    width: usize,
) -> ListItem {
    let appearance = model.appearance;
    let gap = if name.is_empty() { "" } else { " " };
    let indent = 2 + name.chars().count() + gap.len();
    let available = width.saturating_sub(indent).max(1);
    let mut rows = format::wrap(message, available);
    if rows.len() > MAX_ROWS {
        let rest = rows.split_off(MAX_ROWS - 1).join(" ");
        rows.push(format::cut(&rest, available));
    }
    let lines = rows.iter().enumerate().map(|(n, row)| {
        let row = row.trim();
        if n > 0 {
            return Line::raw(format!("{:indent$}{row}", ""));
        }
        Line::from(vec![
            Span::styled(health.symbol(), appearance.theme.health(health)),
            Span::styled(format!(" {name}{gap}"), appearance.theme.strong),
            Span::styled(row.to_owned(), Style::new()),
        ])
    });
    ListItem {
        lines: lines.collect(),
        alarm: health == Health::Down,
    }
}

/// Splits `items` into index ranges that each fit in `rows` rows.
pub fn pages(items: &[ListItem], rows: usize) -> Vec<std::ops::Range<usize>> {
    let mut pages = Vec::new();
    let (mut first, mut used) = (0, 0);
    for (n, item) in items.iter().enumerate() {
        if used + item.lines.len() > rows && n > first {
            pages.push(first..n);
            (first, used) = (n, 0);
        }
        used += item.lines.len();
    }
    pages.push(first..items.len());
    pages
}
