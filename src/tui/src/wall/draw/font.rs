//! Block letters that are readable across a room. They are five pixels high and mostly three wide,
//! because the usual 8x8 fonts do not fit three pools in 80 columns.

use ratatui::{buffer::Buffer, layout::Rect, style::Style};

use crate::widgets::cells;

/// Each section has a line of characters, followed by their glyphs separated by spaces.
const GLYPHS: &str = include_str!("font.txt");
const GLYPH_HEIGHT: u16 = 5;

/// The size of one pixel.
#[derive(Clone, Copy)]
pub struct Font {
    columns: u16,
    half_rows: u16,
}

impl Font {
    /// Returns the largest font in which `text` fits, if any does.
    pub fn fit(text: &str, width: u16, height: u16, half_blocks: bool) -> Option<Self> {
        let columns = width.checked_div(cells(pixel_row(text, 0).len()))?;

        // Half a cell is roughly square, and letters should not be stretched much.
        let mut half_rows = (height.saturating_mul(2) / GLYPH_HEIGHT).min(columns + 1);
        if !half_blocks {
            half_rows -= half_rows % 2;
        }

        let columns = columns.min(half_rows);
        (columns > 0).then_some(Self { columns, half_rows })
    }

    pub const fn height(self) -> u16 {
        (GLYPH_HEIGHT * self.half_rows).div_ceil(2)
    }

    /// Returns whether the letters would touch those in the next row.
    pub const fn fills_last_row(self) -> bool {
        self.half_rows.is_multiple_of(2)
    }

    /// Returns whether a set pixel of `rows` covers this half of a cell, counted from the text's top left.
    fn is_set(self, rows: &[Vec<u8>], column: u16, half_row: u16) -> bool {
        let row = rows.get(usize::from(half_row / self.half_rows));
        row.is_some_and(|row| row[usize::from(column / self.columns)] == b'#')
    }

    /// Draws `text` in capitals in the centre of `area`.
    pub fn render(self, text: &str, style: Style, area: Rect, buf: &mut Buffer) {
        let rows: Vec<_> = (0..GLYPH_HEIGHT)
            .map(|y| pixel_row(text, y.into()))
            .collect();
        let width = cells(rows[0].len()) * self.columns;
        let left = area.x + area.width.saturating_sub(width) / 2;
        let top = area.y + area.height.saturating_sub(self.height()) / 2;
        let visible = Rect::new(left, top, width, self.height()).intersection(area);

        for cell in visible.positions() {
            let column = cell.x - left;
            let half_row = (cell.y - top) * 2;
            let upper = self.is_set(&rows, column, half_row);
            let lower = self.is_set(&rows, column, half_row + 1);

            let symbol = match (upper, lower) {
                (true, true) => "█",
                (true, false) => "▀",
                (false, true) => "▄",
                (false, false) => continue,
            };
            buf[cell].set_symbol(symbol).set_style(style);
        }
    }
}

/// Returns row `y` of `text`, with `#` for each set pixel. Unsupported characters are blank.
fn pixel_row(text: &str, y: usize) -> Vec<u8> {
    let glyphs: Vec<_> = text
        .chars()
        .map(|character| glyph_row(character, y).unwrap_or(".."))
        .collect();
    glyphs.join(".").into_bytes()
}

/// Looks up row `y` of a character in [`GLYPHS`].
fn glyph_row(character: char, y: usize) -> Option<&'static str> {
    GLYPHS.split("\n\n").find_map(|section| {
        let mut lines = section.lines().map(str::split_ascii_whitespace);
        let index = lines
            .next()?
            .position(|heading| heading.starts_with(character.to_ascii_uppercase()))?;
        lines.nth(y)?.nth(index)
    })
}
