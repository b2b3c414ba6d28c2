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
    saved_pool::{BackupFile, SavedPool},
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
    /// The store revision and time of the last search for due uploads. `None` forces another.
    checked: Option<(Revision, Timestamp)>,
    /// Error from the latest attempt to read the recovery key file, or `None` if it succeeded.
    key_error: Option<String>,
}

/// The latest backup of one pool.
#[derive(Debug)]
struct Attempt {
    at: Timestamp,
    revision: Revision,
    state: SavedPool,
    configuration: Option<Arc<Configuration>>,
    key_fingerprint: Option<String>,
    /// Servers whose upload has not ended.
    pending: BTreeSet<ServerName>,
    /// Servers whose upload has succeeded.
    stored: BTreeSet<ServerName>,
    /// Whether anything failed, which delays the next attempt.
    failed: bool,
    /// The failure to report. An expected one sets only `failed`.
    error: Option<String>,
}

impl Attempt {
    /// Returns whether the next attempt must wait for this one's uploads, or for [`RETRY_INTERVAL`].
    fn delays_next(&self, now: Timestamp) -> bool {
        !self.pending.is_empty()
            || (self.failed && now.duration_since(self.at).abs() < RETRY_INTERVAL)
    }

    /// Returns whether this attempt has already stored the contents of `next` on all `holders`.
    fn covers(&self, next: &Self, holders: &[&Server]) -> bool {
        self.state == next.state
            && self.configuration == next.configuration
            && self.key_fingerprint == next.key_fingerprint
            && holders
                .iter()
                .all(|server| self.stored.contains(&server.name))
    }

    /// Returns an upload for each of `holders` and marks it as pending. If the file cannot be built,
    /// records the error and returns none.
    fn start(
        &mut self,
        snapshot: &Snapshot,
        key: Option<&RecoveryKey>,
        holders: &[&Server],
        identity: impl Fn(RunId, Option<PoolName>) -> RunEnv,
    ) -> Vec<Upload> {
        let text = match self.file(snapshot, key).and_then(|file| encode(&file)) {
            Ok(text) => text,
            Err(error) => {
                self.failed = true;
                self.error = Some(error);
                return Vec::new();
            }
        };

        let revision = self.revision;
        let mut uploads = Vec::new();
        for &server in holders {
            let mut script = backup_script(snapshot, &identity, server);
            script.secret = Some(SecretString::from(text.clone()));
            self.pending.insert(server.name.clone());
            uploads.push(Upload {
                pool: self.state.name.clone(),
                server: server.clone(),
                unit: UnitName(format!("pooldeck-{}-copy-{revision}", snapshot.fleet.id)),
                script,
            });
        }
        uploads
    }

    /// Builds the backup file. Without a key, it has no encrypted configuration.
    fn file(&self, snapshot: &Snapshot, key: Option<&RecoveryKey>) -> Result<BackupFile, String> {
        let mut encrypted = None;
        if let Some(key) = key
            && let Some(configuration) = self.configuration.as_deref()
        {
            let saved = SavedConfiguration {
                revision: self.revision,
                at: self.at,
                configuration: configuration.clone(),
                pools: Some(SavedPool::all(snapshot).collect()),
            };
            let text = saved
                .encrypt(snapshot, key)
                .map_err(|error| error.to_string())?;
            encrypted = Some(text);
        }

        Ok(BackupFile::new(snapshot, self.state.clone(), encrypted))
    }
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
        if let Some(error) = &self.key_error {
            return Some(error.clone());
        }
        self.attempts
            .values()
            .find_map(|attempt| attempt.error.clone())
    }

    /// Returns this captain's latest upload, with the holders of every pool's backup.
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
        let holders = self.attempts.values().flat_map(|attempt| &attempt.stored);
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
        let revision = snapshot.revision;
        if let Some((checked_revision, at)) = self.checked
            && checked_revision == revision
            && now.duration_since(at).abs() < CHECK_INTERVAL
        {
            return Vec::new();
        }
        self.checked = Some((revision, now));

        // Forget a destroyed pool once its uploads have ended.
        self.attempts.retain(|name, attempt| {
            snapshot.fleet.pools.contains_key(name) || !attempt.pending.is_empty()
        });

        // Read the key every time. If the file is replaced, a key that was kept in memory would
        // exist nowhere else.
        let key = match key_file.map(RecoveryKey::read_pinned).transpose() {
            Ok(key) => key,
            Err(error) => {
                let hint = error.hint.as_deref().unwrap_or_default();
                self.key_error = Some(format!("{}; {hint}", error.summary()));
                return Vec::new();
            }
        };
        self.key_error = None;
        let key_fingerprint = key.as_ref().map(RecoveryKey::fingerprint);
        // The configuration may only be uploaded in encrypted form.
        let configuration = key.is_some().then(|| Arc::new(Configuration::of(snapshot)));

        let mut uploads = Vec::new();
        for state in SavedPool::all(snapshot) {
            let last = self.attempts.get_mut(&state.name);
            let servers = holders(snapshot, &state, last.as_deref(), now);
            if servers.is_empty() {
                // Without a usable member, no retry could clear the error.
                if let Some(last) = last {
                    last.error = None;
                }
                continue;
            }

            let mut attempt = Attempt {
                at: now,
                revision,
                state,
                configuration: configuration.clone(),
                key_fingerprint: key_fingerprint.clone(),
                pending: BTreeSet::new(),
                stored: BTreeSet::new(),
                failed: false,
                error: None,
            };
            if let Some(last) = last
                && (last.delays_next(now) || last.covers(&attempt, &servers))
            {
                continue;
            }

            uploads.extend(attempt.start(snapshot, key.as_ref(), &servers, &identity));
            self.attempts.insert(attempt.state.name.clone(), attempt);
        }

        // Backups now depend on this key, so a replaced key file must be detected from here on.
        if !uploads.is_empty()
            && let Some(key) = &key
            && let Some(file) = key_file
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
        let pool = &file.state.name;
        let megabytes = bytes.len() >> 20;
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

