//! Plain-text tables and labelled fields. Values are never truncated.

use std::fmt::Display;

use pooldeck_model::{Bytes, usage::Ratio};
use unicode_width::UnicodeWidthStr;

pub const MILLICORES_PER_CORE: u64 = 1000;
pub const BYTES_PER_MIB: u64 = 1 << 20;
pub const BYTES_PER_GIB: u64 = 1 << 30;

/// Horizontal alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Align {
    Left,
    Right,
}

/// Renders the heading and rows, with two spaces between columns. Empty cells become `-`. A
/// column with an empty heading is omitted.
pub fn table<const N: usize>(heading: [(&str, Align); N], rows: &[[String; N]]) -> Vec<String> {
    let widths: [usize; N] = std::array::from_fn(|column| {
        let cells = rows.iter().map(|row| cell_text(&row[column]).width());
        cells.chain([heading[column].0.width()]).max().unwrap_or(0)
    });

    let mut lines = vec![table_line(
        &heading,
        &widths,
        &heading.map(|(title, _)| title),
    )];
    for row in rows {
        let cells = row.each_ref().map(|cell| cell_text(cell));
        lines.push(table_line(&heading, &widths, &cells));
    }
    lines
}

/// Pads each cell to the width of its column, and joins them.
fn table_line(heading: &[(&str, Align)], widths: &[usize], cells: &[&str]) -> String {
    let mut text = String::new();
    for (column, &cell) in cells.iter().enumerate() {
        let (title, align) = heading[column];
        if title.is_empty() {
            continue;
        }

        let gap = " ".repeat(widths[column].saturating_sub(cell.width()));
        match align {
            Align::Left => text.extend([cell, &gap]),
            Align::Right => text.extend([&gap, cell]),
        }
        text.push_str("  ");
    }

    text.truncate(text.trim_end().len());
    text
}

/// Returns a heading whose columns are all aligned to the left.
pub fn left_aligned<const N: usize>(titles: [&str; N]) -> [(&str, Align); N] {
    titles.map(|title| (title, Align::Left))
}

/// Returns `title` if `is_shown`, and otherwise the empty title, which hides the column.
pub const fn optional_title(title: &str, is_shown: bool) -> &str {
    if is_shown { title } else { "" }
}

/// Formats one labelled line of a `show` command. An empty value becomes `-`.
pub fn field(label: &str, value: impl Display) -> String {
    format!("  {label:14}{}", cell_text(&value.to_string()))
}

/// Formats a value that may be unknown.
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats utilization as `42%`, or `-` if it is unknown.
pub fn percent(ratio: Option<Ratio>) -> String {
    or_dash(ratio.map(|ratio| format!("{}%", ratio.percent())))
}

/// Formats a size in GiB without the unit, for columns whose heading has it.
pub fn gib(bytes: Bytes) -> String {
    pooldeck_status::format::amount(bytes.0, BYTES_PER_GIB)
}

fn cell_text(cell: &str) -> &str {
    if cell.is_empty() { "-" } else { cell }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_and_shows_empty_cells_as_dashes() {
        let rows = [
            ["s01".to_owned(), "8".to_owned(), "a".to_owned()],
            ["server2".to_owned(), String::new(), String::new()],
        ];
        let heading = [
            ("SERVER", Align::Left),
            ("CORES", Align::Right),
            ("ZONE", Align::Left),
        ];
        assert_eq!(
            table(heading, &rows),
            [
                "SERVER   CORES  ZONE",
                "s01          8  a",
                "server2      -  -"
            ]
        );
    }
}
