//! Renewing control-plane certificates, by hand and automatically.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{Automation::AutoRenew, AutomationMode, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{RenewCerts, Request},
    plan::Action,
};
use pooldeck_sim::{ScriptFault, host::SimCertificates};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{command::CommandKind, decision::DecisionState},
};

use super::adopt::{inspect, servers, succeed, unmanaged_site};
use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, step_state},
};

const DAY: SignedDuration = SignedDuration::from_hours(24);

pub fn renew(pool: &str) -> Request {
    RenewCerts {
        pool: pool.parse().unwrap(),
    }
    .into()
}

/// Returns a fleet with the pool `legacy`, whose first servers are its control planes.
pub async fn pool_site(control_planes: usize) -> TestSite {
    let site = unmanaged_site(control_planes);
    let captain = site.captain();
    succeed(&site, inspect(&site).await).await;
    captain.abort();
    site
}

/// Makes the certificates of all control planes expire `after` now.
pub fn expire(site: &TestSite, after: SignedDuration) {
    site.sim.with(|world| {
        let expires = world.now() + after;
        for host in world.machines.values_mut().filter(|it| it.disk.etcd) {
            host.disk.certificates.expires = Some(expires);
        }
    });
}

fn certificates(site: &TestSite, server: &ServerName) -> SimCertificates {
    site.sim
        .machine(server, |it| it.disk.certificates.clone())
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_api_server_is_down_at_a_time() {
    let site = pool_site(3).await;
    let captain = site.captain();
    let control_planes = &servers(&site)[..3];
    let run = site.start(renew("legacy")).await;
    let mut fewest = 3;
    while site.run(run).is_open() {
        let serving = site.sim.with(|world| {
            control_planes
                .iter()
                .filter_map(|it| world.api_on(it))
                .count()
        });
        fewest = fewest.min(serving);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(
        (site.run(run).outcome, fewest),
        (Some(Outcome::Succeeded), 2)
    );
    assert!(
        control_planes
            .iter()
            .all(|it| certificates(&site, it).expires.is_some())
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn pauses_instead_of_restarting_beside_a_failed_control_plane() {
    let site = pool_site(3).await;
    let captain = site.captain();
    let [first, second, third, ..] = &servers(&site)[..] else {
        unreachable!()
    };
    let run = site.start(renew("legacy")).await;
    site.wait_for_step(run, Action::RenewCerts, first, &StepState::Verified)
        .await;
    site.sim.power_off(third);
    site.idle_until("paused", |it| it.runs[&run].paused.clone())
        .await;
    assert!(matches!(
        step_state(&site.run(run), Action::RenewCerts, second),
        StepState::Failed { .. }
    ));
    assert_eq!(certificates(&site, second).expires, None);
    site.sim.power_on(third);
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn expired_pool_and_kubelet_recover() {
    let site = pool_site(3).await;
    expire(&site, -DAY);
    site.sim.machine(&servers(&site)[3], |it| {
        it.disk.certificates.kubelet_expired = true;
    });
    let captain = site.captain();
    site.wait_until("API down", |it| {
        it.observed.pools.get("legacy")?.error.clone()
    })
    .await;
    succeed(&site, renew("legacy")).await;
    assert_eq!(
        site.sim
            .cluster("legacy", |it| it.nodes.values().all(|node| node.ready)),
        Some(true)
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn renewal_is_proposed_then_automatic_and_does_not_loop() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    let control_plane = site.fleet.small[0].clone();
    site.sim.machine(&control_plane, |it| {
        it.disk.certificates.validity = DAY * 10;
    });
    expire(&site, DAY * 31);
    let captain = site.captain();
    sleep_minutes(1).await;
    assert!(
        site.snapshot()
            .captain
            .unwrap()
            .decisions
            .iter()
            .all(|it| it.automation != AutoRenew)
    );

    expire(&site, DAY * 29);
    site.expect_decision(AutoRenew, DecisionState::Proposed, "expire on")
        .await;
    assert!(site.snapshot().runs.is_empty());
    site.configure("web", |it| it.renew_certs = AutomationMode::Auto);
    site.expect_runs(&["renew"]).await;
    // Longer than the back-off, so only the validity period can prevent another run.
    site.idle_for(Duration::from_mins(65)).await;
    assert_eq!(site.automatic_runs(), ["renew"]);
    expire(&site, SignedDuration::from_mins(20));
    site.expect_runs(&["renew", "renew"]).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_automatic_renewal_ends_and_is_not_restarted_at_once() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    site.sim.inject_fault(
        &site.fleet.small[0],
        "renew-certs",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    expire(&site, DAY);
    site.configure("web", |it| it.renew_certs = AutomationMode::Auto);
    let captain = site.captain();
    site.expect_decision(AutoRenew, DecisionState::Waiting, "did not succeed")
        .await;
    assert_eq!(site.automatic_runs(), ["renew"]);
    captain.abort();
}
