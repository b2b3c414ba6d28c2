//! Responsiveness at 64 kbit/s with 300 ms latency.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{demo::Demo, pty::Pty};

/// 64 kbit/s.
const BYTES: usize = 8000;
const LATE: Duration = Duration::from_millis(300);

#[test]
fn slow_link_is_detected_and_builds_no_backlog() {
    let demo = Demo::start();
    let mut deck = Pty::stalled(demo.deck());
    deck.read_slowly(BYTES, LATE);
    deck.until("spare         7 servers");
    let answer = |deck: &mut Pty, key: &str, text: &str| {
        let pressed = Instant::now();
        deck.press(key);
        deck.until(text);
        pressed.elapsed()
    };
    // A 2.5 kB frame takes 0.3 s to send, plus 0.3 s of latency.
    let took = answer(&mut deck, "2", "ZONE");
    assert!(took < crate::tui::latency_limit(1500), "{took:?}");

    // Switch screens faster than the link can carry them.
    for key in ["1", "2"].into_iter().cycle().take(80) {
        deck.press(key);
        thread::sleep(Duration::from_millis(60));
    }
    let took = answer(&mut deck, "3", "Runs");
    assert!(took < crate::tui::latency_limit(3000), "{took:?} behind");
    deck.until("slow link");
    thread::sleep(Duration::from_secs(2));
    deck.assert_repaint_unchanged(Duration::from_secs(2));
}
