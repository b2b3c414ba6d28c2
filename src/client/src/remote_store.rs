//! A read-only copy of the store, kept current through the HTTP API.
//!
//! It has only what the token may see. Changes and plans go to the captain as a [`Remote`].
//!
//! The entries are grouped into buckets. A read of an outdated copy sends the digest of each bucket,
//! and the captain returns those that differ. An entry with a revision is a record; one without
//! belongs to the cache.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::{Diagnostic, Epoch, ErrorKind, FleetId};
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::store::{
    Commit, Lease, Remote, RestoredState, Revision, Store, StoreError, Versioned,
    command::{CommandKind, PlanConfirmation, Sent, Submission},
    record::cache_key,
    replica::{Digests, Entry, Update},
};
use reqwest::Method;

use crate::ApiClient;

/// How long after an update reads are served from the copy without asking the captain.
const MAX_AGE: Duration = Duration::from_millis(250);

/// How long a client that was connected waits for a restart or for a standby to take over.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A [`Store`] that reads from a local copy of the captain's records. Commits and lease operations
/// fail; changes go through [`Remote`].
pub struct RemoteStore {
    api: ApiClient,
    copy: Mutex<Replica>,
}

struct Replica {
    /// The latest update, with the buckets of all earlier ones.
    state: Update,
    updated: Instant,
    /// This client has changed something since the update.
    is_outdated: bool,
    /// Counts the updates that changed a record.
    revision: Revision,
    /// Counts the updates that changed anything.
    version: u64,
}

impl Replica {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.state
            .buckets
            .values()
            .flat_map(|bucket| &bucket.entries)
    }

    fn digests(&self) -> Digests {
        self.state
            .buckets
            .iter()
            .map(|(id, bucket)| (*id, bucket.digest))
            .collect()
    }

    /// Replaces the buckets that `update` contains, and advances the counters that readers poll.
    fn apply(&mut self, mut update: Update) {
        fn records(entries: &[Entry]) -> impl Iterator<Item = (&String, Revision)> {
            entries
                .iter()
                .filter_map(|entry| Some((&entry.key, entry.revision?)))
        }

        let changes_records = update.buckets.iter().any(|(id, new)| {
            let old = self
                .state
                .buckets
                .get(id)
                .map_or(&[][..], |bucket| &bucket.entries);
            !records(old).eq(records(&new.entries))
        });
        self.revision += u64::from(changes_records);
        self.version += u64::from(!update.buckets.is_empty());

        self.state.buckets.append(&mut update.buckets);
        self.state.fleet = update.fleet;
        self.state.lease = update.lease;
        self.updated = Instant::now();
        self.is_outdated = false;
    }
}

impl RemoteStore {
    /// Downloads the first copy.
    pub fn connect(api: ApiClient) -> Result<Self, StoreError> {
        let state = fetch(&api, &Digests::new()).map_err(StoreError::Api)?;
        let copy = Mutex::new(Replica {
            state,
            updated: Instant::now(),
            is_outdated: false,
            revision: 1,
            version: 1,
        });
        Ok(Self { api, copy })
    }

    fn lock(&self) -> MutexGuard<'_, Replica> {
        self.copy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the copy, after updating it if it is outdated. While no captain is available, it
    /// retries until [`FAILOVER_TIMEOUT`] has passed since the last update.
    fn current(&self) -> Result<MutexGuard<'_, Replica>, StoreError> {
        let mut copy = self.lock();
        while copy.is_outdated || copy.updated.elapsed() > MAX_AGE {
            match fetch(&self.api, &copy.digests()) {
                Ok(update) => {
                    copy.apply(update);
                    break;
                }
                Err(error)
                    if error.kind == ErrorKind::Unavailable
                        && copy.updated.elapsed() < FAILOVER_TIMEOUT =>
                {
                    thread::sleep(RETRY_INTERVAL);
                }
                Err(error) => return Err(StoreError::Api(error)),
            }
        }
        Ok(copy)
    }
}

