//! Messages that drive the dashboard.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use crossterm::event::KeyEvent;
use jiff::Timestamp;

use super::config::UserConfig;
use crate::{
    inventory::enable::EnableFile,
    model::{RunId, ServerName},
    plan::{Plan, StepId},
    status::FleetStatus,
    store::record::OutputLine,
};

/// One thing that happened.
#[derive(Debug, Clone)]
pub enum Msg {
    /// It is that late now. Sent before everything else, and once a second.
    Time(Timestamp),
    /// A key was pressed.
    Key(KeyEvent),
    /// A text was pasted. Outside a line of text it is ignored.
    Paste(String),
    /// The terminal has this many rows now.
    Rows(u16),
    /// The store was read.
    Status(Arc<FleetStatus>),
    /// The captain that was to be started did not come up; why.
    AutostartFailed(String),
    /// That somebody looks could not be written, or could again; why not.
    HeartbeatError(Option<String>),
    /// The store could not be read; why.
    StoreError(String),
    /// A plan is made, or refused with the reason.
    Planned {
        /// Which question this answers.
        ticket: u64,
        /// The plan.
        plan: Result<Box<Plan>, String>,
    },
    /// What was asked stands in the store under this key, or could not be written.
    Submitted(Result<String, String>),
    /// What was asked is taken back; false: a captain had it already.
    Withdrawn(Result<bool, String>),
    /// The newest output of a step.
    StepOutput(RunId, StepId, Vec<OutputLine>),
    /// The mouse's wheel was turned by so many rows.
    Wheel(isize),
    /// The terminal is back from k9s or a shell; why it did not come to that.
    ToolExited(Result<(), String>),
    /// What was copied lies in this file, too, or in none; why.
    Copied(Result<PathBuf, String>),
    /// The person's theme and keys were read.
    Config(Box<UserConfig>),
    /// The lines that offer these servers, or why there are none.
    Composed(BTreeSet<ServerName>, Result<Box<EnableFile>, String>),
    /// They were written, or not, and why.
    Written(Result<Box<EnableFile>, String>),
    /// The terminal shows what keys act on from now on; false: a picture of that is held up.
    Shown(bool),
    /// How the link to the terminal is.
    Link {
        /// Slow: one picture a second, no clock, no bars.
        slow: bool,
        /// So many frames were left out because another was on its way.
        dropped: u64,
    },
}
