//! `pooldeck vm`.

use pooldeck_sim::proxmox;
use pooldeck_state::store::{
    Commit, Store, json, record::key, snapshot::Snapshot, sqlite::SqliteStore,
};

use super::{SIZES, json::assert_matches_schema, support::CliFleet};

/// Adds the simulated Proxmox cluster to the stored inventory.
pub fn configure_proxmox(fleet: &CliFleet) {
    let store = SqliteStore::open(&fleet.dir.path().join("store.db")).unwrap();
    let mut inventory = Snapshot::read(&store).unwrap().inventory;
    inventory.proxmox = Some(proxmox::settings(&inventory.servers["s01"]).into());
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(json(&inventory).unwrap()));
    store.commit(&commit).unwrap();
}

#[test]
fn vms_are_previewed_confirmed_and_followed() {
    let fleet = CliFleet::new(&SIZES).probed();
    let refused = |line: &str, reason: &str| {
        let output = fleet.run(line);
        assert!(
            output.code == 1 && output.stderr.contains(reason),
            "{output:?}"
        );
    };
    refused("vm list", "pooldeck_proxmox");
    configure_proxmox(&fleet);

    let preview = fleet.run("vm create --node pve2 --memory 300GiB --plan-only");
    let list = fleet.run("vm list").stdout;
    // The first line has the store's path.
    insta::assert_snapshot!(preview.stdout + list.split_once('\n').unwrap().1);
    refused("vm create", "--yes");
    refused("vm create --memory 300GiB --yes", "no Proxmox node has");
    assert!(fleet.rack.with(|it| it.proxmox.changes.is_empty()));

    fleet.rack.with(|it| it.proxmox.storage_full = true);
    refused("vm create --yes", "no space left");
    assert_matches_schema(&fleet.json("vm list"), "VmListJson");
    refused("vm delete vm-01", "--confirm vm-01");
    let unconfirmed = fleet.run("vm delete vm-01").stderr;
    let warnings = unconfirmed.matches("without a shutdown").count();
    assert_eq!(warnings, 1, "{unconfirmed}");
    refused("vm delete s01 --confirm s01", "has not created");
    let deleted = fleet.json("vm delete vm-01 --confirm vm-01");
    assert_matches_schema(&deleted, "VmChangeJson");
    assert!(
        deleted["applied"] == true && deleted["vm"].is_null(),
        "{deleted}"
    );
}
