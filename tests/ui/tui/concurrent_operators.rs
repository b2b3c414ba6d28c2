//! Two operators change the same fleet at once.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{demo::Demo, pty::Pty};

#[test]
fn concurrent_change_makes_preview_stale() {
    let demo = Demo::start();
    let mut dashboard = Pty::start(demo.dashboard());
    dashboard.until("spare         7 servers");
    // Wait for allocatable capacity, which comes from the API server.
    dashboard.until("104  104");
    dashboard.press("2");
    for server in ["r1-02", "r1-03", "r1-09"] {
        dashboard.press(&format!("/{}{server}\r", "\x7f".repeat(5)));
        dashboard.until(&format!("filter: {server}"));
        dashboard.press("g ");
    }
    dashboard.press("h");
    dashboard.until("marked 3: r1-02 r1-03 r1-09");
    dashboard.press("R");
    dashboard.until("add to web");
    dashboard.press("jj\r");
    dashboard.until("Resize web");
    dashboard.press("\r");
    dashboard.until("Y confirms: grow web by 3 servers");

    let asked = demo.run("pool resize lab --add r1-03 --yes --no-wait");
    dashboard.until("CHANGED since this preview");
    let end = Instant::now() + Duration::from_secs(1);
    while Instant::now() < end {
        dashboard.press("Y");
        thread::sleep(Duration::from_millis(50));
    }
    dashboard.until("until then this cannot be confirmed");
    let runs = demo.run("run list");
    assert!(
        runs.contains("grow lab") && !runs.contains("grow web"),
        "{asked}\n{runs}"
    );
    dashboard.press("r");
    dashboard.until("cannot add r1-03");
}
