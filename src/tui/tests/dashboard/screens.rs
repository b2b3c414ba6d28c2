//! Snapshots, and properties that hold on every screen.

use std::sync::LazyLock;

use pooldeck_fixtures::{
    fleet,
    fleet::{blocked_drain::Story, new_fleet, world},
};
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_status::FleetStatus;
use pooldeck_tui::{Appearance, BufferedBackend, Effect, FrameBuffer, MIN_SIZE, Msg, Settings};
use ratatui::{
    Terminal,
    layout::Size,
    style::{Color, Modifier},
};

use super::driver::{Driver, GROW};

/// A screen's name, its fleet and the keys that open it.
type Route = (&'static str, fn() -> FleetStatus, &'static str);

const SCREENS: &[Route] = &[
    ("overview", world, "jj"),
    ("overview_new_fleet", new_fleet, ""),
    ("pool", world, "j Enter"),
    ("events", world, "j Enter e"),
    ("pool_usage", world, "jj u"),
    ("pool_usage_without_metrics", world, "j u Tab"),
    ("pool_usage_startup", world, "jj u Shift-Tab"),
    ("pods", world, "jj u Enter"),
    ("pool_details", world, "jj d"),
    ("form", world, "jj H Tab x Tab y Enter"),
    (
        "create_addons",
        world,
        "N db Tab 8 Tab Tab Tab Tab Tab G Space",
    ),
    ("servers", world, "2"),
    ("server", world, ":s04 Enter"),
    ("server_unreachable", world, ":s17 Enter"),
    ("runs", world, "3"),
    ("run", world, "3 Enter"),
    ("run_blocked", blocked, "3 Enter"),
    ("log", world, "3 Enter l"),
    ("alerts", world, "4"),
    ("history", world, "5"),
    ("what_if", world, "W"),
    ("help", world, "?"),
    ("menu", world, "jj A"),
    ("find", world, ":web"),
    ("dialog", world, "3 Enter X"),
    ("dialog_typed", blocked, "3 Enter f"),
    ("create", world, "N db Enter 32"),
    ("resize", world, "jj R -"),
    ("review_grow", world, GROW),
    (
        "review_data_loss",
        world,
        "jj R /s1 Enter Space j Space Enter",
    ),
    ("enable", new_fleet, "2 /s0 Enter * E"),
    ("access_problems", new_fleet, "2 /s24 Enter E"),
];

fn blocked() -> FleetStatus {
    static STATUS: LazyLock<FleetStatus> = LazyLock::new(|| Story::blocked().status());
    STATUS.clone()
}

pub fn every_screen(settings: Settings) -> impl Iterator<Item = (&'static str, Driver)> {
    SCREENS.iter().map(move |(name, status, keys)| {
        let mut ui = Driver::new(settings.clone(), status());
        ui.press(keys);
        (*name, ui)
    })
}

#[test]
fn snapshots() {
    for (name, mut ui) in every_screen(Settings::default()) {
        insta::assert_snapshot!(format!("{name}_80x24"), ui.text());
        if [
            "overview",
            "pool",
            "pool_usage",
            "servers",
            "server",
            "resize",
            "review_data_loss",
        ]
        .contains(&name)
        {
            insta::assert_snapshot!(format!("{name}_160x45"), ui.text_at(160, 45));
        }
    }
}

#[test]
fn key_hints_are_visible_at_any_usable_size() {
    let error = Diagnostic::new(ErrorKind::Io, "a long error ".repeat(40));
    for (name, mut ui) in every_screen(Settings {
        demo: true,
        read_only: true,
        ..Settings::default()
    }) {
        for _ in 0..2 {
            for (width, height) in [
                (60, 16),
                (61, 47),
                (71, 17),
                (76, 22),
                (101, 29),
                (120, 16),
                (121, 38),
                (301, 19),
            ] {
                let text = ui.text_at(width, height);
                let hints = text.lines().last().unwrap();
                assert!(
                    hints.contains("Esc") || hints.contains("quit"),
                    "{name}:\n{text}"
                );
                assert!(text.contains("READ-ONLY"), "{name}:\n{text}");
            }
            // A banner and a notice leave the least space for the screen itself.
            ui.send(Msg::ReadError(error.clone()))
                .send(Msg::Notice(Err(error.clone())));
        }
    }
}

