//! Upgrades and reconfigurations.

use std::{collections::BTreeSet, num::NonZeroUsize};

use pooldeck_model::{Repos, Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Reconfigure, Replace, Request, Upgrade},
    plan::Action,
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{Outcome, StepState},
    store::command::CommandKind,
};
use serde_json::json;

use crate::{
    crash::scenario::Scenario,
    support::{
        control_planes::resize_to,
        site::{TestSite, describe_run},
    },
};

const OLD: &str = pooldeck_model::pool::release::DEFAULT_VERSION;
const NEW: &str = "v1.37.99";

pub fn upgrade(pool: &str, surge: bool) -> Request {
    Request::Upgrade(Upgrade {
        surge,
        ..Upgrade::new(pool.parse().unwrap(), NEW)
    })
}

pub fn reconfigure(pool: &str) -> Request {
    Request::Reconfigure(Reconfigure {
        security: pooldeck_model::pool::security::SecurityRequest::default(),
        pool: pool.parse().unwrap(),
        max_unavailable: NonZeroUsize::MIN,
    })
}

pub fn rotate_key(pool: &str) -> Request {
    let pool = pool.parse().unwrap();
    pooldeck_planner::ops::RotateEncryptionKey { pool }.into()
}

/// Returns one override of each kind.
pub fn overrides() -> Repos {
    serde_json::from_value(json!({
        "cluster_configuration": {"apiServer": {"certSANs": ["api.example"]}},
        "kube_proxy_configuration": {"mode": "nftables"},
        "kubelet_configuration": {"maxPods": 77},
    }))
    .unwrap()
}

fn members(site: &TestSite, role: Role) -> Vec<ServerName> {
    let pool = site.pool("fast").unwrap();
    pool.with_role(role).map(|(name, _)| name.clone()).collect()
}

fn upgraded(site: &TestSite) -> BTreeSet<ServerName> {
    let nodes = site.sim.cluster("fast", |cluster| cluster.nodes.clone());
    let nodes = nodes.unwrap().into_iter().filter(|it| it.1.version == NEW);
    nodes.map(|(name, _)| name.parse().unwrap()).collect()
}

fn fail(site: &TestSite, server: &ServerName, script: &'static str) {
    site.sim
        .inject_fault(server, script, ScriptVerb::Apply, ScriptFault::Fails(1), 1);
}

async fn wait_for_pause(site: &TestSite, run: RunId) {
    site.idle_until("paused", |it| it.runs[&run].paused.clone())
        .await;
}

