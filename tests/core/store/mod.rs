//! Contract tests that run against every store backend.

mod files;
mod processes;
mod restore;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use pooldeck::{
    model::{BootId, Epoch},
    store::{
        Commit, LEASE_TTL, Store, StoreError,
        host::{BootTime, Clock, new_fleet_id},
        memory::MemoryStore,
        sqlite::SqliteStore,
    },
};

use self::restore::a_lost_fleets_store_is_made_again_whole_and_under_no_captains_hands;

/// A store that can be opened repeatedly, with a manually advanced clock.
struct Fixture {
    open: Box<dyn Fn(Clock) -> Arc<dyn Store>>,
    time_source: Arc<Mutex<BootTime>>,
}

impl Fixture {
    fn new(open: impl Fn(Clock) -> Arc<dyn Store> + 'static) -> Self {
        let time_source = BootTime {
            boot: BootId("first".to_owned()),
            uptime: Duration::from_mins(1),
        };
        Self {
            open: Box::new(open),
            time_source: Arc::new(Mutex::new(time_source)),
        }
    }

    fn clock(&self) -> Clock {
        let time_source = Arc::clone(&self.time_source);
        Arc::new(move || time_source.lock().unwrap().clone())
    }

    fn store(&self) -> Arc<dyn Store> {
        (self.open)(self.clock())
    }

    fn advance(&self, time: Duration) {
        self.time_source.lock().unwrap().uptime += time;
    }

    fn reboot(&self) {
        *self.time_source.lock().unwrap() = BootTime {
            boot: BootId("second".to_owned()),
            uptime: Duration::from_secs(61),
        };
    }
}

fn memory() -> Fixture {
    let shared: Mutex<Option<Arc<MemoryStore>>> = Mutex::new(None);
    Fixture::new(move |clock| {
        let mut shared = shared.lock().unwrap();
        let store = shared
            .get_or_insert_with(|| Arc::new(MemoryStore::with(new_fleet_id().unwrap(), clock)));
        Arc::clone(store) as Arc<dyn Store>
    })
}

fn sqlite() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    Fixture::new(move |clock| {
        Arc::new(SqliteStore::open_with_clock(&dir.path().join("pooldeck.db"), clock).unwrap())
    })
}

