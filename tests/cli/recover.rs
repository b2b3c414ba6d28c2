//! `pooldeck recover` against a simulated fleet.

use std::{fs, io::Cursor, path::Path};

use jiff::Timestamp;
use pooldeck::cli::{self, Cli, CliCommand, CliContext, CliError, CliExit};
use pooldeck_recovery::collect::collect_evidence;
use pooldeck_sim::Simulator;
use pooldeck_state::store::{snapshot::Snapshot, sqlite::SqliteStore};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, eventually, run},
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
    let proxmox = "{ url: 'https://pve.invalid:8006', token_id: a@pve!b, token_env: TOKEN, ssh_public_keys: id.pub }";
    fs::write(dir.join("id.pub"), "ssh-ed25519 AAAAoperator\n").unwrap();
    let text = format!(
        "all:\n  vars:\n    ansible_user: ops\n    pooldeck_proxmox: {proxmox}\n  hosts:\n{hosts}\n"
    );
    fs::write(&inventory, text).unwrap();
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
    assert!(dir.join("new.recovery.key").exists());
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
fn recovery_key_restores_settings_addons_and_vms() {
    let mut fleet = CliFleet::new(&SIZES).probed();
    fleet.skip_addon_startup();
    super::vms::configure_proxmox(&fleet);
    let definition = include_str!("../../assets/addons/network-policy.yaml");
    let definition = definition.replacen("name: network-policy", "name: own", 1);
    fs::write(fleet.dir.path().join("own.yaml"), definition).unwrap();
    let recipient = age::pq::Identity::generate().to_public();
    for line in [
        "vm create --yes",
        "pool create web --control-plane-server s01 --server vm-01 --yes --wait",
        &format!("pool set web --backup-to s3://backups/web --backup-recipient {recipient}"),
        "pool set web --autoscale propose --max-cores 64",
        "addon add own.yaml",
        "addon enable web own --yes --wait",
        "fleet set --reserve-spares 2",
    ] {
        // A new VM becomes a spare only after its first probe.
        eventually(line, || (fleet.run(line).code == 0).then_some(()));
    }
    let read = |file: &Path| Snapshot::read(&SqliteStore::open(file).unwrap()).unwrap();
    let before = read(&fleet.dir.path().join("store.db"));
    let key = fleet.dir.path().join("store.recovery.key");
    let with_key = ["--key", key.to_str().unwrap()];
    let is_backed_up = || {
        let trial = tempfile::tempdir().unwrap();
        let written = recover(
            &fleet.rack,
            trial.path(),
            &[with_key[0], with_key[1], "--yes"],
        );
        written.result.ok()?;
        (read(&trial.path().join("new.db")).fleet.settings == before.fleet.settings).then_some(())
    };
    eventually("the latest settings are backed up", is_backed_up);
    fs::remove_file(&key).unwrap();
    eventually("the missing key is reported", || {
        let alerts = fleet.run("alert list").stdout;
        alerts
            .contains("failed to read the recovery key")
            .then_some(())
    });
    fs::write(&key, "E".repeat(43) + "=").unwrap();
    eventually("the wrong key is reported", || {
        let alerts = fleet.run("alert list").stdout;
        alerts.contains("it differs from the key").then_some(())
    });
    assert_eq!(is_backed_up(), None);
    fs::remove_file(key.with_added_extension("fingerprint")).unwrap();
    eventually("the backups use the new key", is_backed_up);
    fleet.kill_captain();
    let new = tempfile::tempdir().unwrap();
    let (rack, dir) = (&fleet.rack, new.path());

    let locked = recover(rack, dir, &["--plan-only"]).stdout;
    for part in [
        "--key FILE",
        "VM records",
        "unsigned backup gives as",
        "s3://backups/web",
    ] {
        assert!(locked.contains(part), "{part}: {locked}");
    }
    let other = dir.join("other.key");
    fs::write(&other, "A".repeat(43) + "=").unwrap();
    let wrong = error_text(recover(
        rack,
        dir,
        &["--yes", "--key", other.to_str().unwrap()],
    ));
    assert!(wrong.contains("decrypts no state backup"), "{wrong}");

    let store = format!("sqlite:{}", dir.join("new.db").display());
    assert_eq!(run("stop", &[("--store", &store)], dir).code, 0);
    let written = recover(rack, dir, &[with_key[0], with_key[1], "--yes"]);
    assert!(written.result.is_ok(), "{}", written.stderr);
    assert!(written.stderr.contains("past runs"), "{}", written.stderr);
    let after = read(&dir.join("new.db"));
    assert!(after.stop.is_some());
    let mut web = after.fleet.pools["web"].clone();
    web.generation = before.fleet.pools["web"].generation;
    assert_eq!(web, before.fleet.pools["web"]);
    assert_eq!(
        (after.fleet.settings, after.fleet.addons, after.vms),
        (before.fleet.settings, before.fleet.addons, before.vms)
    );
    assert_eq!(
        fs::read(dir.join("new.recovery.key")).unwrap(),
        fs::read(key).unwrap()
    );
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
