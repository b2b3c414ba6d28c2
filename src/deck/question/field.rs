
use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use crate::fleet::{
    note::{MAX_REASON_CHARS, is_unprintable},
    until::{self, parse_expiry},
};

/// One line of words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromptField {
    /// What is wanted.
    pub label: &'static str,
    /// Which words it takes.
    pub kind: PromptFieldKind,
    /// What was typed.
    pub text: String,
    /// The focus was here and went on: from then on it says what is wrong.
    pub left: bool,
}

/// Which words a field takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PromptFieldKind {
    /// Anything, but not nothing.
    Words,
    /// A time ahead.
    Until,
    /// Exactly this name, typed by hand.
    Name(String),
}

impl PromptField {
    /// An empty one.
        pub const fn new(label: &'static str, kind: PromptFieldKind) -> Self {
        Self {
            label,
            kind,
            text: String::new(),
            left: false,
        }
    }

    /// Why these words are not what is wanted.
        pub fn trouble(&self, now: Timestamp, zone: &TimeZone) -> Option<String> {
        match &self.kind {
            PromptFieldKind::Words => self.text.trim().is_empty().then(|| "say why".to_owned()),
            PromptFieldKind::Until => parse_expiry(&self.text, now, zone).err().map(|error| {
                let reason = error.to_string();
                reason.lines().next().unwrap_or_default().to_owned()
            }),
            PromptFieldKind::Name(name) => {
                (*name != self.text).then(|| "this is not the name that is wanted".to_owned())
            }
        }
    }

    /// What the field takes, in a few words; of a time that is there, which it is.
        pub fn hint(&self, now: Timestamp, zone: &TimeZone) -> String {
        match &self.kind {
            PromptFieldKind::Words => "a few words for the others".to_owned(),
            PromptFieldKind::Until => match parse_expiry(&self.text, now, zone) {
                Ok(at) => {
                    let ahead = at.duration_since(now) + SignedDuration::from_secs(30);
                    let (days, hours) = (ahead.as_hours() / 24, ahead.as_hours() % 24);
                    let day = zone.to_datetime(at).strftime("%-d %b %H:%M");
                    let minutes = ahead.as_mins() % 60;
                    match days {
                        0 => format!("{day}, in {hours}h{minutes:02}m"),
                        _ => format!("{day}, in {days}d {hours}h"),
                    }
                }
                Err(_) => until::EXPIRY_EXAMPLES.to_owned(),
            },
            PromptFieldKind::Name(name) => format!("type {name}"),
        }
    }

    /// Takes a text in as far as it fits. One line, and nothing that a terminal would obey.
    pub fn push(&mut self, text: &str) {
        let room = MAX_REASON_CHARS.saturating_sub(self.text.chars().count());
        let plain = text.chars().filter(|c| !is_unprintable(*c));
        self.text.extend(plain.take(room));
    }
}
