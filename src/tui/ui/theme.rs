//! Built-in themes and the choice of Unicode or ASCII symbols.

use ratatui::{
    buffer::Buffer,
    style::{Color, Modifier, Style},
};

use crate::{model::Diagnostic, status::Health, tui::config};

/// A style for each [`StyleRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Theme([Style; StyleRole::ALL.len()]);

impl Theme {
    /// Uses the terminal's 16-colour palette, so it suits the user's background.
    pub const PALETTE: Self = Self::of(
        [Color::Green, Color::Yellow, Color::Yellow, Color::Red],
        Color::Blue,
        Style::new().add_modifier(Modifier::DIM),
    );
    /// Fixed colours for light backgrounds.
    pub const LIGHT: Self = Self::of(
        indexed([28, 94, 130, 124]),
        Color::Indexed(25),
        Style::new().fg(Color::Indexed(241)),
    );
    /// Fixed colours for dark backgrounds.
    pub const DARK: Self = Self::of(
        indexed([114, 179, 215, 210]),
        Color::Indexed(111),
        Style::new().fg(Color::Indexed(246)),
    );
    /// Blue, ochre and crimson, distinguishable with red-green colour blindness on any background.
    pub const COLOUR_BLIND: Self = Self::of(
        indexed([32, 136, 136, 161]),
        Color::Indexed(32),
        Style::new().add_modifier(Modifier::DIM),
    );
    /// No colour: reverse, bold and dim only.
    pub const MONO: Self = Self::of(
        [Color::Reset; 4],
        Color::Reset,
        Style::new().add_modifier(Modifier::DIM),
    );
    /// Built-in themes. The first is the default.
    pub const NAMED: [(&'static str, Self); 5] = [
        ("palette", Self::PALETTE),
        ("light", Self::LIGHT),
        ("dark", Self::DARK),
        ("colour-blind", Self::COLOUR_BLIND),
        ("mono", Self::MONO),
    ];

    pub fn named(name: &str) -> Option<Self> {
        let found = Self::NAMED.iter().find(|(it, _)| *it == name);
        found.map(|(_, theme)| *theme)
    }

    /// Resolves a theme name, returning `None` if it looks like a file path.
    ///
    /// # Errors
    /// Fails if there is no built-in theme with that name.
    pub fn of_name(name: &str) -> Result<Option<Self>, Diagnostic> {
        if let Some(theme) = Self::named(name) {
            return Ok(Some(theme));
        }
        if name.contains(['/', '.']) {
            return Ok(None);
        }
        let names = Self::NAMED.map(|(name, _)| name);
        Err(config::unknown("theme", name, names))
    }

    const fn of(lights: [Color; 4], focus: Color, dim: Style) -> Self {
        let [ok, changing, degraded, down] = lights;
        let bold = Style::new().add_modifier(Modifier::BOLD);
        Self([
            fg(ok, Style::new()),
            fg(changing, Style::new()),
            fg(degraded, Style::new()),
            fg(down, bold),
            Style::new(),
            Style::new(),
            Style::new(),
            dim,
            bold,
            fg(focus, bold),
            fg(changing, Style::new()),
            fg(down, bold),
            Style::new().add_modifier(Modifier::REVERSED),
        ])
    }

    pub const fn style(&self, role: StyleRole) -> Style {
        self.0[role as usize]
    }

    pub const fn with(mut self, role: StyleRole, style: Style) -> Self {
        self.0[role as usize] = style;
        self
    }
}

const fn indexed([ok, changing, degraded, down]: [u8; 4]) -> [Color; 4] {
    [
        Color::Indexed(ok),
        Color::Indexed(changing),
        Color::Indexed(degraded),
        Color::Indexed(down),
    ]
}

/// Sets the foreground colour. `Color::Reset` leaves it unset, so the cell keeps its own.
const fn fg(colour: Color, style: Style) -> Style {
    match colour {
        Color::Reset => style,
        colour => style.fg(colour),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appearance {
    pub theme: Theme,
    pub ascii: bool,
}

impl Appearance {
    /// Honours `NO_COLOR` (<https://no-color.org>) and selects ASCII unless the locale is UTF-8.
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

    pub const fn health(self, health: Health) -> Style {
        self.theme.style(match health {
            Health::Ok => StyleRole::Ok,
            Health::Changing => StyleRole::Changing,
            Health::Degraded => StyleRole::Degraded,
            Health::Down => StyleRole::Down,
            Health::Maintenance => StyleRole::Maintenance,
            Health::Unknown => StyleRole::Unknown,
            Health::Unavailable => StyleRole::Unavailable,
            Health::Disabled => StyleRole::Dim,
        })
    }

    pub const fn dim(self) -> Style {
        self.theme.style(StyleRole::Dim)
    }

    pub const fn bold(self) -> Style {
        self.theme.style(StyleRole::Strong)
    }

    pub const fn cursor(self) -> Style {
        self.theme.style(StyleRole::Cursor)
    }

    pub const fn focus(self) -> Style {
        self.theme.style(StyleRole::Focus)
    }

    pub const fn alarm(self) -> Style {
        self.theme.style(StyleRole::Alarm)
    }

    pub const fn warn(self) -> Style {
        self.theme.style(StyleRole::Warn)
    }
}

/// Replaces each non-ASCII symbol with a single-cell ASCII equivalent.
pub fn to_ascii(buffer: &mut Buffer) {
    for cell in &mut buffer.content {
        let fallback = match cell.symbol() {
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
        cell.set_symbol(fallback);
    }
}

/// The semantic role that determines an element's style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StyleRole {
    Ok,
    Changing,
    Degraded,
    Down,
    Unknown,
    Unavailable,
    Maintenance,
    Dim,
    Strong,
    Focus,
    Warn,
    Alarm,
    Cursor,
}

impl StyleRole {
    /// Every role, in the order of the styles of a [`Theme`].
    pub const ALL: [Self; 13] = [
        Self::Ok,
        Self::Changing,
        Self::Degraded,
        Self::Down,
        Self::Unknown,
        Self::Unavailable,
        Self::Maintenance,
        Self::Dim,
        Self::Strong,
        Self::Focus,
        Self::Warn,
        Self::Alarm,
        Self::Cursor,
    ];

    /// Returns the key used in theme files.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Changing => "changing",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Unknown => "unknown",
            Self::Unavailable => "unavailable",
            Self::Maintenance => "maintenance",
            Self::Dim => "dim",
            Self::Strong => "strong",
            Self::Focus => "focus",
            Self::Warn => "warn",
            Self::Alarm => "alarm",
            Self::Cursor => "cursor",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIGHTS: [StyleRole; 4] = [
        StyleRole::Ok,
        StyleRole::Changing,
        StyleRole::Degraded,
        StyleRole::Down,
    ];
    /// RGB transforms for protanopia, deuteranopia and normal vision (Machado 2009).
    const EYES: [[[f64; 3]; 3]; 3] = [
        [
            [0.152_286, 1.052_583, -0.204_868],
            [0.114_503, 0.786_281, 0.099_216],
            [-0.003_882, -0.048_116, 1.051_998],
        ],
        [
            [0.367_322, 0.860_646, -0.227_968],
            [0.280_085, 0.672_501, 0.047_413],
            [-0.011_820, 0.042_940, 0.968_881],
        ],
        [[1.0, 0.0, 0.0], [0.0, 1.0, 0.0], [0.0, 0.0, 1.0]],
    ];

    /// Converts a role's xterm-256 colour to linear RGB.
    fn light(theme: &Theme, role: StyleRole) -> [f64; 3] {
        let Some(Color::Indexed(n)) = theme.style(role).fg else {
            panic!("{role:?} has no fixed colour");
        };
        let step = |n: u8| if n == 0 { 0 } else { 55 + 40 * n };
        let rgb = match n {
            232.. => [8 + 10 * (n - 232); 3],
            _ => [(n - 16) / 36, (n - 16) / 6 % 6, (n - 16) % 6].map(step),
        };
        rgb.map(|c| ((f64::from(c) / 255.0 + 0.055) / 1.055).powf(2.4))
    }

    fn contrast(light: [f64; 3], paper: f64) -> f64 {
        let ink = 0.2126 * light[0] + 0.7152 * light[1] + 0.0722 * light[2];
        (ink.max(paper) + 0.05) / (ink.min(paper) + 0.05)
    }

    /// Returns the CIELAB distance under `eye`: 2 is barely noticeable, 40 is clearly distinct.
    fn apart(a: [f64; 3], b: [f64; 3], eye: &[[f64; 3]; 3]) -> f64 {
        let lab = |rgb: [f64; 3]| {
            let sum = |row: &[f64; 3]| row[0] * rgb[0] + row[1] * rgb[1] + row[2] * rgb[2];
            let seen = [0, 1, 2].map(|n| sum(&eye[n]).clamp(0.0, 1.0));
            let cube = |row: [f64; 3], white: f64| {
                let part = (row[0] * seen[0] + row[1] * seen[1] + row[2] * seen[2]) / white;
                if part > 0.008_856 {
                    part.cbrt()
                } else {
                    7.787 * part + 16.0 / 116.0
                }
            };
            let red = cube([0.4124, 0.3576, 0.1805], 0.95047);
            let grey = cube([0.2126, 0.7152, 0.0722], 1.0);
            let blue = cube([0.0193, 0.1192, 0.9505], 1.08883);
            [116.0 * grey, 500.0 * (red - grey), 200.0 * (grey - blue)]
        };
        let (one, other) = (lab(a), lab(b));
        let squares = (0..3).map(|n| (one[n] - other[n]).powi(2));
        squares.sum::<f64>().sqrt()
    }

    #[test]
    fn themes_have_sufficient_contrast() {
        let black = |theme, role| contrast(light(&theme, role), 0.0);
        let white = |theme, role| contrast(light(&theme, role), 1.0);
        for role in [
            LIGHTS.as_slice(),
            &[StyleRole::Focus, StyleRole::Warn, StyleRole::Alarm],
        ]
        .concat()
        {
            assert!(white(Theme::LIGHT, role) >= 4.5, "{role:?}");
            assert!(black(Theme::DARK, role) >= 4.5, "{role:?}");
            let both = white(Theme::COLOUR_BLIND, role).min(black(Theme::COLOUR_BLIND, role));
            assert!(both >= 3.0, "{role:?}");
        }
        assert!(
            white(Theme::LIGHT, StyleRole::Dim) >= 4.5 && black(Theme::DARK, StyleRole::Dim) >= 4.5
        );
    }

    #[test]
    fn colour_blind_health_colours_are_distinct() {
        let of = |role| light(&Theme::COLOUR_BLIND, role);
        for eye in &EYES {
            for (a, b) in [
                (StyleRole::Ok, StyleRole::Degraded),
                (StyleRole::Ok, StyleRole::Down),
                (StyleRole::Degraded, StyleRole::Down),
            ] {
                let far = apart(of(a), of(b), eye);
                assert!(far >= 40.0, "{a:?} and {b:?}: {far}");
            }
        }
    }

    #[test]
    fn roles_match_indexes_and_mono_has_no_colour() {
        for (at, role) in StyleRole::ALL.into_iter().enumerate() {
            assert_eq!(at, role as usize);
            let style = Theme::MONO.style(role);
            assert_eq!((style.fg, style.bg), (None, None), "{role:?}");
        }
    }
}
