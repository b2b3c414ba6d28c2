//! Moves a fleet from one store to another.
//!
//! The source is retired before the copy starts, so an interruption never leaves two usable stores.
//! Repeating the migration finishes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Commit, LEASE_TTL, RestoredState, Store, StoreError, json, record::key, snapshot::decode,
};
use crate::model::{Diagnostic, Epoch, ErrorKind};

/// Marks a store that must no longer be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MigrationRecord {
    /// The target's location.
    to: String,
    /// Whether the copy was verified.
    complete: bool,
}

impl MigrationRecord {
    fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let stored = store.get(key::MIGRATED)?;
        stored
            .map(|it| decode(key::MIGRATED, &it.value))
            .transpose()
    }

    fn write(&self, store: &dyn Store, epoch: Epoch) -> Result<(), StoreError> {
        store.commit(&Commit {
            writes: [(key::MIGRATED.to_owned(), Some(json(self)?))].into(),
            epoch: Some(epoch),
            ..Commit::default()
        })
    }

    fn error(&self, store: &dyn Store) -> StoreError {
        let (from, to) = (store.location(), &self.to);
        if self.complete {
            StoreError::location(
                format!("the store {from} was migrated to {to}"),
                "set POOLDECK_STORE or `--store` to the new location",
            )
        } else {
            StoreError::location(
                format!("the migration of {from} to {to} did not finish"),
                "repeat the `store migrate` command",
            )
        }
    }
}

/// Fails if the store is the source of a finished or unfinished migration.
pub fn require_not_migrated(store: &dyn Store) -> Result<(), StoreError> {
    MigrationRecord::read(store)?.map_or(Ok(()), |record| Err(record.error(store)))
}

/// Checks that a migration can start. `target` is `None` if it does not exist yet.
///
/// # Errors
/// If either store has a captain, the source was already migrated, or the target holds anything
/// but the copy made by an unfinished migration.
pub fn check(source: &dyn Store, target: Option<&dyn Store>) -> Result<(), Diagnostic> {
    let previous = MigrationRecord::read(source)?;
    if let Some(record) = previous.as_ref().filter(|it| it.complete) {
        return Err(record.error(source).into());
    }
    for store in [Some(source), target].into_iter().flatten() {
        if let Some(lease) = store.lease()?.filter(|lease| lease.age <= LEASE_TTL) {
            return Err(in_use(store).with_cause(format!("{} holds the lease", lease.holder)));
        }
    }
    let Some(target) = target else {
        return Ok(());
    };
    let is_source = target.fleet() == source.fleet() && previous.is_none();
    let is_retired = target.get(key::MIGRATED)?.is_some();
    let is_empty = records(target)?.is_empty();
    if is_source || is_retired || !is_empty && !is_copy(source, target)? {
        let message = format!("{} is not empty; nothing was changed", target.location());
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
            .with_hint("choose an unused etcd prefix or a new file, and start no captain on it"));
    }
    Ok(())
}

/// Retires `source`, copies it to `target` and verifies the copy. Returns the target's epoch, which
/// is higher than that of any captain so far.
///
/// # Errors
/// As [`check`], or any store error. The source may be retired by then.
pub fn migrate(source: &dyn Store, target: &dyn Store, by: &str) -> Result<Epoch, Diagnostic> {
    let expected = target.revision()?;
    check(source, Some(target))?;
    let epoch = source.campaign(by)?.ok_or_else(|| in_use(source))?;
    let copy = || {
        let mut record = MigrationRecord {
            to: target.location(),
            complete: false,
        };
        record.write(source, epoch)?;
        let state = RestoredState {
            fleet: source.fleet(),
            epoch,
            revision: source.revision()?,
            records: records(source)?,
        };
        target.restore(expected, &state)?;
        source.sync()?;
        if !is_copy(source, target)? {
            let reason = "the copy differs from the source, which a client may have changed";
            return Err(StoreError::Backend(reason.to_owned()));
        }
        record.complete = true;
        record.write(source, epoch)
    };
    let copied = copy();
    // If this fails, the lease expires on its own.
    drop(source.resign(epoch));
    copied.map_err(|error| {
        Diagnostic::new(ErrorKind::Store, "the migration did not finish")
            .with_cause(Diagnostic::from(error).summary())
            .with_hint("repeat the command before you start a captain")
    })?;
    Ok(epoch)
}

/// Copies the cache, which has the usage history and the output of steps.
pub fn copy_cache(source: &dyn Store, target: &dyn Store) -> Result<(), StoreError> {
    let entries = source.read_cache("")?.into_iter();
    target.write_cache(&entries.map(|(key, value)| (key, Some(value))).collect())
}

/// Returns the records that a migration copies.
pub fn records(store: &dyn Store) -> Result<BTreeMap<String, String>, StoreError> {
    let mut all = store.list("")?;
    all.remove(key::MIGRATED);
    Ok(all.into_iter().map(|(key, it)| (key, it.value)).collect())
}

fn is_copy(source: &dyn Store, target: &dyn Store) -> Result<bool, StoreError> {
    Ok(source.fleet() == target.fleet() && records(source)? == records(target)?)
}

fn in_use(store: &dyn Store) -> Diagnostic {
    let message = format!(
        "a captain is using {}; nothing was changed",
        store.location()
    );
    Diagnostic::new(ErrorKind::Conflict, message)
        .with_hint("stop every captain and dashboard; one that started automatically exits after a minute without clients")
}
