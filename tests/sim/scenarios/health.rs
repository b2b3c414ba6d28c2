//! Faults of etcd and of nodes: their alerts, the quorum check, and their repairs.

use std::{num::NonZeroUsize, time::Duration};

use pooldeck_model::{
    Automation, AutomationMode, Bytes, ConnectErrorKind, Diagnostic, ScriptVerb, ServerName,
    cluster::{
        cluster_health::{BrokenWebhook, ElectedComponent, UnavailableApi},
        etcd::EtcdAlarm,
        logs::{LogQuery, LogSource},
    },
    host::power::PowerAction,
};
use pooldeck_planner::{
    ops::{Reboot, Repair, RepairPool, Request, Restart, TestPool},
    plan::{Action, Confirmation},
};
use pooldeck_sim::{Clock, ScriptFault, fleet};
use pooldeck_state::{
    run::{Outcome, StepState, StepTimings},
    store::{
        command::{CommandKind, CommandResult},
        decision::DecisionState,
    },
};
use pooldeck_status::{Alert, AlertKind, FleetStatus, PoolState, review::PlanReview};
use tokio::time::{Instant, sleep};

use crate::support::{
    automation::sleep_minutes,
    control_planes::{VIP, create_with, resize_to},
    site::{TestSite, resize, step_state},
};

const POOL: &str = "ha";
const STALE_ID: u64 = 0xdead_beef;

/// Returns a site with a captain, and a healthy pool with one worker.
async fn site(control_planes: u8) -> TestSite {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let site = TestSite::populated(fleet::generate(6, 3, clock).unwrap(), |_, _| ());
    site.captain();
    site.wait_until("inventory loaded", |it| {
        (!it.fleet.servers.is_empty()).then_some(())
    })
    .await;
    let run = site
        .start(create_with(POOL, control_planes, Some(VIP)))
        .await;
    site.expect_success(run).await;
    sleep_minutes(1).await;
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);
    site
}

