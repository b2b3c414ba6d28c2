//! Dashboard commands and their key bindings. The footer, help and palette are generated from one
//! table.

mod defaults;

use std::{collections::HashMap, sync::Arc};

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

pub use self::defaults::TABLE;

/// What a person can want. One meaning each, wherever it is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum UiCommand {
    /// One up.
    Up,
    /// One down.
    Down,
    /// A page up.
    PageUp,
    /// A page down.
    PageDown,
    /// To the first.
    Top,
    /// To the last.
    Bottom,
    /// Open what is under the cursor; in a dialog, the next step.
    Open,
    /// One level back.
    Back,
    /// One level back; at home, leave the deck.
    Close,
    /// Next list or field.
    Next,
    /// List or field before.
    Previous,
    /// Mark, or tick, what is under the cursor.
    Mark,
    /// Mark all from the last mark to the cursor.
    MarkTo,
    /// Mark all that are shown.
    MarkAll,
    /// Take all marks away.
    ClearMarks,
    /// Take the marks away that the filter hides.
    ClearHidden,
    /// Drop the filter, so that all marks are shown.
    ShowHidden,
    /// Type a filter; in a log, what to look for.
    Filter,
    /// To the next line that holds it.
    Match,
    /// To the line before that holds it.
    MatchBefore,
    /// Sort by the next column.
    Sort,
    /// Sort the other way round.
    Reverse,
    /// Hold rows where they are, or let them go.
    Hold,
    /// Group by pool, by zone, not at all.
    Group,
    /// The dialog for another size.
    Resize,
    /// The menu of everything that changes something.
    Actions,
    /// The question that takes back what was just done.
    TakeBack,
    /// Home.
    ShowPools,
    /// The servers.
    ShowServers,
    /// The runs.
    ShowRuns,
    /// Everything that is wrong.
    ShowProblems,
    /// Who did what.
    ShowHistory,
    /// Every command and everything that has a name, by typing.
    Palette,
    /// What stands under the cursor, into the terminal's clipboard.
    Copy,
    /// k9s, or a shell with kubectl, on the pool that is meant.
    Visit,
    /// The mouse to the deck, or back to the terminal.
    Mouse,
    /// The next set of colours.
    Theme,
    /// All that the step under the cursor printed.
    Log,
    /// A step more.
    More,
    /// A step less.
    Less,
    /// The set that fits best.
    Suggest,
    /// Plan again.
    Replan,
    /// Another answer to a drain that is held up.
    Blocked,
    /// Say yes to the plan that is shown.
    Confirm,
    /// Say yes to the action, or the lines, that are shown.
    Agree,
    /// Which servers may be used.
    Offer,
    /// The lines that offer the ticked servers.
    Lines,
    /// The keys.
    Help,
    /// Draw all anew.
    Repaint,
    /// Leave the terminal to the shell for a while.
    Suspend,
    /// End the deck; what runs goes on.
    Quit,
}

/// A key as the terminal sends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    /// Which.
    pub code: KeyCode,
    /// With Ctrl.
    pub ctrl: bool,
}

/// One line of the table.
#[derive(Debug, Clone, Copy)]
pub struct Binding {
    /// What it does.
    pub command: UiCommand,
    /// Its name for the palette and the help.
    pub name: &'static str,
    /// Further words by which the palette finds it.
    pub also: &'static str,
    /// What happens, in a few words.
    pub help: &'static str,
    /// Its keys, the first is the one that is shown.
    pub keys: &'static [Key],
    /// Where it means something.
    pub on: &'static [KeyContext],
    /// Where the line at the bottom names it, and how.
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

/// The command that a key means at a place. Where a line of text has the focus, letters are text;
/// only where a name is typed a capital `Y`, which no name has, still confirms.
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

/// What the bottom line says at a place: key and word, the most wanted first.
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

/// The keys of every command. By default those of the table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyMap(Arc<HashMap<UiCommand, Vec<Key>>>);

/// Keys that are known by their names.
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
    /// The table's keys but for these commands.
    pub fn with(others: HashMap<UiCommand, Vec<Key>>) -> Self {
        Self(Arc::new(others))
    }

    /// The keys of a command, the first is the one that is shown.
    pub fn of<'a>(&'a self, entry: &'a Binding) -> &'a [Key] {
        self.0
            .get(&entry.command)
            .map_or(entry.keys, |keys| keys.as_slice())
    }

    /// The key that is shown for a command, where a sentence names it.
    pub fn word(&self, command: UiCommand) -> String {
        let entry = TABLE.iter().find(|entry| entry.command == command);
        let first = entry.and_then(|entry| self.of(entry).first());
        first.map_or_else(|| "no key".to_owned(), ToString::to_string)
    }
}

impl Key {
    /// A key by its name: `k`, `ctrl-r`, `space`, `f5`.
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

/// Where a key is pressed: which screen, and what has the focus there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeyContext {
    /// Home.
    Pools,
    /// One pool.
    Pool,
    /// All servers.
    Servers,
    /// One server.
    Server,
    /// All runs.
    Runs,
    /// One run.
    Run,
    /// All that one step printed.
    Log,
    /// Everything that is wrong.
    Problems,
    /// Who did what.
    History,
    /// The keys.
    Help,
    /// The resize dialog.
    Resize,
    /// The dialog for a new pool.
    Create,
    /// A plan before it is confirmed.
    Preview,
    /// The action menu.
    Menu,
    /// The palette: letters are text.
    Palette,
    /// A line of text has the focus: letters are text.
    Text,
    /// A field of a question has the focus: every letter is text, `Y` too.
    Field,
    /// The last line of a question, where `Y` confirms.
    Question,
    /// Which servers may be used.
    Offer,
    /// What is to be done by hand before more can be offered.
    ToDo,
    /// The lines that offer them.
    Lines,
}

impl KeyContext {
    /// Every place.
    pub const ALL: [Self; 21] = [
        Self::Pools,
        Self::Pool,
        Self::Servers,
        Self::Server,
        Self::Runs,
        Self::Run,
        Self::Log,
        Self::Problems,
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
        Self::Offer,
        Self::ToDo,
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
        Self::Problems,
        Self::History,
        Self::Help,
        Self::Offer,
    ];

    /// True where something is looked at, and nothing typed or confirmed.
    pub fn is_view(self) -> bool {
        Self::VIEWS.contains(&self)
    }

    /// True where letters are text.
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
        Self::Problems,
        Self::History,
        Self::Help,
        Self::Resize,
        Self::Create,
        Self::Preview,
        Self::Menu,
        Self::Question,
        Self::Offer,
        Self::ToDo,
        Self::Lines,
    ];
}
