
use std::time::Duration;

use pooldeck::{
    fleet::{Role, ServerName, ScriptVerb},
    plan::{Action, Destroy, Request},
    run::{Outcome, StepState},
    sim::ScriptFault,
    store::record::CommandKind,
};

use crate::site::TestSite;

/// Returns the control plane and first worker of `lab` once all pools are observed.
async fn lab_members(site: &TestSite) -> (ServerName, ServerName) {
    site.wait_until("pools observed", |it| (it.observed.pools.len() == 3).then_some(()))
        .await;
    let pool = site.pool("lab").unwrap();
    let first_with = |role| pool.with_role(role).next().unwrap().0.clone();
    (first_with(Role::ControlPlane), first_with(Role::Worker))
}

fn destroy_without_drain() -> Request {
    Request::Destroy(Destroy {
        pool: "lab".parse().unwrap(),
        without_drain: true,
    })
}

#[tokio::test(start_paused = true)]
async fn destroy_completes_despite_rollback_once_control_plane_stopped() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (control_plane, worker) = lab_members(&site).await;
    site.rack.power_off(&worker);
    let run = site.start(destroy_without_drain()).await;
    site.wait_for_step(run, Action::StopKubelet, &control_plane, &StepState::Verified)
        .await;

    site.submit(CommandKind::Rollback(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(site.pool("lab"), None, "a pool without a control plane");
    let cleanup = site.snapshot().records[&worker].pending_cleanup.clone();
    assert!(
        cleanup.is_some(),
        "{worker} is neither in a pool nor pending cleanup"
    );

    site.rack.power_on(&worker);
    site.wait_until("cleanup finished", |it| it.records[&worker].pending_cleanup.is_none().then_some(()))
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn destroy_without_drain_completes_despite_cancel_once_worker_stopped() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (control_plane, worker) = lab_members(&site).await;
    // Delay the control plane so that the worker leaves first.
    let slow = ScriptFault::Slow(20);
    site.rack.inject_fault(&control_plane, "stop-kubelet", ScriptVerb::Check, slow, 1);
    let run = site.start(destroy_without_drain()).await;
    site.wait_for_step(run, Action::StopKubelet, &worker, &StepState::Verified)
        .await;
    site.submit(CommandKind::Cancel(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(site.pool("lab"), None, "{worker} has left it");
    site.assert_consistent();
    captain.abort();
}
