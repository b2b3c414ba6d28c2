//! Moves pool backups between control planes and their destination. See `docs/guides/backups.md`.
//!
//! An archive is encrypted as it arrives and decrypted as it leaves, so the captain's disk only
//! ever holds ciphertext.

pub mod archive;
mod encrypted_file;
pub mod storage;

use std::{
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use jiff::Timestamp;
use pooldeck_model::{
    ArchiveSummary, BackupLocation, BackupTarget, Diagnostic, ErrorKind, PoolName, Recipient,
    Script, Server, StoredBackup,
    script::{exit, script_output},
};

use self::{
    encrypted_file::EncryptedFile,
    storage::{BackupKind, Storage},
};
use crate::ssh::{Stream, Transport};

/// Limit on an archive's size. etcd recommends at most 8 GiB for the uncompressed database.
const MAX_ARCHIVE_BYTES: u64 = 8 << 30;

/// Free space that a download leaves. Its file system usually holds the store too, and no step
/// starts below 200 MB.
const RESERVED_BYTES: u64 = 500_000_000;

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
pub async fn take(
    transport: &dyn Transport,
    server: &Server,
    script: &Script,
    target: &BackupTarget,
    pool: &PoolName,
    now: Timestamp,
    kind: BackupKind,
) -> Result<Receipt, Diagnostic> {
    // Open the destination first, so that a missing one is reported before the long download.
    let storage = Storage::open(&target.destination)?;

    let file = download(transport, server, script, &target.recipients).await?;
    let summary = file.inspect().await?;
    storage
        .put(pool, now, kind, &summary.cluster_ca, file.ciphertext()?)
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
    pub async fn open(transport: &dyn Transport, source: Source<'_>) -> Result<Self, Diagnostic> {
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
    pub async fn upload(
        &self,
        transport: &dyn Transport,
        server: &Server,
        script: &Script,
    ) -> Result<(), Diagnostic> {
        let mut plaintext = self.file.plaintext()?;
        transfer(transport, server, script, Stream::Upload(&mut plaintext)).await
    }
}

/// Encrypts the output of `script` into a temporary file as it arrives.
async fn download(
    transport: &dyn Transport,
    server: &Server,
    script: &Script,
    recipients: &[Recipient],
) -> Result<EncryptedFile, Diagnostic> {
    crate::allowlist::require_recipients(recipients)?;

    let (file, writer) = EncryptedFile::create(recipients)?;
    let mut sink = SpaceGuard {
        writer,
        file: file.as_fd(),
    };
    let stream = Stream::Download {
        max_bytes: MAX_ARCHIVE_BYTES.min(sink.usable_bytes()),
        sink: &mut sink,
    };

    transfer(transport, server, script, stream).await?;
    sink.writer.finish().map_err(temporary_file_error)?;
    Ok(file)
}

/// A writer that fails before it uses the reserved space. Checking the announced size is not
/// enough, because downloads run concurrently.
struct SpaceGuard<'a, W> {
    writer: W,
    /// The file that `writer` fills.
    file: BorrowedFd<'a>,
}

impl<W> SpaceGuard<'_, W> {
    /// Returns the free space above the reserve. Unlimited if the file system does not report it.
    fn usable_bytes(&self) -> u64 {
        match rustix::fs::fstatvfs(self.file) {
            Ok(stats) if stats.f_blocks > 0 => {
                let free = stats.f_bavail.saturating_mul(stats.f_frsize);
                free.saturating_sub(RESERVED_BYTES)
            }
            _ => u64::MAX,
        }
    }
}

impl<W: io::Write> io::Write for SpaceGuard<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.usable_bytes() < bytes.len() as u64 {
            let message = format!(
                "less than {} MB would stay free",
                RESERVED_BYTES / 1_000_000
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        self.writer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// Runs a script that sends or receives data, and turns its failure into an error.
pub async fn transfer(
    transport: &dyn Transport,
    server: &Server,
    script: &Script,
    stream: Stream<'_>,
) -> Result<(), Diagnostic> {
    let result = transport.transfer(server, script, stream).await?;
    if result.code == exit::OK {
        Ok(())
    } else {
        Err(script_output::diagnose_on(&server.name, &result.output))
    }
}

/// Creates a file without a name. `/var/tmp` is the default because `/tmp` is often in memory.
fn temporary_file() -> Result<File, Diagnostic> {
    let directory = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    tempfile::tempfile_in(directory).map_err(temporary_file_error)
}

fn temporary_file_error(error: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, "failed to use a temporary file")
        .with_cause(error)
        .with_hint("free space in /var/tmp on the captain's host, or set TMPDIR for the captain")
}
