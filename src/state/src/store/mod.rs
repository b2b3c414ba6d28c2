//! Persistent state shared by the captain and its clients.
//!
//! A [`Store`] has three parts: durable records with compare-and-swap commits, a cache of
//! observations, and the captain's lease. It never holds secrets, and a commit returns only
//! after it is on disk.
//!
//! The backends, [`sqlite`], `etcd` and [`memory`], know only keys and JSON text. [`record`] and
//! [`kind`] define the keys, and [`snapshot`] decodes the values into the typed view that most code
//! reads. [`upgrade`] converts a store to a newer format, whereas [`migrate`] moves a fleet to
//! another store.

pub mod actor;
pub mod atomic_write;
pub mod audit;
pub mod command;
pub mod decision;
pub mod disk;
mod error;
#[cfg(feature = "etcd")]
pub mod etcd;
pub mod etcd_url;
pub mod failover;
pub mod heartbeat;
pub mod host;
pub mod incident;
pub mod kind;
mod lease;
pub mod location;
pub mod log_archive;
pub mod memory;
pub mod metadata;
pub mod migrate;
pub mod pool_usage;
pub mod record;
pub mod replica;
pub mod snapshot;
pub mod sqlite;
pub mod upgrade;
pub mod usage;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use pooldeck_model::{Diagnostic, Epoch, FleetId};
use pooldeck_planner::ops::{Plan, Request};
use serde::{Deserialize, Serialize};

pub use self::{error::StoreError, record::json};

/// The number of the commit that last wrote a key; 0 if the key does not exist.
pub type Revision = u64;

/// Name of the notification settings, for [`Store::local_file`].
pub const NOTIFICATIONS_FILE: &str = "notifications.yaml";
/// Name of the key that encrypts the configuration in state backups, for [`Store::local_file`].
pub const RECOVERY_KEY_FILE: &str = "recovery.key";

/// A value and its revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    pub revision: Revision,
    /// JSON text.
    pub value: String,
}

/// An atomic change to several keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Commit {
    /// Preconditions: the revision each of these keys must still have.
    pub reads: BTreeMap<String, Revision>,
    /// New values; `None` deletes the key.
    pub writes: BTreeMap<String, Option<String>>,
    /// If set, the commit fails unless this epoch still holds the lease. Clients pass `None`.
    pub epoch: Option<Epoch>,
}

impl Commit {
    /// Fails with [`StoreError::TooLarge`] if a value exceeds [`MAX_RECORD_BYTES`].
    fn check_size(&self) -> Result<(), StoreError> {
        for (key, value) in &self.writes {
            if let Some(text) = value
                && text.len() > MAX_RECORD_BYTES
            {
                return Err(StoreError::TooLarge { key: key.clone() });
            }
        }
        Ok(())
    }
}

/// The contents that [`Store::restore`] writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredState {
    pub fleet: FleetId,
    /// The next captain gets a higher epoch than this.
    pub epoch: Epoch,
    /// Later commits get higher revisions than this, so that an old backup never looks newest.
    pub revision: Revision,
    pub records: BTreeMap<String, String>,
}

impl RestoredState {
    /// Returns the records as if the commit `revision` had written all of them.
    fn records_at(&self, revision: Revision) -> BTreeMap<String, Versioned> {
        self.records
            .clone()
            .into_iter()
            .map(|(key, value)| (key, Versioned { revision, value }))
            .collect()
    }
}

/// The captain's lease, as seen by a reader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub epoch: Epoch,
    /// Display name, such as `ops1 on jump1, pid 812`.
    pub holder: String,
    /// Time since the last renewal. [`Duration::MAX`] if the lease was released or predates a
    /// reboot. With etcd, it is the time since the lease was last seen, or `MAX` once it has expired.
    pub age: Duration,
}

/// Size limit for one durable record. The largest are plans, which can name every pod of a pool.
pub const MAX_RECORD_BYTES: usize = 8 << 20;

/// Number of most recent output lines kept per step.
pub const MAX_OUTPUT_LINES: usize = 200;

/// Free bytes below which the captain starts no new work.
pub const FREE_TO_START: u64 = 200_000_000;

/// Free bytes below which commits fail. Lower than [`FREE_TO_START`], so that a run can still
/// record why it is waiting.
pub const FREE_TO_COMMIT: u64 = 20_000_000;