macro_rules! suite {
    ($($name:ident)*) => {
        mod memory {
            $(#[test] fn $name() { super::$name(&super::memory()); })*
        }
        mod sqlite {
            $(#[test] fn $name() { super::$name(&super::sqlite()); })*
        }
    };
}

suite! {
    what_was_committed_is_read_by_everybody
    a_key_that_is_not_there_has_revision_zero
    each_commit_raises_the_revisions_of_the_keys_that_it_writes_and_of_no_other
    a_commit_whose_reads_have_changed_writes_nothing
    a_key_that_was_deleted_and_made_again_is_not_the_one_that_was_read
    a_prefix_lists_its_keys_in_order_and_no_others
    of_many_who_raise_one_number_nobody_is_lost
    the_version_changes_with_every_commit_of_anybody_and_with_what_is_seen
    reading_does_not_change_the_version
    what_is_seen_is_read_by_everybody_and_is_apart_from_what_lasts
    one_lease_at_a_time_and_each_with_a_higher_epoch
    a_lease_that_is_not_renewed_lapses_after_ten_seconds
    a_lease_from_before_a_reboot_is_nobodys
    a_lease_that_was_given_back_is_free_at_once
    a_captain_whose_term_is_over_commits_nothing
    the_lease_says_who_and_how_long_ago
    every_opening_is_of_the_same_fleet
    a_lost_fleets_store_is_made_again_whole_and_under_no_captains_hands
}

fn put(key: &str, value: &str) -> Commit {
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

fn with_precondition(key: &str, revision: u64, commit: Commit) -> Commit {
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

fn what_was_committed_is_read_by_everybody(fixture: &Fixture) {
    let (store, other) = (fixture.store(), fixture.store());
    store.commit(&put("pool/web", "{\"cores\":8}")).unwrap();
    assert_eq!(
        other.get("pool/web").unwrap().unwrap().value,
        "{\"cores\":8}"
    );
    other.commit(&delete("pool/web")).unwrap();
    assert_eq!(store.get("pool/web").unwrap(), None);
}

fn a_key_that_is_not_there_has_revision_zero(fixture: &Fixture) {
    let store = fixture.store();
    let make = with_precondition("pool/web", 0, put("pool/web", "1"));
    store.commit(&make).unwrap();
    assert!(matches!(store.commit(&make), Err(StoreError::Conflict(key)) if key == "pool/web"));
}

fn each_commit_raises_the_revisions_of_the_keys_that_it_writes_and_of_no_other(fixture: &Fixture) {
    let store = fixture.store();
    store.commit(&put("a", "1")).unwrap();
    store.commit(&put("b", "1")).unwrap();
    let (a, b) = (revision(&*store, "a"), revision(&*store, "b"));
    store.commit(&put("a", "1")).unwrap();
    assert!(revision(&*store, "a") > a);
    assert_eq!(revision(&*store, "b"), b);
}

fn a_commit_whose_reads_have_changed_writes_nothing(fixture: &Fixture) {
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

fn a_key_that_was_deleted_and_made_again_is_not_the_one_that_was_read(fixture: &Fixture) {
    let store = fixture.store();
    store.commit(&put("pool/web", "first")).unwrap();
    let read = revision(&*store, "pool/web");
    store.commit(&delete("pool/web")).unwrap();
    store.commit(&put("pool/web", "second")).unwrap();
    let late = with_precondition("pool/web", read, put("pool/web", "third"));
    assert!(matches!(store.commit(&late), Err(StoreError::Conflict(_))));
}

fn a_prefix_lists_its_keys_in_order_and_no_others(fixture: &Fixture) {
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

fn of_many_who_raise_one_number_nobody_is_lost(fixture: &Fixture) {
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

fn the_version_changes_with_every_commit_of_anybody_and_with_what_is_seen(fixture: &Fixture) {
    let (store, other) = (fixture.store(), fixture.store());
    let mut last = store.version().unwrap();
    let mut changed = |by: &str| {
        let now = store.version().unwrap();
        assert_ne!(now, last, "{by}");
        last = now;
    };
    store.commit(&put("a", "1")).unwrap();
    changed("own commit");
    other.commit(&put("a", "2")).unwrap();
    changed("another's commit");
    other
        .write_cache(&BTreeMap::from([("s".to_owned(), Some("1".to_owned()))]))
        .unwrap();
    changed("what another saw");
    store
        .write_cache(&BTreeMap::from([("s".to_owned(), None)]))
        .unwrap();
    changed("what was seen here");
    other.campaign("other").unwrap();
    changed("the lease");
}

fn reading_does_not_change_the_version(fixture: &Fixture) {
    let store = fixture.store();
    store.commit(&put("a", "1")).unwrap();
    let version = store.version().unwrap();
    store.get("a").unwrap();
    store.list("").unwrap();
    store.read_cache("").unwrap();
    store.lease().unwrap();
    assert_eq!(store.version().unwrap(), version);
}

fn what_is_seen_is_read_by_everybody_and_is_apart_from_what_lasts(fixture: &Fixture) {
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

fn one_lease_at_a_time_and_each_with_a_higher_epoch(fixture: &Fixture) {
    let (store, other) = (fixture.store(), fixture.store());
    assert_eq!(store.lease().unwrap(), None);
    let first = store.campaign("one").unwrap().unwrap();
    assert_eq!(other.campaign("other").unwrap(), None);
    assert_eq!(store.campaign("one").unwrap(), None, "not even to itself");
    fixture.advance(LEASE_TTL + Duration::from_millis(1));
    let second = other.campaign("other").unwrap().unwrap();
    assert!(second > first);
    assert!(
        matches!(store.renew(first), Err(StoreError::Fenced { current: now, stale: had }) if now == second && had == first)
    );
}

fn a_lease_that_is_not_renewed_lapses_after_ten_seconds(fixture: &Fixture) {
    let (store, other) = (fixture.store(), fixture.store());
    let epoch = store.campaign("one").unwrap().unwrap();
    for _ in 0..5 {
        fixture.advance(Duration::from_secs(9));
        store.renew(epoch).unwrap();
    }
    fixture.advance(LEASE_TTL);
    assert_eq!(
        other.campaign("other").unwrap(),
        None,
        "at ten seconds it still holds"
    );
    fixture.advance(Duration::from_millis(1));
    assert!(other.campaign("other").unwrap().is_some());
}

fn a_lease_from_before_a_reboot_is_nobodys(fixture: &Fixture) {
    let epoch = fixture.store().campaign("one").unwrap().unwrap();
    fixture.reboot();
    let store = fixture.store();
    assert_eq!(store.lease().unwrap().unwrap().age, Duration::MAX);
    assert!(store.campaign("other").unwrap().unwrap() > epoch);
}

fn a_lease_that_was_given_back_is_free_at_once(fixture: &Fixture) {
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
        "an old epoch gives nothing back"
    );
}

fn a_captain_whose_term_is_over_commits_nothing(fixture: &Fixture) {
    let (store, other) = (fixture.store(), fixture.store());
    let first = store.campaign("one").unwrap().unwrap();
    store
        .commit(&with_epoch(first, put("run/1", "mine")))
        .unwrap();
    fixture.advance(LEASE_TTL * 2);
    store
        .commit(&with_epoch(first, put("run/1", "late, and still alone")))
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
        "late, and still alone"
    );
    store
        .commit(&put("request/1", "people need no term"))
        .unwrap();
}

fn the_lease_says_who_and_how_long_ago(fixture: &Fixture) {
    let store = fixture.store();
    let epoch = store.campaign("ops1 on jump1, pid 812").unwrap().unwrap();
    fixture.advance(Duration::from_millis(2500));
    let lease = store.lease().unwrap().unwrap();
    assert_eq!(lease.holder, "ops1 on jump1, pid 812");
    assert_eq!(
        (lease.epoch, lease.age),
        (epoch, Duration::from_millis(2500))
    );
    store.resign(epoch).unwrap();
    assert_eq!(store.lease().unwrap().unwrap().age, Duration::MAX);
}

fn every_opening_is_of_the_same_fleet(fixture: &Fixture) {
    assert_eq!(fixture.store().fleet(), fixture.store().fleet());
    assert_eq!(fixture.store().fleet().0.len(), 16);
}
