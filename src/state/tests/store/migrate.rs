//! Migration between two local stores. The system tests migrate to and from etcd.

use pooldeck_model::ErrorKind;
use pooldeck_state::store::{
    Store,
    location::StoreLocation,
    memory::MemoryStore,
    migrate::{check, migrate, records, require_not_migrated},
    sqlite::SqliteStore,
};
use serde_json::json;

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

/// Returns the source and target of a migration that stopped before it retired the source, or, if
/// `retired`, before it made the target usable.
fn interrupted_migration(retired: bool) -> (MemoryStore, MemoryStore) {
    let (source, target) = (store_with_a_pool(), MemoryStore::new().unwrap());
    let epoch = migrate(&source, &target, "test").unwrap();
    let copy = json!({"copy": {"from": "memory", "epoch": epoch}}).to_string();
    target.commit(&put("migrated", &copy)).unwrap();
    if !retired {
        let copying = json!({"copying": {"to": "memory"}}).to_string();
        source.commit(&put("migrated", &copying)).unwrap();
    }
    assert!(require_not_migrated(&source).is_err() && require_not_migrated(&target).is_err());
    (source, target)
}

#[test]
fn abandoned_copy_never_becomes_usable() {
    let (source, abandoned) = interrupted_migration(false);
    let second = MemoryStore::new().unwrap();
    migrate(&source, &second, "test").unwrap();
    require_not_migrated(&second).unwrap();
    migrate(&source, &abandoned, "test").unwrap_err();
    migrate(&abandoned, &MemoryStore::new().unwrap(), "test").unwrap_err();
    require_not_migrated(&abandoned).unwrap_err();
}

#[test]
fn repeated_migration_replaces_an_outdated_copy() {
    let (source, target) = interrupted_migration(false);
    source.commit(&put("pool/db", "{}")).unwrap();
    migrate(&source, &target, "test").unwrap();
    require_not_migrated(&target).unwrap();
    assert_eq!(records(&target).unwrap(), records(&source).unwrap());
}

#[test]
fn retired_source_can_only_activate_its_copy() {
    let (source, target) = interrupted_migration(true);
    migrate(&source, &MemoryStore::new().unwrap(), "test").unwrap_err();
    migrate(&source, &target, "test").unwrap();
    require_not_migrated(&target).unwrap();
    migrate(&source, &target, "test").unwrap_err();
}
