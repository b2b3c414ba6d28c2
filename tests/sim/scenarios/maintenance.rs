//! Maintenance of spare servers and pool members.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use jiff::SignedDuration;
use pooldeck_fixtures::sampling::sample;
use pooldeck_model::{AutomationMode, Bytes, Role, RunId, ServerName, ServerState, server_state};
use pooldeck_planner::{
    ops::{Maintain, Request, Return},
    plan::Action,
};
use pooldeck_sim::cluster::{PodController, SimCluster, SimPod};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{
        command::{CommandKind, CommandResult},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};
use pooldeck_status::{AlertKind, FleetStatus, Health};

use crate::support::{
    control_planes::resize_to,
    site::{TestSite, describe_run, resize},
};

fn state_of(site: &TestSite, snapshot: &Snapshot, server: &ServerName) -> ServerState {
    let observed = snapshot.observed.servers.get(server);
    server_state(&snapshot.fleet, observed, server, site.sim.clock.now())
}

async fn wait_for_spare(site: &TestSite) -> ServerName {
    site.wait_until("a spare server", |snapshot| {
        let mut servers = snapshot.fleet.servers.keys();
        let spare = |it: &&ServerName| state_of(site, snapshot, it) == ServerState::Spare;
        servers.find(spare).cloned()
    })
    .await
}

pub async fn maintain(site: &TestSite, server: &ServerName, minutes: i64) -> CommandResult {
    site.submit(CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
        server: server.clone(),
        until: site.sim.clock.now() + SignedDuration::from_mins(minutes),
        reason: "a new disk".to_owned(),
    }))
    .await
}

fn assert_rejected(answer: &CommandResult, reason: &str) {
    assert!(
        matches!(answer, CommandResult::Rejected(text) if text.to_string().contains(reason)),
        "{answer:?}"
    );
}

/// Returns a request that adds `server` to `web`.
fn add_request(server: &ServerName) -> Request {
    let Request::Resize(mut params) = resize("web", "+1") else {
        unreachable!()
    };
    (params.cores, params.add) = (None, BTreeSet::from([server.clone()]));
    Request::Resize(params)
}

