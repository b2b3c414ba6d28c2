//! End-to-end tests of the `pooldeck` binary against a simulated fleet.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod addons;
mod api;
mod automation;
mod backups;
mod blocked_drain;
mod capacity;
mod captain_process;
mod confirmation;
mod copied_command;
mod credentials;
mod dashboard;
mod declarative;
mod demo;
mod demo_store;
mod doctor;
#[expect(dead_code, reason = "the dashboard's own tests use the rest")]
#[path = "../../src/tui/tests/dashboard/driver.rs"]
mod driver;
mod early_preview;
mod front_ends;
mod help;
mod inventory;
mod json;
mod maintenance;
mod notifications;
mod picker_sizes;
mod pool_usage;
mod power;
mod progress;
mod pty;
mod recover;
mod runs;
mod server_add;
mod shell_support;
mod sources;
mod spares;
mod status;
mod store_upgrade;
mod streams;
mod support;
mod support_bundle;
mod vms;
mod wall;
mod what_if_drain;

use pooldeck_model::ServerName;

use self::support::{CliFleet, eventually, run};

/// Cores and GiB of s01 to s05: a control plane, two workers, a spare and a disabled server.
const SIZES: [(u32, u64); 5] = [(2, 4), (8, 32), (8, 32), (16, 64), (4, 8)];

#[test]
fn pool_lifecycle() {
    let fleet = CliFleet::new(&SIZES).probed();

    let preview =
        fleet.run("pool create web --cores 16 --memory 64GiB --server s02 s03 --plan-only");
    assert_eq!(preview.code, 0, "{preview:?}");
    for part in [
        "Cores",
        "Control planes",
        "+ s02 s03  worker, 8 cores, 32 GiB",
        // The printed command must refer to the same store.
        "To apply: pooldeck --store sqlite:",
        " pool create web",
    ] {
        assert!(preview.stdout.contains(part), "{part}: {}", preview.stdout);
    }
    assert_eq!(fleet.json("pool list")["pools"], serde_json::json!([]));

    let plan = fleet.json("pool create web --cores 16 --memory 64GiB --server s02 s03 --plan-only");
    assert_eq!(plan["capacity"]["after"]["cores"], 16);
    assert!(plan["capacity"]["after"]["memory_bytes"].as_u64().unwrap() >= 64 << 30);
    let id = plan["id"].as_str().unwrap()[..4].to_owned();

    let created = fleet.run(&format!(
        "pool create web --cores 16 --memory 64GiB --server s02 s03 --plan {id} --yes --wait"
    ));
    assert_eq!(created.code, 0, "{created:?}");
    assert!(created.stdout.contains("succeeded"), "{created:?}");
    assert!(created.stderr.contains("s02  done"), "{created:?}");

    let pool = fleet.await_healthy("web");
    assert_eq!(pool["control_planes"]["total"], 1);
    assert_eq!(pool["workers"]["total"], 2);
    assert_eq!(pool["protected"], true);

    let shrink = fleet.run("pool resize web --cores 8 --memory 16GiB --yes");
    assert_eq!(shrink.code, 1, "{shrink:?}");
    assert!(shrink.stderr.contains("shrink by 8"), "{shrink:?}");
    assert!(
        shrink.stderr.contains("hint: pass `--shrink`"),
        "{shrink:?}"
    );

    let yes_only = fleet.run("pool destroy web --yes");
    assert_eq!(yes_only.code, 1);
    assert!(yes_only.stderr.contains("--confirm web"), "{yes_only:?}");
    let wrong_name = fleet.run("pool destroy web --confirm lab");
    assert_eq!(wrong_name.code, 1);
    assert!(
        wrong_name.stderr.contains("nothing was changed"),
        "{wrong_name:?}"
    );

    let destroyed = fleet.run("pool destroy web --confirm web --wait");
    assert_eq!(destroyed.code, 0, "{destroyed:?}");
    assert_eq!(fleet.json("pool list")["pools"], serde_json::json!([]));
    assert!(fleet.rack.claims().is_empty());

    let runs = fleet.json("run list");
    assert_eq!(runs["runs"].as_array().unwrap().len(), 2);
    assert_eq!(runs["runs"][0]["outcome"], "succeeded");
    let show = fleet.run("run show 1 -v");
    assert!(
        show.stdout.contains("SERVER  PREFLIGHT  PREPARE"),
        "{show:?}"
    );
    assert!(show.stdout.contains("verified"), "{show:?}");
    let logs = fleet.run("run logs 1");
    assert!(logs.stdout.contains("claimed for pool web"), "{logs:?}");
}

