
use std::{fs, path::Path};

use pooldeck::store::{Store, sqlite::SqliteStore};
use rusqlite::Connection;

use super::{boot, temp_store, put, cache_put};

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
        let cache = dir.path().join("seen.db");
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
            "SELECT rootpage FROM sqlite_schema WHERE name = 'facts'",
            (),
            |row| row.get(0),
        )
        .unwrap();
    drop(connection);
    let mut bytes = fs::read(&file).unwrap();
    let page = &mut bytes[(root - 1) * 4096..root * 4096];
    page.fill(0);
    (page[0], page[5]) = (10, 16);
    fs::write(&file, bytes).unwrap();
    for opened in [SqliteStore::open_read_only(&file), SqliteStore::open(&file)] {
        let error = opened.err().unwrap().to_string();
        assert!(error.contains("recover --from-servers"), "{error}");
    }
}

#[test]
fn preserves_foreign_file_at_cache_path() {
    let (dir, file) = temp_store();
    let cache = dir.path().join("seen.db");
    fs::write(&cache, "precious").unwrap();
    drop(SqliteStore::open(&file).unwrap());
    let kept = fs::read_dir(dir.path()).unwrap().find_map(|entry| {
        let path = entry.unwrap().path();
        path.to_str()?.contains("damaged").then_some(path)
    });
    assert_eq!(fs::read_to_string(kept.unwrap()).unwrap(), "precious");
    let (dir, file) = temp_store();
    let cache = dir.path().join("seen.db");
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
    let cache = dir.path().join("seen.db");
    let blank = Connection::open(&cache).unwrap();
    blank
        .execute_batch(
            "DROP TABLE seen; DROP TABLE boot; PRAGMA application_id = 0; PRAGMA user_version = 0",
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
