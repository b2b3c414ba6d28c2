//! Creating, resizing and destroying pools, including cancellation and rollback.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use pooldeck_captain::captain;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::k8s::{ClusterApi, SessionError, WatchError, replacements::CheckRequests};
use pooldeck_model::{
    Claim, ClusterStatus, Pool, PoolName, Role, RunId, Script, ScriptVerb, Server, ServerName,
};
use pooldeck_planner::{
    ops::{Destroy, Request},
    plan::Action,
};
use pooldeck_sim::{ScriptFault, Simulator};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{Store, command::CommandKind},
};
use secrecy::SecretString;

use crate::{
    crash::remove_worker,
    support::site::{TestSite, create, describe_run, destroy, joining_server, resize},
};

#[tokio::test(start_paused = true)]
async fn create_grow_shrink_destroy_leaves_servers_spare() {
    let site = TestSite::with_pools(&["lab"], 4);
    let captain = site.captain();
    for request in [
        create("fast", 16, 32),
        resize("fast", "+16"),
        resize("fast", "-16"),
        destroy("fast"),
    ] {
        let run = site.start(request).await;
        let outcome = site.wait_for_outcome(run).await;
        assert_eq!(
            outcome,
            Outcome::Succeeded,
            "{}",
            describe_run(&site.run(run))
        );
        site.assert_consistent();
    }
    assert_eq!(site.pool("fast"), None);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn server_claimed_by_another_fleet_is_skipped() {
    let site = TestSite::with_pools(&["lab"], 4);
    let captain = site.captain();
    let run = site.start(create("fast", 40, 64)).await;
    let plan = site.run(run).plan().clone();
    let mut workers = plan
        .summary
        .incoming
        .iter()
        .filter(|new| new.role == Role::Worker);
    let taken = workers.next_back().unwrap().server.clone();
    let foreign_claim = Claim {
        fleet: "feedfeed".to_owned(),
        holder: "ops2 on jump2".to_owned(),
        at: "2026-11-21T12:40:00Z".to_owned(),
        ..Claim::default()
    };
    site.sim.machine(&taken, |machine| {
        machine.disk.claim = Some(foreign_claim.clone());
    });
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![taken.clone()]));
    assert!(
        site.run(run).skipped[&taken]
            .to_string()
            .contains("claimed by fleet feed")
    );
    assert_eq!(site.sim.claim(&taken), Some(foreign_claim));
    assert!(!site.snapshot().fleet.pending_cleanups.contains_key(&taken));
    assert!(!captain.is_finished());
    captain.abort();
}

async fn reboot_during_rollback(site: &TestSite, run: RunId, server: &ServerName) {
    while site
        .store
        .with(|snapshot| snapshot.runs[&run].rollback.is_none())
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    site.sim.reboot(server);
}

