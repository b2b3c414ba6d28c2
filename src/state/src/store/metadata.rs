//! Operator metadata that changes without a run: alert acknowledgements and maintenance windows.

use std::{fmt, str::FromStr};

use jiff::Timestamp;
use pooldeck_model::{
    Note, PoolName, RunId, ServerName,
    error::{Diagnostic, ErrorKind},
    name::is_label,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Key prefix of [`Acknowledged`] records.
pub const ACKNOWLEDGED: &str = "acknowledged/";

pub fn acknowledged_key(alert: &AlertId) -> String {
    format!("{ACKNOWLEDGED}{alert}")
}

/// Key prefix of maintenance windows.
pub const MAINTENANCE: &str = "maintenance/";

pub fn maintenance_key(server: &ServerName) -> String {
    format!("{MAINTENANCE}{server}")
}

/// Key prefix of [`pooldeck_model::Quarantine`] records.
pub const QUARANTINE: &str = "quarantine/";

pub fn quarantine_key(server: &ServerName) -> String {
    format!("{QUARANTINE}{server}")
}

/// A change to operator metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetadataUpdate {
    /// Silence an alert until the given time.
    Acknowledge {
        alert: AlertId,
        /// Current severity. The acknowledgement does not cover a higher one.
        severity: Severity,
        until: Timestamp,
        reason: String,
    },
    Unacknowledge(AlertId),
    EndQuarantine(ServerName),
    /// Start a maintenance window, or change the end of the current one.
    Maintain {
        server: ServerName,
        until: Timestamp,
        reason: String,
    },
    EndMaintenance(ServerName),
}

/// An operator's acknowledgement of an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledged {
    /// Severity when it was acknowledged.
    pub severity: Severity,
    #[serde(flatten)]
    pub note: Note,
}

/// The object that an alert concerns. `Display` gives its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
pub enum AlertTarget {
    #[strum(to_string = "fleet")]
    Fleet,
    #[strum(to_string = "{0}")]
    Pool(PoolName),
    #[strum(to_string = "{0}")]
    Server(ServerName),
    #[strum(to_string = "run {0}")]
    Run(RunId),
}

impl AlertTarget {
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::Fleet => "fleet",
            Self::Pool(_) => "pool",
            Self::Server(_) => "server",
            Self::Run(_) => "run",
        }
    }
}

/// How serious an alert is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Degraded but working.
    Warning,
    /// Not working.
    Critical,
}

impl Severity {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A stable alert identifier of the form `subject/kind`, such as `s17/unreachable`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AlertId(String);

impl AlertId {
    /// The longest ID that is parsed, in bytes.
    const MAX_LEN: usize = 300;

    /// Builds an ID by converting both parts to slugs.
    pub fn new(subject: &str, kind: &str) -> Self {
        Self(format!("{}/{}", slug(subject, "."), slug(kind, "")))
    }

    /// Returns the part before the slash.
    pub fn subject(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    /// Returns the part after the slash.
    pub fn kind(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or_default()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Lowercases `text` and joins its words with `-`. Characters in `extra` count as letters. The
/// result is never empty.
fn slug(text: &str, extra: &str) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || extra.contains(c);
    let words: Vec<String> = text
        .split(|c| !is_word(c))
        .filter(|word| !word.is_empty())
        .map(str::to_ascii_lowercase)
        .collect();
    if words.is_empty() {
        "unnamed".to_owned()
    } else {
        words.join("-")
    }
}

impl FromStr for AlertId {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        if let Some((subject, kind)) = text.split_once('/')
            && text.len() <= Self::MAX_LEN
            && subject.split('.').all(is_label)
            && kind.split('-').all(is_label)
        {
            return Ok(Self(text.to_owned()));
        }

        let message = format!("invalid alert ID `{}`", text.escape_debug());
        Err(Diagnostic::new(ErrorKind::InvalidInput, message)
            .with_hint("`pooldeck alert list` shows IDs, such as `s17/unreachable`"))
    }
}

impl TryFrom<String> for AlertId {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<AlertId> for String {
    fn from(id: AlertId) -> Self {
        id.0
    }
}

impl fmt::Display for AlertId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn alert_ids_are_slugs() {
        for (subject, kind, id) in [
            ("s17", "no ssh", "s17/no-ssh"),
            (
                "s17.room7.example",
                "not Ready",
                "s17.room7.example/not-ready",
            ),
            ("run 12", "s05 waits", "run-12/s05-waits"),
            ("web", "…", "web/unnamed"),
        ] {
            assert_eq!(AlertId::new(subject, kind).as_str(), id);
        }
        for bad in ["", "web", "web/", "/x", "Web/x", "web/x y", "a/b/c"] {
            assert!(bad.parse::<AlertId>().is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn alert_id_round_trips(subject in "[a-z0-9][a-z0-9.-]{0,20}[a-z0-9]", kind in ".{0,40}") {
            prop_assume!(subject.split('.').all(is_label));
            let id = AlertId::new(&subject, &kind);
            prop_assert_eq!(id.as_str().parse(), Ok(id.clone()));
        }
    }
}
