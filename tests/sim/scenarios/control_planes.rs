//! Pools with three control planes.

use pooldeck_captain::ExitReason;
use pooldeck_model::{Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Request, ResizeControlPlanes},
    plan::Action,
};
use pooldeck_sim::{Clock, ScriptFault, fleet};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{StoreError, command::CommandKind},
};
use pooldeck_status::{AlertKind, FleetStatus};
use tokio::task::JoinHandle;

use crate::support::site::{TestSite, create, describe_run, destroy, joining_server, resize};

type Captain = JoinHandle<Result<ExitReason, StoreError>>;

/// Returns a create request with three control planes.
pub fn create_ha(pool: &str, cores: u32, gib: u64) -> Request {
    let Request::Create(mut params) = create(pool, cores, gib) else {
        unreachable!()
    };
    params.control_planes = 3;
    Request::Create(params)
}

async fn empty_site() -> (TestSite, Captain) {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let site = TestSite::populated(fleet::generate(6, 3, clock).unwrap(), |_, _| ());
    let captain = site.captain();
    site.wait_until("inventory loaded", |it| {
        (!it.fleet.servers.is_empty()).then_some(())
    })
    .await;
    (site, captain)
}

async fn create_ha_pool(site: &TestSite) -> RunId {
    let run = site.start(create_ha("web", 16, 32)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    run
}

fn control_plane_names(site: &TestSite) -> Vec<ServerName> {
    let pool = site.pool("web").unwrap();
    let all = pool.with_role(Role::ControlPlane);
    all.map(|(name, _)| name.clone()).collect()
}

/// Waits until exactly `expected` control planes are observed Ready.
async fn wait_for_ready(site: &TestSite, expected: usize) {
    let all = control_plane_names(site);
    site.wait_until("seen Ready", |snapshot| {
        let cluster = snapshot.observed.pools.get("web")?;
        let ready =
            |name: &&ServerName| cluster.nodes.get(name.as_str()).is_some_and(|it| it.ready);
        let reachable = cluster.error.is_none();
        (reachable && all.iter().filter(ready).count() == expected).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn ha_pool_has_three_voters_and_is_destroyed_cleanly() {
    let (site, captain) = empty_site().await;
    create_ha_pool(&site).await;
    let voters = site
        .sim
        .cluster("web", |it| it.etcd.values().filter(|votes| **votes).count());
    assert_eq!(voters, Some(3));
    site.assert_consistent();
    let run = site.start(destroy("web")).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn ha_pool_survives_loss_of_any_control_plane() {
    for lost in 0..3 {
        let (site, captain) = empty_site().await;
        create_ha_pool(&site).await;
        let server = control_plane_names(&site).remove(lost);
        site.sim.power_off(&server);
        wait_for_ready(&site, 2).await;
        let worker = site.pool("web").unwrap();
        let (worker, _) = worker.with_role(Role::Worker).next().unwrap();
        assert!(site.sim.nodes("web").unwrap().contains(worker.as_str()));
        site.sim.power_on(&server);
        wait_for_ready(&site, 3).await;
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn api_is_down_without_quorum() {
    let (site, captain) = empty_site().await;
    create_ha_pool(&site).await;
    for server in &control_plane_names(&site)[..2] {
        site.sim.power_off(server);
    }
    site.wait_until("API unreachable", |snapshot| {
        snapshot
            .observed
            .pools
            .get("web")?
            .error
            .as_ref()
            .map(|_| ())
    })
    .await;
    assert_eq!(site.sim.nodes("web"), None);
    captain.abort();
}

/// Delays a script so that the test can act while it runs.
fn slow(site: &TestSite, server: &ServerName, script: &'static str, times: u32) {
    site.sim.inject_fault(
        server,
        script,
        ScriptVerb::Apply,
        ScriptFault::Slow(20),
        times,
    );
}

#[tokio::test(start_paused = true)]
async fn cancelled_ha_create_leaves_servers_clean() {
    for (nth, action) in [
        (0, Action::Init),
        (1, Action::Join),
        (1, Action::AwaitReady),
        (2, Action::Join),
        (2, Action::AwaitReady),
    ] {
        let (site, captain) = empty_site().await;
        let run = site.start(create_ha("web", 16, 32)).await;
        let control_planes = &site.run(run).plan().control_planes.clone();
        for control_plane in control_planes {
            slow(&site, control_plane, action.script(), 3);
        }
        site.wait_for_step(run, action, &control_planes[nth], &StepState::Running)
            .await;
        site.submit(site.with_pool_name(CommandKind::Cancel(run)))
            .await;
        let outcome = site.wait_for_outcome(run).await;
        let details = describe_run(&site.run(run));
        assert_eq!(outcome, Outcome::Cancelled, "{nth} {action:?}: {details}");
        assert!(site.pool("web").is_none());
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn retried_control_plane_join_adds_one_etcd_member() {
    let (site, captain) = empty_site().await;
    let run = site.start(create_ha("web", 16, 32)).await;
    let second = site.run(run).plan().control_planes[1].clone();
    site.sim.inject_fault(
        &second,
        "join",
        ScriptVerb::Apply,
        ScriptFault::Fails(75),
        2,
    );
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    assert_eq!(site.sim.cluster("web", |it| it.etcd.len()), Some(3));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn step_fails_over_to_another_control_plane() {
    let (site, captain) = empty_site().await;
    create_ha_pool(&site).await;
    for control_plane in control_plane_names(&site) {
        slow(&site, &control_plane, "await-ready", 1);
    }
    let run = site.start(resize("web", "+1")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.wait_for_step(run, Action::AwaitReady, &server, &StepState::Running)
        .await;
    let host = site.run(run).progress().find_map(|(step, at)| {
        let matches = step.action == Action::AwaitReady && step.target == server;
        matches.then(|| at.executor.clone()).flatten()
    });
    let host = host.unwrap();
    site.sim.power_off(&host);
    site.wait_for_step(run, Action::AwaitReady, &server, &StepState::Verified)
        .await;
    site.sim.power_on(&host);
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn alert_for_one_control_plane_lasts_until_the_others_have_joined() {
    let site = TestSite::uniform(&[("web", 2)], 2);
    let _captain = site.captain();
    let is_at_risk = || {
        let mut snapshot = site.snapshot();
        snapshot.fleet.pools.get_mut("web").unwrap().settings.env = Some("prod".to_owned());
        for (name, server) in &mut snapshot.fleet.servers {
            server.zone = Some(name.to_string());
        }
        let alerts = FleetStatus::new(snapshot, site.sim.clock.now()).alerts;
        alerts.iter().any(|alert| alert.kind == AlertKind::ZoneRisk)
    };

    let request = Request::from(ResizeControlPlanes::new("web".parse().unwrap(), 3));
    let run = site.start(request).await;
    assert!(is_at_risk());
    site.expect_success(run).await;
    assert!(!is_at_risk());
}
