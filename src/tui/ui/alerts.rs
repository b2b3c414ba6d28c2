//! Alert list and details.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use super::{home_lists, table::row};
use crate::{
    plan::command::replace_program,
    status::{AlertTarget, format},
    tui::{list::window, model::Model},
};

/// Fallback height of the detail pane.
const DETAIL: u16 = 5;

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let alerts = model.alerts();
    if alerts.is_empty() {
        let none = Line::styled("No alerts.", look.dim());
        row(frame.buffer_mut(), area, 0, &none, None);
        return;
    }
    let detail = detail(model, area.width.into());
    let under = u16::try_from(detail.len())
        .unwrap_or(DETAIL)
        .min(area.height / 2);
    let keys = model.alert_keys();
    let height = usize::from(area.height - under);
    let first = window(model.home.alerts.row(&keys), height, alerts.len());
    for (y, (alert, key)) in (0..).zip(alerts.iter().zip(&keys).skip(first).take(height)) {
        let here = model.home.alerts.selected() == Some(key);
        let line = home_lists::alert(model, alert);
        let cursor = here.then(|| look.cursor());
        row(frame.buffer_mut(), area, y, &line, cursor);
    }
    for (y, line) in (area.height - under..area.height).zip(&detail) {
        row(frame.buffer_mut(), area, y, line, None);
    }
}

fn detail(model: &Model, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let Some(alert) = model.alert() else {
        return Vec::new();
    };
    let mut lines = vec![Line::styled("─".repeat(width), look.dim())];
    let (what, since, advice) = home_lists::alert_parts(model, alert);
    // Include the fleet flags so the command works when pasted. List rows use the short form.
    let advice = replace_program(&model.program, &advice);
    let message = format!("{}: {what}{since}{advice}", alert.subject);
    lines.extend(format::wrap(&message, width).into_iter().map(Line::raw));
    let opens = match &alert.target {
        AlertTarget::Fleet => return lines,
        AlertTarget::Pool(name) => format!("pool {name}"),
        AlertTarget::Server(name) => format!("server {name}"),
        AlertTarget::Run(id) => format!("run {id}"),
    };
    lines.push(Line::from(vec![
        Span::styled("Enter", look.bold()),
        Span::styled(format!(" opens {opens}   "), look.dim()),
        Span::styled("A", look.bold()),
        Span::styled(" actions", look.dim()),
    ]));
    lines
}
