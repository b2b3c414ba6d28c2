//! Gates, waits for pods, maintenance windows and upgrades of a node's other components.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Bytes, PoolUpdate, Role, RunId, ServerName,
    cluster::replacement::ReplacementProblem, pool::patching::PatchingUpdate,
};
use pooldeck_planner::{
    ops::{Reboot, Request, Resize, Upgrade},
    plan::Action,
};
use pooldeck_sim::cluster::{PodController, SimCluster};
use pooldeck_state::{
    run::{AnswerRequest, Outcome},
    store::{
        command::{CommandKind, CommandResult},
        decision::DecisionState,
    },
};
use pooldeck_status::{
    FleetStatus,
    progress::{PhaseState, RunProgress},
    upgrades::AvailableUpgrades,
};

use crate::support::site::{TestSite, describe_run};

const POOL: &str = "web";
pub(super) const GATE: &str = "cephcluster/storage --for jsonpath={.status.health}=ok";

pub(super) async fn configure(site: &TestSite, change: impl FnOnce(&mut PatchingUpdate)) {
    let mut update = PoolUpdate::new(POOL.parse().unwrap());
    change(&mut update.patching);
    let result = site.submit(CommandKind::SetPool(Box::new(update))).await;
    assert!(matches!(result, CommandResult::Done(_)), "{result:?}");
}

fn workers(site: &TestSite) -> Vec<ServerName> {
    let pool = site.pool(POOL).unwrap();
    pool.with_role(Role::Worker)
        .map(|it| it.0.clone())
        .collect()
}

pub(super) fn cluster<R>(site: &TestSite, change: impl FnOnce(&mut SimCluster) -> R) -> R {
    site.sim.cluster(POOL, change).unwrap()
}

pub(super) fn cordoned(site: &TestSite) -> Vec<String> {
    cluster(site, |it| {
        let nodes = it.nodes.iter().filter(|it| it.1.unschedulable);
        nodes.map(|it| it.0.clone()).collect()
    })
}

pub(super) fn close_gate(site: &TestSite) {
    let now = site.sim.clock.now();
    cluster(site, |it| it.closed_gates.insert("storage".to_owned(), now));
}

/// Starts a Deployment's only pod on `server`.
pub(super) fn add_pod(site: &TestSite, workload: &str, server: &ServerName) {
    cluster(site, |it| {
        let pod = it.add_pod(workload, PodController::Deployment, 10, Bytes(1 << 20));
        (pod.node, pod.ready_at) = (Some(server.to_string()), Timestamp::MIN);
    });
}

pub(super) fn reboot(servers: &[ServerName]) -> Request {
    Request::Reboot(Reboot {
        servers: servers.to_vec(),
        ..Reboot::new(POOL.parse().unwrap())
    })
}

pub(super) fn started(site: &TestSite, run: RunId, action: Action) -> Vec<ServerName> {
    let run = site.run(run);
    let steps = run
        .progress()
        .filter(|(step, it)| step.action == action && it.attempt > 0);
    steps.map(|it| it.0.target.clone()).collect()
}

pub(super) async fn wait_for_hold(site: &TestSite, run: RunId, text: &str) {
    site.wait_until(text, |snapshot| {
        let mut held = snapshot.runs[&run].held_steps();
        held.any(|it| it.reason.contains(text)).then_some(())
    })
    .await;
}

pub(super) async fn assert_ends(site: &TestSite, run: RunId, expected: Outcome) {
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, expected, "{}", describe_run(&site.run(run)));
    assert_eq!(cordoned(site), [""; 0]);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn next_batch_waits_for_a_workload_until_it_is_forced() {
    let site = TestSite::small();
    let _captain = site.captain();
    let servers = &workers(&site)[..2];
    add_pod(&site, "shop/db", &servers[0]);
    cluster(&site, |it| it.awaiting_volume.push("shop/db"));
    super::results::evict_first(&site).await;
    let run = site.start(reboot(servers)).await;
    wait_for_hold(&site, run, "shop/Deployment/db (0 of 1").await;
    site.idle_until("paused", |it| it.runs[&run].paused.clone())
        .await;
    assert_eq!(started(&site, run, Action::Cordon), servers[..1]);

    let server = servers[1].clone();
    let reply = site.run(run).held_step(&server).unwrap().force();
    let typed = site
        .run(run)
        .force_confirmation(&server, site.pool(POOL).unwrap().settings.protected);
    site.submit(CommandKind::Decide(AnswerRequest { run, server, reply }).typed(Some(typed)))
        .await;
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(matches!(outcome, Outcome::Degraded(_)), "{outcome:?}");
    assert_eq!(started(&site, run, Action::Reboot), servers);

    let progress = RunProgress::new(&site.run(run), site.sim.clock.now());
    let forced = progress.servers.iter().filter(|server| {
        let mut cells = server.cells.iter().flatten();
        cells.any(|cell| cell.state == PhaseState::Forced)
    });
    assert!(forced.map(|server| &server.name).eq(&servers[1..]));
}

