//! Decides when to heal, scale and patch pools and to renew their certificates. Performs no I/O; the captain submits the actions.
//!
//! Cooldowns and rate limits are derived from the run history, so they survive a restart. Grace
//! periods are timed in memory, so they cover only time during which the cluster was observed.

mod certificates;
mod heal;
mod patch;
mod repair;
mod restored;
mod scale;
mod scan;
mod timers;
mod vms;

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Automation, AutomationMode, Pool};
use pooldeck_planner::plan::Site;
use pooldeck_state::store::{decision::Decision, snapshot::Snapshot};

use self::{scan::Scan, timers::Timers};

const SCAN_INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// A longer time between two scans means that the captain was suspended or the clock was set.
const MAX_SCAN_GAP: SignedDuration = SignedDuration::from_secs(30);

/// The state that auto-heal and autoscale keep between scans.
pub struct Scanner {
    started_at: Timestamp,
    scanned_at: Timestamp,
    timers: Timers,
    blockers: scale::Blockers,
    decisions: Vec<Decision>,
}

impl Scanner {
    /// Observations made before `now` are ignored.
    pub fn new(now: Timestamp) -> Self {
        Self {
            started_at: now,
            scanned_at: now,
            timers: Timers::default(),
            blockers: scale::Blockers::new(),
            decisions: Vec::new(),
        }
    }

    /// Returns the result of the last scan, in the order in which actions should start.
    pub fn decisions(&self) -> &[Decision] {
        &self.decisions
    }

    /// Returns whether to scan now. Always true at first, because a client may be waiting.
    pub fn is_due(&self, now: Timestamp) -> bool {
        now.duration_since(self.started_at) < SCAN_INTERVAL
            || now.duration_since(self.scanned_at).abs() >= SCAN_INTERVAL
    }

    /// Decides again for every pool. `halted` is the reason why no run can start, if there is one.
    pub fn scan(&mut self, snapshot: &Snapshot, site: &Site, halted: Option<&str>, now: Timestamp) {
        if now < self.scanned_at || now.duration_since(self.scanned_at) > MAX_SCAN_GAP {
            *self = Self::new(now);
        }
        self.scanned_at = now;
        self.decisions.clear();

        let mut scan = Scan::new(snapshot, site, halted, self.started_at, now);
        let mut pools: Vec<_> = snapshot.fleet.pools.values().collect();
        pools.retain(|pool| {
            !snapshot.fleet.is_shut_down(pool)
                && !snapshot.fleet.power_runs.contains_key(&pool.name)
        });
        pools.sort_by_key(|pool| Reverse(pool.automation.priority));
        self.decisions.extend(restored::decide(&scan));
        // Healing comes first, so that it gets spares before any scale-up.
        for pool in pools
            .iter()
            .filter(|it| it.automation.auto_heal != AutomationMode::Off)
        {
            for (server, verdict) in heal::decide(&mut scan, &mut self.timers, pool) {
                self.decisions.push(Decision {
                    automation: Automation::AutoHeal,
                    pool: pool.name.clone(),
                    server,
                    verdict: scan.check(verdict),
                });
            }
        }
        let is_scaled = |pool: &&&Pool| {
            pool.automation.autoscale != AutomationMode::Off || pool.follows_calendar(now)
        };
        let mut scaled: Vec<_> = pools.iter().filter(is_scaled).collect();
        // A server that one pool's schedule has released must reach the pool whose schedule needs it.
        scaled.sort_by_cached_key(|pool| {
            (
                Reverse(pool.automation.priority),
                pool.limits_at(now).raised_by.is_empty(),
            )
        });
        for pool in scaled {
            let verdict = scale::decide(&mut scan, &mut self.timers, &mut self.blockers, pool);
            self.decisions.push(Decision {
                automation: Automation::Autoscale,
                pool: pool.name.clone(),
                server: None,
                verdict: scan.check(verdict),
            });
        }
        for pool in pools
            .iter()
            .filter(|it| it.automation.renew_certs != AutomationMode::Off)
        {
            let verdict = certificates::decide(&scan, pool);
            self.decisions.extend(verdict.map(|verdict| Decision {
                automation: Automation::AutoRenew,
                pool: pool.name.clone(),
                server: None,
                verdict: scan.check(verdict),
            }));
        }
        for pool in pools
            .iter()
            .filter(|it| it.patching.auto_patch != AutomationMode::Off)
        {
            self.decisions.push(Decision {
                automation: Automation::AutoPatch,
                pool: pool.name.clone(),
                server: None,
                verdict: scan.check(patch::decide(&scan, pool)),
            });
        }
        self.timers.end_scan();
    }
}
