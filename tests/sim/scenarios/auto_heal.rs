//! Auto-heal: its remedies, their order, and every reason not to act.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use jiff::SignedDuration;
use pooldeck_captain::{CaptainOptions, ExitReason, captain};
use pooldeck_fixtures::sampling::is_exhaustive;
use pooldeck_model::{
    Automation::AutoHeal, AutomationMode, Bytes, ConnectErrorKind, ScriptVerb, ServerName,
    host::power::PowerAction,
};
use pooldeck_planner::{
    ops::Replace,
    plan::{Confirmation, WarningKind},
};
use pooldeck_sim::fault::{ApiFault, ScriptFault};
use pooldeck_state::{
    run::Outcome,
    store::{
        command::CommandKind,
        decision::DecisionState::{Blocked, Idle, Proposed, Waiting},
        metadata::MetadataUpdate,
        record::{EmergencyStop, key},
    },
};
use pooldeck_status::{
    FleetStatus,
    what_if::{Failure, WhatIf},
};

use crate::{
    seeds::faults::clear_stop,
    support::{automation::sleep_minutes, site::TestSite},
};

const REPLACEMENT: [&str; 2] = ["heal: replace", "heal: release"];

/// Returns a running site with auto-heal in `auto` mode, and the workers of `web`.
async fn start(pools: &[(&'static str, usize)], spares: usize) -> (TestSite, Vec<ServerName>) {
    let site = TestSite::uniform(pools, spares);
    for (pool, _) in pools {
        site.configure(pool, |it| {
            (it.auto_heal, it.heal_after) = (AutomationMode::Auto, SignedDuration::from_secs(30));
        });
    }
    site.restarting_captain();
    site.expect_decision(AutoHeal, Idle, "no node has failed")
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let workers = site.workers("web");
    (site, workers)
}

async fn expect_no_action(site: &TestSite) {
    site.idle_for(Duration::from_mins(2)).await;
    site.expect_runs(&[]).await;
}

fn has_node(site: &TestSite, worker: &ServerName) -> bool {
    site.sim.nodes("web").unwrap().contains(worker.as_str())
}

#[tokio::test(start_paused = true)]
async fn dead_worker_is_replaced_and_stays_quarantined_until_returned() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    let (before, dead) = (site.pool("web").unwrap(), &workers[0]);
    site.sim.break_down(dead);
    let due = site
        .expect_decision(AutoHeal, Waiting, "a repair of")
        .await
        .due
        .unwrap();
    site.expect_runs(&REPLACEMENT).await;
    assert!(
        site.snapshot()
            .runs
            .values()
            .all(|run| due <= run.record.accepted)
    );
    let after = site.pool("web").unwrap();
    assert_eq!(
        (after.capacity(), after.desired),
        (before.capacity(), before.desired)
    );
    assert!(!has_node(&site, dead));

    site.sim.power_on(dead);
    site.wait_for_cleanup(dead).await;
    assert!(site.has_alert(&format!("{dead}/quarantined")));
    let reuse = Replace::new(after.name, workers[1].clone()).into();
    sleep_minutes(1).await;
    assert!(site.plan(&reuse).await.is_err());
    site.submit(CommandKind::UpdateMetadata(MetadataUpdate::EndQuarantine(
        dead.clone(),
    )))
    .await;
    let run = site.start(reuse).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.run(run).is_force_removed(&workers[1]));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn what_if_predicts_which_pool_gets_the_last_spare() {
    let (site, workers) = start(&[("web", 3), ("db", 3)], 1).await;
    site.configure("web", |it| it.priority = 5);
    let failure = Failure {
        servers: vec![site.workers("db").remove(0), workers[0].clone()],
        ..Failure::default()
    };
    let now = site.sim.clock.now();
    let result = WhatIf::new(&FleetStatus::new(site.snapshot(), now), &failure, now).unwrap();
    let [db, web] = [0, 1].map(|it| result.pools[it].healing.clone().unwrap());
    assert!(db.is_contested && db.unreplaced == failure.servers[..1]);
    assert_eq!((web.spares.len(), web.manual_because), (1, None));

    for server in &failure.servers {
        site.sim.break_down(server);
    }
    site.expect_runs(&REPLACEMENT).await;
    assert!(site.workers("web").contains(web.spares.first().unwrap()));
    site.expect_decision(AutoHeal, Blocked, "no available spare")
        .await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_worker_keeps_its_node_until_it_is_fenced() {
    let (site, workers) = start(&[("web", 2)], 2).await;
    let worker = &workers[0];
    site.sim.machine(worker, |it| {
        (it.faults.partitioned, it.faults.bmc_unreachable) = (true, true);
    });
    site.expect_decision(AutoHeal, Blocked, "may still be running")
        .await;
    site.idle_for(Duration::from_mins(2)).await;
    site.expect_runs(&REPLACEMENT[..1]).await;
    assert!(has_node(&site, worker) && site.has_alert(&format!("{worker}/heal-blocked")));

    site.sim
        .machine(worker, |it| it.faults.bmc_unreachable = false);
    site.expect_runs(&REPLACEMENT).await;
    assert_eq!(site.sim.powered_off(), workers[..1]);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn worker_that_recovers_after_its_replacement_is_left_running() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    site.sim
        .machine(&workers[0], |it| it.faults.partitioned = true);
    site.wait_until("replacement started", |it| it.runs.keys().next().copied())
        .await;
    site.sim
        .machine(&workers[0], |it| it.faults.partitioned = false);
    site.idle_for(Duration::from_mins(2)).await;
    site.expect_runs(&REPLACEMENT[..1]).await;
    assert!(has_node(&site, &workers[0]) && site.sim.powered_off().is_empty());
    assert!(site.has_alert(&format!("{}/quarantined", workers[0])));

    // A later failure needs a replacement of its own, and no spare is left.
    site.idle_for(Duration::from_mins(10)).await;
    site.sim
        .machine(&workers[0], |it| it.faults.partitioned = true);
    site.expect_decision(AutoHeal, Blocked, "no available spare")
        .await;
    assert!(site.sim.powered_off().is_empty());
}

#[tokio::test(start_paused = true)]
async fn node_is_kept_if_the_power_returns_during_a_replacement() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    site.configure("web", |it| it.auto_heal = AutomationMode::Propose);
    site.sim.break_down(&workers[0]);
    let proposal = site
        .expect_decision(AutoHeal, Proposed, "is powered off")
        .await;
    let run = site.start(proposal.request().unwrap().clone()).await;
    site.submit(CommandKind::Pause(run)).await;
    site.sim.machine(&workers[0], |it| {
        (it.power, it.faults.partitioned) = (true, true);
    });
    sleep_minutes(1).await;
    site.submit(CommandKind::Resume(run)).await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::SucceededWithout(_)
    ));
    assert!(has_node(&site, &workers[0]));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn repeated_kubelet_failures_escalate() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    let runs = [
        "heal: restart",
        "heal: reboot",
        REPLACEMENT[0],
        REPLACEMENT[1],
    ];
    for count in [1, 2, 4] {
        site.sim.machine(&workers[0], |it| it.boot.kubelet = false);
        site.expect_runs(&runs[..count]).await;
        site.expect_decision(AutoHeal, Idle, "no node has failed")
            .await;
    }
    assert!(
        site.snapshot()
            .runs
            .values()
            .all(|run| run.outcome == Some(Outcome::Succeeded))
    );
}

