//! Contract test for `Store::restore`.

use std::collections::BTreeMap;

use pooldeck::{
    model::{Epoch, FleetId},
    store::{RestoredState, StoreError},
};

use super::{Fixture, put};

pub fn a_lost_fleets_store_is_made_again_whole_and_under_no_captains_hands(fixture: &Fixture) {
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
    let epoch = store.campaign("somebody").unwrap().unwrap();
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
