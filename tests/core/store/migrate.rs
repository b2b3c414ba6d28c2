//! Migration between two local stores. The system tests migrate to and from etcd.

use pooldeck::{
    model::ErrorKind,
    store::{
        Store,
        location::StoreLocation,
        memory::MemoryStore,
        migrate::{check, migrate, records, require_not_migrated},
        sqlite::SqliteStore,
    },
};

use super::contract::put;

fn store_with_a_pool() -> MemoryStore {
    let store = MemoryStore::new().unwrap();
    store.commit(&put("pool/web", "{}")).unwrap();
    store
}

#[test]
fn migration_keeps_the_fleet_and_retires_the_source() {
    let dir = tempfile::tempdir().unwrap();
    let location = StoreLocation::Explicit(dir.path().join("old.db"));
    let (source, target) = (location.open().unwrap(), MemoryStore::new().unwrap());
    source.commit(&put("pool/web", "{}")).unwrap();
    let last_epoch = source.campaign("old").unwrap().unwrap();
    source.resign(last_epoch).unwrap();

    migrate(&*source, &target, "test").unwrap();
    assert_eq!(target.fleet(), source.fleet());
    assert_eq!(
        target.list("").unwrap().into_keys().collect::<Vec<_>>(),
        ["pool/web"]
    );
    assert!(target.campaign("new").unwrap().unwrap() > last_epoch);
    let error = location.open().err().unwrap().to_string();
    assert!(error.contains("was migrated to memory"), "{error}");
    assert!(
        check(&*source, None).is_err(),
        "a second copy would share the fleet ID"
    );
}

#[test]
fn refused_migration_changes_nothing() {
    let (source, used) = (store_with_a_pool(), store_with_a_pool());
    let kind = |target: &MemoryStore| migrate(&source, target, "test").unwrap_err().kind;
    assert_eq!(kind(&used), ErrorKind::FailedPrecondition);
    assert_eq!(kind(&source), ErrorKind::FailedPrecondition);
    source.campaign("captain").unwrap();
    assert_eq!(kind(&MemoryStore::new().unwrap()), ErrorKind::Conflict);
    assert_eq!(
        (source.revision().unwrap(), used.revision().unwrap()),
        (1, 1)
    );
}

#[test]
fn failed_migration_blocks_the_source_until_it_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let (source, file) = (store_with_a_pool(), dir.path().join("new.db"));
    let target = SqliteStore::open(&file).unwrap();
    let unwritable = SqliteStore::open_read_only(&file).unwrap();
    migrate(&source, &unwritable, "test").unwrap_err();
    let error = require_not_migrated(&source).unwrap_err().to_string();
    assert!(error.contains("did not finish"), "{error}");
    migrate(&source, &target, "test").unwrap();
    assert_eq!(records(&target).unwrap(), records(&source).unwrap());
}