#[tokio::test(start_paused = true)]
async fn failed_restart_leads_to_a_reboot_but_a_full_disk_to_neither() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    site.sim.inject_fault(
        &workers[0],
        "restart-kubelet",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    site.sim.machine(&workers[0], |it| it.boot.kubelet = false);
    site.expect_runs(&["heal: restart", "heal: reboot"]).await;
    site.sim.machine(&workers[1], |it| {
        (it.boot.kubelet, it.disk.free) = (false, Bytes(0));
    });
    site.expect_runs(&["heal: restart", "heal: reboot", REPLACEMENT[0]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn proposal_changes_nothing_until_it_is_confirmed() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    site.configure("web", |it| it.auto_heal = AutomationMode::Propose);
    site.sim
        .machine(&workers[0], |it| it.faults.partitioned = true);
    expect_no_action(&site).await;
    let proposal = site
        .expect_decision(AutoHeal, Proposed, "replace it with")
        .await;
    assert!(site.has_alert(&format!("{}/heal-proposed", workers[0])));

    let plan = site.plan(proposal.request().unwrap()).await.unwrap();
    assert_ne!(plan.summary.confirm, Confirmation::Yes);
    assert_eq!(plan.summary.warnings_of(WarningKind::Disruption).count(), 1);
    let run = site.start(plan.request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!has_node(&site, &workers[0]));
}

#[tokio::test(start_paused = true)]
async fn ssh_loss_and_stale_data_trigger_nothing() {
    let (site, workers) = start(&[("web", 2)], 1).await;
    site.sim
        .set_connect_error(&workers[0], Some(ConnectErrorKind::Unreachable));
    expect_no_action(&site).await;

    site.configure("web", |it| it.heal_after = SignedDuration::from_mins(1));
    site.sim.break_down(&workers[0]);
    for fault in [ApiFault::StaleWatch, ApiFault::Unavailable] {
        site.expect_decision(AutoHeal, Waiting, "a repair of").await;
        site.sim.set_api_fault("web", Some(fault));
        expect_no_action(&site).await;
        site.sim.set_api_fault("web", None);
    }
}

#[tokio::test(start_paused = true)]
async fn mass_failure_stops_repairs_and_restarts_the_grace_period() {
    let (site, workers) = start(&[("web", 4)], 2).await;
    for worker in &workers[..2] {
        site.sim.break_down(worker);
    }
    expect_no_action(&site).await;
    site.expect_decision(AutoHeal, Blocked, "2 of 4 workers")
        .await;
    assert!(site.has_alert("web/heal-blocked"));
    site.sim.power_on(&workers[0]);
    site.expect_decision(AutoHeal, Waiting, "a repair of").await;
    site.sim.power_on(&workers[1]);
    expect_no_action(&site).await;
}

#[tokio::test(start_paused = true)]
async fn mass_failure_counts_servers_outside_the_pool() {
    let (site, workers) = start(&[("web", 2)], 2).await;
    site.sim.break_down(&workers[0]);
    site.sim.break_down(
        site.fleet
            .large
            .iter()
            .find(|it| !workers.contains(it))
            .unwrap(),
    );
    expect_no_action(&site).await;
    site.expect_decision(AutoHeal, Blocked, "2 of 5 servers")
        .await;
}

#[tokio::test(start_paused = true)]
async fn rate_limit_turns_a_repair_into_a_proposal() {
    let (site, workers) = start(&[("web", 2)], 2).await;
    site.configure_fleet(|it| it.max_repairs_per_hour = 1);
    site.sim.break_down(&workers[0]);
    site.expect_runs(&REPLACEMENT).await;
    site.sim.break_down(&workers[1]);
    site.expect_decision(AutoHeal, Proposed, "1 repair per hour")
        .await;
    site.expect_runs(&REPLACEMENT).await;
}

#[tokio::test(start_paused = true)]
async fn last_spare_goes_to_the_higher_priority_even_if_it_is_due_later() {
    let (site, workers) = start(&[("batch", 2), ("web", 2)], 1).await;
    site.configure("web", |it| {
        (it.priority, it.heal_after) = (1, SignedDuration::from_mins(2));
    });
    site.sim.break_down(&site.workers("batch")[0]);
    site.sim.break_down(&workers[0]);
    site.expect_runs(&REPLACEMENT).await;
    assert!(!has_node(&site, &workers[0]));
    site.expect_decision(AutoHeal, Blocked, "no available spare")
        .await;
}

#[tokio::test(start_paused = true)]
async fn spare_that_fails_to_join_is_not_selected_again() {
    let (site, workers) = start(&[("web", 2)], 2).await;
    site.sim.break_down(&workers[0]);
    let spare = site
        .wait_until("replacement started", |it| {
            it.runs
                .values()
                .next()?
                .plan()
                .policy
                .joining
                .first()
                .cloned()
        })
        .await;
    site.sim
        .machine(&spare, |it| it.faults.drops_pod_traffic = true);
    site.expect_runs(&[REPLACEMENT[0], REPLACEMENT[0], REPLACEMENT[1]])
        .await;
    assert!(!has_node(&site, &spare));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn plain_stop_halts_an_automatic_run_and_a_cancelled_one_is_not_repeated() {
    let (site, workers) = start(&[("web", 2)], 2).await;
    let stop = || {
        site.write(
            key::STOP.to_owned(),
            &EmergencyStop {
                by: "ops2".to_owned(),
                at: site.sim.clock.now(),
                all: false,
            },
        );
    };
    stop();
    site.sim.break_down(&workers[0]);
    expect_no_action(&site).await;
    clear_stop(&site);
    let run = site
        .wait_until("replacement started", |it| it.runs.keys().next().copied())
        .await;
    stop();
    site.idle_for(Duration::from_mins(2)).await;
    assert!(site.run(run).is_open());

    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    clear_stop(&site);
    site.expect_decision(AutoHeal, Proposed, "cancelled run")
        .await;
    assert!(site.snapshot().fleet.quarantined.is_empty());
}

/// `POOLDECK_CRASH=all` covers every commit instead of a sample.
#[test]
fn heal_survives_a_crash_at_any_commit() {
    let step = crate::crash::stride(if is_exhaustive() { 7 } else { 21 });
    for point in (0..).step_by(step) {
        // Dropping the runtime stops the site's captain.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        if !runtime.block_on(heal_with_crash(point)) {
            return;
        }
    }
}

/// Crashes before (even) or after (odd) a commit. Returns whether the point was reached.
async fn heal_with_crash(point: u64) -> bool {
    let (site, workers) = start(&[("web", 2)], 2).await;
    let commit = site.store.commits.load(Ordering::SeqCst) + point / 2;
    *site.store.crash_at.lock().unwrap() = Some((commit, point % 2 == 1));
    site.sim
        .machine(&workers[0], |it| it.faults.partitioned = true);
    site.expect_runs(&REPLACEMENT).await;
    assert_eq!(site.workers("web").len(), 2, "crash point {point}");
    site.assert_consistent();
    site.store.commits.load(Ordering::SeqCst) > commit
}

#[tokio::test(start_paused = true)]
async fn idle_captain_stays_while_a_pool_heals_automatically() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    site.configure("web", |it| it.auto_heal = AutomationMode::Auto);
    let (sim, options) = (
        Arc::new(site.sim.clone()),
        CaptainOptions {
            until_idle: true,
            ..site.options()
        },
    );
    let captain = tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    site.idle_for(Duration::from_mins(3)).await;
    assert!(!captain.is_finished());
    site.configure("web", |it| it.auto_heal = AutomationMode::Propose);
    assert_eq!(captain.await.unwrap().unwrap(), ExitReason::Idle);
}

#[tokio::test(start_paused = true)]
async fn operator_releases_a_worker_without_a_bmc() {
    let mut site = TestSite::uniform(&[("web", 2)], 2);
    let dead = site.workers("web").remove(0);
    site.fleet.inventory.get_mut(&dead).unwrap().bmc = None;
    site.configure("web", |it| it.auto_heal = AutomationMode::Auto);
    site.captain();
    site.sim.break_down(&dead);
    let verdict = site.expect_decision(AutoHeal, Blocked, "no BMC").await;
    site.expect_runs(&REPLACEMENT[..1]).await;
    assert!(has_node(&site, &dead));
    let run = site.start(verdict.request().unwrap().clone()).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(site.workers("web").len(), 2);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn worker_that_is_off_is_powered_on_unless_an_operator_turned_it_off() {
    let (site, workers) = start(&[("web", 3)], 0).await;
    let is_off = |server| site.sim.powered_off().contains(server);
    site.sim.power_off(&workers[0]);
    site.wait_until("powered on", |_| (!is_off(&workers[0])).then_some(()))
        .await;
    site.expect_decision(AutoHeal, Idle, "no node has failed")
        .await;

    let (server, action) = (workers[1].clone(), PowerAction::Off);
    site.submit(CommandKind::Power { server, action }.typed(Some(workers[1].to_string())))
        .await;
    site.idle_for(Duration::from_mins(10)).await;
    assert!(is_off(&workers[1]));
    site.expect_runs(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn earlier_fault_does_not_shorten_the_grace_period_of_a_not_ready_node() {
    let (site, workers) = start(&[("web", 3)], 1).await;
    let worker = &workers[0];
    let grace = SignedDuration::from_mins(10);
    site.configure("web", |settings| settings.heal_after = grace);
    site.sim.cluster("web", |cluster| {
        let node = cluster.nodes.get_mut(worker.as_str()).unwrap();
        node.network_problem = Some("it has no CNI pod".to_owned());
    });
    let reason = format!("a repair of {worker} is considered");
    site.expect_decision(AutoHeal, Waiting, &reason).await;
    sleep_minutes(3).await;

    let failed_at = site.sim.clock.now();
    site.sim.machine(worker, |host| host.boot.kubelet = false);
    let reason = format!("a repair of {worker} starts");
    let verdict = site.expect_decision(AutoHeal, Waiting, &reason).await;
    assert!(verdict.due >= Some(failed_at + grace), "{verdict:?}");
}
