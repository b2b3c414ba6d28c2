//! `pooldeck server maintain` and `pooldeck server return`.

use super::{SIZES, support::CliFleet};

#[test]
fn worker_maintenance_lifecycle() {
    let fleet = CliFleet::new(&SIZES).probed();
    let create = "pool create web --cores 16 --memory 64GiB --server s02 s03 --yes --wait";
    assert_eq!(fleet.run(create).code, 0);
    fleet.await_healthy("web");
    fleet.acknowledge_end_of_life("web");
    let maintain = "server maintain s02 --until 2h --reason disk";

    let preview = fleet.run(&format!("{maintain} --plan-only --read-only"));
    assert_eq!(preview.code, 0, "{preview:?}");
    let title = "start maintenance of s02 in web";
    assert!(preview.stdout.contains(title), "{preview:?}");
    let line = " server maintain s02 --until 2";
    assert!(preview.stdout.contains(line), "{preview:?}");
    assert_eq!(fleet.run(&format!("{maintain} --read-only")).code, 1);
    let yes_only = fleet.run(&format!("{maintain} --yes"));
    assert_eq!(yes_only.code, 1, "{yes_only:?}");
    let control = fleet.run("server maintain s01 --until 2h --reason disk --confirm web");
    assert!(
        control.stderr.contains("no API server without"),
        "{control:?}"
    );

    let done = fleet.run(&format!("{maintain} --confirm web --wait"));
    assert_eq!(done.code, 0, "{done:?}");
    let shown = fleet.json("server show s02");
    assert_eq!(shown["state"], "maintenance", "{shown}");
    assert_eq!(shown["pool"], "web");
    assert_eq!(shown["maintenance"]["reason"], "disk");
    assert_eq!(fleet.run("alert list --check").code, 0);
    let other = fleet.run("server maintain s03 --until 2h --reason disk --confirm web");
    assert!(other.stderr.contains("one at a time"), "{other:?}");
    let extended = fleet.run("server maintain s02 --until 3h --reason memory");
    assert_eq!(extended.code, 0, "{extended:?}");
    let shown = fleet.json("server show s02");
    assert_eq!(shown["maintenance"]["reason"], "memory");

    let returned = fleet.json("server return s02 --plan-only");
    assert_eq!(returned["request"], "pooldeck server return s02");
    let returned = fleet.run("server return s02 --yes --wait");
    assert_eq!(returned.code, 0, "{returned:?}");
    let shown = fleet.json("server show s02");
    assert_eq!(shown["maintenance"], serde_json::Value::Null, "{shown}");
    fleet.await_healthy("web");
}
