
use std::{collections::BTreeSet, time::Duration};

use pooldeck::{
    captain::Retention,
    deck::{FleetStatus, world::HistoryEntry},
    fleet::RunId,
    run::Outcome,
    store::{Store, record::key, snapshot::Snapshot},
};

use crate::site::{TestSite, create, destroy, resize};

fn history(site: &TestSite, snapshot: &Snapshot) -> Vec<HistoryEntry> {
    FleetStatus::new(snapshot.clone(), site.rack.clock.now()).history
}

fn stored_run_bytes(site: &TestSite) -> usize {
    let all = site.store.list(key::RUNS).unwrap();
    all.iter().map(|(key, it)| key.len() + it.value.len()).sum()
}

fn pruned(snapshot: &Snapshot) -> BTreeSet<RunId> {
    let runs = snapshot.runs.values().filter(|run| run.is_pruned());
    runs.map(pooldeck::run::Run::id).collect()
}

/// Runs a controller with these retention limits and returns the resulting snapshot.
async fn prune_with(site: &mut TestSite, details: usize, runs: usize) -> Snapshot {
    site.retention = Retention { details, runs };
    let captain = site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    captain.abort();
    site.snapshot()
}

#[tokio::test(start_paused = true)]
async fn unreferenced_runs_are_pruned_to_summaries() {
    let mut site = TestSite::new(18, 3);
    let captain = site.captain();
    let mut runs = Vec::new();
    for request in [create("fast", 4, 4), resize("batch", "+4"), destroy("fast")] {
        let run = site.start(request).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
        runs.push(run);
    }
    tokio::time::sleep(Duration::from_mins(1)).await;
    captain.abort();
    let (before, mut reader) = (stored_run_bytes(&site), site.snapshot());
    assert_eq!(pruned(&reader), BTreeSet::new());
    let details = reader.runs.values();
    let details: usize = details.map(|it| it.plan().steps.len() + it.events).sum();
    assert!(before < 300 * details, "{before} bytes for {details}");
    let after = prune_with(&mut site, 0, 3).await;
    // The second run is kept because the claims of current members refer to it.
    assert_eq!(pruned(&after), BTreeSet::from([runs[0], runs[2]]));
    assert_eq!(history(&site, &after), history(&site, &reader));
    assert!(stored_run_bytes(&site) * 2 < before);
    reader.refresh(site.store.as_ref()).unwrap();
    assert_eq!(reader.runs, after.runs, "an incremental reader must see the pruning");
    let after = prune_with(&mut site, 0, 1).await;
    assert!(after.runs.keys().eq([&runs[1]]), "summaries beyond the limit must be deleted");
    reader.refresh(site.store.as_ref()).unwrap();
    assert_eq!(reader.runs, after.runs);
    assert_eq!(*site.store.violations.lock().unwrap(), Vec::<String>::new());
}