#[test]
fn wait_returns_exit_code_of_finished_run() {
    let fleet = CliFleet::new(&SIZES).probed();
    let create = "pool create web --cores 8 --memory 32GiB --yes --no-wait";
    assert_eq!(fleet.run(create).code, 0);
    let cancelled = fleet.run("run cancel 1 --yes --confirm web --wait");
    assert_eq!(cancelled.code, 130, "{cancelled:?}");
    assert_eq!(fleet.run("run show 1 --wait").code, 130);
    assert_eq!(fleet.run("run show 1 --wait -o json").code, 130);
    assert_eq!(fleet.run("run show 1").code, 0);
}

#[test]
fn rejected_operations_change_nothing() {
    let fleet = CliFleet::new(&SIZES).probed();
    let create = "pool create web --cores 8 --memory 16GiB";

    let unconfirmed = fleet.run(create);
    assert_eq!(unconfirmed.code, 1);
    assert!(
        unconfirmed.stderr.contains("hint: add `--yes`"),
        "{unconfirmed:?}"
    );

    let other_plan = fleet.run(&format!("{create} --yes --plan ffff"));
    assert_eq!(other_plan.code, 1);
    assert!(
        other_plan.stderr.contains("the plan has changed"),
        "{other_plan:?}"
    );
    let previewed = fleet.run(&format!("{create} --plan-only --plan ffff"));
    assert_eq!(previewed.code, 1, "{previewed:?}");
    let short = fleet.run(&format!("{create} --yes --plan f"));
    assert_eq!(short.code, 2);

    let read_only = fleet.run(&format!("{create} --yes --read-only"));
    assert_eq!(read_only.code, 1);
    assert!(read_only.stderr.contains("--read-only"), "{read_only:?}");

    let too_much = fleet.run("pool create web --cores 900 --memory 16GiB --yes");
    assert_eq!(too_much.code, 1);
    assert!(too_much.stderr.contains("request at most"), "{too_much:?}");

    assert!(fleet.rack.claims().is_empty());
    assert_eq!(fleet.json("run list")["runs"], serde_json::json!([]));
}

#[test]
fn impossible_sizes_are_usage_errors() {
    let fleet = CliFleet::new(&SIZES).probed();
    for (arguments, expected) in [
        ("resize web --cores 0 --shrink", "at least one worker"),
        ("resize web --cores 1.5", "use a whole number"),
        ("create web --cores 1.5", "use a whole number"),
    ] {
        let output = fleet.run(&format!("pool {arguments} --yes"));
        assert!(
            output.code == 2 && output.stderr.contains(expected),
            "{output:?}"
        );
    }
}

#[test]
fn one_minimum_can_be_dropped_while_another_remains() {
    let fleet = CliFleet::new(&SIZES).probed();
    fleet.json("pool create web --cores 8 --memory 8GiB --yes --wait");

    let without_cores = fleet.run("pool resize web --cores 0 --shrink --plan-only");
    assert_eq!(without_cores.code, 0, "{without_cores:?}");

    let without_both = fleet.run("pool resize web --cores 0 --memory 0GiB --shrink --plan-only");
    assert_eq!(without_both.code, 2, "{without_both:?}");
}

