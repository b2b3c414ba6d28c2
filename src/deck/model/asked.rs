
use jiff::Timestamp;

use crate::{deck::command::KeyContext, store::record::CommandKind};

/// A question to the captain that stands in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCommand {
    /// Its key, once it is written.
    pub key: Option<String>,
    /// The person turned away before it was written: it is taken back as soon as it is.
    pub left: bool,
    /// Since when.
    pub since: Timestamp,
    /// Where: whoever has gone on from there is not taken away by the answer.
    pub from: KeyContext,
    /// What it is about, for the answer's sentence.
    pub about: String,
    /// What was asked.
    pub what: CommandKind,
}

/// Something that was done and can be taken back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedCommand {
    /// What.
    pub what: CommandKind,
    /// When.
    pub at: Timestamp,
    /// The sentence about it is still in sight, and names the key.
    pub is_said: bool,
}
