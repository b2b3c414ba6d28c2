//! Runs wait while the store is full or locked, and continue automatically.

use std::{sync::atomic::Ordering, time::Duration};

use pooldeck_model::RunId;
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::FREE_TO_START,
};
use tokio::time::sleep;

use crate::{
    crash::remove_worker,
    support::site::{TestSite, create, describe_run, destroy, resize},
};

/// Too few bytes for a commit.
const ALMOST_FULL: u64 = 1_000_000;
/// Enough bytes for a commit, but too few to start a step.
const LOW_SPACE: u64 = FREE_TO_START - 1;

fn set_free_space(site: &TestSite, free: Option<u64>) {
    *site.store.free.lock().unwrap() = free;
}

fn verified_steps(run: &Run) -> usize {
    run.step_counts().0
}

async fn wait_for_verified_steps(site: &TestSite, run: RunId, steps: usize) {
    while verified_steps(&site.run(run)) < steps {
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the steps that were applied more than once.
fn repeated_steps(site: &TestSite, run: RunId) -> Vec<String> {
    let run = site.run(run);
    let mut found = Vec::new();
    for (step, _) in run.progress() {
        let line = format!("{} {} apply", run.id(), step.id.0);
        let applied = site.sim.applied(&step.target);
        if 1 < applied.iter().filter(|it| **it == line).count() {
            found.push(format!("{} of {}", step.action.script(), step.target));
        }
    }
    found
}

fn requests(site: &TestSite) -> [Request; 4] {
    let grow = resize("batch", "+4");
    [
        create("fast", 4, 4),
        grow,
        remove_worker(site, "web"),
        destroy("lab"),
    ]
}

#[tokio::test(start_paused = true)]
async fn run_waits_while_disk_is_full() {
    let amounts = [0, ALMOST_FULL, LOW_SPACE, ALMOST_FULL];
    for (number, free) in amounts.into_iter().enumerate() {
        let site = TestSite::with_pools(&["web", "batch", "lab"], 2);
        let request = requests(&site)[number].clone();
        let captain = site.captain();
        let run = site.start(request).await;
        let context = format!("{free} bytes free, request {number}");
        wait_for_verified_steps(&site, run, number * 2 + 1).await;
        set_free_space(&site, Some(free));
        // Let steps that are already running finish.
        sleep(Duration::from_mins(1)).await;
        let before = site.run(run);
        let claims = site.sim.claims();
        sleep(Duration::from_mins(1)).await;
        let after = site.run(run);
        assert_eq!(
            before.events,
            after.events,
            "{context}: {}",
            describe_run(&after)
        );
        assert_eq!(claims, site.sim.claims(), "{context}");
        assert!(after.is_open(), "{context}: {}", describe_run(&after));
        assert!(!captain.is_finished(), "{context}: the captain has ended");
        set_free_space(&site, None);
        let outcome = site.wait_for_outcome(run).await;
        let details = describe_run(&site.run(run));
        assert_eq!(outcome, Outcome::Succeeded, "{context}: {details}");
        assert_eq!(
            repeated_steps(&site, run),
            Vec::<String>::new(),
            "{context}: {details}"
        );
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn low_disk_space_blocks_new_work_with_reason() {
    let site = TestSite::with_pools(&["batch"], 2);
    let captain = site.captain();
    set_free_space(&site, Some(LOW_SPACE));
    let refused = site
        .try_start(&resize("batch", "+4"))
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("199 MB are free"), "{refused}");
    assert_eq!(site.snapshot().runs.len(), 0);
    set_free_space(&site, None);
    let run = site.start(create("fast", 4, 4)).await;
    wait_for_verified_steps(&site, run, 3).await;
    set_free_space(&site, Some(LOW_SPACE));
    let reason = site.wait_until("error reported", |snapshot| {
        snapshot.captain.as_ref()?.blocked_reason.clone()
    });
    assert_eq!(reason.await, "only 199 MB are free at `memory`");
    sleep(Duration::from_mins(1)).await;
    let is_running = |run: &Run| run.progress().any(|(_, it)| it.state == StepState::Running);
    assert!(
        !is_running(&site.run(run)),
        "running steps must finish and no new step may start"
    );
    set_free_space(&site, None);
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.wait_until("captain unblocked", |snapshot| {
        let captain = snapshot.captain.as_ref()?;
        captain.blocked_reason.is_none().then_some(())
    })
    .await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn repeatedly_full_store_loses_nothing() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let mut full = false;
    while site.run(run).is_open() {
        full = !full;
        set_free_space(&site, full.then_some(ALMOST_FULL));
        sleep(Duration::from_millis(if full { 700 } else { 4_300 })).await;
    }
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(repeated_steps(&site, run), Vec::<String>::new());
    set_free_space(&site, None);
    site.assert_consistent();
    site.wait_until("captain unblocked", |snapshot| {
        let captain = snapshot.captain.as_ref()?;
        captain.blocked_reason.is_none().then_some(())
    })
    .await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn captain_waits_for_locked_store() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    for steps in [1, 6] {
        wait_for_verified_steps(&site, run, steps).await;
        site.store.busy.store(true, Ordering::SeqCst);
        sleep(Duration::from_mins(1)).await;
        assert!(!captain.is_finished(), "the captain has ended");
        site.store.busy.store(false, Ordering::SeqCst);
    }
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(repeated_steps(&site, run), Vec::<String>::new());
    site.assert_consistent();
    captain.abort();
}
