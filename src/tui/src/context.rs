//! State that all screens share, and their means to navigate and request I/O.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck_model::{
    Diagnostic, RunId, SuggestedCommand,
    cluster::pool_usage::PoolUsage,
    usage::{HistoryRange, Resource, UsageHistory, UsageScope},
};
use pooldeck_planner::plan::{
    StepId,
    command::{PROGRAM, replace_program},
};
use pooldeck_state::store::record::OutputLine;
use pooldeck_status::{FleetStatus, Health, format, usage_totals::UsageTotals};

use crate::{
    Appearance, Effect, Theme,
    keymap::{Command, KeyMap},
    screens::Screen,
};

/// How long confirmations are ignored after a screen changes, so that keys in flight on a slow link
/// cannot confirm content that the user has not seen.
pub const INPUT_GUARD: SignedDuration = SignedDuration::from_millis(400);

/// The time a new captain may take to acquire the lease and send its first heartbeat.
const CAPTAIN_STARTUP: SignedDuration = SignedDuration::from_secs(20);

/// Settings that do not change while the dashboard is open.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent modes")]
pub struct Settings {
    pub appearance: Appearance,
    pub keys: KeyMap,
    pub zone: TimeZone,
    /// Disables all commands and file writes.
    pub read_only: bool,
    /// Labels the fleet as simulated.
    pub demo: bool,
    /// Whether the fleet is reached through the API, with a token.
    pub remote: bool,
    /// Whether the API token in use can see only some pools.
    pub scoped: bool,
    /// Program name and fleet-selecting flags, used as the prefix of suggested commands.
    pub program: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            appearance: Appearance {
                theme: Theme::PALETTE,
                ascii: false,
            },
            keys: KeyMap::default(),
            zone: TimeZone::UTC,
            read_only: false,
            demo: false,
            remote: false,
            scoped: false,
            program: PROGRAM.to_owned(),
        }
    }
}

/// A change to the screen stack, applied after the current screen's handler returns.
pub enum Navigation {
    Push(Box<dyn Screen>),
    Pop,
}

/// A confirmed change that has no result yet. Its screen stays on top until then.
pub enum Pending {
    /// A command for the captain. It has a store key once it is queued.
    Command {
        key: Option<String>,
        since: Timestamp,
    },
    /// A file write in this process.
    Task,
}

/// The data that screens display, and the navigation and effects that they have requested.
pub struct Context {
    pub settings: Settings,
    pub status: Arc<FleetStatus>,
    pub now: Timestamp,
    pub history: BTreeMap<UsageScope, UsageHistory>,
    pub pool_usage: Option<Box<PoolUsage>>,
    pub usage_totals: Option<UsageTotals>,
    /// The days that the capacity page totals.
    pub usage_days: u8,
    pub output: BTreeMap<(RunId, StepId), Vec<OutputLine>>,
    /// The period that all charts show.
    pub range: HistoryRange,
    /// The past time whose values the charts show, if any.
    pub cursor: Option<Timestamp>,
    /// A message above the key hints, cleared by the next key press.
    pub notice: Option<(Health, String)>,
    /// The commands that the notice suggests.
    pub notice_remedies: Vec<SuggestedCommand>,
    pub pending: Option<Pending>,
    pub read_error: Option<Diagnostic>,
    pub write_error: Option<Diagnostic>,
    /// When this dashboard last tried to start a captain. Cleared once one runs or the attempt fails.
    pub captain_started: Option<Timestamp>,
    pub slow_link: bool,
    /// False while a stalled terminal delays the latest frame.
    pub display_current: bool,
    /// The next frame must not wait for the background frame rate.
    pub urgent: bool,
    pub effects: Vec<Effect>,
    pub navigation: Vec<Navigation>,
    /// When the current [`INPUT_GUARD`] period began.
    guard_started: Timestamp,
    last_ticket: u64,
}

