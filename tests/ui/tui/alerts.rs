//! Alert IDs and acknowledgements.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use pooldeck::{
    model::{ConnectErrorKind, Note},
    status::FleetStatus,
    store::{
        command::CommandKind,
        metadata::{Acknowledged, AlertId, MetadataUpdate, Severity},
        snapshot::Snapshot,
    },
    tui::{Model, model::Screen},
};

use super::{driver::Driver, fixture, prompt::choose};

fn silent() -> AlertId {
    "s17/unreachable".parse().unwrap()
}

fn known(severity: Severity) -> Acknowledged {
    Acknowledged {
        severity,
        note: Note {
            by: "ops1@jump1".to_owned(),
            at: fixture::ago(60),
            until: fixture::now() + SignedDuration::from_mins(349),
            reason: "its disk is on the way".to_owned(),
        },
    }
}

fn status_after(snapshot: &Snapshot, minutes: i64) -> FleetStatus {
    FleetStatus::new(
        snapshot.clone(),
        fixture::now() + SignedDuration::from_mins(minutes),
    )
}

/// Returns a snapshot with `s17/unreachable` acknowledged.
fn acknowledged_fleet() -> Snapshot {
    let mut snapshot = fixture::world().snapshot;
    snapshot
        .acknowledged
        .insert(silent(), known(Severity::Warning));
    snapshot
}

pub fn acknowledged() -> Model {
    fixture::model_of(status_after(&acknowledged_fleet(), 0), fixture::PALETTE)
}

fn is_known(world: &FleetStatus) -> bool {
    world
        .alert(&silent())
        .is_some_and(|it| it.acknowledged.is_some())
}

#[test]
fn alert_ids_are_unique() {
    let world = fixture::world();
    let names: BTreeSet<&AlertId> = world.alerts.iter().map(|it| &it.id).collect();
    assert_eq!(names.len(), world.alerts.len(), "{:?}", world.alerts);
}

#[test]
fn acknowledged_alert_sorts_last_until_expiry() {
    let before = fixture::world().alert_counts();
    let world = status_after(&acknowledged_fleet(), 0);
    assert_eq!(world.alert_counts(), (before.0 - 1, 1));
    assert!(world.alerts.last().unwrap().acknowledged.is_some());
    assert!(is_known(&status_after(&acknowledged_fleet(), 348)));
    assert!(
        !is_known(&status_after(&acknowledged_fleet(), 349)),
        "should have expired"
    );
}

#[test]
fn acknowledgement_does_not_cover_a_different_or_worse_alert() {
    let mut other = acknowledged_fleet();
    let seen = other.observed.servers.get_mut("s17").unwrap();
    seen.error.as_mut().unwrap().kind = ConnectErrorKind::HostKeyChanged;
    let world = status_after(&other, 0);
    let of_it = world.alerts.iter().find(|it| it.subject == "s17");
    let of_it = of_it.unwrap();
    assert_ne!(of_it.id, silent());
    assert_eq!(of_it.acknowledged, None);

    // The same alert ID at a different severity.
    let store_full: AlertId = "fleet/store-full".parse().unwrap();
    let full = |megabytes: u64, severity| {
        let mut snapshot = fixture::world().snapshot;
        let captain = snapshot.captain.as_mut().unwrap();
        captain.store_free = Some(pooldeck::model::Bytes(megabytes * 1_000_000));
        snapshot
            .acknowledged
            .insert(store_full.clone(), known(severity));
        let world = status_after(&snapshot, 0);
        world.alert(&store_full).unwrap().acknowledged.is_some()
    };
    assert!(full(900, Severity::Warning));
    assert!(!full(100, Severity::Warning), "severity increased");
    assert!(full(100, Severity::Critical));
    assert!(full(900, Severity::Critical), "severity decreased");
}

#[test]
fn menu_acknowledges_with_time_and_reason() {
    let mut driver = Driver::new();
    let way = |driver: &Driver| {
        let at = driver.model.alert_keys();
        let at = at.iter().position(|(_, id)| *id == silent()).unwrap();
        format!("Tab {}", "j ".repeat(at))
    };
    let keys = way(&driver);
    choose(&mut driver, &keys, "acknowledge s17/unreachable …");
    driver.wait(1000);
    driver.type_text("1h");
    driver.press("Enter N e w Space Y Enter Y");
    let [asked] = &driver.asked[..] else {
        panic!("{}", driver.text());
    };
    let CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
        alert,
        severity,
        until,
        reason,
    }) = asked.what()
    else {
        panic!("{asked:?}");
    };
    assert_eq!((alert, *severity), (&silent(), Severity::Warning));
    let hour = SignedDuration::from_hours(1);
    assert_eq!(until.duration_since(driver.model.now), hour);
    assert_eq!(reason, "New Y");
}

#[test]
fn menu_unacknowledges() {
    let mut driver = Driver::on(acknowledged());
    driver.press("Tab G");
    choose(&mut driver, "", "unacknowledge s17/unreachable");
    assert!(driver.asked.is_empty(), "submitted by Enter alone");
    driver.press("y");
    let back = CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(silent()));
    assert_eq!(driver.asked[0].what(), &back);
}

#[test]
fn alert_menu_acts_on_its_target() {
    let mut driver = Driver::new();
    driver.press("Tab");
    for at in 0..driver.model.alert_keys().len() {
        let subject = driver.model.status.alerts[at].subject.clone();
        driver.press("A");
        let Screen::Menu(menu) = driver.model.screen() else {
            panic!("{}", driver.text());
        };
        for item in &menu.items {
            let about = item.label.contains(&subject) || item.label.starts_with("new pool");
            let fits = about || item.label.starts_with("acknowledge fleet");
            assert!(fits, "{} of {subject}", item.label);
        }
        driver.press("Esc j");
    }
}

#[test]
fn home_menu_follows_the_cursor() {
    let title = |keys: &str| {
        let mut driver = Driver::new();
        driver.press(keys);
        let Screen::Menu(menu) = driver.model.screen() else {
            panic!("{}", driver.text());
        };
        menu.title.clone()
    };
    assert_eq!(title("A"), "pool batch");
    assert!(title("Tab A").starts_with("alert "));
    assert_eq!(title("Tab Tab A"), "run 12");
}

#[test]
fn long_menu_scrolls() {
    let mut driver = Driver::new();
    driver.press("A");
    let Some(Screen::Menu(menu)) = driver.model.stack.last_mut() else {
        panic!("no menu");
    };
    let item = menu.items[0].clone();
    let more = (0..12).map(|n| pooldeck::tui::menu::MenuItem {
        label: format!("number {n}"),
        ..item.clone()
    });
    menu.items = more.collect();
    assert!(driver.text_at(60, 16).contains("1-10 of 12"));
    driver.press("G");
    let text = driver.text_at(60, 16);
    assert!(text.contains("number 11"), "{text}");
    assert!(text.contains("… opens a dialog"), "{text}");
    assert!(!driver.text().contains(" of 12"), "all fit at 80x24");
}

#[test]
fn server_menu_offers_acknowledgement() {
    let mut driver = Driver::new();
    choose(
        &mut driver,
        "2 / s 1 7 Enter",
        "acknowledge s17/unreachable …",
    );
    assert!(matches!(driver.model.screen(), Screen::Question(_)));
    let mut driver = Driver::new();
    choose(&mut driver, "j", "acknowledge lab/pods-pending …");
    assert!(matches!(driver.model.screen(), Screen::Question(_)));
}
