//! Rolling operations skip a member that is dead or keeps failing, and an alert lasts until it has caught up.

use std::time::Duration;

use pooldeck_commands::{Work, admit};
use pooldeck_model::{AutomationMode, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Request, Restart, Upgrade},
    plan::{Action, Site},
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    rules::hold::Conditions,
    run::{AnswerRequest, EventKind, Outcome, Reply},
    store::command::{Command, CommandKind},
};

use super::patching::{automatic_run, configure, cordoned, reboot, started};
use crate::support::{automation::sleep_minutes, site::TestSite};

const ALERT: &str = "web/skipped-members";

fn site() -> (TestSite, Vec<ServerName>) {
    let site = TestSite::uniform(&[("web", 3)], 0);
    let workers = site.workers("web");
    (site, workers)
}

async fn catches_up_later(request: impl Fn(&TestSite) -> Request) {
    let (site, workers) = site();
    let _captain = site.captain();
    site.sim.power_off(&workers[1]);
    site.idle_for(Duration::from_mins(7)).await;
    let run = site.start(request(&site)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(
        site.run(run).omitted().into_keys().collect::<Vec<_>>(),
        [&workers[1]]
    );
    assert!(site.has_alert(ALERT));

    site.sim.power_on(&workers[1]);
    site.idle_for(Duration::from_mins(3)).await;
    if site.has_alert(ALERT) {
        site.expect_success(site.start(request(&site)).await).await;
    }
    site.wait_until("caught up", |_| (!site.has_alert(ALERT)).then_some(()))
        .await;
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn dead_worker_blocks_no_rolling_operation() {
    let pool = || "web".parse().unwrap();
    catches_up_later(|_| reboot(&[])).await;
    catches_up_later(|_| {
        Restart {
            pool: pool(),
            max_unavailable: std::num::NonZeroUsize::MIN,
        }
        .into()
    })
    .await;
    catches_up_later(|_| Upgrade::new(pool(), "1.37.9").into()).await;
}

#[tokio::test(start_paused = true)]
async fn operator_skips_a_worker_that_does_not_come_back() {
    let (site, workers) = site();
    let _captain = site.captain();
    let run = site.start(reboot(&workers)).await;
    site.wait_until("a reboot", |_| started(&site, run, Action::Reboot).pop())
        .await;
    site.sim.break_down(&workers[0]);
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
    assert!(site.run(run).resume_hint().contains("skip"));

    let (server, reply) = (workers[0].clone(), Reply::Skip);
    site.submit(CommandKind::Decide(AnswerRequest { run, server, reply }))
        .await;
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::SucceededWithout(workers[..1].to_vec())
    );
    assert_eq!(started(&site, run, Action::Reboot), workers);
    assert!(site.has_alert(ALERT));
}

#[tokio::test(start_paused = true)]
async fn skip_records_a_change_of_members_only_once() {
    let (site, workers) = site();
    let _captain = site.captain();
    let run = site.start(reboot(&workers)).await;
    site.wait_until("a reboot", |_| started(&site, run, Action::Reboot).pop())
        .await;
    site.sim.break_down(&workers[0]);
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;

    // Another run has just removed a member, which the captain has yet to journal.
    let mut snapshot = site.snapshot();
    let pool = snapshot.fleet.pools.get_mut("web").unwrap();
    pool.members.remove(&workers[2]);

    let now = site.sim.clock.now();
    let answer = AnswerRequest {
        run,
        server: workers[0].clone(),
        reply: Reply::Skip,
    };
    let command = Command::new("ops1@jump1".into(), now, CommandKind::Decide(answer));
    let work = admit(&Conditions::of(&snapshot), &Site::default(), &command, now).unwrap();
    let Work::Control(_, events) = work else {
        panic!("not a change of the run")
    };
    let changes = events
        .iter()
        .filter(|event| matches!(event, EventKind::MembersChanged { .. }));
    assert_eq!(changes.count(), 1);
}

/// Publishes an update for every worker, makes it fail on `failing`, and opens a window.
async fn patch(site: &TestSite, failing: &[ServerName]) {
    for name in site.workers("web") {
        site.sim
            .machine(&name, |host| host.disk.os_updates.push("openssl"));
    }
    for name in failing {
        site.sim.inject_fault(
            name,
            "update-os",
            ScriptVerb::Apply,
            ScriptFault::Fails(1),
            u32::MAX,
        );
    }
    site.submit(CommandKind::CheckPackages("web".parse().unwrap()))
        .await;
    configure(site, |settings| {
        settings.window = Some("Mon-Sun 00:00-23:59 UTC".to_owned());
        settings.auto_patch = Some(AutomationMode::Auto);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn failing_update_is_skipped_and_goes_last_next_time() {
    let (site, workers) = site();
    let _captain = site.captain();
    sleep_minutes(1).await;
    patch(&site, &workers[..1]).await;
    let run = automatic_run(&site, None).await;
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::SucceededWithout(workers[..1].to_vec())
    );
    assert_eq!(started(&site, run, Action::Reboot), workers[1..]);
    assert_eq!(cordoned(&site), [""; 0]);
    assert!(site.has_alert(ALERT));

    let next = site
        .plan(&crate::support::site::reboot("web", 1, true))
        .await
        .unwrap();
    assert_eq!(
        next.steps
            .iter()
            .rfind(|step| step.updates_os())
            .unwrap()
            .target,
        workers[0]
    );
}

#[tokio::test(start_paused = true)]
async fn second_failing_update_ends_the_run() {
    let (site, workers) = site();
    let _captain = site.captain();
    sleep_minutes(1).await;
    patch(&site, &workers).await;
    let run = automatic_run(&site, None).await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Failed(_)
    ));
    assert_eq!(started(&site, run, Action::Drain), workers[..2]);
    assert_eq!(cordoned(&site), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn overdue_clock_survives_the_loss_of_the_cache() {
    let (site, workers) = site();
    let _captain = site.captain();
    sleep_minutes(1).await;
    site.sim
        .machine(&workers[0], |host| host.disk.os_updates.push("openssl"));
    site.submit(CommandKind::CheckPackages("web".parse().unwrap()))
        .await;
    let durable = pooldeck_state::store::snapshot::Snapshot::read_durable(&*site.store).unwrap();
    assert!(durable.fleet.updates_due.contains_key(&workers[0]));
}

#[tokio::test(start_paused = true)]
async fn captain_host_is_skipped_only_by_a_reboot() {
    let (site, workers) = site();
    let _captain = site.captain();
    sleep_minutes(1).await;
    let mut snapshot = site.snapshot();
    let machine = &snapshot.fleet.pools["web"].members[&workers[0]].machine;
    snapshot.captain.as_mut().unwrap().machine = Some(machine.clone());
    let omitted = |request: Request| {
        let plan = pooldeck_client::preview(&snapshot, &request, site.sim.clock.now());
        plan.unwrap().policy.omitted.into_keys().collect::<Vec<_>>()
    };
    assert_eq!(omitted(reboot(&[])), workers[..1]);
    assert_eq!(
        omitted(Upgrade::new("web".parse().unwrap(), "1.37.9").into()),
        []
    );
}

#[tokio::test(start_paused = true)]
async fn only_gate_of_a_pool_without_gates_is_needed_although_its_batch_has_left() {
    for has_gates in [true, false] {
        let (site, workers) = site();
        let _captain = site.captain();
        configure(&site, |settings| settings.workload_gate = Some(has_gates)).await;
        let mut run = site.run(site.start(reboot(&workers)).await);
        let mut steps = run.plan().steps.iter();
        let gate = steps
            .find(|step| step.action == Action::Gate)
            .unwrap()
            .clone();
        run.left.insert(gate.target.clone());
        assert_eq!(run.is_unneeded(&gate), has_gates);
    }
}
