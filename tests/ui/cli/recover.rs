//! `pooldeck recover` against a simulated fleet.

use std::{fs, io::Cursor, path::Path};

use jiff::Timestamp;
use pooldeck::{
    cli::{self, Cli, CliCommand, CliContext, CliError, CliExit},
    services::recovery::collect::collect_evidence,
    sim::Simulator,
};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, run},
};

struct RecoverOutput {
    result: Result<CliExit, CliError>,
    stdout: String,
    stderr: String,
}

/// Runs the command in-process with a new store and an inventory of the simulated servers.
fn recover(rack: &Simulator, dir: &Path, flags: &[&str]) -> RecoverOutput {
    let inventory = dir.join("hosts.yaml");
    let line = |n| format!("    s{n:02}: {{ pooldeck_use: {} }}", n < SIZES.len());
    let hosts: Vec<String> = (1..=SIZES.len()).map(line).collect();
    let hosts = hosts.join("\n");
    fs::write(&inventory, format!("all:\n  hosts:\n{hosts}\n")).unwrap();
    let store = format!("sqlite:{}", dir.join("new.db").display());
    let mut line = vec![
        "pooldeck",
        "recover",
        "--from-servers",
        "--store",
        &store,
        "--inventory",
    ];
    let inventory = inventory.display().to_string();
    line.push(&inventory);
    line.extend(flags);
    let cli = Cli::try_parse_from(line).unwrap();
    let Some(CliCommand::Recover(args)) = &cli.command else {
        panic!("expected the recover command");
    };
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let mut input = Cursor::new(Vec::new());
    let mut ctx = CliContext {
        global: cli.global,
        flags: cli.flags,
        stdout: &mut stdout,
        stderr: &mut stderr,
        stdin: &mut input,
        interactive: false,
    };
    let runtime = Runtime::new().unwrap();
    let result = cli::recover(&mut ctx, args, |servers, fleet| {
        runtime.block_on(collect_evidence(
            rack,
            servers,
            fleet,
            !args.no_backup,
            Timestamp::now,
        ))
    });
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    RecoverOutput {
        result,
        stdout: text(stdout),
        stderr: text(stderr),
    }
}

fn error_text(output: RecoverOutput) -> String {
    output.result.unwrap_err().to_string()
}

#[test]
fn recover_previews_confirms_and_writes_once() {
    let mut fleet = CliFleet::new(&SIZES).probed();
    let created = fleet.run("pool create web --cores 16 --memory 64GiB --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    let before = fleet.await_healthy("web");
    fleet.kill_captain();
    let new = tempfile::tempdir().unwrap();
    let (rack, dir) = (&fleet.rack, new.path());

    let read_only = error_text(recover(rack, dir, &["--read-only"]));
    assert!(
        read_only.contains("not allowed with `--read-only`"),
        "{read_only}"
    );
    let preview = recover(rack, dir, &["--plan-only"]);
    assert!(matches!(preview.result, Ok(CliExit::Success)));
    for part in [
        "State backup: ",
        "Packages: default (from inventory)",
        "Next epoch: 1001",
        "cluster",
        "web",
    ] {
        assert!(preview.stdout.contains(part), "{part}: {}", preview.stdout);
    }
    let output = preview.stdout + &preview.stderr;
    assert!(output.contains("backup schedules"), "{output}");
    let unconfirmed = error_text(recover(rack, dir, &[]));
    assert!(unconfirmed.contains("add `--yes`"), "{unconfirmed}");
    let short = error_text(recover(rack, dir, &["--fleet", "9"]));
    assert!(short.contains("too short"), "{short}");
    let other = error_text(recover(rack, dir, &["--fleet", "ffff"]));
    assert!(
        other.contains("no reachable server is claimed by fleet `ffff`"),
        "{other}"
    );

    rack.power_off(&"s05".parse().unwrap());
    let unreachable = recover(rack, dir, &["--yes"]);
    assert!(
        unreachable.stderr.contains("State unknown"),
        "{}",
        unreachable.stderr
    );
    let unreachable = error_text(unreachable);
    assert!(unreachable.contains("`--without s05`"), "{unreachable}");

    let written = recover(rack, dir, &["--yes", "-o", "json", "--without", "s05"]);
    let document: Value = serde_json::from_str(&written.stdout).unwrap();
    assert_matches_schema(&document, "RecoverOutput");
    assert_eq!(document["written"], true);
    assert_eq!(document["excluded"][0]["name"], "s05");
    let members = document["pools"][0]["members"].as_array().unwrap().len() as u64;
    assert_eq!(Some(members - 1), before["workers"]["total"].as_u64());

    let again = error_text(recover(rack, dir, &["--yes", "--without", "s05"]));
    assert!(
        again.contains("is not empty") && again.contains("1 pool,"),
        "{again}"
    );
    let store = format!("sqlite:{}", dir.join("new.db").display());
    let shown = run(
        "pool show web --read-only -o json",
        &[("--store", &store)],
        dir,
    );
    let shown: Value = serde_json::from_str(&shown.stdout).unwrap();
    for field in ["version", "workers", "protected"] {
        let of = |document: &Value| match field {
            "workers" => document[field]["total"].clone(),
            _ => document[field].clone(),
        };
        assert_eq!(of(&shown), of(&before), "{field}: {shown}");
    }
}

#[test]
fn recover_fails_when_no_server_is_reachable() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = "all:\n  hosts:\n    s01: { ansible_host: 127.0.0.1, ansible_port: 9, pooldeck_use: true }\n";
    fs::write(dir.path().join("hosts.yaml"), hosts).unwrap();
    let store = format!("sqlite:{}", dir.path().join("new.db").display());
    let flags = [("--store", store.as_str()), ("--inventory", "hosts.yaml")];
    let output = run("recover --from-servers --yes", &flags, dir.path());
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stderr.contains("there is nothing to recover"),
        "{output:?}"
    );
    let output = run("recover", &flags, dir.path());
    assert_eq!(output.code, 2, "{output:?}");
}
