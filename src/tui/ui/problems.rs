//! Problem list and details.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use super::{home_lists, table::row};
use crate::{
    plan::command::replace_program,
    status::{ProblemTarget, format},
    tui::{list::window, model::Model},
};

/// Fallback height of the detail pane.
const DETAIL: u16 = 5;

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let problems = model.problems();
    if problems.is_empty() {
        let none = Line::styled("No problems.", look.dim());
        row(frame.buffer_mut(), area, 0, &none, None);
        return;
    }
    let detail = detail(model, area.width.into());
    let under = u16::try_from(detail.len())
        .unwrap_or(DETAIL)
        .min(area.height / 2);
    let keys = model.problem_keys();
    let height = usize::from(area.height - under);
    let first = window(model.home.problems.row(&keys), height, problems.len());
    for (y, (problem, key)) in (0..).zip(problems.iter().zip(&keys).skip(first).take(height)) {
        let here = model.home.problems.selected() == Some(key);
        let line = home_lists::problem(model, problem);
        let cursor = here.then(|| look.cursor());
        row(frame.buffer_mut(), area, y, &line, cursor);
    }
    for (y, line) in (area.height - under..area.height).zip(&detail) {
        row(frame.buffer_mut(), area, y, line, None);
    }
}

fn detail(model: &Model, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let Some(problem) = model.problem() else {
        return Vec::new();
    };
    let mut lines = vec![Line::styled("─".repeat(width), look.dim())];
    let (what, since, advice) = home_lists::problem_parts(model, problem);
    // Include the fleet flags so the command works when pasted. List rows use the short form.
    let advice = replace_program(&model.program, &advice);
    let message = format!("{}: {what}{since}{advice}", problem.subject);
    lines.extend(format::wrap(&message, width).into_iter().map(Line::raw));
    let opens = match &problem.target {
        ProblemTarget::Fleet => return lines,
        ProblemTarget::Pool(name) => format!("pool {name}"),
        ProblemTarget::Server(name) => format!("server {name}"),
        ProblemTarget::Run(id) => format!("run {id}"),
    };
    lines.push(Line::from(vec![
        Span::styled("Enter", look.bold()),
        Span::styled(format!(" opens {opens}   "), look.dim()),
        Span::styled("A", look.bold()),
        Span::styled(" actions", look.dim()),
    ]));
    lines
}
