//! Formats values for tables.

use jiff::{SignedDuration, Timestamp};

use crate::{model::Bytes, status::time_zone};

pub fn age(at: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(at).as_secs().max(0);
    match seconds {
        ..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

pub fn until(at: Timestamp) -> String {
    let here = at.to_zoned(time_zone::local());
    here.strftime("%-d %b %H:%M").to_string()
}

pub fn took(from: Timestamp, to: Timestamp) -> String {
    let span: SignedDuration = to.duration_since(from);
    let seconds = span.as_secs().max(0);
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

pub fn gib(bytes: Bytes) -> String {
    bytes.to_string().replace(" GiB", "")
}

pub fn or_empty<T: ToString>(value: Option<T>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

pub fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}
