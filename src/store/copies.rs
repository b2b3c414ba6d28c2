
use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Revision, Store, StoreError, snapshot};
use crate::fleet::ServerName;

/// Cache key of [`StateBackupStatus`].
pub const BACKUP_STATUS_KEY: &str = "copies";

/// When and where the latest state backup was uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateBackupStatus {
    pub at: Timestamp,
    /// The store revision that was backed up.
    pub revision: Revision,
    pub servers: BTreeSet<ServerName>,
}

impl StateBackupStatus {
    /// Returns `None` if the cache has no record of a backup.
    pub fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let entry = store.read_cache(BACKUP_STATUS_KEY)?.remove(BACKUP_STATUS_KEY);
        entry.map(|text| snapshot::decode(BACKUP_STATUS_KEY, &text)).transpose()
    }
}
