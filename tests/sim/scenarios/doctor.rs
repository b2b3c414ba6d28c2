//! `pooldeck doctor` reports nothing on a healthy fleet and identifies each injected fault.

use std::{sync::atomic::Ordering, time::Duration};

use jiff::SignedDuration;
use pooldeck_external::ssh::UnitName;
use pooldeck_model::{Claim, MachineId, NodeStatus, PendingCleanup, RunId, ServerName};
use pooldeck_state::{
    run::Outcome,
    store::{
        Lease, Store,
        command::CommandResult,
        disk::StoreFile,
        heartbeat::StateBackupStatus,
        metadata::{AlertId, Severity},
        record::EmergencyStop,
        snapshot::Snapshot,
    },
};
use pooldeck_status::{
    Alert, AlertKind, FleetStatus,
    doctor::{LocalChecks, findings},
};

use super::maintenance::{maintain, maintenance_request};
use crate::support::site::{TestSite, create, describe_run, destroy, resize};

/// Returns the findings, except for the alerts with which the simulated fleet starts.
fn run_doctor(site: &TestSite, snapshot: Snapshot, inspection: &LocalChecks) -> Vec<Alert> {
    let now = site.sim.clock.now();
    let mut found = findings(&FleetStatus::new(snapshot, now), inspection, now);
    found.retain(|alert| {
        !matches!(alert.kind, AlertKind::Backup | AlertKind::ZoneRisk)
            && !alert.id.to_string().ends_with("/unreachable")
    });
    found
}

fn inspect_store(site: &TestSite) -> LocalChecks {
    LocalChecks {
        backups: StateBackupStatus::read(site.store.as_ref()).unwrap(),
        integrity_errors: site.store.check_integrity().unwrap(),
        ..LocalChecks::default()
    }
}

/// Waits for fresh probes and returns the findings.
async fn fresh_findings(site: &TestSite) -> Vec<Alert> {
    tokio::time::sleep(Duration::from_secs(90)).await;
    run_doctor(site, site.snapshot(), &inspect_store(site))
}

