//! A weekly maintenance window in a named time zone.

use std::{fmt, ops::Range, str::FromStr};

use jiff::{
    SignedDuration, Timestamp, ToSpan,
    civil::{Date, Time},
    tz::{AmbiguousOffset, TimeZone},
};
use serde::{Deserialize, Serialize};

use crate::Diagnostic;

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// Several times the length of a window that names every day.
const MAX_BYTES: usize = 256;

/// A time of day on some days of the week, written as `Sat,Sun 02:00-06:00 Europe/Berlin`.
///
/// A window whose end is not after its start ends on the next day. A time that daylight saving
/// skips stands for the moment of the change, and one that it repeats for its first occurrence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Window {
    text: String,
    /// Whether the window opens on each weekday, starting with Monday.
    days: [bool; 7],
    start: Time,
    end: Time,
    /// The IANA time zone name. It is resolved on use, so that a client that lacks the zone can read the store.
    zone: String,
}

impl Window {
    /// Checks the syntax of a command's argument, which may omit the time zone, and returns it unchanged.
    pub fn check_argument(text: &str) -> Result<String, Diagnostic> {
        Self::parse(text, Some("UTC"))?;
        Ok(text.to_owned())
    }

    /// Parses a window. Without `default_zone`, the text must name its time zone.
    pub fn parse(text: &str, default_zone: Option<&str>) -> Result<Self, Diagnostic> {
        if text.len() > MAX_BYTES {
            return Err(invalid("", "it is too long"));
        }

        let words: Vec<_> = text.split_whitespace().collect();
        let (days, times, zone) = match (&words[..], default_zone) {
            (&[days, times, zone], _) | (&[days, times], Some(zone)) => (days, times, zone),
            ([_, _], None) => return Err(invalid(text, "expected days, times and a time zone")),
            _ => return Err(invalid(text, "expected days and times")),
        };

        let (start, end) = parse_times(times)
            .ok_or_else(|| invalid(text, "the times must be from 00:00 to 23:59"))?;
        if start == end {
            return Err(invalid(text, "it starts and ends at the same time"));
        }

        Ok(Self {
            text: format!("{days} {times} {zone}"),
            days: parse_days(days).ok_or_else(|| invalid(text, "unknown day"))?,
            start,
            end,
            zone: zone.to_owned(),
        })
    }

    /// Returns the occurrence that contains `now`, or else the next one.
    ///
    /// # Errors
    /// If this host does not know the time zone.
    pub fn next(&self, now: Timestamp) -> Result<Range<Timestamp>, Diagnostic> {
        let zone = TimeZone::get(&self.zone).map_err(|_| {
            Diagnostic::invalid_input(
                format!("unknown time zone `{}`", self.zone),
                "use UTC or a name from `timedatectl list-timezones`; tzdata must be installed",
            )
        })?;
        let today = zone.to_datetime(now).date();

        // Start with yesterday, whose occurrence may last past midnight.
        // Daylight saving can skip one whole occurrence, so the next may be two weeks away.
        let days = (-1..=14).filter_map(|offset| today.checked_add(offset.days()).ok());
        days.filter_map(|day| self.on(day, &zone))
            .find(|occurrence| now < occurrence.end && !occurrence.is_empty())
            .ok_or_else(|| invalid(&self.text, "it never opens"))
    }

    /// Returns how long the window is open, apart from changes of daylight saving.
    pub fn length(&self) -> SignedDuration {
        let days = i64::from(self.end <= self.start);
        self.end.duration_since(self.start) + SignedDuration::from_hours(24 * days)
    }

    /// Returns the occurrence that starts on `day`, if there is one.
    fn on(&self, day: Date, zone: &TimeZone) -> Option<Range<Timestamp>> {
        let index = usize::try_from(day.weekday().to_monday_zero_offset()).ok()?;
        if !self.days[index] {
            return None;
        }

        let last_day = if self.end <= self.start {
            day.tomorrow().ok()?
        } else {
            day
        };
        let start = resolve_local_time(day, self.start, zone)?;
        let end = resolve_local_time(last_day, self.end, zone)?;
        Some(start..end)
    }
}

