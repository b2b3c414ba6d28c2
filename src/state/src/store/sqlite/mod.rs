//! SQLite backend, shared by the processes of one host.
//!
//! `pooldeck.db` holds records and the lease and is synced on every commit. `cache.db` holds the
//! cache and is never synced.

mod cache;
mod durable;
mod file;
mod schema;
#[cfg(feature = "etcd")]
mod standalone;

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use pooldeck_model::{Epoch, FleetId};
use rusqlite::ErrorCode;

use self::file::{Database, SyncMode};
#[cfg(feature = "etcd")]
pub(super) use self::standalone::CacheFile;
use super::{
    Commit, Lease, RestoredState, Revision, Store, StoreError, Versioned, disk,
    host::{self, Clock},
    lease::LeaseRecord,
    migrate,
    upgrade::FORMAT,
};

/// Default file name of the durable database.
pub const FILE_NAME: &str = "pooldeck.db";

/// A [`Store`] backed by two SQLite files.
pub struct SqliteStore {
    fleet: FleetId,
    location: String,
    path: PathBuf,
    dir: PathBuf,
    clock: Clock,
    durable: Database,
    /// `None` for a copy of the durable file that was opened read-only.
    cache: Option<Database>,
}

impl SqliteStore {
    /// Opens the store at `path`, creating it if necessary.
    ///
    /// # Errors
    /// Fails if the location is unsafe, or the file is corrupt or has an unsupported format.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::open_with_clock(path, host::clock()?)
    }

    /// Like [`SqliteStore::open`], with a custom lease clock.
    pub fn open_with_clock(path: &Path, clock: Clock) -> Result<Self, StoreError> {
        let path = &resolve_path(path)?;
        file::create(path, &schema::DURABLE, |connection| {
            let fleet = host::new_fleet_id()?;
            connection.execute("INSERT INTO store (one, fleet) VALUES (1, ?1)", [&fleet.0])?;
            Ok(())
        })?;

        let durable = Database::open(path, &schema::DURABLE, SyncMode::Full)?;
        let cache = cache::open(&cache_path(path), &clock().boot)?;
        Self::from_databases(path, clock, durable, Some(cache))
    }

    /// Opens an existing store without creating or changing anything.
    pub fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        let path = &resolve_path(path)?;
        let durable = Database::open_read_only(path, &schema::DURABLE)?;

        let cache_file = cache_path(path);
        let cache = if cache_file.exists() {
            Some(Database::open_read_only(&cache_file, &schema::CACHE)?)
        } else {
            None
        };

        Self::from_databases(path, host::clock()?, durable, cache)
    }

    /// Overrides the text returned by [`Store::location`].
    pub fn with_display_name(self, location: String) -> Self {
        Self { location, ..self }
    }

    fn from_databases(
        path: &Path,
        clock: Clock,
        durable: Database,
        cache: Option<Database>,
    ) -> Result<Self, StoreError> {
        // A lost page can read as empty, which would make pool members look like spares.
        if let Some(error) = durable.check_integrity()?.first() {
            return Err(StoreError::Corrupt(error.clone()));
        }

        Ok(Self {
            fleet: durable.read(durable::fleet)?,
            location: path.display().to_string(),
            path: path.to_owned(),
            dir: path.parent().unwrap_or(Path::new("/")).to_owned(),
            clock,
            durable,
            cache,
        })
    }
}

impl Store for SqliteStore {
    fn fleet(&self) -> FleetId {
        // Recovery may have changed the ID since the store was opened.
        let current = self.durable.read(durable::fleet);
        current.unwrap_or_else(|_| self.fleet.clone())
    }

    fn location(&self) -> String {
        self.location.clone()
    }

    fn local_file(&self, name: &str) -> Option<PathBuf> {
        Some(sibling_path(&self.path, name))
    }

