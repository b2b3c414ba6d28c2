//! Run detail screen.

mod blockers;
mod grid;
pub mod log;
mod output;
mod summary;

use ratatui::{Frame, layout::Rect, text::Line};

use super::table::row;
use crate::{
    model::RunId,
    plan::StepId,
    run::PRUNED,
    status::format,
    tui::{list::List, model::Model},
};

pub fn draw(model: &Model, id: RunId, steps: &List<StepId>, frame: &mut Frame, area: Rect) {
    let Some(run) = model.status.run(id) else {
        let gone = Line::raw(format!("There is no run {id}."));
        row(frame.buffer_mut(), area, 0, &gone, None);
        return;
    };
    let mut y = 0;
    let mut put = |frame: &mut Frame, lines: Vec<Line<'_>>| {
        for line in lines {
            row(frame.buffer_mut(), area, y, &line, None);
            y += 1;
        }
    };
    let selected = steps.selected().and_then(|id| run.plan().step(*id));
    let half = usize::from(area.height) / 2;
    let head = summary::lines(model, run, selected, usize::from(area.width), half);
    // The summary and grid share the upper half; output gets the rest.
    let rows = half.saturating_sub(head.len()).max(4) - 1;
    put(frame, head);
    if run.is_pruned() {
        let width = usize::from(area.width);
        put(frame, summary::set(PRUNED, width, model.appearance.dim()));
        return;
    }
    put(frame, grid::lines(model, run, selected, rows, area.width));
    put(frame, vec![Line::default()]);
    let Some(step) = selected else { return };
    put(frame, output::head(model, run, step, area.width));
    let space = usize::from(area.height.saturating_sub(y));
    let lines = output::lines(model, run, step, area.width);
    let skip = lines.len().saturating_sub(space);
    for line in lines.into_iter().skip(skip) {
        row(frame.buffer_mut(), area, y, &line, None);
        y += 1;
    }
}

/// Wraps text with a hanging indent.
fn wrapped(text: &str, width: usize, inset: usize) -> Vec<String> {
    let space = width.saturating_sub(inset).max(20);
    let lines = text.lines().flat_map(|line| format::wrap(line, space));
    let set_in = |(n, line): (usize, String)| {
        let inset = if n == 0 { 0 } else { inset };
        format!("{:inset$}{line}", "")
    };
    lines.enumerate().map(set_in).collect()
}
