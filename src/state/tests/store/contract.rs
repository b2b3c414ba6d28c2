//! Contract tests that run against every store backend. The system tests run them against etcd.

use std::{collections::BTreeMap, sync::Arc, thread};

use pooldeck_model::{Epoch, FleetId};
use pooldeck_state::store::{Commit, MAX_RECORD_BYTES, RestoredState, Store, StoreError};

/// One empty store.
pub trait Backend {
    /// Opens another handle, as a second process on the same host would.
    fn store(&self) -> Arc<dyn Store>;
    /// Lets the current lease run out.
    fn expire_lease(&self);
}

/// Defines each test for the [`Backend`] that `$backend` returns.
macro_rules! contract_tests {
    ($backend:expr) => {
        contract_tests!($backend;
            commits_are_visible_to_all_handles
            missing_key_has_revision_zero
            commit_bumps_only_written_keys
            conflicting_commit_writes_nothing
            recreated_key_has_new_revision
            list_returns_prefix_in_order
            concurrent_increments_are_not_lost
            version_changes_on_every_write
            reads_do_not_change_version
            cache_is_shared_and_separate_from_records
            lease_is_exclusive_with_increasing_epochs
            released_lease_is_available_immediately
            stale_epoch_cannot_commit
            fleet_id_is_stable
            restore_is_atomic_and_requires_free_lease
            large_commit_is_atomic
            oversized_record_is_rejected
            each_commit_raises_the_revision_by_one
        );
    };
    ($backend:expr; $($name:ident)*) => {
        $(#[test] fn $name() { super::contract::$name(&$backend); })*
    };
}

pub fn put(key: &str, value: &str) -> Commit {
    Commit {
        writes: BTreeMap::from([(key.to_owned(), Some(value.to_owned()))]),
        ..Commit::default()
    }
}

fn delete(key: &str) -> Commit {
    Commit {
        writes: BTreeMap::from([(key.to_owned(), None)]),
        ..Commit::default()
    }
}

pub fn with_precondition(key: &str, revision: u64, commit: Commit) -> Commit {
    Commit {
        reads: BTreeMap::from([(key.to_owned(), revision)]),
        ..commit
    }
}

fn with_epoch(epoch: Epoch, commit: Commit) -> Commit {
    Commit {
        epoch: Some(epoch),
        ..commit
    }
}

fn revision(store: &dyn Store, key: &str) -> u64 {
    store.get(key).unwrap().map_or(0, |record| record.revision)
}

pub fn commits_are_visible_to_all_handles(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    store.commit(&put("pool/web", "{\"cores\":8}")).unwrap();
    other.sync().unwrap();
    assert_eq!(
        other.get("pool/web").unwrap().unwrap().value,
        "{\"cores\":8}"
    );
    other.commit(&delete("pool/web")).unwrap();
    store.sync().unwrap();
    assert_eq!(store.get("pool/web").unwrap(), None);
}

pub fn missing_key_has_revision_zero(fixture: &impl Backend) {
    let store = fixture.store();
    let make = with_precondition("pool/web", 0, put("pool/web", "1"));
    store.commit(&make).unwrap();
    assert!(matches!(store.commit(&make), Err(StoreError::Conflict(key)) if key == "pool/web"));
}

pub fn commit_bumps_only_written_keys(fixture: &impl Backend) {
    let store = fixture.store();
    store.commit(&put("a", "1")).unwrap();
    store.commit(&put("b", "1")).unwrap();
    let (a, b) = (revision(&*store, "a"), revision(&*store, "b"));
    store.commit(&put("a", "1")).unwrap();
    assert!(revision(&*store, "a") > a);
    assert_eq!(revision(&*store, "b"), b);
}

pub fn conflicting_commit_writes_nothing(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    store.commit(&put("server/s01", "spare")).unwrap();
    let read = revision(&*store, "server/s01");
    other.commit(&put("server/s01", "in web")).unwrap();
    let mut late = with_precondition("server/s01", read, put("server/s01", "in lab"));
    late.writes
        .insert("aaa".to_owned(), Some("first".to_owned()));
    assert!(matches!(store.commit(&late), Err(StoreError::Conflict(key)) if key == "server/s01"));
    assert_eq!(store.get("server/s01").unwrap().unwrap().value, "in web");
    assert_eq!(store.get("aaa").unwrap(), None);
}

pub fn recreated_key_has_new_revision(fixture: &impl Backend) {
    let store = fixture.store();
    store.commit(&put("pool/web", "first")).unwrap();
    let read = revision(&*store, "pool/web");
    store.commit(&delete("pool/web")).unwrap();
    store.commit(&put("pool/web", "second")).unwrap();
    let late = with_precondition("pool/web", read, put("pool/web", "third"));
    assert!(matches!(store.commit(&late), Err(StoreError::Conflict(_))));
}

pub fn list_returns_prefix_in_order(fixture: &impl Backend) {
    let store = fixture.store();
    for key in ["run/2", "run/10", "run", "runs/1", "run/é", "pool/web"] {
        store.commit(&put(key, "x")).unwrap();
    }
    let keys = |prefix| -> Vec<String> { store.list(prefix).unwrap().into_keys().collect() };
    assert_eq!(keys("run/"), ["run/10", "run/2", "run/é"]);
    assert_eq!(keys("pool"), ["pool/web"]);
    assert_eq!(keys("").len(), 6);
    assert!(keys("zzz").is_empty());
}

pub fn concurrent_increments_are_not_lost(fixture: &impl Backend) {
    let increment = |store: Arc<dyn Store>| {
        for _ in 0..25 {
            loop {
                let now = store.get("n").unwrap();
                let read = now.as_ref().map_or(0, |record| record.revision);
                let next = now.map_or(0, |record| record.value.parse::<u32>().unwrap()) + 1;
                match store.commit(&with_precondition("n", read, put("n", &next.to_string()))) {
                    Ok(()) => break,
                    Err(StoreError::Conflict(_)) => {}
                    Err(other) => panic!("{other}"),
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            let store = fixture.store();
            scope.spawn(move || increment(store));
        }
    });
    assert_eq!(fixture.store().get("n").unwrap().unwrap().value, "100");
}

pub fn version_changes_on_every_write(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    let mut last = store.version().unwrap();
    let mut changed = |by: &str| {
        store.sync().unwrap();
        let now = store.version().unwrap();
        assert_ne!(now, last, "{by}");
        last = now;
    };
    store.commit(&put("a", "1")).unwrap();
    changed("own commit");
    other.commit(&put("a", "2")).unwrap();
    changed("other handle's commit");
    other
        .write_cache(&BTreeMap::from([("s".to_owned(), Some("1".to_owned()))]))
        .unwrap();
    changed("other handle's cache write");
    store
        .write_cache(&BTreeMap::from([("s".to_owned(), None)]))
        .unwrap();
    changed("own cache write");
    other.campaign("other").unwrap();
    changed("the lease");
}

pub fn reads_do_not_change_version(fixture: &impl Backend) {
    let store = fixture.store();
    store.commit(&put("a", "1")).unwrap();
    let version = store.version().unwrap();
    store.get("a").unwrap();
    store.list("").unwrap();
    store.read_cache("").unwrap();
    store.lease().unwrap();
    assert_eq!(store.version().unwrap(), version);
}

pub fn cache_is_shared_and_separate_from_records(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    let entry = |key: &str, value: Option<&str>| (key.to_owned(), value.map(str::to_owned));
    store
        .write_cache(&BTreeMap::from([
            entry("server/s01", Some("up")),
            entry("server/s02", Some("up")),
        ]))
        .unwrap();
    store
        .write_cache(&BTreeMap::from([
            entry("server/s01", None),
            entry("server/s03", None),
        ]))
        .unwrap();
    let cache = other.read_cache("server/").unwrap();
    assert_eq!(
        cache,
        BTreeMap::from([("server/s02".to_owned(), "up".to_owned())])
    );
    assert!(other.list("").unwrap().is_empty());
}

pub fn lease_is_exclusive_with_increasing_epochs(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    assert_eq!(store.lease().unwrap(), None);
    let first = store.campaign("one").unwrap().unwrap();
    assert_eq!(other.campaign("other").unwrap(), None);
    assert_eq!(
        store.campaign("one").unwrap(),
        None,
        "the lease is not reentrant"
    );
    fixture.expire_lease();
    let second = other.campaign("other").unwrap().unwrap();
    assert!(second > first);
    assert!(
        matches!(store.renew(first), Err(StoreError::Fenced { current: now, stale: had }) if now == second && had == first)
    );
}

pub fn released_lease_is_available_immediately(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    let first = store.campaign("one").unwrap().unwrap();
    store.resign(first).unwrap();
    assert!(matches!(store.renew(first), Err(StoreError::Fenced { .. })));
    let second = other.campaign("other").unwrap().unwrap();
    assert!(second > first);
    store.resign(first).unwrap();
    assert_eq!(
        store.campaign("one").unwrap(),
        None,
        "a stale epoch cannot release the lease"
    );
}

pub fn stale_epoch_cannot_commit(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    let first = store.campaign("one").unwrap().unwrap();
    store
        .commit(&with_epoch(first, put("run/1", "mine")))
        .unwrap();
    fixture.expire_lease();
    store
        .commit(&with_epoch(first, put("run/1", "expired but uncontested")))
        .unwrap();
    let second = other.campaign("other").unwrap().unwrap();
    assert!(matches!(
        store.commit(&with_epoch(first, put("run/1", "too late"))),
        Err(StoreError::Fenced { .. })
    ));
    let future = Epoch(second.0 + 1);
    assert!(matches!(
        store.commit(&with_epoch(future, put("run/1", "made up"))),
        Err(StoreError::Fenced { .. })
    ));
    other.resign(second).unwrap();
    assert!(matches!(
        other.commit(&with_epoch(second, put("run/1", "gone"))),
        Err(StoreError::Fenced { .. })
    ));
    assert_eq!(
        store.get("run/1").unwrap().unwrap().value,
        "expired but uncontested"
    );
    store
        .commit(&put("request/1", "clients need no epoch"))
        .unwrap();
}

pub fn fleet_id_is_stable(fixture: &impl Backend) {
    assert_eq!(fixture.store().fleet(), fixture.store().fleet());
    assert_eq!(fixture.store().fleet().0.len(), 16);
}

pub fn restore_is_atomic_and_requires_free_lease(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    store.commit(&put("a", "old")).unwrap();
    store
        .write_cache(&BTreeMap::from([(
            "server/s01".to_owned(),
            Some("x".to_owned()),
        )]))
        .unwrap();
    let state = RestoredState {
        fleet: FleetId("91c2aabbccddeeff".to_owned()),
        epoch: Epoch(1000),
        revision: 90_000,
        records: BTreeMap::from([("b".to_owned(), "new".to_owned())]),
    };
    let epoch = store.campaign("other").unwrap().unwrap();
    let read = store.revision().unwrap();
    assert!(matches!(
        other.restore(read, &state),
        Err(StoreError::Fenced { .. })
    ));
    store.resign(epoch).unwrap();
    let old = other.restore(read - 1, &state);
    assert!(matches!(old, Err(StoreError::Conflict(_))), "{old:?}");
    assert_eq!(store.list("").unwrap().len(), 1);
    other.restore(read, &state).unwrap();
    store.sync().unwrap();
    assert_eq!(store.fleet(), state.fleet);
    let keys: Vec<String> = store.list("").unwrap().into_keys().collect();
    assert_eq!(keys, ["b"]);
    assert_eq!(store.read_cache("").unwrap(), BTreeMap::new());
    assert_eq!(
        store.revision().unwrap(),
        90_001,
        "the revision must exceed that of any backup"
    );
    // The previous epoch is fenced.
    assert!(store.renew(epoch).is_err());
    assert_eq!(store.campaign("next").unwrap(), Some(Epoch(1001)));
}

pub fn large_commit_is_atomic(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    let mut commit = put("inventory", &"server ".repeat(300_000));
    for number in 0..1000 {
        let key = format!("server/{number}");
        commit.reads.insert(key.clone(), 0);
        commit.writes.insert(key, Some("{}".to_owned()));
    }
    other.commit(&put("server/999", "taken")).unwrap();
    assert!(matches!(store.commit(&commit), Err(StoreError::Conflict(key)) if key == "server/999"));
    assert_eq!(store.list("").unwrap().len(), 1);
    commit.reads.remove("server/999");
    store.commit(&commit).unwrap();
    other.sync().unwrap();
    let stored = other.list("").unwrap();
    assert_eq!(stored.len(), commit.writes.len());
    assert!(
        stored
            .into_iter()
            .all(|(key, it)| it.revision == 2 && commit.writes[&key] == Some(it.value))
    );
}

pub fn each_commit_raises_the_revision_by_one(fixture: &impl Backend) {
    let (store, other) = (fixture.store(), fixture.store());
    store.commit(&put("a", "1")).unwrap();
    let epoch = store.campaign("one").unwrap().unwrap();
    store.renew(epoch).unwrap();
    other.commit(&put("b", "1")).unwrap();
    store.commit(&delete("a")).unwrap();
    assert_eq!((store.revision().unwrap(), revision(&*store, "b")), (3, 2));
}

pub fn oversized_record_is_rejected(fixture: &impl Backend) {
    let (store, mut commit) = (fixture.store(), put("a", "1"));
    let value = "1".repeat(MAX_RECORD_BYTES + 1);
    commit.writes.insert("b".to_owned(), Some(value));
    let result = store.commit(&commit);
    assert!(matches!(result, Err(StoreError::TooLarge { key }) if key == "b"));
    assert_eq!(store.get("a").unwrap(), None);
}