#[test]
fn small_terminal_shows_a_message_and_only_quits() {
    let mut ui = Driver::at(GROW);
    for (width, height) in [(0, 0), (1, 1), (200, 1), (1, 200)] {
        ui.draw(width, height);
    }
    for (width, height) in [(MIN_SIZE.width - 1, 24), (80, MIN_SIZE.height - 1)] {
        assert!(ui.text_at(width, height).contains("too small"));
    }
    ui.press("Y Esc q").wrote_nothing();
    assert_eq!(ui.effects.last(), Some(&Effect::Quit));
    ui.shows("Review")
        .key("Y")
        .wrote_nothing()
        .press("Y")
        .submitted();
}

#[test]
fn plain_terminal_gets_ascii_without_colour() {
    let appearance = Appearance::detect(|name| (name == "NO_COLOR").then(|| "1".to_owned()));
    let plain = every_screen(Settings {
        appearance,
        ..Settings::default()
    });
    for ((name, mut plain), (_, mut unicode)) in plain.zip(every_screen(Settings::default())) {
        for (cell, original) in plain
            .draw(120, 30)
            .content
            .iter()
            .zip(unicode.draw(120, 30).content)
        {
            assert!(cell.symbol().is_ascii(), "{name}: {cell:?}");
            assert_eq!(
                cell.symbol() == "?",
                original.symbol() == "?",
                "{name}: {original:?}"
            );
            assert_eq!((cell.fg, cell.bg), (Color::Reset, Color::Reset), "{name}");
        }
    }
}

#[test]
fn incremental_output_reproduces_each_frame() {
    crossterm::style::force_color_output(true);
    let frames = FrameBuffer::default();
    let mut terminal =
        Terminal::new(BufferedBackend::new(frames.clone(), Size::new(80, 24))).unwrap();
    let mut emulator = vt100::Parser::new(24.try_into().unwrap(), 80.try_into().unwrap(), 0);
    let palette = [
        (Color::Red, 1),
        (Color::Green, 2),
        (Color::Yellow, 3),
        (Color::Magenta, 5),
        (Color::Cyan, 6),
        (Color::LightBlue, 12),
    ];
    for (name, mut ui) in every_screen(Settings::default()) {
        let drawn = terminal.draw(|frame| ui.app.view(frame)).unwrap().buffer;
        emulator.process(&frames.take().unwrap());
        for at in drawn.area.positions() {
            let (cell, shown) = (&drawn[at], emulator.screen().cell(at.y, at.x).unwrap());
            let has = |modifier| cell.modifier.contains(modifier);
            assert_eq!(shown.contents().trim(), cell.symbol().trim(), "{name} {at}");
            assert_eq!(shown.inverse(), has(Modifier::REVERSED), "{name} {at}");
            if cell.symbol() == " " {
                continue;
            }
            let colour = palette
                .iter()
                .find(|it| it.0 == cell.fg)
                .map(|it| vt100::Color::Idx(it.1));
            assert_eq!(shown.fgcolor(), colour.unwrap_or_default(), "{name} {at}");
            // The emulator cannot represent bold and dim together.
            if !has(Modifier::BOLD | Modifier::DIM) {
                assert_eq!(
                    [shown.bold(), shown.dim()],
                    [Modifier::BOLD, Modifier::DIM].map(has),
                    "{name} {at}"
                );
            }
        }
        terminal.draw(|frame| ui.app.view(frame)).unwrap();
        assert_eq!(frames.take(), None, "{name} redraws unchanged cells");
    }
}

#[test]
fn every_screen_survives_the_loss_of_its_subject() {
    let empty = fleet::changed(|it| {
        it.fleet.servers.clear();
        it.fleet.pools.clear();
        it.runs.clear();
    });
    for (_, mut ui) in every_screen(Settings::default()) {
        ui.status(empty.clone()).text();
        ui.press("j Space - Enter A").wrote_nothing().text();
    }
}
