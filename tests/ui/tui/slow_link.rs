//! Responsiveness at 64 kbit/s with 300 ms latency.

use std::{thread, time::Duration};

use super::pty::{self, Pty};

const BYTES_PER_SECOND: usize = 8000;
const LATENCY: Duration = Duration::from_millis(300);

#[test]
fn slow_link_is_detected_and_builds_no_backlog() {
    let mut pty = Pty::stalled(pty::dashboard("default"));
    pty.read_slowly(BYTES_PER_SECOND, LATENCY);
    pty.until("ALERTS");

    // Switch screens faster than the link can carry them.
    let detected = (0..25).any(|_| {
        for key in ["1", "2"].into_iter().cycle().take(80) {
            pty.press(key);
            thread::sleep(Duration::from_millis(60));
        }
        pty.screen().contents().contains("slow link")
    });
    assert!(detected, "{}", pty.screen().contents());

    let before = pty.bytes().len();
    pty.press("3");
    pty.until("› Runs");
    // Only the kernel's buffer may hold old frames.
    let backlog = pty.bytes().len() - before;
    assert!(backlog < 40_000, "{backlog} bytes were queued");
    pty.assert_repaint_unchanged();
}
