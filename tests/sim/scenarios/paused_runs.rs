//! Urgent work passes a run that is paused or waits at a gate, and that run is checked before it continues.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{
    AutomationMode, Bytes, ConnectErrorKind, ErrorKind, RunId, ScriptVerb, ServerName,
};
use pooldeck_planner::{
    ops::{Replace, Request},
    plan::Action,
};
use pooldeck_sim::{ScriptFault, cluster::PodController};
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::command::{CommandKind, CommandResult},
};

use super::{
    certificates::expire,
    patching::{
        GATE, assert_ends, close_gate, cluster, configure, cordoned, reboot, started, wait_for_hold,
    },
};
use crate::support::{
    automation::sleep_minutes,
    backups::BackupDir,
    site::{TestSite, resize},
};

fn site() -> (TestSite, Vec<ServerName>) {
    let site = TestSite::uniform(&[("web", 3)], 2);
    let workers = site.workers("web");
    (site, workers)
}

fn replace(server: &ServerName) -> Request {
    Replace::new("web".parse().unwrap(), server.clone()).into()
}

/// Starts a reboot of `servers`, which waits at a closed gate.
async fn held_reboot(site: &TestSite, servers: &[ServerName]) -> RunId {
    configure(site, |settings| {
        settings.gates = Some(vec![GATE.to_owned()]);
    })
    .await;
    close_gate(site);
    let run = site.start(reboot(servers)).await;
    wait_for_hold(site, run, "storage").await;
    run
}

fn open_gate(site: &TestSite) {
    cluster(site, |cluster| cluster.closed_gates.clear());
}

fn enable_auto_heal(site: &TestSite) {
    site.configure("web", |settings| {
        (settings.auto_heal, settings.heal_after) =
            (AutomationMode::Auto, SignedDuration::from_mins(1));
    });
}

#[tokio::test(start_paused = true)]
async fn backup_renewal_and_auto_heal_pass_a_paused_run() {
    let ((site, workers), dir) = (site(), BackupDir::new());
    let _captain = site.captain();
    let paused = held_reboot(&site, &workers).await;
    site.submit(CommandKind::Pause(paused)).await;
    site.expect_success(site.start(dir.request("web")).await)
        .await;
    let error = site.try_start(&resize("web", "+16")).await.unwrap_err();
    assert!(error.message.contains("paused or waiting"), "{error}");

    expire(&site, SignedDuration::from_hours(24 * 20));
    site.configure("web", |settings| {
        settings.renew_certs = AutomationMode::Auto;
    });
    site.expect_runs(&["renew"]).await;
    enable_auto_heal(&site);
    site.sim.break_down(&workers[0]);
    site.wait_until("replaced", |snapshot| {
        snapshot.fleet.pool_of(&workers[0]).is_none().then_some(())
    })
    .await;
    site.idle_for(Duration::from_mins(5)).await;
    assert!(site.run(paused).paused.is_some() && started(&site, paused, Action::Cordon).is_empty());

    open_gate(&site);
    assert_eq!(
        site.submit(CommandKind::Resume(paused)).await,
        CommandResult::Run(paused)
    );
    assert_eq!(site.wait_for_outcome(paused).await, Outcome::Succeeded);
    assert_eq!(started(&site, paused, Action::Reboot), workers[1..]);
    assert!(site.snapshot().fleet.busy.is_empty());
}

