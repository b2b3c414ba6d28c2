//! The fleet's state as shared by all requests. The store is read only while requests arrive.
//!
//! A [`View`] holds the store's contents twice: decoded for the handlers, and as raw entries for
//! the replicas of `--api` clients. It is never updated. [`ViewCache`] replaces it with a new one,
//! and a request keeps the view that it started with.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use axum::body::Bytes;
use jiff::Timestamp;
use pooldeck_commands::Visibility;
use pooldeck_state::store::{
    LEASE_TTL, Revision, Store, StoreError,
    replica::{Bucket, Digests, Entry, Update},
    snapshot::{Snapshot, status_entries},
};
use pooldeck_status::FleetStatus;

use super::error::ApiResult;

/// Age at which a view is read again even without a new commit. The captain stores its observations
/// this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Age below which [`ViewCache::recent`] reuses a view without checking for commits. A run commits
/// several times per second.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum age of a view that is served while another request reads the next one.
const MAX_AGE: Duration = Duration::from_secs(3);

/// The store's contents at one time.
pub struct View {
    pub status: FleetStatus,
    /// When the store was read.
    pub at: Timestamp,
    /// When the read began, which determines the view's age.
    read_at: Instant,
    /// The durable records.
    records: Arc<Entries>,
    /// The cache entries that a snapshot includes: the observations and the captain's heartbeat.
    cache: Arc<Entries>,
    /// Encoded responses, by path and scope.
    responses: Mutex<HashMap<String, Arc<OnceLock<Bytes>>>>,
}

type Entries = BTreeMap<String, Arc<Hashed>>;

/// An entry with its precomputed bucket and digest.
struct Hashed {
    entry: Entry,
    bucket: u8,
    digest: u64,
}

impl Hashed {
    fn new(entry: Entry) -> Arc<Self> {
        Arc::new(Self {
            bucket: entry.bucket(),
            digest: entry.digest(),
            entry,
        })
    }

    /// Returns the hashed entry for `key`, reusing the one in `known` if it is unchanged.
    fn update(known: &Entries, key: &str, revision: Option<Revision>, value: &str) -> Arc<Self> {
        match known.get(key) {
            Some(old) if old.entry.revision == revision && *old.entry.value == *value => {
                Arc::clone(old)
            }
            _ => Self::new(Entry {
                key: key.to_owned(),
                revision,
                value: value.into(),
            }),
        }
    }
}

impl View {
    /// Reads the store, decoding only what has changed since `previous`.
    fn read(store: &dyn Store, previous: Option<&Self>) -> Result<Self, StoreError> {
        let read_at = Instant::now();

        let mut snapshot;
        let mut records = Arc::default();
        let mut old_cache = Arc::default();
        if let Some(previous) = previous
            && previous.snapshot().fleet.id == store.fleet()
        {
            snapshot = previous.snapshot().clone();
            records = Arc::clone(&previous.records);
            old_cache = Arc::clone(&previous.cache);
        } else {
            snapshot = Snapshot::empty(store);
        }

        // The revision is read before the records. A commit in between then causes another read,
        // instead of being missed.
        let revision = store.revision()?;
        if revision != snapshot.revision {
            records = Arc::new(read_records(store, revision, &records, &mut snapshot)?);
        }

        // The lease and the observations can change without a new revision.
        snapshot.lease = store.lease()?;
        let cache = read_cache(store, &old_cache, &mut snapshot)?;

        let at = Timestamp::now();
        Ok(Self {
            status: FleetStatus::new(snapshot, at),
            at,
            read_at,
            records,
            cache: Arc::new(cache),
            responses: Mutex::default(),
        })
    }

    pub const fn snapshot(&self) -> &Snapshot {
        &self.status.snapshot
    }

    /// Returns whether the observations come from the captain that holds the lease. A standby has
    /// none, or those of its last term.
    pub fn is_active(&self) -> bool {
        let snapshot = self.snapshot();
        let (Some(lease), Some(captain)) = (&snapshot.lease, &snapshot.captain) else {
            return false;
        };
        self.status.is_captain_running(self.at)
            && lease.age <= LEASE_TTL
            && lease.holder == captain.holder
    }

    /// Returns the response under `key`, calling `encode` only for the first request.
    pub fn response(&self, key: String, encode: impl Fn() -> ApiResult<Bytes>) -> ApiResult<Bytes> {
        // The map is unlocked before encoding, so only requests for the same key wait.
        let cell = Arc::clone(lock(&self.responses).entry(key).or_default());

        // No JSON document is empty, so that marks an error. Errors are not cached.
        let bytes = cell.get_or_init(|| encode().unwrap_or_default());
        if bytes.is_empty() {
            encode()
        } else {
            Ok(bytes.clone())
        }
    }

