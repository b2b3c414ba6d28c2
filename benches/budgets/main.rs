//! Checks the dashboard's performance budgets: `cargo bench --bench budgets`.
//!
//! Output size and draw time are measured in-process. Startup, key latency, CPU and memory are
//! measured on the real binary in a pseudo-terminal.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "benchmarks panic on errors and print their results"
)]

mod captain;
mod fleet;
mod process;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck::{
    status::FleetStatus,
    store::{memory::MemoryStore, snapshot::Snapshot},
    tui::{Appearance, BufferedBackend, FrameBuffer, Model, Msg, Theme, update, view},
};
use ratatui::{Terminal, layout::Size};

struct Measurement {
    name: &'static str,
    value: f64,
    limit: f64,
    unit: &'static str,
}

fn main() {
    let mut results = vec![
        full_frame(),
        unchanged_frame(),
        bandwidth("the clock alone", 40.0, 0),
        bandwidth("a tenth of the rows, every 2 s", 150.0, 2),
        bandwidth("all rows, every 2 s", 450.0, 20),
        draw(),
    ];
    results.extend(process::all());
    println!("{:<44} {:>10} {:>10}", "", "measured", "limit");
    for Measurement {
        name,
        value,
        limit,
        unit,
    } in &results
    {
        let ok = if value <= limit { "ok" } else { "OVER BUDGET" };
        println!("{name:<44} {value:>10.2} {limit:>10.2} {unit:<8} {ok}");
    }
    if cfg!(debug_assertions) {
        println!("debug build: timings are not representative");
    }
    if results.iter().any(|result| result.value > result.limit) {
        std::process::exit(1);
    }
}

fn model(store: &MemoryStore, now: Timestamp) -> Model {
    let status = FleetStatus::new(Snapshot::read(store).unwrap(), now);
    let look = Appearance {
        theme: Theme::PALETTE,
        ascii: false,
    };
    Model::new(Arc::new(status), now, TimeZone::UTC, false, look)
}

fn press(model: &mut Model, code: KeyCode) {
    let key = KeyEvent::new(code, KeyModifiers::NONE);
    drop(update(model, Msg::Key(key)));
}

/// Opens the server list for a fleet of `count` on a terminal that records its output.
fn servers(count: u32) -> (MemoryStore, Model, Terminal<BufferedBackend>, FrameBuffer) {
    let now = Timestamp::now();
    let store = fleet::memory();
    fleet::fill(&store, count, now, true);
    let mut model = model(&store, now);
    press(&mut model, KeyCode::Char('2'));
    let frames = FrameBuffer::default();
    let size = Size {
        width: 80,
        height: 24,
    };
    let terminal = Terminal::new(BufferedBackend::new(frames.clone(), size)).unwrap();
    (store, model, terminal, frames)
}

fn frame_bytes(
    model: &Model,
    terminal: &mut Terminal<BufferedBackend>,
    frames: &FrameBuffer,
) -> f64 {
    terminal
        .draw(|frame| {
            view(model, frame);
        })
        .unwrap();
    let bytes = frames.take().map_or(0, |frame| frame.len());
    f64::from(u32::try_from(bytes).unwrap())
}

fn full_frame() -> Measurement {
    let (_, model, mut terminal, frames) = servers(200);
    Measurement {
        name: "full frame, 80x24",
        value: frame_bytes(&model, &mut terminal, &frames),
        limit: 4000.0,
        unit: "B",
    }
}

fn unchanged_frame() -> Measurement {
    let (_, model, mut terminal, frames) = servers(200);
    frame_bytes(&model, &mut terminal, &frames);
    Measurement {
        name: "unchanged frame",
        value: frame_bytes(&model, &mut terminal, &frames),
        limit: 0.0,
        unit: "B",
    }
}

/// Measures mean bytes per second over a minute in which `rows` visible rows change every 2 s.
fn bandwidth(name: &'static str, limit: f64, rows: usize) -> Measurement {
    let (store, mut model, mut terminal, frames) = servers(200);
    frame_bytes(&model, &mut terminal, &frames);
    let shown = model.servers.shown.clone();
    let start = model.now;
    let mut bytes = 0.0;
    for second in 1..=60 {
        let now = start + SignedDuration::from_secs(second);
        drop(update(&mut model, Msg::Time(now)));
        if second % 2 == 0 {
            fleet::record_probes(&store, &shown, now, rows, second);
            let status = FleetStatus::new(Snapshot::read(&store).unwrap(), now);
            drop(update(&mut model, Msg::Status(Arc::new(status))));
        }
        bytes += frame_bytes(&model, &mut terminal, &frames);
    }
    Measurement {
        name,
        value: bytes / 60.0,
        limit,
        unit: "B/s",
    }
}

fn draw() -> Measurement {
    let (_, mut model, mut terminal, frames) = servers(10_000);
    let times = (0..1000).map(|n| {
        let code = if n % 7 == 0 {
            KeyCode::PageDown
        } else {
            KeyCode::Down
        };
        press(&mut model, code);
        let start = Instant::now();
        frame_bytes(&model, &mut terminal, &frames);
        start.elapsed()
    });
    Measurement {
        name: "a draw of 10,000 servers, p99",
        value: p99(times.collect()),
        limit: 1.0,
        unit: "ms",
    }
}

/// Returns the 99th percentile in milliseconds.
fn p99(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() * 99 / 100].as_secs_f64() * 1000.0
}
