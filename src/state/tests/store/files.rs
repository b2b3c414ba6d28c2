//! How the SQLite store handles old, foreign, corrupt and maliciously placed files.

use std::{
    collections::BTreeMap,
    fs,
    fs::Permissions,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use pooldeck_model::{BootId, Epoch};
use pooldeck_state::store::{
    Commit, Store, StoreError,
    host::{BootTime, Clock},
    sqlite::SqliteStore,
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

/// A store with the previous format version and table names.
const OLD_STORE: &str = "
    PRAGMA journal_mode = wal;
    PRAGMA application_id = 1886351212;
    PRAGMA user_version = 3;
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
fn deleted_space_is_reused() {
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
    older.execute_batch(OLD_STORE).unwrap();
    for opened in [SqliteStore::open(&file), SqliteStore::open_read_only(&file)] {
        let reason = open_error(opened);
        assert!(
            reason.contains("older pooldeck (store format 3, expected 24)")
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
            reason.contains("newer pooldeck (store format 99, expected 24)"),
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
    newer.pragma_update(None, "user_version", 99).unwrap();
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
        orphaned.contains("log still exists") && orphaned.contains("hint: move"),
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
    assert!(
        store.renew(Epoch(1)).is_err(),
        "lease renewal must fail too"
    );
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
    assert!(reason.contains("is not a regular file"), "{reason}");
    fs::remove_file(&file).unwrap();
    symlink("/nowhere/to/be/made", dir.path().join("cache.db")).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(
        reason.contains("cache.db") && reason.contains("is not a regular file"),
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
        SqliteStore::open(&link.join("pooldeck.db"))
            .unwrap()
            .fleet(),
        fleet
    );
}

#[test]
fn rejects_world_writable_paths() {
    let (dir, file) = temp_store();
    drop(SqliteStore::open(&file).unwrap());
    fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(
        reason.contains("pooldeck.db` is world-writable"),
        "{reason}"
    );
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
    let reason = open_error(SqliteStore::open(&file));
    assert!(
        reason.contains("store directory") && reason.contains("world-writable"),
        "{reason}"
    );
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
        "cache.db",
        "cache.db-shm",
        "cache.db-wal",
        "pooldeck.db",
        "pooldeck.db-shm",
        "pooldeck.db-wal",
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
fn copy_preserves_fleet_and_records() {
    let (dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    put(&store, "pool/web", "1").unwrap();
    let copy = dir.path().join("copy.db");
    let connection = Connection::open(&file).unwrap();
    connection
        .execute("VACUUM INTO ?1", [copy.to_str()])
        .unwrap();
    put(&store, "pool/web", "2").unwrap();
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

/// Opens a database and checkpoints its WAL.
fn checkpoint(file: &Path) -> Connection {
    let file = Connection::open(file).unwrap();
    let done = file.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()));
    done.map(|()| file).unwrap()
}

/// Overwrites most of a file, as a power failure can after unsynced writes.
fn corrupt(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let from = bytes.len() / 4;
    bytes[from..].fill(0x5a);
    fs::write(file, bytes).unwrap();
}

#[test]
fn corrupt_cache_is_reset_and_records_survive() {
    for header_too in [false, true] {
        let (dir, file) = temp_store();
        let store = SqliteStore::open_with_clock(&file, boot("one")).unwrap();
        put(&store, "pool/web", "1").unwrap();
        for server in 0..500 {
            cache_put(&store, &format!("server/s{server:03}"), &"up".repeat(50));
        }
        drop(store);
        let cache = dir.path().join("cache.db");
        drop(checkpoint(&cache));
        corrupt(&cache);
        if header_too {
            fs::write(&cache, [0x5a; 8192]).unwrap();
        }
        let store = SqliteStore::open_with_clock(&file, boot("two")).unwrap();
        assert!(store.read_cache("").unwrap().is_empty());
        cache_put(&store, "server/s001", "up again");
        assert_eq!(store.read_cache("").unwrap().len(), 1);
        assert_eq!(store.get("pool/web").unwrap().unwrap().value, "1");
    }
}

#[test]
fn rejects_corrupt_store() {
    let (_dir, file) = temp_store();
    let store = SqliteStore::open(&file).unwrap();
    for server in 0..300 {
        put(&store, &format!("server/s{server:03}"), &"busy".repeat(50)).unwrap();
    }
    drop(store);
    let connection = checkpoint(&file);
    // Turn the table's root page into a valid empty leaf, so that queries succeed with no rows.
    let root: usize = connection
        .query_row(
            "SELECT rootpage FROM sqlite_schema WHERE name = 'records'",
            (),
            |row| row.get(0),
        )
        .unwrap();
    drop(connection);
    let mut bytes = fs::read(&file).unwrap();
    let page = &mut bytes[(root - 1) * 4096..root * 4096];
    page.fill(0);
    (page[0], page[5]) = (10, 16);
    for damaged in [&bytes[..], &bytes[..3 * 4096]] {
        fs::write(&file, damaged).unwrap();
        for opened in [SqliteStore::open_read_only(&file), SqliteStore::open(&file)] {
            let error = opened.err().unwrap().to_string();
            assert!(error.contains("recover --from-servers"), "{error}");
        }
    }
}

#[test]
fn preserves_foreign_file_at_cache_path() {
    let (dir, file) = temp_store();
    let cache = dir.path().join("cache.db");
    fs::write(&cache, "precious").unwrap();
    drop(SqliteStore::open(&file).unwrap());
    let kept = fs::read_dir(dir.path()).unwrap().find_map(|entry| {
        let path = entry.unwrap().path();
        path.to_str()?.contains("damaged").then_some(path)
    });
    assert_eq!(fs::read_to_string(kept.unwrap()).unwrap(), "precious");
    let (dir, file) = temp_store();
    let cache = dir.path().join("cache.db");
    let foreign = Connection::open(&cache).unwrap();
    foreign.execute_batch("CREATE TABLE mails (id)").unwrap();
    foreign.execute_batch("BEGIN EXCLUSIVE").unwrap();
    assert!(SqliteStore::open(&file).is_err());
    foreign.execute_batch("COMMIT").unwrap();
    let tables = foreign.query_row("SELECT name FROM sqlite_schema", (), |row| row.get(0));
    assert_eq!(tables, Ok("mails".to_owned()));
}

#[test]
fn completes_interrupted_cache_reset() {
    let (dir, file) = temp_store();
    drop(SqliteStore::open(&file).unwrap());
    let cache = dir.path().join("cache.db");
    let blank = Connection::open(&cache).unwrap();
    blank
        .execute_batch(
            "DROP TABLE cache; DROP TABLE boot; PRAGMA application_id = 0; PRAGMA user_version = 0",
        )
        .unwrap();
    drop(blank);
    let store = SqliteStore::open(&file).unwrap();
    cache_put(&store, "server/s001", "up");
    assert_eq!(store.read_cache("").unwrap().len(), 1);
}

#[test]
fn similarly_named_stores_have_separate_caches() {
    let (dir, _) = temp_store();
    let names = ["fleet.prod", "fleet.test", "fleet", "fleet.db"];
    let stores = names.map(|name| SqliteStore::open(&dir.path().join(name)).unwrap());
    cache_put(&stores[0], "server/s001", "up");
    for store in &stores[1..] {
        assert!(store.read_cache("").unwrap().is_empty());
    }
}
