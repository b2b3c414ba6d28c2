//! Tracks for how long a condition has held without interruption.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{PoolName, ServerName};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    /// The node has a fault or is NotReady.
    Unhealthy(ServerName),
    NotReady(ServerName),
    Underused(ServerName),
    NeedsCapacity(PoolName),
}

/// A timer is reset by any scan that does not observe its condition, including for lack of data.
#[derive(Default)]
pub(super) struct Timers {
    previous: BTreeMap<Condition, Timestamp>,
    current: BTreeMap<Condition, Timestamp>,
}

impl Timers {
    /// Records that `condition` holds, and returns since when.
    pub fn observe(&mut self, condition: Condition, now: Timestamp) -> Timestamp {
        let since = self.previous.get(&condition).copied().unwrap_or(now);
        self.current.insert(condition, since);
        since
    }

    /// Resets the timers whose conditions this scan has not observed.
    pub fn end_scan(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}
