
use std::{collections::BTreeMap, time::Duration};

use pooldeck::{
    fleet::{Role, RunId, Server, ServerName, ConnectErrorKind, ScriptVerb},
    plan::Action,
    run::{Outcome, StepState},
    sim::{ScriptFault, cluster::SimPod},
    store::{
        Commit, Store,
        record::{CommandResult, CommandKind, key},
    },
};
use tokio::time::timeout;

use crate::{
    gate::start_slow_drain_check,
    site::{TestSite, create, joining_server, resize, describe_run},
};

/// Starts adding a worker to `batch` and returns while the join's first check is in progress.
async fn start_slow_join_check(site: &TestSite) -> (RunId, ServerName) {
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.rack
        .inject_fault(&server, "join", ScriptVerb::Check, ScriptFault::Slow(30), 1);
    site.wait_for_step(run, Action::Network, &server, &StepState::Verified)
        .await;
    (run, server)
}

pub fn edit_inventory(site: &TestSite, edit: impl FnOnce(&mut BTreeMap<ServerName, Server>)) {
    let mut listed = site.snapshot().inventory;
    edit(&mut listed.servers);
    let listed = serde_json::to_string(&listed).unwrap();
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(listed));
    site.store.commit(&commit).unwrap();
}

fn set_claim_epoch(site: &TestSite, server: &ServerName, epoch: u64) {
    site.rack.with(|world| {
        let machine = world.machines.get_mut(server).unwrap();
        machine.disk.claim.as_mut().unwrap().epoch = epoch;
    });
}

#[tokio::test(start_paused = true)]
async fn disabled_joining_server_waits_until_enabled() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = false);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(
        reason.starts_with("it was withdrawn in the inventory"),
        "{reason}"
    );
    let done = site.rack.applied(&server);
    tokio::time::sleep(Duration::from_hours(1)).await;
    assert_eq!(site.rack.applied(&server), done);
    let refused = site.submit(CommandKind::Resume(run)).await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.contains("is not offered any more")),
        "{refused:?}"
    );
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = true);
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

/// Restarts the controller mid-run and fails its fence on the joining server `times` times.
async fn run_with_failing_fence(site: &TestSite, times: u32) -> (Outcome, String) {
    let captain = site.captain();
    let (run, server) = start_slow_join_check(site).await;
    captain.abort();
    site.rack
        .inject_fault(&server, "fence", ScriptVerb::Apply, ScriptFault::Fails(1), times);
    let captain = site.captain();
    let ended = timeout(Duration::from_hours(1), site.wait_for_outcome(run)).await;
    captain.abort();
    (ended.unwrap(), describe_run(&site.run(run)))
}

#[tokio::test(start_paused = true)]
async fn failing_fence_is_retried_until_timeout() {
    let site = TestSite::new(18, 3);
    let (outcome, details) = run_with_failing_fence(&site, 20).await;
    assert_eq!(outcome, Outcome::Succeeded, "{details}");
    site.assert_consistent();
    let site = TestSite::new(18, 3);
    let (outcome, details) = run_with_failing_fence(&site, u32::MAX).await;
    assert_ne!(outcome, Outcome::Succeeded, "{details}");
    assert!(details.contains("could not hear of this captain"), "{details}");
}

#[tokio::test(start_paused = true)]
async fn edited_claim_blocks_only_its_server() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    let epoch = site.rack.claim(&server).unwrap().epoch;
    set_claim_epoch(&site, &server, 999_999);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.contains("its claim was edited"), "{reason}");
    let other = site.start(create("fast", 4, 4)).await;
    assert_eq!(site.wait_for_outcome(other).await, Outcome::Succeeded);
    assert!(!captain.is_finished());
    set_claim_epoch(&site, &server, epoch);
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn node_with_different_machine_id_is_not_drained() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    let pods = |site: &TestSite| {
        let on = |pod: &&SimPod| pod.node.as_deref() == Some(leaving.as_str());
        site.rack
            .cluster("web", |cluster| cluster.pods.iter().filter(on).count())
            .unwrap()
    };
    let before = pods(&site);
    assert!(before > 0);
    site.rack.cluster("web", |cluster| {
        cluster.nodes.get_mut(leaving.as_str()).unwrap().machine = "f".repeat(32);
    });
    site.wait_for_outcome(run).await;
    let failed = site.run(run).reverted;
    let reason = failed.get(&leaving).unwrap();
    assert!(reason.contains("is another machine"), "{reason}");
    assert_eq!(pods(&site), before);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn joining_server_removed_from_inventory_waits() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    let mut line = None;
    edit_inventory(&site, |all| line = all.remove(&server));
    site.wait_until_awaiting_operator(run, &server).await;
    let done = site.rack.applied(&server);
    let refused = site.submit(CommandKind::Resume(run)).await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.contains("is not offered any more")),
        "{refused:?}"
    );
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_eq!(site.rack.applied(&server), done);
    edit_inventory(&site, |all| drop(all.insert(server.clone(), line.unwrap())));
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_leaves_inaccessible_server_pending_cleanup() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    site.rack
        .set_connect_error(&server, Some(ConnectErrorKind::Authentication));
    site.wait_until("server waiting", |snapshot| {
        let parked = &snapshot.runs[&run].waiting;
        parked.contains_key(&server).then_some(())
    })
    .await;
    site.submit(CommandKind::Cancel(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::Stuck(_) | Outcome::Cancelled),
        "{outcome:?}"
    );
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&server));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn power_loss_after_join_does_not_fail_the_join()
 {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    // Three checks: not joined yet; a slow one during which power is lost; kubelet not yet running
    // after boot.
    for fault in [ScriptFault::Fails(1), ScriptFault::Slow(60), ScriptFault::Fails(1)] {
        site.rack.inject_fault(&server, "join", ScriptVerb::Check, fault, 1);
    }
    let steps = site.run(run).plan().steps.clone();
    let join = steps.iter().find(|step| step.action == Action::Join);
    let line = format!("{} {} apply", run.0, join.unwrap().id.0);
    site.wait_until("joined", |_| {
        site.rack.applied(&server).contains(&line).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    site.rack.power_off(&server);
    tokio::time::sleep(Duration::from_secs(5)).await;
    site.rack.power_on(&server);
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}
