//! The command queue from clients to the controller.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Commit, Store, StoreError, metadata::MetadataUpdate, record::key, snapshot};
use crate::{
    model::{
        BackupLocation, Diagnostic, FleetSettingsUpdate, PoolName, RunId, ServerName, StoredBackup,
        logs::LogRequest, power::PowerAction, vm::VmCommand,
    },
    ops::Restore,
    plan::Plan,
    run::AnswerRequest,
};

/// A queued command and, once processed, its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The operator, such as `ops1@jump1`.
    pub by: String,
    /// Submission time. The command expires after [`COMMAND_TTL`].
    pub at: Timestamp,
    pub kind: CommandKind,
    /// `None` while the command is pending.
    pub result: Option<CommandResult>,
}

impl Command {
    /// Queues the command and returns its unique key. Keys sort in submission order.
    pub fn submit(&self, store: &dyn Store) -> Result<String, StoreError> {
        let key = key::command(&super::record::unique_name(self.at));
        let text = super::json(self)?;
        store.commit(&Commit {
            reads: BTreeMap::from([(key.clone(), 0)]),
            writes: BTreeMap::from([(key.clone(), Some(text))]),
            epoch: None,
        })?;
        Ok(key)
    }

    /// Removes a pending command. Returns `false` if the controller has already acted on it.
    pub fn withdraw(store: &dyn Store, key: &str) -> Result<bool, StoreError> {
        let Some(stored) = store.get(key)? else {
            return Ok(true);
        };
        if snapshot::decode::<Self>(key, &stored.value)?
            .result
            .is_some()
        {
            return Ok(false);
        }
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

/// How long a command waits for a controller before it expires.
pub const COMMAND_TTL: SignedDuration = SignedDuration::from_secs(60);

/// How long the controller may probe incoming servers before it accepts a plan. Covers two
/// 15-second probes, since one may already be running.
pub const CONFIRM_PROBE_TIMEOUT: SignedDuration = SignedDuration::from_secs(35);

/// How long a client waits for a result: the command's lifetime, the probes and a margin.
pub const COMMAND_RESULT_TIMEOUT: SignedDuration =
    SignedDuration::from_secs(COMMAND_TTL.as_secs() + CONFIRM_PROBE_TIMEOUT.as_secs() + 5);

/// What a client can ask the controller to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandKind {
    /// Start a run for a previewed plan.
    Confirm {
        /// The previewed plan. The controller plans again and compares; it never executes this
        /// copy.
        plan: Box<Plan>,
        /// The name the operator typed, if the plan requires typed confirmation.
        typed: Option<String>,
    },
    /// Start no further steps in this run.
    Pause(RunId),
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
    /// Allow one more attempt with the rejected sudo password of these servers. This is not part of
    /// `Check`, which planning also submits.
    RetrySudo(Vec<ServerName>),
    /// Reconnect to a server whose host key was just accepted.
    Trust(ServerName),
    /// Forget the machine ID recorded for a server that was replaced.
    Forget(ServerName),
    /// Read or change a server's power through its BMC.
    Power {
        server: ServerName,
        action: PowerAction,
        /// The server name as typed; required to cut the power of a server that may be running.
        typed: Option<String>,
    },
    /// List, create or delete Proxmox VMs.
    Vm(VmCommand),
    /// Set whether removing servers from a pool requires typed confirmation.
    Protect {
        pool: PoolName,
        on: bool,
        /// The pool name as typed; required to turn protection off.
        typed: Option<String>,
    },
    /// Record a change that needs no run.
    UpdateMetadata(MetadataUpdate),
    /// Read from a backup destination. Changes nothing.
    ReadBackups(BackupQuery),
    /// Read a pool's logs. Changes nothing. Answered with [`CommandResult::Logs`].
    CollectLogs(LogRequest),
}

impl CommandKind {
    /// Returns how long a client waits for the result.
    pub fn timeout(&self) -> SignedDuration {
        match self {
            Self::Confirm { plan, .. } if plan.downloads().next().is_some() => {
                SignedDuration::from_mins(10)
            }
            // An archive can have several gigabytes.
            Self::ReadBackups(_) => SignedDuration::from_mins(45),
            Self::CollectLogs(_) => SignedDuration::from_mins(6),
            _ => COMMAND_RESULT_TIMEOUT,
        }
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

/// The controller's response to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandResult {
    /// The command started this run.
    Run(RunId),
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
        let mut command = Command {
            by: "ops1@jump1".to_owned(),
            at: Timestamp::UNIX_EPOCH,
            kind: CommandKind::Pause(RunId(1)),
            result: None,
        };
        let pending = command.submit(&store).unwrap();
        assert!(Command::withdraw(&store, &pending).unwrap());
        assert_eq!(store.get(&pending).unwrap(), None);
        command.result = Some(CommandResult::Run(RunId(1)));
        let completed = command.submit(&store).unwrap();
        assert!(!Command::withdraw(&store, &completed).unwrap());
        assert!(store.get(&completed).unwrap().is_some());
    }
}
