//! Plain-text tables and labelled fields. Values are never truncated.

use std::fmt::Display;

use pooldeck_model::{Bytes, usage::Ratio};
use unicode_width::UnicodeWidthStr;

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
    let line = |cells: [&str; N]| {
        let mut text = String::new();
        let cells = cells.into_iter().enumerate();
        for (column, cell) in cells.filter(|(column, _)| !heading[*column].0.is_empty()) {
            let gap = " ".repeat(widths[column].saturating_sub(cell.width()));
            match heading[column].1 {
                Align::Left => text.extend([cell, &gap]),
                Align::Right => text.extend([&gap, cell]),
            }
            text.push_str("  ");
        }
        text.truncate(text.trim_end().len());
        text
    };
    let mut lines = vec![line(heading.map(|(name, _)| name))];
    lines.extend(
        rows.iter()
            .map(|row| line(row.each_ref().map(|cell| cell_text(cell)))),
    );
    lines
}

/// Formats one labelled line of a `show` command.
pub fn field(label: &str, value: impl Display) -> String {
    format!("  {label:14}{}", cell_text(&value.to_string()))
}

/// Formats a value that may be unknown.
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats utilization as `42%`, or `-` if it is unknown.
pub fn percent(ratio: Option<Ratio>) -> String {
    or_dash(ratio.map(|it| format!("{}%", it.percent())))
}

/// Formats a size in GiB without the unit, for columns whose heading has it.
pub fn gib(bytes: Bytes) -> String {
    bytes.to_string().replace(" GiB", "")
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
