//! Rolling reboots.

use std::{collections::BTreeMap, time::Duration};

use pooldeck::{
    model::{BootId, Role, RunId, ScriptVerb, ServerName},
    plan::Action,
    run::{Outcome, StepState},
    sim::ScriptFault,
    store::command::CommandKind,
};

use crate::{
    crash::scenario::Scenario,
    support::site::{TestSite, describe_run, reboot},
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
            .filter(|node| node.cordoned.is_some())
            .count()
    })
}

async fn wait_for_pause(site: &TestSite, run: RunId) {
    site.wait_until("paused", |snapshot| snapshot.runs[&run].paused.clone())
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
    let site = Scenario::HaReboot.setup().await;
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
            let site = Scenario::Reboot.setup().await;
            let captain = site.captain();
            let (before, workers) = (boot_ids(&site), members(&site, "web", Role::Worker));
            site.sim
                .inject_fault(&workers[0], script, ScriptVerb::Apply, fault, u32::MAX);
            let run = site.start(reboot("web", 1, true)).await;
            wait_for_pause(&site, run).await;
            site.sim
                .machine(&workers[0], |host| host.faults.scripts.clear());
            tokio::time::sleep(Duration::from_mins(5)).await;
            assert_eq!(
                rebooted_since(&site, &before),
                members(&site, "web", Role::ControlPlane)
            );
            assert_eq!(cordoned_nodes(&site, "web"), Some(1));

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
async fn cancel_finishes_the_current_reboot_and_starts_no_other() {
    let site = Scenario::Reboot.setup().await;
    let captain = site.captain();
    let (before, workers) = (boot_ids(&site), members(&site, "web", Role::Worker));
    let run = site.start(reboot("web", 1, false)).await;
    site.wait_for_step(run, Action::Reboot, &workers[0], &StepState::Running)
        .await;
    site.submit(CommandKind::Cancel(run)).await;
    assert_ends_uncordoned(&site, run, "web", Outcome::Cancelled).await;
    let rebooted = rebooted_since(&site, &before);
    assert!(
        rebooted.contains(&workers[0]) && !rebooted.contains(&workers[1]),
        "{rebooted:?}"
    );
    captain.abort();
}
