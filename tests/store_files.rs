//! How the SQLite store handles old, foreign, corrupt and maliciously placed files.
#![expect(clippy::unwrap_used, reason = "in a test a panic is the answer")]

#[path = "store_files/damage.rs"]
mod damage;

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use pooldeck::{
    fleet::{BootId, Epoch},
    store::{
        Commit, Store, StoreError,
        machine::{Clock, BootTime},
        sqlite::SqliteStore,
    },
};
use rusqlite::Connection;
use tempfile::TempDir;

fn temp_store() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pooldeck.db");
    (dir, file)
}

fn put(store: &dyn Store, key: &str, value: &str) -> Result<(), StoreError> {
    store.commit(&Commit {
        writes: BTreeMap::from([(key.to_owned(), Some(value.to_owned()))]),
        ..Commit::default()
    })
}

fn cache_put(store: &dyn Store, key: &str, value: &str) {
    let values = BTreeMap::from([(key.to_owned(), Some(value.to_owned()))]);
    store.write_cache(&values).unwrap();
}

/// Returns the error text of an open that must fail.
fn open_error(opened: Result<SqliteStore, StoreError>) -> String {
    match opened {
        Ok(_) => panic!("the open should have failed"),
        Err(error) => error.to_string(),
    }
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn boot(id: &'static str) -> Clock {
    Arc::new(move || BootTime {
        boot: BootId(id.to_owned()),
        uptime: Duration::from_mins(1),
    })
}

/// A store as version 1 wrote it.
const VERSION_1: &str = "
    PRAGMA journal_mode = wal;
    PRAGMA application_id = 1886351212;
    PRAGMA user_version = 1;
    CREATE TABLE store (one INTEGER PRIMARY KEY CHECK (one = 1), fleet TEXT NOT NULL) STRICT;
    CREATE TABLE facts (key TEXT PRIMARY KEY, revision INTEGER NOT NULL, value TEXT NOT NULL)
        STRICT, WITHOUT ROWID;
    CREATE TABLE lease (one INTEGER PRIMARY KEY CHECK (one = 1), epoch INTEGER NOT NULL,
        holder TEXT NOT NULL, boot TEXT, renewed INTEGER) STRICT;
    INSERT INTO store VALUES (1, '4f0c1d2e3a5b6978');
    INSERT INTO lease VALUES (1, 7, 'ops1 on jump1', 'an-old-boot', 60000000000);
    INSERT INTO facts VALUES ('pool/web', 41, '{\"cores\":8}');
    INSERT INTO facts VALUES ('server/s01', 3, '{}');";

#[test]
fn deleted_space_is_reused_and_not_exported() {
    let (_dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    let large = "x".repeat(2 << 20);
    let mut sizes = Vec::new();
    for _ in 0..4 {
        put(&store, "run/00000001", &large).unwrap();
        let commit = Commit {
            writes: BTreeMap::from([("run/00000001".to_owned(), None)]),
            ..Commit::default()
        };
        store.commit(&commit).unwrap();
        assert!(store.export().unwrap().unwrap().len() < 100_000);
        let wal = "PRAGMA wal_checkpoint(TRUNCATE)";
        let connection = Connection::open(&file).unwrap();
        connection.query_row(wal, (), |_| Ok(())).unwrap();
        sizes.push(fs::metadata(&file).unwrap().len());
    }
    assert!(sizes[3] <= sizes[0] + 100_000, "{sizes:?}");
}

#[test]
fn rejects_older_format_without_modifying_it() {
    let (_dir, file) = temp_store();
    let older = Connection::open(&file).unwrap();
    older.execute_batch(VERSION_1).unwrap();
    for opened in [SqliteStore::open(&file), SqliteStore::open_read_only(&file)] {
        let reason = open_error(opened);
        assert!(
            reason.contains("older pooldeck (store version 1)")
                && reason.contains("recover --from-servers"),
            "{reason}"
        );
    }
    let count = "SELECT count(*) FROM facts";
    let facts: u32 = older.query_row(count, (), |row| row.get(0)).unwrap();
    assert_eq!(facts, 2);
}

#[test]
fn rejects_newer_format_without_modifying_it() {
    let (_dir, file) = temp_store();
    drop(SqliteStore::open(&file).unwrap());
    let newer = Connection::open(&file).unwrap();
    newer.pragma_update(None, "user_version", 99).unwrap();
    for opened in [SqliteStore::open(&file), SqliteStore::open_read_only(&file)] {
        let reason = open_error(opened);
        assert!(
            reason.contains("newer pooldeck (store version 99, this one knows 3)"),
            "{reason}"
        );
    }
    let version: u32 = newer
        .pragma_query_value(None, "user_version", |row| row.get(0))
        .unwrap();
    assert_eq!(version, 99);
}

#[test]
fn stops_writing_after_format_changes() {
    let (_dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    put(&store, "a", "1").unwrap();
    let newer = Connection::open(&file).unwrap();
    newer.pragma_update(None, "user_version", 4).unwrap();
    let error = put(&store, "a", "2").unwrap_err().to_string();
    assert!(error.contains("newer pooldeck"), "{error}");
    assert_eq!(store.get("a").unwrap().unwrap().value, "1");
}

#[test]
fn stops_writing_after_file_is_replaced() {
    let (dir, file) = temp_store();
    // Without the WAL, the next process would create its own and miss this one's commits.
    let (_other, logged) = temp_store();
    let store = SqliteStore::open(&logged).unwrap();
    put(&store, "a", "1").unwrap();
    put(&store, "a", "2").unwrap();
    fs::remove_file(logged.with_extension("db-wal")).unwrap();
    assert!(put(&store, "a", "3").is_err());
    // The same applies to the WAL index, and before the first write.
    for extension in ["db-wal", "db-shm"] {
        let (_dir, file) = temp_store();
        put(&SqliteStore::open(&file).unwrap(), "a", "1").unwrap();
        let store = SqliteStore::open(&file).unwrap();
        fs::remove_file(file.with_extension(extension)).unwrap();
        assert!(put(&store, "a", "2").is_err(), "{extension}");
    }
    let store = SqliteStore::open(&file).unwrap();
    put(&store, "a", "1").unwrap();
    fs::rename(&file, dir.path().join("away.db")).unwrap();
    let gone = put(&store, "a", "2").unwrap_err().to_string();
    assert!(gone.contains("was removed or replaced"), "{gone}");
    // A new database would replay the old WAL.
    let orphaned = SqliteStore::open(&file).err().unwrap().to_string();
    assert!(
        orphaned.contains("-wal` is not") && orphaned.contains("hint: move"),
        "{orphaned}"
    );
    for extension in ["db-wal", "db-shm"] {
        fs::rename(
            file.with_extension(extension),
            dir.path().join(format!("away.{extension}")),
        )
        .unwrap();
    }
    drop(SqliteStore::open(&file).unwrap());
    let another = put(&store, "a", "3").unwrap_err().to_string();
    assert!(another.contains("was removed or replaced"), "{another}");
    assert!(store.renew(Epoch(1)).is_err(), "lease renewal must fail too");
}

#[test]
fn rejects_foreign_files() {
    let (dir, file) = temp_store();
    Connection::open(&file)
        .unwrap()
        .execute_batch("CREATE TABLE photos (id)")
        .unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(reason.contains("is not a pooldeck store"), "{reason}");
    let mode: String = Connection::open(&file)
        .unwrap()
        .pragma_query_value(None, "journal_mode", |row| row.get(0))
        .unwrap();
    assert_eq!(mode, "delete", "the journal mode must not change");
    let notes = dir.path().join("notes.txt");
    fs::write(
        &notes,
        "not a database at all, but long enough to be read as one".repeat(20),
    )
    .unwrap();
    let before = fs::read(&notes).unwrap();
    open_error(SqliteStore::open(&notes));
    assert_eq!(fs::read(&notes).unwrap(), before);
    let empty = dir.path().join("empty.db");
    fs::write(&empty, "").unwrap();
    open_error(SqliteStore::open(&empty));
}

#[test]
fn rejects_symlinked_files() {
    let (dir, file) = temp_store();
    let target = dir.path().join("target.db");
    drop(SqliteStore::open(&target).unwrap());
    symlink(&target, &file).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(reason.contains("is not a plain file"), "{reason}");
    fs::remove_file(&file).unwrap();
    symlink("/nowhere/to/be/made", dir.path().join("seen.db")).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(
        reason.contains("seen.db") && reason.contains("is not a plain file"),
        "{reason}"
    );
}

#[test]
fn follows_symlinked_directory() {
    let (dir, file) = temp_store();
    let elsewhere = tempfile::tempdir().unwrap();
    let link = elsewhere.path().join("link");
    symlink(dir.path(), &link).unwrap();
    let fleet = SqliteStore::open(&file).unwrap().fleet();
    assert_eq!(
        SqliteStore::open(&link.join("pooldeck.db")).unwrap().fleet(),
        fleet
    );
}

#[test]
fn rejects_world_writable_paths() {
    let (dir, file) = temp_store();
    drop(SqliteStore::open(&file).unwrap());
    fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(reason.contains("everybody may write to"), "{reason}");
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(reason.contains("everybody may write there"), "{reason}");
}

#[test]
fn preserves_file_permissions() {
    let (_dir, file) = temp_store();
    drop(SqliteStore::open(&file).unwrap());
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    put(&SqliteStore::open(&file).unwrap(), "a", "1").unwrap();
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o640
    );
}

#[test]
fn create_leaves_no_temporary_files() {
    let (dir, file) = temp_store();
    let _store = SqliteStore::open(&file).unwrap();
    let files = [
        "pooldeck.db",
        "pooldeck.db-shm",
        "pooldeck.db-wal",
        "seen.db",
        "seen.db-shm",
        "seen.db-wal",
    ];
    assert_eq!(names(dir.path()), files);
}

#[test]
fn read_only_store_sees_updates_and_rejects_writes() {
    let (dir, file) = temp_store();
    let reason = open_error(SqliteStore::open_read_only(&file));
    assert!(reason.contains("there is no store at"), "{reason}");
    assert!(names(dir.path()).is_empty());
    let captain = SqliteStore::open(&file).unwrap();
    let wall = SqliteStore::open_read_only(&file).unwrap();
    let before = wall.version().unwrap();
    put(&captain, "a", "1").unwrap();
    cache_put(&captain, "s", "up");
    assert_ne!(wall.version().unwrap(), before);
    assert_eq!(wall.get("a").unwrap().unwrap().value, "1");
    assert_eq!(wall.read_cache("").unwrap().len(), 1);
    let refused = [
        put(&wall, "a", "2").unwrap_err(),
        wall.write_cache(&BTreeMap::new()).unwrap_err(),
        wall.campaign("wall").unwrap_err(),
    ];
    for error in refused {
        assert!(
            error.to_string().contains("open for reading only"),
            "{error}"
        );
    }
}

#[test]
fn export_preserves_fleet_and_records() {
    let (dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    put(&store, "pool/web", "1").unwrap();
    let bytes = store.export().unwrap().unwrap();
    put(&store, "pool/web", "2").unwrap();
    let copy = dir.path().join("copy.db");
    fs::write(&copy, bytes).unwrap();
    for copy in [SqliteStore::open_read_only(&copy), SqliteStore::open(&copy)] {
        let copy = copy.unwrap();
        assert_eq!(copy.fleet(), store.fleet());
        assert_eq!(copy.get("pool/web").unwrap().unwrap().value, "1");
        assert!(copy.read_cache("").unwrap().is_empty());
    }
}

#[test]
fn two_stores_in_one_directory_share_nothing() {
    let (dir, _) = temp_store();
    let one = SqliteStore::open(&dir.path().join("one.db")).unwrap();
    let other = SqliteStore::open(&dir.path().join("other.db")).unwrap();
    assert_ne!(one.fleet(), other.fleet());
    cache_put(&one, "s", "up");
    put(&one, "a", "1").unwrap();
    assert!(other.read_cache("").unwrap().is_empty() && other.list("").unwrap().is_empty());
}

#[test]
fn intact_cache_survives_reboot() {
    let (_dir, file) = temp_store();
    cache_put(
        &SqliteStore::open_with_clock(&file, boot("one")).unwrap(),
        "s",
        "up",
    );
    let store = SqliteStore::open_with_clock(&file, boot("two")).unwrap();
    assert_eq!(store.read_cache("").unwrap().len(), 1);
}

#[test]
fn locked_store_reports_busy() {
    let (_dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    let mut other = Connection::open(&file).unwrap();
    let held = other.transaction_with_behavior(rusqlite::TransactionBehavior::Immediate);
    let held = held.unwrap();
    assert!(matches!(put(&store, "a", "1"), Err(StoreError::Busy)));
    drop(held);
    put(&store, "a", "1").unwrap();
}