/// How long a lease lasts without renewal.
pub const LEASE_TTL: Duration = Duration::from_secs(10);

/// A captain that plans and writes on behalf of a client which can only read a copy of the store.
pub trait Remote {
    /// Has the captain authorize the command, then execute or queue it.
    fn send(&self, submission: &command::Submission) -> Result<command::Sent, Diagnostic>;

    /// Removes a pending command. Returns `false` if the captain has already acted on it.
    fn withdraw(&self, key: &str) -> Result<bool, Diagnostic>;

    /// Has the captain plan the request. The copy may lack pools that the planner has to consider.
    fn plan(&self, request: &Request) -> Result<Plan, Diagnostic>;
}

/// A storage backend. All calls block, normally for milliseconds.
pub trait Store: Send + Sync {
    /// Returns the fleet ID, generated when the store was created.
    fn fleet(&self) -> FleetId;

    /// Returns the location for display, such as `/var/lib/pooldeck`.
    fn location(&self) -> String;

    /// Returns the path of a file that belongs with the store on this host, or `None` if the backend
    /// has no directory.
    fn local_file(&self, _name: &str) -> Option<PathBuf> {
        None
    }

    /// Returns the format of the stored records. See [`upgrade`].
    fn format(&self) -> Result<u32, StoreError> {
        Ok(upgrade::FORMAT)
    }

    /// Returns the captain behind this store, if the store is a copy read through the HTTP API.
    fn remote(&self) -> Option<&dyn Remote> {
        None
    }

    /// Returns the failover operations, if captains on several hosts can share this store.
    fn replicated(&self) -> Option<&dyn failover::Replicated> {
        None
    }

    /// Makes later reads include every write that has finished anywhere. Without it, a replicated
    /// store shows those of other processes about 100 ms late.
    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Reads one durable record.
    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError>;

    /// Reads the durable records whose keys start with `prefix`.
    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError>;

    /// Applies a commit atomically and durably.
    ///
    /// # Errors
    /// [`StoreError::Conflict`] if a precondition fails, [`StoreError::Fenced`] if the epoch is
    /// stale, [`StoreError::Full`] if disk space is low, [`StoreError::TooLarge`] if a value
    /// exceeds [`MAX_RECORD_BYTES`].
    fn commit(&self, commit: &Commit) -> Result<(), StoreError>;

    /// Returns a number that changes whenever any process writes records, cache or lease. Cheap
    /// enough to poll ten times per second.
    fn version(&self) -> Result<u64, StoreError>;

    /// Returns the latest commit's number. Cache and lease writes do not change it.
    fn revision(&self) -> Result<Revision, StoreError>;

    /// Writes cache entries without syncing. The last writer wins; `None` deletes.
    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError>;

    /// Reads the cache entries whose keys start with `prefix`.
    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError>;

    /// Acquires the lease and returns a new, higher epoch, or `None` if the lease is held.
    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError>;

    /// Extends the lease. Fails with [`StoreError::Fenced`] if `epoch` no longer holds it.
    fn renew(&self, epoch: Epoch) -> Result<(), StoreError>;

    /// Releases the lease so that the next captain need not wait for it to expire.
    fn resign(&self, epoch: Epoch) -> Result<(), StoreError>;

    /// Returns the current or most recent lease.
    fn lease(&self) -> Result<Option<Lease>, StoreError>;

    /// Atomically replaces the fleet ID and all records, which have the current format, and clears
    /// the cache.
    ///
    /// # Errors
    /// [`StoreError::Fenced`] if the lease is held, [`StoreError::Conflict`] if the store's
    /// revision is not `expected`.
    fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError>;

    /// Returns the free disk space, or `None` if unknown or not applicable.
    fn free_bytes(&self) -> Option<u64>;

    /// Returns the metadata of the files that hold the store on this host, if there are any.
    fn files(&self) -> Vec<disk::StoreFile> {
        Vec::new()
    }

    /// Scans the whole store and returns any integrity errors.
    fn check_integrity(&self) -> Result<Vec<String>, StoreError> {
        Ok(Vec::new())
    }

    /// Returns whether the records outlive the process. Only such a store is backed up.
    fn is_durable(&self) -> bool {
        false
    }
}