fn status(site: &TestSite) -> FleetStatus {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

fn add_stale_member(site: &TestSite) {
    let host = "198.19.0.230".to_owned();
    site.sim
        .cluster(POOL, |it| it.stale_members.insert(STALE_ID, host))
        .unwrap();
}

fn reboot(server: &ServerName) -> Request {
    Request::Reboot(Reboot {
        pool: POOL.parse().unwrap(),
        max_unavailable: NonZeroUsize::MIN,
        update_os: false,
        if_needed: false,
        in_window: false,
        servers: vec![server.clone()],
    })
}

fn repair_pool() -> Request {
    let (pool, keep_members) = (POOL.parse().unwrap(), false);
    RepairPool { pool, keep_members }.into()
}

fn repair(server: &ServerName) -> Request {
    let (pool, server) = (POOL.parse().unwrap(), server.clone());
    Repair {
        pool,
        server,
        reboot: false,
    }
    .into()
}

/// Returns the alert, which must be raised within a minute and make the pool unhealthy.
async fn expect_alert(site: &TestSite, id: &str) -> Alert {
    let started = Instant::now();
    let alert = site
        .wait_until(id, |_| status(site).alert(&id.parse().unwrap()).cloned())
        .await;
    assert!(
        started.elapsed() <= Duration::from_mins(1),
        "{id}: {:?}",
        started.elapsed()
    );
    assert_ne!(status(site).pools[0].state, PoolState::Ok);
    alert
}

async fn expect_repair(site: &TestSite, request: Request) {
    site.expect_success(site.start(request).await).await;
    sleep_minutes(1).await;
    let status = status(site);
    assert_eq!(
        (status.pools[0].state, &status.alerts[..]),
        (PoolState::Ok, &[][..])
    );
    site.assert_consistent();
}

async fn refusal(site: &TestSite, request: Request) -> String {
    site.try_start(&request).await.unwrap_err().summary()
}

#[tokio::test(start_paused = true)]
async fn stale_member_never_lets_a_reboot_lose_quorum() {
    let site = site(3).await;
    let target = site.control_planes(POOL)[2].clone();
    let plan = site.plan(&reboot(&target)).await.unwrap();
    let checks = PlanReview::new(&plan, &StepTimings::default()).checks;
    assert!(checks.iter().any(|it| it.text == "etcd keeps quorum"));

    // The member appears after the confirmation, so only the step's own check can notice it.
    site.delay_next_cordon(POOL);
    let run = site.start(reboot(&target)).await;
    add_stale_member(&site);
    for _ in 0..300 {
        sleep(Duration::from_secs(1)).await;
        assert!(
            site.sim.with(|world| world.cluster_of(POOL)).is_some(),
            "etcd lost quorum"
        );
    }
    let StepState::Failed { reason } = step_state(&site.run(run), Action::Reboot, &target) else {
        panic!("the reboot did not fail");
    };
    assert!(
        reason.summary().contains("deadbeef at 198.19.0.230"),
        "{reason}"
    );
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    site.wait_for_outcome(run).await;
    sleep_minutes(1).await;

    assert!(
        refusal(&site, reboot(&target))
            .await
            .contains("2 of 4 etcd voters")
    );
    assert!(
        refusal(&site, resize_to(POOL, 5))
            .await
            .contains("deadbeef")
    );
    expect_repair(&site, repair_pool()).await;
    expect_repair(&site, reboot(&target)).await;
}

#[tokio::test(start_paused = true)]
async fn confirmation_inspects_etcd_again() {
    let site = site(3).await;
    let request = reboot(&site.control_planes(POOL)[0]);
    let plan = Box::new(site.plan(&request).await.unwrap());
    add_stale_member(&site);
    let typed = Some(POOL.to_owned());
    let result = site.submit(CommandKind::Confirm(plan).typed(typed)).await;
    assert!(
        matches!(&result, CommandResult::Rejected(it) if it.message.contains("lose quorum")),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn power_loss_that_ends_quorum_needs_the_name_of_the_pool() {
    let site = site(3).await;
    let server = site.control_planes(POOL)[0].clone();
    let cycle = |typed: &str| {
        CommandKind::Power {
            server: server.clone(),
            action: PowerAction::Cycle,
        }
        .typed(Some(typed.to_owned()))
    };
    add_stale_member(&site);
    let result = site.submit(cycle(server.as_str())).await;
    assert!(
        matches!(&result, CommandResult::Rejected(it) if it.message.contains("quorum")),
        "{result:?}"
    );
    assert!(matches!(
        site.submit(cycle(POOL)).await,
        CommandResult::Done(_)
    ));
}

#[tokio::test(start_paused = true)]
async fn auto_heal_clears_an_alarm_but_only_proposes_to_remove_a_member() {
    let site = site(3).await;
    site.configure(POOL, |it| it.auto_heal = AutomationMode::Auto);
    site.sim.cluster(POOL, |it| {
        (it.etcd_alarm, it.etcd_size) = (Some(EtcdAlarm::NoSpace), Bytes::gib(2));
    });
    assert!(
        expect_alert(&site, "ha/etcd-alarm")
            .await
            .hint
            .contains("pool repair ha")
    );
    assert!(
        refusal(&site, resize(POOL, "+16"))
            .await
            .contains("NOSPACE")
    );
    site.expect_runs(&["heal: pool"]).await;
    sleep_minutes(1).await;
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);

    add_stale_member(&site);
    expect_alert(&site, "ha/etcd-extra-member").await;
    site.expect_decision(
        Automation::AutoHeal,
        DecisionState::Proposed,
        "needs confirmation",
    )
    .await;
    site.idle_for(Duration::from_mins(70)).await;
    assert_eq!(site.automatic_runs(), ["heal: pool"]);
    assert_ne!(
        site.plan(&repair_pool()).await.unwrap().summary.confirm,
        Confirmation::Yes
    );
}

#[tokio::test(start_paused = true)]
async fn auto_heal_restarts_keepalived_on_a_standby() {
    let site = site(3).await;
    site.configure(POOL, |it| it.auto_heal = AutomationMode::Auto);
    let server = site.control_planes(POOL)[2].clone();
    site.sim
        .machine(&server, |it| it.boot.keepalived_stopped = true);
    let alert = expect_alert(&site, "ha/vip-failover").await;
    assert!(alert.message.contains(server.as_str()), "{alert:?}");
    site.expect_runs(&["heal: pool"]).await;
    sleep_minutes(1).await;
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);
}

#[tokio::test(start_paused = true)]
async fn auto_heal_registers_the_only_control_plane_again() {
    let site = site(1).await;
    site.configure(POOL, |it| it.auto_heal = AutomationMode::Auto);
    let server = site.control_planes(POOL)[0].clone();
    site.sim
        .cluster(POOL, |it| it.nodes.remove(server.as_str()));
    expect_alert(&site, &format!("{server}/node-missing")).await;
    site.idle_for(Duration::from_mins(15)).await;
    assert_eq!(site.automatic_runs().len(), 1);
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);
}

