//! Converts a store that an earlier release wrote to the current format.
//!
//! Any change to a stored record needs a new format version and a migration. See "Change the store's
//! format" in `docs/contributing.md`.

mod adjustments;
mod gates;
mod loans;
mod pool_records;
mod previews;
mod quotas;
mod schedules;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use pooldeck_model::Diagnostic;
use serde_json::{Map, Value, json};

use super::{
    RestoredState, Store, StoreError, disk,
    error::RECOVER_HINT,
    memory::MemoryStore,
    migrate,
    record::cache_key,
    snapshot::{Snapshot, decode},
    sqlite,
};

/// Rewrites all records, by key, from one format to the next. It works on JSON values, because the
/// record types describe only the current format.
type Migration = fn(&mut BTreeMap<String, String>) -> Result<(), StoreError>;

/// The oldest format that can be upgraded, which is that of the first release.
pub(super) const OLDEST_FORMAT: u32 = 19;

/// The version of the store's record format that this build reads and writes.
pub const FORMAT: u32 = 24;

/// One migration for each format after [`OLDEST_FORMAT`], in order.
const MIGRATIONS: [Migration; (FORMAT - OLDEST_FORMAT) as usize] = [
    mark_replicas_unknown,
    // Format 21 changed only how loans count. In format 20, the sizes are already those of a move.
    |records| {
        loans::forget(records);
        Ok(())
    },
    migrate_to_22,
    // Format 23 adds drain settings and verdicts, which have defaults but which 0.2.0 would drop or reject.
    |_| Ok(()),
    |records| {
        migrate_to_24(records);
        Ok(())
    },
];

/// Migrates to format 20, in which a server record without `data` means that it holds none.
///
/// Format 19 did not look for storage replicas, so a server that is down during the upgrade may have
/// some. The other new fields of format 20 have defaults.
fn mark_replicas_unknown(records: &mut BTreeMap<String, String>) -> Result<(), StoreError> {
    for (key, text) in records {
        if key.starts_with("server/") {
            let mut record: Map<String, Value> = decode(key, text)?;
            record.insert("data".to_owned(), json!({"awaits_probe": true}));
            *text = Value::Object(record).to_string();
        }
    }
    Ok(())
}

/// Migrates to format 22. Its other new fields have defaults.
fn migrate_to_22(records: &mut BTreeMap<String, String>) -> Result<(), StoreError> {
    gates::keep_shared_state(records);
    previews::remove_leftover_cautions(records);
    schedules::clamp_to_bounds(records);
    quotas::record_for_scopes(records)
}

/// Migrates to format 24, which has no loans.
fn migrate_to_24(records: &mut BTreeMap<String, String>) {
    loans::move_sizes(records);
    loans::forget(records);
    adjustments::merge(records);
}

/// Returns the error for a store at `location` whose `format` is not [`FORMAT`].
///
/// `recover_hint` says how to replace a store that is too old to upgrade, which depends on the
/// backend.
pub(super) fn format_error(location: &str, format: u32, recover_hint: &str) -> StoreError {
    let writer = if format < FORMAT {
        "an older"
    } else {
        "a newer"
    };
    let message = format!(
        "{location} was written by {writer} pooldeck (store format {format}, expected {FORMAT})"
    );

    if format < OLDEST_FORMAT {
        return StoreError::location(
            format!("{message} and cannot be upgraded"),
            recover_hint.to_owned(),
        );
    }

    let hint = if format < FORMAT {
        "stop the older captain, then run `pooldeck store upgrade`"
    } else {
        "upgrade pooldeck on this host"
    };
    StoreError::location(message, hint)
}

/// Fails unless the store has the current format.
pub(super) fn require_current(store: &dyn Store) -> Result<(), StoreError> {
    match store.format()? {
        FORMAT => Ok(()),
        other => Err(format_error(&store.location(), other, RECOVER_HINT)),
    }
}

/// Returns the migrations from `format` to [`FORMAT`], or `None` if it is too old or too new.
fn migrations_from(format: u32) -> Option<&'static [Migration]> {
    let applied = format.checked_sub(OLDEST_FORMAT)?;
    MIGRATIONS.get(applied as usize..)
}

