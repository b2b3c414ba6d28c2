//! Creates and opens one SQLite file safely: atomically, without following symlinks and without
//! widening permissions.

use std::{
    fs,
    fs::Permissions,
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::{
    error::{Diagnostic, ErrorKind},
    shell,
};
use rusqlite::{
    Connection, ErrorCode, OpenFlags, Transaction, TransactionBehavior, config::DbConfig,
};
use rustix::fs::OFlags;

use super::{
    schema::{FileFormat, Schema},
    wal_path,
};
use crate::store::{StoreError, disk, location::file_mode_in};

/// How long to wait for another process's write lock.
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a file regardless of its name.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
}

impl Inode {
    fn of(meta: &fs::Metadata) -> Self {
        Self {
            device: meta.dev(),
            number: meta.ino(),
        }
    }
}

/// SQLite's `synchronous` setting.
#[derive(Debug, Clone, Copy)]
pub(super) enum SyncMode {
    /// A commit returns once it is on disk.
    Full,
    /// A commit returns once it is in the page cache.
    Off,
}

/// A database file with separate read and write connections.
///
/// Readers never wait for an fsync, and the read connection's `data_version` also counts this
/// process's commits. The write connection is opened lazily to keep startup fast.
pub(super) struct Database {
    path: PathBuf,
    /// Device and inode at open time, to detect that the file was deleted or replaced.
    inode: Inode,
    /// The same for the `-wal` and `-shm` files. If either is replaced, processes no longer see
    /// each other's commits.
    wal_inodes: OnceLock<[Inode; 2]>,
    schema: &'static Schema,
    /// `None` if the file was opened read-only.
    writer: Option<Writer>,
    read: Mutex<Connection>,
}

struct Writer {
    sync: SyncMode,
    /// `None` until the first write.
    connection: Mutex<Option<Connection>>,
}

impl Database {
    /// Opens an existing file for reading and writing.
    pub fn open(path: &Path, schema: &'static Schema, sync: SyncMode) -> Result<Self, StoreError> {
        let file = Self {
            writer: Some(Writer {
                sync,
                connection: Mutex::new(None),
            }),
            ..Self::open_reader(path, schema)?
        };

        // Validate before writing: the file may belong to another program.
        schema.check(path, file.read(FileFormat::read)?)?;
        if !wal_path(path, "-wal").exists() {
            // A copy from `VACUUM INTO` is not in WAL mode yet.
            drop(connect_writer(path, sync)?);
            file.read(FileFormat::read)?;
        }

        // This first call only records the inodes.
        file.wal_unchanged();
        Ok(file)
    }

    pub fn open_read_only(path: &Path, schema: &'static Schema) -> Result<Self, StoreError> {
        let file = Self::open_reader(path, schema)?;
        schema.check(path, file.read(FileFormat::read)?)?;
        Ok(file)
    }

    fn open_reader(path: &Path, schema: &'static Schema) -> Result<Self, StoreError> {
        Ok(Self {
            path: path.to_owned(),
            inode: check_file(path)?,
            wal_inodes: OnceLock::new(),
            schema,
            writer: None,
            read: Mutex::new(connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?),
        })
    }

