//! Tests of the local store backends.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

#[macro_use]
mod contract;
mod failover;
mod files;
mod migrate;
mod processes;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use pooldeck_model::BootId;
use pooldeck_state::store::{
    LEASE_TTL, Store,
    host::{BootTime, Clock, new_fleet_id},
    memory::MemoryStore,
    sqlite::SqliteStore,
};

use self::contract::Backend;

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

impl Backend for Fixture {
    fn store(&self) -> Arc<dyn Store> {
        (self.open)(self.clock())
    }

    fn expire_lease(&self) {
        self.advance(LEASE_TTL + Duration::from_millis(1));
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

/// Adds the tests that depend on the host's clock to the contract tests.
macro_rules! suite {
    ($($name:ident)*) => {
        mod memory {
            contract_tests!(super::memory());
            $(#[test] fn $name() { super::$name(&super::memory()); })*
        }
        mod sqlite {
            contract_tests!(super::sqlite());
            $(#[test] fn $name() { super::$name(&super::sqlite()); })*
        }
    };
}

suite! {
    lease_expires_without_renewal
    lease_expires_on_reboot
    lease_reports_holder_and_age
}

fn lease_expires_without_renewal(fixture: &Fixture) {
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

fn lease_expires_on_reboot(fixture: &Fixture) {
    let epoch = fixture.store().campaign("one").unwrap().unwrap();
    fixture.reboot();
    let store = fixture.store();
    assert_eq!(store.lease().unwrap().unwrap().age, Duration::MAX);
    assert!(store.campaign("other").unwrap().unwrap() > epoch);
}

fn lease_reports_holder_and_age(fixture: &Fixture) {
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
