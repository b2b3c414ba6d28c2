//! Enabling servers from the dashboard.

use std::{collections::BTreeSet, fs};

use pooldeck::{
    inventory::{self, enable},
    model::{ConnectError, ConnectErrorKind, ServerName, ServerState, ServerStatus, server_state},
    status::{FleetStatus, Readiness},
    store::{memory::MemoryStore, record::key, snapshot::Snapshot},
    tui::{
        Effect, Model, Msg,
        keymap::{KeyContext, TABLE},
        model::Screen,
        update::perform,
    },
};
use proptest::prelude::*;

use super::{
    driver::Driver,
    fixture,
    pty::{self, Pty},
};

/// The fixture fleet with no servers enabled.
pub fn world() -> FleetStatus {
    FleetStatus::new(Snapshot::read(&store("inventory")).unwrap(), fixture::now())
}

/// Builds a store with no servers enabled and `place` as the inventory path.
pub fn store(place: &str) -> MemoryStore {
    let store = fixture::empty();
    fixture::list(&store, false);
    let mut listed = Snapshot::read(&store).unwrap().inventory;
    place.clone_into(&mut listed.path);
    fixture::write(&store, [(key::INVENTORY.to_owned(), listed)]);
    store
}

pub fn model() -> Model {
    fixture::model_of(world(), fixture::PALETTE)
}

fn driver() -> Driver {
    Driver::on(model())
}

#[test]
fn opens_automatically_for_new_fleet() {
    assert!(matches!(model().screen(), Screen::Enable));
    assert!(matches!(fixture::model().screen(), Screen::Pools));
    // The inventory may load after the dashboard starts.
    let nothing = FleetStatus::new(Snapshot::read(&fixture::empty()).unwrap(), fixture::now());
    let mut late = Driver::on(fixture::model_of(nothing, fixture::PALETTE));
    assert!(matches!(late.model.screen(), Screen::Pools));
    late.see(world());
    assert!(matches!(late.model.screen(), Screen::Enable));
    late.press("Esc");
    late.see(world());
    assert!(
        matches!(late.model.screen(), Screen::Pools),
        "should open only once"
    );
    late.press("O");
    assert!(matches!(late.model.screen(), Screen::Enable));
}

#[test]
fn unreachable_servers_are_listed_with_reason() {
    let mut snapshot = world().snapshot;
    for seen in snapshot.observed.servers.values_mut() {
        *seen = ServerStatus {
            last_attempt: Some(fixture::ago(5)),
            error: Some(ConnectError::new(
                ConnectErrorKind::Unreachable,
                "No route to host",
                fixture::ago(5),
            )),
            ..ServerStatus::default()
        };
    }
    snapshot
        .observed
        .servers
        .retain(|name, _| name.as_str() != "s02");
    let mut driver = Driver::on(fixture::model_of(
        FleetStatus::new(snapshot, fixture::now()),
        fixture::PALETTE,
    ));
    assert_eq!(driver.model.offer.rows.len(), 60);
    let text = driver.text();
    assert!(text.contains("s01") && text.contains("no route"), "{text}");
    assert!(text.contains("not tried"), "{text}");
    driver.press("*");
    assert!(
        driver.model.offer.ticked.is_empty(),
        "unprobed servers were selected"
    );
}

#[test]
fn ineligible_servers_cannot_be_selected() {
    let mut driver = driver();
    for (row, word) in [
        ("s26", "slapd"),
        ("s27", "old-a"),
        ("s24", "host key"),
        ("s25", "sudo"),
        ("s17", "not been probed"),
    ] {
        driver.model.offer.list.select(fixture::name(row));
        driver.press("Space");
        assert!(driver.model.offer.ticked.is_empty(), "{row}");
        let notice = driver.model.notice.clone().unwrap_or_default();
        assert!(notice.contains(word), "{row}: {notice}");
    }
}

#[test]
fn select_all_respects_filter() {
    let mut driver = driver();
    driver.press("/ s 0 Enter *");
    let ticked: Vec<&str> = driver
        .model
        .offer
        .ticked
        .iter()
        .map(ServerName::as_str)
        .collect();
    assert!(
        ticked.len() > 2 && ticked.iter().all(|it| it.starts_with("s0")),
        "{ticked:?}"
    );
    assert!(!driver.text().contains("s11"), "{}", driver.text());
    driver.press("Esc");
    assert!(driver.text().contains("s11"), "{}", driver.text());
    assert!(matches!(driver.model.screen(), Screen::Enable));
}

#[test]
fn probed_servers_stay_disabled() {
    let world = world();
    let now = fixture::now();
    for (name, seen) in &world.snapshot.observed.servers {
        let it = server_state(&world.snapshot.fleet, Some(seen), name, now);
        assert_eq!(it, ServerState::Disabled, "{name}");
    }
    assert_eq!(world.spares().count(), 0);
}

#[test]
fn foreign_workload_deselects_server() {
    let mut driver = driver();
    driver.press("*");
    let before = driver.model.offer.ticked.clone();
    assert!(before.contains(&fixture::name("s01")) && before.len() > 5);
    let mut snapshot = world().snapshot;
    let seen = snapshot
        .observed
        .servers
        .get_mut(&fixture::name("s01"))
        .unwrap();
    seen.facts.as_mut().unwrap().listeners = vec!["tcp 5432 postgres".to_owned()];
    driver.see(FleetStatus::new(snapshot, fixture::now()));
    let after = &driver.model.offer.ticked;
    let gone: Vec<&ServerName> = before.difference(after).collect();
    assert_eq!(gone, [&fixture::name("s01")]);
    assert!(driver.text().contains("deselected"), "{}", driver.text());
}

