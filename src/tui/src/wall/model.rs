//! Wall state, its update function and the staleness rules.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck_model::Diagnostic;
use pooldeck_status::{HEARTBEAT_TIMEOUT, Health, format};

use super::{
    feed::FeedMessage,
    schedule,
    view::{WallPool, WallView},
};
use crate::{Appearance, Theme};

/// Three missed view heartbeats.
const VIEW_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// A pool is stale after this many missed observations.
const STALE_INTERVALS: i64 = 3;
/// Older values are hidden instead of being greyed out.
const HIDE_AFTER: SignedDuration = SignedDuration::from_mins(15);

/// Everything needed to draw the wall.
#[derive(Debug, Clone)]
pub struct WallModel {
    pub view: Option<WallView>,
    /// The current feed error, if any.
    pub error: Option<Diagnostic>,
    /// Local clock minus the publisher's clock.
    pub clock_offset: SignedDuration,
    /// Local time of the last feed message.
    pub last_message: Option<Timestamp>,
    /// Local time.
    pub now: Timestamp,
    pub zone: TimeZone,
    pub appearance: Appearance,
    /// Use only the symbols of Linux console fonts.
    pub console: bool,
    /// How long each page is shown.
    pub page_seconds: u32,
    /// Dim the display at night.
    pub dim: bool,
    /// Ignore the quit keys.
    pub ignore_keys: bool,
}

/// Whether the view is current. Anything but `Current` is announced by a banner.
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
    pub const fn new(now: Timestamp, zone: TimeZone, appearance: Appearance) -> Self {
        Self {
            view: None,
            error: None,
            clock_offset: SignedDuration::ZERO,
            last_message: None,
            now,
            zone,
            appearance,
            console: false,
            page_seconds: 15,
            dim: false,
            ignore_keys: false,
        }
    }

    pub const fn theme(&self) -> &Theme {
        &self.appearance.theme
    }

    /// Returns whether the terminal can display `▀` and `▄`.
    pub const fn has_half_blocks(&self) -> bool {
        !self.console && !self.appearance.ascii
    }

    /// Returns the age of a timestamp from the view, corrected for clock offset.
    pub fn age(&self, at: Timestamp) -> SignedDuration {
        self.now.duration_since(at) - self.clock_offset
    }

    /// Returns whether the data is current, or where it stops being updated.
    ///
    /// Data flows from the pools through the captain to the view. They are checked in reverse,
    /// because a stale view says nothing about the captain, nor a stopped captain about the pools.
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

        let Some(captain) = &view.captain else {
            return Freshness::NoCaptain(None);
        };
        if view.at.duration_since(captain.at).abs() > HEARTBEAT_TIMEOUT {
            return Freshness::NoCaptain(Some(captain.at));
        }

        let observed = view.pools.iter().filter_map(|pool| pool.last_seen).max();
        match observed {
            Some(observed) if view.pools.iter().all(|pool| self.stale_age(pool).is_some()) => {
                Freshness::StalePools(observed)
            }
            _ => Freshness::Current,
        }
    }

    /// Returns the age of the pool's data if it is stale.
    pub fn stale_age(&self, pool: &WallPool) -> Option<SignedDuration> {
        let interval = i64::from(pool.interval_seconds);
        let limit = SignedDuration::from_secs(interval * STALE_INTERVALS);
        pool.last_seen
            .map(|at| self.age(at))
            .filter(|age| *age > limit)
    }

    /// Returns whether the pool's values are too old to show at all.
    pub fn is_expired(&self, pool: &WallPool) -> bool {
        pool.last_seen.is_some_and(|at| self.age(at) > HIDE_AFTER)
    }

    /// Returns the highest alert level and a label such as `2 critical`. Stale data cannot show
    /// that there are no alerts.
    pub fn alert_summary(&self, view: &WallView) -> (Health, String) {
        let stale = self.freshness() != Freshness::Current
            || view.pools.iter().any(|pool| self.stale_age(pool).is_some());

        match (view.critical, view.warnings, view.acknowledged) {
            (0, 0, _) if stale => (Health::Degraded, "stale data".to_owned()),
            (0, 0, 0) => (Health::Ok, "no alerts".to_owned()),
            (0, 0, count) => (Health::Maintenance, format!("{count} acknowledged")),
            (0, count, _) => (Health::Degraded, format::count(count, "warning")),
            (count, ..) => (Health::Down, format!("{count} critical")),
        }
    }

    /// Returns the view, unless it is too old to show at all.
    pub fn recent_view(&self) -> Option<&WallView> {
        self.view
            .as_ref()
            .filter(|view| self.age(view.at) <= HIDE_AFTER)
    }
}

/// Input to [`update`].
#[derive(Debug, Clone)]
pub enum WallMsg {
    Time(Timestamp),
    Key(KeyEvent),
    Feed(Box<FeedMessage>),
    /// The remote feed disconnected, with the reason.
    Disconnected(Diagnostic),
    Ignored,
}

impl From<crate::Msg> for WallMsg {
    fn from(msg: crate::Msg) -> Self {
        match msg {
            crate::Msg::Key(key) => Self::Key(key),
            _ => Self::Ignored,
        }
    }
}

/// An action for the runtime to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WallEffect {
    Quit,
    /// Redraw every cell.
    Repaint,
}

/// Applies one message to the model.
pub fn update(model: &mut WallModel, msg: WallMsg) -> Option<WallEffect> {
    match msg {
        WallMsg::Time(now) => {
            let due = schedule::needs_repaint(model.now, now);
            model.now = now;
            return due.then_some(WallEffect::Repaint);
        }
        WallMsg::Key(key) => {
            return (!model.ignore_keys && is_quit_key(key)).then_some(WallEffect::Quit);
        }
        WallMsg::Feed(feed) => {
            model.last_message = Some(model.now);
            model.clock_offset = model.now.duration_since(feed.sent);
            model.error = feed.error;
            // A heartbeat or an error has no view, and leaves the last one on screen.
            if let Some(view) = feed.view {
                model.view = Some(view);
            }
        }
        WallMsg::Disconnected(reason) => model.error = Some(reason),
        WallMsg::Ignored => (),
    }
    None
}

fn is_quit_key(key: KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Char('q') => !control,
        KeyCode::Char('c') => control,
        _ => false,
    }
}
