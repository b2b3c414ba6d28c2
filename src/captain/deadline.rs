
use std::{sync::atomic::Ordering, time::Duration};

use jiff::{SignedDuration, Timestamp};

use super::step::{RETRY_INTERVAL, StepTask};
use crate::{run::EventKind, ssh::Transport};

/// A resumed step that is past its deadline still gets this long to read its result.
const MIN_FOLLOW_TIME: Duration = Duration::from_secs(10);

impl<T: Transport> StepTask<T> {
    /// Schedules a retry, or fails the step if its deadline has passed.
    pub(super) fn retry_or_fail(&self, reason: String) -> EventKind {
        if self.is_overdue() {
            return EventKind::Failed {
                step: self.step.id,
                reason,
            };
        }
        EventKind::Retrying {
            step: self.step.id,
            reason,
            after: (self.clock)() + RETRY_INTERVAL,
            unreachable_for: self.disconnected_for(),
        }
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.deadline() < (self.clock)()
    }

    pub(super) fn deadline(&self) -> Timestamp {
        self.started_at + Duration::from_secs(self.step.timeout_s.into()) + self.disconnected_for()
    }

    fn disconnected_for(&self) -> SignedDuration {
        let millis = self.disconnected_ms.load(Ordering::Relaxed);
        SignedDuration::from_millis(i64::try_from(millis).unwrap_or(i64::MAX))
    }

    pub(super) fn time_left(&self) -> Duration {
        let left = self.deadline().duration_since((self.clock)());
        Duration::try_from(left).unwrap_or_default().max(MIN_FOLLOW_TIME)
    }
}
