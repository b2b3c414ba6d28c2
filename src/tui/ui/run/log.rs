//! Full-screen step log.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use super::output;
use crate::{
    model::RunId,
    plan::StepId,
    status::format,
    store::{MAX_OUTPUT_LINES, record},
    tui::{list::window, model::Model, ui::table::row},
};

/// Width of the timestamp column.
const TEXT: usize = 10;

/// Draws the log. `at` is the selected line, or `None` when following the end.
pub fn draw(
    model: &Model,
    (id, step): (RunId, StepId),
    at: Option<usize>,
    frame: &mut Frame,
    area: Rect,
) {
    let look = model.appearance;
    let run = model.status.run(id);
    let Some((run, step)) = run.and_then(|run| Some((run, run.plan().step(step)?))) else {
        let gone = Line::raw(format!("There is no run {id}."));
        row(frame.buffer_mut(), area, 0, &gone, None);
        return;
    };
    let printed = output::printed(model, run, step);
    let mut y = 0;
    let mut put = |frame: &mut Frame, line: &Line<'_>, style| {
        row(frame.buffer_mut(), area, y, line, style);
        y += 1;
    };
    let how = match at {
        None => "following".to_owned(),
        Some(at) => format!("line {} of {}, G follows", at + 1, printed.len()),
    };
    let name = format!("{} {}", step.target, step.action.name());
    let head = format!("   {}   {how}", output::tries(model, run, step));
    let head = vec![
        Span::styled(name, look.bold()),
        Span::styled(head, look.dim()),
    ];
    put(frame, &Line::from(head), None);
    let is_cut = printed.len() >= MAX_OUTPUT_LINES;
    if is_cut {
        let text =
            format!("only the newest {MAX_OUTPUT_LINES} lines are kept; older ones were dropped");
        put(frame, &Line::styled(text, look.warn()), None);
    }
    if printed.is_empty() {
        for line in output::lines(model, run, step, area.width) {
            put(frame, &line, None);
        }
        return;
    }
    let cursor = at.unwrap_or(printed.len() - 1).min(printed.len() - 1);
    let height = usize::from(area.height.saturating_sub(1 + u16::from(is_cut)));
    let space = usize::from(area.width).saturating_sub(TEXT);
    for (n, part, text) in around(printed, cursor, height, space) {
        let time = match part {
            0 => format::clock(printed[n].at, &model.zone),
            _ => String::new(),
        };
        let line = Line::from(vec![
            Span::styled(format!("{time:TEXT$}"), look.dim()),
            Span::raw(text),
        ]);
        let here = at.is_some() && n == cursor;
        put(frame, &line, here.then(|| look.cursor()));
    }
}

/// Returns the visible rows around `cursor` as `(line index, wrap index, text)`.
fn around(
    printed: &[record::OutputLine],
    cursor: usize,
    height: usize,
    space: usize,
) -> Vec<(usize, usize, String)> {
    let rows = |n: usize| {
        let parts = format::wrap(&printed[n].text, space)
            .into_iter()
            .enumerate();
        parts.map(move |(part, text)| (n, part, text))
    };
    let first = window(cursor, height, printed.len());
    let mut shown: Vec<_> = (first..=cursor).flat_map(rows).collect();
    // Wrapped lines push earlier rows out, but the start of the selected line stays visible.
    let own = shown.iter().position(|(n, ..)| *n == cursor).unwrap_or(0);
    let out = shown.len().saturating_sub(height).min(own);
    shown.drain(..out);
    shown.extend((cursor + 1..printed.len()).take(height).flat_map(rows));
    shown.truncate(height);
    shown
}
