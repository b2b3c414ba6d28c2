//! Keeps the mirror current, and writes commits, checkpoints and the lease to etcd.
//!
//! A write is checked against the mirror. Its transaction then requires that the keys behind that
//! check are unchanged, so a stale mirror causes a retry and never a wrong result.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use etcd_client::{Compare, DeleteOptions, Error, GetOptions, PutOptions, Txn, TxnOp};
use pooldeck_model::Epoch;

use super::{
    connection::{ATTEMPT_TIMEOUT, Connection},
    layout::{
        CHECKPOINT, CHUNKS, Checkpoint, EPOCH, Entry, EpochRecord, HEAD, Head, Keys, LEADER, LOG,
        MAX_VALUE_BYTES, META, Stored, encode,
    },
    lock,
    mirror::{Meta, Mirror, apply_writes},
};
use crate::store::{Commit, LEASE_TTL, RestoredState, Revision, StoreError, Versioned, host};

/// TTL of etcd leases, in seconds. It is shorter than [`LEASE_TTL`] because a new etcd leader
/// restarts every lease, and a standby must take over within 15 s even if the captain and etcd's
/// leader fail together.
const LEASE_SECONDS: i64 = 8;
/// Time limit for one member to send the whole store.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a commit is retried while concurrent commits win the race.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(15);
/// A checkpoint is due when the log has this many entries or bytes. Every process reads the log
/// when it starts.
const CHECKPOINT_ENTRIES: u64 = 2000;
const CHECKPOINT_BYTES: usize = 4 << 20;
/// Entries that outlive a checkpoint, so that a process that is slightly behind need not reload.
const KEPT_ENTRIES: u64 = 32;

/// The mirror, and the connection through which it is updated and changes are written.
pub struct Replica {
    pub connection: Connection,
    pub keys: Keys,
    mirror: Mutex<Mirror>,
    /// Held for every request that updates the mirror, so that replies are applied in order.
    turn: Mutex<()>,
}

impl Replica {
    /// Downloads the whole store into a new mirror.
    pub fn load(connection: Connection, keys: Keys) -> Result<Self, StoreError> {
        Ok(Self {
            mirror: Mutex::new(load(&connection, &keys)?),
            connection,
            keys,
            turn: Mutex::new(()),
        })
    }

