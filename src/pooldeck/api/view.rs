//! The fleet's state as shared by all requests. The store is read only while requests arrive.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use axum::body::Bytes;
use jiff::Timestamp;
use pooldeck_state::{
    commands::Visibility,
    status::FleetStatus,
    store::{
        Revision, Store, StoreError,
        replica::{Bucket, Digests, Entry, Update},
        snapshot::{Snapshot, status_entries},
    },
};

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
    read_at: Instant,
    records: Arc<Entries>,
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
        let previous = previous.filter(|it| it.snapshot().fleet.id == store.fleet());
        let (mut snapshot, mut records, old_cache) = match previous {
            Some(it) => (
                it.snapshot().clone(),
                Arc::clone(&it.records),
                Arc::clone(&it.cache),
            ),
            None => (Snapshot::empty(store), Arc::default(), Arc::default()),
        };
        let revision = store.revision()?;
        if revision != snapshot.revision {
            let listing = store.list("")?;
            snapshot.apply_listing(&listing, revision)?;
            let entries = listing.into_iter().map(|(key, it)| {
                let entry = Hashed::update(&records, &key, Some(it.revision), &it.value);
                (key, entry)
            });
            records = Arc::new(entries.collect());
        }
        snapshot.lease = store.lease()?;
        let mut cache = Entries::new();
        for (key, value) in status_entries(store)? {
            let entry = Hashed::update(&old_cache, &key, None, &value);
            if old_cache
                .get(&key)
                .is_none_or(|it| !Arc::ptr_eq(it, &entry))
            {
                snapshot.apply_cache_entry(&key, Some(&value))?;
            }
            cache.insert(key, entry);
        }
        for key in old_cache.keys().filter(|it| !cache.contains_key(*it)) {
            snapshot.apply_cache_entry(key, None)?;
        }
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
        let holders = snapshot.lease.as_ref().zip(snapshot.captain.as_ref());
        self.status.no_captain_since(self.at).is_none()
            && holders.is_some_and(|(lease, captain)| {
                lease.age <= pooldeck_state::store::LEASE_TTL && lease.holder == captain.holder
            })
    }

    /// Returns the response under `key`, calling `encode` only for the first request.
    pub fn response(&self, key: String, encode: impl Fn() -> ApiResult<Bytes>) -> ApiResult<Bytes> {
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
        let mut contents = vec![Vec::new(); usize::from(u8::MAX) + 1];
        for hashed in self.records.values().chain(self.cache.values()) {
            if visible.key(&hashed.entry.key) {
                let redacted = visible.redact(&hashed.entry)?;
                let entry = redacted.map_or_else(|| Arc::clone(hashed), Hashed::new);
                contents[usize::from(hashed.bucket)].push(entry);
            }
        }
        let buckets = (0..=u8::MAX).zip(contents).filter_map(|(id, entries)| {
            let digest = entries
                .iter()
                .map(|it| it.digest)
                .fold(0, u64::wrapping_add);
            (known.get(&id).copied().unwrap_or(0) != digest).then(|| {
                let entries = entries.iter().map(|it| it.entry.clone()).collect();
                (id, Bucket { digest, entries })
            })
        });
        Ok(Update {
            fleet: self.snapshot().fleet.id.clone(),
            lease: self.snapshot().lease.clone(),
            buckets: buckets.collect(),
        })
    }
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
            let is_current = age < MIN_REFRESH_INTERVAL
                || age < REFRESH_INTERVAL && store.revision()? == view.snapshot().revision;
            if is_current || age < MAX_AGE && self.reading.try_lock().is_err() {
                return Ok(view);
            }
        }
        self.read_since(store, Instant::now())
    }

    /// Returns a view that includes every commit so far.
    pub fn current(&self, store: &dyn Store) -> Result<Arc<View>, StoreError> {
        let (now, revision) = (Instant::now(), store.revision()?);
        let is_current = |view: &Arc<View>| {
            view.snapshot().revision == revision && view.read_at.elapsed() < REFRESH_INTERVAL
        };
        match self.latest().filter(is_current) {
            Some(view) => Ok(view),
            None => self.read_since(store, now),
        }
    }

    /// Returns a view whose read began at or after `since`. Concurrent callers share one read.
    fn read_since(&self, store: &dyn Store, since: Instant) -> Result<Arc<View>, StoreError> {
        let _reading = lock(&self.reading);
        let previous = self.latest();
        if let Some(view) = previous.as_ref().filter(|it| it.read_at >= since) {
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
