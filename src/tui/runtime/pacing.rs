//! Frame rate limiting and detection of slow or stalled terminals.

use std::time::{Duration, Instant};

use crate::tui::Msg;

const INPUT_INTERVAL: Duration = Duration::from_millis(50);
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(500);
const SLOW_LINK_INTERVAL: Duration = Duration::from_secs(1);

/// A frame write that takes longer than this counts as a stall.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// Two stalls within this window mark the link as slow.
const STALL_WINDOW: Duration = Duration::from_secs(10);
/// A slow link returns to normal after this long without a stall.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// Why a redraw is needed, ordered by urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RedrawCause {
    /// The data or the clock changed.
    Background,
    /// User input, its result, or a resize.
    Input,
}

impl RedrawCause {
    pub const fn of(msg: &Msg) -> Self {
        match msg {
            Msg::Key(_)
            | Msg::Paste(_)
            | Msg::Wheel(_)
            | Msg::ToolExited(_)
            | Msg::Planned { .. }
            | Msg::Submitted(_)
            | Msg::Composed(..)
            | Msg::Written(_)
            | Msg::Config(_) => Self::Input,
            _ => Self::Background,
        }
    }
}

/// Decides when the next frame may be drawn.
#[derive(Debug, Default)]
pub struct FramePacer {
    last_frame: Option<Instant>,
    requested: Option<RedrawCause>,
    forced_slow: bool,
    slow: bool,
    last_stall: Option<Instant>,
}

impl FramePacer {
    /// If `slow` is set, the link is treated as slow permanently.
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

    pub fn request(&mut self, reason: RedrawCause) {
        self.requested = self.requested.max(Some(reason));
    }

    /// Returns the delay until the requested frame is due; `None` if none was requested.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        let pause = match self.requested? {
            RedrawCause::Input => INPUT_INTERVAL,
            RedrawCause::Background if self.slow => SLOW_LINK_INTERVAL,
            RedrawCause::Background => BACKGROUND_INTERVAL,
        };
        let since = self.last_frame.map(|at| now.duration_since(at));
        Some(since.map_or(Duration::ZERO, |since| pause.saturating_sub(since)))
    }

    pub fn record_frame(&mut self, now: Instant) {
        (self.last_frame, self.requested) = (Some(now), None);
    }

    pub fn record_write(&mut self, elapsed: Duration, now: Instant) {
        if elapsed > STALL_THRESHOLD {
            let again = self
                .last_stall
                .is_some_and(|at| now.duration_since(at) < STALL_WINDOW);
            self.slow |= again;
            self.last_stall = Some(now);
        }
    }

    pub fn is_slow(&mut self, now: Instant) -> bool {
        let recovered = self
            .last_stall
            .is_none_or(|at| now.duration_since(at) > RECOVERY_TIME);
        self.slow &= self.forced_slow || !recovered;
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
        pacer.record_frame(start);
        assert_eq!(pacer.wait(start + ms(9)), None);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(100)), Some(ms(400)));
        pacer.request(RedrawCause::Input);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(100)), Some(Duration::ZERO));
        assert_eq!(
            pacer.wait(start + ms(20)),
            Some(ms(30)),
            "20 frames per second"
        );
    }

    #[test]
    fn results_of_user_actions_count_as_input() {
        let answer = Msg::Planned {
            ticket: 1,
            plan: Err("no space".to_owned()),
        };
        assert_eq!(RedrawCause::of(&answer), RedrawCause::Input);
        assert_eq!(
            RedrawCause::of(&Msg::Submitted(Ok(String::new()))),
            RedrawCause::Input
        );
        assert_eq!(
            RedrawCause::of(&Msg::StoreError(String::new())),
            RedrawCause::Background
        );
    }

    #[test]
    fn slow_link_throttles_only_background_frames() {
        let start = Instant::now();
        let mut pacer = FramePacer::new(true);
        pacer.record_frame(start);
        pacer.request(RedrawCause::Background);
        assert_eq!(pacer.wait(start + ms(600)), Some(ms(400)));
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
