//! Enabling servers from the dashboard.

use pooldeck_fixtures::{fleet, fleet::new_fleet};
use pooldeck_tui::Effect;

use super::driver::Driver;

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
            .map(fleet::name)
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
