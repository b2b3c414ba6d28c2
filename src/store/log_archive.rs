//! Hands a log archive from the captain to a client, in the cache under the key of its command.
//!
//! The client deletes the entry when it reads it, and the captain when it prunes the command.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use super::{Store, StoreError, json, snapshot::decode};
use crate::model::logs::LogManifest;

#[derive(Serialize, Deserialize)]
struct Entry {
    manifest: LogManifest,
    /// In base64.
    archive: String,
}

fn key(command_key: &str) -> String {
    format!("logs/{command_key}")
}

pub fn write(
    store: &dyn Store,
    command_key: &str,
    manifest: LogManifest,
    archive: &[u8],
) -> Result<(), StoreError> {
    let archive = STANDARD.encode(archive);
    let entry = json(&Entry { manifest, archive })?;
    store.write_cache(&[(key(command_key), Some(entry))].into())
}

/// Returns the manifest and the tar.gz archive, or `None` if they have been deleted.
pub fn read(
    store: &dyn Store,
    command_key: &str,
) -> Result<Option<(LogManifest, Vec<u8>)>, StoreError> {
    let key = key(command_key);
    let Some(text) = store.read_cache(&key)?.remove(&key) else {
        return Ok(None);
    };
    let Entry { manifest, archive } = decode(&key, &text)?;
    let archive = STANDARD
        .decode(archive)
        .map_err(|error| StoreError::Backend(format!("failed to decode `{key}`: {error}")))?;
    Ok(Some((manifest, archive)))
}

pub fn delete(store: &dyn Store, command_key: &str) -> Result<(), StoreError> {
    store.write_cache(&[(key(command_key), None)].into())
}
