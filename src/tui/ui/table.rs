//! Table widget that builds only visible rows and drops columns by priority.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::Appearance;
use crate::status::format::{cut, short};

#[derive(Debug, Clone, Copy)]
pub struct Column {
    pub head: &'static str,
    /// Width in cells, excluding the gap.
    pub width: u16,
    /// Whether the column is right-aligned.
    pub right: bool,
    /// The highest rank is dropped first; rank 0 is never dropped.
    pub rank: u8,
    /// Maximum width when there is spare space.
    pub grows: u16,
    /// Whether to truncate in the middle instead of at the end.
    pub names: bool,
}

impl Column {
    pub const fn text(head: &'static str, width: u16, rank: u8) -> Self {
        Self {
            head,
            width,
            right: false,
            rank,
            grows: 0,
            names: false,
        }
    }

    pub const fn name(head: &'static str, width: u16, rank: u8) -> Self {
        Self {
            names: true,
            ..Self::text(head, width, rank)
        }
    }

    pub const fn number(head: &'static str, width: u16, rank: u8) -> Self {
        Self {
            right: true,
            ..Self::text(head, width, rank)
        }
    }

    /// Lets the column grow to `most` cells.
    pub const fn growing(self, most: u16) -> Self {
        Self {
            grows: most,
            ..self
        }
    }
}

/// Cells of a row: text and style, one for each column.
pub type Cells = Vec<(String, Style)>;

#[derive(Debug)]
pub struct TableView {
    columns: Vec<Column>,
    /// Index and width of each visible column.
    fitted: Vec<(usize, u16)>,
    gap: u16,
}

impl TableView {
    /// Like [`Self::fit`], but widens numeric columns to avoid truncating digits.
    pub fn fit_numbers(columns: &[Column], rows: &[Cells], width: u16, gap: u16) -> Self {
        let widest = |(at, column): (usize, &Column)| {
            let cells = rows.iter().filter(|_| column.right);
            let cell = cells
                .map(|row| row[at].0.chars().count())
                .max()
                .unwrap_or(0);
            Column {
                width: column.width.max(u16::try_from(cell).unwrap_or(width)),
                ..*column
            }
        };
        let columns: Vec<Column> = columns.iter().enumerate().map(widest).collect();
        Self::fit(&columns, width, gap)
    }

    /// Fits columns into a width, with `gap` cells between them.
    pub fn fit(columns: &[Column], width: u16, gap: u16) -> Self {
        let mut kept: Vec<usize> = (0..columns.len()).collect();
        let need = |kept: &[usize]| -> u16 {
            let cells: u16 = kept.iter().map(|at| columns[*at].width).sum();
            cells + gap * u16::try_from(kept.len().saturating_sub(1)).unwrap_or(0)
        };
        while need(&kept) > width {
            let last = kept
                .iter()
                .copied()
                .max_by_key(|at| (columns[*at].rank, *at));
            match last {
                Some(out) if columns[out].rank > 0 => kept.retain(|at| *at != out),
                _ => break,
            }
        }
        let mut rest = width.saturating_sub(need(&kept));
        let mut fitted = Vec::with_capacity(kept.len());
        for at in kept {
            let column = &columns[at];
            let more = column.grows.saturating_sub(column.width).min(rest);
            rest -= more;
            fitted.push((at, column.width + more));
        }
        Self {
            columns: columns.to_vec(),
            fitted,
            gap,
        }
    }

    pub fn heading(&self, look: Appearance) -> Line<'static> {
        let heads = self
            .columns
            .iter()
            .map(|column| (column.head.to_owned(), look.dim()));
        self.line(heads.collect())
    }

    pub fn line(&self, mut cells: Cells) -> Line<'static> {
        let mut spans = Vec::with_capacity(self.fitted.len() * 2);
        for (n, (at, width)) in self.fitted.iter().enumerate() {
            let (text, style) = std::mem::take(&mut cells[*at]);
            let width = usize::from(*width);
            let padded = if self.columns[*at].right {
                // A truncated number would be misleading.
                let fits = text.chars().count() <= width;
                format!("{:>width$}", if fits { &text } else { "…" })
            } else if self.columns[*at].names {
                format!("{:<width$}", short(&text, width))
            } else {
                format!("{:<width$}", cut(&text, width))
            };
            if n > 0 {
                spans.push(Span::raw(" ".repeat(self.gap.into())));
            }
            spans.push(Span::styled(padded, style));
        }
        Line::from(spans)
    }

    /// Renders titles that span several columns: `--- CPUs ---`.
    pub fn gather(
        &self,
        groups: &[(&str, std::ops::Range<usize>)],
        look: Appearance,
    ) -> Line<'static> {
        let mut text = String::new();
        let mut x = 0_usize;
        for (title, columns) in groups {
            let mut at = 0_usize;
            let (mut from, mut to) = (None, 0);
            for (index, width) in &self.fitted {
                if columns.contains(index) {
                    from = from.or(Some(at));
                    to = at + usize::from(*width);
                }
                at += usize::from(*width + self.gap);
            }
            let Some(from) = from else { continue };
            let space = to.saturating_sub(from);
            text.push_str(&" ".repeat(from.saturating_sub(x)));
            let over = format!("{:─^space$}", format!(" {title} "));
            text.push_str(&over);
            x = to;
        }
        Line::styled(text, look.dim())
    }
}

