//! Rolling reboots.

use std::{collections::BTreeMap, time::Duration};

use pooldeck_model::{BootId, Bytes, Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{plan::Action, steps::NodeEffect};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{AnswerRequest, Outcome, Reply, StepState},
    store::command::CommandKind,
};
use pooldeck_status::{AlertKind, AlertTarget, FleetStatus};

use crate::{
    crash::scenario::Scenario,
    support::site::{TestSite, describe_run, reboot, step_state},
};

fn boot_ids(site: &TestSite) -> BTreeMap<ServerName, BootId> {
    site.sim.with(|world| {
        world
            .machines
            .iter()
            .map(|(name, host)| (name.clone(), host.boot.id.clone()))
            .collect()
    })
}

fn rebooted_since(site: &TestSite, before: &BTreeMap<ServerName, BootId>) -> Vec<ServerName> {
    boot_ids(site)
        .into_iter()
        .filter(|(name, id)| before[name] != *id)
        .map(|(name, _)| name)
        .collect()
}

fn members(site: &TestSite, pool: &str, role: Role) -> Vec<ServerName> {
    site.pool(pool)
        .unwrap()
        .with_role(role)
        .map(|(name, _)| name.clone())
        .collect()
}

/// Returns `None` while the pool's API is down.
fn cordoned_nodes(site: &TestSite, pool: &str) -> Option<usize> {
    site.sim.cluster(pool, |cluster| {
        cluster
            .nodes
            .values()
            .filter(|node| node.unschedulable)
            .count()
    })
}

async fn wait_for_reboot(site: &TestSite, run: RunId, server: &ServerName) {
    site.wait_until("reboot started", |snapshot| {
        snapshot.runs[&run]
            .has_started(server, NodeEffect::Reboots)
            .then_some(())
    })
    .await;
}

/// Returns the subjects of server, API and quorum alerts.
fn outages(site: &TestSite) -> Vec<AlertTarget> {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
        .alerts
        .into_iter()
        .filter(|it| {
            matches!(
                it.kind,
                AlertKind::Server(_) | AlertKind::ApiUnreachable | AlertKind::Quorum
            )
        })
        .map(|it| it.target)
        .collect()
}

async fn wait_for_pause(site: &TestSite, run: RunId) {
    site.idle_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
        .await;
}

