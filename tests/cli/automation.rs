//! The automation flags of `pool set`, and `server repair` and `server replace`.

use serde_json::Value;

use super::{
    progress::in_terminal,
    support::{CliFleet, eventually},
};

fn fleet_with_pool() -> CliFleet {
    let fleet = CliFleet::new(&[(8, 32); 5]).probed();
    let created =
        fleet.run("pool create web --control-plane-server s01 --server s02 s03 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    fleet.await_healthy("web");
    fleet
}

#[test]
fn invalid_settings_change_nothing() {
    let fleet = fleet_with_pool();
    let set = fleet.run("pool set web --max-cores 32 --max-memory 1TiB --priority -1");
    assert_eq!(set.code, 0, "{set:?}");
    for (flags, message) in [
        ("--min-cores 33", "above max-cores 32"),
        ("--min-memory 2TiB", "above max-memory"),
        ("--headroom 95", "0 to 80"),
        ("--heal-after 0s", "from 10s"),
        ("--heal-after 5", "a number and a unit"),
        ("--auto-heal yes", "off, propose, auto"),
    ] {
        let refused = fleet.run(&format!("pool set web --autoscale auto {flags}"));
        assert!(
            refused.code == 2 && refused.stderr.contains(message),
            "{refused:?}"
        );
    }
    let settings = &fleet.json("pool show web")["automation"];
    assert_eq!(
        [&settings["auto_heal"], &settings["autoscale"]],
        ["propose", "off"]
    );
    assert_eq!([&settings["max_cores"], &settings["priority"]], [32, -1]);
    assert_eq!(settings["min_cores"], Value::Null);
}

#[test]
fn turning_on_auto_is_previewed_and_confirmed() {
    const SET: &str = "pool set web --auto-heal auto";
    let fleet = fleet_with_pool();
    let mode = || fleet.json("pool show web")["automation"]["auto_heal"].clone();
    let preview = fleet.run(&format!("{SET} --plan-only"));
    assert!(
        preview.stdout.contains("automation.auto_heal"),
        "{preview:?}"
    );
    for output in [preview, fleet.run(SET)] {
        assert!(output.stderr.contains("power off"), "{output:?}");
        assert_eq!(mode(), "propose");
    }
    assert_eq!(fleet.run(&format!("{SET} --yes")).code, 0);
    assert_eq!(mode(), "auto");
    // The mode does not change, so there is nothing to confirm.
    assert_eq!(fleet.run(&format!("{SET} --heal-after 9m")).code, 0);
    assert_eq!(fleet.run("pool set web").code, 2);
}

#[test]
fn dead_worker_is_replaced_in_two_steps() {
    let fleet = fleet_with_pool();
    for (command, message) in [
        ("repair s02", "no fault is observed"),
        (
            "replace s01 --keep-node",
            "does not apply to the control plane",
        ),
        ("replace s04", "not in a pool"),
        ("replace s02 --with s05", "disabled"),
    ] {
        let refused = fleet.run(&format!("server {command} --confirm web"));
        assert!(
            refused.code == 1 && refused.stderr.contains(message),
            "{refused:?}"
        );
    }
    fleet
        .rack
        .machine(&"s02".parse().unwrap(), |it| it.faults.partitioned = true);
    // Skip the grace period after which Kubernetes marks the node as NotReady.
    fleet.rack.cluster("web", |cluster| {
        cluster.nodes.get_mut("s02").unwrap().last_heartbeat -= jiff::SignedDuration::from_secs(40);
    });
    eventually("s02 is down", || {
        (fleet.json("server show s02")["state"] == "down").then_some(())
    });
    let added = fleet.run("server replace s02 --keep-node --yes --wait");
    assert_eq!(added.code, 0, "{added:?}");
    assert_eq!(fleet.rack.nodes("web").unwrap().len(), 4);

    let refused = fleet.run("server replace s02 --yes");
    assert!(
        refused.code == 1 && refused.stderr.contains("could run twice"),
        "{refused:?}"
    );

    // A script accepts a loss only with the plan's ID, even if it has a terminal.
    let unseen = "server replace s02 --confirm web";
    assert!(fleet.run(unseen).stderr.contains("needs its ID"));
    in_terminal(&fleet, unseen, ("LANG", "C.UTF-8")).until("needs its ID");

    let preview = fleet.json("server replace s02 --plan-only");
    let plan = preview["id"].as_str().unwrap();
    let removed = fleet.run(&format!(
        "server replace s02 --confirm web --plan {plan} --wait"
    ));
    assert_eq!(removed.code, 0, "{removed:?}");
    assert_eq!(fleet.json("server show s02")["state"], "quarantined");
    assert_eq!(fleet.run("server return s02").code, 0);
    assert_eq!(
        fleet.json("server show s02")["quarantined_since"],
        Value::Null
    );
}
