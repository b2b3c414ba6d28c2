//! Formatting of times, amounts and text for display. Unknown values are `-`, never 0.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

pub use crate::model::plural::{count, count_formatted};
use crate::status::{FleetStatus, Total};

/// Ages below this are hidden, to avoid constant redraws.
const FRESH: SignedDuration = SignedDuration::from_secs(20);

/// Formats an age coarsely, so that a live screen rarely changes: `<10s`, `40s`, `4m`, `3h`, `12d`.
pub fn age(duration: SignedDuration) -> String {
    let seconds = duration.as_secs().max(0);
    match seconds {
        0..10 => "<10s".to_owned(),
        10..60 => format!("{}s", seconds / 10 * 10),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats the time since `at` for command output: `2s`, `90s`, `4m`, `3h`, `9d`.
pub fn exact_age(at: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(at).as_secs().max(0);
    match seconds {
        ..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        _ => age(now.duration_since(at)),
    }
}

/// Formats a date and time in the local zone: `23 Nov 18:30`.
pub fn local_time(at: Timestamp) -> String {
    let local = at.to_zoned(super::time_zone::local());
    local.strftime("%-d %b %H:%M").to_string()
}

/// Formats the age of an observation: empty if fresh, `-` if there is none.
pub fn staleness(observed: Option<Timestamp>, now: Timestamp) -> String {
    age_if_stale(observed, now, FRESH)
}

/// Formats the age of an observation: empty while it is fresh, `-` if there is none.
///
/// `fresh` can extend the threshold that [`staleness`] uses, but not shorten it.
pub fn age_if_stale(observed: Option<Timestamp>, now: Timestamp, fresh: SignedDuration) -> String {
    match observed {
        None => "-".to_owned(),
        Some(at) if now.duration_since(at) < fresh.max(FRESH) => String::new(),
        Some(at) => age(now.duration_since(at)),
    }
}

/// Returns a suffix such as ` 40s ago`, or nothing if `at` is recent.
pub fn ago(at: Timestamp, now: Timestamp) -> String {
    match staleness(Some(at), now) {
        fresh if fresh.is_empty() => fresh,
        age => format!(" {age} ago"),
    }
}

/// Formats a duration: `12s`, `3m12s`, `1h04m`.
pub fn elapsed(duration: SignedDuration) -> String {
    let seconds = duration.as_secs().max(0);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

/// Formats the time of day in `zone`: `12:41:07`.
pub fn clock(at: Timestamp, zone: &TimeZone) -> String {
    zone.to_datetime(at).strftime("%H:%M:%S").to_string()
}

/// `12:41` today, `12 Dec 12:41` on other days.
pub fn moment(at: Timestamp, now: Timestamp, zone: &TimeZone) -> String {
    let (then, today) = (zone.to_datetime(at), zone.to_datetime(now));
    let form = if then.date() == today.date() {
        "%H:%M"
    } else {
        "%-d %b %H:%M"
    };
    then.strftime(form).to_string()
}

/// Formats `value / unit`, with one decimal place for fractions below ten.
pub fn amount(value: u64, unit: u64) -> String {
    if value >= unit * 10 || value.is_multiple_of(unit) {
        ((value + unit / 2) / unit).to_string()
    } else {
        let tenths = (value * 10 + unit / 2) / unit;
        format!("{}.{}", tenths / 10, tenths % 10)
    }
}

/// Formats millicores as cores. A trailing `?` marks a partial total.
pub fn cpus(total: Option<Total>) -> String {
    total_in(total, 1000)
}

/// Formats bytes as GiB, without the unit. A trailing `?` marks a partial total.
pub fn gib(total: Option<Total>) -> String {
    total_in(total, 1 << 30)
}

fn total_in(total: Option<Total>, unit: u64) -> String {
    total.map_or_else(
        || "-".to_owned(),
        |total| {
            let mark = if total.partial { "?" } else { "" };
            format!("{}{mark}", amount(total.value, unit))
        },
    )
}

/// Wraps names into at most `rows` lines, ending with `+5 more` if some do not fit.
pub fn names(names: &[&str], width: usize, rows: usize) -> Vec<String> {
    let mut lines = wrap(&names.join(" "), width);
    if names.is_empty() {
        lines.clear();
    }
    if lines.len() <= rows {
        return lines;
    }
    lines.truncate(rows);
    let shown = lines
        .iter()
        .map(|line| line.split(' ').count())
        .sum::<usize>();
    let mut more = names.len().saturating_sub(shown);
    if let Some(last) = lines.last_mut() {
        while let Some(at) = last.rfind(' ').filter(|_| last.len() + 12 > width) {
            last.truncate(at);
            more += 1;
        }
        *last = format!("{last} +{more} more");
    }
    lines
}

/// Joins as many `items` as fit in `width`, at least one, and counts the rest of `all`:
/// `s01 in use, s02 foreign and 3 more`.
pub fn listed(items: &[String], all: usize, width: usize) -> String {
    let naming = |shown: usize| match all - shown {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..shown].join(", ")),
    };
    let fits = |line: &String| line.chars().count() <= width;
    let mut lines = (2..=items.len()).rev().map(naming);
    lines
        .find(fits)
        .unwrap_or_else(|| naming(items.len().min(1)))
}

/// Summarizes the servers outside pools: `spare 5 servers, not usable 3`.
pub fn spares(status: &FleetStatus) -> String {
    let spare = count(status.spare.0, "server");
    match status.unusable.1 {
        0 => format!("spare {spare}"),
        out => format!("spare {spare}, not usable {out}"),
    }
}

/// Truncates `text` to `width` characters, ending with `…`.
pub fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// Shortens a name in the middle, because similar names usually differ at the end.
pub fn short(name: &str, width: usize) -> String {
    let all = name.chars().count();
    if all <= width {
        return name.to_owned();
    }
    let end = width.saturating_sub(1) / 2;
    let begin = name.chars().take(width.saturating_sub(1) - end);
    let end = name.chars().skip(all - end);
    begin.chain(['…']).chain(end).collect()
}

pub fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// Capitalizes the first letter.
pub fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

/// Wraps `text` at spaces into lines of at most `width` characters, splitting longer words.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut line = String::new();
    for word in text.split(' ') {
        let mut word = word;
        let length = |text: &str| text.chars().count();
        if !line.is_empty() && length(&line) + 1 + length(word) > width {
            lines.push(std::mem::take(&mut line));
        }
        while length(word) > width && width > 0 {
            let at = word
                .char_indices()
                .nth(width)
                .map_or(word.len(), |(at, _)| at);
            lines.push(word[..at].to_owned());
            word = &word[at..];
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_partial_totals_are_marked() {
        assert_eq!(cpus(None), "-");
        let total = Total {
            value: 41_000,
            partial: true,
        };
        assert_eq!(cpus(Some(total)), "41?");
    }

    #[test]
    fn small_amounts_have_one_decimal() {
        for (value, text) in [
            (0, "0"),
            (300, "0.3"),
            (9_949, "9.9"),
            (10_600, "11"),
            (96_000, "96"),
        ] {
            assert_eq!(amount(value, 1000), text);
        }
    }

    #[test]
    fn wrapping_breaks_between_words_and_loses_none() {
        assert_eq!(wrap("one two three", 8), ["one two", "three"]);
        assert_eq!(wrap("abcdefgh", 3), ["abc", "def", "gh"]);
        assert_eq!(wrap("", 8), [""]);
    }

    #[test]
    fn fresh_data_shows_no_age() {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(9);
        assert_eq!(staleness(Some(now - SignedDuration::from_secs(3)), now), "");
        assert_eq!(
            staleness(Some(now - SignedDuration::from_secs(47)), now),
            "40s"
        );
        assert_eq!(staleness(None, now), "-");
    }
}