/// Converts a local time to a timestamp, with the rules for daylight saving that [`Window`] gives.
fn resolve_local_time(day: Date, time: Time, zone: &TimeZone) -> Option<Timestamp> {
    let local = zone.to_ambiguous_timestamp(day.to_datetime(time));
    let earlier = local.earlier().ok()?;
    match local.offset() {
        AmbiguousOffset::Gap { .. } => Some(zone.following(earlier).next()?.timestamp()),
        _ => Some(earlier),
    }
}

fn invalid(text: &str, reason: &str) -> Diagnostic {
    Diagnostic::invalid_input(
        format!("invalid window `{}`: {reason}", text.escape_debug()),
        "write DAYS HH:MM-HH:MM ZONE, such as 'Sun 02:00-06:00 Europe/Berlin'; DAYS can also be Sat,Sun or Mon-Fri",
    )
}

/// Parses days and ranges of days, separated by commas. A range can wrap around the weekend.
fn parse_days(text: &str) -> Option<[bool; 7]> {
    let mut days = [false; 7];
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = parse_day(first)?;
        let last = parse_day(last)?;

        let distance = (last + DAYS.len() - first) % DAYS.len();
        for offset in 0..=distance {
            days[(first + offset) % DAYS.len()] = true;
        }
    }
    Some(days)
}

/// Returns the index of a weekday in [`DAYS`].
fn parse_day(name: &str) -> Option<usize> {
    DAYS.iter().position(|day| day.eq_ignore_ascii_case(name))
}

/// Parses `HH:MM-HH:MM`.
fn parse_times(text: &str) -> Option<(Time, Time)> {
    let (start, end) = text.split_once('-')?;
    let start = Time::strptime("%H:%M", start).ok()?;
    let end = Time::strptime("%H:%M", end).ok()?;
    Some((start, end))
}

impl FromStr for Window {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        Self::parse(text, None)
    }
}

impl TryFrom<String> for Window {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<Window> for String {
    fn from(window: Window) -> Self {
        window.text
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(window: &str, now: &str) -> String {
        let window: Window = window.parse().unwrap();
        let found = window.next(now.parse().unwrap()).unwrap();
        let [start, end] = [found.start, found.end].map(|at| at.strftime("%m-%d %H:%M"));
        format!("{start} to {end}")
    }

    #[test]
    fn next_occurrence_includes_its_start_and_excludes_its_end() {
        let window = "Fri-Sun 22:00-02:00 UTC";
        for (now, expected) in [
            ("2027-01-06T12:00Z", "01-08 22:00 to 01-09 02:00"),
            ("2027-01-11T01:59Z", "01-10 22:00 to 01-11 02:00"),
            ("2027-01-11T02:00Z", "01-15 22:00 to 01-16 02:00"),
        ] {
            assert_eq!(next(window, now), expected);
        }
    }

    /// In 2027, Berlin skips 02:00 to 03:00 on 28 March and repeats it on 31 October.
    #[test]
    fn follows_daylight_saving_changes() {
        let (spring, autumn) = ("2027-03-27T00:00Z", "2027-10-30T00:00Z");
        for (times, now, expected) in [
            ("02:00-06:00", spring, "03-28 01:00 to 03-28 04:00"),
            ("01:00-02:30", spring, "03-28 00:00 to 03-28 01:00"),
            ("02:10-02:50", spring, "04-04 00:10 to 04-04 00:50"),
            ("02:00-06:00", autumn, "10-31 00:00 to 10-31 05:00"),
            ("02:10-02:50", autumn, "10-31 00:10 to 10-31 00:50"),
        ] {
            assert_eq!(next(&format!("Sun {times} Europe/Berlin"), now), expected);
        }
    }

    #[test]
    fn rejects_invalid_windows() {
        for text in [
            "Sun 02:00-06:00",
            "Sunday 02:00-06:00 UTC",
            "Sun, 02:00-06:00 UTC",
            "Sun 02:00-25:00 UTC",
            "Sun 02:00-02:00 UTC",
            "Sun 02:00 UTC",
            "Sun 02:00-06:00 Europe/Atlantis",
        ] {
            let next = text
                .parse::<Window>()
                .and_then(|window| window.next(Timestamp::UNIX_EPOCH));
            assert!(next.is_err(), "{text}");
        }
    }
}
