//! The stores in `tests/cli/stores`, one for each released format, still open and continue their runs.
//!
//! The unit tests of `store::upgrade` cover the conversion itself.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
};

use flate2::read::GzDecoder;
use pooldeck_model::Pool;
use pooldeck_sim::demo::{DemoOptions, demo};
use pooldeck_state::store::{
    Commit, Store, snapshot::Snapshot, sqlite::SqliteStore, upgrade::FORMAT,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{
    json::assert_matches_schema,
    support::{CliOutput, await_store, run},
};

const OLDEST_FORMAT: u32 = 19;

/// A copy of the recorded store of one format.
struct Recorded(TempDir);

impl Recorded {
    fn new(format: u32) -> Self {
        Self::named(&format!("format-{format}"))
    }

    fn named(name: &str) -> Self {
        let name = format!("tests/cli/stores/{name}.db.gz");
        let recorded = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
        let recorded = recorded.expect("record each format with tests/cli/stores/record");
        let dir = tempfile::tempdir().unwrap();
        let mut file = File::create(dir.path().join("store.db")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o600))
            .unwrap();
        io::copy(&mut GzDecoder::new(recorded), &mut file).unwrap();
        Self(dir)
    }

    fn url(&self) -> String {
        format!("sqlite:{}", self.0.path().join("store.db").display())
    }

    fn open(&self) -> SqliteStore {
        SqliteStore::open(&self.0.path().join("store.db")).unwrap()
    }

    fn run(&self, line: &str) -> CliOutput {
        run(line, &[("--store", &self.url())], self.0.path())
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} -o json"));
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn assert_refuses(&self, line: &str, reason: &str) {
        let output = self.run(line);
        assert!(
            output.code == 1 && output.stderr.contains(reason),
            "{output:?}"
        );
    }
}

#[test]
fn every_format_keeps_its_records_and_finishes_its_open_run() {
    let check = |format| {
        let store = Recorded::new(format);
        assert_eq!(store.json("store upgrade --yes")["from_format"], format);
        let snapshot = Snapshot::read(&store.open()).unwrap();
        let (fleet, web) = (&snapshot.fleet, &snapshot.fleet.pools["web"]);
        assert_eq!(fleet.settings.reserve_spares, 2);
        assert!(web.settings.backups.is_some() && web.settings.patching.window.is_some());
        let counts = [
            fleet.addons.custom.len(),
            snapshot.tokens.len(),
            snapshot.vms.len(),
        ];
        assert_eq!(counts, [1, 1, 1]);
        assert_eq!(fleet.quotas["team-*"].limit.cores, 64);
        let mut incidents = snapshot.incidents.values();
        assert!(incidents.len() > 0 && incidents.all(|it| it.cleared == it.ended_at.is_some()));

        let mut open = snapshot.runs.values().filter(|it| it.is_open());
        let run = open.find(|it| it.plan().request.pool() == Some(&web.name));
        let id = run.unwrap().id();
        let _demo = demo(DemoOptions::default(), Some(&store.url())).unwrap();
        let resumed = store.run(&format!("run resume {id} --yes"));
        assert_eq!(resumed.code, 0, "{resumed:?}");
        await_store(
            &store.0.path().join("store.db"),
            "the run has ended",
            |snapshot| snapshot.runs[&id].outcome.is_some(),
        );
        let snapshot = Snapshot::read(&store.open()).unwrap();
        assert_eq!(
            snapshot.runs[&id].outcome,
            Some(pooldeck_state::run::Outcome::Succeeded)
        );
    };
    std::thread::scope(|scope| {
        for format in OLDEST_FORMAT..=FORMAT {
            scope.spawn(move || check(format));
        }
    });
}

#[test]
fn upgrade_needs_confirmation_and_keeps_a_backup() {
    let store = Recorded::new(OLDEST_FORMAT);
    store.assert_refuses("pool list", "store upgrade`");
    store.assert_refuses("store upgrade", "--yes");
    assert!(store.json("store upgrade --plan-only")["backup"].is_null());
    assert_eq!(store.open().format().unwrap(), OLDEST_FORMAT);

    let upgraded = store.json("store upgrade --yes");

    assert_matches_schema(&upgraded, "StoreUpgradeJson");
    assert_eq!(store.open().format().unwrap(), FORMAT);
    let backup = SqliteStore::open(Path::new(upgraded["backup"].as_str().unwrap())).unwrap();
    assert_eq!(backup.format().unwrap(), OLDEST_FORMAT);
}

