//! The captain's part of a step that moves a backup or an add-on's files, done before the step's script starts.

use std::path::Path;

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    external::{
        backup::{self, Archive, Source, storage::BackupKind},
        download::Downloader,
        ssh::{Stream, Transport, fence_env},
    },
    model::{
        BackupLocation, Diagnostic, ErrorKind, PoolName, Script, ScriptVerb, Server, checksum,
        plural::count,
    },
    plan::policy::Transfer,
};

/// A server that keeps a backup on its disk, and the script that prints it.
pub type Holder = (Server, Script);

/// Returns the server that stores the backup, if `location` is `server:NAME`.
pub fn holder(state: &ControllerState, location: &BackupLocation) -> Option<Holder> {
    let (BackupLocation::Server(name), fleet) = (location, &state.snapshot.fleet) else {
        return None;
    };
    let mut script = Script::new("fetch-backup", ScriptVerb::Fetch);
    script.env.extend(fence_env(&fleet.id, state.epoch));
    Some((
        fleet.servers.get(name)?.clone(),
        state.bind_to_machine(script, name),
    ))
}

/// Fetches and verifies the backup at `location`.
pub async fn open(
    transport: &dyn Transport,
    location: &BackupLocation,
    identity: Option<&Path>,
    holder: Option<&Holder>,
) -> Result<Archive, Diagnostic> {
    let source = match (location, holder) {
        (_, Some((server, script))) => Source::Server(server, script),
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
    (transport, downloader): (&dyn Transport, &dyn Downloader),
    (transfer, holder): (&Transfer, Option<&Holder>),
    (server, script): (&Server, &mut Script),
    (pool, now): (&PoolName, Timestamp),
) -> Result<String, Diagnostic> {
    let fetch = Script {
        verb: ScriptVerb::Fetch,
        ..script.clone()
    };
    match transfer {
        Transfer::Store(target) => {
            let name = (pool, now, BackupKind::Manual);
            let receipt = backup::take(transport, server, &fetch, target, name).await?;
            receipt.attach(script);
            let (location, size) = (receipt.backup.location, receipt.backup.size_bytes);
            Ok(format!("stored and verified {location} ({size} bytes)"))
        }
        Transfer::Load(source) => {
            let location = &source.location;
            let archive = open(transport, location, source.identity.as_deref(), holder).await?;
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
