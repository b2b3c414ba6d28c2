//! Uploads a backup of the store to two pool members after each run and every five minutes during
//! one.
//!
//! Uploads run in the background. Failures are reported and retried.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use secrecy::SecretString;
use tokio::task::JoinSet;

use crate::{
    model::{
        Diagnostic, PoolName, RunId, Script, ScriptVerb, Server, ServerName, script::exit,
        script_output,
    },
    plan::script::RunEnv,
    run::Run,
    ssh::{Transport, UnitName, UnitState, upload::run_upload},
    steps::RunsOn,
    store::{Revision, Store, heartbeat::StateBackupStatus, snapshot::Snapshot},
};

/// Tolerates losing the controller's host and one server at the same time.
const REPLICAS: usize = 2;
/// Backup interval while a run is open.
const BACKUP_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// Both ends hold the whole backup in memory, as base64.
pub(super) const MAX_BACKUP_BYTES: usize = 32 << 20;

/// Schedules store backups and tracks their results.
#[derive(Debug, Default)]
pub struct StateBackup {
    tasks: JoinSet<Result<ServerName, String>>,
    latest: Option<StateBackupStatus>,
    /// The store revision and the number of finished runs at the last backup; `None` after a
    /// failure.
    backed_up: Option<(Revision, usize)>,
    last_attempt: Option<Timestamp>,
    sent_revision: Option<Revision>,
    last_error: Option<String>,
}

impl StateBackup {
    /// Why the last backup failed, if latest did.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.clone()
    }

    /// The latest backups uploaded by this controller.
    pub const fn latest(&self) -> Option<&StateBackupStatus> {
        self.latest.as_ref()
    }

    fn record_upload(&mut self, server: ServerName, at: Timestamp) {
        let Some(revision) = self.sent_revision else {
            return;
        };
        let same = self
            .latest
            .take()
            .filter(|latest| latest.revision == revision);
        let mut servers = same.map(|latest| latest.servers).unwrap_or_default();
        servers.insert(server);
        self.latest = Some(StateBackupStatus {
            at,
            revision,
            servers,
        });
    }

    /// Collects finished uploads and starts a backup if one is due. `identity` supplies the
    /// controller's script variables.
    pub fn tick<T: Transport>(
        &mut self,
        store: &dyn Store,
        snapshot: &Snapshot,
        transport: &Arc<T>,
        identity: impl Fn(RunId, Option<PoolName>) -> RunEnv,
        now: Timestamp,
    ) {
        while let Some(done) = self.tasks.try_join_next() {
            match done {
                Ok(Ok(server)) => self.record_upload(server, now),
                Ok(Err(reason)) => (self.backed_up, self.last_error) = (None, Some(reason)),
                Err(_) => (),
            }
        }
        if !self.tasks.is_empty() || !self.is_due(snapshot, now) {
            return;
        }
        let servers = backup_hosts(snapshot, now);
        if servers.is_empty() {
            self.last_error = None;
            return;
        }
        self.last_attempt = Some(now);
        let bytes = match store.export() {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return,
            Err(reason) => {
                (self.backed_up, self.last_error) =
                    (None, Some(Diagnostic::from(reason).summary()));
                return;
            }
        };
        self.last_error = None;
        self.backed_up = Some((snapshot.revision, finished_runs(snapshot)));
        self.sent_revision = Some(snapshot.revision);
        if bytes.len() > MAX_BACKUP_BYTES {
            let megabytes = bytes.len() >> 20;
            self.last_error = Some(format!(
                "the store is too large to back up ({megabytes} MiB)"
            ));
            return;
        }
        let text = Arc::<str>::from(STANDARD.encode(&bytes));
        for server in servers {
            let script = backup_script(snapshot, &identity, &server);
            let unit = UnitName(format!(
                "pooldeck-{}-copy-{}",
                snapshot.fleet.id, snapshot.revision
            ));
            let (transport, text) = (Arc::clone(transport), Arc::clone(&text));
            self.tasks.spawn(async move {
                upload_backup(transport.as_ref(), &server, &unit, script, &text).await?;
                Ok(server.name)
            });
        }
    }

    fn is_due(&self, snapshot: &Snapshot, now: Timestamp) -> bool {
        let since = self.last_attempt.map(|at| now.duration_since(at));
        let Some((revision, runs)) = self.backed_up else {
            return since.is_none_or(|since| RETRY_INTERVAL <= since);
        };
        let open = snapshot.runs.values().any(Run::is_open);
        let late = open && since.is_none_or(|since| BACKUP_INTERVAL <= since);
        revision != snapshot.revision && (runs != finished_runs(snapshot) || late)
    }
}

fn finished_runs(snapshot: &Snapshot) -> usize {
    let runs = snapshot.runs.values();
    runs.filter(|run| !run.is_open()).count()
}

/// Picks reachable members, preferring control planes and different pools.
fn backup_hosts(snapshot: &Snapshot, now: Timestamp) -> Vec<Server> {
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let usable = |server: &&Server| {
        let status = observed.servers.get(&server.name);
        let facts = status.and_then(|status| status.facts.as_ref());
        let claim = facts.and_then(|facts| facts.claim.as_ref());
        claim.is_some_and(|claim| claim.belongs_to(&fleet.id))
            && snapshot.allows_background_work(&server.name, now)
    };
    let pools = fleet.pools.values();
    let mut members: Vec<(usize, &Server)> = pools
        .flat_map(|pool| {
            let mut members: Vec<_> = pool.members.iter().collect();
            members.sort_by_key(|(name, member)| (member.role, (*name).clone()));
            let servers = members
                .into_iter()
                .filter_map(|(name, _)| fleet.servers.get(name));
            servers.filter(usable).enumerate()
        })
        .collect();
    members.sort_by_key(|(nth, _)| *nth);
    let servers = members.into_iter().map(|(_, server)| server.clone());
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
    // No step reads the backup, so run latest like a kubectl step, without the host lock.
    let script = env
        .script(
            "upload-state",
            ScriptVerb::Apply,
            &server.name,
            RunsOn::ControlPlane,
        )
        .with("POOLDECK_STEP", &"copy")
        .with("POOLDECK_REVISION", &snapshot.revision);
    match snapshot.fleet.machines.get(&server.name) {
        Some(machine) => script.with("POOLDECK_HOST_MACHINE", machine),
        None => script,
    }
}

async fn upload_backup<T: Transport>(
    transport: &T,
    server: &Server,
    unit: &UnitName,
    mut script: Script,
    text: &str,
) -> Result<(), String> {
    script.secret = Some(SecretString::from(text.to_owned()));
    let mut output = Vec::new();
    let result = run_upload(transport, server, unit, &script, &mut |line| {
        output.push(line);
    })
    .await;
    let reason = match result {
        Ok(UnitState::Finished { code: exit::OK, .. }) => return Ok(()),
        Ok(_) => script_output::diagnose(&output.join("\n")).summary(),
        Err(error) => error.summary(),
    };
    Err(format!("{}: {reason}", server.name))
}
