//! Enabling servers from the dashboard.

use std::fs;

use pooldeck_model::inventory;
use pooldeck_tui::Effect;

use super::{
    driver::Driver,
    fixture::{self, new_fleet},
    pty::{self, Pty},
};

#[test]
fn only_listed_and_ready_servers_are_enabled() {
    let mut ui = Driver::on(new_fleet(), "2 /s2 Enter * E");
    ui.shows("s26 is left out").press("Enter y").wrote_nothing();
    let [Effect::Enable(names, _)] = &ui.press("Y Y").writes()[..] else {
        panic!("{}", ui.text());
    };
    assert_eq!(
        *names,
        ["s20", "s21", "s22", "s23", "s28", "s29"]
            .map(fixture::name)
            .into()
    );
}

#[test]
fn file_is_not_written_before_it_is_shown() {
    let mut ui = Driver::on(new_fleet(), "2");
    ui.delay().press("E Y").deliver().key("Y").wrote_nothing();
    assert_eq!(ui.press("Y").writes().len(), 1);
}

#[test]
fn ineligible_server_shows_the_reason() {
    for (server, reason) in [
        ("s17", "timed out"),
        ("s24", "key"),
        ("s25", "sudo"),
        ("s26", "slapd"),
        ("s27", "old-a"),
    ] {
        Driver::on(new_fleet(), &format!("2 /{server} Enter"))
            .shows(reason)
            .press("E Y")
            .wrote_nothing();
    }
}

#[test]
fn enables_a_server_end_to_end() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("hosts.yaml"),
        "all: {hosts: {s01: {}, s02: {}}}",
    )
    .unwrap();
    let enabled = || {
        let servers = inventory::read(dir.path()).unwrap().servers.into_values();
        servers
            .filter(|it| it.enabled)
            .map(|it| it.name)
            .collect::<Vec<_>>()
    };
    let mut command = pty::dashboard("onboarding");
    command.env("POOLDECK_TEST_INVENTORY", dir.path());
    let mut pty = Pty::start(command);
    pty.until("Get started");
    pty.press("2 E");
    pty.until("pooldeck_use");
    assert!(enabled().is_empty());
    pty.confirm_until("Wrote");
    assert_eq!(enabled(), [fixture::name("s01")]);
}

#[test]
fn search_finds_the_form_that_adds_servers() {
    for query in ["add server", "server add", "add host"] {
        let mut ui = Driver::at(":");
        ui.key(query).shows("▶ Add servers to the inventory");
        ui.press("Enter n[1:2] Enter")
            .shows("n1, n2")
            .wrote_nothing();
        let writes = ui.press("Y").writes();
        assert!(matches!(&writes[..], [Effect::AddServers(hosts)] if hosts.len() == 2));
    }
}

#[test]
fn adds_a_server_end_to_end() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = inventory::NewHost::parse_all(&["s01".to_owned()], false).unwrap();
    fs::write(
        dir.path().join("hosts.yaml"),
        inventory::init::render(&hosts),
    )
    .unwrap();

    let mut command = pty::dashboard("onboarding");
    command.env("POOLDECK_TEST_INVENTORY", dir.path());
    let mut pty = Pty::start(command);
    pty.until("Get started");
    pty.press(":register");
    pty.until("Add servers to the inventory");
    pty.press("\r");
    pty.until("SSH address");
    pty.press("s99\r");
    pty.until("adds and enables s99");
    pty.confirm_until("server trust s99");
    assert!(inventory::read(dir.path()).unwrap().servers["s99"].enabled);
}
