//! Fuzzes store records, run replay and the status derived from them.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use pooldeck_model::{BootId, FleetId};
use pooldeck_state::{
    run::{Event, Run, estimate::StepTimings},
    store::{
        Commit, Store, StoreError,
        host::{BootTime, Clock},
        memory::MemoryStore,
        snapshot::Snapshot,
    },
};
use pooldeck_status::FleetStatus;

use super::{now, text};

/// Checks that a store is either rejected as undecodable or can be replayed and displayed.
pub fn events(data: &[u8]) {
    match load_store(data) {
        // The in-memory store does no I/O, so a backend error is a decoding error.
        Err(error) => assert!(matches!(error, StoreError::Backend(_)), "{error}"),
        Ok(snapshot) => check_status(snapshot),
    }
}

/// Writes `record KEY JSON` and `cache KEY JSON` lines to a store and reads it back.
pub fn load_store(data: &[u8]) -> Result<Snapshot, StoreError> {
    let text = text(data);
    let store = MemoryStore::with(FleetId("91c2aa00bb11cc22".to_owned()), frozen_clock());
    let mut commit = Commit::default();
    let mut cache = BTreeMap::new();
    for line in text.lines() {
        let mut fields = line.splitn(3, ' ');
        let (Some(kind), Some(key), Some(value)) = (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        if let Ok(event) = serde_json::from_str::<Event>(value) {
            let printed = serde_json::to_string(&event).unwrap_or_default();
            assert_eq!(
                serde_json::from_str(&printed).ok(),
                Some(event),
                "event must round-trip"
            );
        }
        match kind {
            "record" => drop(commit.writes.insert(key.to_owned(), Some(value.to_owned()))),
            _ => drop(cache.insert(key.to_owned(), Some(value.to_owned()))),
        }
    }
    assert!(store.commit(&commit).is_ok() && store.write_cache(&cache).is_ok());
    Snapshot::read(&store)
}

fn check_status(snapshot: Snapshot) {
    for run in snapshot.runs.values() {
        check_run(run);
    }
    drop(StepTimings::from_runs(&snapshot.runs, None));
    let status = FleetStatus::new(snapshot, now());
    let counts = status.alert_counts();
    assert_eq!(
        counts.unacknowledged + counts.acknowledged,
        status.alerts.len()
    );
}

/// Runs the queries that a captain makes on a replayed run.
fn check_run(run: &Run) {
    let ready = run.ready(now());
    assert!(
        run.is_open() || ready.is_empty(),
        "a finished run must have no ready steps"
    );
    for job in ready {
        assert!(
            run.plan().step(job.step).is_some(),
            "ready step is not in the plan"
        );
    }
    drop(run.final_outcome());
    drop(run.final_departures());
    assert!(run.blocked_drains().count() <= run.plan().steps.len());
    let (verified, total) = run.step_counts();
    assert!(verified <= total);
}

fn frozen_clock() -> Clock {
    static CLOCK: OnceLock<Clock> = OnceLock::new();
    let frozen = || -> Clock {
        Arc::new(|| BootTime {
            boot: BootId("boot".to_owned()),
            uptime: Duration::from_secs(1),
        })
    };
    CLOCK.get_or_init(frozen).clone()
}
