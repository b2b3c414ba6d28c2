//! `apply`, `diff` and `pool export`.

use std::{fs, io, process::Command};

use pooldeck_model::{Bytes, ScriptVerb};
use pooldeck_sim::{ScriptFault, cluster::PodController};
use serde_json::json;

use super::{
    json::assert_matches_schema,
    support::{CliFleet, CliOutput, eventually},
};

/// Runs `line` on a file with the given pools.
pub fn with_file(fleet: &CliFleet, line: &str, pools: &str) -> CliOutput {
    let file = fleet.dir.path().join("pools.yaml");
    fs::write(file, format!("pools:\n  {pools}\n")).unwrap();
    fleet.run(&format!("{line} -f pools.yaml"))
}

#[track_caller]
pub fn assert_output(output: &CliOutput, code: i32, text: &str) {
    let has_text = output.stdout.contains(text) || output.stderr.contains(text);
    assert!(output.code == code && has_text, "{output:?}");
}

fn runs(fleet: &CliFleet) -> usize {
    fleet.json("run list")["runs"].as_array().unwrap().len()
}

#[test]
fn script_accepts_a_loss_only_with_the_id_of_its_plan() {
    let fleet = CliFleet::new(&[(8, 32); 5]).probed();
    let output = with_file(&fleet, "apply --yes", "web: {cores: 24}");
    assert_output(&output, 0, "web: in sync");
    fleet.await_healthy("web");

    // Whichever worker leaves, a pod without a controller is lost.
    let workers = ["s02", "s03", "s04"];
    fleet.rack.cluster("web", |cluster| {
        for worker in workers {
            let name = format!("debug/{worker}");
            let pod = cluster.add_pod(&name, PodController::None, 0, Bytes(0));
            pod.node = Some(worker.to_owned());
        }
    });
    let remove = "pool resize web --remove s04";
    let plan = eventually("the pods are observed", || {
        let plan = fleet.json(&format!("{remove} --plan-only"));
        plan["workloads"]
            .to_string()
            .contains("debug/")
            .then_some(plan)
    });

    let accept = format!(
        "--plan {} --confirm web",
        &plan["id"].as_str().unwrap()[..4]
    );
    let output = fleet.run(&format!("{remove} --confirm web --wait"));
    assert_output(&output, 1, "cause: loses 1 pod without a controller");
    assert_output(&output, 1, &format!("{remove} {accept}`"));
    assert_eq!(runs(&fleet), 1);
    let output = fleet.run(&format!("{remove} {accept} --wait"));
    assert_output(&output, 0, "succeeded");
    fleet.await_healthy("web");

    let smaller = "web: {cores: 8}";
    let output = with_file(&fleet, "apply --confirm web --plan nope", smaller);
    assert_output(&output, 1, "cause: web: loses 1 pod without a controller");
    assert_eq!(runs(&fleet), 2);
    let (_, id) = output.stderr.rsplit_once("`--plan ").unwrap();
    let accept = format!("apply --confirm web --plan {}", &id[..4]);
    assert_output(&with_file(&fleet, &accept, smaller), 0, "web: in sync");

    let output = fleet.run("pool destroy web --confirm web --wait");
    assert_output(&output, 0, "succeeded");
}

#[test]
fn apply_moves_capacity_between_pools_after_typed_confirmation() {
    // The last server is disabled, so the pools use all others.
    let fleet = CliFleet::new(&[(8, 32); 6]).probed();
    let first = "web: {cores: 12, automation: {priority: 5}}\n  api: {cores: 8}";
    assert_output(&with_file(&fleet, "diff", first), 1, "+ pool: 12 cores");
    assert_output(&with_file(&fleet, "apply", first), 1, "add `--yes`");
    let too_large = "api: {cores: 8}\n  web: {cores: 17}";
    let output = with_file(&fleet, "apply --yes", too_large);
    assert_output(&output, 1, "pools.yaml:3:3: web: ");
    let output = with_file(&fleet, "apply --yes", "web: {core: 8}");
    assert_output(&output, 2, "pools.yaml:2:9: unknown key");
    assert_eq!(runs(&fleet), 0);

    assert_output(&with_file(&fleet, "apply --yes", first), 0, "web: in sync");
    assert_output(&with_file(&fleet, "apply", first), 0, "nothing to do");
    assert_eq!(runs(&fleet), 2);

    let second = "web: {cores: 8}\n  api: {cores: 16, protected: false}";
    let output = with_file(&fleet, "apply --yes", second);
    assert_output(&output, 1, "add `--confirm api,web`");
    let output = with_file(&fleet, "apply --yes --confirm web", second);
    assert_output(&output, 1, "add `--confirm api`");
    assert_eq!(runs(&fleet), 2);
    let output = with_file(&fleet, "apply --confirm web --confirm api -o json", second);
    assert_eq!(output.code, 0, "{output:?}");
    let document: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_matches_schema(&document, "ApplyJson");
    let changes = document["changes"].as_array().unwrap().iter();
    let changes: Vec<_> = changes.map(|it| [&it["kind"], &it["run"]["id"]]).collect();
    assert_eq!(
        json!(changes),
        json!([["shrink", 3], ["grow", 4], ["protection", null]])
    );

    let key = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    let directory = fleet.dir.path().display();
    let backups = format!("api: {{backups: {{to: {directory}, recipients: [{key}]}}}}");
    let output = with_file(&fleet, "apply --yes", &backups);
    assert_output(&output, 0, "api: in sync");
    let no_backups = "api: {backups: {enabled: false}}";
    assert_output(
        &with_file(&fleet, "apply --yes", no_backups),
        1,
        "backups stop",
    );
    assert_output(
        &with_file(&fleet, "apply --confirm api", no_backups),
        0,
        "in sync",
    );

    assert_output(&with_file(&fleet, "apply", "api: {}"), 0, "nothing to do");
    let exported = fleet.run("pool export").stdout;
    assert!(exported.contains("priority: 5"), "{exported}");
    fs::write(fleet.dir.path().join("all.yaml"), exported).unwrap();
    let document = fleet.json("diff -f all.yaml --read-only");
    assert_matches_schema(&document, "DiffJson");
    assert_eq!(document["in_sync"], true, "{document}");
    assert_eq!(document["pools"][1]["name"], "web");
}

