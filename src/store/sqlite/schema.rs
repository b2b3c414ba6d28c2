//! Table definitions and format versions.

use std::path::Path;

use rusqlite::{Connection, TransactionBehavior};

use crate::store::StoreError;

/// The format of one database file.
pub(super) struct Schema {
    /// SQLite's `application_id`, which distinguishes our files from other programs'.
    application_id: u32,
    steps: &'static [&'static str],
    oldest: usize,
}

pub(super) const DURABLE: Schema = Schema {
    application_id: u32::from_be_bytes(*b"pool"),
    steps: &[
        "CREATE TABLE store (one INTEGER PRIMARY KEY CHECK (one = 1), fleet TEXT NOT NULL) STRICT;
         CREATE TABLE facts (key TEXT PRIMARY KEY, revision INTEGER NOT NULL, value TEXT NOT NULL)
             STRICT, WITHOUT ROWID;
         CREATE TABLE lease (one INTEGER PRIMARY KEY CHECK (one = 1), epoch INTEGER NOT NULL,
             holder TEXT NOT NULL, boot TEXT, renewed INTEGER) STRICT;
         INSERT INTO lease VALUES (1, 0, '', NULL, NULL);",
        "ALTER TABLE store ADD COLUMN revision INTEGER NOT NULL DEFAULT 0;
         UPDATE store SET revision = (SELECT coalesce(max(revision), 0) FROM facts);",
        "",
    ],
    oldest: 3,
};

pub(super) const CACHE: Schema = Schema {
    application_id: u32::from_be_bytes(*b"seen"),
    steps: &[
        "CREATE TABLE boot (one INTEGER PRIMARY KEY CHECK (one = 1), id TEXT NOT NULL) STRICT;
         CREATE TABLE seen (key TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT, WITHOUT ROWID;
         INSERT INTO boot VALUES (1, '');",
    ],
    oldest: 1,
};

impl Schema {
    pub fn matches_header(&self, header: &[u8]) -> bool {
        header.get(68..72) == Some(&self.application_id.to_be_bytes())
    }

    pub fn is_current(&self, path: &Path, found: FileFormat) -> Result<bool, StoreError> {
        if found.application_id != self.application_id {
            return Err(StoreError::InvalidLocation(format!(
                "`{}` is not a pooldeck store\nhint: name another place with `--store sqlite:DIR`",
                path.display()
            )));
        }
        if found.version > self.steps.len() {
            return Err(StoreError::InvalidLocation(format!(
                "`{}` was written by a newer pooldeck (store version {}, this one knows {})\nhint: upgrade pooldeck here, and start it again",
                path.display(),
                found.version,
                self.steps.len()
            )));
        }
        if found.version < self.oldest {
            return Err(StoreError::InvalidLocation(format!(
                "`{}` was written by an older pooldeck (store version {}), whose runs this one would carry on wrongly\nhint: move it away together with its `-wal` and `-shm`, and `pooldeck recover --from-servers` makes it again from the servers",
                path.display(),
                found.version
            )));
        }
        Ok(found.version == self.steps.len())
    }

    pub fn initialize(&self, connection: &mut Connection) -> Result<(), StoreError> {
        let change = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        for step in self.steps.iter().skip(FileFormat::read(&change)?.version) {
            change.execute_batch(step)?;
        }
        change.pragma_update(None, "application_id", self.application_id)?;
        change.pragma_update(None, "user_version", self.steps.len())?;
        change.commit()?;
        Ok(())
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FileFormat {
    application_id: u32,
    version: usize,
}

impl FileFormat {
    pub fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let number = |name| connection.pragma_query_value(None, name, |row| row.get(0));
        Ok(Self {
            application_id: number("application_id")?,
            version: usize::try_from(number("user_version")?).unwrap_or(usize::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Schema = Schema {
        application_id: 7,
        steps: &[
            "CREATE TABLE a (n INTEGER) STRICT; INSERT INTO a VALUES (1);",
            "ALTER TABLE a ADD COLUMN m INTEGER NOT NULL DEFAULT 2;",
        ],
        oldest: 1,
    };

    #[test]
    fn an_older_file_takes_the_steps_that_it_lacks_and_keeps_everything() {
        let mut file = Connection::open_in_memory().unwrap();
        let before = Schema {
            steps: &NOW.steps[..1],
            ..NOW
        };
        before.initialize(&mut file).unwrap();
        let is_current = |file: &Connection| {
            let found = FileFormat::read(file).unwrap();
            NOW.is_current(Path::new("a.db"), found).unwrap()
        };
        assert!(!is_current(&file));
        NOW.initialize(&mut file).unwrap();
        assert!(is_current(&file));
        let row = file.query_row("SELECT n, m FROM a", (), |row| {
            Ok((row.get(0)?, row.get(1)?))
        });
        assert_eq!(row, Ok((1, 2)));
    }
}
