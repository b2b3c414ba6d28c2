//! Queries for durable records and the lease. Preconditions are checked inside the write
//! transaction.

use std::{collections::BTreeMap, time::Duration};

use pooldeck_model::{BootId, Epoch, FleetId};
use rusqlite::{Connection, OptionalExtension, params};

use crate::store::{
    Commit, RestoredState, Revision, StoreError, Versioned, host::BootTime, lease::LeaseRecord,
};

/// SQL upper bound for a prefix scan. U+10FFFF sorts after every character used in keys.
pub(super) const PREFIX_END: &str = "?1 || char(1114111)";

pub(super) fn fleet(connection: &Connection) -> rusqlite::Result<FleetId> {
    connection.query_row("SELECT fleet FROM store", (), |row| row.get(0).map(FleetId))
}

pub(super) fn revision(connection: &Connection) -> rusqlite::Result<Revision> {
    connection
        .prepare_cached("SELECT revision FROM store")?
        .query_row((), |row| row.get(0))
}

pub(super) fn get(connection: &Connection, key: &str) -> rusqlite::Result<Option<Versioned>> {
    connection
        .prepare_cached("SELECT revision, value FROM records WHERE key = ?1")?
        .query_row([key], |row| {
            Ok(Versioned {
                revision: row.get(0)?,
                value: row.get(1)?,
            })
        })
        .optional()
}

pub(super) fn list(
    connection: &Connection,
    prefix: &str,
) -> rusqlite::Result<BTreeMap<String, Versioned>> {
    let sql = format!(
        "SELECT key, revision, value FROM records WHERE key >= ?1 AND key < {PREFIX_END} ORDER BY key"
    );
    let mut statement = connection.prepare_cached(&sql)?;
    let rows = statement.query_map([prefix], |row| {
        let revision = row.get(1)?;
        let value = row.get(2)?;
        Ok((row.get(0)?, Versioned { revision, value }))
    })?;
    rows.collect()
}

/// Checks a commit's epoch and preconditions, and applies its writes at the next revision.
/// `connection` must be in a write transaction.
pub(super) fn commit(connection: &Connection, commit: &Commit) -> Result<(), StoreError> {
    if let Some(epoch) = commit.epoch {
        lease(connection)?.fence(epoch)?;
    }
    for (key, expected) in &commit.reads {
        if get(connection, key)?.map_or(0, |record| record.revision) != *expected {
            return Err(StoreError::Conflict(key.clone()));
        }
    }

    let revision: Revision = connection
        .prepare_cached("UPDATE store SET revision = revision + 1 RETURNING revision")?
        .query_row((), |row| row.get(0))?;
    for (key, value) in &commit.writes {
        match value {
            Some(value) => connection
                .prepare_cached("INSERT OR REPLACE INTO records VALUES (?1, ?2, ?3)")?
                .execute(params![key, revision, value])?,
            None => connection
                .prepare_cached("DELETE FROM records WHERE key = ?1")?
                .execute([key])?,
        };
    }
    Ok(())
}

/// Replaces the fleet ID, all records and their format.
pub(super) fn restore(
    connection: &Connection,
    format: u32,
    state: &RestoredState,
) -> Result<(), StoreError> {
    connection.pragma_update(None, "user_version", format)?;
    connection.execute(
        "UPDATE store SET fleet = ?1, revision = max(revision, ?2)",
        params![state.fleet.0, state.revision],
    )?;

    connection.execute("DELETE FROM records", ())?;
    let writes = state
        .records
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    let all = Commit {
        writes: writes.collect(),
        ..Commit::default()
    };
    commit(connection, &all)
}

pub(super) fn lease(connection: &Connection) -> rusqlite::Result<LeaseRecord> {
    connection
        .prepare_cached("SELECT epoch, holder, boot, renewed FROM lease")?
        .query_row((), |row| {
            let boot: Option<String> = row.get(2)?;
            let nanos: Option<u64> = row.get(3)?;
            Ok(LeaseRecord {
                epoch: Epoch(row.get(0)?),
                holder: row.get(1)?,
                renewed: boot.zip(nanos).map(|(boot, nanos)| BootTime {
                    boot: BootId(boot),
                    uptime: Duration::from_nanos(nanos),
                }),
            })
        })
}

pub(super) fn set_lease(connection: &Connection, lease: &LeaseRecord) -> Result<(), StoreError> {
    let boot = lease.renewed.as_ref().map(|renewed| &renewed.boot.0);
    let nanos = lease
        .renewed
        .as_ref()
        .and_then(|renewed| u64::try_from(renewed.uptime.as_nanos()).ok());
    connection
        .prepare_cached("UPDATE lease SET epoch = ?1, holder = ?2, boot = ?3, renewed = ?4")?
        .execute(params![lease.epoch.0, lease.holder, boot, nanos])?;
    Ok(())
}
