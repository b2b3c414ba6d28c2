//! Help screen: key bindings and legend.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use crate::{
    status::{Health, format},
    tui::{
        keymap::{KeyContext, UiCommand},
        model::Model,
    },
};

/// Width of the key column, sized for `Esc  Backspace`.
const KEYS: usize = 16;
/// Width of the name column, including padding.
const NAME: usize = 14;

pub fn draw(
    model: &Model,
    place: KeyContext,
    scroll: usize,
    frame: &mut Frame,
    area: Rect,
) -> usize {
    let look = model.appearance;
    let width = usize::from(area.width);
    let mut body = Vec::new();
    for entry in model.entries(place) {
        let keys = model.keys.of(entry).iter().map(ToString::to_string);
        let mut keys: Vec<String> = keys.collect();
        if keys.is_empty() {
            // Unbound commands are available through the palette.
            keys.push(format!("{} …", model.keys.word(UiCommand::Palette)));
        }
        let space = width.saturating_sub(KEYS + NAME).max(20);
        let mut left = vec![
            Span::styled(format!("{:<KEYS$}", keys.join("  ")), look.bold()),
            Span::raw(format!("{:<NAME$}", entry.name)),
        ];
        for text in format::wrap(entry.help, space) {
            left.push(Span::styled(text, look.dim()));
            body.push(Line::from(left));
            left = vec![Span::raw(" ".repeat(KEYS + NAME))];
        }
    }
    // Omit the legend from search results.
    if !model.filter().is_empty() {
        return super::lines(model, &body, scroll, frame, area);
    }
    body.push(Line::default());
    let lights = [
        (Health::Ok, "ok"),
        (Health::Changing, "changing"),
        (Health::Degraded, "degraded"),
        (Health::Down, "down"),
        (Health::Unknown, "unknown"),
        (Health::Maintenance, "paused"),
        (Health::Unavailable, "unavailable"),
    ];
    // Use two lines to fit the minimum width.
    for lights in lights.chunks(4) {
        let legend = lights.iter().map(|(health, word)| {
            Span::styled(
                format!("{} {word}  ", health.symbol()),
                look.health(*health),
            )
        });
        body.push(legend.collect());
    }
    for text in [
        "used   usage on schedulable nodes; for CPUs, the load average capped at the core count",
        "req    sum of pod requests",
        "max    allocatable resources of schedulable nodes",
        "hw     hardware capacity of the workers",
        "-      unknown",
        "41?    at least 41: some servers did not report",
        "8!     memory is tight: 85% of allocatable used, or 90% requested",
    ] {
        body.extend(format::wrap(text, width).into_iter().map(Line::raw));
    }
    body.push(Line::default());
    let word = |command| model.keys.word(command);
    let rule = format!(
        "Only {} and {} change the fleet, and both ask for confirmation. {} adds an inventory file after showing its content.",
        word(UiCommand::Actions),
        word(UiCommand::Resize),
        word(UiCommand::Enable),
    );
    body.extend(format::wrap(&rule, width).into_iter().map(Line::raw));
    for error in model.config_errors.iter().map(ToString::to_string) {
        let lines = error.lines().flat_map(|line| format::wrap(line, width));
        body.push(Line::default());
        body.extend(lines.map(|line| Line::styled(line, look.warn())));
    }
    if model.dropped > 0 {
        body.push(Line::styled(
            format!("the link is slow: {} frames were dropped", model.dropped),
            look.warn(),
        ));
    }
    super::lines(model, &body, scroll, frame, area)
}
