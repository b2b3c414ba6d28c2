//! Formatting of times, amounts and text for display.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
pub use pooldeck_model::text::{
    amount::amount,
    plural::{count, count_formatted},
};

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

/// Formats a time as `12:41` today, and as `12 Dec 12:41` on other days.
pub fn moment(at: Timestamp, now: Timestamp, zone: &TimeZone) -> String {
    let then = zone.to_datetime(at);
    let today = zone.to_datetime(now);
    let form = if then.date() == today.date() {
        "%H:%M"
    } else {
        "%-d %b %H:%M"
    };
    then.strftime(form).to_string()
}

/// Joins as many `items` as fit in `width`, at least one, and counts the rest of `all`:
/// `s01 in use, s02 foreign and 3 more`.
pub fn listed(items: &[String], all: usize, width: usize) -> String {
    let join_first = |shown: usize| match all - shown {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..shown].join(", ")),
    };

    for shown in (2..=items.len()).rev() {
        let line = join_first(shown);
        if line.chars().count() <= width {
            return line;
        }
    }
    join_first(items.len().min(1))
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
    let length = name.chars().count();
    if length <= width {
        return name.to_owned();
    }

    let kept = width.saturating_sub(1);
    let tail_length = kept / 2;
    let head = name.chars().take(kept - tail_length);
    let tail = name.chars().skip(length - tail_length);
    head.chain(['…']).chain(tail).collect()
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
