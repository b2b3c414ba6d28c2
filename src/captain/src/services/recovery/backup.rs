//! Uploads each pool's state to two of its own members whenever that state changes.
//!
//! Uploads run in the background. Failures are reported and retried, and delay no other pool.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::{OutputTail, Transport, UnitName, UnitState, upload::run_upload};
use pooldeck_model::{
    PoolName, Role, RunId, Script, ScriptVerb, Server, ServerName,
    script::{exit, script_output},
};
use pooldeck_planner::{plan::script::RunEnv, steps::RunsOn};
use pooldeck_state::store::{Revision, heartbeat::StateBackupStatus, snapshot::Snapshot};
use secrecy::SecretString;

use super::{
    Configuration, RecoveryKey, SavedConfiguration,
    pool_state::{BackupFile, PoolState},
};

/// Number of members that hold each pool's backup. One may be lost together with the captain's host.
const REPLICAS: usize = 2;
/// How often to look for retries and unreachable holders while the store does not change.
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// Both ends hold the whole backup in memory, as base64. A member takes about 200 bytes.
pub(super) const MAX_BACKUP_BYTES: usize = 4 << 20;

/// Schedules state backups and tracks their results.
#[derive(Debug, Default)]
pub struct StateBackup {
    attempts: BTreeMap<PoolName, Attempt>,
    latest: Option<StateBackupStatus>,
    checked: Option<(Revision, Timestamp)>,
    /// Error from the latest attempt to read the recovery key file, or `None` if it succeeded.
    key_error: Option<String>,
}

/// The latest backup of one pool.
#[derive(Debug)]
struct Attempt {
    at: Timestamp,
    revision: Revision,
    state: PoolState,
    configuration: Option<Arc<Configuration>>,
    key_fingerprint: Option<String>,
    /// Servers whose upload has not ended.
    pending: BTreeSet<ServerName>,
    stored: BTreeSet<ServerName>,
    failed: bool,
    error: Option<String>,
}

/// One backup file on its way to one server.
pub struct Upload {
    pub pool: PoolName,
    pub server: Server,
    unit: UnitName,
    script: Script,
}

impl StateBackup {
    /// Returns why a pool's latest backup failed, if one did.
    pub fn last_error(&self) -> Option<String> {
        let upload_error = || self.attempts.values().find_map(|it| it.error.clone());
        self.key_error.clone().or_else(upload_error)
    }

    /// Returns this controller's latest upload, with the holders of every pool's backup.
    pub const fn latest(&self) -> Option<&StateBackupStatus> {
        self.latest.as_ref()
    }

    /// Records the result of an upload from [`Self::take_due`].
    pub fn finish(
        &mut self,
        snapshot: &Snapshot,
        pool: &PoolName,
        server: ServerName,
        result: Result<(), String>,
        now: Timestamp,
    ) {
        let Some(attempt) = self.attempts.get_mut(pool) else {
            return;
        };
        attempt.pending.remove(&server);
        self.checked = None;
        if let Err(reason) = result {
            attempt.failed = true;
            // Releasing a server makes an upload to it fail.
            if is_staying(snapshot, &server) {
                attempt.error = Some(format!("{server}: {reason}"));
            }
            return;
        }
        attempt.stored.insert(server);
        let revision = attempt.revision;
        let holders = self.attempts.values().flat_map(|it| &it.stored);
        self.latest = Some(StateBackupStatus {
            at: now,
            revision,
            servers: holders.cloned().collect(),
        });
    }

    /// Returns the uploads to start now. The result of each must be passed to [`Self::finish`].
    ///
    /// `key_file` is the path of the recovery key, which encrypts the fleet's settings in each backup.
    /// If it is unreadable or was replaced, this returns no uploads and [`Self::last_error`] reports the cause.
    /// `identity` builds the upload script's environment variables, such as the fleet ID and epoch.
    pub fn take_due(
        &mut self,
        snapshot: &Snapshot,
        key_file: Option<&Path>,
        identity: impl Fn(RunId, Option<PoolName>) -> RunEnv,
        now: Timestamp,
    ) -> Vec<Upload> {
        let is_within = |at, limit| now.duration_since(at).abs() < limit;
        let revision = snapshot.revision;
        let checked = self.checked.filter(|(it, _)| *it == revision);
        if checked.is_some_and(|(_, at)| is_within(at, CHECK_INTERVAL)) {
            return Vec::new();
        }
        self.checked = Some((revision, now));
        self.attempts
            .retain(|name, it| snapshot.fleet.pools.contains_key(name) || !it.pending.is_empty());
        // If the file is replaced, a key that was kept in memory would exist nowhere else.
        let key = key_file.map(RecoveryKey::read_pinned).transpose();
        self.key_error = key.as_ref().err().map(|error| {
            let hint = error.hint.as_deref().unwrap_or_default();
            format!("{}; {hint}", error.summary())
        });
        let Ok(key) = key.as_ref().map(Option::as_ref) else {
            return Vec::new();
        };
        let key_fingerprint = key.map(RecoveryKey::fingerprint);
        let configuration = key.map(|_| Arc::new(Configuration::of(snapshot)));
        let mut uploads = Vec::new();
        for state in PoolState::all(snapshot) {
            let last = self.attempts.get_mut(&state.name);
            let servers = holders(snapshot, &state, last.as_deref(), now);
            if servers.is_empty() {
                if let Some(last) = last {
                    last.error = None;
                }
                continue;
            }
            let is_due = last.is_none_or(|last| {
                let is_stored = servers.iter().all(|it| last.stored.contains(&it.name));
                last.pending.is_empty()
                    && !(last.failed && is_within(last.at, RETRY_INTERVAL))
                    && (last.state != state
                        || last.configuration != configuration
                        || last.key_fingerprint != key_fingerprint
                        || !is_stored)
            });
            if !is_due {
                continue;
            }
            let encrypted = configuration.as_deref().zip(key).map(|(it, key)| {
                let saved = SavedConfiguration {
                    revision,
                    at: now,
                    configuration: it.clone(),
                    pools: Some(PoolState::all(snapshot).collect()),
                };
                saved.encrypt(snapshot, key).map_err(|it| it.to_string())
            });
            let text = (encrypted.transpose())
                .and_then(|it| encode(&BackupFile::new(snapshot, state.clone(), it)));
            let mut attempt = Attempt {
                at: now,
                revision,
                state,
                configuration: configuration.clone(),
                key_fingerprint: key_fingerprint.clone(),
                pending: BTreeSet::new(),
                stored: BTreeSet::new(),
                failed: text.is_err(),
                error: text.as_ref().err().cloned(),
            };
            if let Ok(text) = text {
                for server in servers {
                    let mut script = backup_script(snapshot, &identity, server);
                    script.secret = Some(SecretString::from(text.clone()));
                    attempt.pending.insert(server.name.clone());
                    uploads.push(Upload {
                        pool: attempt.state.name.clone(),
                        server: server.clone(),
                        unit: UnitName(format!("pooldeck-{}-copy-{revision}", snapshot.fleet.id)),
                        script,
                    });
                }
            }
            self.attempts.insert(attempt.state.name.clone(), attempt);
        }
        if let Some((key, file)) = key.zip(key_file).filter(|_| !uploads.is_empty())
            && let Err(error) = key.pin(file)
        {
            tracing::warn!(%error, "failed to record the recovery key's fingerprint");
        }
        uploads
    }
}

