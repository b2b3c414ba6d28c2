//! The command queue from clients to the captain.
//!
//! A client stores a [`Command`] under a new key, and waits for the captain to add the result to the
//! same record. Until the captain acts on it, the client can withdraw it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Actor, BackupLocation, Diagnostic, FleetSettingsUpdate, PoolName, PoolUpdate,
    RejectedRestoreTest, RunId, ServerName, StoredBackup,
    addon::{AddonDefinition, AddonName, Assignment},
    auth::{access::AccessChange, token::Token},
    cluster::logs::LogRequest,
    cluster::replacement::CheckPurpose,
    host::{power::PowerAction, vm::VmCommand},
    name::TokenName,
};
use pooldeck_planner::{
    ops::{Plan, Restore, shutdown::ShutdownOptions, start::StartOptions},
    plan::format,
};
use serde::{Deserialize, Serialize};

use super::{Commit, Store, StoreError, metadata::MetadataUpdate, record::key, snapshot};
use crate::run::AnswerRequest;

/// How many servers the description of a command names.
const MAX_LISTED_SERVERS: usize = 8;

/// A queued command and, once processed, its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub by: Actor,
    /// Submission time. See [`CommandKind::lifetime`].
    pub at: Timestamp,
    pub kind: CommandKind,
    /// See [`Submission::typed`].
    pub typed: Option<String>,
    /// `None` while the command is pending.
    pub result: Option<CommandResult>,
}

/// A command as a client sends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub kind: CommandKind,
    /// The name that the operator typed to confirm a destructive change.
    pub typed: Option<String>,
}

/// Confirms a plan that the HTTP API has made, without sending it back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanConfirmation {
    /// See [`Self::digest_of`].
    pub digest: String,
    pub typed: Option<String>,
}

impl PlanConfirmation {
    /// Returns the SHA-256 of a plan's JSON and its length. Unlike the plan's ID, it covers the warnings.
    pub fn digest_of(plan: &Plan) -> Result<(String, usize), StoreError> {
        let text = super::json(plan)?;
        Ok((pooldeck_model::text::checksum::sha256(&text), text.len()))
    }
}

impl From<CommandKind> for Submission {
    fn from(kind: CommandKind) -> Self {
        kind.typed(None)
    }
}

impl Command {
    /// Returns the failure if this is a restore test of `pool` that could not read its backup.
    pub fn rejected_restore_test(&self, pool: &PoolName) -> Option<RejectedRestoreTest> {
        match (&self.kind, &self.result) {
            (
                CommandKind::ReadBackups(BackupQuery::Inspect(request)),
                Some(CommandResult::Rejected(error)),
            ) if request.verify_only && request.pool == *pool => {
                let mut error = error.clone();
                error.truncate();
                Some(RejectedRestoreTest { at: self.at, error })
            }
            _ => None,
        }
    }

    /// Returns a pending command.
    pub fn new(by: Actor, at: Timestamp, submission: impl Into<Submission>) -> Self {
        let Submission { kind, typed } = submission.into();
        Self {
            by,
            at,
            kind,
            typed,
            result: None,
        }
    }

    /// Queues the command and returns its unique key. Keys sort in submission order.
    pub fn submit(&self, store: &dyn Store) -> Result<String, StoreError> {
        let key = key::command(&super::record::unique_name(self.at));
        let text = super::json(self)?;
        let commit = Commit {
            reads: BTreeMap::from([(key.clone(), 0)]),
            writes: BTreeMap::from([(key.clone(), Some(text))]),
            epoch: None,
        };

        commit.check_decodable(store)?;
        store.commit(&commit)?;
        Ok(key)
    }

