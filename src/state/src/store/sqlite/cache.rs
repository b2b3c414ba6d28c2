//! The cache database. It is not synced and can be corrupted by a power failure, so it holds only
//! data that can be observed again or is expendable, such as usage history.

use std::{collections::BTreeMap, fs, io, path::Path};

use jiff::Timestamp;
use pooldeck_model::BootId;
use rusqlite::{Connection, OpenFlags, config::DbConfig};

use super::{
    durable::PREFIX_END,
    file::{BUSY_TIMEOUT, Database, SyncMode, connect_writer, create},
    schema::CACHE,
};
use crate::store::StoreError;

/// Opens the cache. The first open after each boot checks its integrity and resets it if corrupt.
pub(super) fn open(path: &Path, boot: &BootId) -> Result<Database, StoreError> {
    create(path, &CACHE, |_| Ok(()))?;
    let file = open_or_repair(path)?;

    // Unsynced writes are lost only when the host goes down, so one check per boot is enough.
    let integrity = match query_text(&file, "SELECT id FROM boot") {
        Ok(checked_boot) if checked_boot == boot.0 => return Ok(file),
        Ok(_) => query_text(&file, "PRAGMA quick_check(1)"),
        Err(error) => Err(error),
    };
    let file = match integrity {
        Ok(message) if message == "ok" => file,
        Ok(reason) | Err(StoreError::Backend(reason)) => {
            drop(file);
            recreate(path, reason)?
        }
        Err(other) => return Err(other),
    };

    file.write(|connection| {
        connection.execute("UPDATE boot SET id = ?1 WHERE id <> ?1", [&boot.0])?;
        Ok(())
    })?;
    Ok(file)
}

/// Opens the file, after repairing it if SQLite cannot read it or it has no tables.
fn open_or_repair(path: &Path) -> Result<Database, StoreError> {
    match Database::open(path, &CACHE, SyncMode::Off) {
        Err(StoreError::Backend(reason)) => recreate(path, reason),
        Err(StoreError::InvalidLocation(_)) if is_blank(path).unwrap_or(false) => {
            CACHE.initialize(&mut connect_writer(path, SyncMode::Off)?)?;
            Database::open(path, &CACHE, SyncMode::Off)
        }
        other => other,
    }
}

/// Runs a query whose result is one string.
fn query_text(file: &Database, sql: &str) -> Result<String, StoreError> {
    file.read(|connection| connection.query_row(sql, (), |row| row.get(0)))
}

/// Returns whether the file has no tables, as after an interrupted or concurrent reset.
fn is_blank(path: &Path) -> Result<bool, StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NOFOLLOW;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    let tables = connection.query_row("SELECT count(*) FROM sqlite_schema", (), |row| row.get(0));
    Ok(matches!(tables, Ok(0)))
}

/// Resets a corrupt cache. A file without an SQLite header may not be ours, so it is renamed
/// instead of overwritten.
fn recreate(path: &Path, reason: String) -> Result<Database, StoreError> {
    let failed = |error: io::Error| StoreError::Backend(format!("{reason}: {error}"));
    let header = fs::read(path).map_err(failed)?;

    if !header.starts_with(b"SQLite format 3\0") {
        let renamed = format!(
            "{}.damaged-{}",
            path.display(),
            Timestamp::now().as_second()
        );
        fs::rename(path, renamed).map_err(failed)?;
        create(path, &CACHE, |_| Ok(()))?;
    } else if CACHE.matches_header(&header) {
        reset(path)?;
    } else {
        // This database is not a pooldeck cache, so it must not be erased.
        return Err(StoreError::Backend(reason));
    }

    Database::open(path, &CACHE, SyncMode::Off)
}

/// Resets the file in place, so that other processes see a commit instead of a deleted file. See
/// <https://sqlite.org/c3ref/c_dbconfig_defensive.html>.
fn reset(path: &Path) -> Result<(), StoreError> {
    let mut connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW,
    )?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_RESET_DATABASE, true)?;
    connection.execute_batch("VACUUM")?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_RESET_DATABASE, false)?;
    CACHE.initialize(&mut connection)
}

pub(super) fn write(
    connection: &Connection,
    values: &BTreeMap<String, Option<String>>,
) -> Result<(), StoreError> {
    let mut upsert = connection.prepare_cached("INSERT OR REPLACE INTO cache VALUES (?1, ?2)")?;
    let mut delete = connection.prepare_cached("DELETE FROM cache WHERE key = ?1")?;
    for (key, value) in values {
        match value {
            Some(value) => upsert.execute([key, value])?,
            None => delete.execute([key])?,
        };
    }
    Ok(())
}

pub(super) fn list(
    connection: &Connection,
    prefix: &str,
) -> rusqlite::Result<BTreeMap<String, String>> {
    let sql =
        format!("SELECT key, value FROM cache WHERE key >= ?1 AND key < {PREFIX_END} ORDER BY key");
    let mut statement = connection.prepare_cached(&sql)?;
    let rows = statement.query_map([prefix], |row| Ok((row.get(0)?, row.get(1)?)))?;
    rows.collect()
}
