//! Tables that drop columns to fit, build only visible rows, and select rows by key.

use ratatui::{
    buffer::Buffer,
    layout::{HorizontalAlignment, Position, Rect},
    text::{Line, Span},
    widgets::{Block, HighlightSpacing, Padding, Row, StatefulWidget, Table, TableState},
};

use super::{caption, cells, render_panel, render_text_panel, text::truncate};
use crate::{Theme, keymap::Command};

const MARKER: &str = "▶ ";
const MARKER_WIDTH: u16 = 2;

/// A table column.
#[derive(Debug, Clone, Copy)]
pub struct Column<'a> {
    title: &'a str,
    width: u16,
    max_width: u16,
    /// The column is shown only in panels that are at least this wide.
    from_width: u16,
    alignment: HorizontalAlignment,
}

impl<'a> Column<'a> {
    pub const fn text(title: &'a str, width: u16) -> Self {
        Self {
            title,
            width,
            max_width: width,
            from_width: 0,
            alignment: HorizontalAlignment::Left,
        }
    }

    pub const fn number(title: &'a str, width: u16) -> Self {
        Self {
            alignment: HorizontalAlignment::Right,
            ..Self::text(title, width)
        }
    }

    /// Lets the column share unused space, up to `max_width`.
    pub const fn grow(self, max_width: u16) -> Self {
        Self { max_width, ..self }
    }

    /// Hides the column in panels narrower than `from_width`, or if the others need the space.
    pub const fn from(self, from_width: u16) -> Self {
        Self { from_width, ..self }
    }

    /// Hides the column unless `is_shown`.
    pub const fn only_if(self, is_shown: bool) -> Self {
        if is_shown { self } else { self.from(u16::MAX) }
    }
}

/// Returns the width of each column in a panel, with 0 for a hidden one.
fn fit(columns: &[Column], panel_width: u16, space: u16, spacing: u16) -> Vec<u16> {
    let mut widths: Vec<u16> = columns
        .iter()
        .map(|column| {
            if column.from_width <= panel_width {
                column.width
            } else {
                0
            }
        })
        .collect();

    // Optional columns are hidden first, starting with the one that needs the widest panel. Only
    // then does the widest of the others shrink.
    while total_width(&widths, spacing) > space {
        let shown = widths
            .iter_mut()
            .zip(columns)
            .filter(|(width, _)| **width > 0);
        match shown.max_by_key(|(width, column)| (column.from_width, **width)) {
            Some((width, column)) if column.from_width > 0 => *width = 0,
            Some((width, _)) => *width -= 1,
            None => break,
        }
    }

    // Each unused cell goes to the visible column that has grown least and can still grow.
    for _ in total_width(&widths, spacing)..space {
        let growing = widths
            .iter_mut()
            .zip(columns)
            .filter(|(width, column)| (1..column.max_width).contains(width));
        match growing.min_by_key(|(width, column)| **width - column.width) {
            Some((width, _)) => *width += 1,
            None => break,
        }
    }

    widths
}

/// Returns the width of the visible columns and the gaps between them.
fn total_width(widths: &[u16], spacing: u16) -> u16 {
    widths
        .iter()
        .filter(|width| **width > 0)
        .map(|width| width + spacing)
        .sum::<u16>()
        .saturating_sub(spacing)
}

/// Builds a row from one line per column, omitting the hidden columns.
fn table_row(lines: Vec<Line<'static>>, columns: &[Column], widths: &[u16]) -> Row<'static> {
    let shown = lines
        .into_iter()
        .zip(columns)
        .zip(widths)
        .filter(|(_, width)| **width > 0);
    Row::new(
        shown.map(|((line, column), width)| {
            truncate(line, (*width).into()).alignment(column.alignment)
        }),
    )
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
    /// How many rows fitted in the last frame.
    page: usize,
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
            page: 1,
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
        self.offset..self.keys.len().min(self.offset + self.page)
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
        let Some(cursor) = moved(command, self.cursor, last, self.page) else {
            return false;
        };
        self.move_to(cursor);
        true
    }

    /// Selects the row that was last drawn at `position`, if any. Returns whether it already had the cursor.
    pub fn click(&mut self, position: Position) -> Option<bool> {
        let row = self.offset + usize::from(position.y.checked_sub(self.rows_area.y)?);
        if !self.rows_area.contains(position) || row >= self.keys.len() {
            return None;
        }

        let had_cursor = self.focused && !self.lost && self.cursor == row;
        self.move_to(row);
        Some(had_cursor)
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

        // Scroll only as far as needed to fill the page and keep the cursor on it.
        let has_header = columns.iter().any(|column| !column.title.is_empty());
        self.page = usize::from(area.height.saturating_sub(2 + u16::from(has_header))).max(1);
        self.offset = self
            .offset
            .min(self.keys.len().saturating_sub(self.page))
            .clamp((self.cursor + 1).saturating_sub(self.page), self.cursor);

        if self.keys.len() > self.page {
            let position = format!(
                "{}-{} of {}",
                self.offset + 1,
                self.offset + self.page,
                self.keys.len()
            );
            block = block.title(caption(theme.muted(position)).right_aligned());
        }

        let inner = render_panel(block.padding(Padding::new(self.gutter, 1, 0, 0)), area, buf);
        self.rows_area = inner;
        super::take_top(&mut self.rows_area, has_header.into());

        let space = inner.width.saturating_sub(MARKER_WIDTH);
        let spacing = if area.width >= 100 { 2 } else { 1 };
        let widths = fit(columns, area.width, space, spacing);

        let visible = self.keys.iter().skip(self.offset).take(self.page);
        let rows =
            visible.map(|key| table_row(row(key, &widths).unwrap_or_default(), columns, &widths));
        let mut table = Table::new(rows, widths.iter().copied().filter(|width| *width > 0))
            .column_spacing(spacing)
            .highlight_symbol(Span::styled(MARKER, theme.accent))
            .highlight_spacing(HighlightSpacing::Always)
            .cell_highlight_style(theme.cursor);
        if has_header {
            let titles = columns.iter().map(|column| column.title.to_owned().into());
            table = table.header(table_row(titles.collect(), columns, &widths).style(theme.dim));
        }

        // The ratatui table holds only the visible rows, so its cursor is relative to the first.
        let cursor = (self.focused && !self.lost).then_some((self.cursor - self.offset, 0));
        table.render(
            inner,
            buf,
            &mut TableState::new().with_selected_cell(cursor),
        );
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

    #[test]
    fn optional_columns_are_dropped_before_others_shrink() {
        let columns = [
            Column::text("", 10).grow(14),
            Column::text("", 5).from(1),
            Column::text("", 4),
        ];
        assert_eq!(fit(&columns, 80, 40, 1), [14, 5, 4]);
        assert_eq!(fit(&columns, 80, 16, 1), [11, 0, 4]);
        assert_eq!(fit(&columns, 80, 12, 1), [7, 0, 4]);
    }
}
