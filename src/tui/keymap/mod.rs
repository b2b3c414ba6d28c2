//! Dashboard commands and their key bindings. The footer, help and palette are generated from one
//! table.

mod defaults;

use std::{collections::HashMap, sync::Arc};

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

pub use self::defaults::TABLE;

/// A user action that can be bound to a key. [`TABLE`] describes each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum UiCommand {
    Up,
    Down,
    PageUp,
    PageDown,
    Top,
    Bottom,
    Open,
    Back,
    Close,
    Next,
    Previous,
    Mark,
    MarkTo,
    MarkAll,
    ClearMarks,
    ClearHidden,
    ShowHidden,
    Filter,
    Match,
    PreviousMatch,
    Sort,
    Reverse,
    Hold,
    Group,
    Resize,
    Actions,
    Undo,
    ShowPools,
    ShowServers,
    ShowRuns,
    ShowAlerts,
    ShowHistory,
    Palette,
    Copy,
    LaunchTool,
    Mouse,
    Theme,
    Log,
    More,
    Less,
    Suggest,
    Replan,
    Blocked,
    Confirm,
    Agree,
    Enable,
    Lines,
    Help,
    Repaint,
    Suspend,
    Quit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    pub code: KeyCode,
    pub ctrl: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Binding {
    pub command: UiCommand,
    /// Name shown in the palette and help.
    pub name: &'static str,
    /// Space-separated search aliases for the palette.
    pub also: &'static str,
    pub help: &'static str,
    /// Default keys. Hints show the first.
    pub keys: &'static [Key],
    /// Contexts in which the binding is active.
    pub on: &'static [KeyContext],
    /// Footer label for each context that shows one.
    pub foot: &'static [(KeyContext, &'static str)],
}

const fn key(code: KeyCode) -> Key {
    Key { code, ctrl: false }
}

const fn ch(c: char) -> Key {
    key(KeyCode::Char(c))
}

const fn ctrl(c: char) -> Key {
    Key {
        code: KeyCode::Char(c),
        ctrl: true,
    }
}

const fn entry(
    command: UiCommand,
    name: &'static str,
    keys: &'static [Key],
    on: &'static [KeyContext],
    help: &'static str,
) -> Binding {
    Binding {
        command,
        name,
        also: "",
        help,
        keys,
        on,
        foot: &[],
    }
}

impl Binding {
    const fn foot(mut self, foot: &'static [(KeyContext, &'static str)]) -> Self {
        self.foot = foot;
        self
    }

    const fn also(mut self, also: &'static str) -> Self {
        self.also = also;
        self
    }
}

/// Resolves a key press to a command.
///
/// Letters are input in text contexts. The exception is `Y` in a name field: names are lowercase,
/// so it still confirms.
pub fn at(keys: &KeyMap, place: KeyContext, event: &KeyEvent) -> Option<UiCommand> {
    let pressed = Key {
        code: event.code,
        ctrl: event.modifiers.contains(KeyModifiers::CONTROL),
    };
    let edits = matches!(pressed.code, KeyCode::Char(_) | KeyCode::Backspace) && !pressed.ctrl;
    TABLE
        .iter()
        .find(|entry| entry.on.contains(&place) && keys.of(entry).contains(&pressed))
        .map(|entry| entry.command)
        .filter(|command| match place {
            KeyContext::Text => !edits || *command == UiCommand::Confirm,
            place => !place.is_text() || !edits,
        })
}

/// Returns the footer's `(key, label)` pairs in priority order.
pub fn footer(keys: &KeyMap, place: KeyContext) -> impl Iterator<Item = (String, &'static str)> {
    TABLE.iter().filter_map(move |entry| {
        let (_, word) = entry.foot.iter().find(|(on, _)| *on == place)?;
        Some((keys.of(entry).first()?.to_string(), *word))
    })
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.ctrl {
            f.write_str("Ctrl-")?;
        }
        match self.code {
            KeyCode::Char(' ') => f.write_str("Space"),
            KeyCode::Char(c) if self.ctrl => write!(f, "{}", c.to_ascii_uppercase()),
            KeyCode::Char(c) => write!(f, "{c}"),
            KeyCode::Up => f.write_str("↑"),
            KeyCode::Down => f.write_str("↓"),
            KeyCode::PageUp => f.write_str("PgUp"),
            KeyCode::PageDown => f.write_str("PgDn"),
            KeyCode::BackTab => f.write_str("Shift-Tab"),
            other => write!(f, "{other}"),
        }
    }
}