/// Writes the fixture inventory to a temporary directory and opens the dashboard on it.
fn on_disk() -> (tempfile::TempDir, Driver) {
    let folder = tempfile::tempdir().unwrap();
    let hosts: Vec<String> = (1..=60).map(|n| format!("    s{n:02}:\n")).collect();
    let hosts = hosts.concat();
    fs::write(
        folder.path().join("hosts.yaml"),
        format!("all:\n  hosts:\n{hosts}"),
    )
    .unwrap();
    let mut world = world();
    world.snapshot.inventory.path = folder.path().display().to_string();
    (
        folder,
        Driver::on(fixture::model_of(world, fixture::PALETTE)),
    )
}

fn compose(driver: &mut Driver) -> Option<BTreeSet<ServerName>> {
    let Some(Effect::Compose(names)) = driver.effects.last().cloned() else {
        return None;
    };
    let place = driver.model.status.snapshot.inventory.path.clone();
    let lines = enable::generate(place.as_ref(), &names)
        .map(Box::new)
        .map_err(|error| error.to_string());
    driver.say(Msg::Composed(names.clone(), lines));
    Some(names)
}

fn writes(driver: &Driver) -> usize {
    let write = |effect: &&Effect| matches!(effect, Effect::Write(_));
    driver.effects.iter().filter(write).count()
}

#[test]
fn fragment_is_previewed_before_write() {
    let (_folder, mut driver) = on_disk();
    driver.press("Space Space w");
    let names = compose(&mut driver).unwrap();
    assert_eq!(names, driver.model.offer.ticked);
    let text = driver.text();
    for name in &names {
        assert!(
            text.contains(&format!("{name}: {{ pooldeck_use: true }}")),
            "{text}"
        );
    }
    assert!(text.contains("pooldeck-enabled.yaml"), "{text}");
    driver.press("Enter w Space");
    assert_eq!(writes(&driver), 0, "written without confirmation");
    driver.press("y Y");
    assert_eq!(writes(&driver), 1, "expected exactly one write");
    assert!(driver.asked.is_empty(), "unexpected captain command");
}

#[test]
fn enables_server_end_to_end() {
    let (folder, _) = on_disk();
    let file = folder.path().join("pooldeck-enabled.yaml");
    let mut command = pty::dashboard("offer");
    command.env("POOLDECK_TEST_INVENTORY", folder.path());
    let mut pty = Pty::start(command);
    pty.until("Which of your 60 servers");
    pty.press(" w");
    pty.until("will be created");
    assert!(!file.exists(), "written before confirmation");
    pty.confirm_until("Written to");
    let offered = inventory::read(folder.path()).unwrap();
    let offered: Vec<_> = offered.servers.values().filter(|it| it.enabled).collect();
    assert_eq!(offered.len(), 1);
    assert_eq!(offered[0].name, fixture::name("s01"));
    pty.press("\x03");
}

#[test]
fn confirm_is_ignored_until_fragment_is_shown() {
    let (_folder, mut driver) = on_disk();
    driver.press("y * y w y");
    assert_eq!(writes(&driver), 0);
}

#[test]
fn read_only_never_writes_fragment() {
    for entry in TABLE {
        let (_folder, mut driver) = on_disk();
        driver.model.read_only = true;
        driver.press("* w");
        compose(&mut driver);
        let effects = perform(&mut driver.model, KeyContext::Lines, entry.command);
        let write = effects.iter().any(|it| matches!(it, Effect::Write(_)));
        assert!(!write, "{}", entry.name);
        driver.press("y Y Enter y");
        assert_eq!(writes(&driver), 0, "{}", entry.name);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn only_ready_servers_are_enabled(
        keys in prop::collection::vec(prop::sample::select(vec!["j", "k", "G", "g", "Space", "*", "C", "w", "y", "Esc", "O", "Enter"]), 1..40),
    ) {
        let (_folder, mut driver) = on_disk();
        for key in keys {
            driver.press(key);
            compose(&mut driver);
        }
        for effect in &driver.effects {
            if let Effect::Write(offered) = effect {
                for name in offered.names() {
                    let row = driver.model.offer.row(name).unwrap();
                    prop_assert_eq!(row.readiness, Readiness::Ready, "{}", name);
                }
            }
        }
    }
}

#[test]
fn setup_tasks_show_fingerprints_and_commands() {
    let mut driver = driver();
    driver.press("A");
    for (width, height) in [(80, 24), (60, 16)] {
        let text = driver.text_at(width, height);
        for part in [
            "s24      ED25519",
            " SHA256:Vw3kQmZt5yT1uB8sXo2pLr9cNf6hJd4aGe7iKq0vEzM\n",
            "\n  pooldeck server trust s24\n",
            "\n  pooldeck inventory import-host-keys FILE\n",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
    let sudo = "\n  ops ALL=(ALL:ALL) NOPASSWD: ALL\ns25\n";
    assert!(driver.text().contains(sudo), "{}", driver.text());
    driver.press("c");
    let copied = driver.effects.last();
    assert!(
        matches!(copied, Some(Effect::Copy(text)) if text == "pooldeck server trust s24"),
        "{copied:?}"
    );
}
