//! Moves a fleet from one store to another.
//!
//! A marker makes the source unusable before the copy starts, and the copy stays unusable until the
//! source is retired. An interruption therefore never leaves two usable stores, and repeating the
//! migration finishes it.

use std::collections::BTreeMap;

use pooldeck_model::{Diagnostic, Epoch, ErrorKind};
use serde::{Deserialize, Serialize};

use super::{
    Commit, LEASE_TTL, RestoredState, Revision, Store, StoreError, json, record::key,
    snapshot::decode,
};

/// Marks a store that must not be used. `epoch` identifies one attempt to migrate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Marker {
    /// A source that is being copied. The migration can be repeated with any target.
    Copying { to: String },
    /// A source whose copy was verified. Only that copy can become usable.
    Retired { to: String, epoch: Epoch },
    /// A target that is not usable yet.
    Copy { from: String, epoch: Epoch },
}

impl Marker {
    fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let stored = store.get(key::MIGRATED)?;
        stored
            .map(|record| decode(key::MIGRATED, &record.value))
            .transpose()
    }

    fn write(&self, store: &dyn Store, epoch: Epoch) -> Result<(), StoreError> {
        store.commit(&Commit {
            writes: [(key::MIGRATED.to_owned(), Some(json(self)?))].into(),
            epoch: Some(epoch),
            ..Commit::default()
        })
    }

    /// Explains why `store`, which has this marker, cannot be used.
    fn error(&self, store: &dyn Store) -> StoreError {
        let location = store.location();
        let (from, to) = match self {
            Self::Retired { to, .. } => {
                return StoreError::location(
                    format!("the store {location} was migrated to {to}"),
                    "set POOLDECK_STORE or `--store` to the new location",
                );
            }
            Self::Copying { to } => (&location, to),
            Self::Copy { from, .. } => (from, &location),
        };

        StoreError::location(
            format!("the migration of {from} to {to} did not finish"),
            "repeat the `store migrate` command",
        )
    }
}

/// Fails if the store was migrated, or is either end of an unfinished migration.
pub fn require_not_migrated(store: &dyn Store) -> Result<(), StoreError> {
    match Marker::read(store)? {
        Some(marker) => Err(marker.error(store)),
        None => Ok(()),
    }
}

/// Checks that a migration can start or continue. `target` is `None` if it does not exist yet.
///
/// # Errors
/// If either store has a captain, the source was already migrated, or the target holds anything
/// but the copy made by an unfinished migration of this fleet.
pub fn check(source: &dyn Store, target: Option<&dyn Store>) -> Result<(), Diagnostic> {
    // This comes first, because it is the only case in which a retired source is accepted.
    if let Some(target) = target
        && verified_copy(source, target)?.is_some()
    {
        return Ok(());
    }

    match Marker::read(source)? {
        None | Some(Marker::Copying { .. }) => (),
        Some(marker) => return Err(marker.error(source).into()),
    }
    require_no_captain(source)?;

    let Some(target) = target else {
        return Ok(());
    };
    require_no_captain(target)?;

    let is_same_fleet = target.fleet() == source.fleet();
    let is_replaceable = match Marker::read(target)? {
        // An interrupted attempt left this copy, and it was never usable.
        Some(Marker::Copy { .. }) => is_same_fleet,
        Some(_) => false,
        // With the same fleet ID, the target could be the source under another name.
        None => !is_same_fleet && records(target)?.is_empty(),
    };
    if !is_replaceable {
        let message = format!("{} is not empty; nothing was changed", target.location());
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
            .with_hint("choose an unused etcd prefix or a new file, and start no captain on it"));
    }
    Ok(())
}

