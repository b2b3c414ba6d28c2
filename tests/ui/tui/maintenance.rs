//! Starting, displaying and ending server maintenance.

use jiff::SignedDuration;
use pooldeck::{
    model::{Maintenance, Note, RunId, ServerName},
    plan::Request,
    status::{FleetStatus, Health},
    store::{command::CommandKind, metadata::MetadataUpdate, snapshot::Snapshot},
    tui::{Model, keymap::KeyContext},
};

use super::{driver::Driver, fixture, prompt::choose};

fn until(minutes: i64) -> Maintenance {
    Maintenance {
        note: Note {
            by: "ops1@jump1".to_owned(),
            at: fixture::ago(60),
            until: fixture::now() + SignedDuration::from_mins(minutes),
            reason: "a new disk".to_owned(),
        },
        run: None,
    }
}

fn spare() -> ServerName {
    fixture::name("s23")
}

/// Returns a snapshot with s23 in maintenance.
fn fleet_in_maintenance(minutes: i64) -> Snapshot {
    let mut snapshot = fixture::world().snapshot;
    snapshot
        .fleet
        .maintenance_windows
        .insert(spare(), until(minutes));
    snapshot
}

pub fn maintained() -> Model {
    fixture::model_of(
        FleetStatus::new(fleet_in_maintenance(349), fixture::now()),
        fixture::PALETTE,
    )
}

const TO_SPARE: &str = "2 / s 2 3 Enter";

#[test]
fn spare_maintenance_takes_time_and_reason() {
    let mut driver = Driver::new();
    choose(&mut driver, TO_SPARE, "put s23 into maintenance …");
    driver.wait(1000);
    driver.type_text("2h");
    driver.press("Tab d i s k Tab Y");
    let submitted = driver.asked[0].what().clone();
    let CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
        server,
        until,
        reason,
    }) = submitted
    else {
        panic!("{submitted:?}");
    };
    let hours = until.duration_since(driver.model.now);
    assert_eq!((server, reason.as_str()), (spare(), "disk"));
    assert_eq!(hours, SignedDuration::from_hours(2));
}

#[test]
fn server_in_maintenance_is_unavailable() {
    let before = fixture::world();
    let world = FleetStatus::new(fleet_in_maintenance(60), fixture::now());
    assert_eq!(world.spare.0, before.spare.0 - 1);
    assert_eq!(world.alerts, before.alerts);
    let mut driver = Driver::on(maintained());
    driver.press(TO_SPARE);
    driver.press("R");
    assert_eq!(driver.model.place(), KeyContext::Servers);
    let text = driver.text_at(132, 43);
    assert!(
        text.contains("s23 is unavailable: maintenance until"),
        "{text}"
    );
    assert!(text.contains("■ maintenance until 18:30"), "{text}");
}

#[test]
fn maintenance_can_be_ended_or_extended() {
    let mut driver = Driver::on(maintained());
    choose(
        &mut driver,
        TO_SPARE,
        "end maintenance of s23: make it available",
    );
    assert!(driver.asked.is_empty());
    driver.press("y");
    let end = CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(spare()));
    assert_eq!(driver.asked[0].what(), &end);
    let mut driver = Driver::on(maintained());
    choose(&mut driver, TO_SPARE, "extend maintenance of s23 …");
    assert_eq!(driver.model.place(), KeyContext::Field);
}

/// A worker of web.
fn worker() -> ServerName {
    let world = fixture::world();
    let pool = &world.snapshot.fleet.pools["web"];
    let mut workers = pool.with_role(pooldeck::model::Role::Worker);
    workers.next().unwrap().0.clone()
}

fn to(server: &ServerName) -> String {
    let letters: Vec<String> = server.as_str().chars().map(String::from).collect();
    format!("2 / {} Enter", letters.join(" "))
}

/// Returns a status in which run 11 has drained a worker of `web`.
fn aside(minutes: i64) -> FleetStatus {
    let mut snapshot = fixture::world().snapshot;
    let record = Maintenance {
        run: Some(RunId(11)),
        ..until(minutes)
    };
    snapshot.fleet.maintenance_windows.insert(worker(), record);
    let nodes = &mut snapshot.observed.pools.get_mut("web").unwrap().nodes;
    nodes.get_mut(worker().as_str()).unwrap().cordoned = true;
    FleetStatus::new(snapshot, fixture::now())
}

/// Keys that open a worker's maintenance preview.
pub const TO_PREVIEW: &str = "2 / s 0 5 Enter A j j Enter 2 h Tab d i s k Tab Enter";