    fn format(&self) -> Result<u32, StoreError> {
        Ok(self.durable.read(schema::FileFormat::read)?.version)
    }

    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        self.durable
            .read(|connection| durable::get(connection, key))
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        self.durable
            .read(|connection| durable::list(connection, prefix))
    }

    fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        commit.check_size()?;
        disk::require_free_space(&self.dir, self.free_bytes())?;
        self.durable
            .write(|connection| durable::commit(connection, commit))
    }

    fn version(&self) -> Result<u64, StoreError> {
        let cache = self.cache.as_ref().map_or(Ok(0), Database::version)?;
        Ok(self.durable.version()? + cache)
    }

    fn revision(&self) -> Result<Revision, StoreError> {
        self.durable.read(durable::revision)
    }

    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        match &self.cache {
            Some(file) => file.write(|connection| cache::write(connection, values)),
            // Only a read-only store has no cache, so this returns the error that says so.
            None => self.durable.write(|_| Ok(())),
        }
    }

    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        match &self.cache {
            Some(file) => file.read(|connection| cache::list(connection, prefix)),
            None => Ok(BTreeMap::new()),
        }
    }

    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        self.durable.write(|connection| {
            let Some(lease) = durable::lease(connection)?.acquire(holder, (self.clock)()) else {
                return Ok(None);
            };
            durable::set_lease(connection, &lease)?;
            Ok(Some(lease.epoch))
        })
    }

    fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.durable.write(|connection| {
            let lease = durable::lease(connection)?.renew(epoch, (self.clock)())?;
            durable::set_lease(connection, &lease)
        })
    }

    fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.durable.write(
            |connection| match durable::lease(connection)?.resign(epoch) {
                Some(lease) => durable::set_lease(connection, &lease),
                None => Ok(()),
            },
        )
    }

    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        let lease = self.durable.read(durable::lease)?;
        Ok(lease.status(&(self.clock)()))
    }

    fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError> {
        disk::require_free_space(&self.dir, self.free_bytes())?;

        self.durable.write(|connection| {
            let before = durable::lease(connection)?;
            let Some(lease) = before.restored(state.epoch, &(self.clock)()) else {
                return Err(StoreError::Fenced {
                    current: before.epoch,
                    stale: state.epoch,
                });
            };
            if durable::revision(connection)? != expected {
                return Err(StoreError::Conflict("the store".to_owned()));
            }

            durable::set_lease(connection, &lease)?;
            durable::restore(connection, FORMAT, state)
        })?;

        // Cached observations belong to the previous fleet ID. Failing to clear them is harmless:
        // the next probes overwrite them.
        if let Ok(entries) = self.read_cache("") {
            let deletes = entries.into_keys().map(|key| (key, None)).collect();
            drop(self.write_cache(&deletes));
        }
        Ok(())
    }

    fn free_bytes(&self) -> Option<u64> {
        disk::free_bytes(&self.dir)
    }

    fn files(&self) -> Vec<disk::StoreFile> {
        disk::files(&self.path)
    }

    fn check_integrity(&self) -> Result<Vec<String>, StoreError> {
        let mut errors = self.durable.check_integrity()?;
        if let Some(cache) = &self.cache {
            errors.extend(cache.check_integrity()?);
        }
        Ok(errors)
    }

    fn is_durable(&self) -> bool {
        true
    }
}

/// Writes `state` to a new SQLite store at `path`, and sets its format version to `format`.
/// Does nothing if a store with the same records is already there.
///
/// # Errors
/// If the disk is almost full, or a file with other contents exists at `path`.
pub(super) fn write_copy(
    path: &Path,
    format: u32,
    state: &RestoredState,
) -> Result<(), StoreError> {
    if path.exists() {
        let existing = SqliteStore::open_read_only(path).and_then(|copy| migrate::records(&copy));
        if existing.is_ok_and(|records| records == state.records) {
            return Ok(());
        }
        return Err(StoreError::location(
            format!(
                "`{}` exists, but is not a valid backup of this store",
                path.display()
            ),
            "move it aside and retry",
        ));
    }

    let dir = path.parent().unwrap_or(Path::new("/"));
    disk::require_free_space(dir, disk::free_bytes(dir))?;

    file::create(path, &schema::DURABLE, |connection| {
        let transaction = connection.unchecked_transaction()?;
        // `restore` fills in the fleet ID.
        transaction.execute("INSERT INTO store (one, fleet) VALUES (1, '')", ())?;
        let lease = LeaseRecord {
            epoch: state.epoch,
            ..LeaseRecord::default()
        };
        durable::set_lease(&transaction, &lease)?;
        durable::restore(&transaction, format, state)?;
        Ok(transaction.commit()?)
    })
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            // `Database::write` fills in the real location.
            Some(ErrorCode::DiskFull) => Self::Full {
                location: "the store's disk".to_owned(),
                free_mb: 0,
            },
            Some(ErrorCode::ReadOnly) => Self::ReadOnly,
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Self::Busy,
            _ => Self::Backend(error.to_string()),
        }
    }
}

/// Validates and canonicalizes the parent directory. A symlink as the last component is rejected
/// when the file is opened.
fn resolve_path(path: &Path) -> Result<PathBuf, StoreError> {
    let name = path.file_name().unwrap_or(OsStr::new(FILE_NAME));
    let parent = match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };

    disk::check_directory(parent)?;
    let dir = parent
        .canonicalize()
        .map_err(|error| StoreError::io("resolve", parent, error))?;
    Ok(dir.join(name))
}

/// Returns the path of a database's `-wal` or `-shm` file.
pub(super) fn wal_path(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Returns `cache.db` for `pooldeck.db` and `x.cache.db` for `x.db`, so that stores can share a
/// directory.
pub(super) fn cache_path(durable: &Path) -> PathBuf {
    sibling_path(durable, "cache.db")
}

/// Returns the path of the file `name` next to a database. It gets the database's name as a prefix,
/// unless that is the default.
pub(super) fn sibling_path(durable: &Path, name: &str) -> PathBuf {
    if durable.file_name() == Some(OsStr::new(FILE_NAME)) {
        durable.with_file_name(name)
    } else {
        companion_path(durable, name)
    }
}

/// Returns the path of a companion file. Only a `.db` extension is replaced, so that `fleet.prod`
/// and `fleet.test` do not collide.
pub(super) fn companion_path(store: &Path, suffix: &str) -> PathBuf {
    if store.extension() == Some(OsStr::new("db")) {
        return store.with_extension(suffix);
    }
    let mut name = store.as_os_str().to_owned();
    name.push("-");
    name.push(suffix);
    PathBuf::from(name)
}
