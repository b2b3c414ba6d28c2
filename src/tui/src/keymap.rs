//! Commands and their keys. A key means the same on every screen.

use std::fmt;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// Defines [`Command`] from rows of a variant, its default keys and its help text.
macro_rules! commands {
    ($($command:ident $keys:literal $help:literal,)*) => {
        /// What a key does. `keys.yaml` refers to it by its name in kebab case.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
        #[strum(serialize_all = "kebab-case")]
        pub enum Command { $($command,)* }

        impl Command {
            pub const ALL: &[Self] = &[$(Self::$command),*];

            const fn default_keys(self) -> &'static str {
                match self { $(Self::$command => $keys,)* }
            }

            pub const fn help(self) -> &'static str {
                match self { $(Self::$command => $help,)* }
            }

            pub fn name(self) -> &'static str {
                self.into()
            }
        }
    };
}

commands! {
    Up "up k" "Move up",
    Down "down j" "Move down",
    PageUp "pgup ctrl-u" "Move up one page",
    PageDown "pgdn ctrl-d" "Move down one page",
    Top "home g" "Go to the first row",
    Bottom "end G" "Go to the last row",
    Next "tab right" "Go to the next tab or field",
    Previous "shift-tab left" "Go to the previous tab or field",
    Open "enter" "Open the selection",
    Back "esc" "Go back, or clear the filter or marks",
    Overview "1" "Show the overview",
    Servers "2" "Show all servers",
    Runs "3" "Show runs",
    Alerts "4" "Show alerts",
    History "5" "Show the timeline of runs and outages",
    Filter "/" "Filter by text, zone=r1 or cores>16",
    Find ":" "Find any pool, server, run or action",
    Sort ">" "Sort by the next column",
    Range "t" "Chart 1 hour, 24 hours or 30 days",
    Earlier "[" "Move the chart cursor back in time",
    Later "]" "Move the chart cursor forward",
    Fix "F" "Review the command that the hint suggests",
    Log "l" "Follow the log of the server, pod or run",
    PreviousContainer "P" "Switch to the previous container's log",
    Shell "s" "Open a shell on the server with ssh",
    Events "e" "Show the pool's warning events",
    Details "d" "Show the pool's version and settings",
    Usage "u" "Show the usage of the pool's workloads",
    WhatIf "W" "Predict the failure of zones or servers",
    Actions "A a" "Open the action menu",
    NewPool "N n" "Create a pool",
    Resize "R" "Resize the pool",
    Upgrade "U" "Upgrade the pool",
    Addons "I" "Install or change the pool's add-ons",
    Kubeconfig "K" "Save your kubeconfig for the pool",
    AutoHeal "H" "Configure the pool's auto-heal",
    Backup "B" "Back up the pool",
    Maintenance "M" "Start or end a server's maintenance",
    Acknowledge "S" "Acknowledge (silence) the alert",
    Enable "E" "Enable servers for pooldeck",
    Mark "space" "Select a server, or change a choice",
    MarkAll "*" "Select all listed servers",
    Add "+" "Add one server",
    Remove "-" "Remove one server",
    BestFit "=" "Select servers automatically",
    ControlPlane "C" "Use the server as a control plane",
    DrainPolicy "b" "Change what a blocked drain does",
    Confirm "Y" "Apply the reviewed change",
    Retry "r" "Resume a run, or plan again",
    Pause "p" "Pause the run, or the log",
    Cancel "X" "Cancel the run",
    Skip "x" "Continue the run without the server",
    Wait "w" "Keep waiting for a blocked drain",
    Force "f" "Override what blocks a drain",
    Copy "c" "Copy the name or command",
    Kubectl "o" "Open k9s or a kubectl shell",
    Mouse "m" "Turn clicks and the mouse wheel on or off",
    Help "? f1" "Show this help",
    Close "q" "Quit, or close a dialog",
    Quit "ctrl-c" "Quit",
    Repaint "ctrl-l" "Redraw the screen",
    Suspend "ctrl-z" "Suspend to the shell",
}

/// A key press. Shift is part of the character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    pub code: KeyCode,
    pub ctrl: bool,
}

/// The name in `keys.yaml`, the label on screen and the code of each special key.
const NAMED_KEYS: [(&str, &str, KeyCode); 14] = [
    ("enter", "Enter", KeyCode::Enter),
    ("esc", "Esc", KeyCode::Esc),
    ("tab", "Tab", KeyCode::Tab),
    ("shift-tab", "Shift-Tab", KeyCode::BackTab),
    ("space", "Space", KeyCode::Char(' ')),
    ("backspace", "Backspace", KeyCode::Backspace),
    ("up", "↑", KeyCode::Up),
    ("down", "↓", KeyCode::Down),
    ("left", "←", KeyCode::Left),
    ("right", "→", KeyCode::Right),
    ("pgup", "PgUp", KeyCode::PageUp),
    ("pgdn", "PgDn", KeyCode::PageDown),
    ("home", "Home", KeyCode::Home),
    ("end", "End", KeyCode::End),
];

impl Key {
    /// Parses a key name such as `k`, `ctrl-r`, `space` or `f5`.
    pub fn named(name: &str) -> Option<Self> {
        let lower = name.to_ascii_lowercase();
        let ctrl = lower.strip_prefix("ctrl-");

        let code = if let Some(letter) = ctrl {
            KeyCode::Char(letter.parse().ok().filter(char::is_ascii_lowercase)?)
        } else if let Ok(character) = name.parse() {
            KeyCode::Char(character)
        } else if let Some((.., code)) = NAMED_KEYS.iter().find(|(known, ..)| *known == lower) {
            *code
        } else {
            let number = lower.strip_prefix('f')?.parse().ok()?;
            if !(1..=12).contains(&number) {
                return None;
            }
            KeyCode::F(number)
        };

        Some(Self {
            code,
            ctrl: ctrl.is_some(),
        })
    }
}

impl From<KeyEvent> for Key {
    fn from(event: KeyEvent) -> Self {
        Self {
            code: event.code,
            ctrl: event.modifiers.contains(KeyModifiers::CONTROL),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMED_KEYS.iter().find(|(.., code)| *code == self.code) {
            Some((_, label, _)) => f.write_str(label),
            None if self.ctrl => write!(f, "Ctrl-{}", self.code.to_string().to_uppercase()),
            None => write!(f, "{}", self.code),
        }
    }
}

/// The key bindings in effect. Hints show the first key of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMap(pub(crate) Vec<(Key, Command)>);

impl Default for KeyMap {
    fn default() -> Self {
        let bindings = Command::ALL.iter().flat_map(|&command| {
            let keys = command.default_keys().split(' ').filter_map(Key::named);
            keys.map(move |key| (key, command))
        });
        Self(bindings.collect())
    }
}

impl KeyMap {
    pub fn command(&self, key: Key) -> Option<Command> {
        self.0
            .iter()
            .find(|(bound, _)| *bound == key)
            .map(|(_, command)| *command)
    }

    pub fn keys(&self, command: Command) -> impl Iterator<Item = Key> {
        self.0
            .iter()
            .filter(move |(_, bound)| *bound == command)
            .map(|(key, _)| *key)
    }

    /// Returns the label of a command's first key.
    pub fn label(&self, command: Command) -> String {
        self.keys(command)
            .next()
            .map(|key| key.to_string())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_keys_are_valid_and_unique() {
        let map = KeyMap::default();
        for &command in Command::ALL {
            for name in command.default_keys().split(' ') {
                assert_eq!(
                    map.command(Key::named(name).unwrap()),
                    Some(command),
                    "{name}"
                );
            }
        }
    }
}
