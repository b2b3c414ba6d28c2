//! The SQLite cache of a backend whose records are elsewhere.

use std::{collections::BTreeMap, path::Path};

use super::{cache, file::Database, resolve_path, schema};
use crate::store::{StoreError, host};

/// A SQLite cache database for a store whose durable records are elsewhere.
pub struct CacheFile(Database);

impl CacheFile {
    /// Opens the file, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let path = resolve_path(path)?;
        let clock = host::clock()?;
        cache::open(&path, &clock().boot).map(Self)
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
