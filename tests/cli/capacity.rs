//! `pool schedule`, `fleet capacity`, `fleet shutdown` and `fleet start`.

use std::fs;

use serde_json::json;

use super::{
    declarative::{assert_output, with_file},
    json::assert_matches_schema,
    pool_usage::fleet,
};

#[test]
fn schedule_in_a_pools_file_is_applied_exported_and_forecast() {
    let fleet = fleet();
    let now = jiff::Timestamp::now();
    let [from, until] = [48, 50].map(|hours| now + jiff::SignedDuration::from_hours(hours));
    let class = |limits: &str| {
        format!("web: {{schedules: {{class: {{from: '{from}', until: '{until}', {limits}}}}}}}")
    };
    let output = with_file(&fleet, "apply --yes", &class("fit: '60x1'"));
    assert_output(&output, 2, "pools.yaml:2:");
    let output = with_file(&fleet, "apply --yes", &class("fit: '900x1,4GiB'"));
    assert_output(&output, 0, "web: in sync");

    let week = fleet.json("fleet capacity");
    assert_matches_schema(&week, "CapacityWeekJson");
    let entries = week["entries"].as_array().unwrap();
    let mut kinds: Vec<_> = entries.iter().map(|entry| entry["kind"].as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    assert_eq!(json!(kinds), json!(["schedule", "shortage"]), "{week}");

    assert_output(&fleet.run("fleet capacity"), 0, "TIME (");

    let exported = fleet.run("pool export").stdout;
    assert!(exported.contains("900x1,4GiB"), "{exported}");
    fs::write(fleet.dir.path().join("all.yaml"), exported).unwrap();
    assert_eq!(fleet.json("diff -f all.yaml")["in_sync"], true);

    let output = with_file(&fleet, "apply --yes", "web: {schedules: {}}");
    assert_output(&output, 0, "web: in sync");
    assert_eq!(fleet.json("fleet capacity")["entries"], json!([]));
}

#[test]
fn fleet_shuts_down_and_starts_without_questions() {
    let fleet = fleet();
    let runs = fleet.json("fleet shutdown --deadline 5m --no-backup --confirm fleet --wait");
    assert_matches_schema(&runs, "FleetRunsJson");
    assert!(fleet.rack.powered_off().len() > 2, "{runs}");
    let pools = fleet.run("pool list");
    assert_output(&pools, 0, "shut down");
    assert_output(&pools, 0, "-/1");

    for server in fleet.rack.powered_off() {
        fleet.rack.power_on(&server);
        // Skip the time that the server and its static pods take to start.
        fleet.rack.machine(&server, |host| {
            host.up_from -= jiff::SignedDuration::from_mins(1);
        });
    }
    fleet.json("fleet start --yes --wait");
    fleet.await_healthy("web");
}
