//! Captain housekeeping: store reads, pruning, restarts and clock changes.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use jiff::SignedDuration;
use pooldeck_captain::{Retention, captain};
use pooldeck_model::{
    ConnectErrorKind, MachineId, PoolName, RunId, ScriptVerb, ServerState, server_state,
};
use pooldeck_planner::plan::{Action, IfBlocked};
use pooldeck_sim::{ScriptFault, host::SimDisk};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{
        Store,
        command::{CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
};
use pooldeck_status::{
    FleetStatus,
    timeline::{EntryType, TimelineEntry},
};
use tokio::time::{sleep, timeout};

use super::{blocked_drain::start_blocked_drain, cleanup::force_remove_worker};
use crate::{
    crash::remove_worker,
    support::{
        backups::BackupDir,
        control_planes::{VIP, set_vip},
        site::{TestSite, create, destroy, reboot, resize},
    },
};

#[tokio::test(start_paused = true)]
async fn idle_captain_does_not_reread_store() {
    let site = TestSite::small();
    let captain = site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    let before = site.store.lists.load(Ordering::SeqCst);
    site.idle_for(Duration::from_mins(10)).await;
    assert_eq!(site.store.lists.load(Ordering::SeqCst), before);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn incremental_snapshot_matches_full_read() {
    let site = TestSite::small();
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
    let site = TestSite::with_pools(&["lab"], 2);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    site.wait_for_outcome(run).await;
    assert!(!site.snapshot().commands.is_empty());
    site.idle_for(Duration::from_hours(1)).await;
    assert!(site.snapshot().commands.is_empty());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn new_pool_reports_no_error_before_its_api_exists() {
    let site = TestSite::small().at_production_rates();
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
    assert!(
        observed_at.is_some(),
        "the pool must be observed by the end of its run"
    );
    captain.abort();
}

fn history(site: &TestSite, snapshot: &Snapshot) -> Vec<TimelineEntry> {
    let mut timeline = FleetStatus::new(snapshot.clone(), site.sim.clock.now()).timeline;
    timeline.retain(|it| it.kind == EntryType::Run);
    timeline
}

fn stored_run_bytes(site: &TestSite) -> usize {
    let all = site.store.list(key::RUNS).unwrap();
    all.iter().map(|(key, it)| key.len() + it.value.len()).sum()
}

fn pruned(snapshot: &Snapshot) -> BTreeSet<RunId> {
    let runs = snapshot.runs.values().filter(|run| run.is_pruned());
    runs.map(pooldeck_state::run::Run::id).collect()
}

/// Runs a captain with these retention limits and returns the resulting snapshot.
async fn prune_with(site: &mut TestSite, details: usize, runs: usize) -> Snapshot {
    site.retention = Retention {
        details,
        runs,
        ..Retention::default()
    };
    let captain = site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    captain.abort();
    site.snapshot()
}

#[tokio::test(start_paused = true)]
async fn unreferenced_runs_are_pruned_to_summaries() {
    let mut site = TestSite::with_pools(&["batch"], 3);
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
    assert_eq!(
        reader.runs, after.runs,
        "an incremental reader must see the pruning"
    );
    let after = prune_with(&mut site, 0, 1).await;
    assert!(
        after.runs.keys().eq([&runs[1]]),
        "summaries beyond the limit must be deleted"
    );
    reader.refresh(site.store.as_ref()).unwrap();
    assert_eq!(reader.runs, after.runs);
    assert_eq!(*site.store.violations.lock().unwrap(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn one_pool_cannot_displace_the_history_of_another() {
    let (mut site, dir) = (TestSite::with_pools(&["web", "batch"], 0), BackupDir::new());
    let captain = site.captain();
    let mut runs = Vec::new();
    for pool in ["batch", "web", "web", "web", "web"] {
        let run = site.start(dir.request(pool)).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
        runs.push(run);
    }
    captain.abort();
    let stored: usize = site.snapshot().run_bytes.values().sum();
    let after = prune_with(&mut site, stored - 1, 5).await;
    assert_eq!(pruned(&after), BTreeSet::from([runs[1]]));
    let after = prune_with(&mut site, stored, 3).await;
    assert!(after.runs.keys().eq([&runs[0], &runs[3], &runs[4]]));
    assert_eq!(pruned(&after), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn run_with_a_full_journal_stops_retrying() {
    let mut site = TestSite::with_pools(&["web"], 0);
    site.retention.journal = 0;
    let captain = site.captain();
    let request = reboot("web", 1, false);
    let plan = site.plan(&request).await.unwrap();
    // A drain retries without limit until its deadline, and an operator can extend that.
    for server in site.pool("web").unwrap().members.keys() {
        let fault = ScriptFault::Fails(75);
        site.sim
            .inject_fault(server, "drain", ScriptVerb::Apply, fault, u32::MAX);
    }
    let gates = plan
        .steps
        .iter()
        .filter(|step| step.effect() == pooldeck_planner::steps::NodeEffect::Holds);
    let limit =
        plan.steps.len() * 8 * 1024 + gates.map(|it| it.timeout_s as usize * 4).sum::<usize>();
    let run = site.start(request).await;
    let reason = loop {
        let failure = site.wait_until("failure", |it| {
            let run = &it.runs[&run];
            let reason = run.failure.as_ref().or(run.waiting.values().next());
            reason.filter(|_| run.needs_operator()).cloned()
        });
        let failure = failure.await;
        if site.snapshot().run_bytes[&run] > limit {
            break failure;
        }
        site.submit(CommandKind::Resume(run)).await;
    };
    assert!(reason.message.contains("journal exceeds"), "{reason}");
    assert!(site.snapshot().run_bytes[&run] < limit + 4096);
    captain.abort();
}

/// Returns whether the next captain pauses a run that was blocked for `blocked_for` before a
/// clean shutdown lasting `downtime`.
async fn is_paused_after_restart(blocked_for: Duration, downtime: Duration) -> bool {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, _) = start_blocked_drain(&site, IfBlocked::Wait).await;
    site.idle_for(blocked_for).await;
    captain.abort();
    drop(captain.await);
    let epoch = site.store.lease().unwrap().unwrap().epoch;
    site.store.resign(epoch).unwrap();
    sleep(downtime).await;
    let next = site.captain();
    sleep(Duration::from_secs(30)).await;
    let run = site.run(run);
    assert!(run.is_open());
    next.abort();
    run.paused.is_some()
}

#[tokio::test(start_paused = true)]
async fn restart_pauses_runs_only_after_long_downtime() {
    // The drain awaits an operator after 15 minutes, so the run has been idle for 11.
    assert!(!is_paused_after_restart(Duration::from_mins(26), Duration::from_secs(5)).await);
    assert!(is_paused_after_restart(Duration::from_mins(1), Duration::from_mins(11)).await);
}

#[tokio::test(start_paused = true)]
async fn restart_keeps_the_limit_on_parallel_steps() {
    let action = Action::ConfigureEndpoint;
    let limit = action.spec().max_parallel.unwrap();
    let site = TestSite::uniform(&[("web", limit + 4)], 0);
    for worker in site.workers("web") {
        let slow = ScriptFault::Slow(200);
        site.sim
            .inject_fault(&worker, "configure-endpoint", ScriptVerb::Apply, slow, 1);
    }

    let captain = site.captain();
    let run = site.start(set_vip("web", VIP)).await;
    let running = |snapshot: &Snapshot| {
        let steps = snapshot.runs[&run].progress();
        steps
            .filter(|(step, progress)| {
                step.action == action && progress.state == StepState::Running
            })
            .count()
    };
    site.wait_until("the limit is reached", |snapshot| {
        (running(snapshot) == limit).then_some(())
    })
    .await;

    captain.abort();
    drop(captain.await);
    let epoch = site.store.lease().unwrap().unwrap().epoch;
    site.store.resign(epoch).unwrap();
    let next = site.captain();

    let outcome = site.wait_until("the run ends", |snapshot| {
        assert!(
            running(snapshot) <= limit,
            "{} steps run",
            running(snapshot)
        );
        snapshot.runs[&run].outcome.clone()
    });
    assert_eq!(outcome.await, Outcome::Succeeded);
    next.abort();
}

#[tokio::test(start_paused = true)]
async fn probes_continue_after_clock_is_set_back() {
    let site = TestSite::small();
    let ahead = Arc::new(AtomicI64::new(50));
    let mut options = site.options();
    let (real_clock, offset) = (Arc::clone(&options.clock), Arc::clone(&ahead));
    options.clock =
        Arc::new(move || real_clock() + SignedDuration::from_secs(offset.load(Ordering::SeqCst)));
    let sim = Arc::new(site.sim.clone());
    let captain = tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    // The release is recorded with a timestamp 50 seconds in the future.
    let run = site.start(remove_worker(&site, "web")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let removed = site.run(run).plan().summary.outgoing[0].server.clone();
    ahead.store(0, Ordering::SeqCst);
    let spare = site.wait_until("it is spare", |snapshot| {
        let observed = snapshot.observed.servers.get(&removed);
        let now = site.sim.clock.now();
        let state = server_state(&snapshot.fleet, observed, &removed, now);
        (state == ServerState::Spare).then_some(())
    });
    timeout(Duration::from_secs(20), spare).await.unwrap();
    site.sim.power_off(&removed);
    let observed = site.wait_until("seen to be off", |snapshot| {
        let observed = snapshot.observed.servers.get(&removed)?;
        observed.error.as_ref().map(drop)
    });
    timeout(Duration::from_secs(20), observed).await.unwrap();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn forget_with_pending_cleanup_requires_replaced_machine() {
    let site = TestSite::small();
    let captain = site.captain();
    let dead = force_remove_worker(&site, "web").await;
    let forget = || site.submit(CommandKind::Forget(dead.clone()));
    let refused = forget().await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.to_string().contains("needs cleanup"))
    );
    // A different machine takes over the name and address.
    site.sim.machine(&dead, |it| {
        it.disk = SimDisk {
            free: it.disk.free,
            ..SimDisk::default()
        };
        it.hardware.machine = MachineId("feedfacefeedfacefeedfacefeedface".to_owned());
    });
    site.sim.power_on(&dead);
    let mismatch = site.wait_until("another machine", |snapshot| {
        let observed = snapshot.observed.servers.get(&dead)?;
        let kind = observed.error.as_ref()?.kind;
        (kind == ConnectErrorKind::MachineIdMismatch).then_some(())
    });
    mismatch.await;
    assert!(matches!(forget().await, CommandResult::Done(_)));
    captain.abort();
}
