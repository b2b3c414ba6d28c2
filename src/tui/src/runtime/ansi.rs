//! Encodes changed cells as compact ANSI sequences.
//!
//! Each frame sets its own position and style, because another process may have written to the
//! terminal.

use ratatui::{
    buffer::Cell,
    style::{Color, Modifier},
};
use unicode_width::UnicodeWidthStr;

/// The SGR codes of black text and a black background. Other colours are offsets from these.
const FOREGROUND_BASE: u8 = 30;
const BACKGROUND_BASE: u8 = 40;

const VISIBLE_ON_BLANKS: Modifier = Modifier::REVERSED
    .union(Modifier::UNDERLINED)
    .union(Modifier::CROSSED_OUT);

/// Supported attributes and their SGR codes.
const ATTRIBUTES: [(Modifier, &str); 6] = [
    (Modifier::BOLD, "1"),
    (Modifier::DIM, "2"),
    (Modifier::ITALIC, "3"),
    (Modifier::UNDERLINED, "4"),
    (Modifier::REVERSED, "7"),
    (Modifier::CROSSED_OUT, "9"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CellStyle {
    fg: Color,
    bg: Color,
    modifier: Modifier,
}

impl CellStyle {
    const PLAIN: Self = Self {
        fg: Color::Reset,
        bg: Color::Reset,
        modifier: Modifier::empty(),
    };

    const fn of(cell: &Cell) -> Self {
        Self {
            fg: cell.fg,
            bg: cell.bg,
            modifier: cell.modifier,
        }
    }

    /// Returns whether a space in this style looks like an unstyled one.
    fn is_invisible_on_blanks(self) -> bool {
        self.bg == Color::Reset && !self.modifier.intersects(VISIBLE_ON_BLANKS)
    }

    /// Returns whether switching from `old` removes no attribute or colour.
    fn extends(self, old: Self) -> bool {
        self.modifier.contains(old.modifier)
            && (self.fg != Color::Reset || old.fg == Color::Reset)
            && (self.bg != Color::Reset || old.bg == Color::Reset)
    }

    /// Returns the SGR parameters that switch from `before`, resetting only if something must be
    /// removed.
    fn sgr_from(self, before: Option<Self>) -> String {
        let mut codes = Vec::new();
        let old = match before {
            Some(old) if self.extends(old) => old,
            _ => {
                codes.push("0".to_owned());
                Self::PLAIN
            }
        };

        let added = self.modifier.difference(old.modifier);
        for (attribute, code) in ATTRIBUTES {
            if added.contains(attribute) {
                codes.push(code.to_owned());
            }
        }

        if self.fg != old.fg {
            codes.push(colour(self.fg, FOREGROUND_BASE));
        }
        if self.bg != old.bg {
            codes.push(colour(self.bg, BACKGROUND_BASE));
        }
        codes.join(";")
    }
}

/// Encodes the 16 basic colours with their short codes. crossterm sends `38;5;1` for red, which is
/// longer and makes 16-colour terminals blink.
fn colour(colour: Color, base: u8) -> String {
    let named = match colour {
        Color::Reset => return (base + 9).to_string(),
        Color::Indexed(n) => return format!("{};5;{n}", base + 8),
        Color::Rgb(r, g, b) => return format!("{};2;{r};{g};{b}", base + 8),
        Color::Black => 0,
        Color::Red => 1,
        Color::Green => 2,
        Color::Yellow => 3,
        Color::Blue => 4,
        Color::Magenta => 5,
        Color::Cyan => 6,
        Color::Gray => 7,
        Color::DarkGray => 60,
        Color::LightRed => 61,
        Color::LightGreen => 62,
        Color::LightYellow => 63,
        Color::LightBlue => 64,
        Color::LightMagenta => 65,
        Color::LightCyan => 66,
        Color::White => 67,
    };
    (base + named).to_string()
}

/// Encodes `(x, y, cell)` updates for a terminal of `width` columns.
pub fn encode<'a>(cells: impl Iterator<Item = (u16, u16, &'a Cell)>, width: u16) -> String {
    let mut out = String::new();
    let mut cursor = None;
    let mut style = None;

    for (x, y, cell) in cells {
        move_cursor(&mut out, cursor, (x, y));

        // A space needs no change of style if it looks the same in both.
        let wanted = CellStyle::of(cell);
        let blank = cell.symbol() == " " && wanted.is_invisible_on_blanks();
        let same =
            style == Some(wanted) || blank && style.is_some_and(CellStyle::is_invisible_on_blanks);
        if !same {
            out.extend(["\x1b[", &wanted.sgr_from(style), "m"]);
            style = Some(wanted);
        }

        out.push_str(cell.symbol());
        // The cursor position is terminal-dependent after the last column or a wide character.
        cursor = (cell.symbol().width() == 1 && x + 1 < width).then_some((x + 1, y));
    }
    out
}

