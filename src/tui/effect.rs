//! Side effects requested by `update`. Those that write cannot be constructed in read-only mode.

use std::collections::BTreeSet;

use crate::{
    inventory::enable::EnableFile,
    model::{PoolName, RunId, ServerName},
    plan::{Request, StepId},
    store::command::CommandKind,
};

/// One wish of `update`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Make a plan and send it back; nothing changes.
    Plan {
        /// To tell the answer by.
        ticket: u64,
        /// For what.
        request: Box<Request>,
    },
    /// Write it into the store, where the captain finds it.
    Submit(ConfirmedCommand),
    /// Take back what this deck asked under that key.
    Withdraw(String),
    /// Make the lines that offer these servers and send them back; nothing is written.
    Compose(BTreeSet<ServerName>),
    /// Write them beside the inventory. The captain is asked nothing: it reads the inventory as ever.
    Write(ConfirmedFragment),
    /// Read this step's output from now on; none: read none.
    Follow(Option<(RunId, StepId)>),
    /// A text for the terminal's clipboard.
    Copy(String),
    /// The mouse to the deck, or back to the terminal.
    Mouse(bool),
    /// Leave the terminal to k9s, or to a shell with kubectl, on this pool, until it ends.
    LaunchTool(PoolName),
    /// Draw all anew.
    Repaint,
    /// Give the terminal to the shell until it gives it back.
    Suspend,
    /// End the deck.
    Quit,
}

/// Lines that a person read and said yes to. Made in one place only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmedFragment {
    names: BTreeSet<ServerName>,
    lines: EnableFile,
}

impl ConfirmedFragment {
    /// The only way to have lines written. A deck that only reads cannot.
    pub fn new(read_only: bool, names: BTreeSet<ServerName>, lines: EnableFile) -> Option<Self> {
        (!read_only).then_some(Self { names, lines })
    }

    /// Who is offered.
    pub const fn names(&self) -> &BTreeSet<ServerName> {
        &self.names
    }

    /// The lines as they were read.
    pub const fn lines(&self) -> &EnableFile {
        &self.lines
    }
}

/// Something that is asked of the captain. Made in one place only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmedCommand {
    what: CommandKind,
}

impl ConfirmedCommand {
    /// The only way to ask. A deck that only reads cannot.
    pub fn new(read_only: bool, what: CommandKind) -> Option<Self> {
        (!read_only).then_some(Self { what })
    }

    /// What is asked.
    pub const fn what(&self) -> &CommandKind {
        &self.what
    }
}
