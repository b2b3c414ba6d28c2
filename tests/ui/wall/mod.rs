//! Tests of the wall display.

mod bandwidth;
mod digits;
mod invariants;
mod process;
mod screens;
mod view;

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck::{
    model::Diagnostic,
    status::Health,
    tui::Appearance,
    wall::{WallModel, WallMsg, WallView, draw, feed::FeedMessage, update},
};
use ratatui::{Terminal, backend::TestBackend};

use crate::tui::fixture;

/// The view of the fixture fleet.
pub fn view() -> WallView {
    WallView::new(&fixture::world(), fixture::now(), Some("room7".to_owned()))
}

pub fn healthy_view() -> WallView {
    let mut view = view();
    view.alerts.clear();
    view.runs.clear();
    for pool in &mut view.pools {
        (pool.health, pool.state) = (Health::Ok, "ok".to_owned());
    }
    view
}

pub fn appearance(colour: bool, ascii: bool) -> Appearance {
    Appearance::of(|name| match name {
        "NO_COLOR" if !colour => Some("1".to_owned()),
        "LANG" => Some(if ascii { "C" } else { "C.UTF-8" }.to_owned()),
        _ => None,
    })
}

/// A wall that has received nothing.
pub fn empty_model(now: Timestamp, appearance: Appearance) -> WallModel {
    WallModel::new("jump1".to_owned(), now, TimeZone::UTC, appearance)
}

pub fn model_with(view: WallView) -> WallModel {
    let mut model = empty_model(fixture::now(), fixture::PALETTE);
    receive(&mut model, Some(view), None);
    model
}

/// Delivers a feed message.
pub fn receive(model: &mut WallModel, view: Option<WallView>, error: Option<Diagnostic>) {
    let feed = FeedMessage {
        sent: model.now,
        view,
        error,
    };
    assert!(update(model, WallMsg::Feed(Box::new(feed))).is_none());
}

/// Advances the model's clock.
pub fn wait(model: &mut WallModel, seconds: i64) {
    let now = model.now + SignedDuration::from_secs(seconds);
    update(model, WallMsg::Time(now));
}

pub fn draw(model: &WallModel, width: u16, height: u16) -> Terminal<TestBackend> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw::view(model, frame)).unwrap();
    terminal
}

pub fn text(model: &WallModel, width: u16, height: u16) -> String {
    let terminal = draw(model, width, height);
    let buffer = terminal.backend().buffer();
    let line = |y| {
        let cells = (0..width).map(|x| buffer[(x, y)].symbol());
        cells.collect::<String>().trim_end().to_owned()
    };
    (0..height).map(line).collect::<Vec<_>>().join("\n")
}