/// Fails if a run that still reserves a server cannot be decoded. A finished run is only history,
/// but an open one must not be lost by a conversion.
fn require_readable_open_runs(snapshot: &Snapshot) -> Result<(), StoreError> {
    for run in snapshot.fleet.busy.values() {
        if let Some(cause) = snapshot.unreadable_runs.get(run) {
            return Err(StoreError::Backend(cause.clone()));
        }
    }
    Ok(())
}

/// A store's records before and after their conversion. Nothing has been written yet.
pub struct Upgrade {
    /// The format that the store has now.
    pub from: u32,
    /// What the conversion changes that the operator must know.
    pub notes: Vec<String>,
    old: RestoredState,
    new: RestoredState,
}

impl Upgrade {
    /// Converts the records in memory, and checks that this build can decode all of them.
    ///
    /// # Errors
    /// Fails if:
    /// - this build does not support the store's format version;
    /// - `pooldeck store migrate` has moved the data to another store;
    /// - a record cannot be decoded; or
    /// - the store needs converting and its disk is almost full.
    pub fn prepare(store: &dyn Store) -> Result<Self, StoreError> {
        migrate::require_not_migrated(store)?;
        let from = store.format()?;
        let Some(pending) = migrations_from(from) else {
            return Err(format_error(&store.location(), from, RECOVER_HINT));
        };

        // The revision is read before the records, so that `apply` detects a commit in between.
        let old = RestoredState {
            fleet: store.fleet(),
            epoch: store.lease()?.map(|lease| lease.epoch).unwrap_or_default(),
            revision: store.revision()?,
            records: migrate::records(store)?,
        };
        let mut new = old.clone();
        for migration in pending {
            migration(&mut new.records)?;
        }

        // The records are decoded even if nothing was converted: the package relies on this check
        // before it restarts the captain.
        let trial = MemoryStore::new()?;
        trial.restore(0, &new)?;
        let snapshot = Snapshot::read(&trial)?;

        if !pending.is_empty() {
            require_readable_open_runs(&snapshot)?;
            disk::require_free_space(Path::new(&store.location()), store.free_bytes())?;
        }
        Ok(Self {
            from,
            notes: loans::describe(&old.records),
            old,
            new,
        })
    }

    /// Returns whether the store's format is older than [`FORMAT`].
    pub const fn is_needed(&self) -> bool {
        self.from < FORMAT
    }

