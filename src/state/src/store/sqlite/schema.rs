//! Table definitions and format versions.

use std::{
    ops::{Range, RangeInclusive},
    path::Path,
};

use rusqlite::{Connection, TransactionBehavior};

use crate::store::{
    StoreError,
    error::RECOVER_HINT,
    upgrade::{FORMAT, OLDEST_FORMAT, format_error},
};

/// The position of the application ID in a database's header.
const APPLICATION_ID_BYTES: Range<usize> = 68..72;

/// The format of one database file.
pub(super) struct Schema {
    /// SQLite's `application_id`, which distinguishes our files from other programs'.
    application_id: u32,
    /// The values of `user_version` that these tables have had. A new file gets the last.
    versions: RangeInclusive<u32>,
    tables: &'static str,
}

/// `pooldeck.db`. All keys share one revision counter, so a key that is deleted and recreated
/// never repeats a revision.
pub(super) const DURABLE: Schema = Schema {
    application_id: u32::from_be_bytes(*b"pool"),
    versions: OLDEST_FORMAT..=FORMAT,
    tables: "
        CREATE TABLE store (one INTEGER PRIMARY KEY CHECK (one = 1), fleet TEXT NOT NULL,
            revision INTEGER NOT NULL DEFAULT 0) STRICT;
        CREATE TABLE records (key TEXT PRIMARY KEY, revision INTEGER NOT NULL, value TEXT NOT NULL)
            STRICT, WITHOUT ROWID;
        CREATE TABLE lease (one INTEGER PRIMARY KEY CHECK (one = 1), epoch INTEGER NOT NULL,
            holder TEXT NOT NULL, boot TEXT, renewed INTEGER) STRICT;
        INSERT INTO lease VALUES (1, 0, '', NULL, NULL);",
};

/// `cache.db`. The `boot` table holds the boot ID of the last integrity check.
pub(super) const CACHE: Schema = Schema {
    application_id: u32::from_be_bytes(*b"pdca"),
    versions: 1..=1,
    tables: "
        CREATE TABLE boot (one INTEGER PRIMARY KEY CHECK (one = 1), id TEXT NOT NULL) STRICT;
        CREATE TABLE cache (key TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT, WITHOUT ROWID;
        INSERT INTO boot VALUES (1, '');",
};

impl Schema {
    /// Returns whether this is [`DURABLE`].
    pub const fn is_durable(&self) -> bool {
        self.application_id == DURABLE.application_id
    }

    /// Compares the application ID in a raw file header (<https://sqlite.org/fileformat.html>).
    pub fn matches_header(&self, header: &[u8]) -> bool {
        header.get(APPLICATION_ID_BYTES) == Some(&self.application_id.to_be_bytes())
    }

    /// Rejects files of other programs and unknown format versions.
    pub fn check(&self, path: &Path, found: FileFormat) -> Result<(), StoreError> {
        let path = path.display();
        if found.application_id != self.application_id {
            return Err(StoreError::location(
                format!("`{path}` is not a pooldeck store"),
                "choose another location with `--store sqlite:DIR`",
            ));
        }
        if !self.versions.contains(&found.version) {
            return Err(format_error(
                &format!("`{path}`"),
                found.version,
                RECOVER_HINT,
            ));
        }
        Ok(())
    }

    /// Creates the tables in an empty database, unless another process already has.
    pub fn initialize(&self, connection: &mut Connection) -> Result<(), StoreError> {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        if FileFormat::read(&transaction)?.version == 0 {
            transaction.execute_batch(self.tables)?;
            transaction.pragma_update(None, "application_id", self.application_id)?;
            transaction.pragma_update(None, "user_version", self.versions.end())?;
        }
        Ok(transaction.commit()?)
    }
}

/// The format identifiers found in a file's header.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileFormat {
    application_id: u32,
    pub version: u32,
}

impl FileFormat {
    pub fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let pragma = |name| connection.pragma_query_value(None, name, |row| row.get(0));
        Ok(Self {
            application_id: pragma("application_id")?,
            version: pragma("user_version")?,
        })
    }
}