#[tokio::test(start_paused = true)]
async fn nearly_full_database_is_repaired_and_corruption_is_not() {
    let site = site(1).await;
    site.sim
        .cluster(POOL, |it| it.etcd_size = Bytes(1800 << 20));
    assert!(
        expect_alert(&site, "ha/etcd-size")
            .await
            .message
            .contains("87%")
    );
    expect_repair(&site, repair_pool()).await;
    site.sim
        .cluster(POOL, |it| it.etcd_alarm = Some(EtcdAlarm::Corrupt));
    assert!(
        expect_alert(&site, "ha/etcd-alarm")
            .await
            .hint
            .contains("pool restore")
    );
    assert!(refusal(&site, repair_pool()).await.contains("CORRUPT"));
}

#[tokio::test(start_paused = true)]
async fn each_node_fault_gets_its_own_remedy() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let expect = async |kind: &str, remedy: &str| {
        let alert = expect_alert(&site, &format!("{worker}/{kind}")).await;
        assert!(alert.hint.contains(remedy), "{alert:?}");
        expect_repair(&site, repair(&worker)).await;
    };
    site.sim
        .cluster(POOL, |it| it.nodes.remove(worker.as_str()));
    expect("node-missing", "register its Node again").await;
    site.sim
        .machine(&worker, |it| it.disk.certificates.kubelet_expired = true);
    expect("kubelet-certificate", "renew its kubelet certificate").await;
    let problem = Some("it has no CNI pod".to_owned());
    site.sim.cluster(POOL, |it| {
        it.nodes.get_mut(worker.as_str()).unwrap().network_problem = problem;
    });
    expect("pod-network", "or try `pooldeck server repair").await;
    site.sim.machine(&worker, |it| it.boot.kubelet = false);
    expect("not-ready", "restart its kubelet").await;
}