    /// Returns the mirror, however old it is.
    pub fn mirror(&self) -> MutexGuard<'_, Mirror> {
        lock(&self.mirror)
    }

    /// Returns the mirror, or fails while etcd is unavailable.
    pub fn current(&self) -> Result<MutexGuard<'_, Mirror>, StoreError> {
        // Polling keeps it far younger than this, unless the process was suspended.
        let is_old = self.mirror().confirmed.elapsed() > LEASE_TTL;
        if is_old {
            self.sync()?;
        }

        let mirror = self.mirror();
        if let Some(error) = &mirror.error {
            return Err(error.clone());
        }
        Ok(mirror)
    }

    /// Fetches new commits from etcd into the in-memory copy of the store.
    ///
    /// # Errors
    /// If etcd is unavailable. After a failure, it fails immediately until [`Self::poll`] succeeds.
    pub fn sync(&self) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        self.pull()
    }

    /// Like [`Self::sync`], but contacts etcd even if the previous attempt failed.
    pub fn poll(&self) -> Result<(), StoreError> {
        let _turn = lock(&self.turn);
        self.pull()
    }

    /// Locks `turn`, or fails if the last update of the mirror failed. During an outage only the
    /// poll waits for etcd, so that callers do not queue up behind it.
    fn take_turn(&self) -> Result<MutexGuard<'_, ()>, StoreError> {
        self.require_connection()?;
        let turn = lock(&self.turn);
        // The previous holder's request may have failed in the meantime.
        self.require_connection()?;
        Ok(turn)
    }

    fn require_connection(&self) -> Result<(), StoreError> {
        match &self.mirror().error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Updates the mirror, and records a failure in it so that reads fail too. The caller must hold
    /// `turn`.
    fn pull(&self) -> Result<(), StoreError> {
        let result = self.fetch_changes();
        if let Err(error) = &result {
            self.mirror().error = Some(error.clone());
        }
        result
    }

    /// Fetches the metadata and new log entries, or reloads the whole store if they do not continue
    /// the mirror.
    fn fetch_changes(&self) -> Result<(), StoreError> {
        let keys = &self.keys;
        let next = keys.entry(self.mirror().revision() + 1);
        let log = TxnOp::get(next, Some(GetOptions::new().with_range(keys.end_of(LOG))));
        let pairs = self
            .connection
            .read(ATTEMPT_TIMEOUT, vec![keys.list(META), log])?;
        let advanced = self.mirror().advance(keys, &pairs)?;
        if advanced {
            return Ok(());
        }

        // The version keeps counting, because readers poll it to notice changes.
        let loaded = load(&self.connection, keys)?;
        let mut mirror = self.mirror();
        *mirror = Mirror {
            version: mirror.version + 1,
            ..loaded
        };
        Ok(())
    }

    fn meta(&self) -> Meta {
        self.mirror().meta.clone()
    }

    /// Writes `commit` as a log entry, or as a checkpoint if it exceeds [`MAX_VALUE_BYTES`]. Fails
    /// with [`StoreError::Busy`] after [`CONTENTION_TIMEOUT`].
    pub fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        let entry = Entry {
            id: unique_id()?,
            writes: Cow::Borrowed(&commit.writes),
        };
        let bytes = encode(&entry)?;

        let _turn = self.take_turn()?;
        let started = Instant::now();

        // The precondition may hold in etcd although the mirror does not know it yet.
        let is_rejected = self.mirror().check(commit).is_err();
        if is_rejected {
            self.pull()?;
        }

        while started.elapsed() < CONTENTION_TIMEOUT {
            self.mirror().check(commit)?;
            if self.try_commit(commit, &entry, &bytes)? {
                return Ok(());
            }

            // Another process wrote first. Its change decides whether the commit is still valid.
            self.pull()?;
        }
        Err(StoreError::Busy)
    }

    /// Writes a commit that has passed the mirror's check as the next revision. `bytes` is its
    /// encoded `entry`. Returns false if the mirror was stale. The caller must hold `turn`.
    fn try_commit(
        &self,
        commit: &Commit,
        entry: &Entry<'_>,
        bytes: &[u8],
    ) -> Result<bool, StoreError> {
        // Every commit replaces the head, so an unchanged head proves that no record has changed.
        let meta = self.meta();
        let mut conditions = vec![self.keys.unchanged(HEAD, meta.head.modified)];
        if commit.epoch.is_some() {
            conditions.push(self.keys.unchanged(EPOCH, meta.epoch.modified));
        }

        let mut head = meta.head.value.clone();
        head.revision += 1;
        let put_head = vec![TxnOp::put(self.keys.of(HEAD), encode(&head)?, None)];

        if bytes.len() > MAX_VALUE_BYTES {
            // Too large for one request, so it becomes a checkpoint instead of a log entry.
            let mut records = self.mirror().records.clone();
            apply_writes(&mut records, head.revision, &commit.writes);
            let is_written =
                self.write_checkpoint(&meta, head.revision, &records, conditions, put_head)?;
            if is_written {
                self.pull()?;
            }
            return Ok(is_written);
        }

        let key = self.keys.entry(head.revision);
        let written = self
            .connection
            .write_once(conditions, &key, bytes, put_head)?;
        let Some(modified) = written else {
            return Ok(false);
        };

        // This process must see its own write at once, without waiting for the next poll.
        let mut mirror = self.mirror();
        mirror.apply(head.revision, entry, bytes.len());
        mirror.meta.head = Stored {
            value: head,
            modified,
        };
        mirror.version += 1;
        Ok(true)
    }

    /// Replaces all records with `state`. Fails if a captain holds the lease or the store's
    /// revision is not `expected`.
    pub fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let meta = self.meta();
        let keys = &self.keys;

        if meta.lease.is_some() {
            return Err(StoreError::Fenced {
                current: meta.epoch.value.epoch,
                stale: state.epoch,
            });
        }
        let conflict = || StoreError::Conflict("the store".to_owned());
        if meta.head.value.revision != expected {
            return Err(conflict());
        }

        // Neither counter may go back: servers reject an older epoch, and the revision identifies
        // the newest state backup.
        let revision = expected.max(state.revision) + 1;
        let records = state.records_at(revision);
        let epoch = EpochRecord {
            epoch: state.epoch.max(meta.epoch.value.epoch),
            ..EpochRecord::default()
        };

        // The transaction fails if a commit or a new captain has appeared since the checks above.
        let conditions = vec![
            keys.unchanged(HEAD, meta.head.modified),
            keys.unchanged(EPOCH, meta.epoch.modified),
            keys.absent(LEADER),
        ];
        let operations = vec![
            TxnOp::put(
                keys.of(HEAD),
                encode(&Head::new(state.fleet.clone(), revision))?,
                None,
            ),
            TxnOp::put(keys.of(EPOCH), encode(&epoch)?, None),
        ];
        if !self.write_checkpoint(&meta, revision, &records, conditions, operations)? {
            return Err(conflict());
        }

        self.pull()
    }

    /// Replaces the log with a checkpoint if it has grown long and `epoch` is still the latest.
    /// Commits continue meanwhile.
    pub fn compact(&self, epoch: Epoch) -> Result<(), StoreError> {
        let mirror = self.mirror();
        let revision = mirror.revision();
        let entries = revision.saturating_sub(mirror.meta.checkpoint.value.revision);
        if entries < CHECKPOINT_ENTRIES && mirror.log_bytes < CHECKPOINT_BYTES {
            return Ok(());
        }

        // Copy the records, so that the mirror is not locked during the upload.
        mirror.meta.fence(epoch)?;
        let meta = mirror.meta.clone();
        let records = mirror.records.clone();
        drop(mirror);

        // The head may change meanwhile, because the log entries after `revision` are kept.
        let conditions = vec![self.keys.unchanged(EPOCH, meta.epoch.modified)];
        self.write_checkpoint(&meta, revision, &records, conditions, Vec::new())?;
        self.sync()
    }

    /// Uploads `records` in chunks, then switches to them and applies `operations` in one
    /// transaction. Returns whether the conditions held.
    fn write_checkpoint(
        &self,
        meta: &Meta,
        revision: Revision,
        records: &BTreeMap<String, Versioned>,
        mut conditions: Vec<Compare>,
        mut operations: Vec<TxnOp>,
    ) -> Result<bool, StoreError> {
        let keys = &self.keys;
        let id = unique_id()?;

        // Readers ignore these chunks until the checkpoint key names their ID.
        let directory = format!("{CHUNKS}{id}/");
        for (number, chunk) in encode(records)?.chunks(MAX_VALUE_BYTES).enumerate() {
            let put = TxnOp::put(keys.of(&format!("{directory}{number:06}")), chunk, None);
            self.connection.write(&Txn::new().and_then([put]))?;
        }

        // Each checkpoint deletes all other chunks, including those of a writer that crashed or is
        // still uploading. This condition makes the latter fail.
        conditions.push(keys.unchanged(CHECKPOINT, meta.checkpoint.modified));
        let oldest_kept_entry = keys.entry(revision.saturating_sub(KEPT_ENTRIES));
        operations.extend([
            delete_range(keys.of(CHUNKS), keys.of(&directory)),
            delete_range(keys.end_of(&directory), keys.end_of(CHUNKS)),
            delete_range(keys.of(LOG), oldest_kept_entry),
        ]);

        let checkpoint = encode(&Checkpoint { id, revision })?;
        let key = keys.of(CHECKPOINT);
        let written = self
            .connection
            .write_once(conditions, &key, &checkpoint, operations)?;

        if written.is_none() {
            let unused = delete_range(keys.of(&directory), keys.end_of(&directory));
            self.connection.write(&Txn::new().and_then([unused]))?;
        }
        Ok(written.is_some())
    }

    /// Acquires the lease and returns the new epoch, or `None` if the lease is taken.
    pub fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let meta = self.meta();
        let keys = &self.keys;

        if meta.lease.is_some() {
            return Ok(None);
        }

        // Only one of several candidates can win, because its write changes the epoch key.
        let record = EpochRecord {
            epoch: Epoch(meta.epoch.value.epoch.0 + 1),
            holder: holder.to_owned(),
            held: true,
            id: unique_id()?,
        };
        let won = self.connection.write_once(
            vec![
                keys.unchanged(EPOCH, meta.epoch.modified),
                keys.absent(LEADER),
            ],
            &keys.of(EPOCH),
            &encode(&record)?,
            vec![put_with_lease(keys.of(LEADER), holder, self.grant_lease()?)],
        )?;

        self.pull()?;
        Ok(won.map(|_| record.epoch))
    }

    /// Extends the lease of `epoch`, or fails with [`StoreError::Fenced`] if it has resigned or a
    /// later epoch exists. As with SQLite, a lease that has merely expired can be renewed.
    pub fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        // A deposed etcd leader still extends leases for a moment, but cannot answer this read.
        self.pull()?;
        let meta = self.meta();
        let keys = &self.keys;

        meta.fence(epoch)?;
        if let Some(lease) = meta.lease
            && self.extend_lease(lease)?
        {
            return Ok(());
        }

        // The etcd lease has expired, but nobody has taken over, so the epoch gets a new one.
        let put = put_with_lease(
            keys.of(LEADER),
            meta.epoch.value.holder,
            self.grant_lease()?,
        );
        let unchanged = keys.unchanged(EPOCH, meta.epoch.modified);
        self.connection
            .write(&Txn::new().when([unchanged]).and_then([put]))?;

        // If another captain was faster, the transaction did nothing and this check fails.
        self.pull()?;
        self.meta().fence(epoch)
    }

    /// Releases the lease. Does nothing if `epoch` is not the latest or has already resigned.
    pub fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let meta = self.meta();
        let keys = &self.keys;

        if meta.fence(epoch).is_err() {
            return Ok(());
        }

        // The condition protects the lease of a captain that has taken over in the meantime.
        let released = EpochRecord {
            held: false,
            ..meta.epoch.value
        };
        let txn = Txn::new().when([keys.unchanged(EPOCH, meta.epoch.modified)]);
        self.connection.write(&txn.and_then([
            TxnOp::put(keys.of(EPOCH), encode(&released)?, None),
            TxnOp::delete(keys.of(LEADER), None),
        ]))?;

        self.pull()
    }

    /// Creates an etcd lease with a TTL of [`LEASE_SECONDS`], and returns its ID.
    pub fn grant_lease(&self) -> Result<i64, StoreError> {
        self.connection.request(|mut client| async move {
            Ok(client.lease_grant(LEASE_SECONDS, None).await?.id())
        })
    }

    /// Restarts the TTL of an etcd lease. Returns false if the lease has expired.
    pub fn extend_lease(&self, id: i64) -> Result<bool, StoreError> {
        self.connection.request(|mut client| async move {
            match client.lease_keep_alive(id).await {
                Ok(_) => Ok(true),
                Err(Error::LeaseKeepAliveError(_)) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }
}

/// Returns the operation that writes a key which etcd deletes when `lease` expires.
pub fn put_with_lease(key: String, value: impl Into<Vec<u8>>, lease: i64) -> TxnOp {
    TxnOp::put(key, value, Some(PutOptions::new().with_lease(lease)))
}

/// Returns the operation that deletes the keys from `start` up to, but not including, `end`.
fn delete_range(start: String, end: String) -> TxnOp {
    TxnOp::delete(start, Some(DeleteOptions::new().with_range(end)))
}

/// Downloads the whole store in one transaction, so that the checkpoint and the log match.
fn load(connection: &Connection, keys: &Keys) -> Result<Mirror, StoreError> {
    let ranges = [META, CHUNKS, LOG].map(|directory| keys.list(directory));
    Mirror::load(keys, &connection.read(LOAD_TIMEOUT, ranges.into())?)
}

fn unique_id() -> Result<String, StoreError> {
    Ok(host::new_fleet_id()?.0)
}
