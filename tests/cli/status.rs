//! `status`, `pool show` and the filters of the `list` commands.

use serde_json::Value;

use super::{
    SIZES,
    support::{CliFleet, eventually},
};

fn fleet_with_pool() -> CliFleet {
    let fleet = CliFleet::new(&SIZES).probed();
    let created =
        fleet.run("pool create web --control-plane-server s01 --server s02 s03 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    fleet.await_healthy("web");
    fleet
}

#[test]
fn lists_apply_every_filter() {
    let fleet = fleet_with_pool();
    for (line, key, expected) in [
        ("server list --pool web", "servers", "s01 s02 s03"),
        ("server list --state Spare,disabled", "servers", "s04 s05"),
        ("server list --pool web --state spare", "servers", ""),
        ("server list --zone nowhere", "servers", ""),
        ("server list -l missing=label", "servers", ""),
        ("server list -l !missing --state spare", "servers", "s04"),
        (
            "server list --sort memory",
            "servers",
            "s04 s02 s03 s05 s01",
        ),
        (
            "server list -l cores>4 --sort cores",
            "servers",
            "s04 s02 s03",
        ),
        (
            "server list -l memory>=32GiB,pool=web",
            "servers",
            "s02 s03",
        ),
        ("pool list --state ready", "pools", "web"),
        ("pool list --state degraded", "pools", ""),
        ("run list --pool web --state succeeded", "runs", "1"),
        ("run list --pool other", "runs", ""),
        ("run list --state failed", "runs", ""),
    ] {
        let name = |it: &Value| {
            it["name"]
                .as_str()
                .map_or(it["id"].to_string(), str::to_owned)
        };
        let names: Vec<_> = fleet.json(line)[key]
            .as_array()
            .unwrap()
            .iter()
            .map(name)
            .collect();
        assert_eq!(names.join(" "), expected, "{line}");
    }
    assert_eq!(fleet.run("server list --pool other").code, 1);
}

#[test]
fn misspelled_state_or_pool_fails_with_a_suggestion() {
    let fleet = fleet_with_pool();
    for (line, code, suggestion) in [
        ("server list --state sprae", 2, "spare"),
        ("server list --state ready,unreachble", 2, "unreachable"),
        ("pool list --state degarded", 2, "degraded"),
        ("run list --state rolledback", 2, "rolled-back"),
        ("pool show wbe", 1, "web"),
        ("pool resize wbe --cores +8 --plan-only", 1, "web"),
    ] {
        let output = fleet.run(line);
        let hint = format!("did you mean `{suggestion}`?");
        assert_eq!(output.code, code, "{output:?}");
        assert!(output.stderr.contains(&hint), "{output:?}");
    }
}

#[test]
fn summaries_show_alerts_where_they_belong() {
    let fleet = fleet_with_pool();
    fleet.rack.power_off(&"s03".parse().unwrap());
    fleet.rack.power_off(&"s04".parse().unwrap());
    let has = |line: &str, text: &str| fleet.run(line).stdout.contains(text);
    eventually("both servers are reported", || {
        (has("status", "s03/") && has("status", "s04/")).then_some(())
    });
    assert!(has(
        "status",
        "5 (3 in pools, 0 spare, 1 unavailable, 1 disabled)"
    ));
    for line in ["alert list --pool web", "pool show web"] {
        assert!(has(line, "s03/") && !has(line, "s04/"), "{line}");
    }
    assert!(!has("pool show web", "Pod CIDR") && has("pool show web -v", "Pod CIDR"));
    let status = fleet.json("status");
    assert!(status["captain"].is_string(), "{status}");
    assert_eq!(status["spares"]["unknown_servers"], 1);
}

#[test]
fn shortage_of_reachable_servers_points_to_server_check() {
    let fleet = CliFleet::new(&SIZES).probed();
    for name in ["s01", "s02", "s03", "s04"] {
        fleet.rack.power_off(&name.parse().unwrap());
    }
    eventually("no server responds", || {
        (fleet.json("status")["spares"]["unknown_servers"] == 4).then_some(())
    });
    let refused = fleet.run("pool create web --cores 8 --plan-only").stderr;
    for text in [
        "excluded s01, s02, s03 and 1 more: unknown",
        " server check`",
    ] {
        assert!(refused.contains(text), "{refused}");
    }
}
