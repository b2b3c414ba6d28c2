
use super::{Commit, StoreError, snapshot::Snapshot};

/// Encodes a value for storage.
pub fn json<T: serde::Serialize>(value: &T) -> Result<String, StoreError> {
    serde_json::to_string(value).map_err(|error| StoreError::Backend(error.to_string()))
}

impl Commit {
    /// Adds a write (`None` deletes) that conflicts if the key changed since `snapshot` was read.
    pub fn put(&mut self, snapshot: &Snapshot, key: String, value: Option<String>) {
        let revision = snapshot.revisions.get(&key).copied().unwrap_or(0);
        self.reads.insert(key.clone(), revision);
        self.writes.insert(key, value);
    }
}
