//! Servers that answer SSH, but are slow to probe.

use std::{collections::BTreeSet, time::Duration};

use jiff::SignedDuration;
use pooldeck_model::{
    Automation::AutoHeal, AutomationMode, ConnectErrorKind, ScriptVerb, ServerName,
};
use pooldeck_planner::plan::Action;
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::StepState,
    store::{command::CommandKind, decision::DecisionState},
};
use pooldeck_status::{FleetStatus, ServerCondition, details};

use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, resize},
};

/// Returns a site with auto-heal and a spare, and a worker whose probes have just started to take `seconds`.
async fn start(seconds: u64) -> (TestSite, ServerName) {
    let site = TestSite::uniform(&[("web", 3)], 1).at_production_rates();
    site.configure("web", |settings| {
        settings.auto_heal = AutomationMode::Auto;
        settings.heal_after = SignedDuration::from_secs(30);
    });
    site.captain();
    sleep_minutes(1).await;

    let worker = site.workers("web").remove(0);
    delay_probes(&site, &worker, seconds);
    site.submit(CommandKind::Check(vec![worker.clone()])).await;
    (site, worker)
}

fn delay_probes(site: &TestSite, server: &ServerName, seconds: u64) {
    site.sim.machine(server, |host| {
        host.faults.probe_delay = Duration::from_secs(seconds);
    });
}

fn condition(site: &TestSite, server: &ServerName) -> ServerCondition {
    let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let row = status.servers.iter().find(|row| row.name == *server);
    row.unwrap().condition
}

/// Returns the labels of the fields with which `server show` describes the server's state.
fn detail_labels(site: &TestSite, server: &ServerName) -> Vec<&'static str> {
    let now = site.sim.clock.now();
    let status = FleetStatus::new(site.snapshot(), now);
    let row = status.servers.iter().find(|row| row.name == *server);
    let fields = details::server_state(&status, row.unwrap(), now);
    fields.into_iter().map(|(label, _)| label).collect()
}

#[tokio::test(start_paused = true)]
async fn slow_server_is_overloaded_and_probed_less_until_it_recovers() {
    let (site, worker) = start(40).await;

    let mut probes = BTreeSet::new();
    let mut samples = BTreeSet::new();
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = site.store.current().observed.servers[&worker].clone();
        assert_eq!(status.error, None);
        let age = site
            .sim
            .clock
            .now()
            .duration_since(status.last_seen.unwrap());
        assert!(age.as_secs() <= 22, "the usage is {age} old");
        probes.insert(status.facts_at);
        samples.insert(status.last_seen);
    }
    assert!(
        probes.len() <= 4 && samples.len() <= 70,
        "{probes:?} {samples:?}"
    );
    assert_eq!(condition(&site, &worker), ServerCondition::Overloaded);
    assert!(site.has_alert(&format!("{worker}/overloaded")));
    assert!(detail_labels(&site, &worker).contains(&"Overloaded"));
    site.expect_runs(&[]).await;

    delay_probes(&site, &worker, 0);
    sleep_minutes(6).await;
    assert_eq!(condition(&site, &worker), ServerCondition::Ok);
}

#[tokio::test(start_paused = true)]
async fn overloaded_server_can_be_rebooted_and_drained() {
    let (site, worker) = start(40).await;
    for (path, fields) in [
        (
            "pool reboot",
            [("pool", "web"), ("servers", worker.as_str())],
        ),
        (
            "pool resize",
            [("pool", "web"), ("remove", worker.as_str())],
        ),
    ] {
        assert_eq!(condition(&site, &worker), ServerCondition::Overloaded);
        let run = site.start(site.request(path, &fields)).await;
        site.expect_success(run).await;
        sleep_minutes(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn drain_does_not_hide_an_overload() {
    let (site, worker) = start(40).await;
    for server in site.pool("web").unwrap().members.keys() {
        site.sim
            .inject_fault(server, "drain", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    }
    let fields = [("pool", "web"), ("remove", worker.as_str())];
    let run = site.start(site.request("pool resize", &fields)).await;
    site.wait_for_step(run, Action::Drain, &worker, &StepState::Running)
        .await;
    sleep_minutes(1).await;

    assert!(site.run(run).is_open());
    assert!(site.has_alert(&format!("{worker}/overloaded")));
}

#[tokio::test(start_paused = true)]
async fn auto_heal_repairs_an_overloaded_node_instead_of_replacing_it() {
    let (site, worker) = start(40).await;
    site.sim.machine(&worker, |host| host.boot.kubelet = false);
    site.expect_runs(&["heal: restart"]).await;
}

#[tokio::test(start_paused = true)]
async fn repair_of_an_overloaded_node_that_is_ready_is_only_proposed() {
    let (site, worker) = start(40).await;
    site.sim.cluster("web", |cluster| {
        let node = cluster.nodes.get_mut(worker.as_str()).unwrap();
        node.network_problem = Some("its Flannel pod is not Ready".to_owned());
    });
    site.expect_decision(AutoHeal, DecisionState::Proposed, "it is overloaded")
        .await;
    site.expect_runs(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn probe_that_never_ends_is_a_failure() {
    let (site, worker) = start(100_000).await;
    sleep_minutes(3).await;
    let hung = ServerCondition::ConnectFailed(ConnectErrorKind::InvalidResponse);

    // The samples during the next probes must not clear the error.
    for _ in 0..60 {
        assert_eq!(condition(&site, &worker), hung);
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_dies_during_a_slow_probe_is_unreachable() {
    let (site, worker) = start(100_000).await;
    assert_eq!(condition(&site, &worker), ServerCondition::Overloaded);

    site.sim.break_down(&worker);
    tokio::time::sleep(Duration::from_secs(20)).await;
    let error = site.snapshot().observed.servers[&worker].error.clone();
    assert_eq!(error.unwrap().kind, ConnectErrorKind::Unreachable);
}

#[tokio::test(start_paused = true)]
async fn server_whose_samples_are_slow_too_does_not_stay_unreachable() {
    let (site, worker) = start(0).await;
    delay_probes(&site, &worker, 60);
    site.sim.machine(&worker, |host| {
        host.faults.sample_delay = Duration::from_secs(20);
    });
    sleep_minutes(2).await;

    for _ in 0..60 {
        assert_eq!(condition(&site, &worker), ServerCondition::Overloaded);
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn resize_selects_another_spare_than_an_overloaded_one() {
    let site = TestSite::uniform(&[("web", 1)], 2).at_production_rates();
    site.captain();
    let request = resize("web", "+1");
    let first_choice = site.plan(&request).await.unwrap().policy.joining.clone();
    let slow = first_choice.first().unwrap();
    delay_probes(&site, slow, 40);
    site.submit(CommandKind::Check(vec![slow.clone()])).await;
    assert_eq!(condition(&site, slow), ServerCondition::Overloaded);

    let run = site.start(request).await;
    site.expect_success(run).await;
    assert!(!site.run(run).has_joined(slow));
}
