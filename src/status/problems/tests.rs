//! What counts as how bad.

use super::*;
use crate::{
    model::Bytes,
    store::{memory::MemoryStore, record::ControllerStatus},
};

#[test]
fn a_store_that_fills_up_is_a_warning_first_and_then_critical() {
    let mut snapshot = Snapshot::read(&MemoryStore::new().unwrap()).unwrap();
    let now = "2026-01-05T12:41:07Z".parse().unwrap();
    let mut worst = |megabytes: u64| {
        snapshot.captain = Some(ControllerStatus {
            at: now,
            store_free: Some(Bytes(megabytes * 1_000_000)),
            ..ControllerStatus::default()
        });
        let found = all(&snapshot, &[], &[], now);
        found.first().map(|problem| problem.health)
    };
    assert_eq!(worst(1_500), None);
    assert_eq!(worst(900), Some(Health::Degraded));
    assert_eq!(worst(150), Some(Health::Down));
}
