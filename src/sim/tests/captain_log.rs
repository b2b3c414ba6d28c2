//! What a captain logs. This is a program of its own, because a `tracing` subscriber is global.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{fs, sync::Arc, time::Duration};

use pooldeck_captain::{CaptainOptions, InventoryProvider, captain};
use pooldeck_model::{ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Resize, plan},
    plan::Site,
};
use pooldeck_sim::{
    ApiFault, Clock, ScriptFault,
    fleet::{self, Anomalies, SimFleet},
    populate::{PoolTemplate, populate_with},
    prng::CANARY,
};
use pooldeck_state::store::{
    Commit, Store,
    audit::AuditEntry,
    command::{Command, CommandKind},
    json,
    memory::MemoryStore,
    record::key,
    snapshot::Snapshot,
};
use tokio::time::sleep;

/// Starts a captain for the pool `web`, which has one worker, and one spare.
fn start_captain(store: &Arc<MemoryStore>) -> SimFleet {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let mut fleet = fleet::generate(3, 1, clock).unwrap();
    let web = PoolTemplate {
        name: "web",
        env: None,
        protected: false,
        workers: 1,
        addons: &[],
    };
    populate_with(&mut fleet, &**store, &[web], &Anomalies::default()).unwrap();

    let sim = Arc::new(fleet.sim.clone());
    let inventory = InventoryProvider::Fixed(fleet.inventory.clone());
    let options = CaptainOptions {
        networks: Vec::new(),
        handle_signals: false,
        forwarded_agent: false,
        clock: Arc::new(move || clock.now()),
        gateway: Arc::new(|| None),
        bmcs: sim.clone(),
        ..CaptainOptions::for_this_host(inventory, false)
    };
    tokio::spawn(captain(store.clone(), sim.clone(), sim, options));
    fleet
}

fn add_to_pool(store: &MemoryStore, clock: Clock, spare: &ServerName) {
    let snapshot = Snapshot::read(store).unwrap();
    let mut resize = Resize::unchanged("web".parse().unwrap());
    resize.add.extend([spare.clone()]);
    let plan = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &resize.into(),
        clock.now(),
        &Site::default(),
    );

    let kind = CommandKind::Confirm(Box::new(plan.unwrap()));
    let command = Command::new("ada".into(), clock.now(), kind);
    let mut commit = Commit::default();
    commit.put(
        &snapshot,
        key::command("resize"),
        Some(json(&command).unwrap()),
    );
    store.commit(&commit).unwrap();
}

#[tokio::test(start_paused = true)]
async fn log_explains_a_failed_join_and_reports_an_outage_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt()
        .with_writer(file.reopen().unwrap())
        .init();
    let log = || fs::read_to_string(&file).unwrap();
    let assert_logged = |parts: &[&str]| {
        let log = log();
        let is_logged = log
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(is_logged, "no line has {parts:?}:\n{log}");
    };

    let store = Arc::new(MemoryStore::new().unwrap());
    let fleet = start_captain(&store);
    let spare = &fleet.large[1];
    sleep(Duration::from_secs(30)).await;
    assert!(!log().contains("no recent data"), "{}", log());

    fleet
        .sim
        .inject_fault(spare, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 99);
    add_to_pool(&store, fleet.sim.clock, spare);
    sleep(Duration::from_mins(4)).await;

    let run = "run{id=1 pool=web}";
    assert_logged(&["INFO", run, "started by ada"]);
    assert_logged(&["WARN", run, spare.as_str(), "join: failed"]);
    assert_logged(&["INFO", run, spare.as_str(), "rolled back"]);
    assert!(!log().contains(CANARY));

    // A client commits some commands itself.
    let mut commit = Commit::default();
    AuditEntry::new(
        &"bob".into(),
        fleet.sim.clock.now(),
        "protect web".to_owned(),
        None,
    )
    .add_to(&mut commit, "protect")
    .unwrap();
    store.commit(&commit).unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(log().matches("bob: protect web").count(), 1);

    fleet.sim.machine(spare, |host| host.power = false);
    sleep(Duration::from_mins(4)).await;
    assert_logged(&["WARN", &format!("server{{name={spare}}}")]);

    let before = log();
    sleep(Duration::from_mins(2)).await;
    assert_eq!(log(), before);

    fleet.sim.set_api_fault("web", Some(ApiFault::StaleWatch));
    sleep(Duration::from_mins(1)).await;
    assert_logged(&["pool{name=web}", "no recent data"]);
}