#[tokio::test(start_paused = true)]
async fn no_findings_before_during_or_after_successful_runs() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    assert_eq!(fresh_findings(&site).await, [], "before");
    let mut unseen = site.snapshot();
    unseen.observed.servers.clear();
    let found = run_doctor(&site, unseen, &inspect_store(&site));
    assert!(
        found
            .iter()
            .any(|it| it.message.contains("has been probed")),
        "{found:?}"
    );
    let requests = [
        create("fast", 16, 32),
        resize("fast", "+16"),
        resize("fast", "-16"),
        destroy("fast"),
        maintenance_request(&site).1,
    ];
    for request in requests {
        let name = format!("{request:?}");
        let run = site.start(request).await;
        let outcome = loop {
            let snapshot = site.snapshot();
            let outcome = snapshot.runs[&run].outcome.clone();
            let found = run_doctor(&site, snapshot, &inspect_store(&site));
            assert_eq!(found, [], "during {name}");
            if let Some(outcome) = outcome {
                break outcome;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        assert_eq!(
            outcome,
            Outcome::Succeeded,
            "{}",
            describe_run(&site.run(run))
        );
        assert_eq!(fresh_findings(&site).await, [], "after {name}");
    }
    let spare = clean_spare(&site.snapshot());
    assert!(matches!(
        maintain(&site, &spare, 60).await,
        CommandResult::Done(_)
    ));
    assert_eq!(fresh_findings(&site).await, [], "in maintenance");
    captain.abort();
}

/// Returns an enabled, clean server that is in no pool.
fn clean_spare(snapshot: &Snapshot) -> ServerName {
    let clean = |name: &&ServerName| {
        let observed = &snapshot.observed.servers[*name];
        let facts = observed.facts.as_ref().filter(|_| observed.error.is_none());
        let empty = facts.is_some_and(|it| {
            it.listeners.is_empty() && it.kubernetes.is_empty() && it.clock_ahead < 1.0
        });
        empty && snapshot.is_enabled(name) && snapshot.fleet.pool_of(name).is_none()
    };
    snapshot.fleet.servers.keys().find(clean).unwrap().clone()
}

fn first_member(snapshot: &Snapshot) -> ServerName {
    let pool = snapshot.fleet.pools.values().next().unwrap();
    pool.members.keys().next().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn reports_stray_unit_and_unexpected_claim() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    assert_eq!(fresh_findings(&site).await, []);
    let snapshot = site.snapshot();
    let (fleet, spare) = (snapshot.fleet.id.0.clone(), clean_spare(&snapshot));
    let unit = pooldeck_external::ssh::unit_name(&snapshot.fleet.id, 812, 3, 1, "apply");
    let inject = |server: &ServerName, unit: UnitName| {
        let at = site.sim.clock.now();
        let boot = |machine: &mut pooldeck_sim::host::SimHost| {
            let left = pooldeck_sim::host::SimUnit::new(1, true, at);
            machine.boot.units.insert(unit, left);
        };
        site.sim.machine(server, boot).unwrap();
    };
    inject(&spare, unit.clone());
    // Only the periodic probe finds this.
    site.idle_for(Duration::from_mins(4)).await;
    let unit_found = fresh_findings(&site).await;
    assert_eq!(unit_found.len(), 1, "{unit_found:?}");
    assert!(unit_found[0].message.contains(&unit.0) && unit_found[0].subject == spare.as_str());
    assert!(
        unit_found[0].message.contains("unknown run 812"),
        "{unit_found:?}"
    );
    site.sim
        .machine(&spare, |machine| machine.boot.units.clear());

    let mut servers = snapshot.fleet.servers.values();
    let disabled = servers.find(|server| !server.enabled).unwrap().name.clone();
    let claim = Claim {
        fleet,
        pool: "web".to_owned(),
        run: "3".to_owned(),
        ..Claim::default()
    };
    site.sim.machine(&disabled, |machine| {
        machine.disk.claim = Some(claim.clone());
    });
    site.idle_for(Duration::from_mins(4)).await;
    let found = fresh_findings(&site).await;
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(
        (found[0].subject.as_str(), found[0].severity()),
        (disabled.as_str(), Severity::Critical)
    );
    assert!(
        found[0].message.contains("claimed for pool web"),
        "{found:?}"
    );
    captain.abort();
}

type InjectFault = fn(&mut Snapshot, &mut LocalChecks);

/// Each fault with a fragment of the finding it must produce.
const FAULTS: [(&str, InjectFault); 21] = [
    ("no state backup", |it, inspection| {
        inspection.backups = None;
        it.captain.as_mut().unwrap().state_backup_at = None;
        it.runs
            .values_mut()
            .for_each(|run| run.last_event_at -= SignedDuration::from_mins(20));
    }),
    ("integrity check failed: row 3", |_, it| {
        it.integrity_errors.push("row 3".to_owned());
    }),
    ("`/x` is accessible to all users", |_, it| {
        it.files.push(file("/x", 1, 0o644));
    }),
    ("WAL `/x-wal` is 70 MB", |_, it| {
        it.files.push(file("/x-wal", 70_000_000, 0o600));
    }),
    ("900 MB free", |_, it| it.free_bytes = Some(900_000_000)),
    ("on hold: hosts.yaml:3:1", |_, it| {
        it.inventory_errors
            .push("hosts.yaml:3:1: a tab\nhint: no".to_owned());
    }),
    ("no captain holds the lease", |it, _| {
        lease(it).age = Duration::from_secs(11);
    }),
    ("has never sent a heartbeat", |it, _| it.captain = None),
    ("no heartbeat for 360", |it, _| shift_heartbeat(it, -3600)),
    ("s ahead of this clock", |it, _| shift_heartbeat(it, 3600)),
    ("stopped by ops1", |it, _| {
        let (by, at) = ("ops1".to_owned(), it.captain.as_ref().unwrap().at);
        it.stop = Some(EmergencyStop { by, at, all: false });
    }),
    ("not probed for 5 minutes", |it, _| {
        let name = first_member(it);
        backdate_start(it);
        it.observed.servers.get_mut(&name).unwrap().last_attempt = None;
    }),
    ("the API server of web", |it, _| {
        backdate_start(it);
        let pool = it.observed.pools.get_mut("web").unwrap();
        (pool.last_seen, pool.last_attempt) = (None, None);
    }),
    ("without a claim", |it, _| {
        edit_facts(it, first_member, |it| it.claim = None);
    }),
    ("claimed for pool other", |it, _| {
        edit_facts(it, first_member, |it| {
            it.claim.as_mut().unwrap().pool = String::from("other");
        });
    }),
    ("claimed by fleet feed", |it, _| {
        edit_facts(it, first_member, |it| {
            it.claim.as_mut().unwrap().fleet = String::from("feedfeed");
        });
    }),
    ("has epoch 99", |it, _| {
        edit_facts(it, first_member, |it| it.claim.as_mut().unwrap().epoch = 99);
    }),
    ("node `unmanaged` is in the cluster", |it, _| {
        let pool = it.observed.pools.values_mut().next().unwrap();
        let node = NodeStatus {
            ready: true,
            ..NodeStatus::default()
        };
        pool.nodes.insert("unmanaged".to_owned(), node);
    }),
    ("Node object is missing", |it, _| {
        let name = first_member(it);
        let pool = it.fleet.pool_of(&name).unwrap().name.clone();
        it.observed
            .pools
            .get_mut(&pool)
            .unwrap()
            .nodes
            .remove(name.as_str());
    }),
    ("leftover pool configuration: hosts", |it, _| {
        edit_facts(it, clean_spare, |it| it.marks.push("hosts".to_owned()));
    }),
    ("clock is 7 s behind", |it, _| {
        edit_facts(it, first_member, |it| it.clock_ahead = -7.2);
    }),
];

fn file(path: &str, bytes: u64, mode: u32) -> StoreFile {
    StoreFile {
        path: path.into(),
        bytes,
        mode,
    }
}

fn lease(snapshot: &mut Snapshot) -> &mut Lease {
    snapshot.lease.as_mut().unwrap()
}

/// Makes it look as if the captain had started and loaded the inventory half an hour ago.
fn backdate_start(snapshot: &mut Snapshot) {
    let captain = snapshot.captain.as_mut().unwrap();
    captain.started_at = Some(captain.at - SignedDuration::from_mins(30));
    snapshot.inventory.loaded_at = captain.started_at;
}

fn shift_heartbeat(snapshot: &mut Snapshot, seconds: i64) {
    let captain = snapshot.captain.as_mut().unwrap();
    captain.at += SignedDuration::from_secs(seconds);
}

fn edit_facts(
    snapshot: &mut Snapshot,
    of: fn(&Snapshot) -> ServerName,
    change: fn(&mut pooldeck_model::Facts),
) {
    let observed = snapshot.observed.servers.get_mut(&of(snapshot)).unwrap();
    change(observed.facts.as_mut().unwrap());
}

#[tokio::test(start_paused = true)]
async fn each_fault_yields_one_finding_with_a_hint() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(fresh_findings(&site).await, []);
    let (healthy, healthy_inspection) = (site.snapshot(), inspect_store(&site));
    for (text, inject) in FAULTS {
        let (mut snapshot, mut inspection) = (healthy.clone(), healthy_inspection.clone());
        inject(&mut snapshot, &mut inspection);
        snapshot
            .captain
            .iter_mut()
            .for_each(|it| it.store_files.clone_from(&inspection.files));
        let status = FleetStatus::new(snapshot.clone(), site.sim.clock.now());
        let found = run_doctor(&site, snapshot, &inspection);
        assert_eq!(found.len(), 1, "{text}: {found:?}");
        // These faults are injected only into what `doctor` itself reads.
        let is_local = matches!(
            found[0].kind,
            AlertKind::StoreCorrupt
                | AlertKind::StoreFull
                | AlertKind::Inventory
                | AlertKind::NoCaptain
                | AlertKind::CaptainClock
        );
        assert!(
            is_local || status.alerts.contains(&found[0]),
            "{text}: not an alert"
        );
        assert!(found[0].message.contains(text), "{text}: {found:?}");
        assert!(
            found[0].hint.len() > 10 && found[0].hint.matches('`').count().is_multiple_of(2),
            "{found:?}"
        );
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn reports_duplicate_hosts_pending_cleanup_and_captain_clock_skew() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    assert_eq!(fresh_findings(&site).await, []);
    let mut snapshot = site.snapshot();
    let (own, other) = (first_member(&snapshot), clean_spare(&snapshot));
    snapshot.fleet.duplicates.insert(other, own.clone());
    let found = run_doctor(&site, snapshot, &inspect_store(&site));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0]
            .message
            .contains(&format!("the same machine ID as {own}")),
        "{found:?}"
    );

    let mut snapshot = site.snapshot();
    let cleanup = PendingCleanup {
        pool: "web".parse().unwrap(),
        machine: MachineId("m".to_owned()),
        run: RunId(1),
        since: site.sim.clock.now(),
        reason: "it was gone".to_owned(),
    };
    let mut servers = snapshot.fleet.servers.values();
    let disabled = servers.find(|it| !it.enabled).unwrap().name.clone();
    snapshot.fleet.pending_cleanups.insert(disabled, cleanup);
    let found = run_doctor(&site, snapshot, &inspect_store(&site));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].message.contains("removed from web"), "{found:?}");
    assert!(found[0].hint.contains("enable the server"), "{found:?}");

    let mut snapshot = site.snapshot();
    for observed in snapshot.observed.servers.values_mut() {
        observed
            .facts
            .iter_mut()
            .for_each(|facts| facts.clock_ahead = 20.0);
    }
    let found = run_doctor(&site, snapshot, &inspect_store(&site));
    let kinds: Vec<_> = found.iter().map(|it| &it.kind).collect();
    assert_eq!(kinds, [&AlertKind::CaptainClock]);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn abandoned_and_paused_runs_suggest_resume() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let run = site.start(create("fast", 16, 32)).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    captain.abort();
    tokio::time::sleep(Duration::from_mins(1)).await;
    let found = run_doctor(&site, site.snapshot(), &inspect_store(&site));
    let mentions = |text: &str| {
        found
            .iter()
            .any(|it| it.message.contains(text) || it.hint.contains(text))
    };
    assert!(
        mentions("no captain holds the lease") && mentions("no progress for"),
        "{found:?}"
    );
    assert!(mentions(&format!("pooldeck run resume {run}")), "{found:?}");

    // After more than ten minutes, a new captain pauses the run instead of resuming it.
    site.idle_for(Duration::from_mins(15)).await;
    let captain = site.captain();
    let found = fresh_findings(&site).await;
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].message.contains("no captain was running"),
        "{found:?}"
    );
    assert!(
        found[0]
            .hint
            .contains(&format!("pooldeck run resume {run}")),
        "{found:?}"
    );
    let mut known = site.snapshot();
    let id = AlertId::new(&format!("run {run}"), "paused");
    let note = pooldeck_model::Note::new(
        "ops1",
        site.sim.clock.now(),
        site.sim.clock.now() + SignedDuration::from_hours(1),
        "known",
    )
    .unwrap();
    known.acknowledged.insert(
        id,
        pooldeck_state::store::metadata::Acknowledged {
            severity: Severity::Critical,
            note,
        },
    );
    assert_eq!(run_doctor(&site, known, &inspect_store(&site)), []);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn no_findings_while_a_captain_restarts_after_a_long_absence() {
    let site = TestSite::with_pools(&["batch"], 2);
    site.store.backups.store(true, Ordering::SeqCst);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    // The stored facts predate the end of the run.
    captain.abort();
    tokio::time::sleep(Duration::from_mins(30)).await;
    let captain = site.captain();
    for _ in 0..800 {
        let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        let mut found = run_doctor(&site, site.snapshot(), &inspect_store(&site));
        found.retain(|it| status.alerts.contains(it));
        assert_eq!(found, []);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn slow_probe_is_not_clock_skew() {
    let site = TestSite::small();
    let captain = site.captain();
    let member = first_member(&site.snapshot());
    // A server that answers slowly reports the time at which it started.
    site.sim
        .set_link_fault(&member, Some(pooldeck_sim::LinkFault::Slow(8_000)));
    site.sim.set_clock_skew(&member, -8.0);
    assert_eq!(fresh_findings(&site).await, []);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn idle_run_is_an_alert_unless_it_was_stopped() {
    let site = TestSite::with_pools(&["batch"], 2);
    let captain = site.captain();
    assert_eq!(fresh_findings(&site).await, []);
    let id = site.start(resize("batch", "+4")).await;
    let mut snapshot = site.snapshot();
    captain.abort();
    let run = snapshot.runs.get_mut(&id).unwrap();
    *run = pooldeck_state::run::Run::new(run.record.clone());
    run.last_event_at -= SignedDuration::from_mins(20);
    let now = site.sim.clock.now();
    let is_stalled = |snapshot: &Snapshot| {
        let alerts = FleetStatus::new(snapshot.clone(), now).alerts;
        alerts.iter().any(|it| it.kind == AlertKind::Stalled)
    };
    assert!(is_stalled(&snapshot));
    snapshot.stop = Some(EmergencyStop {
        by: "ops1".to_owned(),
        at: now,
        all: true,
    });
    assert!(!is_stalled(&snapshot));
}
