//! The store on a full 64 MiB tmpfs. Needs root or user namespaces.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use pooldeck_state::store::{Commit, FREE_TO_COMMIT, Store, StoreError, disk, sqlite::SqliteStore};
use rusqlite::Connection;

/// Passes the mount point to the child process in the new mount namespace.
const DISK: &str = "POOLDECK_SMALL_DISK";

fn put(store: &dyn Store, key: &str, value: String) -> Result<(), StoreError> {
    store.commit(&Commit {
        writes: BTreeMap::from([(key.to_owned(), Some(value))]),
        ..Commit::default()
    })
}

/// Fills the disk until `bytes` remain free, and returns the filler file.
fn fill_disk(dir: &Path, bytes: u64) -> PathBuf {
    let ballast = dir.join("ballast");
    drop(fs::remove_file(&ballast));
    let free = disk::free_bytes(dir).unwrap();
    let size = usize::try_from(free - bytes.min(free)).unwrap();
    fs::write(&ballast, vec![1_u8; size]).unwrap();
    ballast
}

fn assert_full<T: std::fmt::Debug>(result: Result<T, StoreError>, dir: &Path) {
    match result {
        Err(StoreError::Full {
            location: place, ..
        }) => assert_eq!(Path::new(&place), dir),
        other => panic!("{other:?}"),
    }
}

fn run_on_small_disk(dir: &Path) {
    let file = dir.join("pooldeck.db");
    let store = SqliteStore::open(&file).unwrap();
    let epoch = store.campaign("one").unwrap().unwrap();
    put(&store, "run/1", "before".to_owned()).unwrap();
    let revision = store.revision().unwrap();

    // SQLite runs out of space in the middle of this commit.
    fill_disk(dir, FREE_TO_COMMIT + 2_000_000);
    let records = (10..18).map(|it| (format!("run/{it}"), Some("x".repeat(7_500_000))));
    let too_much = Commit {
        writes: records.collect(),
        ..Commit::default()
    };
    assert_full(store.commit(&too_much), dir);
    fill_disk(dir, FREE_TO_COMMIT + 2_000_000);
    put(&store, "run/3", "small".to_owned()).unwrap();

    // Below the threshold, commits are rejected up front and reads still work.
    let mut ballast = PathBuf::new();
    for free in [FREE_TO_COMMIT - 1_000_000, 0] {
        ballast = fill_disk(dir, free);
        assert_full(put(&store, "run/2", "no".to_owned()), dir);
        let all = SqliteStore::open_read_only(&file)
            .unwrap()
            .list("run/")
            .unwrap();
        assert_eq!(all.keys().collect::<Vec<_>>(), ["run/1", "run/3"]);
        assert_eq!(all["run/1"].value, "before");
    }
    let large = BTreeMap::from([("line".to_owned(), Some("x".repeat(3_000_000)))]);
    assert_full(store.write_cache(&large), dir);
    // A renewal rewrites a row in place, so it may succeed.
    match store.renew(epoch) {
        Ok(()) => (),
        refused => assert_full(refused, dir),
    }

    // Wherever the space runs out, no incomplete store is left under its final name.
    for free in (0..200_000).step_by(4096) {
        let new_dir = tempfile::tempdir_in(dir).unwrap();
        let new_file = new_dir.path().join("pooldeck.db");
        fill_disk(dir, free);
        drop(SqliteStore::open(&new_file));
        fill_disk(dir, 1_000_000);
        SqliteStore::open(&new_file).unwrap();
    }

    fs::remove_file(ballast).unwrap();
    put(&store, "run/2", "after".to_owned()).unwrap();
    store.write_cache(&large).unwrap();
    store.renew(epoch).unwrap();
    assert_eq!(store.revision().unwrap(), revision + 2);
    drop(store);
    let check = |name: &str| -> String {
        let connection = Connection::open(dir.join(name)).unwrap();
        let result = connection.query_row("PRAGMA integrity_check", (), |row| row.get(0));
        result.unwrap()
    };
    assert_eq!([check("pooldeck.db"), check("cache.db")], ["ok", "ok"]);
}

#[test]
fn full_disk_rejects_commits_without_data_loss() {
    if let Some(dir) = std::env::var_os(DISK) {
        return run_on_small_disk(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=64m,mode=0700 tmpfs \"$1\" || exit 77
        shift; exec \"$@\"";
    let name = "store_disk_full::full_disk_rejects_commits_without_data_loss";
    // Root does not need a user namespace, which some hosts disable.
    for flags in [&["--mount"][..], &["--map-root-user", "--mount"]] {
        let output = Command::new("unshare")
            .args(flags)
            .args(["sh", "-c", script, "sh"])
            .arg(dir.path())
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", name])
            .env(DISK, dir.path())
            .output();
        match output {
            Ok(output) if output.status.success() => return,
            Ok(output) if output.status.code() == Some(101) => {
                panic!("{}", String::from_utf8_lossy(&output.stdout))
            }
            other => println!("failed to mount a tmpfs: {other:?}"),
        }
    }
    // A full test run must not skip this test.
    let required = std::env::var_os("POOLDECK_SKIPS_NOTHING").is_some();
    assert!(!required, "cannot mount a tmpfs on this host");
}
