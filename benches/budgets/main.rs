//! Measures the real dashboard against its performance budgets. See `docs/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "benchmarks panic on errors and print their results"
)]

mod captain;
mod fleet;
mod process;
#[path = "../report/mod.rs"]
mod report;

use std::{
    fs,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_state::store::sqlite::SqliteStore;
use report::Report;

use crate::{captain::FakeCaptain, process::Dashboard};

const OVERVIEW: &str = "NODES";
const KEYS_PER_SCREEN: usize = 400;
/// A typical key repeat interval.
const KEY_INTERVAL: Duration = Duration::from_millis(33);
/// Long enough for the charts to scroll twice.
const STEADY_STATE: Duration = Duration::from_mins(1);

/// Cycles of keys that start and end on the overview, each with the text that it makes appear.
const KEY_CYCLES: [(&str, &[(&str, &str)]); 3] = [
    ("overview", &[("j", "▶ pool01"), ("k", "▶ pool00")]),
    (
        "server filter and sort",
        &[
            ("2", "by status"),
            (">", "by name"),
            (">", "by cores"),
            (">", "by memory"),
            (">", "by CPU"),
            ("/", "Filter ["),
            ("s", "[s"),
            ("0", "[s0"),
            ("1", "[s01"),
            ("\x1b", "quit"),
            (">", "by memory used"),
            (">", "by zone"),
            (">", "by status"),
            ("1", OVERVIEW),
        ],
    ),
    (
        "picker",
        &[
            ("R", "Effect"),
            ("+", "→ 240"),
            ("+", "→ 256"),
            ("-", "→ 240"),
            ("-", "→ 224"),
            ("-", "→ 208"),
            ("\t3", "[3"),
            ("0", "[30"),
            ("0", "[300"),
            ("q", OVERVIEW),
        ],
    ),
];

fn main() -> ExitCode {
    let mut report = Report::start();
    first_paint(&mut report);
    demo_first_paint(&mut report);
    key_latency(&mut report);
    steady_state(&mut report);
    report.finish()
}

fn store(servers: u32, reachable: bool) -> (tempfile::TempDir, SqliteStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&dir.path().join("pooldeck.db")).unwrap();
    fleet::fill(&store, servers, Timestamp::now(), reachable);
    (dir, store)
}

fn percentile_ms(mut times: Vec<Duration>, percent: usize) -> f64 {
    times.sort();
    times[times.len() * percent / 100].as_secs_f64() * 1000.0
}

/// Measures a normal start, which also launches a captain.
fn first_paint(report: &mut Report) {
    let times = (0..9).map(|_| {
        let (dir, store) = store(200, false);
        let inventory = dir.path().join("hosts.yaml");
        fs::write(&inventory, fleet::inventory(200)).unwrap();
        captain::clear_heartbeat(&store);
        let mut dashboard =
            Dashboard::start(dir.path(), &["--inventory", inventory.to_str().unwrap()]);
        let elapsed = dashboard.until(OVERVIEW) - dashboard.started;
        captain::stop(&store);
        elapsed
    });
    report.row(
        "first paint, 200 servers down, median",
        percentile_ms(times.collect(), 50),
        [50.0, 125.0],
        "ms",
    );
}

/// Measures `pooldeck demo`, which first fills a new store and starts a simulated captain.
fn demo_first_paint(report: &mut Report) {
    let times = (0..9).map(|_| {
        let dir = tempfile::tempdir().unwrap();
        let mut demo = Dashboard::start(dir.path(), &["demo"]);
        demo.until(OVERVIEW) - demo.started
    });
    let median = percentile_ms(times.collect(), 50);
    report.row("first paint, demo, median", median, [150.0, 400.0], "ms");
}

fn key_latency(report: &mut Report) {
    let (dir, store) = store(10_000, true);
    let _captain = FakeCaptain::start(store, 10_000);
    let mut dashboard = Dashboard::start(dir.path(), &["--read-only"]);
    dashboard.until(OVERVIEW);
    for (screen, cycle) in KEY_CYCLES {
        let keys = cycle.repeat(KEYS_PER_SCREEN.div_ceil(cycle.len()));
        let times = keys.iter().map(|(key, text)| {
            thread::sleep(KEY_INTERVAL);
            dashboard.press(key, text)
        });
        let name = format!("key to frame p99, 10,000 servers, {screen}");
        report.row(
            &name,
            percentile_ms(times.collect(), 99),
            [20.0, 50.0],
            "ms",
        );
    }
}

/// Watches 200 servers from four dashboards at once. Sorting by CPU reorders the list constantly.
fn steady_state(report: &mut Report) {
    let (dir, store) = store(200, true);
    let _captain = FakeCaptain::start(store, 200);
    process::evict_binary();
    let mut dashboards = Vec::new();
    for (flags, link, budget) in [
        (&["--read-only"][..], "", 1000.0),
        (&["--read-only", "--slow-link"], ", --slow-link", 150.0),
    ] {
        for (screen, keys, text) in [
            ("overview", "j", "▶ pool01"),
            ("sorted by CPU", "2>>>>", "by CPU"),
        ] {
            let mut dashboard = Dashboard::start(dir.path(), flags);
            dashboard.until(OVERVIEW);
            dashboard.press(keys, text);
            dashboards.push((
                format!("output, 200 servers, {screen}{link}"),
                budget,
                dashboard,
            ));
        }
    }
    // Let the first read of the history finish.
    thread::sleep(Duration::from_secs(5));
    let baseline: Vec<f64> = dashboards
        .iter_mut()
        .map(|(.., it)| {
            it.drain();
            it.cpu_seconds()
        })
        .collect();
    let start = Instant::now();
    thread::sleep(STEADY_STATE);
    let seconds = start.elapsed().as_secs_f64();
    let (mut cpu, mut memory, mut private) = (0.0_f64, 0.0_f64, 0.0_f64);
    for ((name, budget, dashboard), before) in dashboards.iter_mut().zip(baseline) {
        let bytes = dashboard.drain();
        assert!(
            bytes > 0 && !dashboard.shows("STALE"),
            "{name}: the data is not live"
        );
        report.row(name, f64::from(bytes) / seconds, [*budget; 2], "B/s");
        cpu = cpu.max(dashboard.cpu_seconds() - before);
        memory = memory.max(dashboard.memory("VmHWM:"));
        private = private.max(dashboard.memory("RssAnon:"));
    }
    report.row("peak RSS, 200 servers", memory, [40.0, 50.0], "MB");
    report.row("heap and stacks, 200 servers", private, [15.0; 2], "MB");
    report.row(
        "share of a core, 200 servers",
        cpu * 100.0 / seconds,
        [1.0, 2.0],
        "%",
    );
}
