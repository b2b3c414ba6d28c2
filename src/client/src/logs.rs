//! Reads the end of a server's log, and saves the log archive that the captain has collected.

use std::path::{self, Path, PathBuf};

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    cluster::logs::{LogManifest, LogQuery, LogTail},
};
use pooldeck_state::store::{
    Store,
    atomic_write::{self, WriteOptions},
    log_archive,
    snapshot::Snapshot,
};

/// Reads the end of a server's log, over SSH or through the captain's API.
pub trait LogReader: Send + Sync {
    /// Blocks until the server has responded. Must not be called from async code.
    fn read(
        &self,
        snapshot: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic>;
}

impl LogReader for crate::api::ApiClient {
    fn read(
        &self,
        _: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic> {
        self.call(
            &reqwest::Method::POST,
            &format!("v1/servers/{server}/logs"),
            Some(query),
        )
    }
}

/// Moves the archive of a completed command from the store to a new file with mode 0600, and returns
/// the file's absolute path. The default is a file in the working directory.
///
/// # Errors
/// If the archive has expired, or the file exists or cannot be written.
pub fn save_logs(
    store: &dyn Store,
    command_key: &str,
    file: Option<&Path>,
) -> Result<(PathBuf, LogManifest), Diagnostic> {
    let (manifest, archive) = take_logs(store, command_key)?;
    let file = match file {
        Some(file) => file.to_owned(),
        None => format!("{}.tar.gz", manifest.name()).into(),
    };
    Ok((write_private(&file, &archive)?, manifest))
}

/// Removes the archive of a completed command from the store, and returns it with its manifest.
///
/// # Errors
/// If the archive has expired.
pub fn take_logs(
    store: &dyn Store,
    command_key: &str,
) -> Result<(LogManifest, Vec<u8>), Diagnostic> {
    let logs = log_archive::read(store, command_key)?.ok_or_else(|| {
        Diagnostic::new(ErrorKind::NotFound, "the collected logs have expired")
            .with_hint("collect them again")
    })?;
    // If this fails, the captain deletes the archive within an hour.
    drop(log_archive::delete(store, command_key));
    Ok(logs)
}

/// Writes a new file with mode 0600, and returns its absolute path.
///
/// # Errors
/// If the file exists or cannot be written.
pub fn write_private(file: &Path, contents: &[u8]) -> Result<PathBuf, Diagnostic> {
    let options = WriteOptions {
        mode: 0o600,
        group: None,
        overwrite: false,
        sync: true,
    };

    atomic_write::write(file, contents, options)
        .and_then(|()| path::absolute(file))
        .map_err(|error| {
            Diagnostic::new(ErrorKind::Io, format!("failed to write {}", file.display()))
                .with_cause(error)
                .with_hint(
                    "choose a new file in a writable directory with the command's `--file FILE`",
                )
        })
}