#[test]
fn server_list_never_shows_disabled_server_as_spare() {
    let fleet = CliFleet::new(&SIZES).probed();
    let list = fleet.json("server list");
    let state = |name: &str| {
        let servers = list["servers"].as_array().unwrap();
        let server = servers
            .iter()
            .find(|server| server["name"] == name)
            .unwrap();
        server["availability"].as_str().unwrap().to_owned()
    };
    assert_eq!(state("s01"), "spare");
    assert_eq!(state("s05"), "disabled");
    let table = fleet.run("server list");
    assert!(
        table.stdout.starts_with("SERVER  POOL  ROLE"),
        "{}",
        table.stdout
    );
    assert!(
        table.stdout.contains("s04     -     -     spare"),
        "{}",
        table.stdout
    );
    let shown = fleet.run("server show s04");
    assert!(shown.stdout.contains("16 in 1 socket"), "{}", shown.stdout);
    assert_eq!(fleet.run("server show nobody").code, 1);
    assert_eq!(fleet.run("server check").code, 0);
}

#[test]
fn alerts_are_a_monitoring_check() {
    let fleet = CliFleet::new(&SIZES).probed();
    let healthy = fleet.run("alert list --check");
    assert_eq!(
        (healthy.code, healthy.stdout.trim()),
        (0, "no alerts"),
        "{healthy:?}"
    );
    fleet.rack.power_off(&"s04".parse().unwrap());
    let output = eventually("an alert is listed", || {
        Some(fleet.run("alert list --check")).filter(|output| output.code != 0)
    });
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("s04"), "{output:?}");
    assert_eq!(fleet.run("alert list").code, 0);
}

#[test]
fn acknowledged_alert_does_not_fail_the_check() {
    let fleet = CliFleet::new(&SIZES).probed();
    fleet.rack.power_off(&"s04".parse().unwrap());
    let await_code = |code| {
        eventually("the check result changes", || {
            Some(fleet.run("alert list --check")).filter(|output| output.code == code)
        })
    };
    await_code(1);
    let ack = "alert ack s04/unreachable --until";
    let refused = fleet.run(&format!("{ack} yesterday --reason known"));
    assert_eq!(refused.code, 2, "{refused:?}");
    let refused = fleet.run(&format!("{ack} 2h --reason known --read-only"));
    assert_eq!(refused.code, 1, "{refused:?}");
    let refused = fleet.run("alert ack s03/unreachable --until 2h --reason known");
    assert!(refused.stderr.contains("not found"), "{refused:?}");
    let acknowledged = fleet.run(&format!("{ack} 2h --reason known"));
    assert_eq!(acknowledged.code, 0, "{acknowledged:?}");
    let listed = await_code(0);
    assert!(
        listed.stdout.contains("acknowledged  s04/unreachable"),
        "{listed:?}"
    );
    assert_eq!(fleet.run("alert unack s04/unreachable").code, 0);
    await_code(1);
}

#[test]
fn stop_does_not_downgrade_stop_all() {
    let fleet = CliFleet::new(&SIZES).probed();
    assert!(
        fleet
            .run("stop --all")
            .stdout
            .contains("open runs are paused")
    );
    let again = fleet.run("stop");
    assert!(again.stdout.contains("open runs are paused"), "{again:?}");
    assert_eq!(fleet.run("resume").code, 0);
    assert!(fleet.run("stop").stdout.contains("open runs continue"));
}

#[test]
fn stop_blocks_new_runs_until_cleared() {
    let fleet = CliFleet::new(&SIZES).probed();
    assert_eq!(fleet.run("stop").code, 0);
    let refused = fleet.run("pool create web --cores 8 --memory 16GiB --yes");
    assert_eq!(refused.code, 1);
    assert!(refused.stderr.contains("were stopped by"), "{refused:?}");
    let status = fleet.run("status").stdout;
    assert!(
        status.starts_with("EMERGENCY STOP: no new run starts"),
        "{status}"
    );
    let preview = fleet.run("pool create web --cores 8 --plan-only").stdout;
    assert!(
        preview.contains("while an emergency stop is set"),
        "{preview}"
    );
    assert_eq!(fleet.run("resume").code, 0);
    let accepted = fleet.run("pool create web --cores 8 --memory 16GiB --yes --wait");
    assert_eq!(accepted.code, 0, "{accepted:?}");
    let set = fleet.run("pool set web --env PROD");
    assert_eq!(set.stdout.trim(), "set web: PROD, protected", "{set:?}");
    let set = fleet.run("pool set web --selector tier!=gold");
    assert_eq!(
        set.stdout.trim(),
        "set web: new workers must match `tier!=gold`"
    );
    let invalid = fleet.run("pool set web --env \u{1b}[31mred");
    assert_eq!(invalid.code, 2, "{invalid:?}");
    assert!(invalid.stderr.contains("at most 16 letters"), "{invalid:?}");
}

