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

#[derive(Debug, Clone)]
pub enum Msg {
    /// The current time. Sent before other messages and once a second.
    Time(Timestamp),
    Key(KeyEvent),
    Paste(String),
    /// The terminal height changed.
    Rows(u16),
    Status(Arc<FleetStatus>),
    AutostartFailed(String),
    /// Writing the viewer heartbeat failed, or recovered if `None`.
    HeartbeatError(Option<String>),
    /// Reading the store failed.
    StoreError(String),
    Planned {
        /// Identifies the planner request.
        ticket: u64,
        plan: Result<Box<Plan>, String>,
    },
    /// The store key of the queued command, or the write error.
    Submitted(Result<String, String>),
    /// `Ok(false)` if the captain had already processed the command.
    Withdrawn(Result<bool, String>),
    StepOutput(RunId, StepId, Vec<OutputLine>),
    /// Mouse wheel movement in rows.
    Wheel(isize),
    ToolExited(Result<(), String>),
    /// Path of the fallback file that holds the copied text.
    Copied(Result<PathBuf, String>),
    Config(Box<UserConfig>),
    /// Result of generating an inventory fragment.
    Composed(BTreeSet<ServerName>, Result<Box<EnableFile>, String>),
    /// Result of writing an inventory fragment.
    Written(Result<Box<EnableFile>, String>),
    /// Whether the display is up to date.
    Shown(bool),
    /// Terminal link quality.
    Link {
        /// Limits output to one frame per second, without the clock or bars.
        slow: bool,
        /// Frames skipped because an earlier one was still being sent.
        dropped: u64,
    },
}
