//! Tests of the wall display.

mod screens;
mod staleness;
mod view;

use jiff::{SignedDuration, tz::TimeZone};
use pooldeck_fixtures::fleet;
use pooldeck_model::{Diagnostic, usage::UsageHistory};
use pooldeck_status::FleetStatus;
use pooldeck_tui::{
    Appearance, Theme,
    wall::{WallModel, WallMsg, WallView, draw, feed::FeedMessage, update},
};
use ratatui::{
    Terminal,
    backend::TestBackend,
    buffer::{Buffer, Cell},
};

fn view_of(status: &FleetStatus) -> WallView {
    WallView::new(
        status,
        |_| UsageHistory::default(),
        fleet::now(),
        Some("room7".to_owned()),
    )
}

/// The view of the fixture fleet, with rising CPU trends that have a gap.
fn view() -> WallView {
    let mut view = view_of(&fleet::world());
    for pool in &mut view.pools {
        pool.cpu.trend = (0..120)
            .map(|it| (it / 24 != 2).then_some(it / 2))
            .collect();
        pool.memory.trend = vec![Some(30); 120];
    }
    view
}

fn model_with(view: WallView) -> WallModel {
    let appearance = Appearance {
        theme: Theme::PALETTE,
        ascii: false,
    };
    let mut model = WallModel::new(fleet::now(), TimeZone::UTC, appearance);
    receive(&mut model, Some(view), None);
    model
}

/// Delivers a feed message from a publisher whose clock stands still.
fn receive(model: &mut WallModel, view: Option<WallView>, error: Option<Diagnostic>) {
    let sent = fleet::now();
    update(
        model,
        WallMsg::Feed(Box::new(FeedMessage { sent, view, error })),
    );
}

/// Advances the wall's clock and keeps the view current.
fn advance(model: &mut WallModel, seconds: i64) {
    model.now += SignedDuration::from_secs(seconds);
    receive(model, None, None);
}

fn render(model: &WallModel, width: u16, height: u16) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw::view(model, frame)).unwrap();
    terminal.backend().buffer().clone()
}

fn text(model: &WallModel, width: u16, height: u16) -> String {
    let line = |row: &[Cell]| {
        row.iter()
            .map(Cell::symbol)
            .collect::<String>()
            .trim_end()
            .to_owned()
            + "\n"
    };
    render(model, width, height)
        .content
        .chunks(width.max(1).into())
        .map(line)
        .collect()
}
