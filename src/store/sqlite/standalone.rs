//! The SQLite files that a backend needs although its records are elsewhere.

use std::{collections::BTreeMap, fs::Permissions, os::unix::fs::PermissionsExt, path::Path};

use super::{FILE_NAME, SqliteStore, cache, file::Database, resolve_path, schema};
use crate::store::{RestoredState, Store, StoreError, host};

/// A SQLite cache database for a store whose durable records are elsewhere.
pub struct CacheFile(Database);

impl CacheFile {
    /// Opens the file, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        cache::open(&resolve_path(path)?, &host::clock()?().boot).map(Self)
    }

    pub fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        Database::open_read_only(&resolve_path(path)?, &schema::CACHE).map(Self)
    }

    pub fn version(&self) -> Result<u64, StoreError> {
        self.0.version()
    }

    pub fn write(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        self.0.write(|connection| cache::write(connection, values))
    }

    pub fn list(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        self.0.read(|connection| cache::list(connection, prefix))
    }
}

/// Returns `state` in the format of a SQLite store's [`Store::export`], by restoring it into a
/// temporary store.
pub fn export_state(state: &RestoredState) -> Result<Vec<u8>, StoreError> {
    let dir = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(|error| StoreError::io("export to", &std::env::temp_dir(), error))?;
    let store = SqliteStore::open(&dir.path().join(FILE_NAME))?;
    store.restore(0, state)?;
    Ok(store.export()?.unwrap_or_default())
}
