//! Tables that drop columns to fit, build only visible rows, and select rows by key.

use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    text::{Line, Span, Text},
    widgets::{Block, HighlightSpacing, Padding, Row, StatefulWidget, Table, TableState},
};

pub use super::column::Column;
use super::{
    caption, cells,
    column::ColumnLayout,
    render_panel, render_text_panel,
    text::{Paragraphs, truncate},
};
use crate::{Theme, keymap::Command};

const MARKER: &str = "▶ ";
const MARKER_WIDTH: u16 = 2;
/// The most lines that a row with wrapped cells can have.
const MAX_ROW_HEIGHT: u16 = 5;

/// Fits one line per column to its width, omitting the hidden columns.
fn fit_cells(
    theme: &Theme,
    lines: Vec<Line<'static>>,
    columns: &[Column],
    widths: &[u16],
) -> Vec<Text<'static>> {
    let mut texts = Vec::new();
    for ((mut line, column), &width) in lines.into_iter().zip(columns).zip(widths) {
        if width == 0 {
            continue;
        }

        if column.wraps
            && let Some(last) = line.spans.pop()
        {
            let style = line
                .spans
                .first()
                .map(|span| span.style)
                .unwrap_or_default();
            let mut text = Paragraphs::new(theme, width);
            text.hanging(
                Span::styled(line.to_string(), style),
                &last.content,
                last.style,
            );
            texts.push(Text::from(text.limit(MAX_ROW_HEIGHT.into())));
        } else {
            texts.push(Text::from(
                truncate(line, width.into()).alignment(column.alignment),
            ));
        }
    }
    texts
}

/// Returns as many of `heights` as fit in `space` lines. The first is reduced if it is too high.
fn fitting(heights: impl Iterator<Item = u16>, space: u16) -> Vec<u16> {
    let mut used = 0;
    heights
        .map(|height| height.min(space))
        .take_while(|height| {
            used += height;
            used <= space
        })
        .collect()
}

/// Returns the position after a movement command, or `None` for any other command.
pub fn moved(command: Command, position: usize, last: usize, page: usize) -> Option<usize> {
    let position = match command {
        Command::Up => position.saturating_sub(1),
        Command::Down => position + 1,
        Command::PageUp => position.saturating_sub(page),
        Command::PageDown => position + page,
        Command::Top => 0,
        Command::Bottom => last,
        _ => return None,
    };
    Some(position.min(last))
}

/// The rows of a table and the cursor. The cursor follows its key when rows are reordered.
#[derive(Debug)]
pub struct KeyedTable<K> {
    keys: Vec<K>,
    cursor: usize,
    /// The selected row disappeared. Nothing is selected until the user moves, so that a key meant
    /// for it cannot act on its neighbour.
    lost: bool,
    /// The position of the first visible row.
    offset: usize,
    /// The height of each row in the last frame.
    row_heights: Vec<u16>,
    /// The width of each column in the last frame.
    column_widths: Vec<u16>,
    /// Where the rows were last drawn.
    rows_area: Rect,
    /// Whether the cursor is drawn.
    pub focused: bool,
    /// Columns that are left empty before the cursor, for the caller to draw in.
    pub gutter: u16,
}

impl<K> Default for KeyedTable<K> {
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            cursor: 0,
            lost: false,
            offset: 0,
            row_heights: Vec::new(),
            column_widths: Vec::new(),
            rows_area: Rect::ZERO,
            focused: true,
            gutter: 0,
        }
    }
}

impl<K: PartialEq> KeyedTable<K> {
    pub fn keys(&self) -> &[K] {
        &self.keys
    }

    pub fn selected(&self) -> Option<&K> {
        if self.lost {
            return None;
        }
        self.keys.get(self.cursor)
    }

    pub fn select(&mut self, key: &K) {
        if let Some(index) = self.keys.iter().position(|other| other == key) {
            self.move_to(index);
        }
    }

    const fn move_to(&mut self, position: usize) {
        self.cursor = position;
        self.lost = false;
    }

    /// Like [`Self::select`], and scrolls the row as far up as possible.
    pub fn select_at_top(&mut self, key: &K) {
        self.select(key);
        self.offset = self.cursor;
    }

    /// Returns the positions of the rows that were last drawn.
    pub fn visible_rows(&self) -> std::ops::Range<usize> {
        self.offset..self.keys.len().min(self.offset + self.page())
    }

    /// Returns whether the last frame left out the column at `index`.
    pub fn hides_column(&self, index: usize) -> bool {
        self.column_widths.get(index) == Some(&0)
    }

    /// Returns how many rows were last drawn, and at least 1.
    fn page(&self) -> usize {
        self.row_heights.len().max(1)
    }

    /// Replaces the rows. If the selected key is not among them, nothing is selected.
    pub fn set_rows(&mut self, keys: impl IntoIterator<Item = K>) {
        let previous = std::mem::replace(&mut self.keys, keys.into_iter().collect());
        let selected = if self.lost {
            None
        } else {
            previous.get(self.cursor)
        };

        // The selection is lost unless its key is found again. A table that was empty had none to
        // lose, and selects its first row.
        self.lost = !previous.is_empty();
        self.cursor = self.cursor.min(self.keys.len().saturating_sub(1));
        if let Some(key) = selected {
            self.select(key);
        }
    }

