//! Scheduling, listing, verifying and restoring backups from the command line.

use std::{fs, os::unix::fs::PermissionsExt};

use super::{
    json::assert_matches_schema,
    support::{CliFleet, eventually},
};

#[test]
fn scheduled_backup_is_listed_verified_and_restored() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    fs::create_dir(fleet.dir.path().join("backups")).unwrap();
    let key = fleet.run("pool create-backup-key key").stdout;
    assert_eq!(
        fs::metadata(fleet.dir.path().join("key"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    // The restore below proves that this leaves the key unchanged.
    assert_eq!(fleet.run("pool create-backup-key key").code, 1);
    let error = fleet.run("pool create-backup-key missing/key").stderr;
    assert!(error.contains("check that the directory exists"), "{error}");
    assert_eq!(fleet.run("pool create web --cores 8 --yes --wait").code, 0);
    let schedule = format!("--backup-to backups --backup-recipient {}", key.trim());
    for (options, code) in [
        ("--backup-every 1h", 2),
        ("--backup-to backups", 2),
        ("--backup-to backups --backup-recipient age1no", 2),
        (&format!("{schedule} --backup-keep 0"), 2),
        (&schedule.replace("to backups", "to missing"), 1),
        (&schedule, 0),
    ] {
        assert_eq!(fleet.run(&format!("pool set web {options}")).code, code);
    }
    let timeline = fleet.json("timeline").to_string();
    assert!(timeline.contains("backups every 6h to"), "{timeline}");
    let listed = eventually("a backup is listed", || {
        Some(fleet.json("pool list-backups web")).filter(|it| it["backups"][0].is_object())
    });
    assert_matches_schema(&listed, "BackupListJson");

    let restore = |options: &str| fleet.run(&format!("pool restore web --from backups {options}"));
    assert!(restore("--yes").stderr.contains("--identity"));
    let preview = restore("--identity key --verify-only --plan-only").stdout;
    assert!(preview.contains("\n  The backup "), "{preview}");
    assert!(preview.contains("\n  A second etcd"), "{preview}");
    let verified = restore("--identity key --verify-only --yes --wait");
    assert_eq!(verified.code, 0, "{verified:?}");
    assert_eq!(
        fleet.json("pool show web")["restore_test"]["succeeded"],
        true
    );
    assert_ne!(restore("--identity key --yes").code, 0);
    let restored = restore("--identity key --confirm web --wait");
    assert_eq!(restored.code, 0, "{restored:?}");
}
