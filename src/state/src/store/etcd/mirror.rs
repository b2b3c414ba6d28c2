//! This process's copy of the store, from which all reads are served.

use std::{collections::BTreeMap, time::Instant};

use etcd_client::KeyValue;
use pooldeck_model::Epoch;
use serde::de::DeserializeOwned;

use super::layout::{
    self, CHECKPOINT, CHUNKS, Checkpoint, EPOCH, Entry, EpochRecord, HEAD, Head, Keys, LEADER, LOG,
    Stored, damaged,
};
use crate::store::{
    Commit, Revision, StoreError, Versioned,
    upgrade::{FORMAT, OLDEST_FORMAT, format_error},
};

/// How to replace an etcd store that is too old to upgrade.
const RECOVER_HINT: &str = "stop all captains, choose a new prefix in POOLDECK_STORE or `--store`, then run `pooldeck recover --from-servers` with the old recovery key as `--key`";

/// The keys below [`layout::META`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    pub head: Stored<Head>,
    pub epoch: Stored<EpochRecord>,
    pub checkpoint: Stored<Checkpoint>,
    /// The ID of the captain's etcd lease, unless it has expired or was released.
    pub lease: Option<i64>,
}

impl Meta {
    /// Extracts the metadata from a reply. Fails if the store's format is not supported.
    fn decode(keys: &Keys, pairs: &[KeyValue]) -> Result<Self, StoreError> {
        let find = |name| pairs.iter().find(|pair| keys.name(pair) == name);

        let head = find(HEAD).ok_or_else(|| damaged(format!("`{}` is missing", keys.of(HEAD))))?;
        let head = Stored::<Head>::decode(head)?;
        if !(OLDEST_FORMAT..=FORMAT).contains(&head.value.format) {
            return Err(format_error("the store", head.value.format, RECOVER_HINT));
        }

        // A new store has only its head.
        Ok(Self {
            head,
            epoch: decode_or_default(find(EPOCH))?,
            checkpoint: decode_or_default(find(CHECKPOINT))?,
            lease: find(LEADER).map(KeyValue::lease),
        })
    }

    /// Fails unless `epoch` is the latest and has not resigned.
    pub fn fence(&self, epoch: Epoch) -> Result<(), StoreError> {
        let latest = &self.epoch.value;
        if latest.epoch == epoch && latest.held {
            return Ok(());
        }
        Err(StoreError::Fenced {
            current: latest.epoch,
            stale: epoch,
        })
    }
}

fn decode_or_default<T: DeserializeOwned + Default>(
    pair: Option<&KeyValue>,
) -> Result<Stored<T>, StoreError> {
    match pair {
        Some(pair) => Stored::decode(pair),
        None => Ok(Stored::default()),
    }
}

/// An in-memory copy of the store's metadata and records.
pub struct Mirror {
    pub meta: Meta,
    pub records: BTreeMap<String, Versioned>,
    /// Counts the changes to `meta`.
    pub version: u64,
    /// About how many bytes the log has gained since the checkpoint.
    pub log_bytes: usize,
    /// When this copy was last known to be current.
    pub confirmed: Instant,
    /// Why the last attempt to update it failed, if it did.
    pub error: Option<StoreError>,
}

impl Mirror {
    /// Builds a mirror from the metadata, the chunks and the whole log.
    pub fn load(keys: &Keys, pairs: &[KeyValue]) -> Result<Self, StoreError> {
        let meta = Meta::decode(keys, pairs)?;
        let Checkpoint { id, revision } = meta.checkpoint.value.clone();
        let mut mirror = Self {
            meta: meta.clone(),
            records: BTreeMap::new(),
            version: 0,
            log_bytes: 0,
            confirmed: Instant::now(),
            error: None,
        };

        let has_checkpoint = meta.checkpoint.modified != 0;
        if has_checkpoint {
            // Chunks with another ID belong to an unfinished upload.
            let directory = format!("{CHUNKS}{id}/");
            let chunks: Vec<_> = pairs
                .iter()
                .filter(|pair| keys.name(pair).starts_with(&directory))
                .map(KeyValue::value)
                .collect();
            mirror.records = layout::decode(&chunks.concat())?;
        }

        // The records are those of the checkpoint's revision, so the log is replayed from there.
        mirror.meta.head.value.revision = revision;
        if !mirror.advance(keys, pairs)? {
            return Err(damaged("the log is incomplete"));
        }
        Ok(mirror)
    }

    pub const fn revision(&self) -> Revision {
        self.meta.head.value.revision
    }

    /// Applies the metadata and the newer log entries in `pairs`. Returns false and changes nothing
    /// if they do not continue this copy, for example because a checkpoint has replaced them.
    pub fn advance(&mut self, keys: &Keys, pairs: &[KeyValue]) -> Result<bool, StoreError> {
        let meta = Meta::decode(keys, pairs)?;
        // The format goes back if etcd is restored from a snapshot that predates an upgrade.
        if meta.head.value.format < self.meta.head.value.format {
            return Err(format_error(
                "the store",
                meta.head.value.format,
                RECOVER_HINT,
            ));
        }

        // Decode every entry before applying any, so that an error leaves this copy unchanged.
        let mut entries = Vec::new();
        for pair in pairs {
            if let Some(number) = keys.name(pair).strip_prefix(LOG) {
                let revision: Revision = number.parse().map_err(damaged)?;
                if revision > self.revision() {
                    entries.push((revision, layout::decode(pair.value())?, pair.value().len()));
                }
            }
        }

        // The log continues this copy only if it has an entry for each revision up to the head.
        let head = &meta.head.value;
        if head.fleet != self.meta.head.value.fleet
            || head.revision != self.revision() + entries.len() as u64
        {
            return Ok(false);
        }

        for (revision, entry, bytes) in entries {
            self.apply(revision, &entry, bytes);
        }
        if meta.checkpoint != self.meta.checkpoint {
            self.log_bytes = 0;
        }
        if meta != self.meta {
            self.version += 1;
        }

        self.meta = meta;
        self.confirmed = Instant::now();
        self.error = None;
        Ok(true)
    }

    /// Applies a log entry whose encoded size is `bytes`.
    pub fn apply(&mut self, revision: Revision, entry: &Entry<'_>, bytes: usize) {
        apply_writes(&mut self.records, revision, &entry.writes);
        self.log_bytes += bytes;
    }

    /// Checks the epoch and the preconditions of a commit against this copy.
    pub fn check(&self, commit: &Commit) -> Result<(), StoreError> {
        if let Some(epoch) = commit.epoch {
            self.meta.fence(epoch)?;
        }
        for (key, expected) in &commit.reads {
            if self.records.get(key).map_or(0, |record| record.revision) != *expected {
                return Err(StoreError::Conflict(key.clone()));
            }
        }
        Ok(())
    }
}

/// Applies `writes` to `records` at `revision`. A `None` value deletes its record.
pub fn apply_writes(
    records: &mut BTreeMap<String, Versioned>,
    revision: Revision,
    writes: &BTreeMap<String, Option<String>>,
) {
    for (key, value) in writes {
        match value.clone() {
            Some(value) => records.insert(key.clone(), Versioned { revision, value }),
            None => records.remove(key),
        };
    }
}