#[tokio::test(start_paused = true)]
async fn undo_has_its_own_timeout() {
    let site = TestSite::with_pools(&["lab"], 2);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let moves = site.run(run).plan().summary.incoming.clone();
    let control = moves.iter().find(|it| it.role == Role::ControlPlane);
    let server = control.unwrap().server.clone();
    site.sim
        .inject_fault(&server, "init", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    reboot_during_rollback(&site, run, &server).await;
    let outcome = site.wait_for_outcome(run).await;
    let details = describe_run(&site.run(run));
    assert!(
        matches!(&outcome, Outcome::Failed(reason) if reason.to_string().starts_with(&format!("init failed on {server}: timed out"))),
        "{outcome:?}: {details}"
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn aborted_resize_restores_desired_size() {
    let site = TestSite::with_pools(&["batch"], 2);
    let captain = site.captain();
    let before = site.pool("batch").unwrap();
    for command in [CommandKind::Rollback, CommandKind::Cancel] {
        let run = site.start(resize("batch", "+4")).await;
        assert_ne!(site.pool("batch").unwrap().desired, before.desired);
        site.submit(command(run)).await;
        site.wait_for_outcome(run).await;
        let after = site.pool("batch").unwrap();
        assert_eq!(
            after.desired,
            before.desired,
            "{}",
            describe_run(&site.run(run))
        );
        assert_eq!(after.members, before.members);
    }
    let grown = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(grown).await, Outcome::Succeeded);
    let desired = site.pool("batch").unwrap().desired;
    assert_eq!(desired.cores, Some(before.capacity().cores + 4));
    captain.abort();
}

/// Counts the watches started per pool.
struct CountingApi {
    sim: Simulator,
    watches: Mutex<BTreeMap<PoolName, usize>>,
}

#[async_trait]
impl ClusterApi for CountingApi {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        *self
            .watches
            .lock()
            .unwrap()
            .entry(pool.name.clone())
            .or_default() += 1;
        self.sim
            .watch(pool, control_plane, kubeconfig, requests, on_update)
            .await
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        self.sim.open_session(control_plane, call).await
    }
}

#[tokio::test(start_paused = true)]
async fn watch_is_not_restarted_by_resizes() {
    let site = TestSite::with_pools(&["batch"], 2);
    let counted = Arc::new(CountingApi {
        sim: site.sim.clone(),
        watches: Mutex::default(),
    });
    let store: Arc<dyn Store> = site.store.clone();
    let sim = Arc::new(site.sim.clone());
    let captain = tokio::spawn(captain(store, sim, counted.clone(), site.options()));
    for request in [resize("batch", "+4"), remove_worker(&site, "batch")] {
        let run = site.start(request).await;
        let outcome = site.wait_for_outcome(run).await;
        assert_eq!(
            outcome,
            Outcome::Succeeded,
            "{}",
            describe_run(&site.run(run))
        );
    }
    assert_eq!(counted.watches.lock().unwrap()["batch"], 1);
    captain.abort();
}

/// Returns the control plane and first worker of `lab` once it is observed.
async fn lab_members(site: &TestSite) -> (ServerName, ServerName) {
    site.wait_until("pools observed", |it| {
        it.observed.pools.contains_key("lab").then_some(())
    })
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
    let site = TestSite::with_pools(&["lab"], 0);
    let captain = site.captain();
    let (control_plane, worker) = lab_members(&site).await;
    site.sim.power_off(&worker);
    let run = site.start(destroy_without_drain()).await;
    site.wait_for_step(
        run,
        Action::StopKubelet,
        &control_plane,
        &StepState::Verified,
    )
    .await;

    site.submit(site.with_pool_name(CommandKind::Rollback(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(site.pool("lab"), None, "a pool without a control plane");
    let cleanup = site.snapshot().records[&worker].pending_cleanup.clone();
    assert!(
        cleanup.is_some(),
        "{worker} is neither in a pool nor pending cleanup"
    );

    site.sim.power_on(&worker);
    site.wait_until("cleanup finished", |it| {
        it.records[&worker].pending_cleanup.is_none().then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn destroy_without_drain_completes_despite_cancel_once_worker_stopped() {
    let site = TestSite::with_pools(&["lab"], 0);
    let captain = site.captain();
    let (control_plane, worker) = lab_members(&site).await;
    // Delay the control plane so that the worker leaves first.
    let slow = ScriptFault::Slow(20);
    site.sim
        .inject_fault(&control_plane, "stop-kubelet", ScriptVerb::Check, slow, 1);
    let run = site.start(destroy_without_drain()).await;
    site.wait_for_step(run, Action::StopKubelet, &worker, &StepState::Verified)
        .await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(site.pool("lab"), None, "{worker} has left it");
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn rollback_verifies_node_deletion() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+8")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    let control_planes: Vec<_> = site
        .run(run)
        .plan()
        .control_planes
        .clone()
        .into_iter()
        .collect();
    for control_plane in &control_planes {
        site.sim.inject_fault(
            control_plane,
            "await-ready",
            ScriptVerb::Apply,
            ScriptFault::Fails(75),
            100,
        );
        site.sim.inject_fault(
            control_plane,
            "await-ready",
            ScriptVerb::Undo,
            ScriptFault::FalseSuccess,
            1,
        );
    }
    site.wait_for_step(run, Action::Join, &server, &StepState::Verified)
        .await;
    site.submit(site.with_pool_name(CommandKind::Rollback(run)))
        .await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::RolledBack,
        "{}",
        describe_run(&site.run(run))
    );
    let node = |cluster: &mut pooldeck_sim::cluster::SimCluster| {
        cluster.nodes.contains_key(server.as_str())
    };
    assert_eq!(site.sim.cluster("web", node), Some(false));
    site.assert_consistent();
    captain.abort();
}
