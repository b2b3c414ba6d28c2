//! What a run verifies after its changes: each node, and the workloads that it evicted.

use std::time::Duration;

use pooldeck_model::{Bytes, PoolUpdate, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Reboot, Request, TestPool},
    plan::Action,
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{AnswerRequest, Outcome, StepState},
    store::command::CommandKind,
};
use pooldeck_status::{FleetStatus, PoolState, doctor};

use super::patching::{configure, started};
use crate::support::{
    automation::sleep_minutes,
    backups::BackupDir,
    site::{TestSite, describe_run, step_state},
};

pub const POOL: &str = "web";
const ALERT: &str = "web/workload";

/// Returns a site whose workload `shop/page` has its only pods on the first of three workers.
pub fn site_with_replicas(replicas: usize) -> (TestSite, Vec<ServerName>) {
    let site = TestSite::uniform(&[(POOL, 3)], 0);
    let workers = site.workers(POOL);
    site.sim
        .deploy(POOL, "shop/page", replicas, None, (10, Bytes(1 << 20)));
    site.sim.cluster(POOL, |cluster| {
        for pod in cluster
            .pods
            .iter_mut()
            .filter(|pod| pod.workload == "shop/page")
        {
            (pod.node, pod.ready_at) = (Some(workers[0].to_string()), jiff::Timestamp::MIN);
        }
    });
    (site, workers)
}

/// Has drains evict a Deployment's only pod at once. They otherwise stop if its new pod fails.
pub async fn evict_first(site: &TestSite) {
    configure(site, |settings| settings.replace_first = Some(false)).await;
}

async fn start() -> (TestSite, Vec<ServerName>) {
    let (site, workers) = site_with_replicas(1);
    site.captain();
    sleep_minutes(1).await;
    evict_first(&site).await;
    (site, workers)
}

pub fn remove_image(site: &TestSite) {
    let now = site.sim.clock.now();
    (site.sim).cluster(POOL, |cluster| {
        cluster.missing_images.insert("shop/page".to_owned(), now)
    });
}

pub fn reboot(servers: &[ServerName]) -> Request {
    Request::Reboot(Reboot {
        servers: servers.to_vec(),
        ..Reboot::new(POOL.parse().unwrap())
    })
}

