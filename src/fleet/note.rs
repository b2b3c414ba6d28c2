//! Operator notes with an expiry time, used for maintenance windows and acknowledgements.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{RunId, until::MAX_DURATION};

/// A reason must fit in one table row.
pub const MAX_REASON_CHARS: usize = 100;

/// Allows for the time a command spends in the queue.
const QUEUE_GRACE: SignedDuration = SignedDuration::from_mins(2);

/// An operator's reason for a temporary exception.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Author, such as `ops1@jump1`.
    pub by: String,
    pub at: Timestamp,
    pub until: Timestamp,
    pub reason: String,
}

/// A server's maintenance window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    #[serde(flatten)]
    pub note: Note,
    /// The run that cordoned and drained the server, or `None` if it is not in a pool.
    #[serde(default)]
    pub run: Option<RunId>,
}

/// Returns whether `c` is unsafe to print to a terminal: a control character, or a common
/// bidirectional or zero-width character (Unicode category Cf).
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

impl Note {
    /// Creates a note that is active from `at` to `until`.
    ///
    /// # Errors
    /// If the reason is empty, too long or unprintable, or `until` is not within the next 90 days.
    pub fn new(by: &str, at: Timestamp, until: Timestamp, reason: &str) -> Result<Self, String> {
        let reason = reason.trim();
        if reason.is_empty() {
            return Err("a reason is missing\nhint: say in a few words why".to_owned());
        }
        if MAX_REASON_CHARS < reason.chars().count() || reason.chars().any(is_unprintable) {
            return Err(format!(
                "the reason does not fit into a row\nhint: one line of at most {MAX_REASON_CHARS} letters"
            ));
        }
        if until <= at {
            return Err("the time has gone\nhint: give a time that is ahead".to_owned());
        }
        if MAX_DURATION + QUEUE_GRACE < until.duration_since(at) {
            return Err("the time is too far\nhint: at most 90 days ahead".to_owned());
        }
        Ok(Self {
            by: by.to_owned(),
            at,
            until,
            reason: reason.to_owned(),
        })
    }

        pub fn is_active(&self, now: Timestamp) -> bool {
        now < self.until
    }

    /// Returns the author without the host: `ops1`.
        pub fn user(&self) -> &str {
        self.by.split_once('@').map_or(&*self.by, |(user, _)| user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_validates_reason_and_expiry() {
        let now: Timestamp = "2026-11-21T12:41:07Z".parse().unwrap();
        let note = |hours: i64, reason: &str| {
            let until = now + SignedDuration::from_hours(hours);
            Note::new("ops1@jump1 from 10.0.0.9", now, until, reason)
        };
        let good = note(2, " new disk ").unwrap();
        assert_eq!((good.user(), good.reason.as_str()), ("ops1", "new disk"));
        assert!(good.is_active(now) && !good.is_active(good.until));
        for (hours, reason) in [(2, " "), (2, "a\nb"), (0, "x"), (-1, "x"), (91 * 24, "x")] {
            assert!(note(hours, reason).is_err(), "{hours} {reason:?}");
        }
        assert!(note(2, &"x".repeat(MAX_REASON_CHARS + 1)).is_err());
    }
}
