//! Messages that drive the dashboard.

use std::{collections::BTreeMap, sync::Arc};

use crossterm::event::KeyEvent;
use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, RunId,
    cluster::pool_usage::PoolUsage,
    inventory::{add::Addition, enable::EnableFile},
    usage::{UsageHistory, UsageScope},
};
use pooldeck_planner::{ops::Plan, plan::StepId};
use pooldeck_state::store::record::OutputLine;
use pooldeck_status::{FleetStatus, usage_totals::UsageTotals, what_if::WhatIf};

/// User input, new data, or the result of an [`Effect`](crate::Effect).
#[derive(Debug, Clone)]
pub enum Msg {
    /// The current time. Sent before other messages and once a second.
    Time(Timestamp),
    Key(KeyEvent),
    Paste(String),
    /// Mouse wheel movement in rows; negative is up.
    Wheel(isize),
    /// A press of the left mouse button.
    Click(ratatui::layout::Position),
    Status(Arc<FleetStatus>),
    /// The subscribed usage histories.
    History(BTreeMap<UsageScope, UsageHistory>),
    /// The subscribed usage of a pool's workloads.
    PoolUsage(Box<PoolUsage>),
    UsageTotals(UsageTotals),
    /// The output of the subscribed steps.
    Output(BTreeMap<(RunId, StepId), Vec<OutputLine>>),
    /// Reading the store failed. Cleared by the next status.
    ReadError(Diagnostic),
    /// Writing to the store failed, or recovered if `None`.
    WriteError(Option<Diagnostic>),
    CaptainStarting,
    CaptainStartFailed(Diagnostic),
    /// The result of `Effect::Plan` with this ticket.
    Planned(u64, Result<Arc<Plan>, Diagnostic>),
    /// The result of `Effect::WhatIf` with this ticket.
    Predicted(u64, Result<Arc<WhatIf>, Diagnostic>),
    /// The result of `Effect::PreviewEnable` with this ticket.
    EnablePreviewed(u64, Result<Box<EnableFile>, Diagnostic>),
    ServersAdded(Result<Box<Addition>, Diagnostic>),
    /// The result of `Effect::ReadLog` with this ticket.
    LogRead(
        u64,
        Result<pooldeck_model::cluster::logs::LogTail, Diagnostic>,
    ),
    /// The store key of the queued command.
    Submitted(Result<String, Diagnostic>),
    /// `Ok(false)` if the captain had already processed the command.
    Withdrawn(Result<bool, Diagnostic>),
    /// The result of `Effect::Enable` or `Effect::SaveLogs`, with a message for the operator.
    Finished(Result<String, Diagnostic>),
    /// A kubeconfig was written. The text describes it and has no secret.
    Issued(String),
    /// The file and the public key from `Effect::CreateBackupKey`.
    BackupKeyCreated(Result<(std::path::PathBuf, pooldeck_model::Recipient), Diagnostic>),
    /// Text to show above the key hints.
    Notice(Result<String, Diagnostic>),
    /// Whether the terminal has received the latest frame.
    DisplayCurrent(bool),
    /// Whether background updates are throttled.
    SlowLink(bool),
}