#[test]
fn captain_upgrades_the_store_at_its_start() {
    let store = Recorded::new(OLDEST_FORMAT);
    let inventory = store.0.path().join("hosts.yaml");
    fs::write(&inventory, "all: {hosts: {}}").unwrap();

    // The recorded store is the demo's, which a captain upgrades and then refuses to serve.
    let output = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
        .args(["captain", "--store", &store.url(), "--inventory"])
        .arg(inventory)
        .output()
        .unwrap();

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("upgraded the store"), "{stderr}");
    assert_eq!(store.open().format().unwrap(), FORMAT);
}

#[test]
fn current_format_needs_no_upgrade() {
    let store = Recorded::new(FORMAT);
    for flag in ["--plan-only", "--yes"] {
        let output = store.json(&format!("store upgrade {flag}"));
        assert_matches_schema(&output, "StoreUpgradeJson");
        assert!(output["backup"].is_null());
    }
}

#[test]
fn unreleased_format_is_refused_and_not_changed() {
    let store = Recorded::new(OLDEST_FORMAT);
    let file = store.0.path().join("store.db");
    rusqlite::Connection::open(&file)
        .unwrap()
        .pragma_update(None, "user_version", OLDEST_FORMAT - 1)
        .unwrap();
    let before = fs::read(&file).unwrap();

    for line in [
        "pool list",
        "pool list --read-only",
        "store upgrade --plan-only",
        "store upgrade --yes",
    ] {
        store.assert_refuses(line, "cannot be upgraded");
        store.assert_refuses(line, "recover --from-servers");
    }

    assert!(fs::read(&file).unwrap() == before, "the store was changed");
}

#[test]
fn undecodable_record_prevents_the_upgrade() {
    let store = Recorded::new(OLDEST_FORMAT);
    let commit = Commit {
        writes: [("pool/web".to_owned(), Some("{}".to_owned()))].into(),
        ..Commit::default()
    };
    store.open().commit(&commit).unwrap();
    for flag in ["--plan-only", "--yes"] {
        store.assert_refuses(&format!("store upgrade {flag}"), "pool/web");
    }
    assert_eq!(store.open().format().unwrap(), OLDEST_FORMAT);
}

#[test]
fn upgrade_makes_a_loan_permanent_unless_it_is_ending() {
    let upgraded = |stage: &str| {
        let store = Recorded::named(&format!("loan/{stage}"));
        let notes = store.json("store upgrade --yes")["notes"].to_string();
        (Snapshot::read(&store.open()).unwrap(), notes)
    };
    let cores = |pool: &Pool| i64::from(pool.desired.cores.unwrap());
    let before = upgraded("scheduled").0.fleet.pools;
    assert!(before["web"].is_resized_by_schedule());

    for (stage, moved) in [
        ("leaving-lender", 24),
        ("joining-borrower", 24),
        ("lent", 24),
        ("leaving-borrower", 0),
        ("joining-lender", 0),
    ] {
        let (snapshot, notes) = upgraded(stage);
        assert_eq!(
            notes.contains("stays in batch"),
            moved > 0,
            "{stage}: {notes}"
        );
        assert!(snapshot.unreadable_runs.is_empty(), "{stage}");

        let open = snapshot.runs.values().filter(|run| run.is_open());
        let planned = open.flat_map(|run| run.plan().pools());
        for pool in snapshot.fleet.pools.values().chain(planned) {
            let expected = match pool.name.as_str() {
                "web" => -moved,
                "batch" => moved,
                _ => 0,
            };
            let change = cores(pool) - cores(&before[&pool.name]);
            assert_eq!(change, expected, "{stage}: {}", pool.name);
        }
    }
}

#[test]
fn upgrade_keeps_a_schedule_that_is_out_of_bounds() {
    let store = Recorded::new(21);
    let stored = store.open().get("pool/web").unwrap().unwrap();
    let mut pool: Value = serde_json::from_str(&stored.value).unwrap();
    pool["schedules"]["huge"] = serde_json::json!({
        "until": "9999-01-01T00:00:00Z", "lead": "PT30M",
        "min": {"cores": 0, "memory": 0}, "max": {"cores": 0, "memory": 0},
        "fit": {"pods": u32::MAX, "requests": [u64::MAX, 1], "gpus": 0, "survive": 0},
    });
    let commit = Commit {
        writes: [("pool/web".to_owned(), Some(pool.to_string()))].into(),
        ..Commit::default()
    };
    store.open().commit(&commit).unwrap();

    store.json("store upgrade --yes");

    let fleet = Snapshot::read(&store.open()).unwrap().fleet;
    let schedule = &fleet.pools["web"].schedules["huge"];
    assert_eq!(schedule.fit.unwrap().pods, 150_000);
    assert_eq!(schedule.until, "2200-01-01T00:00:00Z".parse().ok());
}
