//! Add-ons with the real captain: downloads, certificate approval and alerts.

use pooldeck_model::{ErrorKind, ScriptVerb, addon::Capability};
use pooldeck_sim::ScriptFault;
use pooldeck_state::run::Outcome;
use pooldeck_status::FleetStatus;

use crate::{
    crash::scenario::build_site,
    support::{requests::enable_addons, site::TestSite},
};

const ADDONS: &str = "metrics-server network-policy metallb metallb.addresses=198.18.0.240";

async fn await_alerts(site: &TestSite, expected: &[&str]) {
    site.wait_until("the alerts", |snapshot| {
        let status = FleetStatus::new(snapshot.clone(), site.sim.clock.now());
        let ids = status.alerts.iter().map(|it| it.id.as_str());
        let relevant =
            ids.filter(|it| it.contains("addon") || it.contains("policy") || it.starts_with("run"));
        relevant.eq(expected.iter().copied()).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn failed_installation_is_reported_until_it_is_repeated() {
    let site = build_site(12, 0, 0, true);
    site.sim.cluster("web", |cluster| {
        let policies = vec!["shop/deny-all".to_owned()];
        cluster
            .addons
            .consumers
            .insert(Capability::NetworkPolicy, policies);
    });
    let _captain = site.captain();
    await_alerts(&site, &["web/network-policy"]).await;
    let request = enable_addons("web", ADDONS);

    site.sim.with(|world| world.altered_downloads = true);
    assert_eq!(
        site.try_start(&request).await.unwrap_err().kind,
        ErrorKind::Conflict
    );
    assert!(site.snapshot().runs.is_empty() && site.pool("web").unwrap().addons.is_empty());
    site.sim.with(|world| world.altered_downloads = false);

    let control_plane = site.plan(&request).await.unwrap().control_planes[0].clone();
    let fault = ScriptFault::Fails(1);
    site.sim
        .inject_fault(&control_plane, "await-addon", ScriptVerb::Apply, fault, 1);
    let failed = site.start(request.clone()).await;
    assert!(matches!(
        site.wait_for_outcome(failed).await,
        Outcome::Stuck(_)
    ));
    let incomplete = [
        "web/addon-metallb",
        "web/addon-metrics-server",
        "web/addon-network-policy",
    ];
    await_alerts(&site, &incomplete).await;

    // The nodes are prepared only once the captain has approved their certificates.
    let repeated = site.start(request.clone()).await;
    assert_eq!(site.wait_for_outcome(repeated).await, Outcome::Succeeded);
    await_alerts(&site, &[]).await;
    assert!(site.plan(&request).await.unwrap().is_empty());

    site.sim
        .cluster("web", |cluster| cluster.addons.installed.remove("metallb"));
    await_alerts(&site, &["web/addon-metallb"]).await;
    site.assert_consistent();
}
