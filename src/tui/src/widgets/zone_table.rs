//! A table of server counts by zone, for a panel that is too small to name every server.
//!
//! Neighbouring zones share a row if there are too few. Each row lists its worst state first, so a
//! failure is visible at any scale.

use pooldeck_status::{
    Health,
    fleet_map::{FleetMap, ZoneCounts},
    format,
};
use ratatui::{
    buffer::Buffer,
    layout::{
        Constraint::{Fill, Length},
        Rect,
    },
    text::{Line, Span},
    widgets::{Row, Table, Widget},
};

use super::{cells, gauge, text::truncate};
use crate::Theme;

const MAX_LABEL_WIDTH: u16 = 9;
const COUNT_WIDTH: u16 = 5;
const MIN_STATES_WIDTH: u16 = 5;
/// The width that the states keep before the table also shows the load.
const TWO_STATES_WIDTH: u16 = 24;
const MIN_GAUGE_WIDTH: u16 = 11;
const MAX_GAUGE_WIDTH: u16 = 30;

/// Draws the table, without a border.
pub fn render(theme: &Theme, map: &FleetMap, area: Rect, buf: &mut Buffer) {
    let has_header = area.height > 1;
    let zones = map.merged_counts(usize::from(area.height - u16::from(has_header)));

    // A narrow table shortens the labels, so that the worst state keeps its symbol and count.
    let space = area.width.saturating_sub(2 * COUNT_WIDTH + 3);
    let labels = zones.iter().map(|zone| zone.label().chars().count());
    let label_width = cells(labels.fold("ZONE".len(), usize::max))
        .min(MAX_LABEL_WIDTH)
        .min(space.saturating_sub(MIN_STATES_WIDTH));
    let rest = space - label_width;

    let load_margin = COUNT_WIDTH + 2;
    let gauge_width = Some(
        rest.saturating_sub(TWO_STATES_WIDTH + load_margin)
            .min(MAX_GAUGE_WIDTH),
    )
    .filter(|width| *width >= MIN_GAUGE_WIDTH);
    let states_width = rest - gauge_width.map_or(0, |width| width + load_margin);

    let mut header = vec!["ZONE", "NODES", "SPARE"];
    let mut widths = vec![
        Length(label_width),
        Length(COUNT_WIDTH),
        Length(COUNT_WIDTH),
    ];
    if let Some(width) = gauge_width {
        header.extend([" NODE CPU", " MAX"]);
        widths.extend([Length(width), Length(COUNT_WIDTH)]);
    }
    header.push("STATUS");
    widths.push(Fill(1));

    let rows = zones.iter().map(|zone| {
        let label = Some(zone.label()).filter(|label| !label.is_empty());
        let mut row = vec![
            Line::from(format::short(
                label.as_deref().unwrap_or("-"),
                label_width.into(),
            )),
            Line::from(zone.nodes.to_string()).right_aligned(),
            Line::from(zone.spare.to_string()).right_aligned(),
        ];
        if let Some(width) = gauge_width {
            row.extend([
                gauge::percent(theme, zone.cpu.map(|cpu| cpu.percent().into()), width),
                gauge::percent(theme, zone.max_cpu.map(u64::from), COUNT_WIDTH),
            ]);
        }
        row.push(states(theme, zone, states_width.into()));
        Row::new(row)
    });

    let mut table = Table::new(rows, widths);
    if has_header {
        table = table.header(Row::new(header).style(theme.dim));
    }
    table.render(area, buf);
}

/// Lists as many of a zone's states as fit in `width`, worst first: `✕ 1 down, 3 unavailable`.
fn states(theme: &Theme, zone: &ZoneCounts, width: usize) -> Line<'static> {
    let mut entries = zone.others.iter().rev().map(|(health, count)| {
        let text = format!("{count} {}", state_name(*health));
        if *health >= Health::Degraded {
            theme.badge(*health, &text)
        } else {
            Span::styled(text, theme.health(*health))
        }
    });
    let Some(worst) = entries.next() else {
        return theme.muted("ok").into();
    };

    let mut line = Line::from(worst);
    for entry in entries {
        if line.width() + 2 + entry.width() > width {
            if line.width() + 2 <= width {
                line.push_span(theme.muted(" …"));
            }
            break;
        }
        line.extend([theme.muted(", "), entry]);
    }
    truncate(line, width)
}

const fn state_name(health: Health) -> &'static str {
    match health {
        Health::Ok => "ok",
        Health::Disabled => "disabled",
        Health::Maintenance => "out of use",
        Health::Unavailable => "unavailable",
        Health::Changing => "changing",
        Health::Unknown => "unknown",
        Health::Degraded => "degraded",
        Health::Down => "down",
    }
}