    /// Returns the visible entries of the buckets that differ from `known`.
    pub fn update(&self, visible: &Visibility<'_>, known: &Digests) -> Result<Update, StoreError> {
        // The digests must cover what this client receives, so a redacted entry is hashed again.
        let mut contents = vec![Vec::new(); usize::from(u8::MAX) + 1];
        for hashed in self.records.values().chain(self.cache.values()) {
            if !visible.key(&hashed.entry.key) {
                continue;
            }
            let entry = match visible.redact(&hashed.entry)? {
                Some(redacted) => Hashed::new(redacted),
                None => Arc::clone(hashed),
            };
            contents[usize::from(hashed.bucket)].push(entry);
        }

        let mut buckets = BTreeMap::new();
        for (id, entries) in (0..=u8::MAX).zip(contents) {
            let digest = entries
                .iter()
                .map(|hashed| hashed.digest)
                .fold(0, u64::wrapping_add);
            // A bucket that the client does not list counts as empty, and so has the digest 0.
            if known.get(&id).copied().unwrap_or(0) != digest {
                let entries = entries.iter().map(|hashed| hashed.entry.clone()).collect();
                buckets.insert(id, Bucket { digest, entries });
            }
        }

        Ok(Update {
            fleet: self.snapshot().fleet.id.clone(),
            lease: self.snapshot().lease.clone(),
            buckets,
        })
    }
}

/// Reads the durable records into `snapshot`, and returns their entries.
fn read_records(
    store: &dyn Store,
    revision: Revision,
    previous: &Entries,
    snapshot: &mut Snapshot,
) -> Result<Entries, StoreError> {
    let listing = store.list("")?;
    snapshot.apply_listing(&listing, revision)?;

    let entries = listing.into_iter().map(|(key, record)| {
        let entry = Hashed::update(previous, &key, Some(record.revision), &record.value);
        (key, entry)
    });
    Ok(entries.collect())
}

/// Returns the cached observations, and applies to `snapshot` how they differ from `previous`.
fn read_cache(
    store: &dyn Store,
    previous: &Entries,
    snapshot: &mut Snapshot,
) -> Result<Entries, StoreError> {
    let mut cache = Entries::new();
    for (key, value) in status_entries(store)? {
        let entry = Hashed::update(previous, &key, None, &value);
        let is_unchanged = previous
            .get(&key)
            .is_some_and(|old| Arc::ptr_eq(old, &entry));
        if !is_unchanged {
            snapshot.apply_cache_entry(&key, Some(&value))?;
        }
        cache.insert(key, entry);
    }

    for deleted in previous.keys().filter(|key| !cache.contains_key(*key)) {
        snapshot.apply_cache_entry(deleted, None)?;
    }
    Ok(cache)
}

/// How up to date a request's [`View`] must be.
#[derive(Clone, Copy)]
pub enum Freshness {
    /// Normally up to a second old. See [`ViewCache::recent`].
    Recent,
    /// Includes every commit so far. See [`ViewCache::current`].
    Current,
}

/// Holds the latest [`View`].
#[derive(Default)]
pub struct ViewCache {
    latest: Mutex<Option<Arc<View>>>,
    /// Held while the store is read.
    reading: Mutex<()>,
}

impl ViewCache {
    /// Returns a view that is normally up to a second old.
    pub fn recent(&self, store: &dyn Store) -> Result<Arc<View>, StoreError> {
        if let Some(view) = self.latest() {
            let age = view.read_at.elapsed();
            if age < MIN_REFRESH_INTERVAL {
                return Ok(view);
            }
            if age < REFRESH_INTERVAL && store.revision()? == view.snapshot().revision {
                return Ok(view);
            }

            // If another request is already reading the store, this one need not wait for it.
            if age < MAX_AGE && self.reading.try_lock().is_err() {
                return Ok(view);
            }
        }

        self.read_since(store, Instant::now())
    }

    /// Returns a view that includes every commit so far.
    pub fn current(&self, store: &dyn Store) -> Result<Arc<View>, StoreError> {
        let now = Instant::now();
        let revision = store.revision()?;
        if let Some(view) = self.latest()
            && view.snapshot().revision == revision
            && view.read_at.elapsed() < REFRESH_INTERVAL
        {
            return Ok(view);
        }

        self.read_since(store, now)
    }

    /// Returns a view whose read began at or after `since`. Concurrent callers share one read.
    fn read_since(&self, store: &dyn Store, since: Instant) -> Result<Arc<View>, StoreError> {
        let _reading = lock(&self.reading);

        // Another request may have read the store while this one waited for the lock.
        let previous = self.latest();
        if let Some(view) = &previous
            && view.read_at >= since
        {
            return Ok(Arc::clone(view));
        }

        let view = View::read(store, previous.as_deref()).map(Arc::new);
        // After an error, the next request reads everything again.
        *lock(&self.latest) = view.as_ref().ok().cloned();
        view
    }

    fn latest(&self) -> Option<Arc<View>> {
        lock(&self.latest).clone()
    }
}

/// Locks a mutex, ignoring poisoning. Its contents must stay valid if a request panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