    /// Runs a query. Retries `SQLITE_READONLY`, which users without write permission get for a few
    /// milliseconds while a writer rebuilds the WAL index.
    pub fn read<T>(
        &self,
        query: impl Fn(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T, StoreError> {
        let connection = lock(&self.read);
        let started = Instant::now();
        loop {
            match query(&connection) {
                Err(error)
                    if error.sqlite_error_code() == Some(ErrorCode::ReadOnly)
                        && started.elapsed() < BUSY_TIMEOUT =>
                {
                    thread::sleep(Duration::from_millis(2));
                }
                // A corrupt cache needs no recovery.
                Err(error)
                    if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt)
                        && self.schema.is_durable() =>
                {
                    return Err(StoreError::Corrupt(error.to_string()));
                }
                result => return Ok(result?),
            }
        }
    }

    /// Runs `change` in a write transaction.
    pub fn write<T>(
        &self,
        change: impl FnOnce(&Transaction) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let Some(writer) = &self.writer else {
            return Err(StoreError::location(
                format!("`{}` is open for reading only", self.path.display()),
                "remove `--read-only`",
            ));
        };

        let mut slot = lock(&writer.connection);
        // Check both before and after opening by path, because opening modifies the file.
        self.check_not_replaced()?;
        let connection = match &mut *slot {
            Some(connection) => connection,
            none => {
                let opened = connect_writer(&self.path, writer.sync)?;
                self.check_not_replaced()?;
                none.insert(opened)
            }
        };

        self.transact(connection, change)
            .map_err(|error| match error {
                StoreError::Full { .. } => disk_full_error(&self.path),
                other => other,
            })
    }

    /// Fails if the database or its WAL was deleted or replaced since it was opened.
    fn check_not_replaced(&self) -> Result<(), StoreError> {
        if self.wal_unchanged() && inode(&self.path).ok() == Some(self.inode) {
            return Ok(());
        }
        Err(StoreError::location(
            format!(
                "`{}` or its `-wal` or `-shm` file was removed or replaced while open",
                self.path.display()
            ),
            "restore the original files, then restart pooldeck",
        ))
    }

    /// Records the WAL inodes when they are first seen and compares them afterwards.
    fn wal_unchanged(&self) -> bool {
        let current = ["-wal", "-shm"].map(|suffix| inode(&wal_path(&self.path, suffix)));
        let [Ok(wal), Ok(index)] = current else {
            return self.wal_inodes.get().is_none();
        };
        *self.wal_inodes.get_or_init(|| [wal, index]) == [wal, index]
    }

    fn transact<T>(
        &self,
        write: &mut Connection,
        change: impl FnOnce(&Transaction) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let transaction = write.transaction_with_behavior(TransactionBehavior::Immediate)?;
        // A newer pooldeck may have migrated the file since this process opened it.
        self.schema
            .check(&self.path, FileFormat::read(&transaction)?)?;

        let result = change(&transaction)?;
        transaction.commit()?;
        Ok(result)
    }

    /// Returns up to ten errors from SQLite's integrity check.
    pub fn check_integrity(&self) -> Result<Vec<String>, StoreError> {
        let messages: Vec<String> = self.read(|connection| {
            let mut statement = connection.prepare("PRAGMA integrity_check(10)")?;
            let rows = statement.query_map((), |row| row.get(0))?;
            rows.collect()
        })?;

        let errors = messages.into_iter().filter(|message| message != "ok");
        let name = self.path.display();
        Ok(errors
            .map(|message| format!("`{name}`: {message}"))
            .collect())
    }

    /// Returns a number that changes with every commit by any process.
    pub fn version(&self) -> Result<u64, StoreError> {
        self.read(|connection| {
            connection
                .prepare_cached("PRAGMA data_version")?
                .query_row((), |row| row.get(0))
        })
    }
}

fn lock<T>(connection: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic rolls back its transaction, so the connection is still usable.
    connection.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Rejects symlinks and world-writable files, and returns the device and inode. SQLite creates
/// `-wal` and `-shm` with the database's mode and does not follow links.
fn check_file(path: &Path) -> Result<Inode, StoreError> {
    let shown = path.display();
    let meta = path.symlink_metadata().map_err(|error| {
        StoreError::InvalidLocation(
            Diagnostic::new(ErrorKind::Store, format!("there is no store at `{shown}`"))
                .with_cause(error)
                .with_hint(
                    "check `--store`, or run `pooldeck` once without `--read-only` to create it",
                ),
        )
    })?;

    if !meta.is_file() {
        return Err(StoreError::location(
            format!("`{shown}` is not a regular file"),
            "symlinks are not followed; check who created it, or pass the real path to `--store`",
        ));
    }
    if meta.permissions().mode() & disk::OTHERS_WRITE != 0 {
        return Err(StoreError::location(
            format!("store file `{shown}` is world-writable"),
            format!(
                "verify that it was not tampered with, then run {}",
                shell!("chmod o-w {}", shown)
            ),
        ));
    }

    Ok(Inode::of(&meta))
}

fn disk_full_error(path: &Path) -> StoreError {
    let dir = path.parent().unwrap_or(Path::new("/"));
    StoreError::Full {
        location: dir.display().to_string(),
        free_mb: disk::free_bytes(dir).unwrap_or(0) / 1_000_000,
    }
}

fn inode(path: &Path) -> io::Result<Inode> {
    Ok(Inode::of(&path.symlink_metadata()?))
}

fn connect(path: &Path, access: OpenFlags) -> Result<Connection, StoreError> {
    let flags = access | OpenFlags::SQLITE_OPEN_NOFOLLOW | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.pragma_update(None, "trusted_schema", false)?;
    // In KiB. Every commit of another connection empties this cache, and the kernel caches the file anyway.
    // It fails for a corrupt file, which the caller's first query diagnoses.
    connection.pragma_update(None, "cache_size", -256).ok();
    Ok(connection)
}

pub(super) fn connect_writer(path: &Path, sync: SyncMode) -> Result<Connection, StoreError> {
    let write = connect(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    configure_writer(&write, sync)?;
    Ok(write)
}

fn configure_writer(write: &Connection, sync: SyncMode) -> Result<(), StoreError> {
    let mode: String =
        write.pragma_update_and_check(None, "journal_mode", "wal", |row| row.get(0))?;
    if mode != "wal" {
        return Err(StoreError::location(
            format!("the file system does not support WAL mode (journal mode is `{mode}`)"),
            "choose a local directory with `--store sqlite:DIR`",
        ));
    }

    let sync = match sync {
        SyncMode::Full => "full",
        SyncMode::Off => "off",
    };
    write.pragma_update(None, "synchronous", sync)?;

    // Keep `-wal` and `-shm` after the last writer exits: read-only users cannot create them.
    write.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    Ok(())
}

/// Creates the database if it does not exist. It is built under a temporary name, so other
/// processes never see it incomplete. `fill` inserts the initial rows.
pub(super) fn create(
    path: &Path,
    schema: &Schema,
    fill: impl FnOnce(&Connection) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    reject_orphaned_wal(path)?;

    let dir = path.parent().unwrap_or(Path::new("/"));
    let failed = |error: io::Error| StoreError::io("create store", path, error);
    let temp = tempfile::Builder::new()
        .prefix(".new-")
        .tempfile_in(dir)
        .map_err(failed)?
        // Closed before SQLite opens it: closing any descriptor of a file drops all of a process's locks on it.
        .into_temp_path();

    let mut connection = connect_writer(&temp, SyncMode::Full)?;
    // Remove `-wal` and `-shm` on close, because only the database is renamed.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
    schema.initialize(&mut connection)?;
    fill(&connection)?;

    // Closing also checkpoints, but ignores errors such as a full disk.
    connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()))?;
    connection.close().map_err(|(_, error)| error)?;

    let mode = file_mode_in(dir).map_err(failed)?;
    let file = fs::OpenOptions::new()
        .read(true)
        .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
        .open(&temp);
    file.and_then(|handle| handle.set_permissions(Permissions::from_mode(mode)))
        .map_err(failed)?;

    match temp.persist_noclobber(path) {
        Ok(()) => fs::File::open(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(failed),
        // Another process has created the database in the meantime.
        Err(failure) if failure.error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(failure) => Err(failed(failure.error)),
    }
}

/// Rejects a leftover WAL, which SQLite would replay into the new database.
fn reject_orphaned_wal(path: &Path) -> Result<(), StoreError> {
    let wal = wal_path(path, "-wal");
    let has_wal = fs::metadata(&wal).is_ok_and(|wal| wal.len() > 0);
    // Another process may just have created both files.
    if !has_wal || path.symlink_metadata().is_ok() {
        return Ok(());
    }

    let file = path.display();
    let wal = wal.display();
    Err(StoreError::location(
        format!("`{file}` is missing, but its write-ahead log still exists"),
        format!(
            "move `{wal}` and `{file}-shm` along with the database; they hold its latest commits"
        ),
    ))
}
