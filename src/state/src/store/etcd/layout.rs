//! The keys below `/PREFIX/` and their values.
//!
//! One etcd key per record would limit a commit to 128 records. Instead each commit is one log
//! entry, and the records are the latest checkpoint plus the entries after it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    io::{Read, Write},
};

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, TxnOp};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use pooldeck_model::{Epoch, FleetId, text::json_bytes};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::store::{Revision, StoreError, upgrade::FORMAT};

/// Prefix of the four metadata keys below.
pub const META: &str = "meta/";
/// Key of [`Head`].
pub const HEAD: &str = "meta/head";
/// Key of [`EpochRecord`].
pub const EPOCH: &str = "meta/epoch";
/// Key that is attached to the active captain's etcd lease, and expires with it.
pub const LEADER: &str = "meta/leader";
/// Key of [`Checkpoint`].
pub const CHECKPOINT: &str = "meta/checkpoint";
/// Prefix of [`Entry`] values, by revision.
pub const LOG: &str = "log/";
/// Prefix of `ID/NUMBER`, the pieces of a checkpoint.
pub const CHUNKS: &str = "chunk/";
/// Prefix of the running captains. Each key is attached to a lease.
pub const CAPTAINS: &str = "captain/";

/// Maximum size of a log entry or checkpoint chunk. It leaves room within etcd's default
/// `--max-request-bytes` of 1.5 MiB.
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// Size from which values are compressed with gzip. Smaller ones stay plain JSON, which
/// `etcdctl get` can show.
const COMPRESS_FROM_BYTES: usize = 64 << 10;
/// The first two bytes of gzip data (RFC 1952, section 2.3.1).
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The store's format version, fleet and latest revision. Every commit replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub format: u32,
    pub fleet: FleetId,
    pub revision: Revision,
}

impl Head {
    pub const fn new(fleet: FleetId, revision: Revision) -> Self {
        Self {
            format: FORMAT,
            fleet,
            revision,
        }
    }
}

/// The latest epoch. It outlives the lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRecord {
    pub epoch: Epoch,
    pub holder: String,
    /// False once the holder has resigned.
    pub held: bool,
    /// A random ID that distinguishes two campaigns for the same epoch.
    pub id: String,
}

/// Points to the chunks under `chunk/ID/`, which hold all records as of `revision`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub id: String,
    pub revision: Revision,
}

/// The log entry of one commit.
#[derive(Debug, Serialize, Deserialize)]
pub struct Entry<'a> {
    /// A random ID, by which a writer recognizes its own commit after a timeout.
    pub id: String,
    pub writes: Cow<'a, BTreeMap<String, Option<String>>>,
}

/// A decoded value and etcd's revision of it, which is 0 if the key does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stored<T> {
    pub value: T,
    pub modified: i64,
}

impl<T: DeserializeOwned> Stored<T> {
    pub fn decode(pair: &KeyValue) -> Result<Self, StoreError> {
        Ok(Self {
            value: decode(pair.value())?,
            modified: pair.mod_revision(),
        })
    }
}

/// Builds the keys of one store.
pub struct Keys(String);

impl Keys {
    pub fn new(prefix: &str) -> Self {
        Self(format!("/{prefix}/"))
    }

    /// Returns the full key of `name`, with the store's prefix.
    pub fn of(&self, name: &str) -> String {
        format!("{}{name}", self.0)
    }

    /// Returns the first key after all those that start with `directory`, which ends in `/`.
    pub fn end_of(&self, directory: &str) -> String {
        // `0` is the character after `/`.
        self.of(&format!("{}0", directory.trim_end_matches('/')))
    }

    /// Returns the key of the log entry for `revision`. Zero padding makes keys sort by revision.
    pub fn entry(&self, revision: Revision) -> String {
        self.of(&format!("{LOG}{revision:020}"))
    }

    /// Returns the key of `pair` without the store's prefix.
    pub fn name<'a>(&self, pair: &'a KeyValue) -> &'a str {
        let key = pair.key_str().unwrap_or_default();
        key.strip_prefix(&self.0).unwrap_or_default()
    }

    /// Returns the operation that reads all keys under `directory`.
    pub fn list(&self, directory: &str) -> TxnOp {
        TxnOp::get(self.of(directory), Some(GetOptions::new().with_prefix()))
    }

    /// The condition that `name` was last written at etcd's revision `modified`.
    pub fn unchanged(&self, name: &str, modified: i64) -> Compare {
        Compare::mod_revision(self.of(name), CompareOp::Equal, modified)
    }

    /// The condition that `name` does not exist.
    pub fn absent(&self, name: &str) -> Compare {
        self.unchanged(name, 0)
    }
}

/// Encodes a value as JSON, compressed if it is large.
pub fn encode(value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    let failed = |error: std::io::Error| StoreError::Backend(error.to_string());
    let text = serde_json::to_vec(value).map_err(|error| failed(error.into()))?;
    if text.len() < COMPRESS_FROM_BYTES {
        return Ok(text);
    }

    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&text).map_err(failed)?;
    encoder.finish().map_err(failed)
}

/// Decodes a value that [`encode`] wrote, whether or not it is compressed.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    if !bytes.starts_with(&GZIP_MAGIC) {
        return json_bytes::parse(bytes).map_err(damaged);
    }

    let mut text = Vec::new();
    GzDecoder::new(bytes)
        .read_to_end(&mut text)
        .map_err(damaged)?;
    json_bytes::parse(&text).map_err(damaged)
}

/// Returns the error for keys in etcd that are missing or cannot be decoded.
pub fn damaged(cause: impl std::fmt::Display) -> StoreError {
    StoreError::location(
        format!("the store's keys in etcd were changed or deleted: {cause}"),
        "restore etcd from a snapshot, or use `recover --from-servers` with a new prefix",
    )
}
