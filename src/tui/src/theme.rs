//! Built-in themes and the choice of Unicode or ASCII symbols.

use pooldeck_model::{Diagnostic, usage::Resource};
use pooldeck_status::Health;
use ratatui::{
    buffer::Buffer,
    style::{Color, Modifier, Style},
    text::Span,
};

use crate::{config, widgets::chart::count_dots};

/// A style for each kind of element. The field names are the keys of `theme.yaml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Theme {
    pub ok: Style,
    pub changing: Style,
    pub degraded: Style,
    pub down: Style,
    pub cpu: Style,
    pub memory: Style,
    pub disk: Style,
    /// Key hints and the selection marker.
    pub accent: Style,
    /// Borders, labels and stale values.
    pub dim: Style,
    pub strong: Style,
    /// The selected row and tab.
    pub cursor: Style,
}

impl Theme {
    /// Uses the terminal's 16-colour palette, so it suits the user's background.
    pub const PALETTE: Self = Self::new(
        [
            Color::Green,
            Color::Yellow,
            Color::Red,
            Color::Cyan,
            Color::Magenta,
            Color::LightBlue,
        ],
        Style::new().dim(),
    );
    pub const LIGHT: Self = Self::indexed(
        [28, 130, 160, 30, 127, 26],
        Style::new().fg(Color::Indexed(242)),
    );
    pub const DARK: Self = Self::indexed(
        [114, 215, 203, 80, 176, 111],
        Style::new().fg(Color::Indexed(244)),
    );
    /// Blue, ochre and crimson, distinguishable with red-green colour blindness on any background.
    pub const COLOUR_BLIND: Self = Self::indexed([32, 136, 161, 37, 97, 67], Style::new().dim());
    /// No colour: reverse, bold and dim only.
    pub const MONO: Self = Self::new([Color::Reset; 6], Style::new().dim());

    pub const NAMED: [(&'static str, Self); 5] = [
        ("palette", Self::PALETTE),
        ("light", Self::LIGHT),
        ("dark", Self::DARK),
        ("colour-blind", Self::COLOUR_BLIND),
        ("mono", Self::MONO),
    ];

    const fn new([ok, degraded, down, accent, memory, disk]: [Color; 6], dim: Style) -> Self {
        let plain = Style::new();
        Self {
            ok: plain.fg(ok),
            changing: plain.fg(accent),
            degraded: plain.fg(degraded),
            down: plain.fg(down).bold(),
            cpu: plain.fg(accent),
            memory: plain.fg(memory),
            disk: plain.fg(disk),
            accent: plain.fg(accent).bold(),
            dim,
            strong: plain.bold(),
            cursor: plain.reversed(),
        }
    }

    /// Like [`Self::new`], with indexes into the 256-colour palette.
    const fn indexed(indexes: [u8; 6], dim: Style) -> Self {
        let mut colours = [Color::Reset; 6];
        let mut i = 0;
        while i < colours.len() {
            colours[i] = Color::Indexed(indexes[i]);
            i += 1;
        }
        Self::new(colours, dim)
    }

    /// Returns the built-in theme with this name.
    pub fn named(name: &str) -> Result<Self, Diagnostic> {
        let found = Self::NAMED.iter().find(|(known, _)| *known == name);
        found
            .map(|(_, theme)| *theme)
            .ok_or_else(|| config::unknown("theme", name, Self::NAMED.map(|(name, _)| name)))
    }

    /// Resolves a `--theme` value. Returns `None` if it looks like a file path.
    pub fn from_flag(value: &str) -> Result<Option<Self>, Diagnostic> {
        if value.contains(['/', '.']) {
            return Ok(None);
        }
        Self::named(value).map(Some)
    }

    /// Returns every style with its key in `theme.yaml`.
    pub(crate) fn roles(&mut self) -> [(&'static str, &mut Style); 11] {
        [
            ("ok", &mut self.ok),
            ("changing", &mut self.changing),
            ("degraded", &mut self.degraded),
            ("down", &mut self.down),
            ("cpu", &mut self.cpu),
            ("memory", &mut self.memory),
            ("disk", &mut self.disk),
            ("accent", &mut self.accent),
            ("dim", &mut self.dim),
            ("strong", &mut self.strong),
            ("cursor", &mut self.cursor),
        ]
    }

    pub const fn health(&self, health: Health) -> Style {
        match health {
            Health::Ok => self.ok,
            Health::Changing => self.changing,
            Health::Degraded => self.degraded,
            Health::Down => self.down,
            Health::Maintenance | Health::Unknown => Style::new(),
            Health::Unavailable | Health::Disabled => self.dim,
        }
    }

    /// Returns the style of a utilization: a warning from 75%, an alarm from 90%.
    pub const fn load(&self, percent: u64) -> Style {
        match percent {
            ..75 => self.ok,
            75..90 => self.degraded,
            _ => self.down,
        }
    }

    pub const fn resource(&self, resource: Resource) -> Style {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
        }
    }

    /// Returns the colour of a pool, which is never a warning colour. It depends only on the name,
    /// so that it stays the same when other pools are created or destroyed.
    pub fn pool(&self, name: &str) -> Style {
        let colours = [self.disk, self.cpu, self.memory, self.ok];
        let hash = name
            .bytes()
            .fold(0_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte));
        colours[usize::from(hash) % colours.len()]
    }

