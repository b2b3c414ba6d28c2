//! Tests of the wall display.

mod bandwidth;
mod digits;
mod invariants;
mod process;
mod screens;
mod view;

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck::{
    status::Health,
    tui::Appearance,
    wall::{WallModel, WallMsg, WallView, draw, feed::FeedMessage, update},
};
use ratatui::{Terminal, backend::TestBackend};

use crate::tui::fixture;

/// The room as the captain hangs it up now.
pub fn view() -> WallView {
    WallView::new(&fixture::world(), fixture::now(), Some("room7".to_owned()))
}

/// The same, and all is well.
pub fn well() -> WallView {
    let mut view = view();
    view.problems.clear();
    view.runs.clear();
    for pool in &mut view.pools {
        (pool.light, pool.state) = (Health::Ok, "ok".to_owned());
    }
    view
}

/// With colours or without, with line drawing or in ASCII.
pub fn look(colour: bool, ascii: bool) -> Appearance {
    Appearance::of(|name| match name {
        "NO_COLOR" if !colour => Some("1".to_owned()),
        "LANG" => Some(if ascii { "C" } else { "C.UTF-8" }.to_owned()),
        _ => None,
    })
}

/// A wall at that time that has heard nothing.
pub fn deaf(now: Timestamp, look: Appearance) -> WallModel {
    WallModel::new("jump1".to_owned(), now, TimeZone::UTC, look)
}

/// A wall that has just heard a view.
pub fn shows(view: WallView) -> WallModel {
    let mut model = deaf(fixture::now(), fixture::PALETTE);
    hear(&mut model, Some(view), None);
    model
}

/// The source says something.
pub fn hear(model: &mut WallModel, view: Option<WallView>, trouble: Option<&str>) {
    let feed = FeedMessage {
        sent: model.now,
        view,
        trouble: trouble.map(str::to_owned),
    };
    assert!(update(model, WallMsg::Feed(Box::new(feed))).is_none());
}

/// So many seconds pass.
pub fn wait(model: &mut WallModel, seconds: i64) {
    let now = model.now + SignedDuration::from_secs(seconds);
    update(model, WallMsg::Time(now));
}

/// The picture.
pub fn draw(model: &WallModel, width: u16, height: u16) -> Terminal<TestBackend> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw::view(model, frame)).unwrap();
    terminal
}

/// Its text.
pub fn text(model: &WallModel, width: u16, height: u16) -> String {
    let terminal = draw(model, width, height);
    let buffer = terminal.backend().buffer();
    let line = |y| {
        let cells = (0..width).map(|x| buffer[(x, y)].symbol());
        cells.collect::<String>().trim_end().to_owned()
    };
    (0..height).map(line).collect::<Vec<_>>().join("\n")
}
