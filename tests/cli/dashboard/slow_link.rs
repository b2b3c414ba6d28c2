//! Responsiveness at 64 kbit/s with 300 ms latency.

use std::{thread, time::Duration};

use super::OVERVIEW;
use crate::{pty, pty::Pty};

const BYTES_PER_SECOND: usize = 8000;
const LATENCY: Duration = Duration::from_millis(300);

#[test]
fn slow_link_is_detected_and_builds_no_backlog() {
    let mut pty = Pty::stalled(pty::dashboard("clock"));
    pty.read_slowly(BYTES_PER_SECOND, LATENCY);
    pty.until(OVERVIEW);

    // Switch screens faster than the link can carry them.
    let detected = (0..200).any(|_| {
        for key in ["1", "2"].into_iter().cycle().take(10) {
            pty.press(key);
            thread::sleep(Duration::from_millis(60));
        }
        pty.screen().contents().contains("SLOW")
    });
    assert!(detected, "{}", pty.screen().contents());

    let before = pty.bytes().len();
    pty.press("3");
    pty.until("OPERATION");
    // Only the kernel's buffer may hold old frames.
    let backlog = pty.bytes().len() - before;
    assert!(backlog < 40_000, "{backlog} bytes were queued");
}

#[test]
fn stalled_terminal_resumes_with_the_latest_frame() {
    let mut pty = Pty::stalled(pty::dashboard("default"));
    pty.wait_for("raw mode", || !pty.is_cooked());
    // Each key redraws the screen and the kernel buffers at most ten frames. The rest must be
    // dropped.
    for _ in 0..20 {
        pty.press("2");
        thread::sleep(Duration::from_millis(60));
        pty.press("1");
        thread::sleep(Duration::from_millis(60));
    }
    pty.press("3");
    pty.read();
    pty.until("OPERATION");
    let bytes = pty.bytes().len();
    assert!(bytes < 40_000, "{bytes} bytes were queued");
    pty.assert_repaint_unchanged();
}
