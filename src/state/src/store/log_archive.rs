//! Hands a log archive from the captain to a client, in the cache under the key of its command.
//!
//! The client deletes the entry when it reads it, and the captain when it prunes the command.
//! Others may be able to read the store, so the archive is encrypted to a key in the client's memory.

use std::{io::Write, sync::LazyLock};

use age::x25519::Identity;
use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_model::{Diagnostic, ErrorKind, Recipient, cluster::logs::LogManifest};
use serde::{Deserialize, Serialize};

use super::{Store, StoreError, json, snapshot::decode};

#[expect(
    deprecated,
    reason = "a post-quantum key would add 2 kB to each command"
)]
static KEY: LazyLock<Identity> = LazyLock::new(Identity::generate);

/// Returns the key to which a captain must encrypt the archives that this process reads.
pub fn recipient() -> Result<Recipient, Diagnostic> {
    KEY.to_public().to_string().parse()
}

/// Encrypts a log archive with the age public key of the client that requested it. See [`recipient`].
pub fn encrypt(recipient: &Recipient, archive: &[u8]) -> Result<Vec<u8>, Diagnostic> {
    let key = recipient.key()?;
    let encryptor =
        age::Encryptor::with_recipients([&*key].into_iter()).map_err(encryption_error)?;

    let mut writer = encryptor
        .wrap_output(Vec::new())
        .map_err(encryption_error)?;
    writer.write_all(archive).map_err(encryption_error)?;
    writer.finish().map_err(encryption_error)
}

fn encryption_error(cause: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(ErrorKind::Internal, "failed to encrypt the logs").with_cause(cause)
}

#[derive(Serialize, Deserialize)]
struct Entry {
    manifest: LogManifest,
    /// In base64.
    archive: String,
}

fn key(command_key: &str) -> String {
    format!("logs/{command_key}")
}

/// Stores an archive that [`encrypt`] has returned, for the client that submitted the command.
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

/// Returns the manifest and the decrypted tar.gz archive, or `None` if they have been deleted.
pub fn read(
    store: &dyn Store,
    command_key: &str,
) -> Result<Option<(LogManifest, Vec<u8>)>, StoreError> {
    let key = key(command_key);
    let Some(text) = store.read_cache(&key)?.remove(&key) else {
        return Ok(None);
    };
    let Entry { manifest, archive } = decode(&key, &text)?;

    let failed = |cause: String| StoreError::Backend(format!("failed to decode `{key}`: {cause}"));
    let archive = STANDARD
        .decode(archive)
        .map_err(|error| failed(error.to_string()))?;
    let archive = age::decrypt(&*KEY, &archive).map_err(|error| failed(error.to_string()))?;
    Ok(Some((manifest, archive)))
}

pub fn delete(store: &dyn Store, command_key: &str) -> Result<(), StoreError> {
    store.write_cache(&[(key(command_key), None)].into())
}
