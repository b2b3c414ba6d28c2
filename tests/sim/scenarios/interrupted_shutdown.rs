//! Shutdowns that lose their power, and shutdowns and starts that meet other runs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use pooldeck_captain::{CaptainOptions, InventoryProvider, captain};
use pooldeck_commands::Intent;
use pooldeck_model::{BootId, RunId, ScriptVerb, ServerName};
use pooldeck_planner::plan::Action;
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{Outcome, StepState},
    store::command::CommandKind,
};
use pooldeck_status::FleetStatus;
use tokio::sync::watch;

use super::{
    patching::{add_pod, cluster, cordoned, reboot, started, wait_for_hold},
    shutdown::{site, switch, switch_fleet},
};
use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, describe_run},
};

/// Makes `script` take an hour on `server`.
fn delay(site: &TestSite, server: &ServerName, script: &'static str) {
    let fault = ScriptFault::Slow(3600);
    site.sim
        .inject_fault(server, script, ScriptVerb::Apply, fault, 1);
}

/// Starts a shutdown of `web`, and returns once it is stuck in `action` on the first worker.
async fn shut_down_until(site: &TestSite, action: Action, options: &[(&str, &str)]) -> RunId {
    let worker = &site.workers("web")[0];
    delay(site, worker, action.script());
    let run = switch(site, "shutdown", options).await;
    site.wait_for_step(run, action, worker, &StepState::Running)
        .await;
    run
}

fn boots(site: &TestSite) -> BTreeMap<ServerName, BootId> {
    site.sim.with(|world| {
        let hosts = world.machines.iter();
        hosts
            .map(|(name, host)| (name.clone(), host.boot.id.clone()))
            .collect()
    })
}

async fn lose_power_for(site: &TestSite, minutes: u64) {
    for name in site.fleet.inventory.keys() {
        site.sim.power_off(name);
    }
    sleep_minutes(minutes).await;
}

fn power_all_on(site: &TestSite) {
    for name in site.fleet.inventory.keys() {
        site.sim.power_on(name);
    }
}

