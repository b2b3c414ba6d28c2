//! Idle spares are powered off, and woken by whatever needs them.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{AutomationMode, Bytes, units::Interval};

use crate::support::site::{TestSite, resize};

async fn start(mut site: TestSite, reserve: u32, off: usize) -> TestSite {
    site.configure_fleet(|settings| {
        (settings.reserve_spares, settings.standby_after) =
            (reserve, Some(Interval(SignedDuration::from_mins(2))));
    });
    site.rates.sample = Duration::from_secs(5);
    site.captain();
    site.wait_until("spares are in standby", |snapshot| {
        (snapshot.fleet.powered_off.len() == off).then_some(())
    })
    .await;
    site.wait_until_idle().await;
    site.idle_for(Duration::from_mins(3)).await;
    assert_eq!(
        (site.sim.powered_off().len(), site.alerts()),
        (off, Vec::new())
    );
    site
}

#[tokio::test(start_paused = true)]
async fn reserve_and_spares_without_a_bmc_stay_on_and_a_resize_wakes_the_rest() {
    let mut site = TestSite::uniform(&[("web", 1)], 4);
    let manual = site.fleet.large.iter().skip(1).max().unwrap().clone();
    site.fleet.inventory.get_mut(&manual).unwrap().bmc = None;
    let site = start(site, 1, 2).await;
    assert!(!site.sim.powered_off().contains(&manual));
    site.expect_success(site.start(resize("web", "+48")).await)
        .await;
    // The last spare is now the reserve.
    site.wait_until("every server runs", |_| {
        site.sim.powered_off().is_empty().then_some(())
    })
    .await;
    site.wait_until_idle().await;
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn spare_that_does_not_wake_is_reported_and_skipped() {
    let site = start(TestSite::uniform(&[("web", 1)], 2), 0, 2).await;
    let broken = site.sim.powered_off()[0].clone();
    site.sim.break_down(&broken);
    site.configure("web", |settings| settings.autoscale = AutomationMode::Auto);
    site.sim
        .deploy("web", "ml/train", 2, None, (10_000, Bytes::gib(1)));
    site.expect_runs(&["scale up", "scale up"]).await;
    assert!(site.workers("web").len() == 2 && !site.workers("web").contains(&broken));
    assert!(
        site.alerts()
            .iter()
            .any(|id| id.starts_with(broken.as_str())),
        "{:?}",
        site.alerts()
    );
}

#[tokio::test(start_paused = true)]
async fn heal_wakes_a_spare() {
    let site = start(TestSite::uniform(&[("web", 3)], 2), 0, 2).await;
    site.configure("web", |settings| {
        (settings.auto_heal, settings.heal_after) =
            (AutomationMode::Auto, SignedDuration::from_mins(1));
    });
    let dead = site.workers("web")[0].clone();
    site.sim.break_down(&dead);
    let is_replaced = || site.workers("web").len() == 3 && !site.workers("web").contains(&dead);
    site.wait_until("the worker is replaced", |_| is_replaced().then_some(()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn fleet_shutdown_wakes_no_spare_for_the_reserve() {
    let site = start(TestSite::uniform(&[("web", 1)], 3), 1, 2).await;
    super::shutdown::switch_fleet(&site, "shutdown", &[]).await;
    site.idle_for(Duration::from_mins(4)).await;
    assert_eq!(site.sim.powered_off().len(), site.fleet.inventory.len());
}

#[tokio::test(start_paused = true)]
async fn resize_prefers_a_running_spare_and_skips_one_that_is_shut_down() {
    let site = TestSite::uniform(&[("web", 1)], 2);
    site.captain();
    let preferred = async || {
        let plan = site.plan(&resize("web", "+16")).await.unwrap();
        plan.policy.joining.first().unwrap().clone()
    };
    let first = preferred().await;
    let servers = ("servers", first.as_str());
    let standby = site.request("server shutdown", &[servers, ("standby", "")]);
    site.idle_for(Duration::from_mins(2)).await;
    site.expect_success(site.start(standby).await).await;
    assert_ne!(preferred().await, first);

    let shutdown = site.request("server shutdown", &[servers]);
    site.expect_success(site.start(shutdown).await).await;
    assert!(site.plan(&resize("web", "+32")).await.is_err());
}
