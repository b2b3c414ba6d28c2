//! Text helpers for the dashboard.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

pub use crate::model::plural::{count, count_formatted};
use crate::status::{FleetStatus, Total};

/// An age below this is not drawn: it would only be a digit that changes.
const FRESH: SignedDuration = SignedDuration::from_secs(20);

/// `<10s`, `40s`, `4m`, `3h`, `12d`. Seconds go by tens, so that a quiet screen stays quiet.
pub fn age(of: SignedDuration) -> String {
    let seconds = of.as_secs().max(0);
    match seconds {
        0..10 => "<10s".to_owned(),
        10..60 => format!("{}s", seconds / 10 * 10),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// The age of knowledge: nothing while it is fresh, `-` when there is none.
pub fn staleness(seen: Option<Timestamp>, now: Timestamp) -> String {
    older(seen, now, FRESH)
}

/// The same of what is looked at so rarely that it is fresh for longer.
pub fn older(seen: Option<Timestamp>, now: Timestamp, fresh: SignedDuration) -> String {
    match seen {
        None => "-".to_owned(),
        Some(at) if now.duration_since(at) < fresh.max(FRESH) => String::new(),
        Some(at) => age(now.duration_since(at)),
    }
}

/// ` 40s ago`, with a blank in front; nothing while it is fresh, for that would be a digit that changes.
pub fn ago(at: Timestamp, now: Timestamp) -> String {
    match staleness(Some(at), now) {
        fresh if fresh.is_empty() => fresh,
        age => format!(" {age} ago"),
    }
}

/// `12s`, `3m12s`, `1h04m`: how long something takes.
pub fn elapsed(of: SignedDuration) -> String {
    let seconds = of.as_secs().max(0);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

/// `12:41:07` of the person's zone.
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

/// An amount of a unit: whole from ten on, with one digit behind the point below.
pub fn amount(value: u64, unit: u64) -> String {
    if value >= unit * 10 || value.is_multiple_of(unit) {
        ((value + unit / 2) / unit).to_string()
    } else {
        let tenths = (value * 10 + unit / 2) / unit;
        format!("{}.{}", tenths / 10, tenths % 10)
    }
}

/// A figure of thousandths of a CPU; `?` behind it when a part is not known.
pub fn cpus(figure: Option<Total>) -> String {
    of_unit(figure, 1000)
}

/// A figure of bytes in GiB.
pub fn gib(figure: Option<Total>) -> String {
    of_unit(figure, 1 << 30)
}

fn of_unit(figure: Option<Total>, unit: u64) -> String {
    figure.map_or_else(
        || "-".to_owned(),
        |figure| {
            let mark = if figure.partial { "?" } else { "" };
            format!("{}{mark}", amount(figure.value, unit))
        },
    )
}

/// Names in at most so many lines of this width; `+5 more` ends the last where they do not all fit.
pub fn names(names: &[&str], width: usize, rows: usize) -> Vec<String> {
    let mut lines = wrap(&names.join(" "), width);
    if names.is_empty() {
        lines.clear();
    }
    if lines.len() <= rows {
        return lines;
    }
    lines.truncate(rows);
    let said = lines
        .iter()
        .map(|line| line.split(' ').count())
        .sum::<usize>();
    let mut more = names.len().saturating_sub(said);
    if let Some(last) = lines.last_mut() {
        while let Some(at) = last.rfind(' ').filter(|_| last.len() + 12 > width) {
            last.truncate(at);
            more += 1;
        }
        *last = format!("{last} +{more} more");
    }
    lines
}

/// `s01 in use, s02 unfit and 3 more`: of `all`, as many of the `said` as there is room for; the first stands always.
pub fn listed(said: &[String], all: usize, width: usize) -> String {
    let naming = |shown: usize| match all - shown {
        0 => said.join(", "),
        more => format!("{} and {more} more", said[..shown].join(", ")),
    };
    let fits = |line: &String| line.chars().count() <= width;
    let mut lines = (2..=said.len()).rev().map(naming);
    lines
        .find(fits)
        .unwrap_or_else(|| naming(said.len().min(1)))
}

/// `spare 5 servers, not usable 3`: the two counts of home, in its words, wherever they are said.
pub fn spares(status: &FleetStatus) -> String {
    let spare = count(status.spare.0, "server");
    match status.unusable.1 {
        0 => format!("spare {spare}"),
        out => format!("spare {spare}, not usable {out}"),
    }
}

/// The first `width` characters, the last of them `…` when something was cut.
pub fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// A name in `width` cells: what is cut is its middle, as names of one kind differ at their end.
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

/// With a capital letter in front.
pub fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

/// Lines of at most `width` characters, broken between words where there is a word to break at.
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
    fn what_is_unknown_is_a_dash_and_what_is_partly_known_is_marked() {
        assert_eq!(cpus(None), "-");
        let figure = Total {
            value: 41_000,
            partial: true,
        };
        assert_eq!(cpus(Some(figure)), "41?");
    }

    #[test]
    fn small_amounts_keep_a_digit_behind_the_point() {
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
    fn fresh_knowledge_has_no_age_on_the_screen() {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(9);
        assert_eq!(staleness(Some(now - SignedDuration::from_secs(3)), now), "");
        assert_eq!(
            staleness(Some(now - SignedDuration::from_secs(47)), now),
            "40s"
        );
        assert_eq!(staleness(None, now), "-");
    }
}
