
use std::{thread, time::Duration};

use pooldeck::{captain::Retention, run::PRUNED};

use crate::room::CliFleet;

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
    for _ in 0..100 {
        if pruned() {
            break;
        }
        thread::sleep(Duration::from_millis(100));
    }
    let list = fleet.run("run list").stdout;
    assert!(
        list.contains("create web: 1 control plane and 1 worker  succeeded      -"),
        "{list}"
    );
    for command in ["show", "logs", "by-hand"] {
        let output = fleet.run(&format!("run {command} 1"));
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stdout.ends_with(&format!("{PRUNED}\n")), "{output:?}");
    }
    let history = fleet.run("run history").stdout;
    assert!(history.contains("confirmed: create web"), "{history}");
}
