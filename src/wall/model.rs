//! Wall state, its update function and the staleness rules.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use super::view::{WallPool, WallView};
use crate::deck::{Appearance, world::HEARTBEAT_TIMEOUT};

/// Three missed view heartbeats.
const VIEW_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// A pool is stale after this many missed observations.
const STALE_INTERVALS: i64 = 3;
const HIDE_AFTER: SignedDuration = SignedDuration::from_mins(15);

/// Everything needed to draw the wall.
#[derive(Debug, Clone)]
pub struct WallModel {
    /// Display name of the view's file or host.
    pub source: String,
    pub view: Option<WallView>,
    /// The current feed error, if any.
    pub error: Option<String>,
    /// Local clock minus the publisher's clock.
    pub clock_offset: SignedDuration,
    /// Local time of the last feed message.
    pub last_message: Option<Timestamp>,
    /// Local time.
    pub now: Timestamp,
    pub zone: TimeZone,
    pub appearance: Appearance,
    /// How long each page is shown.
    pub page_seconds: u32,
    /// Dim the display at night.
    pub dim: bool,
    /// Ignore the quit keys.
    pub ignore_keys: bool,
}

/// Whether the view is current. Anything but `Current` replaces the tiles with a banner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    Current,
    /// The feed is down. Holds the time of the last view, if any.
    NoView(Option<Timestamp>),
    /// The file is readable but has not been rewritten since this time.
    StaleView(Timestamp),
    /// The view is current but no captain is running. Holds the last heartbeat, if any.
    NoCaptain(Option<Timestamp>),
    /// The captain is running but has not observed any pool since this time.
    StalePools(Timestamp),
}

impl WallModel {
        pub const fn new(source: String, now: Timestamp, zone: TimeZone, appearance: Appearance) -> Self {
        Self {
            source,
            view: None,
            error: None,
            clock_offset: SignedDuration::ZERO,
            last_message: None,
            now,
            zone,
            appearance,
            page_seconds: 15,
            dim: false,
            ignore_keys: false,
        }
    }

    /// Returns the current time on the publisher's clock.
        pub fn publisher_now(&self) -> Timestamp {
        self.now.checked_sub(self.clock_offset).unwrap_or(self.now)
    }

    /// Returns the age of a timestamp from the view, corrected for clock offset.
        pub fn age(&self, at: Timestamp) -> SignedDuration {
        self.publisher_now().duration_since(at)
    }

        pub fn freshness(&self) -> Freshness {
        let Some(view) = &self.view else {
            return Freshness::NoView(None);
        };
        let timed_out = self
            .last_message
            .is_none_or(|at| self.now.duration_since(at) > VIEW_TIMEOUT);
        // A view from the future means that the clock was set back.
        if self.age(view.at).abs() > VIEW_TIMEOUT {
            return if timed_out || self.error.is_some() {
                Freshness::NoView(Some(view.at))
            } else {
                Freshness::StaleView(view.at)
            };
        }
        match &view.captain {
            None => return Freshness::NoCaptain(None),
            Some(it) if view.at.duration_since(it.at).abs() > HEARTBEAT_TIMEOUT => {
                return Freshness::NoCaptain(Some(it.at));
            }
            Some(_) => (),
        }
        let observed = view.pools.iter().filter_map(|pool| pool.seen).max();
        match observed {
            Some(observed) if view.pools.iter().all(|pool| self.stale_age(pool).is_some()) => {
                Freshness::StalePools(observed)
            }
            _ => Freshness::Current,
        }
    }

    /// Returns the age of the pool's data if it is stale.
        pub fn stale_age(&self, pool: &WallPool) -> Option<SignedDuration> {
        let interval = i64::from(pool.source_seconds);
        let limit = SignedDuration::from_secs(interval * STALE_INTERVALS);
        pool.seen.map(|at| self.age(at)).filter(|age| *age > limit)
    }

    /// Returns whether the pool's values are too old to show at all.
        pub fn is_expired(&self, pool: &WallPool) -> bool {
        let view = self.view.as_ref().map(|view| view.at);
        let oldest = pool.seen.into_iter().chain(view).min();
        oldest.is_none_or(|at| self.age(at) > HIDE_AFTER)
    }

    /// Returns the age of the oldest data: the view, the heartbeat or a pool.
        pub fn oldest(&self) -> Option<SignedDuration> {
        let view = self.view.as_ref()?;
        let observed = view.pools.iter().filter_map(|pool| pool.seen);
        let captain = view.captain.iter().map(|captain| captain.at);
        let all = observed.chain(captain).chain([view.at]);
        all.min().map(|at| self.age(at))
    }
}