    /// Removes a pending command. Returns `false` if the captain has already acted on it.
    pub fn withdraw(store: &dyn Store, key: &str) -> Result<bool, StoreError> {
        let Some(stored) = store.get(key)? else {
            return Ok(true);
        };
        let command: Self = snapshot::decode(key, &stored.value)?;
        if command.result.is_some() {
            return Ok(false);
        }

        // The captain may be handling the command right now. The deletion conflicts if it has
        // stored a result or marked the command as started.
        let delete = Commit {
            reads: BTreeMap::from([(key.to_owned(), stored.revision), (key::started(key), 0)]),
            writes: BTreeMap::from([(key.to_owned(), None)]),
            epoch: None,
        };
        match store.commit(&delete) {
            Ok(()) => Ok(true),
            Err(StoreError::Conflict(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// How long a command waits for a captain before it expires.
pub const COMMAND_TTL: SignedDuration = SignedDuration::from_secs(60);

/// How long the captain may probe incoming servers before it accepts a plan. Covers two
/// 15-second probes, since one may already be running.
pub const CONFIRM_PROBE_TIMEOUT: SignedDuration = SignedDuration::from_secs(35);

/// How long a client waits for a result: the command's lifetime, the probes and a margin.
pub const COMMAND_RESULT_TIMEOUT: SignedDuration =
    SignedDuration::from_secs(COMMAND_TTL.as_secs() + CONFIRM_PROBE_TIMEOUT.as_secs() + 5);

/// A command and its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandKind {
    /// Start a run for a previewed plan. The captain plans again and compares; it never executes
    /// this copy.
    Confirm(Box<Plan>),
    /// Start no further steps in this run.
    Pause(RunId),
    /// Pause this run once its current servers are back in service.
    PauseAfterServer(RunId),
    /// Continue a paused run.
    Resume(RunId),
    /// Roll back each server, or finish it if it is past the point of no return.
    Cancel(RunId),
    /// Undo the run's changes.
    Rollback(RunId),
    /// Decide how to proceed with a server that is awaiting the operator.
    Decide(AnswerRequest),
    /// Change fleet-wide settings.
    SetFleet(FleetSettingsUpdate),
    /// Probe these servers now, or all servers if empty.
    Check(Vec<ServerName>),
    /// Observe again what a preview or a what-if depends on. Changes nothing.
    Refresh(StaleFacts),
    /// Probe these servers, or all servers if empty. Then verify that each spare among them can get
    /// its packages and images.
    CheckSources(Vec<ServerName>),
    /// Like `CheckSources`, but first allow one more attempt with a rejected sudo password.
    RetrySudo(Vec<ServerName>),
    /// Reconnect to a server whose host key was just accepted.
    Trust(ServerName),
    /// Forget the machine ID recorded for a server that was replaced.
    Forget(ServerName),
    /// Let any pool use a server that has leftover data or is restricted to a token's scope.
    Release(ServerName),
    /// Read or change a server's power through its BMC.
    Power {
        server: ServerName,
        action: PowerAction,
    },
    /// Start one run for each pool, and one for the spares, that shuts them down.
    ShutdownFleet(ShutdownOptions),
    /// Start one run for each pool, and one for the spares, that powers them on.
    StartFleet(StartOptions),
    /// List, create or delete Proxmox VMs.
    Vm(VmCommand),
    /// Record a change that needs no run.
    UpdateMetadata(MetadataUpdate),
    /// Read from a backup destination. Changes nothing.
    ReadBackups(BackupQuery),
    /// Read a pool's logs. Changes nothing. Answered with [`CommandResult::Logs`].
    CollectLogs(LogRequest),
    /// Ask a pool's members for their pending updates and the versions in its repositories. Changes nothing.
    CheckPackages(PoolName),
    SetPool(Box<PoolUpdate>),
    /// Set the emergency stop. With `all`, it also pauses open runs.
    Stop {
        all: bool,
    },
    ClearStop,
    /// Replace the add-ons that new pools get, and their settings.
    SetDefaultAddons(Vec<AddonName>, Vec<Assignment>),
    /// Define a custom add-on, or replace its definition.
    DefineAddon(Box<AddonDefinition>),
    RemoveAddon(AddonName),
    CreateToken(Token),
    RevokeToken(TokenName),
    /// Authorize and record a change to a pool's credentials. The client then makes it over SSH.
    Access(PoolName, AccessChange),
    /// Forget a retired captain or member of the store's etcd.
    ForgetHost {
        host: String,
        /// The current addresses of the store's members, if the store is in etcd.
        members: Option<BTreeSet<IpAddr>>,
    },
}

impl CommandKind {
    /// Attaches the typed confirmation.
    pub const fn typed(self, typed: Option<String>) -> Submission {
        Submission { kind: self, typed }
    }

    /// Returns the directory that the command makes a pool's backup destination.
    pub fn backup_directory(&self) -> Option<&BackupLocation> {
        let Self::SetPool(update) = self else {
            return None;
        };
        let destination = update.backups.backup_to.as_ref()?;
        matches!(destination, BackupLocation::Path(_)).then_some(destination)
    }

    /// Returns whether the client commits the command itself, so that it works without a captain.
    pub fn is_direct(&self) -> bool {
        // Only the captain can check a directory on its host.
        if self.backup_directory().is_some() {
            return false;
        }

        matches!(
            self,
            Self::SetPool(_)
                | Self::Stop { .. }
                | Self::ClearStop
                | Self::SetDefaultAddons(..)
                | Self::DefineAddon(_)
                | Self::RemoveAddon(_)
                | Self::CreateToken(_)
                | Self::RevokeToken(_)
                | Self::Access(..)
                | Self::ForgetHost { .. }
        )
    }

    /// Returns whether the result is a request that the client plans next.
    pub const fn leads_to_plan(&self) -> bool {
        matches!(self, Self::ReadBackups(BackupQuery::Inspect(_)))
    }

    /// Returns how long after its submission a captain may start the command. A new captain repeats
    /// a long read for as long as its client waits.
    pub fn lifetime(&self) -> SignedDuration {
        match self {
            Self::ReadBackups(_) | Self::CollectLogs(_) | Self::CheckPackages(_) => self.timeout(),
            _ => COMMAND_TTL,
        }
    }

    /// Describes the command in the imperative. Returns `None` for reads, which are not audited.
    pub fn describe(&self) -> Option<String> {
        Some(match self {
            Self::Check(_)
            | Self::Refresh(_)
            | Self::CheckSources(_)
            | Self::CheckPackages(_)
            | Self::ReadBackups(_)
            | Self::Vm(VmCommand::Refresh)
            | Self::Power {
                action: PowerAction::Status,
                ..
            } => return None,
            Self::Power { server, action } => format!("power {action} {server}"),
            Self::ShutdownFleet(_) => "shut down the fleet".to_owned(),
            Self::StartFleet(_) => "start the fleet".to_owned(),
            Self::Vm(VmCommand::Create(request)) => match &request.name {
                Some(name) => format!("create VM {name}"),
                None => "create a VM".to_owned(),
            },
            Self::Vm(VmCommand::Reconnect(name)) => format!("read the host key of VM {name}"),
            Self::Vm(VmCommand::Delete { name, forget }) => {
                format!("{} VM {name}", if *forget { "forget" } else { "delete" })
            }
            Self::Confirm(plan) => plan.summary.title.clone(),
            Self::ForgetHost { host, .. } => format!("store forget {host}"),
            Self::Pause(run) | Self::PauseAfterServer(run) => format!("pause run {run}"),
            Self::Resume(run) => format!("resume run {run}"),
            Self::Cancel(run) => format!("cancel run {run}"),
            Self::Rollback(run) => format!("roll back run {run}"),
            Self::Decide(answer) => format!("resolve run {} for {}", answer.run, answer.server),
            Self::CollectLogs(request) => match &request.pool {
                Some(pool) => format!("collect the logs of {pool}"),
                None => format!(
                    "collect the logs of {}",
                    format::list(&request.servers, MAX_LISTED_SERVERS)
                ),
            },
            Self::SetFleet(update) => format!("set {update}"),
            Self::RetrySudo(names) => {
                format!(
                    "retry the sudo password on {}",
                    format::list(names, MAX_LISTED_SERVERS)
                )
            }
            Self::Trust(server) => format!("trust the host key of {server}"),
            Self::Release(server) => format!("release {server}"),
            Self::Forget(server) => format!("forget the machine ID of {server}"),
            Self::UpdateMetadata(update) => describe_metadata_update(update),
            Self::SetPool(update) if !update.schedules.is_empty() => {
                format!("change the schedules of {}", update.pool)
            }
            Self::SetPool(update) => format!("change the settings of {}", update.pool),
            Self::Stop { .. } => "set the emergency stop".to_owned(),
            Self::ClearStop => "clear the emergency stop".to_owned(),
            Self::SetDefaultAddons(..) => "set the default add-ons".to_owned(),
            Self::DefineAddon(definition) => format!("define add-on {}", definition.name),
            Self::RemoveAddon(name) => format!("remove add-on {name}"),
            Self::CreateToken(token) => format!("create token {}", token.name),
            Self::RevokeToken(name) => format!("revoke token {name}"),
            Self::Access(pool, change) => describe_access_change(pool, change),
        })
    }

    /// Returns how long a client waits for the result.
    pub fn timeout(&self) -> SignedDuration {
        match self {
            Self::Confirm(plan) if plan.downloads().next().is_some() => {
                SignedDuration::from_mins(10)
            }
            // An archive can have several gigabytes.
            Self::ReadBackups(_) => SignedDuration::from_mins(45),
            Self::CollectLogs(_) => SignedDuration::from_mins(6),
            Self::CheckSources(_) | Self::RetrySudo(_) => SignedDuration::from_mins(12),
            Self::CheckPackages(_) => SignedDuration::from_mins(20),
            _ => COMMAND_RESULT_TIMEOUT,
        }
    }
}

fn describe_metadata_update(update: &MetadataUpdate) -> String {
    const TIME_FORMAT: &str = "%-d %b %H:%M UTC";

    match update {
        MetadataUpdate::Acknowledge {
            alert,
            until,
            reason,
            ..
        } => {
            let until = until.strftime(TIME_FORMAT);
            format!("acknowledge {alert} until {until}: {reason}")
        }
        MetadataUpdate::Unacknowledge(alert) => format!("unacknowledge {alert}"),
        MetadataUpdate::Maintain {
            server,
            until,
            reason,
        } => {
            let until = until.strftime(TIME_FORMAT);
            format!("put {server} into maintenance until {until}: {reason}")
        }
        MetadataUpdate::EndMaintenance(server) => format!("end the maintenance of {server}"),
        MetadataUpdate::EndQuarantine(server) => format!("end the quarantine of {server}"),
    }
}

fn describe_access_change(pool: &PoolName, change: &AccessChange) -> String {
    match change {
        AccessChange::Issue { id, request } => {
            let scope = match &request.namespace {
                Some(namespace) => format!(" in {namespace}"),
                None => String::new(),
            };
            format!(
                "grant access to {pool} as {id}: {}{scope} for {:#}",
                request.role, request.ttl
            )
        }
        AccessChange::Revoke(subject) => format!("revoke access to {pool}: {subject}"),
        AccessChange::DownloadAdmin => {
            format!("download the permanent admin certificate of {pool}")
        }
    }
}

/// The observations that are too old for a preview.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleFacts {
    /// The servers to probe.
    pub servers: BTreeSet<ServerName>,
    /// The members for whose workloads the API server is asked whether their pods would be replaced.
    pub workloads_on: BTreeSet<ServerName>,
    /// Those members fail instead of being drained, so no eviction is checked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_failure: bool,
}

impl StaleFacts {
    pub const fn check_purpose(&self) -> CheckPurpose {
        if self.is_failure {
            CheckPurpose::Failure
        } else {
            CheckPurpose::Preview
        }
    }

    pub fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.workloads_on.is_empty()
    }

    pub fn extend(&mut self, other: Self) {
        self.servers.extend(other.servers);
        self.workloads_on.extend(other.workloads_on);
    }

    /// Returns the facts that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        Self {
            servers: &self.servers - &other.servers,
            workloads_on: &self.workloads_on - &other.workloads_on,
            is_failure: self.is_failure,
        }
    }

