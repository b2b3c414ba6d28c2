//! I/O that the dashboard asks its runtime to perform.

use std::{collections::BTreeSet, path::PathBuf};

use pooldeck_model::{
    PoolName, RunId, ServerName,
    auth::access::AccessRequest,
    cluster::logs::LogQuery,
    inventory::{NewHost, enable::EnableFile},
    usage::{HistoryRange, UsageScope},
};
use pooldeck_planner::{ops::Request, plan::StepId};
use pooldeck_state::store::command::Submission;
use pooldeck_status::what_if::Failure;

/// An I/O operation. A `u64` is a ticket that the resulting message repeats.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Computes a plan without applying it.
    Plan(u64, Box<Request>),
    /// Predicts the result of a failure.
    WhatIf(u64, Failure),
    /// Sends a command.
    Submit(Submission),
    /// Withdraws the queued command with this key.
    Withdraw(String),
    /// Generates the inventory file that enables these servers, without writing it.
    PreviewEnable(u64, BTreeSet<ServerName>),
    /// Writes the previewed file.
    Enable(BTreeSet<ServerName>, Box<EnableFile>),
    /// Adds hosts to the inventory.
    AddServers(Vec<NewHost>),
    /// Writes the log archive with this store key to the working directory.
    SaveLogs(String),
    /// Reads a server's log. It starts after `delay`.
    ReadLog {
        ticket: u64,
        server: ServerName,
        query: LogQuery,
        delay: std::time::Duration,
    },
    /// Runs the operator's ssh in the foreground.
    Shell(ServerName),
    /// Replaces the subscription.
    Subscribe(Subscription),
    /// Copies text to the terminal's clipboard.
    Copy(String),
    /// Enables or disables mouse capture.
    Mouse(bool),
    /// Runs k9s or a kubectl shell in the foreground.
    LaunchTool(PoolName),
    /// Writes a kubeconfig, or the operator's own if there is no request, to a new file.
    IssueKubeconfig(PoolName, Option<AccessRequest>, PathBuf),
    /// Revokes the grants of this user, or the grant with this ID.
    RevokeAccess(PoolName, String),
    /// Writes a private key for backups to a new file.
    CreateBackupKey(PathBuf),
    /// Writes a support bundle to the working directory.
    SupportBundle {
        masks_names: bool,
    },
    Repaint,
    Suspend,
    Quit,
}

impl Effect {
    /// Returns whether the effect changes something or exposes credentials, which read-only mode
    /// forbids.
    pub const fn is_privileged(&self) -> bool {
        matches!(
            self,
            Self::Submit(_)
                | Self::Withdraw(_)
                | Self::Enable(..)
                | Self::AddServers(_)
                | Self::SaveLogs(_)
                | Self::CreateBackupKey(_)
                | Self::SupportBundle { .. }
                | Self::LaunchTool(_)
                | Self::ReadLog { .. }
                | Self::Shell(_)
                | Self::IssueKubeconfig(..)
                | Self::RevokeAccess(..)
        )
    }
}

/// Data that is too large for the fleet status, and is read only while a screen shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subscription {
    pub history: BTreeSet<UsageScope>,
    pub output: Vec<(RunId, StepId)>,
    pub pool_usage: Option<(PoolName, HistoryRange)>,
    /// The period of the usage totals by team, which ends now.
    pub usage_totals: Option<jiff::SignedDuration>,
}

impl Subscription {
    /// Subscribes to the history of `scopes`, and to that of the requests of each pool among them.
    pub fn history(scopes: impl IntoIterator<Item = UsageScope>) -> Self {
        let mut history = BTreeSet::new();
        for scope in scopes {
            history.extend(scope.requests());
            history.insert(scope);
        }

        Self {
            history,
            ..Self::default()
        }
    }
}