impl Context {
    pub fn new(settings: Settings, status: Arc<FleetStatus>, now: Timestamp) -> Self {
        Self {
            settings,
            status,
            now,
            history: BTreeMap::new(),
            pool_usage: None,
            usage_totals: None,
            usage_days: 30,
            output: BTreeMap::new(),
            range: HistoryRange::default(),
            cursor: None,
            notice: None,
            notice_remedies: Vec::new(),
            pending: None,
            read_error: None,
            write_error: None,
            captain_started: None,
            slow_link: false,
            display_current: true,
            urgent: false,
            effects: Vec::new(),
            navigation: Vec::new(),
            guard_started: now,
            last_ticket: 0,
        }
    }

    pub const fn theme(&self) -> &Theme {
        &self.settings.appearance.theme
    }

    /// Returns the label of a command's key.
    pub fn key(&self, command: Command) -> String {
        self.settings.keys.label(command)
    }

    /// Formats the time since `at`.
    pub fn age(&self, at: Timestamp) -> String {
        format::age(self.now.duration_since(at))
    }

    /// Formats `at` in local time.
    pub fn time(&self, at: Timestamp) -> String {
        format::moment(at, self.now, &self.settings.zone)
    }

    /// Makes the commands in a hint act on this fleet.
    pub fn hint(&self, text: &str) -> String {
        replace_program(&self.settings.program, text)
    }

    /// Returns percentages for the current range; empty until the history has been read.
    pub fn series(&self, scope: &UsageScope, resource: Resource) -> Vec<Option<u8>> {
        let history = self.history.get(scope);
        history.map_or_else(Vec::new, |history| {
            history.series(resource, self.range, self.now)
        })
    }

    pub fn is_captain_starting(&self) -> bool {
        self.captain_started
            .is_some_and(|at| self.now.duration_since(at) < CAPTAIN_STARTUP)
    }

    /// Returns whether the displayed data has stopped updating.
    pub fn is_stale(&self) -> bool {
        self.read_error.is_some() || !self.status.is_captain_running(self.now)
    }

    pub fn push(&mut self, screen: impl Screen + 'static) {
        self.open(Box::new(screen));
    }

    pub fn open(&mut self, screen: Box<dyn Screen>) {
        self.navigation.push(Navigation::Push(screen));
    }

    pub fn pop(&mut self) {
        self.navigation.push(Navigation::Pop);
    }

    /// Replaces the notice above the key hints.
    pub fn notify(&mut self, health: Health, text: &str) {
        self.notice = Some((health, self.hint(text)));
        self.notice_remedies.clear();
        self.urgent = true;
    }

    /// Removes the notice, and returns the commands that it suggested.
    pub fn clear_notice(&mut self) -> Vec<SuggestedCommand> {
        self.notice = None;
        std::mem::take(&mut self.notice_remedies)
    }

    pub fn warn(&mut self, text: &str) {
        self.notify(Health::Degraded, text);
    }

    /// Shows `error` as the notice, and offers its remedies on the fix key.
    pub fn report(&mut self, error: &Diagnostic) {
        self.notify(Health::Down, &error.to_string());
        self.notice_remedies = error.remedies().to_vec();
    }

    /// Returns a number that matches an effect to its result.
    pub const fn ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Requests an effect, unless read-only mode forbids it. Returns whether it did.
    pub fn emit(&mut self, effect: Effect) -> bool {
        if self.settings.read_only && effect.is_privileged() {
            self.warn("This dashboard is read-only.");
            return false;
        }
        self.effects.push(effect);
        true
    }

    /// Refuses confirmations for [`INPUT_GUARD`]. Call when content that can be confirmed has changed.
    pub const fn restart_guard(&mut self) {
        self.guard_started = self.now;
        self.urgent = true;
    }

    /// Starts a change that the user has confirmed, provided that they can have seen it.
    pub fn confirm(&mut self, effect: Effect) {
        // With the absolute value, a clock that was set back does not block confirmations.
        let shown_for = self.now.duration_since(self.guard_started).abs();
        if !self.display_current || shown_for < INPUT_GUARD {
            self.warn("Not confirmed: the screen had just changed. Review it and try again.");
            return;
        }

        // This process commits a direct command itself, so it does not wait for the captain.
        let pending = match &effect {
            Effect::Submit(submission) if !submission.kind.is_direct() => Pending::Command {
                key: None,
                since: self.now,
            },
            _ => Pending::Task,
        };
        let is_started = self.emit(effect);
        self.pending = is_started.then_some(pending);
    }
}
