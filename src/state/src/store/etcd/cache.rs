//! The cache of an etcd store: a SQLite file on each host, tagged with the epoch that wrote it.
//!
//! Only the active captain's host has current observations. On any other host they date from an
//! earlier epoch, so they are hidden, and deleted when a captain there takes over.

use std::{collections::BTreeMap, path::Path};

use pooldeck_model::{Epoch, FleetId};
use serde::{Deserialize, Serialize};

use super::mirror::Meta;
use crate::store::{StoreError, json, record::cache_key, snapshot::decode, sqlite::CacheFile};

/// Key of [`Owner`].
const OWNER: &str = "owner";
/// Prefixes of the entries that describe the present. The rest is history.
const OBSERVATIONS: [&str; 4] = [
    cache_key::SERVERS,
    cache_key::POOLS,
    cache_key::BMCS,
    cache_key::CAPTAIN,
];

/// The prefix that matches every entry.
const EVERYTHING: &str = "";

/// The fleet and epoch whose observations a cache holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub fleet: FleetId,
    pub epoch: Epoch,
}

impl Owner {
    /// Returns the store's fleet and latest epoch.
    pub fn latest(meta: &Meta) -> Self {
        Self {
            fleet: meta.head.value.fleet.clone(),
            epoch: meta.epoch.value.epoch,
        }
    }
}

/// This host's cache file. Holds `None` if it was opened read-only and the file does not exist.
pub struct HostCache(Option<CacheFile>);

impl HostCache {
    /// Opens or creates the cache, and empties it if it belongs to another fleet.
    pub fn open(path: &Path, fleet: &FleetId) -> Result<Self, StoreError> {
        let cache = Self(Some(CacheFile::open(path)?));
        if cache.owner()?.is_none_or(|owner| owner.fleet != *fleet) {
            cache.clear(fleet)?;
        }
        Ok(cache)
    }

    pub fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        if !path.exists() {
            return Ok(Self(None));
        }
        Ok(Self(Some(CacheFile::open_read_only(path)?)))
    }

    pub fn version(&self) -> Result<u64, StoreError> {
        self.0.as_ref().map_or(Ok(0), CacheFile::version)
    }

    pub fn write(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        self.0.as_ref().ok_or(StoreError::ReadOnly)?.write(values)
    }

    /// Reads the entries under `prefix`, without observations unless they are from `latest`.
    pub fn read(
        &self,
        prefix: &str,
        latest: &Owner,
    ) -> Result<BTreeMap<String, String>, StoreError> {
        let owner = self.owner()?.filter(|owner| owner.fleet == latest.fleet);
        let Some(owner) = owner else {
            return Ok(BTreeMap::new());
        };

        let mut entries = self.list(prefix)?;
        entries.remove(OWNER);
        if owner != *latest {
            entries.retain(|key, _| !OBSERVATIONS.iter().any(|prefix| key.starts_with(prefix)));
        }
        Ok(entries)
    }

    pub fn owner(&self) -> Result<Option<Owner>, StoreError> {
        let text = self.list(OWNER)?.remove(OWNER);
        text.map(|text| decode(OWNER, &text)).transpose()
    }

    /// Makes `new` the owner of the cache. Observations are kept only if the cache is from the
    /// epoch just before, as after a restart on SQLite. A cache of another fleet is emptied.
    pub fn adopt(&self, new: &Owner) -> Result<(), StoreError> {
        match self.owner()?.filter(|owner| owner.fleet == new.fleet) {
            Some(owner) if owner.epoch.0 + 1 == new.epoch.0 => self.reset(&[], new),
            Some(_) => self.reset(&OBSERVATIONS, new),
            None => self.reset(&[EVERYTHING], new),
        }
    }

    /// Deletes all entries, and assigns the cache to `fleet` at epoch 0.
    pub fn clear(&self, fleet: &FleetId) -> Result<(), StoreError> {
        let owner = Owner {
            fleet: fleet.clone(),
            epoch: Epoch(0),
        };
        self.reset(&[EVERYTHING], &owner)
    }

    /// Atomically deletes the entries under `prefixes` and sets the owner.
    fn reset(&self, prefixes: &[&str], owner: &Owner) -> Result<(), StoreError> {
        let mut writes = BTreeMap::new();
        for prefix in prefixes {
            writes.extend(self.list(prefix)?.into_keys().map(|key| (key, None)));
        }
        writes.insert(OWNER.to_owned(), Some(json(owner)?));
        self.write(&writes)
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        match &self.0 {
            Some(file) => file.list(prefix),
            None => Ok(BTreeMap::new()),
        }
    }
}
