
use std::time::Duration;

use super::pace::STALL_THRESHOLD;

/// Whether the terminal shows the latest frame. A stalled link delays output while keys still
/// arrive.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum DisplayLag {
    #[default]
    InSync,
    /// The latest frame is waiting behind a stalled write.
    Behind,
    /// The latest frame is being written.
    Sent,
}

impl DisplayLag {
    /// Records a frame skipped behind a write of age `since`. Returns whether the lag just began.
    pub fn skipped(&mut self, since: Duration) -> bool {
        let previous = *self;
        if since > STALL_THRESHOLD {
            *self = Self::Behind;
        }
        previous == Self::InSync && *self == Self::Behind
    }

    pub fn sent(&mut self) {
        if *self == Self::Behind {
            *self = Self::Sent;
        }
    }

    /// Records a completed write. Returns whether the display just caught up.
    pub fn arrived(&mut self) -> bool {
        let caught_up = *self == Self::Sent;
        if caught_up {
            *self = Self::InSync;
        }
        caught_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_ends_only_when_the_latest_frame_is_written() {
        let mut lag = DisplayLag::default();
        assert!(!lag.skipped(Duration::from_millis(5)) && !lag.arrived());
        assert!(lag.skipped(Duration::from_secs(1)));
        assert!(!lag.skipped(Duration::from_secs(2)), "reported only once");
        assert!(!lag.arrived(), "only the stalled frame was written");
        lag.sent();
        assert!(lag.arrived() && lag == DisplayLag::InSync);
    }
}
