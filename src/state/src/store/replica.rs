//! The protocol that copies the store's entries to a client of the HTTP API.
//!
//! Keys are spread over 256 buckets. The client sends a digest of each bucket that it has, and the
//! server answers with the contents of those that differ. The server keeps no state per client, so
//! deletions, scope changes and captain failover need no special handling.

use std::{collections::BTreeMap, sync::Arc};

use pooldeck_model::FleetId;
use serde::{Deserialize, Serialize};

use super::{Lease, Revision};

/// A durable record or a cache entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub key: String,
    /// The record's revision, or `None` for a cache entry.
    pub revision: Option<Revision>,
    /// JSON text.
    pub value: Arc<str>,
}

impl Entry {
    /// Returns the entry's bucket, which depends only on its key.
    pub fn bucket(&self) -> u8 {
        hash(&self.key).to_le_bytes()[0]
    }

    /// Returns a number that changes with the entry. A bucket's digest is the wrapping sum of these.
    pub fn digest(&self) -> u64 {
        hash(&(&self.key, self.revision, &self.value))
    }
}

/// Hashes `value`. Only the server computes hashes, so the algorithm need not be stable.
fn hash(value: &impl std::hash::Hash) -> u64 {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The digest that the client last received for each bucket.
pub type Digests = BTreeMap<u8, u64>;

/// The server's answer to [`Digests`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Update {
    pub fleet: FleetId,
    pub lease: Option<Lease>,
    /// The buckets whose digest differs.
    pub buckets: BTreeMap<u8, Bucket>,
}

/// All visible entries of one bucket, and the wrapping sum of their digests.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Bucket {
    pub digest: u64,
    pub entries: Vec<Entry>,
}