    /// Keeps only the facts about the servers that `is_kept` accepts.
    pub fn retain(&mut self, is_kept: impl Fn(&ServerName) -> bool) {
        self.servers.retain(&is_kept);
        self.workloads_on.retain(&is_kept);
    }
}

/// A request to read stored backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupQuery {
    /// Answered with [`CommandResult::Backups`].
    List {
        pool: PoolName,
        location: BackupLocation,
    },
    /// Reads and verifies the request's backup. Answered with [`CommandResult::Inspected`].
    Inspect(Box<Restore>),
}

/// The immediate result of sending a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sent {
    /// The command is [direct](CommandKind::is_direct), and already complete.
    Done { message: String },
    /// The captain will store the command's [`CommandResult`] under `key`.
    Queued { key: String },
}

impl Sent {
    /// Returns the message or the key, for a receiver that knows whether the command is direct.
    pub fn into_text(self) -> String {
        match self {
            Self::Done { message } => message,
            Self::Queued { key } => key,
        }
    }
}

/// The captain's response to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandResult {
    /// The command started this run.
    Run(RunId),
    /// The command started these runs. `failures` has the reason for each pool that got none.
    Runs {
        started: Vec<RunId>,
        failures: Vec<Diagnostic>,
    },
    /// The command completed, with a message for the operator.
    Done(String),
    /// Newest first.
    Backups(Vec<StoredBackup>),
    /// The request, completed with the summary of its archive and ready to be planned.
    Inspected(Box<Restore>),
    /// The key for [`log_archive::read`](super::log_archive::read).
    Logs(String),
    Rejected(Diagnostic),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::memory::MemoryStore;

    #[test]
    fn only_pending_commands_can_be_withdrawn() {
        let store = MemoryStore::new().unwrap();
        let kind = CommandKind::Pause(RunId(1));
        let mut command = Command::new("ops1@jump1".into(), Timestamp::UNIX_EPOCH, kind);
        let pending = command.submit(&store).unwrap();
        assert!(Command::withdraw(&store, &pending).unwrap());
        assert_eq!(store.get(&pending).unwrap(), None);
        command.result = Some(CommandResult::Run(RunId(1)));
        let completed = command.submit(&store).unwrap();
        assert!(!Command::withdraw(&store, &completed).unwrap());
        assert!(store.get(&completed).unwrap().is_some());
    }
}