/// User overrides of the keys in [`TABLE`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyMap(Arc<HashMap<UiCommand, Vec<Key>>>);

const NAMED: [(&str, KeyCode); 15] = [
    ("enter", KeyCode::Enter),
    ("esc", KeyCode::Esc),
    ("tab", KeyCode::Tab),
    ("shift-tab", KeyCode::BackTab),
    ("space", KeyCode::Char(' ')),
    ("backspace", KeyCode::Backspace),
    ("delete", KeyCode::Delete),
    ("up", KeyCode::Up),
    ("down", KeyCode::Down),
    ("left", KeyCode::Left),
    ("right", KeyCode::Right),
    ("pgup", KeyCode::PageUp),
    ("pgdn", KeyCode::PageDown),
    ("home", KeyCode::Home),
    ("end", KeyCode::End),
];

impl KeyMap {
    pub fn with(others: HashMap<UiCommand, Vec<Key>>) -> Self {
        Self(Arc::new(others))
    }

    /// Returns the effective keys of a binding.
    pub fn of<'a>(&'a self, entry: &'a Binding) -> &'a [Key] {
        self.0
            .get(&entry.command)
            .map_or(entry.keys, |keys| keys.as_slice())
    }

    /// Returns the label of a command's primary key.
    pub fn word(&self, command: UiCommand) -> String {
        let entry = TABLE.iter().find(|entry| entry.command == command);
        let first = entry.and_then(|entry| self.of(entry).first());
        first.map_or_else(|| "no key".to_owned(), ToString::to_string)
    }
}

impl Key {
    /// Parses a key name such as `k`, `ctrl-r`, `space` or `f5`.
    pub fn named(name: &str) -> Option<Self> {
        let mut letters = name.chars();
        if let (Some(letter), None) = (letters.next(), letters.next()) {
            return (!letter.is_control() && !letter.is_whitespace()).then(|| ch(letter));
        }
        let lower = name.to_ascii_lowercase();
        if let Some((_, code)) = NAMED.iter().find(|(known, _)| *known == lower) {
            return Some(key(*code));
        }
        if let Some(letter) = lower.strip_prefix("ctrl-") {
            let letter = letter.parse().ok().filter(char::is_ascii_lowercase);
            return letter.map(ctrl);
        }
        let number: u8 = lower.strip_prefix('f')?.parse().ok()?;
        (1..=12).contains(&number).then(|| key(KeyCode::F(number)))
    }
}

/// The screen or focused widget that determines which bindings are active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeyContext {
    Pools,
    Pool,
    Servers,
    Server,
    Runs,
    Run,
    Log,
    Alerts,
    History,
    Help,
    Resize,
    Create,
    Preview,
    Menu,
    Palette,
    /// A name field or filter.
    Text,
    /// A prompt field, where `Y` is ordinary input.
    Field,
    /// A prompt's confirmation row.
    Question,
    Enable,
    SetupTasks,
    Lines,
}

impl KeyContext {
    pub const ALL: [Self; 21] = [
        Self::Pools,
        Self::Pool,
        Self::Servers,
        Self::Server,
        Self::Runs,
        Self::Run,
        Self::Log,
        Self::Alerts,
        Self::History,
        Self::Help,
        Self::Resize,
        Self::Create,
        Self::Preview,
        Self::Menu,
        Self::Palette,
        Self::Text,
        Self::Field,
        Self::Question,
        Self::Enable,
        Self::SetupTasks,
        Self::Lines,
    ];
    const VIEWS: &'static [Self] = &[
        Self::Pools,
        Self::Pool,
        Self::Servers,
        Self::Server,
        Self::Runs,
        Self::Run,
        Self::Log,
        Self::Alerts,
        Self::History,
        Self::Help,
        Self::Enable,
    ];

    /// Returns whether this is a browsing screen rather than a dialog.
    pub fn is_view(self) -> bool {
        Self::VIEWS.contains(&self)
    }

    /// Returns whether letters are treated as text input.
    pub const fn is_text(self) -> bool {
        matches!(self, Self::Palette | Self::Text | Self::Field)
    }

    const NOT_TEXT: &'static [Self] = &[
        Self::Pools,
        Self::Pool,
        Self::Servers,
        Self::Server,
        Self::Runs,
        Self::Run,
        Self::Log,
        Self::Alerts,
        Self::History,
        Self::Help,
        Self::Resize,
        Self::Create,
        Self::Preview,
        Self::Menu,
        Self::Question,
        Self::Enable,
        Self::SetupTasks,
        Self::Lines,
    ];
}
