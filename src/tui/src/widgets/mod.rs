//! Widgets shared by the dashboard's screens and the wall. They depend only on a [`Theme`].

pub mod amount_chart;
pub mod chart;
pub mod choice;
mod column;
pub mod field;
pub mod fleet_map;
pub mod gauge;
pub mod input;
pub mod table;
pub mod text;
mod zone_table;

use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Rect},
    style::Style,
    text::Line,
    widgets::{Block, BorderType, Clear, Padding, Widget},
};

use crate::Theme;

/// Columns that a panel's borders and padding take.
pub const PANEL_MARGIN: u16 = 4;

/// A direction in which to move through a list that wraps around.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

impl Direction {
    /// Returns the neighbour of `index` in a list of `count` items, which must not be empty.
    pub const fn step(self, index: usize, count: usize) -> usize {
        match self {
            Self::Forward => (index + 1) % count,
            Self::Backward => (index + count - 1) % count,
        }
    }
}

/// Converts a length to terminal cells, limited so that adding a few cannot overflow.
pub fn cells(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX).min(u16::MAX / 8)
}

/// Returns a titled box with rounded corners.
pub fn panel(theme: &Theme, title: impl Into<Line<'static>>) -> Block<'static> {
    Block::bordered()
        .border_type(BorderType::Rounded)
        .border_style(theme.dim)
        .padding(Padding::horizontal(1))
        .title(caption(title).patch_style(theme.strong))
}

/// Formats text for a panel's border.
pub fn caption(text: impl Into<Line<'static>>) -> Line<'static> {
    let mut line: Line = text.into();
    if line.width() > 0 {
        line.spans.insert(0, " ".into());
        line.push_span(" ");
    }
    line.style(Style::reset())
}

/// Draws a panel and returns the area inside it.
pub fn render_panel(block: Block<'_>, area: Rect, buf: &mut Buffer) -> Rect {
    let inner = block.inner(area);
    block.render(area, buf);
    inner
}

/// Draws one line per row, shortening those that are too long.
pub fn render_lines(lines: impl IntoIterator<Item = Line<'static>>, area: Rect, buf: &mut Buffer) {
    for (row, line) in area.rows().zip(lines) {
        text::truncate(line, area.width.into()).render(row, buf);
    }
}

/// Draws a panel with `lines` inside it.
pub fn render_text_panel(
    block: Block<'_>,
    lines: impl IntoIterator<Item = Line<'static>>,
    area: Rect,
    buf: &mut Buffer,
) {
    let inner = render_panel(block, area, buf);
    render_lines(lines, inner, buf);
}

/// Splits `area` into `N` columns of equal width.
pub fn columns<const N: usize>(area: Rect) -> [Rect; N] {
    area.layout(&Layout::horizontal([Constraint::Fill(1); N]))
}

/// Removes up to `height` rows from the top of `area` and returns them.
pub fn take_top(area: &mut Rect, height: u16) -> Rect {
    let top = Rect {
        height: height.min(area.height),
        ..*area
    };
    area.y += top.height;
    area.height -= top.height;
    top
}

/// Removes up to `height` rows from the bottom of `area` and returns them.
pub fn take_bottom(area: &mut Rect, height: u16) -> Rect {
    let height = height.min(area.height);
    area.height -= height;
    Rect {
        y: area.bottom(),
        height,
        ..*area
    }
}

/// Clears and returns a centred area for a popup.
pub fn popup(area: Rect, width: u16, height: u16, buf: &mut Buffer) -> Rect {
    let area = area.centered(Constraint::Length(width), Constraint::Length(height));
    Clear.render(area, buf);
    area
}
