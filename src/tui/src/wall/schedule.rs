//! Page rotation, burn-in prevention and night dimming, as pure functions of the time.

use jiff::{Timestamp, tz::TimeZone};

/// Interval between one-cell shifts. Each shift repaints the screen, which also repairs line noise.
const SHIFT_SECONDS: i64 = 600;

const OFFSETS: [(u16, u16); 4] = [(0, 0), (1, 0), (1, 1), (0, 1)];

/// Returns the current offset of the display, in cells.
pub fn origin(now: Timestamp) -> (u16, u16) {
    OFFSETS[wrap_index(now.as_second().div_euclid(SHIFT_SECONDS), OFFSETS.len())]
}

/// Returns whether a shift happened between the two times.
pub fn needs_repaint(before: Timestamp, now: Timestamp) -> bool {
    before.as_second().div_euclid(SHIFT_SECONDS) != now.as_second().div_euclid(SHIFT_SECONDS)
}

/// Returns whether the status bar is at the bottom. It changes sides every hour to prevent burn-in.
pub fn clock_is_below(now: Timestamp) -> bool {
    now.as_second().div_euclid(3600).rem_euclid(2) == 1
}

/// Returns the page to show. If any pages are `pinned`, only those rotate.
pub fn page(now: Timestamp, page_seconds: u32, pages: usize, pinned: &[usize]) -> usize {
    let turn = now.as_second().div_euclid(i64::from(page_seconds.max(1)));
    match pinned {
        [] => wrap_index(turn, pages.max(1)),
        _ => pinned[wrap_index(turn, pinned.len())],
    }
}

/// Returns whether it is between 21:00 and 07:00 in `zone`.
pub fn is_night(now: Timestamp, zone: &TimeZone) -> bool {
    !(7..21).contains(&zone.to_datetime(now).hour())
}

/// Returns `counter` modulo `len`.
fn wrap_index(counter: i64, len: usize) -> usize {
    let modulus = i64::try_from(len).unwrap_or(i64::MAX);
    usize::try_from(counter.rem_euclid(modulus)).unwrap_or(0)
}