#[test]
fn failed_submission_is_withdrawn() {
    let mut fleet = CliFleet::new(&SIZES).probed();
    fleet.kill_captain();
    let create = "pool create web --cores 8 --memory 16GiB --yes --no-wait";
    let failed = fleet.end_lease_during(|| fleet.run(create));
    assert_eq!(failed.code, 2, "{failed:?}");
    assert!(failed.stderr.contains("no inventory found"), "{failed:?}");
    assert_eq!(fleet.pending_commands(), 0, "{failed:?}");
}

#[test]
fn preflight_findings_appear_in_check_and_preview() {
    use pooldeck_model::PreflightFinding;
    let fleet = CliFleet::new(&SIZES).probed();
    let add = |finding| {
        fleet
            .rack
            .machine(&"s03".parse().unwrap(), |it| it.disk.findings.push(finding))
    };
    let create = "pool create web --server s03 --plan-only";
    add(PreflightFinding::warning(
        "firewall",
        "drops traffic",
        "open it",
    ));
    let json = fleet.json("server check s03");
    assert_eq!(json["servers"][0]["findings"][0]["id"], "firewall");
    let preview = fleet.run(create);
    assert!(
        preview.stdout.contains("s03: drops traffic; open it"),
        "{preview:?}"
    );

    add(PreflightFinding::error(
        "mount-noexec",
        "/opt is noexec",
        "remount it",
    ));
    add(PreflightFinding::error(
        "localhost",
        "no localhost",
        "edit /etc/hosts",
    ));
    let (check, preview) = (fleet.run("server check"), fleet.run(create));
    assert_eq!((check.code, preview.code), (1, 1));
    for text in [
        "/opt is noexec",
        "remount it",
        "no localhost",
        "edit /etc/hosts",
    ] {
        assert!(check.stdout.contains(text), "{check:?}");
        assert!(preview.stderr.contains(text), "{preview:?}");
    }
}

#[test]
fn export_excludes_busy_servers_from_spare() {
    let fleet = CliFleet::new(&SIZES).probed();
    let busy: ServerName = "s03".parse().unwrap();
    let listens = vec!["tcp 5432 postgres".to_owned()];
    fleet.rack.with(|world| {
        world.machines.get_mut(&busy).unwrap().foreign.listeners = listens;
    });
    assert_eq!(fleet.run("server check").code, 0);
    let created = fleet.run("pool create web --cores 8 --memory 16GiB --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    let export = fleet.json("inventory export --format ansible --list");
    let hosts = |group: &str| export[group]["hosts"].to_string();
    let all = |name: &str| export["_meta"]["hostvars"].get(name).is_some();
    assert!(hosts("ungrouped").contains("s03") && all("s03"), "{export}");
    assert!(!hosts("spare").contains("s03"), "{export}");
    assert!(hosts("web_workers").contains("\"s0"), "{export}");
}

#[test]
fn missing_inventory_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", dir.path().join("store.db").display());
    let output = run("inventory check", &[("--store", &store)], dir.path());
    assert_eq!(output.code, 2);
    assert_eq!(output.stderr.lines().count(), 3, "{output:?}");
    assert!(output.stderr.contains("pooldeck demo"), "{output:?}");
    // These commands must not create a store, which would look like an empty fleet.
    let check = run("alert list --check", &[("--store", &store)], dir.path());
    assert_eq!(check.code, 3, "{check:?}");
    assert!(check.stdout.contains("no inventory found"), "{check:?}");
    for line in ["pool list", "run list"] {
        let output = run(line, &[("--store", &store)], dir.path());
        assert_eq!(output.code, 2, "{line}: {output:?}");
        assert!(
            output.stderr.contains("no inventory found"),
            "{line}: {output:?}"
        );
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn commands_without_a_plan_reject_plan_only() {
    let fleet = CliFleet::new(&SIZES).probed();
    for line in ["stop", "server check s02"] {
        let output = fleet.run(&format!("{line} --plan-only"));
        assert_ne!(output.code, 0, "{line}: {output:?}");
        assert!(output.stderr.contains("--plan-only"), "{line}: {output:?}");
    }
    assert!(fleet.json("run list")["stop"].is_null());
}

#[test]
fn store_creation_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", dir.path().join("mistyped.db").display());
    std::fs::create_dir(dir.path().join("inventory")).unwrap();
    let first = support::run("run list", &[("--store", &store)], dir.path());
    assert!(first.stderr.contains("created a new store at"), "{first:?}");
    let second = support::run("run list", &[("--store", &store)], dir.path());
    assert!(!second.stderr.contains("created a new store"), "{second:?}");
}

#[test]
fn private_key_in_an_argument_is_not_printed() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(
        "pool set web --backup-recipient AGE-SECRET-KEY-1CANARY",
        &[],
        dir.path(),
    );
    assert_eq!(output.code, 2, "{output:?}");
    assert!(
        output.stderr.contains("private key") && !output.stderr.contains("CANARY"),
        "{output:?}"
    );
}