    /// Returns the style that is laid over a selected row. Reversed text has one colour, because
    /// each would become a background.
    pub fn selected_row(&self) -> Style {
        let mut base = Style::new().not_dim();
        if self.cursor.add_modifier.contains(Modifier::REVERSED) {
            base = base.fg(Color::Reset);
        }
        base.patch(self.cursor)
    }

    /// Returns secondary text.
    pub fn muted(&self, text: impl Into<String>) -> Span<'static> {
        Span::styled(text.into(), self.dim)
    }

    pub fn bold(&self, text: impl Into<String>) -> Span<'static> {
        Span::styled(text.into(), self.strong)
    }

    /// Returns `label` after the symbol of `health`, both in its style.
    pub fn badge(&self, health: Health, label: &str) -> Span<'static> {
        Span::styled(format!("{} {label}", health.symbol()), self.health(health))
    }
}

/// What the terminal can display.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appearance {
    pub theme: Theme,
    pub ascii: bool,
}

impl Appearance {
    /// Honours `NO_COLOR` (<https://no-color.org>) and a white background in rxvt's `COLORFGBG`,
    /// and selects ASCII unless the locale is UTF-8.
    pub fn detect(environment: impl Fn(&str) -> Option<String>) -> Self {
        let var = |name: &str| environment(name).filter(|value| !value.is_empty());
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"]
            .into_iter()
            .find_map(var)
            .unwrap_or_default()
            .to_ascii_lowercase();

        let theme = if var("NO_COLOR").is_some() {
            Theme::MONO
        } else if var("COLORFGBG")
            .is_some_and(|colours| colours.ends_with(";15") || colours.ends_with(";7"))
        {
            Theme::LIGHT
        } else {
            Theme::PALETTE
        };

        Self {
            theme,
            ascii: !locale.contains("utf-8") && !locale.contains("utf8"),
        }
    }
}

/// Replaces each non-ASCII symbol with a single-cell ASCII equivalent.
pub fn to_ascii(buffer: &mut Buffer) {
    for cell in &mut buffer.content {
        let fallback = match cell.symbol() {
            symbol if symbol.is_ascii() => continue,
            "●" => "*",
            "○" => "o",
            "◐" => "~",
            "▲" => "!",
            "✕" => "X",
            "◆" | "▄" | "▅" => "=",
            "·" | "…" | "░" | "▂" => ".",
            "→" | "›" | "≥" | "▶" => ">",
            "←" | "‹" | "↶" => "<",
            "↑" => "^",
            "↓" => "v",
            "─" | "–" | "╌" => "-",
            "│" | "┤" | "╵" => "|",
            "╭" | "╮" | "╰" | "╯" | "✓" => "+",
            "▁" => "_",
            "▃" => ":",
            "■" | "▆" | "▇" | "█" => "#",
            symbol => match count_dots(symbol) {
                Some(..=2) => "-",
                Some(3..=5) => ".",
                Some(_) => ":",
                None => "?",
            },
        };
        cell.set_symbol(fallback);
    }
}
