//! A suspected network partition is reported once, marks no server as lost and blocks new steps.

use std::{sync::atomic::Ordering, time::Duration};

use pooldeck_model::{ConnectErrorKind, ServerName};
use pooldeck_state::{
    run::{Outcome, Run},
    store::snapshot::Snapshot,
};
use pooldeck_status::{AlertTarget, FleetStatus, Health};
use tokio::time::sleep;

use crate::support::site::{TestSite, create, resize};

/// Returns every second reachable server.
fn half_of_fleet(site: &TestSite) -> Vec<ServerName> {
    let observed = site.snapshot().observed.servers;
    let reachable = observed.into_iter().filter(|(_, it)| it.error.is_none());
    reachable.map(|(name, _)| name).step_by(2).collect()
}

fn set_unreachable(site: &TestSite, servers: &[ServerName], off: bool) {
    for name in servers {
        let error = off.then_some(ConnectErrorKind::Unreachable);
        site.sim.set_connect_error(name, error);
    }
}

fn fleet_status(site: &TestSite) -> FleetStatus {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

async fn wait_for_partition(site: &TestSite, wanted: bool) {
    let partition = |snapshot: &Snapshot| snapshot.captain.as_ref()?.partition.as_ref().map(|_| ());
    let matches = |snapshot: &Snapshot| (partition(snapshot).is_some() == wanted).then_some(());
    site.wait_until("partition state", matches).await;
}

fn started_steps(site: &TestSite) -> usize {
    let runs = site.snapshot().runs;
    let steps = runs.values().flat_map(Run::progress);
    steps.filter(|(_, it)| it.started_at.is_some()).count()
}

#[tokio::test(start_paused = true)]
async fn partition_is_one_alert_and_blocks_new_steps() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let baseline = fleet_status(&site).alerts.len();
    let cut = half_of_fleet(&site);
    set_unreachable(&site, &cut, true);
    wait_for_partition(&site, true).await;
    // Let steps that are already running finish.
    sleep(Duration::from_mins(1)).await;
    let before = started_steps(&site);
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(
        started_steps(&site),
        before,
        "a step started during the partition"
    );

    let observed = fleet_status(&site);
    let is_fleet = |target: &AlertTarget| *target == AlertTarget::Fleet;
    let of_fleet = observed.alerts.iter().filter(|it| is_fleet(&it.target));
    let message: Vec<String> = of_fleet
        .map(|it| format!("{}{}", it.message, it.hint_suffix()))
        .collect();
    assert_eq!(message.len(), 1, "{message:?}");
    assert!(
        message[0].starts_with(&format!("{} of 24 servers are unreachable; ", cut.len())),
        "{message:?}"
    );
    let others = observed.alerts.iter().filter(|it| !is_fleet(&it.target));
    assert!(others.count() <= baseline, "{:#?}", observed.alerts);
    let partitioned: Vec<_> = observed
        .servers
        .iter()
        .filter(|row| row.partitioned)
        .collect();
    assert_eq!(partitioned.len(), cut.len());
    for row in partitioned {
        let known = matches!(row.health, Health::Unknown | Health::Disabled);
        assert!(known, "{} {:?} {}", row.name, row.health, row.condition);
    }
    assert!(
        observed
            .pools
            .iter()
            .all(|pool| pool.health != Health::Down)
    );

    set_unreachable(&site, &cut, false);
    wait_for_partition(&site, false).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(
        fleet_status(&site)
            .servers
            .iter()
            .all(|row| !row.partitioned)
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn unreachable_gateway_is_reported_and_blocks_new_runs() {
    let site = TestSite::with_pools(&["batch"], 2);
    let captain = site.captain();
    let gateway = |snapshot: &Snapshot| snapshot.captain.as_ref()?.gateway;
    let known = site.wait_until("known", |snapshot| gateway(snapshot)?.last_seen);
    let first = known.await;
    site.gateway_off.store(true, Ordering::SeqCst);
    wait_for_partition(&site, true).await;
    let last = gateway(&site.snapshot())
        .unwrap()
        .unreachable_since()
        .unwrap();
    assert!(first <= last && last < site.sim.clock.now());
    let message = fleet_status(&site).alerts[0].message.clone();
    assert_eq!(message, "the captain's gateway 10.7.0.1 is unreachable");
    let reason = site
        .try_start(&resize("batch", "+4"))
        .await
        .unwrap_err()
        .to_string();
    assert!(
        reason.contains("gateway 10.7.0.1 is unreachable"),
        "{reason}"
    );
    site.gateway_off.store(false, Ordering::SeqCst);
    wait_for_partition(&site, false).await;
    site.start(resize("batch", "+4")).await;
    captain.abort();
}
