//! Limits on the bytes written to the terminal.

use std::sync::Arc;

use jiff::SignedDuration;
use pooldeck::{
    model::{Bytes, ServerName, Usage},
    status::FleetStatus,
    tui::{BufferedBackend, FrameBuffer, Model, Msg, view},
};
use proptest::prelude::*;
use ratatui::{
    Terminal,
    layout::Size,
    style::{Color, Modifier},
};

use super::{driver::Driver, fixture};

/// A terminal that counts output bytes and feeds them to an emulator.
struct ByteCounter {
    terminal: Terminal<BufferedBackend>,
    frames: FrameBuffer,
    shown: vt100::Parser,
}

impl ByteCounter {
    fn of(width: u16, height: u16) -> Self {
        crossterm::style::force_color_output(true);
        let frames = FrameBuffer::default();
        let size = Size { width, height };
        Self {
            terminal: Terminal::new(BufferedBackend::new(frames.clone(), size)).unwrap(),
            frames,
            shown: vt100::Parser::new(height.try_into().unwrap(), width.try_into().unwrap(), 0),
        }
    }

    /// Draws a frame and returns its size in bytes.
    fn frame_bytes(&mut self, model: &Model) -> usize {
        self.terminal
            .draw(|frame| {
                view(model, frame);
            })
            .unwrap();
        let frame = self.frames.take().unwrap_or_default();
        self.shown.process(&frame);
        frame.len()
    }

    /// Returns mean bytes per second over a minute, applying `change` every two seconds.
    fn bytes_per_second(
        &mut self,
        driver: &mut Driver,
        change: impl Fn(&mut FleetStatus, i64),
    ) -> usize {
        let seconds = 60;
        self.frame_bytes(&driver.model);
        let mut bytes = 0;
        for second in 0..seconds {
            driver.wait(1000);
            if second % 2 == 0 {
                let mut world = fixture::world();
                seen_now(&mut world, driver.model.now);
                change(&mut world, second);
                let world = FleetStatus::new(world.snapshot, driver.model.now);
                driver.say(Msg::Status(Arc::new(world)));
            }
            bytes += self.frame_bytes(&driver.model);
        }
        bytes / usize::try_from(seconds).unwrap()
    }
}

/// Advances probe and heartbeat timestamps so that no data becomes stale.
fn seen_now(world: &mut FleetStatus, now: jiff::Timestamp) {
    let late = now.duration_since(fixture::now());
    let observed = &mut world.snapshot.observed;
    for seen in observed.servers.values_mut() {
        seen.last_seen = seen.last_seen.map(|at| at + late);
        seen.last_attempt = seen.last_attempt.map(|at| at + late);
    }
    for seen in observed.pools.values_mut() {
        seen.last_seen = seen.last_seen.map(|at| at + late);
    }
    if let Some(captain) = &mut world.snapshot.captain {
        captain.at = now;
    }
}

/// Varies a server's load and memory usage.
fn vary_usage(world: &mut FleetStatus, name: &ServerName, by: i64) {
    let by = u32::try_from(by).unwrap();
    if let Some(seen) = world.snapshot.observed.servers.get_mut(name) {
        seen.usage = Some(Usage {
            cpu: Some(u64::from(by * 7 % 160) * 100),
            cpu_times: None,
            load: f64::from(by * 7 % 160) / 10.0,
            memory: Some(Bytes::gib(u64::from(by * 5 % 40 + 1))),
            uptime: 400_000 + u64::from(by),
        });
    }
}

/// Opens the server list, the screen with the most numbers.
fn servers() -> Driver {
    let mut driver = Driver::new();
    driver.press("2");
    driver
}

#[test]
fn full_screen_fits_its_byte_budget() {
    for keys in [
        "",
        "2",
        "j j Enter",
        "3 Enter",
        "j j R 7 2",
        "j j R 7 2 Enter",
        "?",
        "A",
    ] {
        let mut driver = Driver::new();
        driver.press(keys);
        for (width, height, most) in [(80, 24, 4000), (200, 60, 11_000)] {
            let bytes = ByteCounter::of(width, height).frame_bytes(&driver.model);
            println!("`{keys}` at {width}x{height}: {bytes} bytes");
            assert!(bytes <= most, "`{keys}` at {width}x{height}: {bytes} bytes");
        }
    }
}

#[test]
fn unchanged_frame_writes_nothing() {
    for keys in ["", "2", "j j Enter", "3 Enter", "j j R 7 2 Enter", "?"] {
        let mut driver = Driver::new();
        driver.press(keys);
        let mut counter = ByteCounter::of(80, 24);
        counter.frame_bytes(&driver.model);
        assert_eq!(counter.frame_bytes(&driver.model), 0, "{keys}");
    }
}

