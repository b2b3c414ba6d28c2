//! Fleet settings, `server prewarm` and `server move`.

use serde_json::json;

use super::{
    json::assert_matches_schema,
    support::{CliFleet, eventually},
};

#[test]
fn fleet_settings_are_validated_merged_and_audited() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    for (options, code) in [
        ("", 2),
        ("--warm-spares=-1", 2),
        ("--ready-timeout 10s", 2),
        ("--ready-timeout 30m", 0),
        ("--reserve-spares 2", 0),
        ("--reserve-spares 999", 2),
        ("--warm-spares 1", 0),
    ] {
        assert_eq!(fleet.run(&format!("fleet set {options}")).code, code);
    }
    assert_eq!(
        fleet.json("fleet show"),
        json!({"warm_spares": 1, "reserve_spares": 2, "max_repairs_per_hour": 3, "ready_timeout_seconds": 1800})
    );
    assert!(
        fleet
            .run("timeline")
            .stdout
            .contains("set reserve-spares=2")
    );
    eventually("a spare is warm", || {
        fleet
            .run("server list")
            .stdout
            .contains(" warm ")
            .then_some(())
    });
}

#[test]
fn move_is_previewed_confirmed_and_followed_as_one() {
    let fleet = CliFleet::new(&[super::SIZES[1]; 6]).probed();
    for (pool, servers) in [
        ("web", "s01 --server s02 s03"),
        ("batch", "s04 --server s05"),
    ] {
        fleet.json(&format!(
            "pool create {pool} --control-plane-server {servers} --yes --wait"
        ));
        fleet.await_healthy(pool);
    }
    for (arguments, expected) in [
        ("s03 --to web", "already in"),
        ("s03 --to other", "not found"),
        ("s01 --to batch", "control plane"),
        ("s05 --to web", "at least one worker"),
        ("s03 --to batch", "--confirm web"),
        ("s03 --to batch", "join batch"),
    ] {
        let output = fleet.run(&format!("server move {arguments} --yes"));
        assert!(
            output.code != 0 && output.stderr.contains(expected),
            "{output:?}"
        );
    }
    let moved = fleet.json("server move s03 --to batch --confirm web --wait");
    assert_matches_schema(&moved, "OperationJson");
    assert_eq!(moved["plan"]["next"]["incoming"][0]["server"], "s03");
    assert_eq!(
        [&moved["run"]["pool"], &moved["run"]["outcome"]],
        ["batch", "succeeded"]
    );

    let second = moved["run"]["id"].as_u64().unwrap();
    let shown = fleet.run(&format!("run show {} --wait", second - 1));
    assert!(
        shown.stdout.starts_with(&format!("run {second}: ")),
        "{shown:?}"
    );
}