#[test]
fn open_and_failed_runs_are_not_in_sync() {
    let fleet = CliFleet::new(&[(8, 32); 5]).probed();
    let inject = |server: &str, fault| {
        let (server, rack) = (server.parse().unwrap(), &fleet.rack);
        rack.inject_fault(&server, "join", ScriptVerb::Apply, fault, 1);
    };
    let (small, large) = ("web: {cores: 8, control_planes: 1}", "web: {cores: 24}");
    assert_output(&with_file(&fleet, "apply --yes", small), 0, "in sync");

    inject("s04", ScriptFault::Fails(1));
    let redundant = "web: {control_planes: 3, automation: {priority: 1}}";
    let output = with_file(&fleet, "apply --confirm web", redundant);
    assert_output(&output, 1, "stopped after 0 of 2 changes");
    assert_output(&output, 1, "priority: 0 → 1");
    assert_output(&with_file(&fleet, "apply", small), 1, "run 2 failed");
    fleet.json("alert ack run-2/failed --until 1d --reason inspected");
    assert_output(&with_file(&fleet, "diff", small), 0, "in sync");

    // While they join, the workers are already in the pool's record.
    inject("s03", ScriptFault::Hangs);
    fleet.json("pool resize web --cores 24 --yes --no-wait");
    assert_eq!(fleet.run("run pause 3").code, 0);
    assert_output(&with_file(&fleet, "diff", large), 1, "run 3 is in progress");
    assert_output(&with_file(&fleet, "apply", large), 1, "not verified");
}

#[test]
fn apply_stops_if_a_later_plan_has_become_worse() {
    let fleet = CliFleet::new(&[(8, 32); 7]).probed();
    let pools = "api: {cores: 8, control_planes: 1}\n  web: {cores: 8, control_planes: 1}";
    let (first, second) = ("s02".parse().unwrap(), "s03".parse().unwrap());
    (fleet.rack).inject_fault(&first, "join", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    let output = std::thread::scope(|scope| {
        let apply = scope.spawn(|| with_file(&fleet, "apply --yes", pools));
        eventually("the first run hangs", || {
            (!fleet.rack.take_triggered().is_empty()).then_some(())
        });
        // The preview has chosen this server for the second pool.
        fleet.rack.power_off(&second);
        eventually("the server is unreachable", || {
            let alerts = fleet.run("alert list").stdout;
            alerts.contains("s03").then_some(())
        });
        fleet.rack.machine(&first, |host| host.boot.units.clear());
        apply.join().unwrap()
    });
    assert_output(&output, 1, "changed since the preview");
    assert_eq!(runs(&fleet), 1);
}

#[test]
fn closed_stdout_does_not_change_the_exit_status_of_apply() {
    let fleet = CliFleet::new(&[(8, 32); 5]).probed();
    let dir = fleet.dir.path();
    let apply = |pools: &str| {
        fs::write(dir.join("pools.yaml"), format!("pools:\n  {pools}\n")).unwrap();
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        Command::new(env!("CARGO_BIN_EXE_pooldeck"))
            .args(["apply", "-f", "pools.yaml", "--confirm", "web", "--store"])
            .arg(format!("sqlite:{}", dir.join("store.db").display()))
            .env_remove("POOLDECK_INVENTORY")
            .env("HOME", dir)
            .current_dir(dir)
            .stdout(writer)
            .output()
            .unwrap()
    };
    let output = apply("web: {cores: 8, control_planes: 1}");
    assert_eq!(output.status.code(), Some(0), "{output:?}");

    let server = "s04".parse().unwrap();
    fleet
        .rack
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    let output = apply("web: {control_planes: 3}");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(runs(&fleet), 2);
}
