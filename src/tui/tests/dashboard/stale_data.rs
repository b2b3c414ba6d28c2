//! Display of stale and unknown data.

use pooldeck_fixtures::{fleet, fleet::ago};
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_tui::{Msg, Settings};
use ratatui::style::Modifier;

use super::{driver::Driver, screens::every_screen};

#[test]
fn every_screen_reports_a_lost_captain() {
    for (_, mut ui) in every_screen(Settings::default()) {
        ui.lacks("STALE").wait(60_000).shows("STALE");
    }
}

#[test]
fn future_heartbeat_is_stale() {
    let status = fleet::changed(|it| it.captain.as_mut().unwrap().at = ago(-3600));
    Driver::on(status, "").shows("STALE");
}

#[test]
fn read_error_fades_the_data_until_recovery() {
    let mut ui = Driver::at("");
    let error = Diagnostic::new(ErrorKind::Io, "the disk is gone");
    ui.send(Msg::ReadError(error))
        .shows("STALE")
        .shows("disk is gone");
    assert!(percentages_are_dim(&mut ui));
    ui.status(fleet::world()).lacks("STALE");
    assert!(!percentages_are_dim(&mut ui));
}

fn percentages_are_dim(ui: &mut Driver) -> bool {
    let cells = ui.shows("%").draw(80, 24).content;
    cells
        .iter()
        .find(|it| it.symbol() == "%")
        .unwrap()
        .modifier
        .contains(Modifier::DIM)
}

#[test]
fn captain_that_dies_after_autostart_is_reported() {
    let mut ui = Driver::on(fleet::changed(|it| it.captain = None), "");
    ui.send(Msg::CaptainStarting).shows("Starting");
    ui.status(fleet::world()).wait(15_000).shows("STALE");
}

#[test]
fn old_usage_is_dimmed_then_hidden() {
    let probed = |seconds| {
        let status = fleet::changed(|it| {
            it.observed.servers.get_mut("s04").unwrap().last_seen = Some(ago(seconds));
        });
        Driver::on(status, "2 /s04 Enter")
    };

    // The highlight of the selected row hides its style, so this moves to another one.
    let is_dim = |seconds| {
        let mut ui = probed(seconds);
        let text = ui.press("Esc /s0 Enter End").text();
        let mut lines = text.lines().zip(0..);
        let (_, y) = lines.find(|(line, _)| line.contains("  s04 ")).unwrap();
        let screen = ui.draw(80, 24);
        let percent = (0..80)
            .map(|x| &screen[(x, y)])
            .find(|cell| cell.symbol() == "%");
        percent.unwrap().modifier.contains(Modifier::DIM)
    };
    assert!(!is_dim(2) && is_dim(300));
    probed(2).shows("43%");
    probed(901).lacks("43%").shows("CPU unknown");
}

#[test]
fn unknown_usage_is_never_a_number() {
    let unknown = fleet::changed(|it| {
        it.observed.servers.clear();
        it.observed.pools.clear();
        it.runs.clear();
    });
    for keys in ["", "jj Enter", "2", ":s04 Enter", "jj R"] {
        let mut ui = Driver::on(unknown.clone(), keys);
        let text = ui.send(Msg::History([].into())).text_at(160, 45);
        assert!(
            !text.replace("%┤", "").contains('%') && !text.contains(" 0/"),
            "{text}"
        );
    }
}

#[test]
fn unreachable_api_hides_what_it_last_reported() {
    let unreachable = fleet::changed(|it| {
        it.observed.pools.get_mut("web").unwrap().error = Some("no route".to_owned());
    });
    for keys in ["jj Enter", ":s04 Enter"] {
        Driver::at(keys)
            .lacks("pods -")
            .status(unreachable.clone())
            .shows("pods -")
            .shows("requested -");
    }
}