#[tokio::test(start_paused = true)]
async fn run_at_a_gate_yields_and_continues_by_itself() {
    let (site, workers) = site();
    let _captain = site.captain();
    let waiting = held_reboot(&site, &workers[1..]).await;
    site.sim.break_down(&workers[0]);
    site.wait_until("lost", |snapshot| {
        snapshot
            .observed
            .is_lost(&"web".parse().unwrap(), &workers[0])
            .then_some(())
    })
    .await;
    let urgent = site.start(replace(&workers[0])).await;
    open_gate(&site);
    assert_eq!(site.run(waiting).yielded_to(), Some(urgent));
    let CommandResult::Rejected(error) = site.submit(CommandKind::Cancel(waiting)).await else {
        panic!("two runs would change the pool at once");
    };
    assert_eq!(error.kind, ErrorKind::Conflict);

    site.expect_success(urgent).await;
    assert_eq!(started(&site, waiting, Action::Cordon), []);
    assert_eq!(site.wait_for_outcome(waiting).await, Outcome::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn resume_asks_again_if_pods_no_longer_fit() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let workers = site.workers("web");
    cluster(&site, |cluster| {
        let pod = cluster.add_pod("shop/api", PodController::Deployment, 4000, Bytes::gib(1));
        (pod.node, pod.ready_at) = (Some(workers[1].to_string()), jiff::Timestamp::MIN);
    });
    let _captain = site.captain();
    let run = held_reboot(&site, &workers[1..]).await;
    site.submit(CommandKind::Pause(run)).await;
    site.sim.break_down(&workers[0]);
    site.idle_for(Duration::from_mins(3)).await;
    open_gate(&site);
    let CommandResult::Rejected(error) = site.submit(CommandKind::Resume(run)).await else {
        panic!("the drain would stop the only replica");
    };
    assert!(error.message.contains("have become worse"), "{error}");

    let resume = |name: &str| site.submit(CommandKind::Resume(run).typed(Some(name.to_owned())));
    assert!(matches!(resume("web").await, CommandResult::Rejected(_)));

    let hint = error.hint.unwrap().to_string();
    let name = hint.split('`').nth(1).unwrap();
    assert_eq!(resume(name).await, CommandResult::Run(run));
}

#[tokio::test(start_paused = true)]
async fn resume_expects_the_current_server_to_take_pods_again() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let workers = site.workers("web");
    cluster(&site, |cluster| {
        let pod = cluster.add_pod("shop/api", PodController::Deployment, 4000, Bytes::gib(1));
        (pod.node, pod.ready_at) = (Some(workers[1].to_string()), jiff::Timestamp::MIN);
    });
    let _captain = site.captain();
    (site.sim).inject_fault(
        &workers[0],
        "reboot",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    let run = site.start(reboot(&workers)).await;
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
    sleep_minutes(1).await;
    assert_eq!(
        site.submit(CommandKind::Resume(run)).await,
        CommandResult::Run(run)
    );
}

#[tokio::test(start_paused = true)]
async fn auto_heal_does_not_pass_its_own_paused_repair() {
    let (site, workers) = site();
    let _captain = site.captain();
    enable_auto_heal(&site);
    site.sim
        .machine(&workers[0], |host| host.boot.kubelet = false);
    site.sim.inject_fault(
        &workers[0],
        "restart-kubelet",
        ScriptVerb::Apply,
        ScriptFault::Fails(75),
        20,
    );
    let run = site
        .wait_until("repair", |snapshot| {
            snapshot.open_run_of(&"web".parse().unwrap()).map(Run::id)
        })
        .await;
    site.submit(CommandKind::Pause(run)).await;
    site.idle_for(Duration::from_mins(90)).await;
    assert_eq!(site.automatic_runs(), ["heal: restart"]);
    assert!(site.run(run).is_open());
}

#[tokio::test(start_paused = true)]
async fn pause_after_the_server_leaves_nothing_cordoned() {
    let (site, workers) = site();
    let _captain = site.captain();
    let run = site.start(reboot(&workers)).await;
    site.wait_until("a reboot", |_| started(&site, run, Action::Reboot).pop())
        .await;
    let preview = pooldeck_commands::preview(
        &site.snapshot(),
        &CommandKind::Pause(run),
        site.sim.clock.now(),
    );
    assert!(preview.unwrap().warnings[0].contains(workers[0].as_str()));

    site.submit(CommandKind::PauseAfterServer(run)).await;
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(cordoned(&site), [""; 0]);
    assert_eq!(started(&site, run, Action::Cordon), workers[..1]);
    site.submit(CommandKind::Resume(run)).await;
    assert_ends(&site, run, Outcome::Succeeded).await;
}

/// Pauses a reboot during its first server, and returns its outcome once its window has closed.
async fn outcome_after_window(pause: fn(RunId) -> CommandKind) -> Option<Outcome> {
    let (site, workers) = site();
    let _captain = site.captain();
    let [opens, closes] =
        [-1, 15].map(|minutes| site.sim.clock.now() + SignedDuration::from_mins(minutes));
    let window = format!(
        "{}-{} UTC",
        opens.strftime("%a %H:%M"),
        closes.strftime("%H:%M")
    );
    configure(&site, |settings| settings.window = Some(window)).await;
    let Request::Reboot(mut request) = reboot(&workers) else {
        unreachable!()
    };
    request.in_window = true;
    let run = site.start(request.into()).await;
    site.wait_until("a reboot", |_| started(&site, run, Action::Reboot).pop())
        .await;
    site.submit(pause(run)).await;
    site.idle_for(Duration::from_mins(20)).await;
    site.run(run).outcome
}

#[tokio::test(start_paused = true)]
async fn window_cancels_a_paused_run_unless_that_would_finish_a_server() {
    assert_eq!(
        outcome_after_window(CommandKind::PauseAfterServer).await,
        Some(Outcome::Cancelled)
    );
    assert_eq!(outcome_after_window(CommandKind::Pause).await, None);
}

#[tokio::test(start_paused = true)]
async fn skipping_a_later_worker_keeps_the_order_of_the_others() {
    let site = TestSite::uniform(&[("web", 4)], 0);
    let (workers, _captain) = (site.workers("web"), site.captain());
    configure(&site, |settings| settings.workload_gate = Some(false)).await;
    let run = site.start(reboot(&workers)).await;
    site.wait_until("a cordon", |_| started(&site, run, Action::Cordon).pop())
        .await;
    site.submit(CommandKind::Pause(run)).await;
    site.sim.break_down(&workers[1]);
    site.idle_for(Duration::from_mins(7)).await;
    site.submit(site.with_pool_name(CommandKind::Resume(run)))
        .await;
    site.wait_until("the end", |snapshot| {
        assert!(cordoned(&site).len() <= 1, "{:?}", cordoned(&site));
        snapshot.runs[&run].outcome.clone()
    })
    .await;
    assert_eq!(started(&site, run, Action::Reboot).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn spare_that_a_paused_run_has_released_is_usable() {
    let site = TestSite::uniform(&[("web", 3), ("api", 1)], 0);
    let (workers, _captain) = (site.workers("web"), site.captain());
    cluster(&site, |cluster| {
        let pod = cluster.add_pod("shop/db", PodController::Deployment, 10, Bytes(1));
        (pod.node, pod.ready_at) = (Some(workers[1].to_string()), jiff::Timestamp::MIN);
        cluster.budgets.insert("shop/db".to_owned(), 1);
    });
    let Request::Resize(mut shrink) = resize("web", "-1") else {
        unreachable!()
    };
    (shrink.cores, shrink.remove) = (None, workers[..2].iter().cloned().collect());
    let run = site.start(shrink.into()).await;
    site.wait_until("released", |snapshot| {
        snapshot.fleet.pool_of(&workers[0]).is_none().then_some(())
    })
    .await;
    site.submit(CommandKind::Pause(run)).await;
    site.idle_for(Duration::from_mins(6)).await;
    assert!(site.run(run).is_open());
    site.expect_success(site.start(resize("api", "+16")).await)
        .await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_run_keeps_the_size_that_was_set_meanwhile() {
    let (site, workers) = site();
    let _captain = site.captain();
    let run = held_reboot(&site, &workers).await;
    let mut pool = site.pool("web").unwrap();
    pool.desired.cores = pool.desired.cores.map(|cores| cores - 1);
    site.write(pooldeck_state::store::record::key::pool(&pool.name), &pool);
    site.submit(CommandKind::Cancel(run)).await;
    site.wait_for_outcome(run).await;
    assert_eq!(site.pool("web").unwrap().desired, pool.desired);
}

#[tokio::test(start_paused = true)]
async fn restored_login_does_not_continue_a_step_beside_urgent_work() {
    let (site, workers) = site();
    let (locked_out, replaced) = (&workers[0], &workers[1]);
    let _captain = site.captain();
    (site.sim).inject_fault(
        locked_out,
        "reboot",
        ScriptVerb::Check,
        ScriptFault::Slow(20),
        1,
    );
    let waiting = site.start(reboot(&workers[..1])).await;
    site.wait_for_step(waiting, Action::Drain, locked_out, &StepState::Verified)
        .await;
    (site.sim).set_connect_error(locked_out, Some(ConnectErrorKind::Authentication));
    site.wait_until("the run waits for the login", |snapshot| {
        snapshot.runs[&waiting].waiting.get(locked_out).cloned()
    })
    .await;
    for server in site.snapshot().fleet.servers.keys() {
        let fault = ScriptFault::Slow(300);
        (site.sim).inject_fault(server, "prepare", ScriptVerb::Apply, fault, 1);
    }
    let urgent = site.start(replace(replaced)).await;

    let boot_id = || site.sim.machine(locked_out, |host| host.boot.id.clone());
    let first_boot = boot_id();
    site.sim.set_connect_error(locked_out, None);
    site.idle_for(Duration::from_mins(4)).await;
    assert!(site.run(urgent).is_open());
    assert!(site.run(waiting).waiting.contains_key(locked_out));
    assert_eq!(boot_id(), first_boot);
    assert_eq!(site.wait_for_outcome(urgent).await, Outcome::Succeeded);
    site.expect_success(waiting).await;
    assert_ne!(boot_id(), first_boot);
}