#[tokio::test(start_paused = true)]
async fn spare_in_maintenance_cannot_join_a_pool() {
    let site = TestSite::small();
    let captain = site.captain();
    let server = wait_for_spare(&site).await;
    assert!(matches!(
        maintain(&site, &server, 120).await,
        CommandResult::Done(_)
    ));
    assert!(matches!(
        state_of(&site, &site.snapshot(), &server),
        ServerState::Maintenance(_)
    ));
    let reason = site
        .plan(&add_request(&server))
        .await
        .unwrap_err()
        .to_string();
    assert!(reason.contains("maintenance until"), "{reason}");
    let all = site.plan(&resize("web", "+4")).await.unwrap();
    assert!(all.summary.incoming.iter().all(|it| it.server != server));
    let excluded = &all.summary.excluded;
    let it = excluded.iter().find(|it| it.server == server).unwrap();
    assert!(it.reason.contains("a new disk"), "{}", it.reason);

    // Powering off a server in maintenance must not raise an alert.
    site.sim.power_off(&server);
    site.idle_for(Duration::from_mins(5)).await;
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let for_server = |it: &&pooldeck_status::Alert| it.subject == server.as_str();
    assert_eq!(world.alerts.iter().find(for_server), None);
    site.sim.power_on(&server);

    let end = || CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server.clone()));
    assert!(matches!(site.submit(end()).await, CommandResult::Done(_)));
    assert_rejected(&site.submit(end()).await, "is not in maintenance");
    site.wait_until("spare again", |snapshot| {
        (state_of(&site, snapshot, &server) == ServerState::Spare).then_some(())
    })
    .await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn spare_maintenance_expires() {
    let site = TestSite::small();
    let captain = site.captain();
    let server = wait_for_spare(&site).await;
    maintain(&site, &server, 10).await;
    let until = site.snapshot().fleet.maintenance_windows[&server]
        .note
        .until;
    site.wait_until("expired", |snapshot| {
        snapshot.fleet.maintenance_windows.is_empty().then_some(())
    })
    .await;
    assert!(until <= site.sim.clock.now(), "forgotten too early");
    assert_eq!(
        wait_for_spare(&site).await,
        server,
        "the first spare one again"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn maintenance_update_rejects_members_and_disabled_servers() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    wait_for_spare(&site).await;
    let member = site.pool("web").unwrap().members.into_keys().next_back();
    assert_rejected(&maintain(&site, &member.unwrap(), 60).await, "is in pool");
    let snapshot = site.snapshot();
    let mut servers = snapshot.fleet.servers.values();
    let other = servers.find(|it| !it.enabled).unwrap();
    assert_rejected(&maintain(&site, &other.name, 60).await, "is not enabled");
    let unknown: ServerName = "unknown".parse().unwrap();
    assert_rejected(&maintain(&site, &unknown, 60).await, "not found");
    captain.abort();
}

/// Returns a worker of `web` and a request that puts it into maintenance.
pub fn maintenance_request(site: &TestSite) -> (ServerName, Request) {
    let pool = site.pool("web").unwrap();
    let mut workers = pool.with_role(Role::Worker);
    let server = workers.next().unwrap().0.clone();
    // A fixed time works because every simulation starts at the same instant.
    let until = "2026-01-05T21:00:00Z".parse().unwrap();
    let params = Maintain {
        pool: pool.name.clone(),
        server: server.clone(),
        until,
        reason: "a new disk".to_owned(),
    };
    (server, Request::Maintain(params))
}

fn return_request(server: &ServerName) -> Request {
    let (pool, server) = ("web".parse().unwrap(), server.clone());
    Request::Return(Return { pool, server })
}

/// Returns who cordoned a node of `web` and its number of evictable pods.
fn node_state(site: &TestSite, server: &ServerName) -> (Option<String>, usize) {
    let read_node = |cluster: &mut SimCluster| {
        let node = &cluster.nodes[server.as_str()];
        let pods = cluster.pods.iter();
        let is_evictable = |pod: &&SimPod| {
            pod.node.as_deref() == Some(server.as_str()) && pod.owner != PodController::Node
        };
        let here = pods.filter(is_evictable);
        (node.cordoned().map(str::to_owned), here.count())
    };
    site.sim.cluster("web", read_node).unwrap()
}

/// Asserts that the server is cordoned by `run`, drained, still a member and recorded as in
/// maintenance.
fn assert_in_maintenance(site: &TestSite, server: &ServerName, run: RunId, context: &str) {
    let (cordoned, pods) = node_state(site, server);
    assert_eq!(cordoned, Some(run.to_string()), "{context}");
    assert_eq!(pods, 0, "{context}: pods are left on {server}");
    let snapshot = site.snapshot();
    assert_eq!(
        snapshot.fleet.maintenance_windows[server].run,
        Some(run),
        "{context}"
    );
    let pool = snapshot.fleet.pool_of(server);
    assert_eq!(pool.unwrap().name.as_str(), "web", "{context}");
    site.assert_consistent();
}

fn assert_in_service(site: &TestSite, server: &ServerName, context: &str) {
    assert_eq!(
        node_state(site, server).0,
        None,
        "{context}: it is cordoned"
    );
    let snapshot = site.snapshot();
    assert!(
        !snapshot.fleet.maintenance_windows.contains_key(server),
        "{context}"
    );
    assert!(snapshot.fleet.pool_of(server).is_some(), "{context}");
    site.assert_consistent();
}

async fn run_to_success(site: &TestSite, request: &Request, context: &str) -> RunId {
    let run = site.start(request.clone()).await;
    let outcome = site.wait_for_outcome(run).await;
    let text = describe_run(&site.run(run));
    assert_eq!(outcome, Outcome::Succeeded, "{context}: {text}");
    run
}

#[tokio::test(start_paused = true)]
async fn worker_in_maintenance_stays_drained_until_returned() {
    let site = TestSite::small();
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    assert!(
        node_state(&site, &server).1 > 0,
        "the node must have pods to evict"
    );
    let run = run_to_success(&site, &request, "maintain").await;
    assert_in_maintenance(&site, &server, run, "aside");

    // Observations from before the cordon must not make the state flicker.
    for _ in 0..60 {
        let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        let row = world.server(&server).unwrap();
        assert_eq!(
            (row.health, row.condition.label()),
            (Health::Maintenance, "maintenance")
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let pool = world.pool(&"web".parse().unwrap()).unwrap();
    assert_eq!(
        pool.state.label(),
        "ready",
        "maintenance must not degrade the pool"
    );
    let hardware = world.server(&server).unwrap().capacity.unwrap();
    let (max, hw) = (
        pool.cpus.allocatable.unwrap().value,
        pool.cpus.capacity.unwrap().value,
    );
    let without = hw - 1000 * u64::from(hardware.cores);
    assert!(
        max <= without,
        "allocatable {max} of {hw} includes the cordoned node"
    );
    let reported = world.alerts.iter().find(|it| it.subject == server.as_str());
    assert_eq!(reported, None);
    site.sim.cluster("web", |cluster| {
        cluster
            .nodes
            .get_mut(server.as_str())
            .unwrap()
            .unschedulable = false;
    });
    tokio::time::sleep(Duration::from_mins(1)).await;
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let row = world.server(&server).unwrap();
    assert_eq!(
        row.condition.label(),
        "not cordoned",
        "the node was uncordoned externally"
    );
    site.sim.cluster("web", |cluster| {
        let node = cluster.nodes.get_mut(server.as_str()).unwrap();
        node.set_cordon(Some(&run.to_string()));
    });
    tokio::time::sleep(Duration::from_mins(1)).await;

    let grown = site.plan(&resize("web", "+4")).await.unwrap();
    let reported = grown.summary.notes.join(" ");
    assert!(
        reported.contains("is in maintenance and is skipped"),
        "{reported}"
    );
    let error = site.plan(&request).await.unwrap_err().to_string();
    assert!(error.contains("already in maintenance"), "{error}");
    let prolonged = maintain(&site, &server, 600).await;
    assert!(matches!(prolonged, CommandResult::Done(_)), "{prolonged:?}");
    let end = CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server.clone()));
    assert_rejected(&site.submit(end).await, "is still cordoned");
    assert_eq!(
        site.snapshot().fleet.maintenance_windows[&server].run,
        Some(run)
    );

    run_to_success(&site, &return_request(&server), "back").await;
    assert_in_service(&site, &server, "returned");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn overdue_worker_maintenance_only_raises_a_alert() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    let run = run_to_success(&site, &request, "maintain").await;
    maintain(&site, &server, 10).await;
    site.idle_for(Duration::from_mins(20)).await;
    assert_in_maintenance(&site, &server, run, "over");
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let for_server = world.alerts.iter().find(|it| it.subject == server.as_str());
    let todo = &for_server.unwrap().hint;
    assert!(
        todo.contains(&format!("`pooldeck server return {server}`")),
        "{todo}"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn return_fails_on_foreign_cordon() {
    let site = TestSite::small();
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    run_to_success(&site, &request, "maintain").await;
    let foreign_cordon = |cluster: &mut SimCluster| {
        let node = cluster.nodes.get_mut(server.as_str()).unwrap();
        node.set_cordon(Some("admin"));
    };
    site.sim.cluster("web", foreign_cordon).unwrap();
    let run = site.start(return_request(&server)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    assert_eq!(node_state(&site, &server).0.as_deref(), Some("admin"));
    assert!(
        site.snapshot()
            .fleet
            .maintenance_windows
            .contains_key(&server)
    );
    captain.abort();
}

async fn wait_for_drain(site: &TestSite, run: RunId) {
    site.wait_until("draining", |snapshot| {
        let mut steps = snapshot.runs.get(&run)?.progress();
        let is_active =
            |it: &StepState| matches!(it, StepState::Running | StepState::Retrying { .. });
        steps
            .any(|(step, it)| step.action == Action::Drain && is_active(&it.state))
            .then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_or_blocked_maintenance_uncordons() {
    for cancelled in [true, false] {
        let site = TestSite::with_pools(&["web"], 0);
        let captain = site.captain();
        site.sim
            .deploy("web", "db/hold", 12, Some(12), (10, Bytes(1 << 20)));
        let (server, request) = maintenance_request(&site);
        let run = site.start(request).await;
        if cancelled {
            wait_for_drain(&site, run).await;
            assert!(matches!(
                site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                    .await,
                CommandResult::Run(_)
            ));
            assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
        } else {
            let outcome = site.wait_for_outcome(run).await;
            assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
        }
        assert_in_service(&site, &server, &describe_run(&site.run(run)));
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn maintenance_rejects_second_worker_and_sole_control_plane() {
    let site = TestSite::small();
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    run_to_success(&site, &request, "the first").await;
    let pool = site.pool("web").unwrap();
    let other = |role: Role| {
        let mut all = pool.with_role(role).map(|(name, _)| name);
        let Request::Maintain(params) = request.clone() else {
            unreachable!()
        };
        let server = all.find(|it| **it != server).unwrap().clone();
        Request::Maintain(Maintain { server, ..params })
    };
    let reason = site.plan(&other(Role::Worker)).await.unwrap_err();
    assert!(reason.to_string().contains("one at a time"), "{reason}");
    let reason = site.plan(&other(Role::ControlPlane)).await.unwrap_err();
    assert!(
        reason.to_string().contains("no API server without"),
        "{reason}"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn maintain_and_return_survive_crash_at_any_commit() {
    let baseline = TestSite::new(18, 3).without_stretching();
    let captain = baseline.captain();
    let (server, request) = maintenance_request(&baseline);
    run_to_success(&baseline, &request, "undisturbed").await;
    run_to_success(&baseline, &return_request(&server), "undisturbed").await;
    let commits = baseline.store.commits.load(Ordering::SeqCst);
    captain.abort();
    for at in sample(2, 0..commits) {
        for written in [false, true] {
            let context = format!("killed at commit {at} of {commits} (written: {written})");
            let site = TestSite::new(18, 3).without_stretching();
            *site.store.crash_at.lock().unwrap() = Some((at, written));
            let captains = site.restarting_captain();
            let run = run_to_success(&site, &request, &context).await;
            assert_in_maintenance(&site, &server, run, &context);
            run_to_success(&site, &return_request(&server), &context).await;
            assert_in_service(&site, &server, &context);
            captains.abort();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_maintenance_uncordons_after_crash_at_any_commit() {
    // Slightly more commits than a cancelled run makes.
    for at in sample(2, 0..18) {
        let site = TestSite::new(18, 3).without_stretching();
        let pods = (10, Bytes(1 << 20));
        site.sim.deploy("web", "db/hold", 12, Some(12), pods);
        let written = at % 2 == 0;
        *site.store.crash_at.lock().unwrap() = Some((at, written));
        let captains = site.restarting_captain();
        let context = format!("killed at commit {at} (written: {written})");
        let (server, request) = maintenance_request(&site);
        let run = site.start(request).await;
        wait_for_drain(&site, run).await;
        let reported = site
            .submit(site.with_pool_name(CommandKind::Cancel(run)))
            .await;
        assert!(
            matches!(reported, CommandResult::Run(_)),
            "{context}: {reported:?}"
        );
        assert_eq!(
            site.wait_for_outcome(run).await,
            Outcome::Cancelled,
            "{context}"
        );
        assert_in_service(&site, &server, &context);
        captains.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn resize_skips_member_in_maintenance_and_syncs_it_on_return() {
    let site = TestSite::small();
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.sim.power_off(&server);
    tokio::time::sleep(Duration::from_mins(1)).await;

    let grows = site.start(resize("web", "+8")).await;
    let run = site.run(grows);
    assert!(
        !run.plan().targets().contains(&&server),
        "{}",
        describe_run(&run)
    );
    assert_eq!(
        site.wait_for_outcome(grows).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(grows))
    );
    let elapsed = site
        .run(grows)
        .last_event_at
        .duration_since(run.record.accepted);
    assert!(
        elapsed < SignedDuration::from_mins(10),
        "the run waited for the server in maintenance: {elapsed}"
    );

    site.sim.power_on(&server);
    site.wait_until("its node is Ready", |snapshot| {
        let node = snapshot.observed.pools["web"].nodes.get(server.as_str())?;
        node.ready.then_some(())
    })
    .await;
    let (pool, back) = ("web".parse().unwrap(), server.clone());
    let back = site
        .start(Request::Return(Return { pool, server: back }))
        .await;
    assert_eq!(site.wait_for_outcome(back).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_in_maintenance_is_not_replaced_and_protects_quorum() {
    let site = super::certificates::pool_site(3).await;
    let _captain = site.captain();
    site.configure("legacy", |settings| {
        (settings.auto_heal, settings.heal_after) =
            (AutomationMode::Auto, SignedDuration::from_mins(1));
    });
    let (pool, names) = (
        site.pool("legacy").unwrap().name,
        site.control_planes("legacy"),
    );
    let request = |server: &ServerName| {
        Request::Maintain(Maintain {
            pool: pool.clone(),
            server: server.clone(),
            until: site.sim.clock.now() + SignedDuration::from_hours(2),
            reason: "a new fan".to_owned(),
        })
    };
    run_to_success(&site, &request(&names[0]), "maintain").await;
    let error = site.plan(&request(&names[1])).await.unwrap_err();
    assert!(error.to_string().contains("quorum"), "{error}");

    site.sim.power_off(&names[0]);
    site.idle_for(Duration::from_mins(20)).await;
    assert_eq!(site.automatic_runs(), [""; 0]);
    let alerts = FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts;
    assert!(
        alerts.iter().all(|alert| alert.health < Health::Degraded
            || matches!(alert.kind, AlertKind::Backup | AlertKind::StateBackup)),
        "{alerts:#?}"
    );

    let error = site.plan(&resize_to("legacy", 1)).await.unwrap_err();
    assert!(error.to_string().contains("is in maintenance"), "{error}");

    site.sim.power_on(&names[0]);
    site.idle_for(Duration::from_mins(3)).await;
    let server = names[0].clone();
    run_to_success(&site, &Request::Return(Return { pool, server }), "return").await;
    assert!(site.snapshot().fleet.maintenance_windows.is_empty());
}
