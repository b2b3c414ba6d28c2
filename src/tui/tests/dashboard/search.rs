//! Finding actions by the user's words, and clicking.

use pooldeck_fixtures::fleet;
use pooldeck_tui::{Msg, Settings};

use super::driver::Driver;

#[test]
fn verbs_of_the_cli_and_synonyms_find_their_actions() {
    for (query, expected) in [
        ("return s05", "▶ End maintenance of s05"),
        ("server return s05", "pooldeck server return s05"),
        ("drain s06", "▶ Start maintenance of s06"),
        ("patch web", "▶ Patch web"),
        ("update web", "Patch web"),
        ("grant web", "Issue a kubeconfig for web"),
        ("stop web", "Shut down web"),
        ("stop", "pooldeck stop"),
        ("loan web", "▶ Move workers of web"),
        ("ssh s06", "▶ Open a shell on s06"),
        ("renew-certs lab", "▶ pooldeck pool renew-certs lab"),
        ("schedule back web", "▶ Schedule backups of web"),
        ("run 12", "▶ Run 12"),
        ("rsize", "Did you mean: resize"),
        ("rezise wbe", "▶ Resize web"),
        ("ssh s96", "Nothing to show"),
    ] {
        Driver::on(fleet::in_maintenance("s05", 60), ":")
            .key(query)
            .shows(expected);
    }
}

#[test]
fn click_selects_a_tab_or_row_and_a_second_one_opens_it() {
    fn click<'a>(ui: &'a mut Driver, text: &str) -> &'a mut Driver {
        let screen = ui.text();
        let mut found = screen
            .lines()
            .enumerate()
            .filter_map(|(row, line)| Some((line[..line.find(text)?].chars().count(), row)));
        let (column, row) = found.next().unwrap();
        ui.send(Msg::Click(
            (column.try_into().unwrap(), row.try_into().unwrap()).into(),
        ))
    }
    let mut ui = Driver::at("");
    click(&mut ui, "Servers").shows("servers by status");
    click(&mut ui, "STATUS").lacks("Servers ›");
    click(&mut ui, "s14").shows("▶ s14").lacks("Servers ›");
    click(&mut ui, "s14").shows("Servers › s14");
}

#[test]
fn move_is_reviewed_from_the_search() {
    Driver::at(":")
        .key("move workers web")
        .press("Enter Space Tab")
        .shows("(●) not chosen")
        .press("Right Right Enter")
        .shows("(1 of 2): leave web");
}

#[test]
fn review_of_a_move_marks_a_production_destination() {
    let mut ui = Driver::at(":");
    ui.key("move workers lab")
        .press("Enter Space Tab web Enter")
        .shows("to web PROD");
}

#[test]
fn feature_outside_the_dashboard_shows_its_command() {
    Driver::at(":wall Enter").shows("pooldeck wall");
}

#[test]
fn wall_command_and_deadline_hints_name_the_store() {
    for (query, expected) in [
        ("wall", "pooldeck --store demo wall"),
        ("show deadlines", "pooldeck --store demo pool renew-certs"),
    ] {
        let settings = Settings {
            demo: true,
            program: "pooldeck --store demo".to_owned(),
            ..Settings::default()
        };
        let mut ui = Driver::new(settings, fleet::world());
        let page = ui.press(":").key(query).press("Enter").copy();
        assert!(page.contains(expected), "{page}");
    }
}

#[test]
fn exact_match_precedes_a_fix_with_the_same_words() {
    let short = pooldeck_fixtures::fleet::changed(|snapshot| {
        snapshot.fleet.pools.get_mut("web").unwrap().desired.cores = Some(112);
    });
    Driver::on(short, ":")
        .key("resize web")
        .shows("Fix: pool resize web")
        .shows("▶ Resize web");
}