    /// Returns whether `command` was a movement.
    pub fn on_command(&mut self, command: Command) -> bool {
        let last = self.keys.len().saturating_sub(1);
        let Some(cursor) = moved(command, self.cursor, last, self.page()) else {
            return false;
        };
        self.move_to(cursor);
        true
    }

    /// Selects the row that was last drawn at `position`, if any. Returns whether it already had the cursor.
    pub fn click(&mut self, position: Position) -> Option<bool> {
        let mut bottom = self.rows_area.y;
        let index = self.row_heights.iter().position(|height| {
            bottom += height;
            position.y < bottom
        })?;
        let row = self.offset + index;
        if !self.rows_area.contains(position) || row >= self.keys.len() {
            return None;
        }

        let had_cursor = self.focused && !self.lost && self.cursor == row;
        self.move_to(row);
        Some(had_cursor)
    }

    /// Scrolls only as far as needed to fill `space` lines and keep the cursor within them.
    fn scroll(&mut self, space: u16, height: impl Fn(&K) -> u16) {
        let offset_ending_at = |last: usize| {
            let upwards = self.keys[..=last].iter().rev().map(&height);
            last + 1 - fitting(upwards, space).len()
        };
        self.offset = self
            .offset
            .min(offset_ending_at(self.keys.len() - 1))
            .clamp(offset_ending_at(self.cursor), self.cursor);
        self.row_heights = fitting(self.keys[self.offset..].iter().map(height), space);
    }

    /// Draws the table in a panel. `row` receives the column widths and returns one cell for each.
    pub fn render(
        &mut self,
        theme: &Theme,
        mut block: Block<'_>,
        columns: &[Column],
        area: Rect,
        buf: &mut Buffer,
        row: impl Fn(&K, &[u16]) -> Option<Vec<Line<'static>>>,
    ) {
        if self.keys.is_empty() {
            return render_text_panel(block, [theme.muted("Nothing to show.").into()], area, buf);
        }

        block = block.padding(Padding::new(self.gutter, 1, 0, 0));
        let has_header = columns.iter().any(|column| !column.title.is_empty());
        self.rows_area = block.inner(area);
        super::take_top(&mut self.rows_area, has_header.into());

        let space = self.rows_area.width.saturating_sub(MARKER_WIDTH);
        let ColumnLayout { widths, spacing } = ColumnLayout::new(columns, area.width, space);
        self.column_widths.clone_from(&widths);
        let cells_of = |key: &K| {
            fit_cells(
                theme,
                row(key, &widths).unwrap_or_default(),
                columns,
                &widths,
            )
        };

        let wraps = columns.iter().any(|column| column.wraps);
        self.scroll(self.rows_area.height.max(1), |key| {
            if !wraps {
                return 1;
            }
            cells(cells_of(key).iter().map(Text::height).fold(1, usize::max))
        });

        if self.keys.len() > self.page() {
            let visible = self.visible_rows();
            let position = format!(
                "{}-{} of {}",
                visible.start + 1,
                visible.end,
                self.keys.len()
            );
            block = block.title(caption(theme.muted(position)).right_aligned());
        }
        let inner = render_panel(block, area, buf);

        let visible = self.keys[self.offset..].iter().zip(&self.row_heights);
        let rows = visible.map(|(key, height)| Row::new(cells_of(key)).height(*height));
        let mut table = Table::new(rows, widths.iter().copied().filter(|width| *width > 0))
            .column_spacing(spacing)
            .highlight_symbol(Span::styled(MARKER, theme.accent))
            .highlight_spacing(HighlightSpacing::Always)
            .row_highlight_style(theme.selected_row());
        if has_header {
            let titles = columns.iter().map(|column| match column.sort_arrow {
                Some(arrow) => {
                    Span::styled(format!("{}{arrow}", column.title), theme.accent.not_dim()).into()
                }
                None => column.title.to_owned().into(),
            });
            let header = fit_cells(theme, titles.collect(), columns, &widths);
            table = table.header(Row::new(header).style(theme.dim));
        }

        // The ratatui table holds only the visible rows, so its cursor is relative to the first.
        let cursor = (self.focused && !self.lost).then_some(self.cursor - self.offset);
        table.render(inner, buf, &mut TableState::new().with_selected(cursor));
    }

    /// Returns the panel height that shows every row.
    pub fn height(&self) -> u16 {
        cells(self.keys.len()) + 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_follows_its_key_and_never_jumps_to_a_neighbour() {
        let mut table = KeyedTable::default();
        table.set_rows(["a", "b", "c"]);
        table.on_command(Command::Down);
        table.set_rows(["b", "c", "a"]);
        assert_eq!(table.selected(), Some(&"b"));
        for _ in 0..2 {
            table.set_rows(["c", "a"]);
            assert_eq!(table.selected(), None);
        }
        table.on_command(Command::Up);
        assert_eq!(table.selected(), Some(&"c"));
    }
}
