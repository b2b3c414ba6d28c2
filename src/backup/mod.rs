//! Moves pool backups between control planes and their destination. See `docs/guides/backups.md`.
//!
//! An archive is encrypted as it arrives and decrypted as it leaves, so the captain's disk only
//! ever holds ciphertext.

pub mod archive;
mod encrypted_file;
pub mod storage;

use std::{io, path::Path};

use jiff::Timestamp;

use self::{encrypted_file::EncryptedFile, storage::Storage};
use crate::{
    model::{
        ArchiveSummary, BackupLocation, BackupTarget, Diagnostic, ErrorKind, PoolName, Recipient,
        Script, Server, StoredBackup, script::exit, script_output,
    },
    ssh::{Stream, Transport},
};

/// A backup that was stored and read back.
#[derive(Debug, Clone)]
pub struct Receipt {
    pub backup: StoredBackup,
    /// Hex SHA-256 of the encrypted file.
    pub sha256: String,
}

impl Receipt {
    /// Adds the variable that makes `backup.sh` record this backup instead of taking another.
    pub fn attach(&self, script: &mut Script) {
        let record = format!(
            "{:.0} {} {}",
            self.backup.at, self.backup.size_bytes, self.sha256
        );
        script.env.insert("POOLDECK_STORED".to_owned(), record);
    }
}

/// Downloads the archive that `script` creates on `server`, verifies it and stores it encrypted.
///
/// # Errors
/// If any part fails. The destination then has no new backup.
pub async fn take<T: Transport>(
    transport: &T,
    server: &Server,
    script: &Script,
    target: &BackupTarget,
    (pool, now): (&PoolName, Timestamp),
) -> Result<Receipt, Diagnostic> {
    let storage = Storage::open(&target.destination)?;
    let file = download(transport, server, script, &target.recipients).await?;
    let summary = file.inspect().await?;
    storage
        .put(pool, now, &summary.cluster_ca, file.ciphertext()?)
        .await
}

/// Where to read an archive.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// A file or S3 object, and the file with its age identity.
    Stored(&'a BackupLocation, Option<&'a Path>),
    /// The backup on a control plane's disk, and the script that prints it.
    Server(&'a Server, &'a Script),
}

/// A local copy of an archive whose checksums have been verified.
pub struct Archive {
    file: EncryptedFile,
    pub contents: ArchiveSummary,
}

impl Archive {
    /// Fetches and verifies an archive.
    ///
    /// # Errors
    /// `InvalidInput` if it is truncated or corrupt or the identity does not decrypt it.
    pub async fn open<T: Transport>(transport: &T, source: Source<'_>) -> Result<Self, Diagnostic> {
        let file = match source {
            Source::Server(server, script) => download(transport, server, script, &[]).await?,
            Source::Stored(location, identity) => {
                let identities = encrypted_file::read_identities(identity)?;
                EncryptedFile::new(storage::get(location).await?, identities)
            }
        };
        let contents = file.inspect().await?;
        Ok(Self { file, contents })
    }

    /// Sends the unencrypted archive to the standard input of `script`.
    pub async fn upload<T: Transport>(
        &self,
        transport: &T,
        server: &Server,
        script: &Script,
    ) -> Result<(), Diagnostic> {
        let mut plaintext = self.file.plaintext()?;
        transfer(transport, server, script, Stream::Upload(&mut plaintext)).await
    }
}

async fn download<T: Transport>(
    transport: &T,
    server: &Server,
    script: &Script,
    recipients: &[Recipient],
) -> Result<EncryptedFile, Diagnostic> {
    let (file, mut writer) = EncryptedFile::create(recipients)?;
    transfer(transport, server, script, Stream::Download(&mut writer)).await?;
    writer.finish().map_err(temporary_file_error)?;
    Ok(file)
}

/// Runs a script that sends or receives data, and turns its failure into an error.
pub(crate) async fn transfer<T: Transport>(
    transport: &T,
    server: &Server,
    script: &Script,
    stream: Stream<'_>,
) -> Result<(), Diagnostic> {
    let result = transport.transfer(server, script, stream).await?;
    if result.code == exit::OK {
        Ok(())
    } else {
        Err(script_output::diagnose(&result.output))
    }
}

/// Creates a file without a name. `/var/tmp` is the default because `/tmp` is often in memory.
fn temporary_file() -> Result<std::fs::File, Diagnostic> {
    let directory = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    tempfile::tempfile_in(directory).map_err(temporary_file_error)
}

fn temporary_file_error(error: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, "failed to use a temporary file")
        .with_cause(error)
        .with_hint("free space in /var/tmp on the captain's host, or set TMPDIR for the captain")
}
