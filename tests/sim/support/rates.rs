//! How often a simulated captain polls, and how tests wait through idle time cheaply.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use pooldeck_captain::PollIntervals;
use pooldeck_state::store::snapshot::Snapshot;
use tokio::time::{Instant, sleep};

use super::site::TestSite;

/// The time for every stretched timer to expire, and for its result to reach the store.
const SETTLE_TIME: Duration = Duration::from_secs(40);

/// A run that takes longer than this is usually waiting for a timeout.
const STRETCH_AFTER: Duration = Duration::from_mins(2);

/// How often a simulated captain polls. Most of a simulation's CPU time is spent on polls that find nothing.
#[derive(Clone, Copy)]
pub struct Rates {
    /// The interval between two checks for commands and ready steps.
    pub tick: Duration,
    /// The interval between two samples of a server.
    pub sample: Duration,
    /// The interval between two runs of the background jobs, and between two updates of a Kubernetes watch.
    pub background: Duration,
    /// Whether [`TestSite::idle_for`] and [`TestSite::idle_until`] may use longer intervals.
    pub may_stretch: bool,
}

impl Rates {
    /// The rates of a real captain with a small fleet.
    const PRODUCTION: Self = Self {
        tick: Duration::from_millis(100),
        sample: Duration::from_secs(2),
        background: Duration::from_secs(1),
        may_stretch: false,
    };

    pub const SLOW: Self = Self {
        tick: Duration::from_millis(500),
        sample: Duration::from_secs(10),
        background: Duration::from_secs(4),
        may_stretch: true,
    };

    /// The rates during idle time, at which the captain must still trust its observations.
    ///
    /// Automation ignores a cluster status or BMC reading after 30 seconds, and the simulator
    /// backdates a status by up to 10. Clients expect a heartbeat every 10 seconds, so a test
    /// must not read the fleet status at these rates.
    const STRETCHED: Self = Self {
        tick: Duration::from_secs(2),
        sample: Duration::from_secs(30),
        background: Duration::from_secs(20),
        may_stretch: false,
    };

    /// Returns the production rates with `POOLDECK_RATES=production`, and otherwise about a fifth of them.
    pub fn from_env() -> Self {
        if std::env::var("POOLDECK_RATES").is_ok_and(|value| value == "production") {
            Self::PRODUCTION
        } else {
            Self::SLOW
        }
    }
}

/// Stretches a site's intervals until it is dropped, so that a cancelled wait restores them too.
struct StretchGuard<'a>(&'a TestSite);

impl<'a> StretchGuard<'a> {
    /// Returns `None` if the site's rates are fixed.
    fn new(site: &'a TestSite) -> Option<Self> {
        if !site.rates.may_stretch {
            return None;
        }

        site.is_stretched.store(true, Ordering::SeqCst);
        site.sim
            .with(|world| world.watch_interval = Rates::STRETCHED.background);
        Some(Self(site))
    }
}

impl Drop for StretchGuard<'_> {
    fn drop(&mut self) {
        let site = self.0;
        site.is_stretched.store(false, Ordering::SeqCst);
        site.sim
            .with(|world| world.watch_interval = site.rates.background);
    }
}

impl TestSite {
    /// Makes the captain poll at the production rates, for a test that depends on how soon it notices a change.
    pub const fn at_production_rates(mut self) -> Self {
        self.rates = Rates::PRODUCTION;
        self
    }

    /// Restores the default rates, for a scenario that reuses the fixture of a crash search.
    pub fn at_default_rates(mut self) -> Self {
        self.rates = Rates::from_env();
        self
    }

    /// Keeps the intervals constant, so that a crash point does not depend on how the test waits.
    pub const fn without_stretching(mut self) -> Self {
        self.rates.may_stretch = false;
        self
    }

    /// Returns the function from which a captain reads its current intervals.
    pub(super) fn poll_intervals(&self) -> Arc<dyn Fn() -> PollIntervals + Send + Sync> {
        let normal = self.rates;
        let is_stretched = Arc::clone(&self.is_stretched);
        Arc::new(move || {
            let rates = if is_stretched.load(Ordering::SeqCst) {
                Rates::STRETCHED
            } else {
                normal
            };
            PollIntervals {
                tick: rates.tick,
                housekeeping: rates.background,
                sample: rates.sample,
            }
        })
    }

    /// Sleeps for exactly `duration`, with stretched intervals until [`SETTLE_TIME`] before the end.
    pub async fn idle_for(&self, duration: Duration) {
        let stretch = StretchGuard::new(self);
        sleep(duration.saturating_sub(SETTLE_TIME)).await;
        drop(stretch);
        sleep(duration.min(SETTLE_TIME)).await;
    }

    /// Like [`Self::wait_until`], but stretches the intervals after [`STRETCH_AFTER`].
    ///
    /// A stretched wait returns [`SETTLE_TIME`] late. Use it only for a lasting state of the journal,
    /// such as a paused or finished run.
    pub async fn idle_until<R>(
        &self,
        description: &str,
        mut condition: impl FnMut(&Snapshot) -> Option<R>,
    ) -> R {
        let started = Instant::now();
        let mut stretch = None;
        let found = self
            .wait_until(description, |snapshot| {
                if stretch.is_none() && started.elapsed() >= STRETCH_AFTER {
                    stretch = StretchGuard::new(self);
                }
                condition(snapshot)
            })
            .await;

        if let Some(stretch) = stretch {
            drop(stretch);
            sleep(SETTLE_TIME).await;
        }
        found
    }
}
