//! The output of `pooldeck timeline`.

use jiff::Timestamp;
use pooldeck_state::store::metadata::Severity;
use pooldeck_status::timeline::{EntryType, TimelineEntry};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `timeline`.
#[derive(Serialize, JsonSchema)]
pub struct TimelineJson {
    /// Newest first. Each server has its own entries.
    timeline: Vec<TimelineEntryJson>,
}

impl TimelineJson {
    pub fn new<'a>(entries: impl Iterator<Item = &'a TimelineEntry>) -> Self {
        Self {
            timeline: entries.map(Into::into).collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct TimelineEntryJson {
    r#type: EntryType,
    /// When the event happened, or the outage or alert began.
    at: Timestamp,
    /// `null` while an outage or alert is ongoing. Equal to `at` for an event without a duration.
    ended_at: Option<Timestamp>,
    /// Who acted. `null` for outages, reboots and alerts.
    by: Option<String>,
    /// For a server, the pool that it was in at the time.
    pool: Option<String>,
    server: Option<String>,
    /// For a reboot, the run that caused it.
    run: Option<u64>,
    plan: Option<String>,
    /// The alert's ID, as in `alert list`.
    alert: Option<String>,
    /// The highest severity that an outage or alert reached.
    severity: Option<Severity>,
    /// How often it occurred. Recurrences within 10 minutes share an entry.
    count: u32,
    description: String,
}

impl From<&TimelineEntry> for TimelineEntryJson {
    fn from(entry: &TimelineEntry) -> Self {
        Self {
            r#type: entry.kind,
            at: entry.at,
            ended_at: entry.ended_at,
            by: entry.by.clone(),
            pool: entry.pool.as_ref().map(ToString::to_string),
            server: entry.server.as_ref().map(ToString::to_string),
            run: entry.run.map(|id| id.0),
            plan: entry.plan.clone(),
            alert: entry.alert.as_ref().map(ToString::to_string),
            severity: entry.severity,
            count: entry.count,
            description: entry.description.clone(),
        }
    }
}