fn fetch(api: &ApiClient, digests: &Digests) -> Result<Update, Diagnostic> {
    api.query("internal/replica", digests)
}

/// Returns the entry as a record, or `None` if it belongs to the cache.
fn versioned(entry: &Entry) -> Option<Versioned> {
    Some(Versioned {
        revision: entry.revision?,
        value: entry.value.to_string(),
    })
}

fn unsupported<T>() -> Result<T, StoreError> {
    Err(StoreError::location(
        "this command does not work through the API",
        "run it on the captain's host, without `--api` and POOLDECK_API",
    ))
}

impl Remote for RemoteStore {
    fn send(&self, submission: &Submission) -> Result<Sent, Diagnostic> {
        // The API makes every plan itself, so a confirmation names the plan only by its digest.
        let result = if let CommandKind::Confirm(plan) = &submission.kind {
            let confirmation = PlanConfirmation {
                digest: PlanConfirmation::digest_of(plan)?.0,
                typed: submission.typed.clone(),
            };
            self.api
                .call(&Method::POST, "internal/confirmations", Some(&confirmation))
        } else {
            self.api
                .call(&Method::POST, "internal/changes", Some(submission))
        };

        // Even a request that failed may have been executed.
        self.lock().is_outdated = true;

        // The response is a bare string, whose meaning depends on the command.
        let text = result?;
        Ok(if submission.kind.is_direct() {
            Sent::Done { message: text }
        } else {
            Sent::Queued { key: text }
        })
    }

    fn withdraw(&self, key: &str) -> Result<bool, Diagnostic> {
        let result = self
            .api
            .call(&Method::POST, "internal/withdrawals", Some(&key));
        self.lock().is_outdated = true;
        result
    }

    fn plan(&self, request: &Request) -> Result<Plan, Diagnostic> {
        self.api.query("internal/plans", request)
    }
}

impl Store for RemoteStore {
    fn fleet(&self) -> FleetId {
        self.lock().state.fleet.clone()
    }

    fn location(&self) -> String {
        self.api.url().to_string()
    }

    fn remote(&self) -> Option<&dyn Remote> {
        Some(self)
    }

    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        let copy = self.current()?;
        Ok(copy
            .entries()
            .filter(|entry| entry.key == key)
            .find_map(versioned))
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        let copy = self.current()?;
        Ok(copy
            .entries()
            .filter(|entry| entry.key.starts_with(prefix))
            .filter_map(|entry| Some((entry.key.clone(), versioned(entry)?)))
            .collect())
    }

    fn version(&self) -> Result<u64, StoreError> {
        Ok(self.current()?.version)
    }

    fn revision(&self) -> Result<Revision, StoreError> {
        Ok(self.current()?.revision)
    }

    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        Ok(self.current()?.state.lease.clone())
    }

    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        let copy = self.current()?;
        if !cache_key::is_status(prefix) {
            // Step output and usage history are large, and only some screens need them.
            drop(copy);
            return self
                .api
                .query("internal/cache", &prefix)
                .map_err(StoreError::Api);
        }

        Ok(copy
            .entries()
            .filter(|entry| entry.revision.is_none() && entry.key.starts_with(prefix))
            .map(|entry| (entry.key.clone(), entry.value.to_string()))
            .collect())
    }

    /// Discards the write. Clients write the cache only to postpone the captain's idle exit and to
    /// delete log archives. A captain that serves the API never exits when idle, and deletes the
    /// archives itself.
    fn write_cache(&self, _: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        Ok(())
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn commit(&self, _: &Commit) -> Result<(), StoreError> {
        unsupported()
    }

    fn campaign(&self, _: &str) -> Result<Option<Epoch>, StoreError> {
        unsupported()
    }

    fn renew(&self, _: Epoch) -> Result<(), StoreError> {
        unsupported()
    }

    fn resign(&self, _: Epoch) -> Result<(), StoreError> {
        unsupported()
    }

    fn restore(&self, _: Revision, _: &RestoredState) -> Result<(), StoreError> {
        unsupported()
    }
}