#[test]
fn worker_maintenance_requires_preview() {
    let mut driver = Driver::new();
    let server = worker();
    choose(
        &mut driver,
        &to(&server),
        &format!("put {server} into maintenance …"),
    );
    driver.press("2 h Tab d i s k Tab");
    assert!(driver.text().contains("Preview"), "{}", driver.text());
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Text, "{}", driver.text());
    assert!(driver.asked.is_empty());
    // A protected pool requires its name.
    driver.press("Y");
    assert!(driver.asked.is_empty(), "confirmed without the pool name");
    driver.press("w e b Y");
    let CommandKind::Confirm { plan, typed } = driver.asked[0].what() else {
        panic!("{:?}", driver.asked);
    };
    assert_eq!(plan.request.maintenance_target(), Some(&server));
    assert_eq!(typed.as_deref(), Some("web"));
    let Request::Maintain(request) = &plan.request else {
        panic!("{:?}", plan.request);
    };
    assert_eq!(request.reason, "disk");
}

#[test]
fn drained_worker_keeps_pool_healthy_and_can_return() {
    let world = aside(60);
    let row = world.server(&worker()).unwrap();
    assert_eq!(
        (row.health, row.condition.label()),
        (Health::Maintenance, "maintenance")
    );
    assert_eq!(
        world.pool(&"web".parse().unwrap()).unwrap().state.label(),
        "ok"
    );
    let before = fixture::world();
    assert_eq!(world.alerts, before.alerts);
    let max = |world: &FleetStatus| {
        let row = world.pool(&"web".parse().unwrap()).unwrap();
        row.cpus.allocatable.unwrap().value
    };
    assert!(max(&world) < max(&before), "max includes a cordoned node");
    let used = |world: &FleetStatus| {
        let row = world.pool(&"web".parse().unwrap()).unwrap();
        row.usage.cpu.unwrap().used
    };
    assert!(
        used(&world) < used(&before),
        "used includes a cordoned node"
    );

    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    let label = format!("return {} to web …", worker());
    choose(&mut driver, &to(&worker()), &label);
    assert_eq!(
        driver.model.place(),
        KeyContext::Preview,
        "{}",
        driver.text()
    );
    driver.press("Y");
    let CommandKind::Confirm { plan, typed: None } = driver.asked[0].what() else {
        panic!("{} {:?}", driver.text(), driver.asked);
    };
    assert!(matches!(plan.request, Request::Return(_)));
}

#[test]
fn expired_maintenance_is_a_alert() {
    let world = aside(-1);
    let id = format!("{}/maintenance-expired", worker()).parse().unwrap();
    let alert = world.alert(&id).unwrap();
    let command = format!("`pooldeck server return {}`", worker());
    assert!(alert.hint.contains(&command), "{}", alert.hint);
    assert_eq!(alert.since, Some(until(-1).note.until));
}

#[test]
fn returned_server_ignores_stale_cordon() {
    let state = |left: Option<i64>| {
        let mut snapshot = aside(60).snapshot;
        snapshot.fleet.maintenance_windows.clear();
        let left = left.map(|seconds| (worker(), fixture::ago(seconds)));
        snapshot.fleet.released_at.extend(left);
        let world = FleetStatus::new(snapshot, fixture::now());
        world.server(&worker()).unwrap().condition.to_string()
    };
    assert_eq!(state(None), "cordoned");
    assert_eq!(state(Some(300)), "cordoned");
    assert_eq!(state(Some(0)), "changing");
}

#[test]
fn resize_dialog_shows_maintenance() {
    let mut driver = Driver::on(fixture::model_of(aside(60), fixture::PALETTE));
    driver.press("j j R");
    let text = driver.text_at(132, 43);
    let line = text.lines().find(|line| line.contains(worker().as_str()));
    assert!(line.unwrap().contains("maintenance"), "{text}");
}

#[test]
fn palette_finds_maintenance_actions() {
    let mut driver = Driver::new();
    driver.press(":");
    driver.type_text("maint s23");
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Field, "{}", driver.text());
    assert!(driver.text().contains("s23"), "{}", driver.text());
    let mut driver = Driver::on(maintained());
    driver.press(":");
    driver.type_text("end maint s23");
    driver.press("Enter y");
    assert!(driver.asked.is_empty(), "a palette's Enter armed the item");
}

#[test]
fn control_plane_has_no_maintenance_action() {
    let mut driver = Driver::new();
    driver.press("2 / s 0 1 Enter A");
    assert!(!driver.text().contains("maintenance"), "{}", driver.text());
}

#[test]
fn read_only_previews_without_submitting() {
    let mut model = fixture::model();
    model.read_only = true;
    let mut driver = Driver::on(model);
    driver.press(TO_PREVIEW);
    assert_eq!(
        driver.model.place(),
        KeyContext::Preview,
        "{}",
        driver.text()
    );
    driver.press("Tab w e b Y Esc Y");
    assert!(driver.asked.is_empty());
}

#[test]
fn maintenance_preview() {
    for (width, height) in [(60, 16), (80, 24)] {
        let mut driver = Driver::new();
        driver.say(pooldeck::tui::Msg::Rows(height));
        driver.press(TO_PREVIEW);
        let name = format!("maintenance_preview_{width}x{height}");
        insta::assert_snapshot!(name, driver.text_at(width, height));
    }
}