#[tokio::test(start_paused = true)]
async fn network_restart_for_an_unknown_cause_is_only_proposed_with_a_warning() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    site.configure(POOL, |settings| settings.auto_heal = AutomationMode::Auto);
    site.sim.cluster(POOL, |cluster| {
        let node = cluster.nodes.get_mut(worker.as_str()).unwrap();
        node.network_problem = Some("pod a/b cannot start".to_owned());
    });

    site.expect_decision(Automation::AutoHeal, DecisionState::Proposed, "worse")
        .await;
    site.expect_runs(&[]).await;

    let plan = site.plan(&repair(&worker)).await.unwrap();
    let warnings = format!("{:?}", plan.summary.warnings);
    assert!(warnings.contains("worse"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn alert_lasts_while_its_repair_runs() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let id = format!("{worker}/not-ready");
    site.sim.machine(&worker, |host| host.boot.kubelet = false);
    expect_alert(&site, &id).await;
    sleep_minutes(1).await;

    // The simulated restart can take less time than `wait_until` sleeps.
    let run = site.start(repair(&worker)).await;
    let is_ready = || site.snapshot().observed.pools[POOL].nodes[worker.as_str()].ready;
    let mut hints = String::new();
    while site.run(run).is_open() && !is_ready() {
        let alert = status(&site).alert(&id.parse().unwrap()).cloned();
        hints += &alert.unwrap().hint.to_string();
        sleep(Duration::from_millis(100)).await;
    }
    assert!(hints.contains("is repairing it"), "{hints}");
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn repair_fails_if_the_ready_node_fails_its_smoke_test() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    site.sim.machine(&worker, |it| {
        (it.boot.kubelet, it.faults.drops_pod_traffic) = (false, true);
    });
    expect_alert(&site, &format!("{worker}/not-ready")).await;
    let outcome = site
        .wait_for_outcome(site.start(repair(&worker)).await)
        .await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    assert_eq!(site.workers(POOL), [worker]);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn node_that_fails_the_pool_test_is_faulty_until_it_passes() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let test = || {
        Request::from(TestPool {
            pool: POOL.parse().unwrap(),
            servers: vec![worker.clone()],
        })
    };
    site.sim
        .machine(&worker, |host| host.faults.drops_pod_traffic = true);
    let outcome = site.wait_for_outcome(site.start(test()).await).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    site.sim
        .machine(&worker, |host| host.faults.drops_pod_traffic = false);
    site.idle_for(Duration::from_mins(5)).await;
    expect_cause(&site, &worker, "failed its test").await;
    assert_ne!(status(&site).pools[0].state, PoolState::Ok);
    expect_repair(&site, test()).await;
}

#[tokio::test(start_paused = true)]
async fn pool_test_that_no_node_passes_blames_no_node() {
    let site = site(1).await;
    for name in site.pool(POOL).unwrap().members.keys() {
        site.sim
            .machine(name, |host| host.faults.stale_proxy_rules = true);
    }
    let run = site
        .start(site.request("pool test", &[("pool", POOL)]))
        .await;
    site.wait_for_outcome(run).await;
    sleep_minutes(1).await;

    assert!(site.has_alert(&format!("run-{run}/failed")));
    let servers = status(&site).servers;
    assert!(servers.iter().all(|server| server.fault.is_none()));
}

#[tokio::test(start_paused = true)]
async fn only_the_pool_test_creates_a_service() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let test = || {
        Request::from(TestPool {
            pool: POOL.parse().unwrap(),
            servers: Vec::new(),
        })
    };
    site.sim
        .machine(&worker, |host| host.faults.stale_proxy_rules = true);
    site.expect_success(site.start(reboot(&worker)).await).await;
    sleep_minutes(1).await;

    let outcome = site.wait_for_outcome(site.start(test()).await).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    expect_cause(&site, &worker, "cannot reach a new Service").await;

    site.sim
        .machine(&worker, |host| host.faults.stale_proxy_rules = false);
    expect_repair(&site, test()).await;
}

#[tokio::test(start_paused = true)]
async fn broken_webhook_withdraws_the_promise_that_pods_reschedule() {
    let site = site(3).await;
    let webhook = BrokenWebhook {
        configuration: "validatingwebhookconfiguration site".to_owned(),
        name: "pods.example.org".to_owned(),
        problem: "its Service policy/engine has no ready endpoint".to_owned(),
        rejects_pods: true,
    };
    site.sim
        .cluster(POOL, |it| it.broken_webhooks.push(webhook));
    expect_alert(&site, "ha/webhook").await;
    let plan = site.plan(&reboot(&site.workers(POOL)[0])).await.unwrap();
    let review = PlanReview::new(&plan, &StepTimings::default());
    assert!(
        review
            .risks
            .iter()
            .any(|it| it.text.contains("pods.example.org")),
        "{review:?}"
    );
    assert!(
        !review
            .checks
            .iter()
            .any(|it| it.text.contains("reschedule")),
        "{review:?}"
    );
}

fn alert_ids(site: &TestSite) -> Vec<String> {
    let alerts = status(site).alerts;
    alerts
        .iter()
        .map(|alert| alert.id.as_str().to_owned())
        .collect()
}

fn add_unavailable_api(site: &TestSite, lacks_backend: bool) {
    let api = UnavailableApi {
        name: "v1beta1.custom.metrics.k8s.io".to_owned(),
        problem: "it does not answer".to_owned(),
        since: Some(site.sim.clock.now()),
        lacks_backend,
    };
    site.sim
        .cluster(POOL, |cluster| cluster.unavailable_apis.push(api));
}

