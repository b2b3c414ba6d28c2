//! `pooldeck init`, and inventory names on the command line.

use std::fs;

use serde_json::{Value, json};

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, run},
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
