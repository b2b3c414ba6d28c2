//! The preview that appears while many workloads are being checked.

use pooldeck_model::Bytes;

use super::{SIZES, progress::in_terminal, support::CliFleet};

const REBOOT: &str = "pool reboot web --plan-only";
const NOTICE: &str = "the complete preview follows";

/// Returns a fleet whose pool `web` has 30 unchecked workloads, more than a terminal has rows.
fn fleet() -> CliFleet {
    let fleet = CliFleet::new(&SIZES).probed();
    let created =
        fleet.run("pool create web --cores 16 --memory 64GiB --server s02 s03 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    fleet.await_healthy("web");

    for number in 0..30 {
        let name = format!("shop/app{number}");
        fleet
            .rack
            .deploy("web", &name, 2, None, (10, Bytes(1 << 20)));
    }
    fleet.await_store("the pods run", |snapshot| {
        let cluster = &snapshot.observed.pools["web"];
        let has_last = cluster
            .templates
            .iter()
            .any(|pod| pod.workload.name == "app29");
        has_last && cluster.pending == 0 && cluster.unready_pods.is_empty()
    });
    fleet
}

#[test]
fn stdout_has_only_the_complete_preview_and_a_repetition_needs_no_early_one() {
    let fleet = fleet();

    let first = fleet.run(REBOOT);
    assert!(first.stderr.contains("not checked yet"), "{first:?}");
    assert!(first.stdout.contains("shop/app"), "{first:?}");
    assert!(!first.stdout.contains("not checked"), "{first:?}");

    let second = fleet.run(REBOOT);
    assert!(!second.stderr.contains(NOTICE), "{second:?}");
}

#[test]
fn terminal_replaces_the_early_preview() {
    let fleet = fleet();

    let mut pty = in_terminal(&fleet, REBOOT, ("LANG", "C.UTF-8"));
    pty.until("To apply");
    assert_eq!(pty.ended().exit_code(), 0);

    // A tall screen keeps whatever was not erased.
    assert!(String::from_utf8_lossy(&pty.bytes()).contains(NOTICE));
    let screen = pty.screen_at(80, 200).contents();
    assert_eq!(screen.matches("reboot web: ").count(), 1, "{screen}");
    assert!(!screen.contains("not checked"), "{screen}");
}
