//! `pooldeck init`, and inventory names on the command line.

use std::{fs, os::unix::fs::symlink, path::Path};

use pooldeck_state::store::{
    Commit, Store, json,
    record::{InventoryRecord, key},
    sqlite::SqliteStore,
};
use serde_json::{Value, json};

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, CliOutput, run},
};

#[test]
fn init_writes_an_inventory_once() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(
        "init A_1=ops@10.0.0.1:2201 root@n[1:2] -o json",
        &[],
        dir.path(),
    );
    assert_eq!(output.code, 0, "{output:?}");
    let written: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_matches_schema(&written, "InventoryJson");
    assert_eq!(written["servers"][0]["name"], "a-1");
    assert_eq!(
        written["servers"][0]["variables"],
        json!({"ansible_host": "10.0.0.1", "ansible_port": 2201, "ansible_user": "ops",
               "ansible_become": true, "pooldeck_use": true})
    );
    assert_eq!(run("init other", &[], dir.path()).code, 1);
    let check = |flags| run("inventory check", flags, dir.path()).stdout;
    assert!(check(&[]).contains("3 servers (3 enabled)"));
    let file = [("--inventory", "new.yaml")];
    run("init other --disabled", &file, dir.path());
    assert!(check(&file).contains("1 server (0 enabled)"));
}

#[test]
fn init_writes_nothing_for_invalid_hosts() {
    let dir = tempfile::tempdir().unwrap();
    for hosts in [
        "a a",
        "a_1 a-1",
        "a=h b=h",
        "h:0",
        "ops:canary@h",
        "=h",
        "a,b",
        "10.0.0.300",
    ] {
        let output = run(&format!("init {hosts}"), &[], dir.path());
        assert_eq!(output.code, 2, "{hosts}: {output:?}");
        assert!(!output.stderr.contains("canary"), "{output:?}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn commands_accept_the_inventory_spelling() {
    let output = CliFleet::new(&SIZES).probed().run("server show S01");
    assert!(
        output.code == 0 && output.stdout.contains("s01"),
        "{output:?}"
    );
}

/// Creates `prod/inventory` and `new/inventory` with different servers, and a store that has loaded
/// the first.
fn two_fleets(root: &Path, loaded_on: Option<&str>) -> SqliteStore {
    for name in ["prod", "new"] {
        fs::create_dir(root.join(name)).unwrap();
        run(&format!("init {name}1"), &[], &root.join(name));
    }
    let path = root.join("prod/inventory");
    let record = InventoryRecord {
        servers: pooldeck_model::inventory::read(&path).unwrap().servers,
        path: path.display().to_string(),
        loaded_at: Some(jiff::Timestamp::now()),
        loaded_on: loaded_on.map(str::to_owned),
        ..InventoryRecord::default()
    };
    let store = SqliteStore::open(&root.join("store.db")).unwrap();
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(json(&record).unwrap()));
    store.commit(&commit).unwrap();
    store
}

fn run_in(root: &Path, dir: &str, line: &str) -> CliOutput {
    let store = format!("sqlite:{}", root.join("store.db").display());
    run(line, &[("--store", &store)], &root.join(dir))
}

#[test]
fn server_check_rejects_an_invalid_inventory() {
    let dir = tempfile::tempdir().unwrap();
    let (root, _store) = (dir.path(), two_fleets(dir.path(), None));
    fs::write(root.join("prod/inventory/hosts.yaml"), "all: [").unwrap();
    let output = run_in(root, "prod", "server check");
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.stderr.contains("hosts.yaml"), "{output:?}");
}

#[test]
fn inventory_of_another_fleet_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (root, store) = (dir.path(), two_fleets(dir.path(), None));
    let revision = store.revision().unwrap();
    for line in [
        "resume",
        "pool create web --cores 4 --yes",
        "token create me --role admin",
        "server check",
        "captain --until-idle",
    ] {
        let output = run_in(root, "new", line);
        assert_eq!(output.code, 1, "{line}: {output:?}");
        for part in [
            "not the inventory of fleet prod (",
            "--inventory",
            "--store",
        ] {
            assert!(output.stderr.contains(part), "{line}: {output:?}");
        }
    }
    let listed = run_in(root, "new", "server list");
    assert!(listed.stdout.contains("prod1"), "{listed:?}");
    assert_eq!(listed.stderr.matches("is not the inventory").count(), 1);
    assert_eq!(store.revision().unwrap(), revision);
    assert_eq!(store.lease().unwrap().map(|it| it.epoch), None);

    // An emergency stop must not depend on the working directory, or on other records.
    let mut commit = pooldeck_state::store::Commit::default();
    commit
        .writes
        .insert("pool/web".to_owned(), Some("{".to_owned()));
    store.commit(&commit).unwrap();
    let stopped = run_in(root, "new", "stop");
    assert!(stopped.stderr.contains("fleet prod ("), "{stopped:?}");
    assert!(store.get("stop").unwrap().is_some(), "{stopped:?}");
}

#[test]
fn same_inventory_is_recognized_under_another_path() {
    let dir = tempfile::tempdir().unwrap();
    let (root, _store) = (dir.path(), two_fleets(dir.path(), None));
    let is_accepted = |dir| run_in(root, dir, "resume").code == 0;
    for name in ["linked", "configured", "empty"] {
        fs::create_dir(root.join(name)).unwrap();
        assert!(is_accepted(name));
    }
    symlink("../prod/inventory", root.join("linked/inventory")).unwrap();
    let config = "[defaults]\ninventory = ../prod/inventory\n";
    fs::write(root.join("configured/ansible.cfg"), config).unwrap();
    assert!(is_accepted("linked") && is_accepted("configured"));
    run("init prod1", &[], &root.join("empty"));
    assert!(
        !is_accepted("empty"),
        "edits to a copy would have no effect"
    );
    fs::rename(root.join("prod"), root.join("moved")).unwrap();
    assert!(is_accepted("moved") && !is_accepted("new"));
}

#[test]
fn inventory_of_another_host_is_compared_by_its_servers() {
    let dir = tempfile::tempdir().unwrap();
    let (root, _store) = (dir.path(), two_fleets(dir.path(), Some("jump2")));
    assert_eq!(run_in(root, "new", "resume").code, 1);
    fs::create_dir(root.join("copy")).unwrap();
    run("init prod1", &[], &root.join("copy"));
    assert_eq!(run_in(root, "copy", "resume").code, 0);
}

#[test]
fn preview_names_the_fleet() {
    let fleet = CliFleet::new(&SIZES).probed();
    let line = "pool create web --cores 16 --plan-only";
    let plan = fleet.json(line);
    let id = &plan["fleet"]["id"].as_str().unwrap()[..4];
    let text = fleet.run(line).stdout;
    assert!(text.contains(&format!("fleet {id}, plan ")), "{text}");
}
