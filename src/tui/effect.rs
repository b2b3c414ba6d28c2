//! Side effects requested by `update`. Those that write cannot be constructed in read-only mode.

use std::collections::BTreeSet;

use crate::{
    inventory::enable::EnableFile,
    model::{PoolName, RunId, ServerName},
    plan::{Request, StepId},
    store::command::CommandKind,
};

/// An I/O operation for the runtime to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Computes a plan without applying it.
    Plan {
        /// Correlates the result with this request.
        ticket: u64,
        request: Box<Request>,
    },
    /// Queues a command for the captain.
    Submit(ConfirmedCommand),
    /// Withdraws the queued command with this key.
    Withdraw(String),
    /// Generates an inventory fragment that enables these servers, without writing it.
    Compose(BTreeSet<ServerName>),
    /// Writes the fragment. The captain picks it up on its next inventory reload.
    Write(ConfirmedFragment),
    /// Follows a step's output, or stops following if `None`.
    Follow(Option<(RunId, StepId)>),
    /// Copies text to the terminal's clipboard.
    Copy(String),
    /// Enables or disables mouse capture.
    Mouse(bool),
    /// Runs k9s or a kubectl shell in the foreground.
    LaunchTool(PoolName),
    Repaint,
    Suspend,
    Quit,
}

/// An inventory fragment that the user has reviewed and confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmedFragment {
    names: BTreeSet<ServerName>,
    lines: EnableFile,
}

impl ConfirmedFragment {
    /// Returns `None` in read-only mode.
    pub fn new(read_only: bool, names: BTreeSet<ServerName>, lines: EnableFile) -> Option<Self> {
        (!read_only).then_some(Self { names, lines })
    }

    pub const fn names(&self) -> &BTreeSet<ServerName> {
        &self.names
    }

    pub const fn lines(&self) -> &EnableFile {
        &self.lines
    }
}

/// A command that the user has confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmedCommand {
    what: CommandKind,
}

impl ConfirmedCommand {
    /// Returns `None` in read-only mode.
    pub fn new(read_only: bool, what: CommandKind) -> Option<Self> {
        (!read_only).then_some(Self { what })
    }

    pub const fn what(&self) -> &CommandKind {
        &self.what
    }
}
