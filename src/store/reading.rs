
use std::{collections::BTreeMap, panic::resume_unwind, thread};

use super::{
    Store, StoreError,
    record::InventoryRecord,
    snapshot::{Snapshot, status_entries},
};
use crate::fleet::{Fleet, Observed};

/// Keeps a [`Snapshot`] current, decoding only the values that changed.
#[derive(Debug)]
pub struct SnapshotReader {
    snapshot: Snapshot,
    /// Raw cache entries from the previous refresh.
    cache: BTreeMap<String, String>,
}

impl SnapshotReader {
    pub fn new(store: &dyn Store) -> Result<Self, StoreError> {
        let mut reader = Self {
            snapshot: Snapshot::read_durable(store)?,
            cache: BTreeMap::new(),
        };
        reader.refresh_cache(store)?;
        Ok(reader)
    }

    /// Refreshes the lease and cache, and the durable records if there was a commit.
    pub fn refresh(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        if store.revision()? != self.snapshot.revision {
            self.snapshot.refresh(store)?;
        }
        self.snapshot.lease = store.lease()?;
        self.refresh_cache(store)
    }

        pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    fn refresh_cache(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let cache = status_entries(store)?;
        for name in self.cache.keys().filter(|name| !cache.contains_key(*name)) {
            self.snapshot.apply_cache_entry(name, None)?;
        }
        for (name, text) in &cache {
            if self.cache.get(name) != Some(text) {
                self.snapshot.apply_cache_entry(name, Some(text))?;
            }
        }
        self.cache = cache;
        Ok(())
    }
}

impl Snapshot {
    /// Like [`Snapshot::read`], but decodes records and cache on two threads to shorten startup.
    pub fn read_parallel(store: &dyn Store) -> Result<Self, StoreError> {
        thread::scope(|scope| {
            let cache = scope.spawn(|| Self::read_cached(store));
            let durable = Self::read_durable(store)?;
            let cache = cache.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            Ok(Self {
                observed: cache.observed,
                captain: cache.captain,
                ..durable
            })
        })
    }

    fn read_cached(store: &dyn Store) -> Result<Self, StoreError> {
        let mut snapshot = Self::empty(store);
        snapshot.load_cache(store)?;
        Ok(snapshot)
    }

    pub(super) fn empty(store: &dyn Store) -> Self {
        Self {
            fleet: Fleet::empty(store.fleet()),
            observed: Observed::default(),
            runs: BTreeMap::new(),
            commands: BTreeMap::new(),
            inventory: InventoryRecord::default(),
            records: BTreeMap::new(),
            captain: None,
            lease: None,
            stop: None,
            recovered: None,
            acknowledged: BTreeMap::new(),
            audit_log: BTreeMap::new(),
            location: store.location(),
            revision: 0,
            revisions: BTreeMap::new(),
        }
    }

    /// Applies commits made since the last read. Leaves observed state unchanged.
    ///
    /// # Errors
    /// As [`Snapshot::read`]. A value that failed to decode is retried on the next call.
    pub fn refresh(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        // Read the revision first, so that the next refresh picks up a concurrent commit.
        let revision = store.revision()?;
        let durable = store.list("")?;
        if store.fleet() != self.fleet.id {
            // Recovery replaced the store's contents, so revisions are not comparable.
            let observed = std::mem::take(&mut self.observed);
            *self = Self::read_durable(store)?;
            self.observed = observed;
            return Ok(());
        }
        let known = self.revisions.keys();
        let deleted: Vec<String> = known
            .filter(|entry| !durable.contains_key(*entry))
            .cloned()
            .collect();
        for name in deleted {
            self.apply_record(&name, None, revision)?;
        }
        // Key order puts a run's record before its events.
        for (name, entry) in durable {
            if self.revisions.get(&name) == Some(&entry.revision) {
                continue;
            }
            if let Err(error) = self.apply_record(&name, Some(&entry.value), entry.revision) {
                self.revisions.remove(&name);
                return Err(error);
            }
        }
        self.rebuild_fleet();
        self.revision = revision;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;
    use crate::{
        fleet::{BootId, FleetId},
        store::{Commit, machine::BootTime, memory::MemoryStore},
    };

    fn store() -> MemoryStore {
        let clock = Arc::new(|| BootTime {
            boot: BootId("boot".to_owned()),
            uptime: Duration::from_secs(1),
        });
        MemoryStore::with(FleetId("f".to_owned()), clock)
    }

    #[test]
    fn incremental_refresh_matches_full_read() {
        let store = store();
        let mut reader = SnapshotReader::new(&store).unwrap();
        let cache = |values: &[(&str, Option<&str>)]| {
            let owned = |(key, value): &(&str, Option<&str>)| {
                ((*key).to_owned(), value.map(ToOwned::to_owned))
            };
            store.write_cache(&values.iter().map(owned).collect()).unwrap();
        };
        let mut assert_consistent = || {
            reader.refresh(&store).unwrap();
            let full = Snapshot::read(&store).unwrap();
            assert_eq!(format!("{:?}", reader.snapshot()), format!("{full:?}"));
            let parallel = Snapshot::read_parallel(&store).unwrap();
            assert_eq!(format!("{parallel:?}"), format!("{full:?}"));
            full
        };
        let server = r#"{"tried":"2026-11-21T12:41:07Z"}"#;
        let pool = r#"{"seen":null,"tried":null,"trouble":null,"nodes":{},"pending":0}"#;
        cache(&[("server/s1", Some(server)), ("pool/web", Some(pool))]);
        assert_consistent();
        cache(&[("server/s1", Some("{}")), ("server/s2", Some(server))]);
        assert_eq!(assert_consistent().observed.servers.len(), 2);
        cache(&[("server/s2", None), ("pool/web", None)]);
        assert!(assert_consistent().observed.pools.is_empty());
        let stop = r#"{"by":"me","at":"2026-11-21T12:41:07Z","all":false}"#;
        let writes = BTreeMap::from([("stop".to_owned(), Some(stop.to_owned()))]);
        store
            .commit(&Commit {
                writes,
                ..Commit::default()
            })
            .unwrap();
        assert!(assert_consistent().stop.is_some());
        let audit_entry = r#"{"by":"me","at":"2026-11-21T12:41:07Z","action":"protect web","rejection":null}"#;
        let writes = BTreeMap::from([
            ("stop".to_owned(), None),
            ("said/1".to_owned(), Some(audit_entry.to_owned())),
        ]);
        store
            .commit(&Commit {
                writes,
                ..Commit::default()
            })
            .unwrap();
        assert!(assert_consistent().stop.is_none());
        store.campaign("somebody").unwrap();
        assert!(assert_consistent().lease.is_some());
        cache(&[("server/s1", Some("nonsense"))]);
        assert!(reader.refresh(&store).is_err() && reader.refresh(&store).is_err());
    }
}
