//! Snapshots of each wall state.

use pooldeck::{
    model::{Diagnostic, ErrorKind},
    status::Health,
    wall::{WallModel, WallView, view::Utilization},
};
use ratatui::style::{Color, Modifier};

use super::{appearance, draw, empty_model, healthy_view, model_with, receive, text, view, wait};
use crate::tui::fixture::{self, ago};

const SIZES: [(u16, u16); 4] = [(60, 16), (80, 24), (132, 43), (200, 60)];

fn styles(model: &WallModel, width: u16, height: u16) -> String {
    let terminal = draw(model, width, height);
    let buffer = terminal.backend().buffer();
    let style = |x, y| {
        let cell = &buffer[(x, y)];
        match (cell.fg, cell.modifier) {
            (Color::Red, _) => 'R',
            (Color::Yellow, _) => 'Y',
            (Color::Green, _) => 'G',
            (Color::Reset, it) if it.contains(Modifier::BOLD) => 'b',
            (Color::Reset, it) if it.contains(Modifier::DIM) => 'd',
            (Color::Reset, _) => ' ',
            _ => '!',
        }
    };
    let lines = (0..height).map(|y| (0..width).map(|x| style(x, y)).collect::<String>());
    let lines: Vec<String> = lines.map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n")
}

fn snapshots(name: &str, model: &WallModel) {
    for (width, height) in SIZES {
        let with = |colour, ascii| WallModel {
            appearance: appearance(colour, ascii),
            ..model.clone()
        };
        let (palette, mono, ascii) = (with(true, false), with(false, false), with(false, true));
        assert_eq!(text(&palette, width, height), text(&mono, width, height));
        let in_ascii = text(&ascii, width, height);
        assert!(in_ascii.is_ascii() && !in_ascii.contains('\u{1b}'));
        let picture = format!(
            "{}\npalette: R red, Y yellow, G green, b bold, d dim\n{}\nmono\n{}\nASCII\n{in_ascii}\n",
            text(&palette, width, height),
            styles(&palette, width, height),
            styles(&mono, width, height),
        );
        if crate::tui::screens::has_snapshot(name, width) {
            insta::assert_snapshot!(format!("{name}_{width}x{height}"), picture);
        }
    }
}

/// More pools than a small screen holds, one of them down, one full.
fn crowded() -> WallView {
    let mut view = view();
    let more = ["db", "ml", "build", "edge", "spare-parts-and-experiments"];
    for (name, n) in more.into_iter().zip(1..) {
        let mut pool = view.pools[1].clone();
        name.clone_into(&mut pool.name);
        pool.memory_bytes = Utilization {
            used: Some(17 * n + 12),
            allocatable: Some(100),
            partial: n == 2,
        };
        view.pools.push(pool);
    }
    let down = &mut view.pools[0];
    (down.health, down.state) = (Health::Down, "no API".to_owned());
    view
}

#[test]
fn healthy_fleet() {
    snapshots("wall_fine", &model_with(healthy_view()));
}

#[test]
fn alerts_and_runs() {
    snapshots("wall_alerts", &model_with(view()));
}

#[test]
fn outage_pins_its_page() {
    snapshots("wall_crowded", &model_with(crowded()));
}

#[test]
fn stale_tile() {
    let mut view = healthy_view();
    view.pools[1].last_seen = Some(ago(250));
    snapshots("wall_stale", &model_with(view));
}

#[test]
fn no_captain_banner() {
    let mut view = view();
    view.captain.iter_mut().for_each(|it| it.at = ago(302));
    for pool in &mut view.pools {
        pool.last_seen = Some(ago(301));
    }
    snapshots("wall_no_captain", &model_with(view));
}

#[test]
fn stale_view_banner() {
    let mut view = view();
    view.at = ago(300);
    snapshots("wall_no_new_view", &model_with(view));
}

#[test]
fn long_outage_hides_all_values() {
    let mut model = model_with(view());
    wait(&mut model, 34_000);
    model.error = Some(
        Diagnostic::new(ErrorKind::Unavailable, "connection to `jump1` closed")
            .with_cause("ssh: connect to host port 22: No route to host"),
    );
    snapshots("wall_lost", &model);
}

#[test]
fn stale_pools_banner() {
    let mut view = view();
    for pool in &mut view.pools {
        pool.last_seen = Some(ago(400));
    }
    snapshots("wall_nothing_seen", &model_with(view));
}

#[test]
fn no_view_banner() {
    let mut model = empty_model(fixture::now(), fixture::PALETTE);
    let mut reader =
        pooldeck::wall::feed::ViewReader::new(vec!["/nowhere/pooldeck.wall.json".into()]);
    receive(&mut model, reader.poll(), reader.error);
    snapshots("wall_no_view", &model);
}
