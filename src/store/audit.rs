//! A bounded audit log of rejected commands and of operator actions that create no run.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Commit, Store, StoreError, record::unique_name};

/// Key prefix of [`AuditEntry`] records.
pub const AUDIT_PREFIX: &str = "audit/";

/// Limits the log to a few hundred kilobytes.
const MAX_ENTRIES: usize = 1000;
const RETENTION: SignedDuration = SignedDuration::from_hours(24 * 90);
/// Texts are truncated because a rejection can list every server in the fleet.
const MAX_TEXT_CHARS: usize = 300;

/// One operator action. Never includes the text typed as confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The operator, such as `ops1@jump1`.
    pub by: String,
    pub at: Timestamp,
    /// The action in the imperative, such as `protect web`.
    pub action: String,
    /// Why the action was rejected, or `None` if it succeeded.
    pub rejection: Option<String>,
}

impl AuditEntry {
    /// Creates an entry, keeping only the first line of `rejection`.
    pub fn new(by: &str, at: Timestamp, action: String, rejection: Option<&str>) -> Self {
        let first_line = |reason: &str| reason.lines().next().unwrap_or_default().to_owned();
        let truncate = |text: String| text.chars().take(MAX_TEXT_CHARS).collect();
        Self {
            by: by.to_owned(),
            at,
            action: truncate(action),
            rejection: rejection.map(first_line).map(truncate),
        }
    }

    /// Commits the entry by itself, for an action that does not change the store.
    pub fn write(&self, store: &dyn Store) -> Result<(), StoreError> {
        let mut commit = Commit::default();
        self.add_to(&mut commit, &unique_name(self.at))?;
        store.commit(&commit)
    }

    /// Adds the entry under a unique `name` to the commit that performs the action.
    pub fn add_to(&self, commit: &mut Commit, name: &str) -> Result<(), StoreError> {
        let text = super::json(self)?;
        commit
            .writes
            .insert(format!("{AUDIT_PREFIX}{name}"), Some(text));
        Ok(())
    }
}

/// Returns the names of entries that exceed the age or count limit.
pub fn expired(entries: &BTreeMap<String, AuditEntry>, now: Timestamp) -> Vec<&str> {
    let mut newest: Vec<(&Timestamp, &str)> = entries
        .iter()
        .map(|(name, entry)| (&entry.at, &**name))
        .collect();
    newest.sort_unstable();
    let ranked = newest.into_iter().rev().enumerate();
    let expired = ranked
        .filter(|(rank, (when, _))| MAX_ENTRIES <= *rank || RETENTION < now.duration_since(**when));
    expired.map(|(_, (_, name))| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expires_entries_by_age_and_count() {
        let now = Timestamp::UNIX_EPOCH + RETENTION * 2;
        let hours = |n: i32| now - SignedDuration::from_hours(1) * n;
        let entry_aged = |n: i32| {
            let entry = AuditEntry::new("ops1", hours(n), "protect web".to_owned(), None);
            (format!("{n}"), entry)
        };
        let few: BTreeMap<String, AuditEntry> = [0, 24 * 90, 24 * 90 + 1].map(entry_aged).into();
        assert_eq!(expired(&few, now), ["2161"]);
        let many: BTreeMap<String, AuditEntry> = (0..1002).map(entry_aged).collect();
        assert_eq!(expired(&many, now), ["1000", "1001"]);
    }
}
