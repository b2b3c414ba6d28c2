
use ratatui::{buffer::Buffer, style::Style};

use super::{role::StyleRole, theme::Theme};
use crate::deck::world::Health;

/// How the deck looks on this terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appearance {
    /// Colours and attributes.
    pub theme: Theme,
    /// Only ASCII is drawn.
    pub ascii: bool,
}

impl Appearance {
    /// What the environment asks for: no colour under `NO_COLOR` as <https://no-color.org> has it, ASCII where the
    /// locale is not UTF-8.
        pub fn of(environment: impl Fn(&str) -> Option<String>) -> Self {
        let set = |name: &str| environment(name).filter(|value| !value.is_empty());
        let locale = set("LC_ALL")
            .or_else(|| set("LC_CTYPE"))
            .or_else(|| set("LANG"));
        let utf8 = locale.is_some_and(|locale| {
            let locale = locale.to_ascii_lowercase();
            locale.contains("utf-8") || locale.contains("utf8")
        });
        Self {
            theme: match set("NO_COLOR") {
                None => Theme::PALETTE,
                Some(_) => Theme::MONO,
            },
            ascii: !utf8,
        }
    }

    /// Of a state.
        pub const fn health(self, health: Health) -> Style {
        self.theme.style(match health {
            Health::Ok => StyleRole::Ok,
            Health::Changing => StyleRole::Changing,
            Health::Degraded => StyleRole::Degraded,
            Health::Down => StyleRole::Down,
            Health::Maintenance => StyleRole::Maintenance,
            Health::Unknown => StyleRole::Unknown,
            Health::Unavailable => StyleRole::Apart,
            Health::Disabled => StyleRole::Dim,
        })
    }

    /// What is secondary.
        pub const fn dim(self) -> Style {
        self.theme.style(StyleRole::Dim)
    }

    /// What was asked for.
        pub const fn bold(self) -> Style {
        self.theme.style(StyleRole::Strong)
    }

    /// The row that keys act on.
        pub const fn cursor(self) -> Style {
        self.theme.style(StyleRole::Cursor)
    }

    /// Where the focus is.
        pub const fn focus(self) -> Style {
        self.theme.style(StyleRole::Focus)
    }

    /// Something to be seen before all else.
        pub const fn alarm(self) -> Style {
        self.theme.style(StyleRole::Alarm)
    }

    /// Something to be careful with.
        pub const fn warn(self) -> Style {
        self.theme.style(StyleRole::Warn)
    }
}

/// Replaces what is not ASCII by its twin, one cell for one cell.
pub fn to_ascii(buffer: &mut Buffer) {
    for cell in &mut buffer.content {
        let twin = match cell.symbol() {
            symbol if symbol.is_ascii() => continue,
            "●" => "o",
            "◐" => "~",
            "▲" => "!",
            "✖" => "X",
            "■" | "▄" | "▅" => "=",
            "·" | "…" | "░" | "▂" => ".",
            "→" | "›" | "≥" => ">",
            "‹" => "<",
            "↑" => "^",
            "↓" | "▾" => "v",
            "─" | "–" => "-",
            "│" | "▏" => "|",
            "┌" | "┐" | "└" | "┘" | "├" | "┤" | "┬" | "┴" | "┼" | "▓" | "✓" => {
                "+"
            }
            "▁" => "_",
            "▃" => ":",
            "▆" => "*",
            "▇" => "%",
            "█" => "#",
            _ => "?",
        };
        cell.set_symbol(twin);
    }
}
