//! The captain measures utilization and keeps its history.

use std::time::Duration;

use pooldeck_client::{pool_usage, usage_history};
use pooldeck_model::{
    Bytes, Role, ServerName,
    usage::{HistoryRange, Resource, UsageHistory, UsageScope},
};
use pooldeck_planner::ops::Resize;
use pooldeck_sim::{Clock, fleet};
use pooldeck_state::run::Outcome;
use pooldeck_status::{AlertKind, FleetStatus, PoolState};
use tokio::time::sleep;

use crate::support::site::{TestSite, create, destroy};

fn status(site: &TestSite) -> FleetStatus {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

fn worker(site: &TestSite) -> ServerName {
    site.pool("web")
        .unwrap()
        .with_role(Role::Worker)
        .next()
        .unwrap()
        .0
        .clone()
}

/// Returns the last hour as `#` for each stretch of data and `-` for each gap.
fn coverage(site: &TestSite, scope: &UsageScope) -> String {
    let history = usage_history(&*site.store, scope).unwrap();
    let mut series = history.series(Resource::Cpu, HistoryRange::Hour, site.sim.clock.now());
    series.dedup_by_key(|point| point.is_some());
    series
        .iter()
        .map(|point| point.map_or('-', |_| '#'))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn history_survives_restart_and_shows_outages_as_gaps() {
    let site = TestSite::small();
    let worker = worker(&site);
    let server = UsageScope::Server(worker.clone());
    let captain = site.captain();
    sleep(Duration::from_mins(1)).await;
    captain.abort();
    sleep(Duration::from_mins(5)).await;
    assert_eq!(coverage(&site, &UsageScope::Fleet), "-#-");
    let captain = site.captain();
    sleep(Duration::from_mins(1)).await;
    assert_eq!(coverage(&site, &server), "-#-#");

    site.sim.power_off(&worker);
    sleep(Duration::from_secs(100)).await;
    let (status, web) = (status(&site), "web".parse().unwrap());
    assert_eq!(status.server(&worker).unwrap().usage.cpu, None);
    assert!(status.pool(&web).unwrap().usage.cpu.unwrap().partial);
    assert_eq!(
        status.alerts[0].message,
        "NotReady and SSH unreachable for 1m (pool web)"
    );
    assert_eq!(coverage(&site, &server), "-#-#-");
    assert_eq!(coverage(&site, &UsageScope::Requests(web.clone())), "-#-#");
    assert_eq!(coverage(&site, &UsageScope::Pool(web)), "-#-#");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn history_is_deleted_with_its_pool_or_server() {
    let mut site = TestSite::with_pools(&["lab"], 2);
    let is_empty = |site: &TestSite, scope| {
        usage_history(&*site.store, scope).unwrap() == UsageHistory::default()
    };
    let spare = site.fleet.small.last().unwrap().clone();
    let (pool, server) = (
        UsageScope::Pool("lab".parse().unwrap()),
        UsageScope::Server(spare.clone()),
    );
    let captain = site.captain();
    sleep(Duration::from_secs(10)).await;
    assert!(!is_empty(&site, &pool) && !is_empty(&site, &server));
    captain.abort();
    site.fleet.inventory.remove(&spare);
    site.idle_for(Duration::from_mins(5)).await;
    // `TestSite::plan` expects observations of listed servers only.
    let observation = pooldeck_state::store::record::cache_key::server(&spare);
    pooldeck_state::store::Store::write_cache(&*site.store, &[(observation, None)].into()).unwrap();
    let captain = site.captain();
    sleep(Duration::from_secs(10)).await;
    assert!(!is_empty(&site, &server));
    captain.abort();
    sleep(Duration::from_hours(25)).await;
    let captain = site.captain();
    sleep(Duration::from_secs(10)).await;
    assert!(is_empty(&site, &server));

    for (request, expected) in [(destroy("lab"), "-"), (create("lab", 4, 4), "-#")] {
        let run = site.start(request).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(coverage(&site, &pool), expected);
        let workloads = pool_usage(&*site.store, &"lab".parse().unwrap(), HistoryRange::Month);
        assert_eq!(
            workloads.unwrap().points.len(),
            usize::from(expected != "-")
        );
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cpu_usage_is_known_before_the_second_regular_probe() {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    // Each of 250 servers is probed every five seconds.
    let site = TestSite::populated(fleet::generate(250, 3, clock).unwrap(), |_, _| ())
        .at_production_rates();
    let captain = site.captain();
    sleep(Duration::from_millis(1500)).await;
    let usage = status(&site).usage;
    assert!(usage.cpu.is_none() && usage.memory.is_some());
    sleep(Duration::from_secs(3)).await;
    assert!(!status(&site).usage.cpu.unwrap().partial);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn pending_pods_degrade_a_pool_after_a_minute() {
    let site = TestSite::small().at_production_rates();
    let captain = site.captain();
    let after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        let status = status(&site);
        let has_alert = status
            .alerts
            .iter()
            .any(|it| it.kind == AlertKind::PodsPending);
        (
            status.pool(&"web".parse().unwrap()).unwrap().state,
            has_alert,
        )
    };
    // The second round shows that the grace period starts again.
    for _ in 0..2 {
        site.sim
            .deploy("web", "shop/huge", 1, None, (1_000_000, Bytes(0)));
        assert_eq!(after(50).await, (PoolState::Ok, false));
        assert_eq!(after(20).await, (PoolState::Degraded, true));
        site.sim.cluster("web", |it| it.scale_down("shop/huge", 0));
        assert_eq!(after(5).await, (PoolState::Ok, false));
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn load_falls_when_a_busy_pool_grows_and_rises_when_it_shrinks() {
    let site = TestSite::uniform(&[("batch", 1)], 2);
    site.sim
        .deploy("batch", "ml/train", 13, None, (1000, Bytes::gib(1)));
    site.captain();
    let await_load = async |expected: std::ops::Range<u8>| {
        site.wait_until("the load follows the size", |_| {
            let cpu = status(&site).pools[0].usage.cpu?;
            (!cpu.partial && expected.contains(&cpu.percent())).then_some(())
        })
        .await;
    };
    await_load(80..100).await;

    let unchanged = Resize::unchanged("batch".parse().unwrap());
    let grow = Resize {
        add: [site.fleet.large[1].clone()].into(),
        ..unchanged.clone()
    };
    site.expect_success(site.start(grow.into()).await).await;
    await_load(35..55).await;

    let shrink = Resize {
        remove: [site.fleet.large[0].clone()].into(),
        ..unchanged
    };
    site.expect_success(site.start(shrink.into()).await).await;
    await_load(80..100).await;
}