/// Asserts that everything runs, and still does after every timeout of the shutdown has passed.
async fn assert_stays_up(site: &TestSite) {
    let before = boots(site);
    site.idle_for(Duration::from_mins(11)).await;
    assert_eq!(site.sim.powered_off(), []);
    assert_eq!(boots(site), before);
    assert_eq!(cordoned(site), [""; 0]);
    assert_eq!(site.alerts(), [""; 0]);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_continue_when_the_power_returns() {
    // After ten minutes without a captain, the run is paused, but its started steps continue.
    for (action, minutes) in [
        (Action::PowerOff, 4),
        (Action::PowerOff, 11),
        (Action::StopPods, 4),
    ] {
        let site = site(&[("web", 2)], 0);
        let first = site.captain();
        shut_down_until(&site, action, &[("deadline", "5m")]).await;
        first.abort();
        lose_power_for(&site, minutes).await;

        power_all_on(&site);
        let before = boots(&site);
        site.captain();
        sleep_minutes(3).await;
        assert_eq!(site.sim.powered_off(), [], "{action:?}, {minutes} min");
        assert_eq!(boots(&site), before);

        assert_eq!(
            switch_fleet(&site, "start", &[]).await,
            [Outcome::Succeeded]
        );
        assert_stays_up(&site).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cancelling_an_interrupted_shutdown_powers_nothing_off() {
    let site = site(&[("web", 1)], 0);
    let first = site.captain();
    let run = shut_down_until(&site, Action::PowerOff, &[]).await;
    first.abort();
    lose_power_for(&site, 11).await;
    power_all_on(&site);
    site.captain();
    sleep_minutes(1).await;

    let hint = site.run(run).resume_hint();
    assert_eq!(hint.remedies()[0].command, "pool start");
    site.submit(CommandKind::Cancel(run)).await;
    site.wait_for_outcome(run).await;
    assert_eq!(site.sim.powered_off(), []);
}

#[tokio::test(start_paused = true)]
async fn one_start_supersedes_the_shutdowns_of_servers_that_stayed_off() {
    let site = site(&[("web", 2)], 1);
    let first = site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    for name in site.fleet.inventory.keys() {
        delay(&site, name, "stop-pods");
        delay(&site, name, "power-off");
    }
    let Ok(Intent::Command(kind)) = site.resolve("fleet shutdown", &[]) else {
        panic!("not a command")
    };
    site.submit(kind.typed(Some("fleet".to_owned()))).await;
    sleep_minutes(1).await;
    first.abort();
    lose_power_for(&site, 2).await;

    // The BMCs are slow to return, so the spare's shutdown is still open too.
    let set_bmcs_down = |is_down| {
        for name in site.fleet.inventory.keys() {
            site.sim
                .machine(name, |host| host.faults.bmc_unreachable = is_down);
        }
    };
    set_bmcs_down(true);
    site.captain();
    let (outcomes, ()) = tokio::join!(switch_fleet(&site, "start", &[]), async {
        sleep_minutes(1).await;
        set_bmcs_down(false);
    });

    assert_eq!(outcomes, vec![Outcome::Succeeded; 2]);
    let snapshot = site.snapshot();
    let superseded = snapshot.runs.values().filter_map(|run| run.superseded_by);
    assert_eq!(superseded.count(), 2);
    assert_stays_up(&site).await;
}

#[tokio::test(start_paused = true)]
async fn start_stops_the_steps_of_a_shutdown_in_progress() {
    for action in [Action::StopPods, Action::PowerOff] {
        let site = site(&[("web", 2)], 0);
        site.captain();
        let shutdown = shut_down_until(&site, action, &[]).await;

        let start = switch(&site, "start", &[]).await;
        assert_eq!(site.run(shutdown).outcome, Some(Outcome::Cancelled));
        let cautions = site.run(start).plan().summary.cautions.concat();
        assert!(cautions.contains("cancels the unfinished shutdown"));
        site.expect_success(start).await;
        assert_stays_up(&site).await;
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_with_a_deadline_supersedes_one_without() {
    let site = site(&[("web", 2)], 0);
    site.captain();
    let slow = shut_down_until(&site, Action::StopPods, &[]).await;

    let since = site.sim.clock.now();
    let outcomes = switch_fleet(&site, "shutdown", &[("deadline", "3m")]).await;
    assert_eq!(outcomes, [Outcome::Succeeded]);
    assert_eq!(site.run(slow).outcome, Some(Outcome::Cancelled));
    assert!(site.sim.clock.now().duration_since(since).as_secs() <= 180);
}

#[tokio::test(start_paused = true)]
async fn shutdown_and_start_use_the_last_valid_inventory() {
    let site = site(&[("web", 1)], 1);
    let (inventory, edited) = watch::channel(Ok(site.fleet.inventory.clone()));
    let options = CaptainOptions {
        source: InventoryProvider::Dynamic(edited),
        ..site.options()
    };
    let sim = Arc::new(site.sim.clone());
    tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    site.idle_for(Duration::from_mins(2)).await;

    drop(inventory.send_replace(Err(vec!["hosts.yaml:1:7: unclosed bracket".to_owned()])));
    site.wait_until("the inventory is invalid", |snapshot| {
        snapshot.inventory.blocking_error()
    })
    .await;
    let snapshot = site.snapshot();
    let Ok(Intent::Command(kind)) = site.resolve("fleet shutdown", &[]) else {
        panic!("not a command")
    };
    let preview = pooldeck_commands::preview(&snapshot, &kind, site.sim.clock.now()).unwrap();
    assert!(preview.warnings.concat().contains("last valid version"));
    assert!(snapshot.check_inventory(&reboot(&[])).is_err());

    let outcomes = switch_fleet(&site, "shutdown", &[("deadline", "5m")]).await;
    assert_eq!(outcomes, vec![Outcome::Succeeded; 2]);
    let outcomes = switch_fleet(&site, "start", &[]).await;
    assert_eq!(outcomes, vec![Outcome::Succeeded; 2]);
}

#[tokio::test(start_paused = true)]
async fn start_does_not_open_the_gate_of_a_rolling_reboot() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    site.captain();
    let workers = site.workers("web");
    add_pod(&site, "shop/db", &workers[0]);
    cluster(&site, |cluster| cluster.awaiting_volume.push("shop/db"));
    super::results::evict_first(&site).await;

    // The start passes the reboot while that is active, and the reboot's next gate must still hold.
    let rolling = site.start(reboot(&workers)).await;
    site.wait_for_step(rolling, Action::Reboot, &workers[0], &StepState::Running)
        .await;
    let start = switch(&site, "start", &[]).await;
    assert_eq!(site.run(rolling).yielded_to(), Some(start));
    site.wait_for_outcome(start).await;

    wait_for_hold(&site, rolling, "shop/Deployment/db (0 of 1").await;
    assert_eq!(started(&site, rolling, Action::Cordon), workers[..1]);
}

#[tokio::test(start_paused = true)]
async fn captains_host_keeps_running_and_its_pool_starts_again() {
    let site = site(&[("web", 2)], 0);
    let host = site.control_planes("web")[0].clone();
    let options = CaptainOptions {
        machine: site
            .sim
            .machine(&host, |host| host.hardware.machine.clone()),
        ..site.options()
    };
    let sim = Arc::new(site.sim.clone());
    tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    site.idle_for(Duration::from_mins(2)).await;

    let outcomes = switch_fleet(&site, "shutdown", &[]).await;
    let [Outcome::Degraded(reason)] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    assert!(reason.to_string().contains("the captain runs on it"));
    assert_eq!(site.sim.powered_off(), site.workers("web"));
    assert_eq!(cordoned(&site).len(), 3);

    assert_eq!(
        switch_fleet(&site, "start", &[]).await,
        [Outcome::Succeeded]
    );
    assert_eq!(site.sim.powered_off(), []);
    assert_eq!(cordoned(&site), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn alerts_after_a_cancelled_start_suggest_another_start() {
    let site = site(&[("web", 1)], 0);
    site.captain();
    site.expect_success(switch(&site, "shutdown", &[]).await)
        .await;
    let start = switch(&site, "start", &[]).await;
    let worker = &site.workers("web")[0];
    site.wait_for_step(start, Action::PowerOn, worker, &StepState::Running)
        .await;
    site.submit(CommandKind::Cancel(start)).await;
    let outcome = site.wait_for_outcome(start).await;
    assert_eq!(
        outcome,
        Outcome::Cancelled,
        "{}",
        describe_run(&site.run(start))
    );
    site.idle_for(Duration::from_mins(3)).await;

    let alerts = FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts;
    let mut cordons = alerts
        .iter()
        .filter(|alert| alert.id.to_string().ends_with("/cordoned"))
        .peekable();
    assert!(cordons.peek().is_some(), "{alerts:?}");
    for alert in cordons {
        let commands: Vec<_> = alert.hint.remedies().iter().collect();
        assert_eq!(commands.len(), 1, "{}", alert.hint);
        assert_eq!(commands[0].command, "pool start");
    }
}

/// Shuts `web` down, and returns a start once it is powering `server` on.
async fn start_until_booting(site: &TestSite, server: &ServerName) -> RunId {
    site.expect_success(switch(site, "shutdown", &[]).await)
        .await;
    let start = switch(site, "start", &[]).await;
    site.wait_until("the server has power", |_| {
        (!site.sim.powered_off().contains(server)).then_some(())
    })
    .await;
    start
}

#[tokio::test(start_paused = true)]
async fn start_supersedes_one_that_a_second_outage_has_interrupted() {
    let site = site(&[("web", 1)], 0);
    site.captain();
    let first = start_until_booting(&site, &site.workers("web")[0]).await;
    lose_power_for(&site, 1).await;

    let outcomes = switch_fleet(&site, "start", &[]).await;
    assert_eq!(outcomes, [Outcome::Succeeded]);
    assert_eq!(site.run(first).outcome, Some(Outcome::Cancelled));
    assert_stays_up(&site).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_a_start_and_names_a_server_that_may_be_booting() {
    for is_control_plane in [true, false] {
        let site = site(&[("web", 1)], 0);
        site.captain();
        let booting = if is_control_plane {
            site.control_planes("web")[0].clone()
        } else {
            site.workers("web")[0].clone()
        };
        let start = start_until_booting(&site, &booting).await;
        let slow_boot = site.sim.clock.now() + Duration::from_mins(10);
        site.sim.machine(&booting, |host| host.up_from = slow_boot);

        let outcomes = switch_fleet(&site, "shutdown", &[("deadline", "3m")]).await;
        let [Outcome::Degraded(reason)] = &outcomes[..] else {
            panic!("{outcomes:?}")
        };
        assert!(reason.to_string().contains(booting.as_str()), "{reason}");
        assert_eq!(site.run(start).outcome, Some(Outcome::Cancelled));
        assert_eq!(site.sim.powered_off().len(), 1);
    }
}
