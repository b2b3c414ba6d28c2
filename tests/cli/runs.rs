//! `pooldeck run` on paused, unattended and pruned runs.

use pooldeck_captain::Retention;
use pooldeck_model::ScriptVerb;
use pooldeck_sim::ScriptFault;
use pooldeck_state::run::PRUNED;

use super::{
    SIZES,
    support::{CliFleet, eventually},
};

#[test]
fn wait_exits_when_the_run_needs_an_operator() {
    for (pause, hint, resume) in [
        (
            "run pause 1",
            "see `pooldeck run show 1`",
            "run resume 1 --yes --wait",
        ),
        ("stop --all", "with `pooldeck resume`", "resume"),
    ] {
        let fleet = CliFleet::new(&SIZES).probed();
        // Slow down a step so that the run is still open when it is paused.
        for server in ["s01", "s02"] {
            let server = server.parse().unwrap();
            fleet.rack.inject_fault(
                &server,
                "prepare",
                ScriptVerb::Apply,
                ScriptFault::Slow(300),
                1,
            );
        }
        let create = "pool create web --cores 8 --memory 32GiB --yes --no-wait";
        assert_eq!(fleet.run(create).code, 0);
        let paused = fleet.run(pause);
        assert_eq!(paused.code, 0);
        assert_eq!(
            paused.stderr.contains("run 1 is halted"),
            pause.starts_with("stop"),
            "{paused:?}"
        );
        let output = fleet.run("run show 1 --wait");
        assert_eq!(output.code, 3, "{output:?}");
        let stderr = output.stderr.replace(&store_flag(&output.stderr), "");
        assert!(stderr.contains("needs operator action"), "{output:?}");
        assert!(stderr.contains(hint), "{stderr}");
        let resumed = fleet.run(resume);
        assert_eq!(resumed.code, 0, "{resumed:?}");
        assert_eq!(
            resumed.stdout.contains("succeeded"),
            resume.ends_with("--wait")
        );
    }
}

#[test]
fn wait_reports_missing_captain() {
    let mut fleet = CliFleet::new(&SIZES).probed();
    let create = "pool create web --cores 8 --memory 32GiB --yes --no-wait";
    assert_eq!(fleet.run(create).code, 0);
    fleet.kill_captain();
    let output = fleet.run_until("run show 1 --wait", "no captain is running");
    assert!(output.contains("the run cannot make progress"), "{output}");

    // An unwritable log prevents autostart. The run must still be shown.
    std::fs::create_dir(fleet.dir.path().join("captain.log")).unwrap();
    for command in ["run list", "run show 1"] {
        let output = fleet.run(&format!("{command} --inventory hosts.yaml"));
        assert!(
            output.stderr.contains("failed to start a captain"),
            "{output:?}"
        );
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stdout.contains("create web"), "{output:?}");
    }
}

/// Returns the `--store URL ` part of a printed command.
fn store_flag(stderr: &str) -> String {
    let from = stderr.find("--store ").unwrap();
    let end = stderr[from + 8..].find(' ').unwrap();
    stderr[from..=from + 8 + end].to_owned()
}

#[test]
fn pruned_run_is_listed_without_details() {
    let retention = Retention {
        details: 0,
        ..Retention::default()
    };
    let fleet = CliFleet::with_retention(&[(4, 8), (8, 32), (8, 32)], retention).probed();
    let create = "pool create web --cores 8 --memory 32GiB --yes --wait";
    assert_eq!(fleet.run(create).code, 0);
    fleet.await_healthy("web");
    let destroyed = fleet.run("pool destroy web --confirm web --wait");
    assert_eq!(destroyed.code, 0, "{destroyed:?}");
    let pruned = || {
        let runs = fleet.json("run list");
        let mut runs = runs["runs"].as_array().unwrap().iter();
        runs.all(|run| run["pruned"] == true)
    };
    eventually("the runs are pruned", || pruned().then_some(()));
    let list = fleet.run("run list").stdout;
    assert!(
        list.contains("create web: 1 control plane and 1 worker  succeeded      -"),
        "{list}"
    );
    for command in ["show", "logs", "manual"] {
        let output = fleet.run(&format!("run {command} 1"));
        assert_eq!(output.code, 0, "{output:?}");
        assert!(
            output.stdout.ends_with(&format!("{PRUNED}\n")),
            "{output:?}"
        );
    }
    let history = fleet.run("timeline").stdout;
    assert!(history.contains("confirmed: create web"), "{history}");
}