#[test]
fn idle_screen_without_clock_writes_nothing() {
    let mut driver = Driver::new();
    let mut world = fixture::world();
    world.snapshot.runs.clear();
    driver.see(FleetStatus::new(world.snapshot, fixture::now()));
    driver.say(Msg::Link {
        slow: true,
        dropped: 0,
    });
    for keys in ["1", "2", "1 j j Enter"] {
        driver.press(keys);
        // The fixture's heartbeat expires after ten seconds.
        driver.model.now = fixture::now();
        let mut counter = ByteCounter::of(80, 24);
        counter.frame_bytes(&driver.model);
        for _ in 0..8 {
            driver.wait(1000);
            assert_eq!(
                counter.frame_bytes(&driver.model),
                0,
                "{keys}: {}",
                driver.text()
            );
        }
    }
}

#[test]
fn clock_costs_at_most_40_bytes_per_second() {
    let mut driver = servers();
    let mut counter = ByteCounter::of(80, 24);
    counter.frame_bytes(&driver.model);
    for _ in 0..90 {
        driver.wait(1000);
        // Refresh the probes so that only the clock changes.
        let mut world = fixture::world();
        seen_now(&mut world, driver.model.now);
        driver.model.status = Arc::new(FleetStatus::new(world.snapshot, driver.model.now));
        let bytes = counter.frame_bytes(&driver.model);
        assert!(bytes <= 40, "{bytes} bytes");
    }
}

#[test]
fn changing_rows_fit_their_byte_budget() {
    let mut driver = servers();
    let few = driver.model.servers.shown.clone();
    let bytes = ByteCounter::of(80, 24).bytes_per_second(&mut driver, |world, second| {
        vary_usage(world, &few[3], second + 1);
        vary_usage(world, &few[11], second + 4);
    });
    println!("a tenth: {bytes} bytes a second");
    assert!(bytes <= 150, "{bytes} bytes a second");

    let mut driver = servers();
    let all = driver.model.servers.shown.clone();
    let bytes = ByteCounter::of(80, 24).bytes_per_second(&mut driver, |world, second| {
        for (n, name) in (0..).zip(&all) {
            vary_usage(world, name, second * 3 + n);
        }
    });
    println!("all: {bytes} bytes a second");
    assert!(bytes <= 450, "{bytes} bytes a second");
}

#[test]
fn cursor_move_costs_less_than_two_rows() {
    let mut driver = servers();
    let mut counter = ByteCounter::of(80, 24);
    counter.frame_bytes(&driver.model);
    driver.press("j");
    let bytes = counter.frame_bytes(&driver.model);
    println!("a move: {bytes} bytes");
    assert!(bytes <= 260, "{bytes} bytes");
}

fn colour(colour: Color) -> vt100::Color {
    match colour {
        Color::Green => vt100::Color::Idx(2),
        Color::Yellow => vt100::Color::Idx(3),
        Color::Red => vt100::Color::Idx(1),
        Color::Blue => vt100::Color::Idx(4),
        _ => vt100::Color::Default,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn terminal_matches_the_drawn_buffer(keys in proptest::collection::vec(
        prop::sample::select(vec!["j", "k", "Enter", "Esc", "1", "2", "3", "Space", "G", "g", "Tab", "s", "v", "?", "A", "R", "7"]),
        1..25,
    )) {
        let mut driver = Driver::new();
        driver.plan = Some(fixture::shrink());
        let mut counter = ByteCounter::of(80, 24);
        counter.frame_bytes(&driver.model);
        for key in keys {
            driver.press(key);
            counter.frame_bytes(&driver.model);
            let terminal = driver.draw(80, 24);
            let drawn = terminal.backend().buffer();
            for (x, y) in (0..24).flat_map(|y| (0..80).map(move |x| (x, y))) {
                let (cell, shown) = (&drawn[(x, y)], counter.shown.screen().cell(y, x).unwrap());
                let blank = cell.symbol() == " ";
                prop_assert_eq!(if shown.has_contents() { shown.contents() } else { " " }, cell.symbol());
                prop_assert_eq!(shown.inverse(), cell.modifier.contains(Modifier::REVERSED));
                prop_assert!(blank || shown.bold() == cell.modifier.contains(Modifier::BOLD));
                prop_assert!(blank || shown.dim() == cell.modifier.contains(Modifier::DIM));
                prop_assert!(blank || shown.fgcolor() == colour(cell.fg));
            }
        }
    }
}

#[test]
fn fresh_data_shows_no_ticking_age() {
    let mut driver = servers();
    let text = driver.text();
    driver.model.now += SignedDuration::from_secs(9);
    let later = driver.text();
    let body = |text: &str| text.lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(body(&text), body(&later));
}