/// Draws a line, truncated with `…`, and applies `cursor` to the full row.
pub fn row(buffer: &mut Buffer, area: Rect, y: u16, text: &Line<'_>, cursor: Option<Style>) {
    if y >= area.height {
        return;
    }
    put(buffer, (area.x, area.y + y), text, area.width);
    if text.width() > usize::from(area.width)
        && let Some(last) = buffer.cell_mut((area.right().saturating_sub(1), area.y + y))
    {
        last.set_symbol("…");
    }
    if let Some(style) = cursor {
        let at = Rect {
            y: area.y + y,
            height: 1,
            ..area
        };
        buffer.set_style(at, style);
    }
}

/// [`Buffer::set_line`] with an ASCII fast path. Unicode width lookups took a fifth of the
/// dashboard's CPU time.
pub fn put(buffer: &mut Buffer, (mut x, y): (u16, u16), line: &Line<'_>, width: u16) {
    let end = x.saturating_add(width).min(buffer.area.right());
    for span in &line.spans {
        let style = line.style.patch(span.style);
        if !span.content.bytes().all(|c| matches!(c, b' '..=b'~')) {
            let space = usize::from(end.saturating_sub(x));
            (x, _) = buffer.set_stringn(x, y, &span.content, space, style);
            continue;
        }
        let space = usize::from(end.saturating_sub(x));
        for letter in span.content.chars().take(space) {
            if let Some(cell) = buffer.cell_mut((x, y)) {
                cell.set_char(letter).set_style(style);
            }
            x += 1;
        }
    }
}

/// Formats the visible range as `1-9 of 60`. Empty if all rows fit.
pub fn position(first: usize, height: usize, all: usize) -> String {
    if all <= height || height == 0 {
        return String::new();
    }
    format!("{}-{} of {all}", first + 1, (first + height).min(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_columns_by_rank() {
        let columns = [
            Column::text("A", 6, 0),
            Column::text("B", 6, 2),
            Column::text("C", 6, 1),
        ];
        let names = |width| -> Vec<&str> {
            let fitted = TableView::fit(&columns, width, 2).fitted;
            fitted.iter().map(|(at, _)| columns[*at].head).collect()
        };
        assert_eq!(names(22), ["A", "B", "C"]);
        assert_eq!(names(21), ["A", "C"]);
        assert_eq!(names(5), ["A"]);
    }

    #[test]
    fn truncates_names_in_the_middle() {
        let table = TableView::fit(&[Column::name("POOL", 8, 0)], 8, 1);
        let shown = |name: &str| {
            table
                .line(vec![(name.to_owned(), Style::new())])
                .to_string()
        };
        assert_eq!(shown("customer-a"), "cust…r-a");
        assert_eq!(shown("customer-b"), "cust…r-b");
        assert_eq!(shown("web"), "web     ");
    }

    #[test]
    fn never_truncates_numbers() {
        let columns = [Column::number("A", 3, 0), Column::number("B", 3, 1)];
        let cells =
            |a: &str, b: &str| vec![(a.to_owned(), Style::new()), (b.to_owned(), Style::new())];
        let shown = |width| {
            let table = TableView::fit_numbers(&columns, &[cells("130/130", "7")], width, 1);
            table.line(cells("130/130", "7")).to_string()
        };
        assert_eq!(shown(11), "130/130   7");
        assert_eq!(shown(10), "130/130");
        let fixed = TableView::fit(&columns, 7, 1);
        assert_eq!(fixed.line(cells("130/130", "7")).to_string(), "  …   7");
    }
}
