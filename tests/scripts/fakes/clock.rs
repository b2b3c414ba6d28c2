//! Virtual time for `sleep`, `date` and `/proc/uptime`.

use jiff::{SignedDuration, Timestamp};

use crate::harness::{Call, Reply, Root};

/// 2026-01-01T00:00:00Z.
const BOOT_TIME: Timestamp = Timestamp::constant(1_767_225_600, 0);

/// A clock that only `sleep` and tests advance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clock {
    /// Seconds since boot.
    uptime: i64,
    /// The uptime at which the running script started.
    script_started: i64,
}

impl Clock {
    pub(super) fn start(root: &Root) -> Self {
        let mut clock = Self {
            uptime: 0,
            script_started: 0,
        };
        clock.advance(1000, root);
        clock
    }

    pub fn now(&self) -> Timestamp {
        BOOT_TIME + SignedDuration::from_secs(self.uptime)
    }

    pub fn advance(&mut self, seconds: i64, root: &Root) {
        self.uptime += seconds;
        root.write("/proc/uptime", &format!("{}.00 0.00\n", self.uptime));
    }

    pub fn start_script(&mut self) {
        self.script_started = self.uptime;
    }

    pub(super) fn reply(&mut self, call: &Call, root: &Root) -> Option<Reply> {
        if call.program == "sleep" {
            // A sleep lasts at least as long as the script has run, so that a loop reaches a timeout
            // of minutes in about ten rounds.
            let requested = call.args[0].split('.').next()?.parse::<i64>().ok()?;
            let elapsed = self.uptime - self.script_started;
            self.advance(requested.max(elapsed).max(1), root);
            return Some(Reply::ok());
        }
        if call.has("-d") {
            return Some(Reply::RunReal);
        }
        let format = call.args.last()?.strip_prefix('+')?;
        Some(Reply::lines([self.now().strftime(format)]))
    }
}