    /// Saves the old records as a SQLite store on this host, then replaces them in one transaction.
    /// Returns the path of that backup.
    ///
    /// # Errors
    /// If a captain holds the lease, the store has changed since [`Self::prepare`], or the backup
    /// cannot be written. The store then keeps its old format.
    pub fn apply(&self, store: &dyn Store) -> Result<PathBuf, Diagnostic> {
        migrate::require_no_captain(store)?;

        // The name identifies the content, so a captain that fails here at every start makes only one copy.
        let RestoredState {
            fleet,
            epoch,
            revision,
            ..
        } = &self.old;
        let name = format!("format-{}-{fleet}-{epoch}-{revision}.db", self.from);
        let backup = store.local_file(&name).ok_or(StoreError::ReadOnly)?;
        sqlite::write_copy(&backup, self.from, &self.old)?;

        // `restore` clears the cache. Observations are repeated, but usage and step output are not.
        let history = store
            .read_cache("")?
            .into_iter()
            .filter(|(key, _)| !cache_key::is_status(key))
            .map(|(key, value)| (key, Some(value)))
            .collect();
        store.restore(self.old.revision, &self.new)?;
        if let Err(error) = store.write_cache(&history) {
            tracing::warn!(%error, "the usage history was lost in the store's upgrade");
        }

        Ok(backup)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pooldeck_model::{Epoch, FleetId};
    use tempfile::TempDir;

    use super::*;
    use crate::store::{Commit, location::StoreLocation, sqlite::SqliteStore};

    fn old_store() -> (TempDir, SqliteStore) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("store.db");
        let state = RestoredState {
            fleet: FleetId("0123456789abcdef".to_owned()),
            epoch: Epoch(3),
            revision: 0,
            records: [("server/s02".to_owned(), r#"{"generation":4}"#.to_owned())].into(),
        };
        sqlite::write_copy(&file, OLDEST_FORMAT, &state).unwrap();
        (dir, SqliteStore::open(&file).unwrap())
    }

    fn write(store: &dyn Store, key: &str, value: Option<&str>) {
        let commit = Commit {
            writes: [(key.to_owned(), value.map(str::to_owned))].into(),
            ..Commit::default()
        };
        store.commit(&commit).unwrap();
    }

    fn upgrade(store: &dyn Store) -> Result<PathBuf, Diagnostic> {
        Upgrade::prepare(store)?.apply(store)
    }

    #[track_caller]
    fn assert_refused(store: &dyn Store, reason: &str) {
        let before = store.list("").unwrap();

        let error = upgrade(store).unwrap_err().to_string();

        assert!(error.contains(reason), "{error}");
        assert_eq!(store.format().unwrap(), OLDEST_FORMAT);
        assert_eq!(store.list("").unwrap(), before);
    }

    #[test]
    fn older_store_opens_only_after_its_upgrade() {
        let (dir, store) = old_store();
        let location = StoreLocation::Explicit(dir.path().join("store.db"));
        for opened in [location.open(), location.open_read_only()] {
            let error = opened.err().unwrap().to_string();
            assert!(error.contains("store upgrade`"), "{error}");
        }

        upgrade(&store).unwrap();
        location.open().unwrap();
    }

    #[test]
    fn upgrade_converts_the_records_and_keeps_the_history_and_a_backup() {
        let (_dir, store) = old_store();
        let usage = BTreeMap::from([("usage/fleet".to_owned(), Some("{}".to_owned()))]);
        store.write_cache(&usage).unwrap();
        let before = migrate::records(&store).unwrap();

        let backup = SqliteStore::open(&upgrade(&store).unwrap()).unwrap();

        assert_eq!(store.format().unwrap(), FORMAT);
        let record = &Snapshot::read(&store).unwrap().records["s02"];
        assert!(record.data.awaits_probe);
        assert_eq!(record.generation, 4);
        assert_eq!(store.lease().unwrap().unwrap().epoch, Epoch(3));
        assert!(store.read_cache("").unwrap().contains_key("usage/fleet"));
        assert!(!Upgrade::prepare(&store).unwrap().is_needed());

        assert_eq!(backup.format().unwrap(), OLDEST_FORMAT);
        assert_eq!(backup.fleet(), store.fleet());
        assert_eq!(migrate::records(&backup).unwrap(), before);
        assert_eq!(backup.lease().unwrap().unwrap().epoch, Epoch(3));
    }

    /// Old facts would say that a server has no replicas, although its probe did not look for any.
    #[test]
    fn upgrade_discards_the_cached_observations() {
        let (_dir, store) = old_store();
        let status = ("server/s02".to_owned(), Some(r#"{"facts":{}}"#.to_owned()));
        store.write_cache(&[status].into()).unwrap();

        upgrade(&store).unwrap();

        assert!(Snapshot::read(&store).unwrap().observed.servers.is_empty());
    }

    #[test]
    fn held_lease_prevents_the_upgrade_but_not_its_check() {
        let (_dir, store) = old_store();
        store.campaign("an older captain").unwrap().unwrap();

        assert!(Upgrade::prepare(&store).unwrap().is_needed());
        assert_refused(&store, "an older captain holds the lease");
    }

    #[test]
    fn truncated_backup_prevents_the_upgrade() {
        let (_dir, store) = old_store();
        let name = format!("format-{OLDEST_FORMAT}-{}-3-1.db", store.fleet());
        fs::write(store.local_file(&name).unwrap(), "").unwrap();

        assert_refused(&store, "is not a valid backup");
    }

    #[test]
    fn failed_migration_or_undecodable_record_prevents_the_upgrade() {
        let (_dir, store) = old_store();
        write(&store, "pool/web", Some("{}"));
        assert_refused(&store, "pool/web");

        write(&store, "server/s02", Some("[]"));
        assert_refused(&store, "server/s02");
    }

    #[test]
    fn unreadable_run_prevents_the_upgrade_only_while_it_reserves_a_server() {
        let (_dir, store) = old_store();
        write(&store, "run/00000001", Some("{}"));
        write(&store, "server/s01", Some(r#"{"busy":1}"#));
        assert_refused(&store, "run/00000001");

        write(&store, "server/s01", None);
        upgrade(&store).unwrap();
    }
}
