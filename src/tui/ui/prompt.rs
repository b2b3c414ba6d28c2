//! Prompt popup.

use ratatui::{
    Frame,
    layout::{Constraint, Rect},
    style::Style,
    text::{Line, Span},
    widgets::{Block, Clear, Widget},
};

use super::confirm;
use crate::{
    status::format,
    tui::{
        keymap::UiCommand,
        model::Model,
        prompt::{Prompt, PromptField},
    },
};

/// Maximum popup width.
const MAX_WIDTH: u16 = 76;

pub fn draw(model: &Model, question: &Prompt, frame: &mut Frame, area: Rect) {
    let width = area.width.min(MAX_WIDTH);
    let space = usize::from(width.saturating_sub(4));
    let lines = content(model, question, space);
    let height = u16::try_from(lines.len() + 2).unwrap_or(area.height);
    let at = area.centered(
        Constraint::Length(width),
        Constraint::Length(height.min(area.height)),
    );
    Clear.render(at, frame.buffer_mut());
    let mut block = Block::bordered().border_style(model.appearance.focus());
    if let Some(pool) = question.pool(&model.status) {
        let name = Span::styled(format!(" {pool} "), model.appearance.bold());
        let env = super::env(model, Some(&pool));
        block = block.title([name].into_iter().chain(env).collect::<Line<'_>>());
    }
    let inside = block.inner(at);
    block.render(at, frame.buffer_mut());
    let inside = Rect {
        x: inside.x + 1,
        width: inside.width.saturating_sub(2),
        ..inside
    };
    // On overflow, keep the fields and controls visible.
    let hidden = lines.len().saturating_sub(usize::from(inside.height));
    super::lines(model, &lines, hidden, frame, inside);
}

fn content(model: &Model, question: &Prompt, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let paragraph = |text: &str, style: Style| {
        let lines = format::wrap(text, width).into_iter();
        lines.map(move |line| Line::styled(line, style))
    };
    let mut lines: Vec<Line<'static>> =
        paragraph(&format::sentence(&question.title), look.bold()).collect();
    lines.extend(paragraph(&question.consequence, Style::new()));
    lines.push(Line::default());
    let labels = question.fields.iter().map(|field| field.label.len());
    let label = labels.max().unwrap_or(0) + 2;
    for (at, field) in question.fields.iter().enumerate() {
        lines.extend(words(model, field, at == question.focus, label, width));
    }
    lines.push(Line::default());
    for reason in &question.refused {
        lines.extend(paragraph(reason, look.warn()));
    }
    lines.extend(end(model, question, width));
    lines
}

/// Renders a field with its hint while focused, or its validation error afterwards.
fn words(
    model: &Model,
    field: &PromptField,
    here: bool,
    label: usize,
    width: usize,
) -> Vec<Line<'static>> {
    let look = model.appearance;
    let space = width.saturating_sub(label + 4);
    let cursor = if here { "▏" } else { "" };
    let typed = tail(&format!("{}{cursor}", field.text), space);
    let style = if here { look.focus() } else { Style::new() };
    let mut lines = vec![Line::from(vec![
        Span::styled(format!("{:<label$}", field.label), look.dim()),
        Span::styled(format!("[ {typed:<space$} ]"), style),
    ])];
    let below = match field.validation_error(model.now, &model.zone) {
        Some(reason) if field.left && !here => Some((reason, look.warn())),
        _ if here => Some((field.hint(model.now, &model.zone), look.dim())),
        _ => None,
    };
    if let Some((text, style)) = below {
        let indent = label + 2;
        let wrapped = format::wrap(&text, width.saturating_sub(indent).max(1));
        lines.extend(
            wrapped
                .into_iter()
                .map(|line| Line::styled(format!("{:indent$}{line}", ""), style)),
        );
    }
    lines
}

/// Truncates `text` from the left with an ellipsis.
fn tail(text: &str, width: usize) -> String {
    let letters = text.chars().count();
    if letters <= width {
        return text.to_owned();
    }
    let kept = text.chars().skip(letters + 1 - width);
    std::iter::once('…').chain(kept).collect()
}

/// Renders the confirmation controls or why they are disabled.
fn end(model: &Model, question: &Prompt, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let paragraph = |text: &str, style: Style| -> Vec<Line<'static>> {
        let lines = format::wrap(text, width).into_iter();
        lines.map(|line| Line::styled(line, style)).collect()
    };
    if let (Some(waiting), true) = (&model.waiting, question.asked) {
        return paragraph(&confirm::asked(model, waiting), look.focus());
    }
    if model.read_only {
        return paragraph("read only: actions are disabled", look.dim());
    }
    let mut lines = Vec::new();
    if model.status.no_captain_since(model.now).is_some() {
        lines.extend(paragraph(&confirm::no_captain_warning(), look.warn()));
    }
    let at_end = question.field().is_none();
    if question.leads_to_preview() {
        let style = if at_end { look.cursor() } else { Style::new() };
        lines.push(Line::from(vec![
            Span::styled("[ Preview ]", style),
            Span::raw("   "),
            Span::styled("Enter", look.bold()),
            Span::styled(" opens the preview", look.dim()),
        ]));
        return lines;
    }
    let (cancel, say) = if at_end {
        (look.cursor(), " confirms")
    } else {
        (Style::new(), " confirms, after the last field")
    };
    let yes = [
        Span::styled(model.keys.word(UiCommand::Confirm), look.bold()),
        Span::styled(say, if at_end { Style::new() } else { look.dim() }),
    ];
    let spans: Vec<Span<'_>> = if question.has_input() {
        let esc = [
            Span::raw("   "),
            Span::styled("Esc", look.bold()),
            Span::raw(" cancels"),
        ];
        yes.into_iter().chain(esc).collect()
    } else {
        let cancel = [Span::styled("[ Cancel ]", cancel), Span::raw("   ")];
        cancel.into_iter().chain(yes).collect()
    };
    lines.push(Line::from(spans));
    lines
}