#[tokio::test(start_paused = true)]
async fn alert_for_a_dead_worker_suggests_no_resize_beside_a_paused_run() {
    let site = TestSite::small();
    let _captain = site.captain();
    configure(&site, |update| update.gates = Some(vec![GATE.to_owned()])).await;
    close_gate(&site);
    let servers = workers(&site);
    let run = site.start(reboot(&servers[..1])).await;
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
    site.sim.power_off(&servers[1]);
    let replace = format!("server replace {}", servers[1]);
    let hint = site
        .wait_until("the alert", |_| {
            let alerts = FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts;
            let mut hints = alerts.iter().map(|alert| alert.hint.to_string());
            hints.find(|hint| hint.contains(&replace))
        })
        .await;
    assert!(!hint.contains("pool resize"), "{hint}");
}

#[tokio::test(start_paused = true)]
async fn shrink_waits_at_the_pools_gate_between_removals() {
    let site = TestSite::new(24, 7);
    let _captain = site.captain();
    configure(&site, |it| it.gates = Some(vec![GATE.to_owned()])).await;
    let request = Resize {
        remove: workers(&site).into_iter().take(2).collect(),
        ..Resize::unchanged(POOL.parse().unwrap())
    };
    let slow = pooldeck_sim::ScriptFault::Slow(20);
    site.sim.inject_fault(
        &workers(&site)[0],
        "stop-kubelet",
        pooldeck_model::ScriptVerb::Apply,
        slow,
        1,
    );
    let run = site.start(request.into()).await;
    site.wait_until("a removal", |_| {
        started(&site, run, Action::StopKubelet).pop()
    })
    .await;
    close_gate(&site);
    wait_for_hold(&site, run, "storage").await;
    site.idle_for(Duration::from_mins(10)).await;
    assert_eq!(started(&site, run, Action::Drain).len(), 1);
    cluster(&site, |it| it.closed_gates.clear());
    assert_ends(&site, run, Outcome::Succeeded).await;
}

#[tokio::test(start_paused = true)]
async fn cancelling_at_a_closed_gate_ends_the_run_at_once() {
    let site = TestSite::small();
    let _captain = site.captain();
    configure(&site, |it| it.gates = Some(vec![GATE.to_owned()])).await;
    close_gate(&site);
    let run = site.start(reboot(&workers(&site))).await;
    wait_for_hold(&site, run, "storage").await;
    let cancelled_at = site.sim.clock.now();
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_ends(&site, run, Outcome::Cancelled).await;
    assert!(site.run(run).last_event_at < cancelled_at + SignedDuration::from_secs(30));
}

#[tokio::test(start_paused = true)]
async fn node_with_awaited_pods_goes_last_and_is_drained_at_the_limit() {
    let site = TestSite::small();
    let _captain = site.captain();
    configure(&site, |it| {
        it.wait_for = Some(vec!["app=train".to_owned()]);
        it.wait_limit = "10m".parse().ok();
    })
    .await;
    let servers = &workers(&site)[..2];
    add_pod(&site, "ml/train", &servers[0]);
    site.wait_until("the pod is observed", |it| {
        let node = it
            .observed
            .pools
            .get(POOL)?
            .nodes
            .get(servers[0].as_str())?;
        node.evictable.as_ref()?.awaited.first().cloned()
    })
    .await;
    let run = site.start(reboot(servers)).await;
    let cautions = site.run(run).plan().summary.cautions.join("\n");
    assert!(cautions.contains("ml/train-"), "{cautions}");
    wait_for_hold(&site, run, "pod ml/train-").await;
    assert_eq!(started(&site, run, Action::Reboot), servers[1..]);
    site.idle_for(Duration::from_mins(9)).await;
    assert_eq!(started(&site, run, Action::Drain), servers[1..]);
    assert_ends(&site, run, Outcome::Succeeded).await;
}