fn status(site: &TestSite) -> FleetStatus {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

async fn await_alert(site: &TestSite, id: &str, is_raised: bool) {
    site.wait_until(id, |_| (site.has_alert(id) == is_raised).then_some(()))
        .await;
}

async fn await_pause(site: &TestSite, run: RunId) {
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
}

pub async fn set_gate(site: &TestSite, gate: &str) {
    let mut update = PoolUpdate::new(POOL.parse().unwrap());
    update.patching.gates = Some(vec![gate.to_owned()]);
    site.submit(CommandKind::SetPool(Box::new(update))).await;
    sleep_minutes(1).await;
}

#[tokio::test(start_paused = true)]
async fn run_that_leaves_a_workload_unavailable_is_degraded() {
    let (site, workers) = start().await;
    remove_image(&site);
    let run = site.start(reboot(&workers[..1])).await;
    let Outcome::Degraded(error) = site.wait_for_outcome(run).await else {
        panic!("{}", describe_run(&site.run(run)));
    };
    assert!(
        error.to_string().contains("cannot pull its image"),
        "{error}"
    );

    site.idle_for(Duration::from_mins(2)).await;
    assert!(site.has_alert(ALERT));
    assert_ne!(status(&site).pools[0].state, PoolState::Ok);
    let ended = site.run(run);
    let mut results = ended.workload_results();
    let (_, actual) = results
        .find(|(impact, _)| impact.workload.name == "page")
        .unwrap();
    assert_eq!(actual.unwrap().available(), 0);

    site.sim
        .cluster(POOL, |cluster| cluster.missing_images.clear());
    await_alert(&site, ALERT, false).await;
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn gate_that_waits_for_a_failing_workload_raises_its_alert() {
    let (site, workers) = start().await;
    remove_image(&site);
    let run = site.start(reboot(&workers[..2])).await;
    await_alert(&site, ALERT, true).await;
    let run = site.run(run);
    let held = run.held_step(&workers[1]).unwrap();
    assert!(held.reason.contains("cannot pull its image"), "{held:?}");
    assert_eq!(
        step_state(&run, Action::Cordon, &workers[1]),
        StepState::Pending
    );
}

#[tokio::test(start_paused = true)]
async fn node_that_fails_its_test_stays_cordoned_until_the_test_is_skipped() {
    let (site, workers) = start().await;
    let server = workers[1].clone();
    site.sim
        .machine(&server, |host| host.faults.drops_pod_traffic = true);
    let run = site.start(reboot(&workers[..2])).await;
    await_pause(&site, run).await;
    assert_eq!(
        step_state(&site.run(run), Action::Uncordon, &server),
        StepState::Pending
    );

    let reply = site.run(run).held_step(&server).unwrap().force();
    let typed = site.run(run).force_confirmation(&server, true);
    site.submit(CommandKind::Decide(AnswerRequest { run, server, reply }).typed(Some(typed)))
        .await;
    site.submit(CommandKind::Resume(run)).await;
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn pool_test_finds_a_broken_node_and_its_alert_ends_with_a_passed_test() {
    let (site, workers) = start().await;
    let request = || {
        TestPool {
            pool: POOL.parse().unwrap(),
            servers: Vec::new(),
        }
        .into()
    };
    site.sim
        .machine(&workers[2], |host| host.faults.drops_pod_traffic = true);
    let outcome = site.wait_for_outcome(site.start(request()).await).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    let has_alert = || {
        status(&site)
            .alerts
            .iter()
            .any(|alert| alert.id.to_string() != "web/backup")
    };
    assert!(has_alert());

    site.sim
        .machine(&workers[2], |host| host.faults.drops_pod_traffic = false);
    site.expect_success(site.start(request()).await).await;
    assert!(!has_alert());
}

#[tokio::test(start_paused = true)]
async fn preview_shows_each_gate_and_rejects_one_that_matches_nothing() {
    let (site, workers) = start().await;
    set_gate(&site, "cm/storage --for jsonpath={.data.health}=ok").await;
    let plan = site.plan(&reboot(&workers)).await.unwrap();
    assert!(plan.summary.effects.concat().contains("is open now"));
    assert!(!plan.summary.cautions.concat().contains("gate"));

    site.sim
        .cluster(POOL, |cluster| cluster.missing_objects.push("storage"));
    await_alert(&site, "web/gate", true).await;
    let error = site.try_start(&reboot(&workers)).await.unwrap_err();
    assert!(error.message.contains("can never open"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn paused_run_does_not_hide_a_dead_worker() {
    let (site, workers) = start().await;
    let now = site.sim.clock.now();
    site.sim.cluster(POOL, |cluster| {
        cluster.closed_gates.insert("hold".to_owned(), now)
    });
    set_gate(&site, "cm/hold --for jsonpath={.data.open}=yes").await;
    // The run has reserved the server that dies.
    let run = site.start(reboot(&workers[..2])).await;
    site.submit(CommandKind::Pause(run)).await;
    sleep_minutes(1).await;
    assert_eq!(status(&site).pools[0].label(), "ready, paused");

    site.sim.power_off(&workers[1]);
    site.idle_for(Duration::from_mins(2)).await;
    let status = status(&site);
    assert_eq!(status.pools[0].label(), "degraded, paused");
    let findings = doctor::findings(
        &status,
        &doctor::LocalChecks::default(),
        site.sim.clock.now(),
    );
    assert!(
        findings
            .iter()
            .any(|finding| finding.subject == workers[1].as_str()),
        "{findings:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn backup_passes_a_final_check_that_waits() {
    let ((site, workers), dir) = (start().await, BackupDir::new());
    remove_image(&site);
    let run = site.start(reboot(&workers[..1])).await;
    site.wait_until("the final check waits", |snapshot| {
        let (_, last) = snapshot.runs[&run].progress().last()?;
        last.waiting_for.clone()
    })
    .await;
    let backup = site.start(dir.request(POOL)).await;
    assert_eq!(site.run(run).yielded_to(), Some(backup));
    site.expect_success(backup).await;
}

#[tokio::test(start_paused = true)]
async fn ended_run_reports_the_skipped_node_that_it_leaves_cordoned() {
    let (site, workers) = start().await;
    let server = &workers[1];
    site.sim
        .machine(server, |host| host.faults.drops_pod_traffic = true);
    let run = site.start(reboot(&workers[1..2])).await;
    await_pause(&site, run).await;
    let skip = pooldeck_state::run::AnswerRequest {
        run,
        server: server.clone(),
        reply: pooldeck_state::run::Reply::Skip,
    };
    site.submit(CommandKind::Decide(skip)).await;
    site.wait_for_outcome(run).await;
    let alert = format!("run-{run}/{server}-cordoned");
    await_alert(&site, &alert, true).await;
    site.sim.cluster(POOL, |cluster| {
        cluster
            .nodes
            .get_mut(server.as_str())
            .unwrap()
            .unschedulable = false;
    });
    await_alert(&site, &alert, false).await;
}

#[tokio::test(start_paused = true)]
async fn gate_that_opened_without_a_captain_is_repeated() {
    for (action, minutes) in [
        (Action::Gate, 2),
        (Action::VerifyWorkloads, 2),
        (Action::VerifyWorkloads, 8),
    ] {
        let site = TestSite::uniform(&[(POOL, 3)], 0);
        let captain = site.captain();
        configure(&site, |settings| {
            settings.gate_timeout = Some("4m".parse().unwrap());
        })
        .await;
        for server in site.control_planes(POOL) {
            (site.sim).inject_fault(&server, "gate", ScriptVerb::Apply, ScriptFault::Slow(20), 2);
        }
        let run = site.start(reboot(&site.workers(POOL)[..1])).await;
        site.wait_until("the step starts", |_| started(&site, run, action).pop())
            .await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        captain.abort();
        sleep_minutes(minutes).await;
        let _captain = site.captain();
        site.expect_success(run).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_reboot_waits_for_no_window_that_has_passed() {
    let (site, workers) = start().await;
    for server in site.control_planes(POOL) {
        let slow = ScriptFault::Slow(20);
        (site.sim).inject_fault(&server, "uncordon", ScriptVerb::Apply, slow, 2);
    }

    let run = site.start(reboot(&workers[..2])).await;
    site.expect_success(run).await;

    let run = site.run(run);
    let checks = run
        .progress()
        .filter(|(step, _)| step.is_gate() || step.action == Action::VerifyWorkloads);
    for (step, progress) in checks {
        let took = progress.ended_at.unwrap() - progress.started_at.unwrap();
        assert!(took.get_seconds() < 3, "{}: {took}", step.action.name());
    }
}

#[tokio::test(start_paused = true)]
async fn final_check_outlasts_the_reboot_of_a_busy_node() {
    let (site, workers) = start().await;
    let run = site.start(reboot(&workers[..1])).await;
    site.expect_success(run).await;

    let run = site.run(run);
    let ended_at = |action| {
        let mut steps = run.progress();
        let (_, progress) = steps.find(|(step, _)| step.action == action).unwrap();
        progress.ended_at.unwrap()
    };
    let watched = ended_at(Action::VerifyWorkloads).duration_since(ended_at(Action::Reboot));
    assert!(watched.as_secs() >= 9, "{watched:#}");
}
