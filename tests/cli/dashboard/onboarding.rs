//! Adding and enabling servers writes the inventory.

use std::fs;

use pooldeck_fixtures::fleet;
use pooldeck_model::inventory;

use crate::pty::{self, Pty};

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
    assert_eq!(enabled(), [fleet::name("s01")]);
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
