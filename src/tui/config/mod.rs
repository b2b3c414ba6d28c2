//! What a person likes: colours and keys, from files of their own that only override.
//! Must never keep the deck from starting: a file with a mistake counts as none, and the mistake is said.

mod clash;
mod keys;
mod theme;

pub use self::{keys::keys, theme::theme};
use super::{keymap::KeyMap, ui::Appearance};

/// What was read; what is none stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserConfig {
    /// Colours and symbols.
    pub appearance: Option<Appearance>,
    /// Keys.
    pub keys: Option<KeyMap>,
    /// What is wrong in the files: place, what, hint.
    pub errors: Vec<String>,
}
