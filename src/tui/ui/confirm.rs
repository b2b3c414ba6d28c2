//! Confirmation area of the plan preview.

use ratatui::{
    style::Style,
    text::{Line, Span},
};

use crate::{
    plan::{Confirmation, Plan, command::with_program},
    status::format,
    store::command::COMMAND_TTL,
    tui::{
        keymap::UiCommand,
        model::{Model, PendingCommand},
        preview::Preview,
    },
};

/// Renders the equivalent command line, then the confirmation controls or why they are disabled.
pub fn foot(model: &Model, preview: &Preview, plan: &Plan, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let mut lines = vec![Line::default()];
    let command = with_program(&model.program, &plan.command_line());
    lines.extend(
        format::wrap(&command, width)
            .into_iter()
            .map(|line| Line::styled(line, look.dim())),
    );
    lines.push(Line::default());
    if !preview.stale.is_empty() {
        let text = format!("CHANGED since this preview: {}", preview.stale.join("; "));
        let wrapped = format::wrap(&text, width);
        lines.extend(
            wrapped
                .into_iter()
                .map(|line| Line::styled(line, look.warn())),
        );
        lines.push(Line::from(vec![
            Span::styled(model.keys.word(UiCommand::Replan), look.bold()),
            Span::raw(" plans again; until then this cannot be confirmed"),
        ]));
        return lines;
    }
    if let Some(waiting) = model.waiting.as_ref().filter(|_| preview.asked) {
        lines.push(Line::styled(asked(model, waiting), look.focus()));
        return lines;
    }
    if model.read_only {
        lines.push(Line::styled(
            "read only: this plan cannot be confirmed here",
            look.dim(),
        ));
        return lines;
    }
    if model.status.no_captain_since(model.now).is_some() {
        lines.push(Line::styled(no_captain_warning(), look.warn()));
    }
    lines.extend(confirm(model, preview, plan, width));
    lines
}

/// Describes a pending command.
pub(super) fn asked(model: &Model, waiting: &PendingCommand) -> String {
    let took = format::elapsed(model.now.duration_since(waiting.since));
    format!("submitted, {took}: {}", expiry_text())
}

pub(super) fn no_captain_warning() -> String {
    format!("no captain is running; the command {}", expiry_text())
}

fn expiry_text() -> String {
    format!("expires after {} s", COMMAND_TTL.as_secs())
}

fn confirm(model: &Model, preview: &Preview, plan: &Plan, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let yes = model.keys.word(UiCommand::Confirm);
    let cancel = Span::styled(
        "[ Cancel ]",
        if preview.is_in_field() {
            Style::new()
        } else {
            look.cursor()
        },
    );
    match &plan.summary.confirm {
        Confirmation::Yes => vec![Line::from(vec![
            cancel,
            Span::raw("   "),
            Span::styled(yes, look.bold()),
            Span::raw(format!(" confirms: {}", plan.summary.title)),
        ])],
        Confirmation::TypeName { name, reason } => {
            let next = model.keys.word(UiCommand::Next);
            let (cursor, style, way) = if preview.is_in_field() {
                ("▏", look.focus(), String::new())
            } else {
                ("", Style::new(), format!("   {next} goes to the field"))
            };
            let reason = format::wrap(reason, width).into_iter();
            let mut lines: Vec<_> = reason.map(|line| Line::styled(line, look.warn())).collect();
            lines.push(Line::from(vec![
                cancel,
                Span::raw("   type "),
                Span::styled(name.clone(), look.bold()),
                Span::raw(" "),
                Span::styled(
                    format!("[ {:<10} ]", format!("{}{cursor}", preview.typed)),
                    style,
                ),
                Span::raw(" then "),
                Span::styled(yes, look.bold()),
                Span::styled(way, look.dim()),
            ]));
            lines
        }
    }
}
