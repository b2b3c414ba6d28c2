//! The smoke test, the startup taint and pools without a CNI.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{Cni, Role};
use pooldeck_planner::{ops::Request, plan::Action};
use pooldeck_sim::cluster::SimCni;
use pooldeck_state::run::{Outcome, StepState};
use pooldeck_status::{FleetStatus, PoolState, ServerCondition};

use crate::support::site::{TestSite, create, joining_server, resize, step_state};

/// Returns the status once the grace periods of alerts have passed.
async fn settled_status(site: &TestSite) -> FleetStatus {
    site.idle_for(Duration::from_mins(2)).await;
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

#[tokio::test(start_paused = true)]
async fn worker_that_fails_the_smoke_test_is_never_added() {
    let site = TestSite::small();
    let captain = site.captain();
    let before = site.pool("web").unwrap().members;
    let id = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(id), Role::Worker);
    site.sim
        .machine(&server, |it| it.faults.drops_pod_traffic = true);
    site.wait_for_step(id, Action::SmokeTest, &server, &StepState::Running)
        .await;
    let node = site
        .sim
        .cluster("web", |it| it.nodes[server.as_str()].clone())
        .unwrap();
    assert!(node.ready && node.startup_taint);

    site.wait_for_outcome(id).await;
    let run = site.run(id);
    assert_eq!(run.outcome_label(), Some("failed"));
    assert!(
        run.skipped[&server]
            .to_string()
            .contains("cannot reach a pod on another node")
    );
    assert!(run.last_event_at.duration_since(run.record.accepted) < SignedDuration::from_mins(2));
    assert_eq!(site.pool("web").unwrap().members, before);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_that_fails_the_smoke_test_rolls_back_the_pool() {
    let site = TestSite::small();
    let captain = site.captain();
    let id = site.start(create("fast", 4, 4)).await;
    let server = joining_server(&site.run(id), Role::ControlPlane);
    site.sim
        .machine(&server, |it| it.faults.drops_pod_traffic = true);
    assert!(matches!(
        site.wait_for_outcome(id).await,
        Outcome::Failed(_)
    ));
    assert_eq!(site.pool("fast"), None);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn unrelated_not_ready_node_does_not_fail_a_resize() {
    let site = TestSite::small();
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.machine(worker, |it| it.boot.kubelet = false);
    site.wait_until("NotReady", |it| {
        it.observed
            .is_kubelet_down(&pool.name, worker)
            .then_some(())
    })
    .await;
    let id = site.start(resize("web", "+4")).await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn recreated_node_is_reported_as_untested() {
    let site = TestSite::small();
    let captain = site.captain();
    let id = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(id), Role::Worker);
    site.wait_for_outcome(id).await;
    let now = site.sim.clock.now();
    site.sim
        .cluster("web", |it| it.remove(server.as_str(), now));
    let status = settled_status(&site).await;
    assert_eq!(
        status.server(&server).unwrap().condition,
        ServerCondition::Fault(pooldeck_model::health::FaultKind::Untested)
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn pool_without_cni_waits_without_alerts_and_is_tested_once_it_has_one() {
    let site = TestSite::with_pools(&["lab"], 4);
    let captain = site.captain();
    let alerts = settled_status(&site).await.alerts.len();
    let Request::Create(mut request) = create("fast", 4, 4) else {
        unreachable!()
    };
    request.cni = Cni::None;
    let name = request.pool.clone();
    for request in [request.into(), resize("fast", "+4")] {
        let id = site.start(request).await;
        site.wait_for_outcome(id).await;
        assert_eq!(site.run(id).outcome_label(), Some("waiting for a CNI"));
        let status = settled_status(&site).await;
        assert_eq!(status.pool(&name).unwrap().state, PoolState::AwaitingCni);
        assert_eq!(status.alerts.len(), alerts, "{:?}", status.alerts);
    }

    site.sim.cluster("fast", |it| it.cni = Some(SimCni::Other));
    assert_eq!(
        settled_status(&site).await.pool(&name).unwrap().state,
        PoolState::Ok
    );
    let id = site.start(resize("fast", "+4")).await;
    site.wait_for_outcome(id).await;
    let run = site.run(id);
    assert_eq!(run.outcome_label(), Some("succeeded"));
    assert_eq!(
        step_state(&run, Action::SmokeTest, &joining_server(&run, Role::Worker)),
        StepState::Verified
    );
    assert_eq!(
        site.sim.cluster("fast", |it| it.cni.clone()),
        Some(Some(SimCni::Other))
    );
    captain.abort();
}
