//! The captain's part of a step that moves a backup or an add-on's files, done before the step's script starts.

use std::path::Path;

use jiff::Timestamp;
use pooldeck_external::{
    backup::{
        self, Archive, Source,
        storage::{BackupKind, Storage},
    },
    download::Downloader,
    ssh::{Stream, Transport, fence_env},
};
use pooldeck_model::{
    BackupLocation, Diagnostic, ErrorKind, PoolName, Script, ScriptVerb, Server,
    auth::token::TokenRole,
    text::{checksum, plural::count},
};
use pooldeck_planner::plan::{Step, policy::Transfer};
use pooldeck_state::run::Run;

use crate::captain_state::CaptainState;

/// A server that keeps a backup on its disk, and the script that prints it.
pub struct Holder {
    server: Server,
    script: Script,
}

/// How a run's backup is named and pruned.
#[derive(Clone, Copy)]
pub struct BackupRetention {
    kind: BackupKind,
    /// How many of each kind to keep. `None` unless the backup goes to the pool's own destination.
    keep: Option<u32>,
}

/// What a transfer needs from the task of its step.
pub struct Context<'a> {
    pub transport: &'a dyn Transport,
    pub downloader: &'a dyn Downloader,
    /// The server that runs the step's script.
    pub server: &'a Server,
    pub pool: &'a PoolName,
    pub holder: Option<&'a Holder>,
    pub retention: BackupRetention,
    pub now: Timestamp,
}

/// Returns the retention of the backup that `step` of `run` stores.
pub fn retention(state: &CaptainState, run: &Run, step: &Step) -> BackupRetention {
    let request = &run.plan().request;
    let is_admin = run.record.by.token().is_none_or(|name| {
        let token = state.snapshot.tokens.get(name);
        token.is_some_and(|token| token.role == TokenRole::Admin)
    });
    let kind = match (request.is_backup(), is_admin) {
        (true, true) => BackupKind::Manual,
        (true, false) => BackupKind::Token,
        (false, true) => BackupKind::BeforeChange,
        (false, false) => BackupKind::TokenChange,
    };

    let pool = request
        .pool()
        .and_then(|name| state.snapshot.fleet.pools.get(name));
    let keep = if let Some(Transfer::Store(target)) = step.policy.transfer.as_deref()
        && let Some(settings) = pool.and_then(|pool| pool.settings.backups.as_ref())
        && target.destination == settings.target.destination
    {
        Some(settings.keep)
    } else {
        None
    };

    BackupRetention { kind, keep }
}

/// Returns the server that stores the backup, if `location` is `server:NAME`.
pub fn holder(state: &CaptainState, location: &BackupLocation) -> Option<Holder> {
    let BackupLocation::Server(name) = location else {
        return None;
    };

    let fleet = &state.snapshot.fleet;
    let mut script = Script::new("fetch-backup", ScriptVerb::Fetch);
    script.env.extend(fence_env(&fleet.id, state.epoch));
    Some(Holder {
        server: fleet.servers.get(name)?.clone(),
        script: state.bind_to_machine(script, name),
    })
}

/// Fetches and verifies the backup at `location`.
pub async fn open(
    transport: &dyn Transport,
    location: &BackupLocation,
    identity: Option<&Path>,
    holder: Option<&Holder>,
) -> Result<Archive, Diagnostic> {
    let source = match (location, holder) {
        (_, Some(holder)) => Source::Server(&holder.server, &holder.script),
        (BackupLocation::Server(name), None) => {
            let error = Diagnostic::new(ErrorKind::NotFound, format!("server `{name}` not found"));
            return Err(error.with_hint("list servers with `pooldeck server list`"));
        }
        _ => Source::Stored(location, identity),
    };
    Archive::open(transport, source).await
}

/// Performs the transfer with the `fetch` verb of `script`, and gives `script` what it needs to
/// finish the step. Returns a line for the step's log.
pub async fn run(
    transfer: &Transfer,
    script: &mut Script,
    context: Context<'_>,
) -> Result<String, Diagnostic> {
    let Context {
        transport,
        downloader,
        server,
        pool,
        holder,
        retention,
        now,
    } = context;
    let fetch = Script {
        verb: ScriptVerb::Fetch,
        ..script.clone()
    };

    match transfer {
        Transfer::Store(target) => {
            let receipt =
                backup::take(transport, server, &fetch, target, pool, now, retention.kind).await?;
            receipt.attach(script);

            let location = &receipt.backup.location;
            let size = receipt.backup.size_bytes;
            let stored = format!("stored and verified {location} ({size} bytes)");
            let Some(keep) = retention.keep else {
                return Ok(stored);
            };

            let storage = Storage::open(&target.destination)?;
            // The backup is good even if this fails. The schedule repeats it and reports the error.
            match storage.prune(pool, &receipt.backup, keep).await {
                Ok(()) => Ok(stored),
                Err(error) => Ok(format!("{stored}; {}", error.summary())),
            }
        }
        Transfer::Load(source) => {
            let location = &source.location;
            let archive = open(transport, location, source.identity.as_deref(), holder).await?;
            // Each upload fetches the archive again, but the operator confirmed one digest.
            if archive.contents.sha256 != source.sha256 {
                let message = format!("{location} has changed since the preview");
                return Err(Diagnostic::new(ErrorKind::Conflict, message)
                    .with_hint("run the restore again"));
            }

            archive.upload(transport, server, &fetch).await?;
            Ok(format!("uploaded {location}"))
        }
        Transfer::Download(downloads) => {
            for file in &downloads.files {
                let content = downloader.fetch(file, downloads).await?;
                let upload = fetch
                    .clone()
                    .with("POOLDECK_FILE", &file.file_name())
                    .with("POOLDECK_FILE_SIZE", &content.len())
                    .with("POOLDECK_FILE_SHA256", &checksum::sha256(&content));
                backup::transfer(
                    transport,
                    server,
                    &upload,
                    Stream::Upload(&mut &content[..]),
                )
                .await?;
            }
            Ok(format!(
                "verified and uploaded {}",
                count(downloads.files.len(), "file")
            ))
        }
    }
}
