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
        mirror.error.clone().map_or(Ok(mirror), Err)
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
        let require_connection = || self.mirror().error.clone().map_or(Ok(()), Err);
        require_connection()?;
        let turn = lock(&self.turn);
        require_connection().map(|()| turn)
    }

    /// Fetches the metadata and new log entries, or reloads the whole store if they do not continue
    /// the mirror. The caller must hold `turn`.
    fn pull(&self) -> Result<(), StoreError> {
        let keys = &self.keys;
        let next = keys.entry(self.mirror().revision() + 1);
        let log = TxnOp::get(next, Some(GetOptions::new().with_range(keys.end_of(LOG))));
        let update = || {
            let pairs = self
                .connection
                .read(ATTEMPT_TIMEOUT, vec![keys.list(META), log])?;
            let advanced = self.mirror().advance(keys, &pairs)?;
            if !advanced {
                let loaded = load(&self.connection, keys)?;
                let mut mirror = self.mirror();
                *mirror = Mirror {
                    version: mirror.version + 1,
                    ..loaded
                };
            }
            Ok(())
        };
        update().inspect_err(|error: &StoreError| self.mirror().error = Some(error.clone()))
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
                if self.write_checkpoint(&meta, head.revision, &records, conditions, put_head)? {
                    return self.pull();
                }
            } else {
                let key = self.keys.entry(head.revision);
                let written = self
                    .connection
                    .write_once(conditions, (&key, &bytes), put_head)?;
                if let Some(modified) = written {
                    let mut mirror = self.mirror();
                    mirror.apply(head.revision, &entry, bytes.len());
                    mirror.meta.head = Stored {
                        value: head,
                        modified,
                    };
                    mirror.version += 1;
                    return Ok(());
                }
            }
            self.pull()?;
        }
        Err(StoreError::Busy)
    }

    /// Replaces all records with `state`. Fails if a captain holds the lease or the store's
    /// revision is not `expected`.
    pub fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let (meta, keys) = (self.meta(), &self.keys);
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
        let revision = expected.max(state.revision) + 1;
        let records = state.records.clone().into_iter();
        let records = records.map(|(key, value)| (key, Versioned { revision, value }));
        let epoch = EpochRecord {
            epoch: state.epoch.max(meta.epoch.value.epoch),
            ..EpochRecord::default()
        };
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
        if !self.write_checkpoint(&meta, revision, &records.collect(), conditions, operations)? {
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
        mirror.meta.fence(epoch)?;
        let (meta, records) = (mirror.meta.clone(), mirror.records.clone());
        drop(mirror);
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
        let (keys, id) = (&self.keys, unique_id()?);
        let directory = format!("{CHUNKS}{id}/");
        for (number, chunk) in encode(records)?.chunks(MAX_VALUE_BYTES).enumerate() {
            let put = TxnOp::put(keys.of(&format!("{directory}{number:06}")), chunk, None);
            self.connection.write(&Txn::new().and_then([put]))?;
        }
        // Each checkpoint deletes all other chunks, including those of a writer that crashed or is
        // still uploading. This condition makes the latter fail.
        conditions.push(keys.unchanged(CHECKPOINT, meta.checkpoint.modified));
        let delete =
            |from, to: String| TxnOp::delete(from, Some(DeleteOptions::new().with_range(to)));
        operations.extend([
            delete(keys.of(CHUNKS), keys.of(&directory)),
            delete(keys.end_of(&directory), keys.end_of(CHUNKS)),
            delete(
                keys.of(LOG),
                keys.entry(revision.saturating_sub(KEPT_ENTRIES)),
            ),
        ]);
        let checkpoint = encode(&Checkpoint { id, revision })?;
        let key = keys.of(CHECKPOINT);
        let written = self
            .connection
            .write_once(conditions, (&key, &checkpoint), operations)?;
        if written.is_none() {
            let unused = delete(keys.of(&directory), keys.end_of(&directory));
            self.connection.write(&Txn::new().and_then([unused]))?;
        }
        Ok(written.is_some())
    }

    /// Acquires the lease and returns the new epoch, or `None` if the lease is taken.
    pub fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let (meta, keys) = (self.meta(), &self.keys);
        if meta.lease.is_some() {
            return Ok(None);
        }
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
            (&keys.of(EPOCH), &encode(&record)?),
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
        let (meta, keys) = (self.meta(), &self.keys);
        meta.fence(epoch)?;
        if let Some(lease) = meta.lease
            && self.extend_lease(lease)?
        {
            return Ok(());
        }
        let put = put_with_lease(
            keys.of(LEADER),
            meta.epoch.value.holder,
            self.grant_lease()?,
        );
        let unchanged = keys.unchanged(EPOCH, meta.epoch.modified);
        self.connection
            .write(&Txn::new().when([unchanged]).and_then([put]))?;
        self.pull()?;
        self.meta().fence(epoch)
    }

    /// Releases the lease. Does nothing if `epoch` is not the latest or has already resigned.
    pub fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        let _turn = self.take_turn()?;
        self.pull()?;
        let (meta, keys) = (self.meta(), &self.keys);
        if meta.fence(epoch).is_err() {
            return Ok(());
        }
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

pub fn put_with_lease(key: String, value: impl Into<Vec<u8>>, lease: i64) -> TxnOp {
    TxnOp::put(key, value, Some(PutOptions::new().with_lease(lease)))
}

fn load(connection: &Connection, keys: &Keys) -> Result<Mirror, StoreError> {
    let ranges = [META, CHUNKS, LOG].map(|directory| keys.list(directory));
    Mirror::load(keys, &connection.read(LOAD_TIMEOUT, ranges.into())?)
}

fn unique_id() -> Result<String, StoreError> {
    Ok(host::new_fleet_id()?.0)
}
