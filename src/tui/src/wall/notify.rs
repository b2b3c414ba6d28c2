//! systemd readiness and watchdog notifications; see `sd_notify(3)`.

use std::time::{Duration, Instant};

use sd_notify::NotifyState;

/// Notifies systemd only when frames reach the terminal, so that a frozen wall is restarted.
pub struct Watchdog {
    /// `WatchdogSec=` of the unit, if set.
    timeout: Option<Duration>,
    last_sent: Option<Instant>,
}

impl Watchdog {
    pub fn from_env() -> Self {
        Self {
            timeout: sd_notify::watchdog_enabled(),
            last_sent: None,
        }
    }

    pub fn frame_written(&mut self, now: Instant) {
        if let Some(state) = self.due(now)
            && let Err(error) = sd_notify::notify(&[state])
        {
            tracing::warn!("failed to notify systemd: {error}");
        }
    }

    /// Returns the notification to send now: readiness first, and then a ping at half the timeout.
    fn due(&mut self, now: Instant) -> Option<NotifyState<'static>> {
        let state = match self.last_sent {
            None => NotifyState::Ready,
            Some(at) if now.duration_since(at) >= self.timeout? / 2 => NotifyState::Watchdog,
            Some(_) => return None,
        };
        self.last_sent = Some(now);
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_ready_once_then_pings_at_half_the_timeout() {
        let sent = |timeout| -> Vec<String> {
            let mut watchdog = Watchdog {
                timeout,
                last_sent: None,
            };
            let start = Instant::now();
            (0..12)
                .filter_map(|second| watchdog.due(start + Duration::from_secs(second)))
                .map(|state| state.to_string())
                .collect()
        };
        assert_eq!(
            sent(Some(Duration::from_secs(10))),
            ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]
        );
        assert_eq!(sent(None), ["READY=1"]);
    }
}
