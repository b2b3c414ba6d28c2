//! Simulated time, based on tokio's clock: real in the demo, paused in tests. Never reads the wall
//! clock.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

/// The simulator's clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Timestamp,
    origin: Instant,
    speedup: u32,
}

impl Clock {
    /// Starts the clock at `start`. `speedup` divides the duration of work but does not affect
    /// [`Self::now`].
    pub fn starting(start: Timestamp, speedup: u32) -> Self {
        Self {
            start,
            origin: Instant::now(),
            speedup: speedup.max(1),
        }
    }

    pub const fn start(&self) -> Timestamp {
        self.start
    }

    pub const fn speedup(&self) -> u32 {
        self.speedup
    }

    pub fn now(&self) -> Timestamp {
        self.start
            .checked_add(self.origin.elapsed())
            .unwrap_or(Timestamp::MAX)
    }

    /// Sleeps for `duration` divided by the speedup.
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(self.scaled(duration)).await;
    }

    pub fn scaled(&self, duration: Duration) -> Duration {
        duration / self.speedup
    }
}
