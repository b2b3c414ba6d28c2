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

    /// Draws `text` in capitals in the centre of `area`.
    pub fn render(self, text: &str, style: Style, area: Rect, buf: &mut Buffer) {
        let rows: Vec<_> = (0..GLYPH_HEIGHT)
            .map(|y| pixel_row(text, y.into()))
            .collect();
        let width = cells(rows[0].len()) * self.columns;
        let left = area.x + area.width.saturating_sub(width) / 2;
        let top = area.y + area.height.saturating_sub(self.height()) / 2;
        for cell in Rect::new(left, top, width, self.height())
            .intersection(area)
            .positions()
        {
            let is_set = |half: u16| {
                let row = rows.get(usize::from(((cell.y - top) * 2 + half) / self.half_rows));
                row.is_some_and(|row| row[usize::from((cell.x - left) / self.columns)] == b'#')
            };
            let symbol = match (is_set(0), is_set(1)) {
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
    let glyph = |character: char| {
        GLYPHS.split("\n\n").find_map(|section| {
            let mut lines = section.lines().map(str::split_ascii_whitespace);
            let index = lines
                .next()?
                .position(|it| it.starts_with(character.to_ascii_uppercase()))?;
            lines.nth(y)?.nth(index)
        })
    };
    let glyphs: Vec<_> = text.chars().map(|it| glyph(it).unwrap_or("..")).collect();
    glyphs.join(".").into_bytes()
}