#[tokio::test(start_paused = true)]
async fn api_service_without_a_backend_is_named_and_blocks_no_run() {
    let site = site(1).await;
    add_unavailable_api(&site, true);

    let alert = expect_alert(&site, "ha/aggregated-api").await;
    let remedy = "`kubectl delete apiservice v1beta1.custom.metrics.k8s.io`";
    assert!(alert.hint.contains(remedy), "{alert:?}");

    let request = reboot(&site.workers(POOL)[0]);
    assert!(
        !site
            .plan(&request)
            .await
            .unwrap()
            .summary
            .pods_may_not_start
    );
    site.expect_success(site.start(request).await).await;

    site.sim
        .cluster(POOL, |cluster| cluster.unavailable_apis.clear());
    sleep_minutes(1).await;
    assert_eq!(status(&site).alerts, []);
}

#[tokio::test(start_paused = true)]
async fn api_service_with_a_pod_gets_time_to_start() {
    let site = site(1).await;
    add_unavailable_api(&site, false);

    sleep_minutes(5).await;
    assert_eq!(status(&site).alerts, []);

    sleep_minutes(2).await;
    assert_eq!(alert_ids(&site), ["ha/aggregated-api"]);
}

#[tokio::test(start_paused = true)]
async fn expired_lease_is_reported_unless_etcd_explains_it() {
    let site = site(1).await;
    site.sim.cluster(POOL, |cluster| {
        cluster.leaderless.push(ElectedComponent::Scheduler);
    });

    // An election takes a moment.
    sleep(Duration::from_secs(30)).await;
    assert_eq!(status(&site).alerts, []);

    sleep_minutes(1).await;
    let alert = expect_alert(&site, "ha/leader-election").await;
    let server = site.control_planes(POOL)[0].clone();
    let logs = format!("`pooldeck server logs {server} kube-scheduler`");
    assert!(alert.hint.contains(&logs), "{alert:?}");
    let plan = site.plan(&reboot(&site.workers(POOL)[0])).await.unwrap();
    assert!(plan.summary.pods_may_not_start);

    site.sim.cluster(POOL, |cluster| {
        cluster.etcd_alarm = Some(EtcdAlarm::NoSpace);
    });
    sleep_minutes(1).await;
    assert_eq!(alert_ids(&site), ["ha/etcd-alarm"]);

    site.sim.cluster(POOL, |cluster| {
        cluster.etcd_alarm = None;
        cluster.leaderless.clear();
    });
    sleep_minutes(1).await;
    assert_eq!(status(&site).alerts, []);
}

#[tokio::test(start_paused = true)]
async fn stalls_stay_reported_between_episodes_and_through_a_run() {
    const ALERT: [&str; 1] = ["ha/unstable-control-plane"];
    let site = site(1).await;
    sleep_minutes(1).await;

    for _ in 0..2 {
        assert_eq!(status(&site).alerts, []);
        site.sim.cluster(POOL, |cluster| cluster.etcd_stalls += 1);
        sleep_minutes(3).await;
    }
    assert_eq!(alert_ids(&site), ALERT);
    assert_ne!(status(&site).pools[0].state, PoolState::Ok);

    let run = site.start(reboot(&site.workers(POOL)[0])).await;
    site.expect_success(run).await;
    assert_eq!(alert_ids(&site), ALERT);

    sleep_minutes(8).await;
    assert_eq!(status(&site).alerts, []);
}

