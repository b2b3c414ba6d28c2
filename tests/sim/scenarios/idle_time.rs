//! Stretched poll intervals hide nothing from the captain or from a test's assertions.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::AutomationMode;
use tokio::time::{Instant, sleep};

use crate::support::{rates::Rates, site::TestSite};

/// Creates a site that stretches its intervals regardless of `POOLDECK_RATES`.
fn stretching_site() -> TestSite {
    let mut site = TestSite::uniform(&[("web", 2)], 1);
    site.rates = Rates::SLOW;
    site
}

/// Asserts, for longer than any stretched interval, that observations arrive at the normal rates.
async fn assert_normal_rates(site: &TestSite) {
    let Rates {
        tick,
        sample,
        background,
        ..
    } = site.rates;
    let age = |at: Timestamp| site.sim.clock.now().duration_since(at).unsigned_abs();

    for _ in 0..35 {
        let snapshot = site.store.current();
        assert!(age(snapshot.captain.as_ref().unwrap().at) <= background);
        for status in snapshot.observed.servers.values() {
            assert!(age(status.last_seen.unwrap()) <= sample + 2 * tick + background);
        }

        // The simulator rounds this time down to ten seconds.
        let watched_at = snapshot.observed.pools["web"].last_seen.unwrap();
        assert!(age(watched_at) <= Duration::from_secs(10) + 2 * background);
        sleep(Duration::from_secs(1)).await;
    }
}

/// A stale observation restarts the grace period, and fencing needs a current BMC reading.
#[tokio::test(start_paused = true)]
async fn auto_heal_acts_while_intervals_are_stretched() {
    let site = stretching_site();
    site.configure("web", |settings| {
        settings.auto_heal = AutomationMode::Auto;
        settings.heal_after = SignedDuration::from_mins(3);
    });
    site.captain();
    let intervals = site.options().intervals;
    let normal = intervals();

    tokio::join!(site.idle_for(Duration::from_mins(11)), async {
        sleep(Duration::from_mins(1)).await;
        site.sim.break_down(&site.workers("web")[0]);
        site.expect_runs(&["heal: replace", "heal: release"]).await;
        assert_ne!(intervals(), normal);
    });
}

#[tokio::test(start_paused = true)]
async fn observations_are_current_after_idle_time() {
    let site = stretching_site();
    site.captain();

    // Each duration ends at another phase of the stretched timers.
    for duration in [131, 142, 153].map(Duration::from_secs) {
        let end = Instant::now() + duration;
        site.idle_for(duration).await;
        assert_eq!(Instant::now(), end);
        assert_normal_rates(&site).await;

        let end = Instant::now() + duration;
        site.idle_until("the end", |_| (end <= Instant::now()).then_some(()))
            .await;
        assert_normal_rates(&site).await;
    }
}

#[tokio::test(start_paused = true)]
async fn production_rates_are_never_stretched() {
    let site = stretching_site().at_production_rates();
    site.captain();

    tokio::join!(site.idle_for(Duration::from_secs(90)), async {
        sleep(Duration::from_secs(10)).await;
        assert_normal_rates(&site).await;
    });
}