/// Copies `source` to `target`, verifies the copy and retires `source`. Returns the target's epoch,
/// which is higher than that of any captain so far.
///
/// # Errors
/// As [`check`], or any store error. Neither store may be usable until the call is repeated.
pub fn migrate(source: &dyn Store, target: &dyn Store, by: &str) -> Result<Epoch, Diagnostic> {
    // The revision is read before the check, so that the copy fails if the target changes after it.
    let expected = target.revision()?;
    check(source, Some(target))?;

    let epoch = if let Some(epoch) = verified_copy(source, target)? {
        epoch
    } else {
        // Holding the lease keeps captains away from the source during the copy.
        let epoch = source.campaign(by)?.ok_or_else(|| in_use(source))?;
        let copied = copy_and_retire(source, target, expected, epoch);
        // If this fails, the lease expires on its own.
        drop(source.resign(epoch));
        copied.map_err(unfinished)?;
        epoch
    };

    // The source is retired, so the target can become usable.
    let activate = Commit {
        writes: [(key::MIGRATED.to_owned(), None)].into(),
        ..Commit::default()
    };
    target.commit(&activate).map_err(unfinished)?;
    Ok(epoch)
}

fn unfinished(error: StoreError) -> Diagnostic {
    Diagnostic::new(ErrorKind::Store, "the migration did not finish")
        .with_cause(Diagnostic::from(error).summary())
        .with_hint("repeat the command before you start a captain")
}

/// Replaces the contents of `target`, which must be at revision `expected`, with an unusable copy of
/// `source`, and then retires `source`. The caller holds the source's lease under `epoch`.
fn copy_and_retire(
    source: &dyn Store,
    target: &dyn Store,
    expected: Revision,
    epoch: Epoch,
) -> Result<(), StoreError> {
    // Another migration may have finished between the check and the lease.
    if let Some(marker @ Marker::Retired { .. }) = Marker::read(source)? {
        return Err(marker.error(source));
    }

    let from = source.location();
    let to = target.location();
    Marker::Copying { to: to.clone() }.write(source, epoch)?;

    // The target gets its marker in the same transaction as the records.
    let mut state = RestoredState {
        fleet: source.fleet(),
        epoch,
        revision: source.revision()?,
        records: records(source)?,
    };
    let marker = json(&Marker::Copy { from, epoch })?;
    state.records.insert(key::MIGRATED.to_owned(), marker);
    target.restore(expected, &state)?;

    // Clients need no lease, so one that opened the source before it was marked can still write.
    source.sync()?;
    if source.fleet() != target.fleet() || records(source)? != records(target)? {
        let reason = "the copy differs from the source, which a client may have changed";
        return Err(StoreError::Backend(reason.to_owned()));
    }

    Marker::Retired { to, epoch }.write(source, epoch)
}

/// Returns the migration's epoch if `source` was retired in favour of `target`, and only the
/// target's marker remains to be removed.
fn verified_copy(source: &dyn Store, target: &dyn Store) -> Result<Option<Epoch>, StoreError> {
    Ok(match (Marker::read(source)?, Marker::read(target)?) {
        (Some(Marker::Retired { epoch, .. }), Some(Marker::Copy { epoch: copied, .. })) => {
            (epoch == copied && source.fleet() == target.fleet()).then_some(epoch)
        }
        _ => None,
    })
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
    Ok(all
        .into_iter()
        .map(|(key, record)| (key, record.value))
        .collect())
}

/// Fails if a captain holds the store's lease.
pub(super) fn require_no_captain(store: &dyn Store) -> Result<(), Diagnostic> {
    if let Some(lease) = store.lease()?
        && lease.age <= LEASE_TTL
    {
        return Err(in_use(store).with_cause(format!("{} holds the lease", lease.holder)));
    }
    Ok(())
}

/// Returns the error for a store whose lease a captain holds.
fn in_use(store: &dyn Store) -> Diagnostic {
    let message = format!(
        "a captain is using {}; nothing was changed",
        store.location()
    );
    Diagnostic::new(ErrorKind::Conflict, message)
        .with_hint("stop every captain and dashboard; one that started automatically exits after a minute without clients")
}
