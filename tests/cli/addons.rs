//! The `addon` commands.

use std::fs;

use serde_json::json;

use super::{
    json::assert_matches_schema,
    support::{CliFleet, eventually, run},
};

#[test]
fn addons_are_defined_enabled_listed_and_disabled() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    fleet.skip_addon_startup();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("own.yaml");
    let definition = fleet.run("addon show network-policy --definition").stdout;
    let add = |yaml: &str| {
        fs::write(&file, yaml).unwrap();
        fleet.run(&format!("addon add {}", file.display()))
    };
    assert!(add(&definition).stderr.contains("built-in"));
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {a: b}}";
    let output = add(&format!(
        "{{name: own, version: '1', description: a, template: '{secret}'}}"
    ));
    assert!(output.stderr.contains("would store"), "{}", output.stderr);
    let error = add("name: own\nversoin: '1'").stderr;
    assert!(
        error.contains("own.yaml") && error.contains("line 2"),
        "{error}"
    );
    assert_eq!(
        add(&definition.replacen("name: network-policy", "name: own", 1)).code,
        0
    );

    assert_eq!(fleet.run("addon set-defaults own --set replicas=2").code, 2);
    fleet.json("addon set-defaults own");
    fleet.json("pool create web --cores 1 --yes --wait");
    eventually("the add-on is healthy", || {
        let shown = fleet.run("pool show web").stdout;
        shown.contains("own v2.11.1: healthy").then_some(())
    });
    let listed = fleet.json("addon list");
    assert_matches_schema(&listed, "AddonListJson");
    assert_eq!(listed["enabled"]["web"][0]["name"], json!("own"));
    let of_pool = fleet.run("addon list web").stdout;
    assert!(
        of_pool.contains("own") && !of_pool.contains("metallb"),
        "{of_pool}"
    );
    assert!(
        fleet
            .run("addon enable web own --yes")
            .stderr
            .contains("nothing to do")
    );

    add(&definition
        .replacen("name: network-policy", "name: own", 1)
        .replacen("version: v2", "version: v3", 1));
    for command in ["addon upgrade web", "addon disable web own"] {
        assert!(
            fleet.run(command).stderr.contains("--yes"),
            "{command} needs confirmation"
        );
    }
    fleet.json("addon upgrade web --yes --wait");
    assert_eq!(
        fleet.json("pool show web")["addons"][0]["version"],
        "v3.11.1"
    );

    assert!(
        fleet
            .run("addon remove own")
            .stderr
            .contains("enabled in pool")
    );
    fleet.json("addon disable web own --yes --wait");
    fleet.json("addon set-defaults --none");
    fleet.json("addon remove own");
    assert!(!fleet.run("addon list").stdout.contains("own"));
}

#[test]
fn sources_can_be_listed_without_a_fleet() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("store.db");
    let url = format!("sqlite:{}", store.display());
    let output = run(
        "addon sources metallb nfs",
        &[("--store", &url)],
        directory.path(),
    );
    for expected in [
        "pkgs.k8s.io",
        "registry.k8s.io/kube-apiserver:v1.37.3",
        "flannel",
        "metallb-native.yaml",
        "quay.io/metallb/speaker",
        "nfs-common",
    ] {
        assert!(
            output.stdout.contains(expected),
            "{expected}: {}{}",
            output.stdout,
            output.stderr
        );
    }
    assert!(!output.stdout.contains("traefik") && !store.exists());
}
