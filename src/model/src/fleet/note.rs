//! Operator notes with an expiry time, used for maintenance windows and acknowledgements.

use jiff::{
    SignedDuration, Timestamp, ToSpan,
    civil::{DateTime, Time},
    fmt::strtime,
    tz::TimeZone,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Diagnostic, RunId};

/// A reason must fit in one table row.
pub const MAX_REASON_CHARS: usize = 100;

/// Allows for the time a command spends in the queue.
const QUEUE_GRACE: SignedDuration = SignedDuration::from_mins(2);

/// The longest a note can stay active.
pub const MAX_DURATION: SignedDuration = SignedDuration::from_hours(90 * 24);

/// Accepted expiry formats, for help text.
pub const EXPIRY_EXAMPLES: &str = "2h, 30m, 3d, 18:30 or 2026-11-23 08:00";

/// An operator's reason for a temporary exception.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    pub fn new(
        by: &str,
        at: Timestamp,
        until: Timestamp,
        reason: &str,
    ) -> Result<Self, Diagnostic> {
        let reason = reason.trim();
        if reason.is_empty() {
            return Err(Diagnostic::invalid_input(
                "a reason is required",
                "give a short reason, such as `disk replacement`",
            ));
        }
        if MAX_REASON_CHARS < reason.chars().count() || reason.chars().any(is_unprintable) {
            return Err(Diagnostic::invalid_input(
                "the reason is too long or contains control characters",
                format!("use one line of at most {MAX_REASON_CHARS} characters"),
            ));
        }

        if until <= at {
            return Err(ExpiryError::Past(until.to_string()).into());
        }
        if MAX_DURATION + QUEUE_GRACE < until.duration_since(at) {
            return Err(ExpiryError::TooFar(until.to_string()).into());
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

/// An error from [`parse_expiry`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpiryError {
    #[error("invalid time {0:?}")]
    Malformed(String),
    #[error("`{0}` is in the past")]
    Past(String),
    #[error("`{0}` is more than 90 days ahead")]
    TooFar(String),
}

impl From<ExpiryError> for Diagnostic {
    fn from(error: ExpiryError) -> Self {
        let hint = format!("give a time within 90 days, such as {EXPIRY_EXAMPLES}");
        Self::invalid_input(error.to_string(), hint)
    }
}

/// Parses a duration (`2h`), a time of day or week (`18:30` or `Mon 08:00`, its next occurrence) or a date
/// and time, in `zone`.
///
/// # Errors
/// If the text is malformed or the time is not within the next 90 days.
pub fn parse_expiry(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp, ExpiryError> {
    let text = text.trim();
    let malformed = || ExpiryError::Malformed(text.to_owned());

    let at = match parse_duration(text) {
        Some(span) if MAX_DURATION < span => return Err(ExpiryError::TooFar(text.to_owned())),
        Some(span) => now.checked_add(span).map_err(|_| malformed())?,
        None => parse_future_time(text, now, zone).ok_or_else(malformed)?,
    };

    // Truncate to seconds so that the value survives formatting and parsing.
    let at = Timestamp::from_second(at.as_second()).map_err(|_| malformed())?;

    match at.duration_since(now) {
        ahead if ahead <= SignedDuration::ZERO => Err(ExpiryError::Past(text.to_owned())),
        ahead if MAX_DURATION < ahead => Err(ExpiryError::TooFar(text.to_owned())),
        _ => Ok(at),
    }
}

/// Parses `90s`, `2h`, `1h30m` or `3d`.
fn parse_duration(text: &str) -> Option<SignedDuration> {
    /// Five digits cover two months in minutes and cannot overflow.
    const MAX_DIGITS: usize = 5;

    if text.is_empty() {
        return None;
    }

    let mut seconds = 0;
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        if digits > MAX_DIGITS {
            return None;
        }

        let number: i64 = rest[..digits].parse().ok()?;
        let seconds_per_unit = match rest[digits..].chars().next()? {
            's' => 1,
            'm' => 60,
            'h' => 60 * 60,
            'd' => 24 * 60 * 60,
            _ => return None,
        };
        seconds += number * seconds_per_unit;
        rest = &rest[digits + 1..];
    }

    Some(SignedDuration::from_secs(seconds))
}

/// Parses what [`parse_time`] does, or `Mon 08:00` as its next occurrence. A weekday alone means its midnight.
fn parse_future_time(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    if let Some(at) = parse_time(text, now, zone) {
        return Some(at);
    }

    let (day, time) = text.split_once(' ').unwrap_or((text, "00:00"));
    let weekday = ["%A", "%a"]
        .iter()
        .find_map(|format| strtime::parse(format, day).ok()?.weekday())?;
    let time = Time::strptime("%H:%M", time).ok()?;

    // Eight days, because the weekday may be today's and the time may have passed.
    let dates = zone.to_datetime(now).date().series(1.day()).take(8);
    dates
        .filter(|date| date.weekday() == weekday)
        .filter_map(|date| zone.to_timestamp(date.to_datetime(time)).ok())
        .find(|at| now < *at)
}

/// Parses an RFC 3339 time, `2026-11-21 18:00` in `zone`, or `18:00` as its next occurrence after `now`.
pub fn parse_time(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    if let Ok(exact) = text.parse() {
        return Some(exact);
    }

    if text.contains('-') {
        // This also accepts `2026-11-21T18:00`, and a date alone as its midnight.
        return to_timestamp(text.parse().ok()?, zone);
    }

    let time = Time::strptime("%H:%M", text).ok()?;
    let today = zone.to_datetime(now).date();
    let at = to_timestamp(today.to_datetime(time), zone)?;
    if now < at {
        return Some(at);
    }

    let tomorrow = today.checked_add(1.day()).ok()?;
    to_timestamp(tomorrow.to_datetime(time), zone)
}

fn to_timestamp(local: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    Some(local.to_zoned(zone.clone()).ok()?.timestamp())
}

/// Parses a time that is not limited to the next 90 days: a duration from `now`, or what [`parse_expiry`] accepts.
///
/// # Errors
/// If the text is malformed.
pub fn parse_moment(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp, Diagnostic> {
    let text = text.trim();
    let at = match parse_duration(text) {
        Some(span) => now.checked_add(span).ok(),
        None => parse_future_time(text, now, zone),
    };

    at.and_then(|at| Timestamp::from_second(at.as_second()).ok())
        .ok_or_else(|| {
            Diagnostic::invalid_input(
                ExpiryError::Malformed(text.to_owned()).to_string(),
                format!("give a time such as {EXPIRY_EXAMPLES}"),
            )
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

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

    fn parse(text: &str) -> Result<String, ExpiryError> {
        let now: Timestamp = "2026-11-21T12:41:07Z".parse().unwrap();
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        parse_expiry(text, now, &zone).map(|at| at.to_string())
    }

    #[test]
    fn parses_duration_time_and_date() {
        for (text, at) in [
            ("90s", "2026-11-21T12:42:37Z"),
            ("30m", "2026-11-21T13:11:07Z"),
            ("2h", "2026-11-21T14:41:07Z"),
            (" 1h30m ", "2026-11-21T14:11:07Z"),
            ("3d", "2026-11-24T12:41:07Z"),
            ("18:30", "2026-11-21T17:30:00Z"),
            ("13:00", "2026-11-22T12:00:00Z"),
            ("Mon 08:00", "2026-11-23T07:00:00Z"),
            ("monday", "2026-11-22T23:00:00Z"),
            ("sat 18:00", "2026-11-21T17:00:00Z"),
            ("Saturday 13:00", "2026-11-28T12:00:00Z"),
            ("2026-11-23 08:00", "2026-11-23T07:00:00Z"),
            ("2026-11-23T08:00:00Z", "2026-11-23T08:00:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(at), "{text}");
        }
    }

    #[test]
    fn rejects_malformed_past_and_distant_expiry() {
        for text in [
            "",
            " ",
            "h",
            "2",
            "2x",
            "soon",
            "25:00",
            "18:3x",
            "2h30",
            "-2h",
            "123456m",
            "2026-13-01 08:00",
            "é",
        ] {
            assert_eq!(
                parse(text),
                Err(ExpiryError::Malformed(text.trim().to_owned()))
            );
        }
        for text in ["0m", "2026-11-21 13:41"] {
            assert_eq!(parse(text), Err(ExpiryError::Past(text.to_owned())));
        }
        for text in ["91d", "99999h", "2027-11-23 08:00"] {
            assert_eq!(parse(text), Err(ExpiryError::TooFar(text.to_owned())));
        }
    }

    proptest! {
        #[test]
        fn expiry_is_always_within_ninety_days(text in "[0-9]{0,6}[mhd:]?[0-9]{0,2}[mh]?") {
            let now: Timestamp = "2026-03-28T23:59:59Z".parse().unwrap();
            if let Ok(at) = parse_expiry(&text, now, &TimeZone::UTC) {
                let ahead = at.duration_since(now);
                prop_assert!(SignedDuration::ZERO < ahead && ahead <= MAX_DURATION, "{text}: {ahead}");
            }
        }
    }
}
