//! `pooldeck server power`.

use super::{SIZES, support::CliFleet};

#[test]
fn power_changes_need_confirmation_and_permission() {
    let fleet = CliFleet::new(&SIZES).probed();
    let preview = fleet.json("server power s02 off --plan-only");
    assert!(
        preview["confirm"] == "s02" && preview["applied"] == false,
        "{preview}"
    );
    let refused = |line: &str, reason: &str| {
        let output = fleet.run(&format!("server power {line}"));
        assert!(
            output.code == 1 && output.stderr.contains(reason),
            "{output:?}"
        );
        assert!(fleet.rack.powered_off().is_empty());
    };
    refused("s02 off --yes", "--confirm s02");
    refused("s05 off --confirm s05", "not enabled");
    fleet.run("stop");
    refused("s02 off --confirm s02", "stopped by");
    assert_eq!(fleet.json("server power s02 status")["bmc"]["power"], "on");
    fleet.run("resume");

    assert_eq!(
        fleet.json("server power s02 off --confirm s02")["bmc"]["power"],
        "off"
    );
    assert_eq!(fleet.rack.powered_off().len(), 1);
    assert!(
        fleet
            .run("server show s02")
            .stdout
            .contains(", verified, power off")
    );
    assert_eq!(fleet.run("server power s02 on --yes").code, 0);
    assert!(fleet.rack.powered_off().is_empty());
}
