//! Store benchmarks: commits, change polling and cache access.

#![expect(clippy::unwrap_used, reason = "benchmarks panic on errors")]

use std::collections::BTreeMap;

use divan::Bencher;
use pooldeck_model::Epoch;
use pooldeck_state::store::{Commit, Store, sqlite::SqliteStore};
use tempfile::TempDir;

fn main() {
    divan::main();
}

fn store() -> (TempDir, SqliteStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&dir.path().join("pooldeck.db")).unwrap();
    (dir, store)
}

/// Returns probe results of a realistic size.
fn cache_entries(servers: usize) -> BTreeMap<String, Option<String>> {
    let value = "{\"cores\":64}".repeat(50);
    (0..servers)
        .map(|n| (format!("server/s{n:05}"), Some(value.clone())))
        .collect()
}

/// A fenced, synced commit of one run event.
#[divan::bench(sample_count = 200, sample_size = 1)]
fn commit(bencher: Bencher<'_, '_>) {
    let (_dir, store) = store();
    let epoch: Epoch = store.campaign("bench").unwrap().unwrap();
    let mut number = 0;
    bencher.bench_local(|| {
        number += 1;
        let writes = BTreeMap::from([
            ("run/00000001".to_owned(), Some("{}".repeat(500))),
            (
                format!("run/00000001/event/{number:06}"),
                Some("{}".repeat(100)),
            ),
        ]);
        let commit = Commit {
            writes,
            epoch: Some(epoch),
            ..Commit::default()
        };
        store.commit(&commit).unwrap();
    });
}

/// The change poll that clients make every 100 ms.
#[divan::bench]
fn version(bencher: Bencher<'_, '_>) {
    let (_dir, store) = store();
    bencher.bench_local(|| store.version().unwrap());
}

/// Writes one second's worth of probe results.
#[divan::bench(args = [24, 500], sample_count = 50, sample_size = 1)]
fn write_cache(bencher: Bencher<'_, '_>, servers: usize) {
    let (_dir, store) = store();
    let cache_entries = cache_entries(servers);
    bencher.bench_local(|| store.write_cache(&cache_entries).unwrap());
}

#[divan::bench(args = [1_000, 10_000], sample_count = 20, sample_size = 1)]
fn read_cache(bencher: Bencher<'_, '_>, servers: usize) {
    let (_dir, store) = store();
    store.write_cache(&cache_entries(servers)).unwrap();
    bencher.bench_local(|| store.read_cache("server/").unwrap());
}
