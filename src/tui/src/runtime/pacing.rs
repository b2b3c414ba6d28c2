//! Frame rate limiting and detection of slow or stalled terminals.

use std::time::{Duration, Instant};

/// Background frames are never delayed for longer, so that stale data cannot look current.
const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// A frame write that takes longer than this counts as a stall.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// Two stalls within this window mark the link as slow.
const STALL_WINDOW: Duration = Duration::from_secs(10);
/// A slow link returns to normal after this long without a stall.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// The frame rate and bandwidth allowed on one kind of link.
struct LinkLimits {
    /// The shortest pause before a frame that responds to input.
    input_interval: Duration,
    /// The shortest pause before a background frame.
    background_interval: Duration,
    background_bytes_per_second: u64,
}

const NORMAL_LINK: LinkLimits = LinkLimits {
    input_interval: Duration::from_millis(5),
    background_interval: Duration::from_millis(500),
    background_bytes_per_second: 900,
};

const SLOW_LINK: LinkLimits = LinkLimits {
    input_interval: Duration::from_millis(50),
    background_interval: Duration::from_secs(3),
    background_bytes_per_second: 120,
};

/// Why a redraw is needed, ordered by urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RedrawCause {
    /// The data or the clock changed.
    Background,
    /// User input, its result, or a resize.
    Input,
}

/// Decides when the next frame may be drawn.
#[derive(Debug, Default)]
pub struct FramePacer {
    last_frame: Option<Instant>,
    /// Size of the last frame if it was a background frame, otherwise 0.
    background_bytes: usize,
    requested: Option<RedrawCause>,
    forced_slow: bool,
    slow: bool,
    last_stall: Option<Instant>,
}

impl FramePacer {
    /// Creates a pacer. If `slow` is set, the link is treated as slow permanently.
    pub fn new(slow: bool) -> Self {
        Self {
            forced_slow: slow,
            slow,
            ..Self::default()
        }
    }

    pub fn since_last_frame(&self, now: Instant) -> Duration {
        self.last_frame
            .map_or(Duration::ZERO, |at| now.duration_since(at))
    }

    /// Requests a frame. The most urgent cause since the last frame determines when it is due.
    pub fn request(&mut self, reason: RedrawCause) {
        self.requested = self.requested.max(Some(reason));
    }

    /// Returns the delay until the requested frame is due; `None` if none was requested.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        let limits = if self.slow { SLOW_LINK } else { NORMAL_LINK };
        let pause = match self.requested? {
            RedrawCause::Input => limits.input_interval,
            // A background frame waits until the previous one fits the budget in bytes per second.
            RedrawCause::Background => {
                let millis =
                    self.background_bytes as u64 * 1000 / limits.background_bytes_per_second;
                Duration::from_millis(millis).clamp(limits.background_interval, MAX_INTERVAL)
            }
        };

        let since = self.last_frame.map(|at| now.duration_since(at));
        Some(since.map_or(Duration::ZERO, |since| pause.saturating_sub(since)))
    }

    /// Records that the requested frame was drawn.
    pub fn record_frame(&mut self, now: Instant, bytes: usize) {
        self.background_bytes = if self.requested == Some(RedrawCause::Background) {
            bytes
        } else {
            0
        };
        self.last_frame = Some(now);
        self.requested = None;
    }

    /// Records how long a write took. Two stalls within [`STALL_WINDOW`] mark the link as slow.
    pub fn record_write(&mut self, elapsed: Duration, now: Instant) {
        if elapsed > STALL_THRESHOLD {
            let again = self
                .last_stall
                .is_some_and(|at| now.duration_since(at) < STALL_WINDOW);
            self.slow |= again;
            self.last_stall = Some(now);
        }
    }

    /// Returns whether the link is slow, after ending slow mode if the link has recovered.
    pub fn is_slow(&mut self, now: Instant) -> bool {
        let recovered = self
            .last_stall
            .is_none_or(|at| now.duration_since(at) > RECOVERY_TIME);
        if recovered && !self.forced_slow {
            self.slow = false;
        }
        self.slow
    }
}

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

    /// Records that the latest frame was passed to the writer thread.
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

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn input_redraws_sooner_than_background_changes() {
        let start = Instant::now();
        let mut pacer = FramePacer::new(false);
        assert_eq!(pacer.wait(start), None);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start), Some(Duration::ZERO));
        pacer.record_frame(start, 0);
        assert_eq!(pacer.wait(start + ms(9)), None);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(100)), Some(ms(400)));
        pacer.request(RedrawCause::Input);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(100)), Some(Duration::ZERO));
        assert_eq!(pacer.wait(start + ms(2)), Some(ms(3)));
    }

    #[test]
    fn large_background_frame_delays_the_next_one() {
        let start = Instant::now();
        for (slow, cause, expected) in [
            (false, RedrawCause::Background, 1000),
            (true, RedrawCause::Background, 7500),
            (true, RedrawCause::Input, 3000),
        ] {
            let mut pacer = FramePacer::new(slow);
            pacer.request(cause);
            pacer.record_frame(start, 900);
            pacer.request(RedrawCause::Background);
            assert_eq!(pacer.wait(start), Some(ms(expected)));
        }
    }

    #[test]
    fn slow_link_throttles_only_background_frames() {
        let start = Instant::now();
        let mut pacer = FramePacer::new(true);
        pacer.record_frame(start, 0);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(600)), Some(ms(2400)));
        pacer.request(RedrawCause::Input);
        assert_eq!(pacer.wait(start + ms(600)), Some(Duration::ZERO));
        assert!(
            pacer.is_slow(start + RECOVERY_TIME * 9),
            "forced slow mode never expires"
        );
    }

    #[test]
    fn two_stalls_mark_link_slow_for_30_seconds() {
        let start = Instant::now();
        let mut pacer = FramePacer::new(false);
        pacer.record_write(ms(101), start);
        assert!(!pacer.is_slow(start));
        pacer.record_write(ms(500), start + ms(11_000));
        assert!(
            !pacer.is_slow(start + ms(11_000)),
            "the stalls are too far apart"
        );
        pacer.record_write(ms(101), start + ms(12_000));
        pacer.record_write(ms(1), start + ms(12_500));
        assert!(pacer.is_slow(start + ms(13_000)));
        assert!(pacer.is_slow(start + ms(12_000) + RECOVERY_TIME));
        assert!(!pacer.is_slow(start + ms(12_001) + RECOVERY_TIME));
    }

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
