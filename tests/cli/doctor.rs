//! `pooldeck doctor`: exit codes, output and absence of side effects.

use std::{
    fs,
    fs::{OpenOptions, Permissions},
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
};

use pooldeck_state::store::{Commit, Store, sqlite::SqliteStore};

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, CliOutput, eventually, run},
};

fn doctor(file: &Path) -> CliOutput {
    let store = format!("sqlite:{}", file.display());
    run("doctor", &[("--store", &store)], file.parent().unwrap())
}

#[test]
fn healthy_fleet_has_no_findings() {
    let fleet = CliFleet::new(&SIZES).probed();
    let healthy = fleet.run("doctor");
    assert_eq!(healthy.code, 0, "{healthy:?}");
    assert!(healthy.stdout.contains("all checks passed"), "{healthy:?}");
    assert_eq!(
        fleet
            .run("pool create web --cores 16 --memory 64GiB --yes --wait")
            .code,
        0
    );
    fleet.await_healthy("web");
    fleet.acknowledge_end_of_life("web");
    let healthy = fleet.run("doctor --read-only");
    assert_eq!(healthy.code, 0, "{healthy:?}");
    let document = fleet.json("doctor");
    assert_matches_schema(&document, "DoctorJson");
    assert_eq!(document["healthy"], true);
    assert_eq!(document["overview"]["integrity_ok"], true);
}

#[test]
fn reports_missing_claim() {
    let fleet = CliFleet::new(&SIZES).probed();
    let create = "pool create web --cores 16 --memory 64GiB --server s02 s03 --yes --wait";
    assert_eq!(fleet.run(create).code, 0);
    fleet.await_healthy("web");
    fleet.acknowledge_end_of_life("web");
    fleet
        .rack
        .machine(&"s02".parse().unwrap(), |machine| machine.disk.claim = None);
    // A state backup to s02 can fail, and cause a warning, before the next probe.
    let found = eventually("doctor has a critical finding", || {
        Some(fleet.run("doctor"))
            .filter(|output| output.code == 1 && output.stdout.contains("critical"))
    });
    assert!(
        found.stdout.contains("critical s02: member of pool web"),
        "{found:?}"
    );
    assert!(found.stdout.contains("hint: find out why"), "{found:?}");
    let document = fleet.json("doctor");
    assert_matches_schema(&document, "DoctorJson");
    assert_eq!(document["findings"][0]["subject"], "s02");
}

#[test]
fn creates_no_store_and_starts_no_captain() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("none.db");
    let output = doctor(&file);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("there is no store at"), "{output:?}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

    drop(SqliteStore::open(&file).unwrap());
    let output = doctor(&file);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stdout.contains("no captain holds the lease"),
        "{output:?}"
    );
    assert_eq!(
        SqliteStore::open(&file).unwrap().lease().unwrap(),
        None,
        "a captain was started"
    );
}

#[test]
fn reports_world_readable_and_corrupt_stores() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store.db");
    let store = SqliteStore::open(&file).unwrap();
    let mut commit = Commit::default();
    for n in 0..400 {
        let value = Some("x".repeat(400));
        commit.writes.insert(format!("x/{n:04}"), value);
    }
    store.commit(&commit).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let output = doctor(&file);
    assert!(
        output.stdout.contains("accessible to all users"),
        "{output:?}"
    );
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    drop(store);

    // Corrupt a page in the middle. Use a copy so that no data is left in the WAL.
    let copy = dir.path().join("copy.db");
    let connection = rusqlite::Connection::open(&file).unwrap();
    connection
        .execute("VACUUM INTO ?1", [copy.to_str()])
        .unwrap();
    fs::set_permissions(&copy, Permissions::from_mode(0o600)).unwrap();
    let intact = doctor(&copy);
    assert!(intact.stdout.contains("integrity ok"), "{intact:?}");
    let broken = OpenOptions::new().write(true).open(&copy).unwrap();
    let middle = broken.metadata().unwrap().len() / 2 / 4096 * 4096;
    broken.write_all_at(&[0x5a; 4096], middle).unwrap();
    let output = doctor(&copy);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("critical"), "{output:?}");
    assert!(!output.stdout.contains("all checks passed"), "{output:?}");
}
