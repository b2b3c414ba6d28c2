//! Decides when to heal, scale and patch pools and to renew their certificates. Performs no I/O;
//! the captain submits the actions.
//!
//! Each scan recomputes all verdicts. A verdict either acts, proposes an action to the operator,
//! waits, is blocked or is idle. A function that returns `Result<_, Verdict>` uses the error for a
//! verdict that ends the decision early, usually to wait.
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
use pooldeck_model::{Automation, AutomationMode, Pool, PoolName};
use pooldeck_planner::plan::{Site, sizing::reach_target};
use pooldeck_state::store::{decision::Decision, snapshot::Snapshot};

use self::{repair::HealVerdict, scan::Scan, timers::Timers};

const SCAN_INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// A longer time between two scans means that the captain was suspended or the clock was set.
const MAX_SCAN_GAP: SignedDuration = SignedDuration::from_secs(30);

/// How many items of a list the reason of a verdict spells out.
const MAX_LISTED: usize = 3;

/// The state that auto-heal and autoscale keep between scans.
pub struct Scanner {
    started_at: Timestamp,
    scanned_at: Timestamp,
    timers: Timers,
    blockers: scale::Blockers,
    decisions: Vec<Decision>,
    /// The pools whose watch was still connecting at the last scan.
    connecting: Vec<PoolName>,
}

impl Scanner {
    /// Creates a scanner that ignores the observations made before `now`.
    pub fn new(now: Timestamp) -> Self {
        Self {
            started_at: now,
            scanned_at: now,
            timers: Timers::default(),
            blockers: scale::Blockers::new(),
            decisions: Vec::new(),
            connecting: Vec::new(),
        }
    }

    /// Returns the result of the last scan, in the order in which actions should start.
    pub fn decisions(&self) -> &[Decision] {
        &self.decisions
    }

    /// Returns the decisions that are worth logging. Every captain starts without data on its pools.
    pub fn decisions_to_log(&self) -> Vec<Decision> {
        let mut decisions = self.decisions.clone();
        decisions.retain(|decision| !self.connecting.contains(&decision.pool));
        decisions
    }

    /// Returns whether to scan now. Always true at first, because a client may be waiting.
    pub fn is_due(&self, now: Timestamp) -> bool {
        now.duration_since(self.started_at) < SCAN_INTERVAL
            || now.duration_since(self.scanned_at).abs() >= SCAN_INTERVAL
    }

    /// Decides again for every pool. `halted` is the reason why no run can start, if there is one.
    pub fn scan(&mut self, snapshot: &Snapshot, site: &Site, halted: Option<&str>, now: Timestamp) {
        // Start over after a gap, so that unobserved time does not count towards a grace period.
        if now < self.scanned_at || now.duration_since(self.scanned_at) > MAX_SCAN_GAP {
            *self = Self::new(now);
        }
        self.scanned_at = now;
        self.decisions.clear();

        let mut scan = Scan::new(snapshot, site, halted, self.started_at, now);
        let mut pools: Vec<_> = snapshot.fleet.pools.values().collect();
        pools.retain(|pool| {
            !snapshot.fleet.is_shut_down(pool) && !snapshot.fleet.is_switching_power(&pool.name)
        });
        pools.sort_by_key(|pool| Reverse(pool.settings.automation.priority));

        let connecting = pools.iter().filter(|pool| scan.awaits_first_update(pool));
        self.connecting = connecting.map(|pool| pool.name.clone()).collect();

        self.decisions.extend(restored::decide(&scan));
        // Healing comes first, so that it gets spares before any scale-up. It also fills
        // `scan.healing`, for which scaling and patching wait.
        self.decide_healing(&mut scan, &pools);
        self.decide_scaling(&mut scan, &pools);
        self.decide_renewals(&scan, &pools);
        self.decide_patching(&scan, &pools);

        self.timers.end_scan();
    }

    fn decide_healing<'a>(&mut self, scan: &mut Scan<'a>, pools: &[&'a Pool]) {
        for pool in pools {
            if pool.settings.automation.auto_heal == AutomationMode::Off {
                continue;
            }

            for HealVerdict { server, verdict } in heal::decide(scan, &mut self.timers, pool) {
                self.decisions.push(Decision {
                    automation: Automation::AutoHeal,
                    pool: pool.name.clone(),
                    server,
                    verdict: scan.check(verdict),
                });
            }
        }
    }

    fn decide_scaling<'a>(&mut self, scan: &mut Scan<'a>, pools: &[&'a Pool]) {
        let mut scaled = pools.to_vec();
        scaled.retain(|pool| {
            pool.settings.automation.autoscale != AutomationMode::Off
                || pool.follows_calendar(scan.now)
        });
        scaled.sort_by_cached_key(|pool| reach_target::precedence(pool, scan.now));

        for pool in scaled {
            let (automation, verdict) =
                scale::decide(scan, &mut self.timers, &mut self.blockers, pool);
            self.decisions.push(Decision {
                automation,
                pool: pool.name.clone(),
                server: None,
                verdict: scan.check(verdict),
            });
        }
    }

    fn decide_renewals<'a>(&mut self, scan: &Scan<'a>, pools: &[&'a Pool]) {
        for pool in pools {
            if pool.settings.automation.renew_certs == AutomationMode::Off {
                continue;
            }

            if let Some(verdict) = certificates::decide(scan, pool) {
                self.decisions.push(Decision {
                    automation: Automation::AutoRenew,
                    pool: pool.name.clone(),
                    server: None,
                    verdict: scan.check(verdict),
                });
            }
        }
    }

    fn decide_patching<'a>(&mut self, scan: &Scan<'a>, pools: &[&'a Pool]) {
        for pool in pools {
            if pool.settings.patching.auto_patch == AutomationMode::Off {
                continue;
            }

            self.decisions.push(Decision {
                automation: Automation::AutoPatch,
                pool: pool.name.clone(),
                server: None,
                verdict: scan.check(patch::decide(scan, pool)),
            });
        }
    }
}
