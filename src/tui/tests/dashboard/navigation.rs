//! Selection, filtering and movement between screens.

use pooldeck_fixtures::fleet;
use pooldeck_tui::{Effect, Msg};

use super::driver::Driver;

#[test]
fn selection_follows_the_name_and_never_moves_to_a_neighbour() {
    let mut ui = Driver::at("2 >  jjjj");
    assert_eq!(ui.copy(), "s05");
    assert_eq!(ui.status(fleet::without("s02")).copy(), "s05");
    ui.status(fleet::without("s05")).press("A").lacks("Probe");
}

#[test]
fn marked_servers_stay_listed_until_they_are_removed() {
    let mut ui = Driver::at("2 >  Space Space /s23 Enter");
    ui.shows("✓ s01")
        .shows("2 selected: 8 cores, 32 GiB")
        .lacks("s03");
    assert_eq!(ui.copy(), "s01 s02");
    assert_eq!(ui.status(fleet::without("s01")).copy(), "s02");
}

#[test]
fn sorting_by_cpu_puts_the_busiest_first() {
    assert_eq!(Driver::at("2 >>>>>").shows("CPU↓").copy(), "s04");
}

#[test]
fn sorting_visits_and_marks_each_visible_column() {
    let mut ui = Driver::at("2");
    for heading in "STATUS↓ NAME↑ CORES↓ GiB↓ CPU↓ MEMORY↓ ZONE↑ STATUS↓".split(' ')
    {
        ui.shows(heading).press(">");
    }
}

#[test]
fn servers_are_filtered_by_size() {
    Driver::at("2 /cores>12 Enter").shows("s17").lacks("s04");
    Driver::at("2 /memory>1tb Enter").shows("unknown unit in `1tb`");
}

#[test]
fn destroyed_pool_has_no_actions() {
    let destroyed = fleet::changed(|it| drop(it.fleet.pools.remove("web")));
    Driver::at("jj Enter")
        .status(destroyed)
        .shows("no longer exists")
        .press("A")
        .shows("New pool")
        .lacks("Resize");
}

#[test]
fn first_pool_is_selected_when_it_appears() {
    assert_eq!(
        Driver::on(fleet::new_fleet(), "")
            .status(fleet::world())
            .copy(),
        "batch"
    );
}

#[test]
fn alert_opens_its_subject() {
    Driver::at("4 /s17 Enter Enter").shows("Alerts › s17");
}

#[test]
fn chart_range_cycles() {
    Driver::at("")
        .shows("1h")
        .press("t")
        .shows("24h")
        .press("t")
        .shows("30d");
}

#[test]
fn quit_keys() {
    for (keys, quits) in [
        ("q", true),
        ("Esc", false),
        ("Enter q", true),
        ("R q", false),
        ("2 /q", false),
        ("N q", false),
        ("N Ctrl-c", true),
        ("3 p Y Ctrl-c", true),
    ] {
        assert_eq!(
            Driver::at(keys).effects.contains(&Effect::Quit),
            quits,
            "{keys}"
        );
    }
}

#[test]
fn paste_is_not_interpreted_as_keys() {
    Driver::at("")
        .send(Msg::Paste("oR".to_owned()))
        .wrote_nothing()
        .shows("NODES");
}

#[test]
fn find_offers_the_actions_of_any_pool_or_server() {
    Driver::at("jj :upgrade Space lab").shows("▶ Upgrade lab");
    Driver::at(":maint Space s05 Enter")
        .shows("Start maintenance of s05")
        .shows("Reason");
    Driver::at(":maint Space s05 Backspace 6")
        .shows("▶ Start maintenance of s06")
        .lacks("of s05");
}

#[test]
fn tab_jumps_between_the_groups_of_the_menu() {
    Driver::at("jj A Tab")
        .shows("Common ▶ Resize web R")
        .press("Shift-Tab Shift-Tab")
        .shows("More ▶ Size");
}

#[test]
fn menu_of_a_pool_fits_one_screen_and_opens_its_groups() {
    let mut ui = Driver::at("jj A");
    ui.shows("Resize web")
        .shows("Fleet new pool")
        .lacks("Restore web")
        .lacks("Commands");

    ui.press("Shift-Tab jjjj Enter")
        .shows("Backups ▶ Back up web")
        .shows("Schedule backups of web")
        .shows("Restore web")
        .lacks("Resize web");
    ui.press("Esc")
        .shows("▶ Backups")
        .press("H")
        .shows("Heal after");
}

#[test]
fn filter_accepts_label_selectors() {
    let status = fleet::changed(|it| {
        let labels = &mut it.fleet.servers.get_mut("s05").unwrap().labels;
        labels.insert("disk".to_owned(), "ssd".to_owned());
    });
    for (query, count) in [
        ("disk=ssd", 1),
        ("disk=ss", 0),
        ("pool=lab Space role!=control", 3),
        ("pool Space in Space (lab,none)", 4),
    ] {
        Driver::on(status.clone(), &format!("2 / {query}")).shows(&format!("╭ {count} of "));
    }
}

#[test]
fn cursor_moves_on_when_the_selected_alert_clears() {
    let mut ui = Driver::at("4 /s17 Enter Esc");
    ui.status(fleet::without("s17"))
        .shows("s17/unreachable has cleared");
    ui.press("A").shows("▶ Acknowledge");
}

#[test]
fn pool_with_a_drained_node_says_so() {
    Driver::at("").lacks("drained");
    Driver::on(fleet::in_maintenance("s05", 60), "").shows("web PROD ◆ 1 drained");
}
