//! Shutting pools down and starting them, also after an outage and while the captain crashes.

use std::{sync::Arc, time::Duration};

use pooldeck_captain::{CaptainOptions, captain};
use pooldeck_commands::Intent;
use pooldeck_model::{AutomationMode, Bytes, ConnectErrorKind, RunId, ScriptVerb};
use pooldeck_sim::{LinkFault, fault::ScriptFault};
use pooldeck_state::{run::Outcome, store::command::CommandResult};

use crate::support::{
    automation::sleep_minutes,
    control_planes::resize_to,
    site::{TestSite, describe_run, reboot, resize},
};

pub(super) fn site(pools: &[(&'static str, usize)], spares: usize) -> TestSite {
    let site = TestSite::uniform(pools, spares);
    for (name, _) in pools {
        site.configure(name, |settings| settings.auto_heal = AutomationMode::Auto);
        site.sim
            .deploy(name, "shop/front", 4, Some(3), (1000, Bytes::gib(1)));
    }
    site
}

fn pods(site: &TestSite) -> Vec<(String, Option<String>)> {
    site.sim
        .cluster("web", |cluster| {
            cluster
                .pods
                .iter()
                .filter(|pod| pod.workload == "shop/front")
                .map(|pod| (pod.name.clone(), pod.node.clone()))
                .collect()
        })
        .unwrap()
}

pub(super) async fn switch(site: &TestSite, verb: &str, options: &[(&str, &str)]) -> RunId {
    site.start(site.request(
        &format!("pool {verb}"),
        &[&[("pool", "web")], options].concat(),
    ))
    .await
}

pub async fn switch_fleet(site: &TestSite, verb: &str, options: &[(&str, &str)]) -> Vec<Outcome> {
    let Ok(Intent::Command(kind)) = site.resolve(&format!("fleet {verb}"), options) else {
        panic!("not a command")
    };
    let result = site.submit(kind.typed(Some("fleet".to_owned()))).await;
    let CommandResult::Runs { started, failures } = result else {
        panic!("{result:?}")
    };
    assert_eq!(failures, []);
    site.wait_until_idle().await;
    started
        .into_iter()
        .filter_map(|id| site.run(id).outcome)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn pool_keeps_its_members_and_pods_while_the_captain_crashes() {
    for commits in [5, 8, 1000] {
        let site = site(&[("web", 2)], 3);
        let captain = site.restarting_captain();
        site.expect_success(site.start(resize_to("web", 3)).await)
            .await;
        let (members, placed, crashes) = (
            site.pool("web").unwrap().members,
            pods(&site),
            site.crash_every(commits),
        );
        site.expect_success(switch(&site, "shutdown", &[]).await)
            .await;
        assert!(site.sim.powered_off().iter().eq(members.keys()));

        site.idle_for(Duration::from_mins(8)).await;
        assert_eq!(
            (site.alerts(), site.sim.powered_off().len()),
            (Vec::new(), 5)
        );
        let refusal = pooldeck_client::preview(
            &site.snapshot(),
            &resize("web", "+16"),
            site.sim.clock.now(),
        )
        .unwrap_err();
        assert!(refusal.message.contains("is shut down"), "{refusal}");

        site.expect_success(switch(&site, "start", &[]).await).await;
        crashes.abort();
        site.idle_for(Duration::from_mins(2)).await;
        assert_eq!(
            (site.pool("web").unwrap().members, pods(&site)),
            (members, placed)
        );
        assert_eq!(
            (site.alerts(), site.automatic_runs()),
            (Vec::new(), Vec::new())
        );
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn fleet_starts_after_an_outage_that_includes_the_captain() {
    let site = site(&[("web", 2), ("batch", 2)], 2);
    let captain = site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    let members = site.snapshot().fleet.pools;
    captain.abort();
    site.fleet
        .inventory
        .keys()
        .for_each(|name| site.sim.power_off(name));
    site.idle_for(Duration::from_hours(1)).await;
    site.captain();
    sleep_minutes(1).await;

    let alerts = pooldeck_status::FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts;
    let mut remedies = alerts.iter().flat_map(|alert| alert.hint.remedies());
    assert!(
        remedies.any(|remedy| remedy.command == "fleet start"),
        "{alerts:?}"
    );
    assert_eq!(
        switch_fleet(&site, "start", &[]).await,
        vec![Outcome::Succeeded; 3]
    );
    site.idle_for(Duration::from_mins(6)).await;
    assert_eq!(
        (site.sim.powered_off(), site.alerts(), site.automatic_runs()),
        Default::default()
    );
    assert!(
        site.snapshot()
            .fleet
            .pools
            .values()
            .all(|pool| pool.members == members[&pool.name].members)
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn deadline_holds_although_a_step_hangs_and_another_run_is_open() {
    let site = site(&[("web", 3)], 1);
    site.captain();
    // A server that rebooted after the confirmation would keep running.
    let control_plane = &site.control_planes("web")[0];
    let delay = ScriptFault::Slow(10);
    site.sim
        .inject_fault(control_plane, "gate", ScriptVerb::Apply, delay, 1);
    let rolling = site.start(reboot("web", 1, false)).await;
    site.sim.inject_fault(
        &site.workers("web")[2],
        "stop-pods",
        ScriptVerb::Apply,
        ScriptFault::Slow(3600),
        1,
    );
    let started = site.sim.clock.now();
    let Ok(Intent::Command(kind)) = site.resolve("fleet shutdown", &[("deadline", "5m")]) else {
        panic!("not a command")
    };
    let CommandResult::Runs { started: runs, .. } =
        site.submit(kind.typed(Some("fleet".to_owned()))).await
    else {
        panic!("no runs")
    };
    let outcome = site.wait_for_outcome(runs[0]).await;
    assert!(
        matches!(outcome, Outcome::Degraded(_)),
        "{}",
        describe_run(&site.run(runs[0]))
    );
    assert!(site.sim.clock.now().duration_since(started).as_secs() <= 300);
    assert_eq!(site.sim.powered_off().len(), site.fleet.inventory.len());

    site.idle_for(Duration::from_mins(5)).await;
    site.expect_success(switch(&site, "start", &[]).await).await;
    site.expect_success(rolling).await;
}

#[tokio::test(start_paused = true)]
async fn captain_survives_a_deadline_that_passes_after_the_result_of_a_step() {
    // After one of these delays, the connection hangs only when the step's unit is removed.
    let mut fatal_delays = Vec::new();
    for delay in (1..7).map(Duration::from_secs) {
        let site = site(&[("web", 1)], 0);
        let captain = site.captain();
        let worker = site.workers("web").remove(0);
        switch(&site, "shutdown", &[("deadline", "2m"), ("no_backup", "")]).await;

        site.sim
            .set_link_fault(&worker, Some(LinkFault::Slow(2_000)));
        tokio::time::sleep(delay).await;
        site.sim.set_link_fault(&worker, Some(LinkFault::Hangs));

        sleep_minutes(2).await;
        if captain.is_finished() {
            fatal_delays.push(delay);
        }
        captain.abort();
    }
    assert_eq!(fatal_delays, Vec::<Duration>::new());
}

#[tokio::test(start_paused = true)]
async fn start_waits_for_a_server_without_a_bmc_and_reports_one_that_stays_off() {
    let mut site = site(&[("web", 3)], 0);
    site.configure("web", |settings| settings.auto_heal = AutomationMode::Off);
    let workers = site.workers("web");
    site.fleet.inventory.get_mut(&workers[0]).unwrap().bmc = None;
    site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    let shutdown = switch(&site, "shutdown", &[]).await;
    let cautions = site.run(shutdown).plan().summary.cautions.join("\n");
    assert!(
        cautions.ends_with(&format!("no verified BMC: {}", workers[0])),
        "{cautions}"
    );
    site.expect_success(shutdown).await;

    site.sim.break_down(&workers[1]);
    let start = switch(&site, "start", &[("boot_timeout", "4m")]).await;
    site.idle_for(Duration::from_mins(3)).await;
    assert!(site.run(start).is_open());
    site.sim.power_on(&workers[0]);
    assert_eq!(
        site.wait_for_outcome(start).await,
        Outcome::SucceededWithout([workers[1].clone()].into())
    );
    assert!(
        site.alerts()
            .iter()
            .any(|id| id.starts_with(workers[1].as_str())),
        "{:?}",
        site.alerts()
    );
}

#[tokio::test(start_paused = true)]
async fn failed_backup_stops_nothing_and_servers_that_boot_by_themselves_are_reported() {
    let site = site(&[("web", 1)], 1);
    let control_plane = &site.control_planes("web")[0];
    site.sim.inject_fault(
        control_plane,
        "backup",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        u32::MAX,
    );
    site.captain();
    assert_ne!(
        site.wait_for_outcome(switch(&site, "shutdown", &[]).await)
            .await,
        Outcome::Succeeded
    );
    assert_eq!(site.sim.powered_off(), []);

    assert_eq!(
        switch_fleet(&site, "shutdown", &[("no_backup", "")]).await,
        vec![Outcome::Succeeded; 2]
    );
    site.fleet
        .inventory
        .keys()
        .for_each(|name| site.sim.power_on(name));
    site.idle_for(Duration::from_mins(3)).await;
    assert!(site.has_alert("web/not-started"), "{:?}", site.alerts());
    assert_eq!(
        switch_fleet(&site, "start", &[]).await,
        vec![Outcome::Succeeded; 2]
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn member_that_is_left_running_degrades_the_shutdown() {
    let mut site = site(&[("web", 2)], 0);
    let disabled = site.workers("web")[0].clone();
    site.fleet.inventory.get_mut(&disabled).unwrap().enabled = false;
    site.captain();
    sleep_minutes(1).await;
    let run = switch(&site, "shutdown", &[]).await;
    let Outcome::Degraded(reason) = site.wait_for_outcome(run).await else {
        panic!("{}", describe_run(&site.run(run)))
    };
    assert!(reason.message.contains(disabled.as_str()), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn start_ends_the_shutdown_although_a_member_was_disabled_meanwhile() {
    let mut site = site(&[("web", 2)], 0);
    let captain = site.captain();
    site.expect_success(switch(&site, "shutdown", &[]).await)
        .await;
    captain.abort();
    let disabled = site.workers("web")[0].clone();
    site.fleet.inventory.get_mut(&disabled).unwrap().enabled = false;
    site.captain();
    sleep_minutes(1).await;
    site.wait_for_outcome(switch(&site, "start", &[]).await)
        .await;
    let fleet = site.snapshot().fleet;
    assert!(!fleet.is_shut_down(&fleet.pools["web"]));
    assert_eq!(site.sim.powered_off(), [disabled]);
}

#[tokio::test(start_paused = true)]
async fn start_during_a_shutdown_restarts_the_kubelet_of_a_server_in_maintenance() {
    let site = site(&[("web", 2)], 0);
    site.captain();
    let (server, maintain) = super::maintenance::maintenance_request(&site);
    site.expect_success(site.start(maintain).await).await;

    let other = &site.workers("web")[1];
    site.sim.inject_fault(
        other,
        "stop-pods",
        ScriptVerb::Apply,
        ScriptFault::Slow(60),
        1,
    );
    switch(&site, "shutdown", &[("deadline", "5m")]).await;
    let has_kubelet = || site.sim.machine(&server, |host| host.boot.kubelet).unwrap();
    site.wait_until("its kubelet has stopped", |_| {
        (!has_kubelet()).then_some(())
    })
    .await;

    site.expect_success(switch(&site, "start", &[]).await).await;
    assert!(has_kubelet());
}

#[tokio::test(start_paused = true)]
async fn fleet_shutdown_waits_for_a_shutdown_that_is_already_open() {
    let site = site(&[("web", 2)], 0);
    site.captain();
    let first = switch(&site, "shutdown", &[("deadline", "5m")]).await;
    assert_eq!(
        switch_fleet(&site, "shutdown", &[("deadline", "5m")]).await,
        [Outcome::Succeeded]
    );
    assert_eq!(site.snapshot().last_run(), first);
}

#[tokio::test(start_paused = true)]
async fn fleet_start_does_not_trust_a_probe_from_before_the_outage() {
    let site = site(&[("web", 1)], 1);
    site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    for name in site.fleet.inventory.keys() {
        site.sim.power_off(name);
    }
    switch_fleet(&site, "start", &[]).await;
    assert_eq!(site.sim.powered_off(), []);
}

#[tokio::test(start_paused = true)]
async fn unreachable_bmcs_do_not_use_up_the_deadline() {
    let site = site(&[("web", 1)], 1);
    site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    for name in site.fleet.inventory.keys() {
        site.sim
            .machine(name, |host| host.faults.bmc_unreachable = true);
    }
    let started = site.sim.clock.now();
    let outcomes = switch_fleet(&site, "shutdown", &[("deadline", "2m"), ("no_backup", "")]).await;
    assert_eq!(outcomes, vec![Outcome::Succeeded; 2]);
    assert!(site.sim.clock.now().duration_since(started).as_secs() < 90);
}

#[tokio::test(start_paused = true)]
async fn fleet_shutdown_leaves_the_captains_host_running() {
    let site = site(&[("web", 1)], 2);
    let fleet = site.snapshot().fleet;
    let host = site
        .fleet
        .inventory
        .keys()
        .find(|name| fleet.pool_of(name).is_none())
        .unwrap();
    let options = CaptainOptions {
        machine: site.sim.machine(host, |host| host.hardware.machine.clone()),
        ..site.options()
    };
    let sim = Arc::new(site.sim.clone());
    tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(
        switch_fleet(&site, "shutdown", &[]).await,
        vec![Outcome::Succeeded; 2]
    );
    let powered_off = site.sim.powered_off();
    assert!(
        site.fleet
            .inventory
            .keys()
            .filter(|name| *name != host)
            .eq(&powered_off),
        "{powered_off:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn fleet_shutdown_warns_of_a_missing_backup_also_in_a_pool_named_api() {
    let site = site(&[("api", 1)], 0);
    site.captain();
    sleep_minutes(1).await;
    site.sim.machine(&site.control_planes("api")[0], |host| {
        host.faults.edited_manifest = true;
    });
    site.idle_for(Duration::from_mins(2)).await;
    let Ok(Intent::Command(kind)) = site.resolve("fleet shutdown", &[]) else {
        panic!("not a command")
    };
    let preview =
        pooldeck_commands::preview(&site.snapshot(), &kind, site.sim.clock.now()).unwrap();
    let warnings = preview.warnings.concat();
    assert!(
        warnings.contains("neither backed up nor cordoned"),
        "{warnings}"
    );
}

#[tokio::test(start_paused = true)]
async fn fleet_shutdown_fails_for_an_unreachable_spare_that_is_on() {
    let site = site(&[], 3);
    site.captain();
    sleep_minutes(1).await;
    let servers: Vec<_> = site.fleet.inventory.keys().collect();
    let unreachable = Some(ConnectErrorKind::Unreachable);
    site.sim.set_connect_error(servers[0], unreachable);
    site.idle_for(Duration::from_mins(2)).await;

    let Ok(Intent::Command(kind)) = site.resolve("fleet shutdown", &[]) else {
        panic!("not a command")
    };
    let result = site.submit(kind.typed(Some("fleet".to_owned()))).await;
    let CommandResult::Runs { started, failures } = result else {
        panic!("{result:?}")
    };
    assert_eq!((started.len(), failures.len()), (1, 1));
    assert!(failures[0].message.ends_with(servers[0].as_str()));
}

#[tokio::test(start_paused = true)]
async fn fleet_start_names_an_unreachable_server_that_it_omits() {
    let site = site(&[], 2);
    site.captain();
    sleep_minutes(1).await;
    let servers: Vec<_> = site.fleet.inventory.keys().collect();
    for name in &servers {
        site.sim.power_off(name);
    }
    site.idle_for(Duration::from_mins(2)).await;
    let mut snapshot = site.snapshot();
    let status = snapshot.observed.servers.get_mut(servers[1]).unwrap();
    let facts = status.facts.as_mut().unwrap();
    facts.listeners.push("postgres".to_owned());
    let Ok(Intent::Command(kind)) = site.resolve("fleet start", &[]) else {
        panic!("not a command")
    };
    let preview = pooldeck_commands::preview(&snapshot, &kind, site.sim.clock.now()).unwrap();
    assert_eq!(preview.details, [format!("start {}", servers[0])]);
    let warnings = preview.warnings.concat();
    assert!(
        warnings.ends_with(&format!(": {}", servers[1])),
        "{warnings}"
    );
}

#[tokio::test(start_paused = true)]
async fn silence_does_not_outweigh_a_bmc_that_has_reported_the_power_on() {
    let site = site(&[("web", 1)], 0);
    let worker = site.workers("web")[0].clone();
    site.captain();
    site.sim.inject_fault(
        &worker,
        "power-off",
        ScriptVerb::Apply,
        ScriptFault::FalseSuccess,
        u32::MAX,
    );
    let run = switch(&site, "shutdown", &[("no_backup", "")]).await;
    sleep_minutes(1).await;
    site.sim.machine(&worker, |host| {
        host.faults.connect_error = Some(pooldeck_model::ConnectErrorKind::Unreachable);
    });
    tokio::time::sleep(Duration::from_secs(10)).await;
    site.sim
        .machine(&worker, |host| host.faults.bmc_unreachable = true);
    assert!(
        matches!(site.wait_for_outcome(run).await, Outcome::Degraded(_)),
        "{}",
        describe_run(&site.run(run))
    );
}
