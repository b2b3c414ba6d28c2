//! What the dashboard shows during an emergency stop.

use pooldeck_fixtures::fleet;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::FleetStatus;
use pooldeck_tui::Settings;

use super::{
    driver::{Driver, GROW},
    screens::every_screen,
};

#[test]
fn every_screen_has_the_banner() {
    for (_, mut ui) in every_screen(Settings::default()) {
        let mut snapshot = ui.lacks("EMERGENCY").app.status().snapshot.clone();
        snapshot.stop = fleet::stopped().snapshot.stop;
        ui.status(FleetStatus::new(snapshot, fleet::now()))
            .shows("EMERGENCY STOP by ops1@jump1 since 12:40: all runs are halted");
    }
}

#[test]
fn lost_captain_does_not_hide_the_stop() {
    Driver::on(fleet::stopped(), "")
        .wait(60_000)
        .shows("STALE")
        .shows("EMERGENCY STOP");
}

#[test]
fn halted_run_is_stopped_and_its_pool_on_hold() {
    Driver::on(fleet::stopped(), "")
        .shows("batch ◆ On hold")
        .press("3")
        .shows("◆ Stopped")
        .lacks("Running");
}

#[test]
fn preview_says_that_it_cannot_start() {
    Driver::at(GROW).lacks("cannot start");
    Driver::on(fleet::stopped(), GROW).shows("cannot start while an emergency stop is set");
}

#[test]
fn keys_in_the_banner_clear_the_stop() {
    let mut ui = Driver::on(fleet::stopped(), "");
    ui.shows("Type :resume").press(":resume Enter Y");
    assert_eq!(ui.submitted(), CommandKind::ClearStop);
}