#[test]
fn dashboard_without_inventory_creates_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", dir.path().join("store.db").display());
    let output = run("", &[("--store", &store)], dir.path());
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(output.stdout.lines().count(), 3, "{output:?}");
    assert!(output.stdout.contains("pooldeck demo"), "{output:?}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn enable_rejects_server_with_foreign_workloads() {
    let fleet = CliFleet::new(&SIZES).probed();
    let last = format!("s{:02}", SIZES.len());
    let lines = fleet.run(&format!("inventory enable {last}"));
    assert_eq!(lines.code, 0, "{lines:?}");
    assert!(
        lines
            .stdout
            .contains(&format!("    {last}: {{ pooldeck_use: true }}")),
        "{lines:?}"
    );
    let name: ServerName = last.parse().unwrap();
    fleet.rack.with(|world| {
        let workloads = &mut world.machines.get_mut(&name).unwrap().foreign;
        workloads.listeners = vec!["tcp 389 slapd".to_owned()];
    });
    // Request a probe instead of waiting for the next periodic one.
    fleet.run(&format!("server check {last}"));
    let refused = eventually("the listener is detected", || {
        Some(fleet.run(&format!("inventory enable {last}"))).filter(|output| output.code != 0)
    });
    assert_eq!(
        (refused.code, refused.stdout.as_str()),
        (1, ""),
        "{refused:?}"
    );
    assert!(refused.stderr.contains("slapd"), "{refused:?}");
    let spare = fleet.json("pool list")["spare"].to_string();
    assert!(
        !spare.contains(&last),
        "a disabled server must not become spare: {spare}"
    );
}

#[test]
fn invalid_inventory_reports_every_error() {
    let cwd = std::env::current_dir().unwrap();
    let file = "src/model/tests/inventory/invalid/misspelt-keys.yaml";
    let output = run("inventory check", &[("--inventory", file)], &cwd);
    assert_eq!((output.code, output.stdout.as_str()), (2, ""));
    assert_eq!(output.stderr.matches("hint:").count(), 4, "{output:?}");
    let healthy = run("inventory check", &[("--inventory", "inventory")], &cwd);
    assert_eq!(healthy.code, 0, "{healthy:?}");
}

#[test]
fn usage_errors_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    for line in [
        "pool create",
        "pool resize web",
        "server frobnicate",
        "pool create web --memory 48",
    ] {
        let output = run(line, &[("--store", "memory:")], dir.path());
        assert_eq!(output.code, 2, "{line}: {output:?}");
    }
}