/// Returns the file in base64.
fn encode(file: &BackupFile) -> Result<String, String> {
    let bytes = serde_json::to_vec(file).map_err(|error| error.to_string())?;
    if bytes.len() > MAX_BACKUP_BYTES {
        let (pool, megabytes) = (&file.state.name, bytes.len() >> 20);
        return Err(format!(
            "the state of pool {pool} is too large to back up ({megabytes} MiB)"
        ));
    }
    Ok(STANDARD.encode(bytes))
}

/// Returns whether the server is a pool member that no open run removes.
fn is_staying(snapshot: &Snapshot, server: &ServerName) -> bool {
    let run = snapshot.fleet.busy.get(server);
    match run.and_then(|id| snapshot.runs.get(id)) {
        Some(run) => !run.plan().policy.leaving.contains(server),
        None => snapshot.fleet.pool_of(server).is_some(),
    }
}

/// Picks reachable members of the pool: a control plane and a worker if possible, so that a backup
/// outlasts the loss of every control plane. Prefers the current holders, to leave few old copies.
fn holders<'a>(
    snapshot: &'a Snapshot,
    state: &PoolState,
    last: Option<&Attempt>,
    now: Timestamp,
) -> Vec<&'a Server> {
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let is_usable = |name: &ServerName| {
        let status = observed.servers.get(name);
        let claim = status.and_then(|it| it.facts.as_ref()?.claim.as_ref());
        claim.is_some_and(|it| it.belongs_to(&fleet.id) && it.pool == state.name.as_str())
            && snapshot.allows_background_work(name, now)
    };
    let mut ranked = Vec::new();
    for role in [Role::ControlPlane, Role::Worker] {
        let members = state.pool.members.iter();
        let mut members: Vec<_> = members
            .filter(|(name, member)| member.role == role && is_usable(name))
            .map(|(name, _)| {
                let is_leaving = state.pool.changing.contains(name) && !is_staying(snapshot, name);
                let is_new = last.is_none_or(|it| !it.stored.contains(name));
                // Recovery learns the addresses of VMs from a backup, so it must find one elsewhere.
                (is_leaving, snapshot.vms.contains_key(name), is_new, name)
            })
            .collect();
        members.sort_unstable();
        let members = members.into_iter().enumerate();
        ranked.extend(members.map(|(nth, (is_leaving, .., name))| (is_leaving, nth, role, name)));
    }
    ranked.sort_unstable();
    let servers = ranked.into_iter();
    let servers = servers.filter_map(|(.., name)| fleet.servers.get(name));
    servers.take(REPLICAS).collect()
}

fn backup_script(
    snapshot: &Snapshot,
    identity: impl Fn(RunId, Option<PoolName>) -> RunEnv,
    server: &Server,
) -> Script {
    let last = snapshot.runs.keys().last().copied().unwrap_or(RunId(0));
    let pool = snapshot.fleet.pool_of(&server.name);
    let pool = pool.map(|pool| pool.name.clone());
    let env = identity(last, pool);
    // No step reads the backup, so run it like a kubectl step, without the host lock.
    let script = env
        .script(
            "upload-state",
            ScriptVerb::Apply,
            &server.name,
            RunsOn::ControlPlane,
        )
        .with("POOLDECK_STEP", &"copy")
        .with("POOLDECK_REVISION", &snapshot.revision);
    snapshot.fleet.bind_to_machine(script, &server.name)
}

impl Upload {
    pub async fn run(&self, transport: &dyn Transport) -> Result<(), String> {
        let mut output = OutputTail::default();
        let mut on_line = |line| output.push(line);
        match run_upload(
            transport,
            &self.server,
            &self.unit,
            &self.script,
            &mut on_line,
        )
        .await
        {
            Ok(UnitState::Finished { code: exit::OK, .. }) => Ok(()),
            Ok(_) => Err(script_output::diagnose(&output.text()).summary()),
            Err(error) => Err(error.summary()),
        }
    }
}
