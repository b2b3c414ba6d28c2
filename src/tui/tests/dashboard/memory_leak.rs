//! A simulated week leaks no memory.

use std::{
    alloc::{GlobalAlloc, Layout},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
};

use mimalloc::MiMalloc;
use pooldeck_fixtures::fleet;
use pooldeck_state::store::{record::cache_key, snapshot::SnapshotReader};
use pooldeck_status::FleetStatus;

use super::driver::Driver;

/// Bytes currently allocated. RSS is page-granular and would hide small leaks.
static HELD: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static COUNTING: Counting = Counting;

#[expect(
    unsafe_code,
    reason = "an allocator is an unsafe trait; this one only counts"
)]
// SAFETY: delegates to mimalloc with unchanged layouts.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.dealloc(at, layout) }
    }
}

/// One key per simulated hour, covering the main screens, filtering and marking.
const KEYS: &str = "2 Space Esc / s Esc Enter Esc 3 Enter l Esc Esc 4 5 ? Esc : Esc 1 R Esc A Esc";

/// Store reads per simulated day. The real dashboard reads once a second.
const DAY: usize = 24;

/// Store reads after the warm-up.
const READINGS: usize = 7 * DAY;

#[test]
fn week_of_use_leaks_no_memory() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["memory_leak::week", "--exact", "--nocapture"]);
    let out = command.env("POOLDECK_TEST_SOAK", "1").output().unwrap();
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    let grown = text.split("grown by ").nth(1);
    let grown = grown.and_then(|it| it.split_whitespace().next()?.parse::<usize>().ok());
    // 1 MiB per day is 12 bytes for each of 86,400 reads.
    assert!(grown.is_some_and(|it| it < 12 * READINGS), "{text}");
}

/// Runs by name in a child process, so other tests do not affect the allocation count.
#[test]
fn week() {
    if std::env::var_os("POOLDECK_TEST_SOAK").is_none() {
        return;
    }
    assert_eq!(KEYS.split(' ').count(), DAY);
    let store = fleet::store();
    let mut reading = SnapshotReader::new(&store).unwrap();
    let mut driver = Driver::at("");

    let mut days = |count: usize| {
        for (hour, key) in (0..).zip(KEYS.split(' ').cycle()).take(count * DAY) {
            driver.wait(3_600_000);
            let now = driver.now;
            let mut captain = fleet::captain();
            captain.at = now;
            fleet::see(&store, [(cache_key::CAPTAIN.to_owned(), captain)]);
            let server = fleet::name("s04");
            let mut seen = reading.snapshot().observed.servers[&server].clone();
            (seen.last_attempt, seen.last_seen) = (Some(now), Some(now));
            seen.usage.as_mut().unwrap().load = f64::from(hour % 7);
            fleet::see(&store, [(cache_key::server(&server), seen)]);
            reading.refresh(&store).unwrap();
            driver.status(FleetStatus::new(reading.snapshot().clone(), now));
            driver.press(key);
            driver.effects = Vec::new();
            driver.draw(60, 16);
        }
        HELD.load(Ordering::Relaxed)
    };
    // Warm up until the layout caches are full.
    let before = days(2);
    let after = days(READINGS / DAY);
    println!("grown by {} bytes", after.saturating_sub(before));
}
