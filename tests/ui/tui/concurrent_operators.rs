//! Two operators change the same fleet at once.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{demo::Demo, pty::Pty};

#[test]
fn concurrent_change_makes_preview_stale() {
    let demo = Demo::start();
    let mut deck = Pty::start(demo.deck());
    deck.until("spare         7 servers");
    // Wait for allocatable capacity, which comes from the API server.
    deck.until("104  104");
    deck.press("2");
    for server in ["r1-02", "r1-03", "r1-09"] {
        deck.press(&format!("/{}{server}\r", "\x7f".repeat(5)));
        deck.until(&format!("filter: {server}"));
        deck.press("g ");
    }
    deck.press("h");
    deck.until("marked 3: r1-02 r1-03 r1-09");
    deck.press("R");
    deck.until("add to web");
    deck.press("jj\r");
    deck.until("Resize web");
    deck.press("\r");
    deck.until("Y confirms: grow web by 3 servers");

    let asked = demo.says("pool resize lab --add r1-03 --yes --no-wait");
    deck.until("CHANGED since this preview");
    let end = Instant::now() + Duration::from_secs(1);
    while Instant::now() < end {
        deck.press("Y");
        thread::sleep(Duration::from_millis(50));
    }
    let shown = deck.screen().contents();
    assert!(
        shown.contains("until then this cannot be confirmed"),
        "{shown}"
    );
    let runs = demo.says("run list");
    assert!(
        runs.contains("grow lab") && !runs.contains("grow web"),
        "{asked}\n{runs}"
    );
    deck.press("r");
    deck.until("cannot add r1-03");
}