/// Appends the shorter of a relative and an absolute cursor move.
fn move_cursor(out: &mut String, from: Option<(u16, u16)>, (to_x, to_y): (u16, u16)) {
    let absolute = format!("\x1b[{};{}H", to_y + 1, to_x + 1);
    let relative = match from {
        Some((x, y)) if y == to_y && x <= to_x => Some(move_right(to_x - x)),
        Some((_, y)) if y + 1 == to_y => Some(format!("\r\n{}", move_right(to_x))),
        _ => None,
    };

    match relative {
        Some(relative) if relative.len() < absolute.len() => out.push_str(&relative),
        _ => out.push_str(&absolute),
    }
}

/// Returns the shortest sequence that moves the cursor right by `columns`.
fn move_right(columns: u16) -> String {
    match columns {
        0 => String::new(),
        1 => "\x1b[C".to_owned(),
        _ => format!("\x1b[{columns}C"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(symbol: &str, fg: Color, modifier: Modifier) -> Cell {
        let mut cell = Cell::default();
        cell.set_symbol(symbol).set_fg(fg);
        cell.modifier = modifier;
        cell
    }

    fn encoded(cells: &[(u16, u16, Cell)]) -> String {
        encode(cells.iter().map(|(x, y, cell)| (*x, *y, cell)), 80)
    }

    #[test]
    fn frame_resets_style_then_emits_only_changes() {
        let plain = || cell("a", Color::Reset, Modifier::empty());
        let cells = [
            (0, 0, plain()),
            (1, 0, cell("b", Color::Reset, Modifier::BOLD)),
            (2, 0, cell("c", Color::Green, Modifier::BOLD)),
            (3, 0, cell("d", Color::Yellow, Modifier::empty())),
            (4, 0, cell(" ", Color::Reset, Modifier::DIM)),
            (5, 0, cell("e", Color::Yellow, Modifier::empty())),
        ];
        assert_eq!(
            encoded(&cells),
            "\x1b[1;1H\x1b[0ma\x1b[1mb\x1b[32mc\x1b[0;33md e"
        );
    }

    #[test]
    fn reversed_blank_keeps_its_style() {
        let cells = [
            (0, 0, cell("a", Color::Reset, Modifier::empty())),
            (1, 0, cell(" ", Color::Reset, Modifier::REVERSED)),
            (2, 0, cell(" ", Color::Reset, Modifier::empty())),
        ];
        assert_eq!(encoded(&cells), "\x1b[1;1H\x1b[0ma\x1b[7m \x1b[0m ");
    }

    #[test]
    fn cursor_moves_are_relative_unless_position_is_unknown() {
        let a = || cell("a", Color::Reset, Modifier::empty());
        let wide = cell("水", Color::Reset, Modifier::empty());
        let cells = [
            (10, 3, a()),
            (14, 3, a()),
            (0, 4, a()),
            (79, 5, a()),
            (0, 6, wide),
            (2, 6, a()),
        ];
        assert_eq!(
            encoded(&cells),
            "\x1b[4;11H\x1b[0ma\x1b[3Ca\r\na\x1b[6;80Ha\x1b[7;1H水\x1b[7;3Ha"
        );
    }
}