pub(super) async fn automatic_run(site: &TestSite, after: Option<RunId>) -> RunId {
    site.wait_until("auto-patch", |snapshot| {
        let mut runs = snapshot.runs.values().filter(|it| Some(it.id()) > after);
        Some(
            runs.find(|it| it.automation() == Some(Automation::AutoPatch))?
                .id(),
        )
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn window_uncordons_unfinished_servers_and_the_next_one_patches_them() {
    let site = TestSite::small();
    let servers = &workers(&site)[..2];
    for server in servers {
        site.sim
            .machine(server, |it| it.disk.os_updates.push("openssl"));
    }
    add_pod(&site, "ml/train", &servers[0]);
    let open_window = async || {
        let [start, end] = [3, 10].map(|it| site.sim.clock.now() + SignedDuration::from_mins(it));
        let (opens, closes) = (start.strftime("%a %H:%M"), end.strftime("%H:%M"));
        configure(&site, |it| {
            it.window = Some(format!("{opens}-{closes} UTC"));
            it.auto_patch = Some(AutomationMode::Auto);
            it.wait_for = Some(vec!["app=train".to_owned()]);
            // The other worker goes first, so the window closes before this limit.
            it.wait_limit = "415s".parse().ok();
        })
        .await;
    };
    let _captain = site.captain();
    open_window().await;
    let first = automatic_run(&site, None).await;
    assert_ends(
        &site,
        first,
        Outcome::SucceededWithout(servers[..1].to_vec()),
    )
    .await;
    assert_eq!(started(&site, first, Action::Reboot), servers[1..]);
    assert!(site.has_alert("web/skipped-members"));

    cluster(&site, |it| it.scale_down("ml/train", 0));
    open_window().await;
    let second = automatic_run(&site, Some(first)).await;
    assert_ends(&site, second, Outcome::Succeeded).await;
    assert_eq!(started(&site, second, Action::Reboot), servers[..1]);
    site.wait_until("caught up", |_| {
        (!site.has_alert("web/skipped-members")).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn workload_that_a_drain_would_break_delays_only_its_own_server() {
    let site = TestSite::small();
    let servers = &workers(&site)[..2];
    for server in servers {
        site.sim
            .machine(server, |host| host.disk.os_updates.push("openssl"));
    }
    add_pod(&site, "shop/broken", &servers[0]);
    let problem = ReplacementProblem::CannotStart("Secret key does not exist".to_owned());
    cluster(&site, |cluster| {
        let problems = &mut cluster.replacement_problems;
        problems.insert("shop/broken".to_owned(), problem);
    });

    let _captain = site.captain();
    configure(&site, |update| {
        update.window = Some("Mon-Sun 00:00-23:59 UTC".to_owned());
        update.auto_patch = Some(AutomationMode::Auto);
    })
    .await;
    let first = automatic_run(&site, None).await;
    assert_ends(&site, first, Outcome::Succeeded).await;
    assert_eq!(started(&site, first, Action::Reboot), servers[1..]);

    let harm = "would break shop/broken";
    site.expect_decision(Automation::AutoPatch, DecisionState::Blocked, harm)
        .await;

    // The server follows in the same window, once its workload has been checked again.
    cluster(&site, |cluster| cluster.replacement_problems.clear());
    site.idle_for(Duration::from_mins(5)).await;
    let second = automatic_run(&site, Some(first)).await;
    assert_ends(&site, second, Outcome::Succeeded).await;
    assert_eq!(started(&site, second, Action::Reboot), servers[..1]);
}

#[tokio::test(start_paused = true)]
async fn failure_after_the_last_batch_stops_automatic_patching() {
    let site = TestSite::small();
    let server = &workers(&site)[0];
    let publish = || {
        site.sim
            .machine(server, |it| it.disk.os_updates.push("openssl"))
    };
    publish();
    let _captain = site.captain();
    configure(&site, |it| {
        it.window = Some("Mon-Sun 00:00-23:59 UTC".to_owned());
        it.auto_patch = Some(AutomationMode::Auto);
        it.gates = Some(vec![GATE.to_owned()]);
        it.gate_timeout = Some("1m".parse().unwrap());
    })
    .await;
    let run = automatic_run(&site, None).await;
    site.wait_until("reboot", |_| started(&site, run, Action::Reboot).pop())
        .await;
    close_gate(&site);
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Failed(_)
    ));
    assert_eq!(cordoned(&site), Vec::<String>::new());

    publish();
    site.submit(CommandKind::CheckPackages("web".parse().unwrap()))
        .await;
    site.expect_decision(
        Automation::AutoPatch,
        DecisionState::Proposed,
        "needs confirmation",
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn listed_containerd_is_installed_together_with_flannel() {
    let site = TestSite::small();
    let _captain = site.captain();
    let choices = || {
        let upgrades = AvailableUpgrades::new(&site.snapshot(), &site.pool(POOL).unwrap());
        upgrades
            .components
            .into_iter()
            .find(|it| it.name == "containerd")?
            .available
    };
    site.wait_until("probed", |it| {
        it.observed.facts(&workers(&site)[0]).map(drop)
    })
    .await;
    site.submit(CommandKind::CheckPackages(POOL.parse().unwrap()))
        .await;
    let request = Upgrade {
        flannel: true,
        ..choices().unwrap().remove(0).request
    };
    let run = site.start(request.into()).await;
    assert_ends(&site, run, Outcome::Succeeded).await;
    let members = site.pool(POOL).unwrap().members.len();
    assert_eq!(started(&site, run, Action::UpgradeFlannel).len(), members);
    site.wait_until("up to date", |_| choices().filter(Vec::is_empty))
        .await;
}