#[tokio::test(start_paused = true)]
async fn run_does_not_hide_an_older_fault() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    site.sim
        .machine(&worker, |host| host.faults.leftover_cni = true);
    sleep_minutes(2).await;
    let alert = format!("{worker}/pod-network");

    let restart = Restart {
        pool: POOL.parse().unwrap(),
        max_unavailable: NonZeroUsize::MIN,
    };
    site.start(restart.into()).await;
    for _ in 0..120 {
        assert!(alert_ids(&site).contains(&alert));
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn confirmed_downtime_raises_no_alert() {
    for control_planes in [1, 3] {
        let site = site(control_planes).await;
        let run = site.start(reboot(&site.control_planes(POOL)[0])).await;
        for _ in 0..240 {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(status(&site).alerts, []);
        }
        site.expect_success(run).await;
    }
}

#[tokio::test(start_paused = true)]
async fn changing_the_control_planes_raises_no_fault() {
    let site = site(1).await;
    for count in [3, 1] {
        let run = site.start(resize_to(POOL, count)).await;
        for _ in 0..180 {
            sleep(Duration::from_secs(1)).await;
            let alerts = status(&site).alerts;
            assert!(
                !alerts
                    .iter()
                    .any(|it| matches!(it.kind, AlertKind::Fault(_))),
                "{alerts:?}"
            );
        }
        site.expect_success(run).await;
    }
}

#[tokio::test(start_paused = true)]
async fn etcd_that_cannot_be_inspected_is_unknown_and_blocks_restarts() {
    let site = site(3).await;
    let planes = site.control_planes(POOL);
    let mut snapshot = site.snapshot();
    snapshot.observed.pools.get_mut(POOL).unwrap().inspection = None;
    let now = site.sim.clock.now();
    let planned = pooldeck_planner::ops::plan(
        &snapshot.fleet,
        &snapshot.observed,
        &reboot(&planes[0]),
        now,
        &pooldeck_planner::plan::Site::default(),
    );
    assert!(
        Diagnostic::from(planned.unwrap_err())
            .message
            .contains("unknown")
    );
    assert_eq!(
        FleetStatus::new(snapshot, now).pools[0].state,
        PoolState::Unknown
    );

    // One reachable control plane reports on all of them.
    site.sim
        .set_connect_error(&planes[0], Some(ConnectErrorKind::Unreachable));
    site.idle_for(Duration::from_mins(3)).await;
    assert_eq!(
        status(&site).pools[0]
            .etcd
            .as_ref()
            .unwrap()
            .voters()
            .healthy,
        3
    );
}

/// Waits for the alert of `server` that contains `cause`.
async fn expect_cause(site: &TestSite, server: &ServerName, cause: &str) -> Alert {
    site.wait_until(cause, |_| {
        let mut alerts = status(site).alerts.into_iter();
        alerts.find(|alert| alert.subject == server.as_str() && alert.message.contains(cause))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn crashing_api_server_is_explained_by_its_edited_manifest() {
    let site = site(3).await;
    let planes = site.control_planes(POOL);
    site.sim
        .machine(&planes[2], |host| host.faults.edited_manifest = true);
    site.idle_for(Duration::from_mins(2)).await;
    let alert = expect_cause(&site, &planes[2], "`unknown flag: --verbose`").await;
    assert!(
        alert.hint.contains("restore its configuration"),
        "{alert:?}"
    );
    let query = LogQuery {
        source: LogSource::KubeApiserver,
        ..LogQuery::default()
    };
    let log =
        pooldeck_captain::services::logs::tail(&site.sim, &site.snapshot(), &planes[2], &query)
            .await
            .unwrap();
    let on_worker = pooldeck_captain::services::logs::tail(
        &site.sim,
        &site.snapshot(),
        &site.workers(POOL)[0],
        &query,
    )
    .await;
    assert!(on_worker.unwrap_err().summary().contains("is a worker"));
    assert_eq!(
        log.lines.last().unwrap().text,
        "Error: unknown flag: --verbose"
    );
    assert_eq!(
        alert.hint.remedies()[0].to_string(),
        format!("server repair {}", planes[2])
    );
    let refusal = refusal(&site, reboot(&planes[0])).await;
    assert!(refusal.contains("kube-apiserver exits"), "{refusal}");
    expect_repair(&site, repair(&planes[2])).await;

    // A remedy that has worked is recommended again.
    site.sim
        .machine(&planes[2], |host| host.faults.edited_manifest = true);
    site.idle_for(Duration::from_mins(2)).await;
    let again = expect_cause(&site, &planes[2], "`unknown flag: --verbose`").await;
    assert!(
        again.hint.contains("restore its configuration"),
        "{again:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn damaged_etcd_member_is_rebuilt_only_after_a_typed_confirmation() {
    let site = site(3).await;
    let server = site.control_planes(POOL)[1].clone();
    site.sim
        .machine(&server, |host| host.faults.damaged_etcd = true);
    site.idle_for(Duration::from_mins(2)).await;
    let alert = expect_cause(&site, &server, "etcd exits with status 2").await;
    assert!(alert.hint.contains("rebuild its etcd member"), "{alert:?}");
    let plan = site.plan(&repair(&server)).await.unwrap();
    assert_ne!(plan.summary.confirm, Confirmation::Yes);
    expect_repair(&site, repair(&server)).await;
}

#[tokio::test(start_paused = true)]
async fn reinstalled_member_joins_again_with_its_new_machine_id() {
    let site = site(3).await;
    let servers = [
        site.workers(POOL).remove(0),
        site.control_planes(POOL).remove(0),
    ];
    for (server, digit) in servers.into_iter().zip(["e", "f"]) {
        site.sim
            .machine(&server, |host| host.hardware.machine.0 = digit.repeat(32));
        site.lose(&[], std::slice::from_ref(&server)).await;
        site.idle_for(Duration::from_mins(2)).await;
        assert_eq!(
            first_remedies(&site, &server),
            [format!("server repair {server}")]
        );
        let plan = site.plan(&repair(&server)).await.unwrap();
        assert_ne!(plan.summary.confirm, Confirmation::Yes);
        let unknown = plan.summary.unknown.concat();
        assert!(!unknown.contains("no SSH connection"), "{unknown}");
        expect_repair(&site, repair(&server)).await;
        assert_eq!(site.snapshot().fleet.machines[&server].0, digit.repeat(32));
    }
}

/// Returns the first command that each of the server's alerts suggests, without duplicates.
fn first_remedies(site: &TestSite, server: &ServerName) -> Vec<String> {
    let mut remedies = Vec::new();
    for alert in status(site).alerts {
        if alert.subject == server.as_str() {
            let first = alert.hint.remedies().first();
            remedies.push(first.map_or_else(
                || alert.hint.to_string(),
                |remedy| format!("{} {}", remedy.command, remedy.arguments.join(" ")),
            ));
        }
    }
    remedies.dedup();
    remedies
}

#[tokio::test(start_paused = true)]
async fn reinstalled_worker_is_offered_a_repair_at_every_stage() {
    // With a second worker, the alert could also suggest removing this one.
    let site = TestSite::uniform(&[(POOL, 2)], 1);
    site.captain();
    sleep_minutes(1).await;
    let worker = site.workers(POOL).remove(0);
    let offered = [format!("server repair {worker}")];

    for has_new_identity in [false, true] {
        site.lose(&[], std::slice::from_ref(&worker)).await;
        if has_new_identity {
            site.sim
                .machine(&worker, |host| host.hardware.machine.0 = "e".repeat(32));
            site.sim
                .set_connect_error(&worker, Some(ConnectErrorKind::HostKeyChanged));
            site.idle_for(Duration::from_mins(2)).await;
            assert_eq!(first_remedies(&site, &worker), offered);
            let error = site.try_start(&repair(&worker)).await.unwrap_err();
            assert!(error.hint.unwrap().contains("server trust"));

            site.sim.set_connect_error(&worker, None);
            site.submit(CommandKind::Trust(worker.clone())).await;
        }

        site.idle_for(Duration::from_mins(2)).await;
        assert_eq!(first_remedies(&site, &worker), offered);
        site.expect_success(site.start(repair(&worker)).await).await;
        sleep_minutes(1).await;
        assert_eq!(first_remedies(&site, &worker), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn reinstalled_only_control_plane_is_offered_a_restore() {
    let site = site(1).await;
    let server = site.control_planes(POOL).remove(0);
    let offered = [format!("pool restore {POOL} --from BACKUP")];

    site.lose(&[], std::slice::from_ref(&server)).await;
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(first_remedies(&site, &server), offered);

    site.sim
        .machine(&server, |host| host.hardware.machine.0 = "e".repeat(32));
    site.idle_for(Duration::from_mins(6)).await;
    assert_eq!(first_remedies(&site, &server), offered);
}

#[tokio::test(start_paused = true)]
async fn machine_of_another_server_is_never_accepted() {
    let site = site(1).await;
    let (worker, fleet) = (site.workers(POOL).remove(0), site.snapshot().fleet);
    let (other, machine) = (fleet.machines.iter())
        .find(|(name, _)| fleet.pool_of(name).is_none())
        .unwrap();
    site.sim
        .machine(&worker, |host| host.hardware.machine = machine.clone());
    site.idle_for(Duration::from_mins(6)).await;
    let refusal = refusal(&site, repair(&worker)).await;
    assert!(
        refusal.contains(&format!("the machine of {other}")),
        "{refusal}"
    );
}

#[tokio::test(start_paused = true)]
async fn warning_of_the_next_boot_outlasts_a_repair_until_the_sites_file_changes() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let id = format!("{worker}/next-boot");
    let alert = || status(&site).alert(&id.parse().unwrap()).cloned();

    site.sim.machine(&worker, |host| {
        host.faults.boot_problems = vec![
            "sysctl net.ipv4.ip_forward /etc/sysctl.conf",
            "disabled kubelet",
        ];
    });
    let both = site.wait_until(&id, |_| alert()).await;
    assert!(both.message.starts_with("kubelet is disabled"), "{both:?}");
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);

    site.expect_success(site.start(repair(&worker)).await).await;
    sleep_minutes(1).await;
    let remaining = alert().unwrap();
    assert!(
        remaining.message.starts_with("/etc/sysctl.conf"),
        "{remaining:?}"
    );
    assert!(remaining.hint.remedies().is_empty(), "{remaining:?}");
    assert!(
        refusal(&site, repair(&worker))
            .await
            .contains("/etc/sysctl.conf")
    );

    site.sim
        .machine(&worker, |host| host.faults.boot_problems.clear());
    sleep_minutes(1).await;
    assert_eq!(alert(), None);
}

#[tokio::test(start_paused = true)]
async fn missing_package_hold_is_reported_outside_runs_until_a_repair() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let id = format!("{worker}/package-hold");
    let alert = || status(&site).alert(&id.parse().unwrap()).cloned();
    assert_eq!(alert(), None);

    site.sim
        .machine(&worker, |host| host.faults.unheld_kubelet = true);
    let raised = site.wait_until(&id, |_| alert()).await;
    assert!(raised.message.contains("kubelet"), "{raised:?}");
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);

    let (script, slow) = ("restore-configuration", ScriptFault::Slow(30));
    site.sim
        .inject_fault(&worker, script, ScriptVerb::Apply, slow, 1);
    let run = site.start(repair(&worker)).await;
    assert!(site.run(run).is_open());
    assert_eq!(alert(), None);

    site.expect_success(run).await;
    sleep_minutes(1).await;
    assert_eq!(alert(), None);
}

#[tokio::test(start_paused = true)]
async fn degraded_bond_is_reported_only_once_several_probes_have_found_it() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    let id = format!("{worker}/bond");
    let alert = || status(&site).alert(&id.parse().unwrap()).cloned();

    site.sim
        .machine(&worker, |host| host.faults.degraded_bond = true);
    sleep_minutes(5).await;
    assert_eq!(alert(), None);

    sleep_minutes(11).await;
    assert_eq!(alert().unwrap().message, "the link eno2 of bond0 is down");
    assert_eq!(status(&site).pools[0].state, PoolState::Ok);

    site.sim
        .machine(&worker, |host| host.faults.degraded_bond = false);
    sleep_minutes(6).await;
    assert_eq!(alert(), None);
}

#[tokio::test(start_paused = true)]
async fn leftover_cni_configuration_is_named_and_removed() {
    let site = site(1).await;
    let worker = site.workers(POOL)[0].clone();
    site.sim
        .machine(&worker, |host| host.faults.leftover_cni = true);

    let alert = expect_alert(&site, &format!("{worker}/pod-network")).await;

    assert!(alert.message.contains("10-calico.conflist"), "{alert:?}");
    expect_repair(&site, repair(&worker)).await;
}