async fn assert_outcome(site: &TestSite, run: RunId, expected: Outcome) {
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, expected, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn api_stays_up_and_failed_canary_stops_the_upgrade() {
    let site = Scenario::HaUpgrade.setup().await;
    let _captain = site.captain();
    let workers = members(&site, Role::Worker);
    let drop_traffic = |drops| {
        site.sim
            .machine(&workers[0], |it| it.faults.drops_pod_traffic = drops)
    };
    drop_traffic(true);
    let run = site.start(upgrade("fast", false)).await;
    site.idle_until("paused", |snapshot| {
        assert!(site.sim.nodes("fast").is_some(), "the API went down");
        snapshot.runs[&run].paused.clone()
    })
    .await;
    assert_eq!(upgraded(&site).len(), 4);
    assert!(!upgraded(&site).contains(&workers[1]));

    drop_traffic(false);
    site.submit(CommandKind::Resume(run)).await;
    assert_outcome(&site, run, Outcome::Succeeded).await;
    assert_eq!(upgraded(&site).len(), 5);
    assert_eq!(site.pool("fast").unwrap().version, NEW);
}

#[tokio::test(start_paused = true)]
async fn control_plane_is_not_upgraded_while_another_is_down() {
    let site = Scenario::HaUpgrade.setup().await;
    let _captain = site.captain();
    let control_planes = members(&site, Role::ControlPlane);
    // The delay keeps the health check from running before the power is cut.
    site.sim.inject_fault(
        &control_planes[1],
        "upgrade-control-plane",
        ScriptVerb::Apply,
        ScriptFault::Slow(20),
        1,
    );
    let run = site.start(upgrade("fast", false)).await;
    site.wait_for_step(
        run,
        Action::Uncordon,
        &control_planes[0],
        &StepState::Verified,
    )
    .await;
    site.sim.power_off(&control_planes[2]);
    site.idle_until("paused", |snapshot| {
        assert!(site.sim.nodes("fast").is_some(), "the API went down");
        snapshot.runs[&run].paused.clone()
    })
    .await;
    assert_eq!(upgraded(&site), [control_planes[0].clone()].into());
}

#[tokio::test(start_paused = true)]
async fn worker_that_joins_between_two_control_planes_gets_the_old_version() {
    let site = TestSite::uniform(&[("fast", 2)], 3);
    let _captain = site.captain();
    site.expect_success(site.start(resize_to("fast", 3)).await)
        .await;
    site.wait_for_ready_control_planes("fast", 3).await;
    let control_planes = members(&site, Role::ControlPlane);
    fail(&site, &control_planes[1], "upgrade-control-plane");
    let run = site.start(upgrade("fast", false)).await;
    wait_for_pause(&site, run).await;

    let worker = members(&site, Role::Worker).remove(0);
    let replace = Replace::new("fast".parse().unwrap(), worker);
    let replacement = site.start(replace.into()).await;
    site.expect_success(replacement).await;
    assert_eq!(upgraded(&site), [control_planes[0].clone()].into());
    assert_eq!(site.pool("fast").unwrap().version, OLD);

    // The paused run has no steps for the new worker, so an alert asks for another upgrade.
    site.submit(site.with_pool_name(CommandKind::Resume(run)))
        .await;
    site.expect_success(run).await;
    assert!(site.has_alert("fast/skipped-members"));
    site.expect_success(site.start(upgrade("fast", false)).await)
        .await;
    let members = site.pool("fast").unwrap().members;
    assert!(upgraded(&site).iter().eq(members.keys()));
}

#[tokio::test(start_paused = true)]
async fn cancelled_upgrade_is_finished_by_repeating_it() {
    let site = Scenario::HaUpgrade.setup().await;
    let _captain = site.captain();
    let control_planes = members(&site, Role::ControlPlane);
    let run = site.start(upgrade("fast", false)).await;
    site.wait_for_step(
        run,
        Action::UpgradeControlPlane,
        &control_planes[1],
        &StepState::Running,
    )
    .await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_outcome(&site, run, Outcome::Cancelled).await;
    assert_eq!(
        upgraded(&site).into_iter().collect::<Vec<_>>(),
        control_planes[..2]
    );
    assert_eq!(site.pool("fast").unwrap().version, OLD);
    assert!(site.has_alert("fast/version-skew"));
    site.wait_until("the watch shows the uncordon", |it| {
        let mut nodes = it.observed.pools.get("fast")?.nodes.values();
        nodes.all(|it| !it.cordoned).then_some(())
    })
    .await;

    let run = site.start(upgrade("fast", false)).await;
    assert_outcome(&site, run, Outcome::Succeeded).await;
    site.wait_until("the watch shows one version", |_| {
        (!site.has_alert("fast/version-skew")).then_some(())
    })
    .await;
    assert!(
        !site
            .run(run)
            .plan()
            .steps
            .iter()
            .any(|it| it.evicts() && it.target == control_planes[0])
    );
    assert_eq!(upgraded(&site).len(), 5);
}

#[tokio::test(start_paused = true)]
async fn surge_keeps_the_capacity_and_returns_the_spare() {
    let site = Scenario::SurgeUpgrade.setup().await;
    let _captain = site.captain();
    let before = site.pool("web").unwrap();
    let first = site.start(upgrade("web", true)).await;
    let last = RunId(first.0 + 2);
    site.wait_until("the spare has left", |snapshot| {
        site.sim.cluster("web", |cluster| {
            let nodes = cluster.nodes.values();
            let in_service = nodes.filter(|it| !it.control_plane && it.cordoned().is_none());
            assert!(in_service.count() >= before.with_role(Role::Worker).count());
        });
        snapshot.runs.get(&last)?.outcome.clone()
    })
    .await;
    assert_outcome(&site, last, Outcome::Succeeded).await;
    let after = site.pool("web").unwrap();
    assert_eq!(
        (after.members, after.desired),
        (before.members, before.desired)
    );
    assert_eq!(after.version, NEW);
}

#[tokio::test(start_paused = true)]
async fn next_run_of_a_surge_keeps_the_server_records_of_the_first() {
    let site = Scenario::SurgeUpgrade.setup().await;
    let _captain = site.captain();
    let first = site.start(upgrade("web", true)).await;
    let next = site
        .wait_until("joined", |snapshot| snapshot.runs[&first].next)
        .await;

    let spare = site.run(first).plan().summary.incoming[0].server.clone();
    let record = site.snapshot().records[&spare].clone();
    assert_eq!(record.busy, Some(next));
    assert_eq!(record.released_at, Some(site.run(next).record.accepted));
}

#[tokio::test(start_paused = true)]
async fn surge_keeps_a_spare_that_has_gained_replicas() {
    let site = Scenario::SurgeUpgrade.setup().await;
    let _captain = site.captain();
    let first = site.start(upgrade("web", true)).await;
    let next = site
        .wait_until("joined", |snapshot| snapshot.runs[&first].next)
        .await;

    let spare = site.run(first).plan().summary.incoming[0].server.clone();
    site.sim
        .machine(&spare, |host| host.faults.longhorn_replicas = true);
    site.submit(CommandKind::Check(vec![spare])).await;

    site.wait_for_outcome(next).await;
    assert_eq!(site.run(next).next, None);
    let reason = site.run(next).proposed.unwrap().summary();
    assert!(reason.contains("Longhorn replicas"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn surge_keeps_a_spare_that_has_gained_a_local_volume() {
    let site = Scenario::SurgeUpgrade.setup().await;
    let _captain = site.captain();
    let first = site.start(upgrade("web", true)).await;
    let next = site
        .wait_until("joined", |snapshot| snapshot.runs[&first].next)
        .await;

    let spare = site.run(first).plan().summary.incoming[0].server.clone();
    site.sim
        .machine(&spare, |host| host.faults.orphaned_volume = true);
    site.submit(CommandKind::Check(vec![spare.clone()])).await;

    site.wait_for_outcome(next).await;
    assert_eq!(site.run(next).next, None);
    assert!(site.pool("web").unwrap().members.contains_key(&spare));
    let reason = site.run(next).proposed.unwrap().summary();
    assert!(reason.contains("local PersistentVolumes"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn cancelled_surge_upgrade_keeps_the_spare_and_says_how_to_return_it() {
    let site = Scenario::SurgeUpgrade.setup().await;
    let _captain = site.captain();
    let pool = site.pool("web").unwrap();
    fail(
        &site,
        pool.with_role(Role::Worker).next().unwrap().0,
        "upgrade-kubelet",
    );
    let first = site.start(upgrade("web", true)).await;
    let run = site.wait_until("joined", |it| it.runs[&first].next).await;
    wait_for_pause(&site, run).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_outcome(&site, run, Outcome::Cancelled).await;
    assert_eq!(
        site.pool("web").unwrap().members.len(),
        pool.members.len() + 1
    );
    assert!(
        site.run(run)
            .follow_up()
            .unwrap()
            .contains("pool resize web --remove")
    );
}

#[tokio::test(start_paused = true)]
async fn cancelled_reconfigure_records_only_what_it_applied() {
    let site = Scenario::HaReconfigure.setup().await;
    let _captain = site.captain();
    fail(
        &site,
        &members(&site, Role::ControlPlane)[1],
        "reconfigure-control-plane",
    );
    let run = site.start(reconfigure("fast")).await;
    wait_for_pause(&site, run).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_outcome(&site, run, Outcome::Cancelled).await;
    let applied = Repos {
        cluster_configuration: overrides().cluster_configuration,
        ..Repos::default()
    };
    assert_eq!(site.pool("fast").unwrap().repos, applied);
    let alert = format!("run-{run}/incomplete");
    assert!(site.has_alert(&alert));

    let id = site.start(reconfigure("fast")).await;
    assert_outcome(&site, id, Outcome::Succeeded).await;
    assert!(!site.has_alert(&alert));
    let run = site.run(id);
    let restarts = run
        .progress()
        .filter(|it| it.0.action == Action::ReconfigureControlPlane);
    assert_eq!(
        restarts.map(|it| it.1.changes).collect::<Vec<_>>(),
        [false, true, true]
    );
    assert_eq!(site.pool("fast").unwrap().repos, overrides());
}
