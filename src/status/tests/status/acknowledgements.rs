//! Alert IDs and acknowledgements.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use pooldeck_fixtures::fleet;
use pooldeck_model::ConnectErrorKind;
use pooldeck_state::store::{
    metadata::{Acknowledged, AlertId, Severity},
    snapshot::Snapshot,
};
use pooldeck_status::FleetStatus;

fn alert_id() -> AlertId {
    "s17/unreachable".parse().unwrap()
}

fn acknowledgement(severity: Severity) -> Acknowledged {
    Acknowledged {
        severity,
        note: fleet::note(349),
    }
}

fn status_after(snapshot: &Snapshot, minutes: i64) -> FleetStatus {
    FleetStatus::new(
        snapshot.clone(),
        fleet::now() + SignedDuration::from_mins(minutes),
    )
}

/// Returns a snapshot with `s17/unreachable` acknowledged.
fn acknowledged_fleet() -> Snapshot {
    let mut snapshot = fleet::world().snapshot;
    snapshot
        .acknowledged
        .insert(alert_id(), acknowledgement(Severity::Warning));
    snapshot
}

fn is_acknowledged(world: &FleetStatus) -> bool {
    world
        .alert(&alert_id())
        .is_some_and(|it| it.acknowledged.is_some())
}

#[test]
fn alert_ids_are_unique() {
    let world = fleet::world();
    let names: BTreeSet<&AlertId> = world.alerts.iter().map(|it| &it.id).collect();
    assert_eq!(names.len(), world.alerts.len(), "{:?}", world.alerts);
}

#[test]
fn acknowledged_alert_sorts_last_until_expiry() {
    let before = fleet::world().alert_counts();
    let world = status_after(&acknowledged_fleet(), 0);
    let after = world.alert_counts();
    assert_eq!(after.unacknowledged, before.unacknowledged - 1);
    assert_eq!(after.acknowledged, 1);
    assert!(world.alerts.last().unwrap().acknowledged.is_some());
    assert!(is_acknowledged(&status_after(&acknowledged_fleet(), 348)));
    assert!(
        !is_acknowledged(&status_after(&acknowledged_fleet(), 349)),
        "should have expired"
    );
}

#[test]
fn acknowledgement_does_not_cover_a_different_or_worse_alert() {
    let mut other = acknowledged_fleet();
    let seen = other.observed.servers.get_mut("s17").unwrap();
    seen.error.as_mut().unwrap().kind = ConnectErrorKind::HostKeyChanged;
    let world = status_after(&other, 0);
    let alert = world.alerts.iter().find(|it| it.subject == "s17");
    let alert = alert.unwrap();
    assert_ne!(alert.id, alert_id());
    assert_eq!(alert.acknowledged, None);

    // The same alert ID at a different severity.
    let store_full: AlertId = "fleet/store-full".parse().unwrap();
    let full = |megabytes: u64, severity| {
        let mut snapshot = fleet::world().snapshot;
        let captain = snapshot.captain.as_mut().unwrap();
        captain.store_free = Some(pooldeck_model::Bytes(megabytes * 1_000_000));
        snapshot
            .acknowledged
            .insert(store_full.clone(), acknowledgement(severity));
        let world = status_after(&snapshot, 0);
        world.alert(&store_full).unwrap().acknowledged.is_some()
    };
    assert!(full(900, Severity::Warning));
    assert!(!full(100, Severity::Warning), "severity increased");
    assert!(full(100, Severity::Critical));
    assert!(full(900, Severity::Critical), "severity decreased");
}
