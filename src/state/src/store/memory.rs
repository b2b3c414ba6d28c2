//! In-memory [`Store`] for the simulator and tests. It passes the same contract tests as SQLite.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use pooldeck_model::{Epoch, FleetId};

use super::{
    Commit, Lease, RestoredState, Revision, Store, StoreError, Versioned,
    host::{self, Clock},
    lease::LeaseRecord,
};

/// A thread-safe store that lasts as long as the process.
pub struct MemoryStore {
    clock: Clock,
    contents: Mutex<Contents>,
}

struct Contents {
    fleet: FleetId,
    records: BTreeMap<String, Versioned>,
    cache: BTreeMap<String, String>,
    revision: Revision,
    version: u64,
    lease: LeaseRecord,
}

impl MemoryStore {
    /// Creates an empty store with a new fleet ID.
    pub fn new() -> Result<Self, StoreError> {
        Ok(Self::with(host::new_fleet_id()?, host::clock()?))
    }

    /// Creates an empty store with the given fleet ID and lease clock.
    pub fn with(fleet: FleetId, clock: Clock) -> Self {
        Self {
            clock,
            contents: Mutex::new(Contents {
                fleet,
                records: BTreeMap::new(),
                cache: BTreeMap::new(),
                revision: 0,
                version: 0,
                lease: LeaseRecord::default(),
            }),
        }
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        // Changes are validated before the first write, so a poisoned lock still guards consistent
        // data.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for MemoryStore {
    fn fleet(&self) -> FleetId {
        self.contents().fleet.clone()
    }

    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        Ok(self.contents().records.get(key).cloned())
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        Ok(with_prefix(&self.contents().records, prefix))
    }

    fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        commit.check_size()?;
        let mut contents = self.contents();

        if let Some(epoch) = commit.epoch {
            contents.lease.fence(epoch)?;
        }
        for (key, expected) in &commit.reads {
            let actual = contents
                .records
                .get(key)
                .map_or(0, |record| record.revision);
            if actual != *expected {
                return Err(StoreError::Conflict(key.clone()));
            }
        }

        contents.revision += 1;
        contents.version += 1;
        let revision = contents.revision;
        for (key, value) in &commit.writes {
            match value.clone() {
                Some(value) => contents
                    .records
                    .insert(key.clone(), Versioned { revision, value }),
                None => contents.records.remove(key),
            };
        }
        Ok(())
    }

    fn version(&self) -> Result<u64, StoreError> {
        Ok(self.contents().version)
    }

    fn revision(&self) -> Result<Revision, StoreError> {
        Ok(self.contents().revision)
    }

    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        let mut contents = self.contents();
        contents.version += 1;
        for (key, value) in values {
            match value.clone() {
                Some(value) => contents.cache.insert(key.clone(), value),
                None => contents.cache.remove(key),
            };
        }
        Ok(())
    }

    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        Ok(with_prefix(&self.contents().cache, prefix))
    }

    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        let mut contents = self.contents();
        let Some(lease) = contents.lease.acquire(holder, (self.clock)()) else {
            return Ok(None);
        };
        let epoch = lease.epoch;
        contents.lease = lease;
        contents.version += 1;
        Ok(Some(epoch))
    }

    fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        let mut contents = self.contents();
        contents.lease = contents.lease.renew(epoch, (self.clock)())?;
        contents.version += 1;
        Ok(())
    }

    fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        let mut contents = self.contents();
        if let Some(lease) = contents.lease.resign(epoch) {
            contents.lease = lease;
            contents.version += 1;
        }
        Ok(())
    }

    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        Ok(self.contents().lease.status(&(self.clock)()))
    }

    fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError> {
        let mut contents = self.contents();
        let Some(lease) = contents.lease.restored(state.epoch, &(self.clock)()) else {
            return Err(StoreError::Fenced {
                current: contents.lease.epoch,
                stale: state.epoch,
            });
        };
        if contents.revision != expected {
            return Err(StoreError::Conflict("the store".to_owned()));
        }

        contents.lease = lease;
        contents.fleet = state.fleet.clone();
        contents.revision = contents.revision.max(state.revision) + 1;
        contents.version += 1;
        contents.records = state.records_at(contents.revision);

        // Cached observations belong to the previous fleet ID.
        contents.cache.clear();
        Ok(())
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// Copies the entries whose keys start with `prefix`.
pub(super) fn with_prefix<V: Clone>(
    map: &BTreeMap<String, V>,
    prefix: &str,
) -> BTreeMap<String, V> {
    map.range(prefix.to_owned()..)
        .take_while(|(key, _)| key.starts_with(prefix))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}