/// A member that could hold a backup. The best one sorts first, so the order of the fields matters.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    is_leaving: bool,
    /// Recovery learns the addresses of VMs from a backup, so it must find one elsewhere.
    is_vm: bool,
    /// It does not hold the previous backup.
    is_new: bool,
    name: &'a ServerName,
}

/// Picks reachable members of the pool: a control plane and a worker if possible, so that a backup
/// outlasts the loss of every control plane. Prefers the current holders, to leave few old copies.
fn holders<'a>(
    snapshot: &'a Snapshot,
    state: &SavedPool,
    last: Option<&Attempt>,
    now: Timestamp,
) -> Vec<&'a Server> {
    let mut ranked = Vec::new();
    for role in [Role::ControlPlane, Role::Worker] {
        let mut candidates = Vec::new();
        for (name, member) in &state.pool.members {
            if member.role == role && can_hold_backup(snapshot, &state.name, name, now) {
                candidates.push(Candidate {
                    is_leaving: state.pool.changing.contains(name) && !is_staying(snapshot, name),
                    is_vm: snapshot.vms.contains_key(name),
                    is_new: last.is_none_or(|attempt| !attempt.stored.contains(name)),
                    name,
                });
            }
        }
        candidates.sort_unstable();

        // Sorting by the rank within the role alternates between the roles. A member that is
        // leaving still comes after all others.
        for (rank, candidate) in candidates.into_iter().enumerate() {
            ranked.push((candidate.is_leaving, rank, role, candidate.name));
        }
    }

    ranked.sort_unstable();
    ranked
        .into_iter()
        .filter_map(|(.., name)| snapshot.fleet.servers.get(name))
        .take(REPLICAS)
        .collect()
}

/// Returns whether the server has a claim for `pool` and is available for background work.
fn can_hold_backup(
    snapshot: &Snapshot,
    pool: &PoolName,
    name: &ServerName,
    now: Timestamp,
) -> bool {
    let status = snapshot.observed.servers.get(name);
    let claim = status.and_then(|status| status.facts.as_ref()?.claim.as_ref());
    claim.is_some_and(|claim| claim.belongs_to(&snapshot.fleet.id) && claim.pool == pool.as_str())
        && snapshot.allows_background_work(name, now)
}

/// Builds the script that stores a backup on `server`. The caller adds the file as its secret.
fn backup_script(
    snapshot: &Snapshot,
    identity: impl Fn(RunId, Option<PoolName>) -> RunEnv,
    server: &Server,
) -> Script {
    let last_run = snapshot.runs.keys().last().copied().unwrap_or(RunId(0));
    let pool = snapshot.fleet.pool_of(&server.name);
    let env = identity(last_run, pool.map(|pool| pool.name.clone()));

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
    /// Uploads the file. The error is a one-line summary for [`StateBackup::finish`].
    pub async fn run(&self, transport: &dyn Transport) -> Result<(), String> {
        let mut output = OutputTail::default();
        let mut on_line = |line| output.push(line);
        let result = run_upload(
            transport,
            &self.server,
            &self.unit,
            &self.script,
            &mut on_line,
        )
        .await;

        match result {
            Ok(UnitState::Finished { code: exit::OK, .. }) => Ok(()),
            Ok(_) => Err(script_output::diagnose(&output.text()).summary()),
            Err(error) => Err(error.summary()),
        }
    }
}
