//! Controller housekeeping: store reads, pruning, restarts and clock changes.

use std::{sync::atomic::Ordering, time::Duration};

use pooldeck::{fleet::PoolName, run::Outcome};

use crate::site::{TestSite, create, destroy};

#[tokio::test(start_paused = true)]
async fn idle_controller_does_not_reread_store() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    let before = site.store.lists.load(Ordering::SeqCst);
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_eq!(site.store.lists.load(Ordering::SeqCst), before);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn incremental_snapshot_matches_full_read() {
    let site = TestSite::new(18, 3);
    let mut incremental = site.snapshot();
    let from = site.store.log.lock().unwrap().len();
    let captain = site.captain();
    for request in [create("fast", 4, 4), destroy("fast")] {
        let run = site.start(request).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    }
    captain.abort();
    for writes in &site.store.log.lock().unwrap()[from..] {
        incremental.apply_commit(writes).unwrap();
    }
    let fresh = site.snapshot();
    assert_eq!(incremental.fleet, fresh.fleet);
    assert_eq!(incremental.runs, fresh.runs);
    assert_eq!(incremental.commands, fresh.commands);
    assert_eq!(incremental.records, fresh.records);
    assert_eq!(incremental.revision, fresh.revision);
    assert_eq!(incremental.revisions, fresh.revisions);
}

#[tokio::test(start_paused = true)]
async fn completed_commands_are_pruned() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    site.wait_for_outcome(run).await;
    assert!(!site.snapshot().commands.is_empty());
    tokio::time::sleep(Duration::from_hours(1)).await;
    assert!(site.snapshot().commands.is_empty());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn new_pool_reports_no_error_before_its_api_exists() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let fast: PoolName = "fast".parse().unwrap();
    let mut errors = Vec::new();
    site.wait_until("ended", |snapshot| {
        let observed = snapshot.observed.pools.get(&fast);
        errors.extend(observed.and_then(|observed| observed.error.clone()));
        snapshot.runs[&run].outcome.clone()
    })
    .await;
    assert_eq!(errors, Vec::<String>::new());
    let observed_at = site.snapshot().observed.pools[&fast].last_seen;
    assert!(observed_at.is_some(), "the pool must be observed by the end of its run");
    captain.abort();
}