async fn assert_ends_uncordoned(site: &TestSite, run: RunId, pool: &str, expected: Outcome) {
    assert_eq!(
        site.wait_for_outcome(run).await,
        expected,
        "{}",
        describe_run(&site.run(run))
    );
    assert_eq!(cordoned_nodes(site, pool), Some(0));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn reboot_restarts_exactly_the_members_within_max_unavailable() {
    for limit in [1, 2] {
        let site = TestSite::new(24, 7);
        let captain = site.captain();
        let before = boot_ids(&site);
        let run = site.start(reboot("web", limit, true)).await;
        let mut peak = 0;
        site.wait_until("ended", |snapshot| {
            peak = peak.max(cordoned_nodes(&site, "web").unwrap_or(0));
            snapshot.runs[&run].outcome.clone()
        })
        .await;
        assert_eq!(peak, limit);
        assert_ends_uncordoned(&site, run, "web", Outcome::Succeeded).await;
        let members: Vec<_> = site.pool("web").unwrap().members.into_keys().collect();
        assert_eq!(rebooted_since(&site, &before), members);
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn api_stays_up_while_three_control_planes_reboot() {
    let site = Scenario::HaReboot.setup().await;
    let captain = site.captain();
    let before = boot_ids(&site);
    let run = site.start(reboot("fast", 1, false)).await;
    site.wait_until("ended", |snapshot| {
        assert!(site.sim.nodes("fast").is_some(), "the API went down");
        snapshot.runs[&run].outcome.clone()
    })
    .await;
    assert_ends_uncordoned(&site, run, "fast", Outcome::Succeeded).await;
    assert_eq!(rebooted_since(&site, &before).len(), 5);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_is_not_rebooted_while_another_is_down() {
    let site = Scenario::HaReboot.setup().await.at_default_rates();
    let captain = site.captain();
    let control_planes = members(&site, "fast", Role::ControlPlane);
    site.sim.inject_fault(
        &control_planes[0],
        "reboot",
        ScriptVerb::Apply,
        ScriptFault::Slow(20),
        1,
    );
    let run = site.start(reboot("fast", 1, false)).await;
    site.sim.power_off(&control_planes[2]);
    let before = boot_ids(&site);
    wait_for_pause(&site, run).await;
    assert!(rebooted_since(&site, &before).is_empty());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn first_failure_pauses_until_resumed_or_cancelled() {
    for (script, fault) in [
        ("update-os", ScriptFault::Fails(1)),
        ("reboot", ScriptFault::FalseSuccess),
    ] {
        for resume in [true, false] {
            let site = Scenario::Reboot.setup().await.at_default_rates();
            let captain = site.captain();
            let (before, workers) = (boot_ids(&site), members(&site, "web", Role::Worker));
            site.sim
                .inject_fault(&workers[0], script, ScriptVerb::Apply, fault, u32::MAX);
            let run = site.start(reboot("web", 1, true)).await;
            wait_for_pause(&site, run).await;
            site.sim
                .machine(&workers[0], |host| host.faults.scripts.clear());
            site.idle_for(Duration::from_mins(5)).await;
            assert_eq!(
                rebooted_since(&site, &before),
                members(&site, "web", Role::ControlPlane)
            );
            assert_eq!(cordoned_nodes(&site, "web"), Some(1));
            assert!(!outages(&site).contains(&AlertTarget::Server(workers[0].clone())));

            let (command, outcome, reboots) = if resume {
                (CommandKind::Resume(run), Outcome::Succeeded, 3)
            } else {
                (CommandKind::Cancel(run), Outcome::Cancelled, 1)
            };
            site.submit(command).await;
            assert_ends_uncordoned(&site, run, "web", outcome).await;
            assert_eq!(rebooted_since(&site, &before).len(), reboots);
            captain.abort();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_package_source_pauses_an_update_before_any_drain() {
    let site = Scenario::Reboot.setup().await.at_default_rates();
    let captain = site.captain();
    let (before, workers) = (boot_ids(&site), members(&site, "web", Role::Worker));
    for script in ["prepare-upgrade", "update-os"] {
        let fault = ScriptFault::Fails(1);
        site.sim
            .inject_fault(&workers[0], script, ScriptVerb::Apply, fault, u32::MAX);
    }

    let run = site.start(reboot("web", 1, true)).await;
    wait_for_pause(&site, run).await;
    assert_eq!(cordoned_nodes(&site, "web"), Some(0));
    assert!(rebooted_since(&site, &before).is_empty());

    site.sim
        .machine(&workers[0], |host| host.faults.scripts.clear());
    site.submit(CommandKind::Resume(run)).await;
    assert_ends_uncordoned(&site, run, "web", Outcome::Succeeded).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_finishes_the_current_reboot_and_starts_no_other() {
    let site = Scenario::Reboot.setup().await;
    let captain = site.captain();
    let (before, workers) = (boot_ids(&site), members(&site, "web", Role::Worker));
    let run = site.start(reboot("web", 1, false)).await;
    wait_for_reboot(&site, run, &workers[0]).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_ends_uncordoned(&site, run, "web", Outcome::Cancelled).await;
    let rebooted = rebooted_since(&site, &before);
    assert!(
        rebooted.contains(&workers[0]) && !rebooted.contains(&workers[1]),
        "{rebooted:?}"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn foreign_cordon_pauses_before_the_drain_and_survives_cancel() {
    let site = Scenario::Reboot.setup().await;
    let captain = site.captain();
    let worker = &members(&site, "web", Role::Worker)[1];
    let run = site.start(reboot("web", 1, false)).await;
    site.wait_until("cordoned", |_| {
        site.sim.cluster("web", |cluster| {
            cluster
                .nodes
                .get_mut(worker.as_str())
                .unwrap()
                .unschedulable = true;
        })
    })
    .await;
    wait_for_pause(&site, run).await;
    assert_eq!(
        step_state(&site.run(run), Action::Drain, worker),
        StepState::Pending
    );
    assert!(outages(&site).contains(&AlertTarget::Server(worker.clone())));
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(cordoned_nodes(&site, "web"), Some(1));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn timed_out_drain_can_be_resolved_or_cancelled() {
    for force in [true, false] {
        let site = Scenario::Reboot.setup().await.at_default_rates();
        let captain = site.captain();
        site.sim
            .deploy("web", "db/hold", 12, Some(12), (10, Bytes(1 << 20)));
        let run = site.start(reboot("web", 1, false)).await;
        let worker = &site
            .idle_until("drain timed out", |snapshot| {
                snapshot.runs[&run].awaiting_operator.first().cloned()
            })
            .await;
        let overrides = site.run(run).blocked_drain(worker).unwrap().overrides();
        if force {
            let reply = Reply::Force(overrides);
            let protected = site.pool("web").unwrap().settings.protected;
            let typed = Some(site.run(run).force_confirmation(worker, protected));
            site.submit(
                CommandKind::Decide(AnswerRequest {
                    run,
                    server: worker.clone(),
                    reply,
                })
                .typed(typed),
            )
            .await;
            assert_ends_uncordoned(&site, run, "web", Outcome::Succeeded).await;
        } else {
            site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                .await;
            assert_ends_uncordoned(&site, run, "web", Outcome::Cancelled).await;
        }
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn planned_reboots_raise_no_outage() {
    let site = Scenario::Reboot.setup().await;
    let captain = site.captain();
    let run = site.start(reboot("web", 1, false)).await;
    site.wait_until("ended", |snapshot| {
        assert_eq!(outages(&site), []);
        snapshot.runs[&run].outcome.clone()
    })
    .await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_outage_is_reported_only_after_its_reboot_fails() {
    for (scenario, pool) in [(Scenario::Reboot, "web"), (Scenario::HaReboot, "fast")] {
        let site = scenario.setup().await;
        let captain = site.captain();
        let host = &members(&site, pool, Role::ControlPlane)[0];
        let run = site.start(reboot(pool, 1, false)).await;
        wait_for_reboot(&site, run, host).await;
        site.sim.power_off(host);
        site.wait_until("paused", |snapshot| {
            let paused = snapshot.runs[&run].paused.clone();
            // One alert for the server, and one for the API or quorum.
            let found = outages(&site);
            assert_eq!(
                found.len(),
                if paused.is_some() { 2 } else { 0 },
                "{found:?}"
            );
            paused
        })
        .await;

        site.sim.power_on(host);
        site.wait_until("recovery observed", |_| {
            outages(&site).is_empty().then_some(())
        })
        .await;
        site.submit(site.with_pool_name(CommandKind::Cancel(run)))
            .await;
        assert_ends_uncordoned(&site, run, pool, Outcome::Cancelled).await;
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn restart_reaches_every_healthy_member_without_a_drain() {
    let site = TestSite::with_pools(&["lab"], 0);
    site.captain();
    let pool = site.pool("lab").unwrap();
    let request = pooldeck_planner::ops::Restart {
        pool: pool.name,
        max_unavailable: std::num::NonZeroUsize::MIN,
    };
    let run = site.start(request.into()).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    for name in pool.members.keys() {
        let restarted_in = site.sim.machine(name, |it| it.boot.restarted_in.clone());
        assert_eq!(restarted_in, Some(run.to_string()), "{name}");
    }
    assert!(
        site.run(run)
            .plan()
            .steps
            .iter()
            .all(|it| it.action != Action::Drain)
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn run_continues_soon_after_a_slow_server_is_back() {
    for boot_seconds in [60, 63, 66, 69] {
        let site = TestSite::uniform(&[("web", 2)], 0);
        let captain = site.captain();
        let server = &site.workers("web")[0];
        let before = boot_ids(&site);
        let request = super::results::reboot(std::slice::from_ref(server));
        let run = site.start(request).await;

        site.wait_until("the server goes down", |_| {
            rebooted_since(&site, &before).pop()
        })
        .await;
        let back_at = site.sim.clock.now() + Duration::from_secs(boot_seconds);
        site.sim.machine(server, |host| host.up_from = back_at);
        site.expect_success(run).await;

        let run = site.run(run);
        let mut steps = run.progress();
        let (_, reboot) = steps
            .find(|(step, _)| step.action == Action::Reboot)
            .unwrap();

        // A simulated connection takes five seconds to time out.
        let delay = reboot.ended_at.unwrap().duration_since(back_at);
        assert!(delay.as_secs() < 7, "{boot_seconds} s: {delay:#}");
        captain.abort();
    }
}
