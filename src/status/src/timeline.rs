//! The timeline: run journals, the audit log and the captain's incidents in one list.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck_model::{
    Diagnostic, PoolName, RunId, ServerName, fleet::note::parse_time,
    pool::automation::parse_duration,
};
use pooldeck_state::{
    run::{Outcome, Run},
    store::{
        audit::AuditEntry,
        incident::{Incident, IncidentKind, NO_CAPTAIN},
        metadata::{AlertId, Severity},
        snapshot::Snapshot,
    },
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{AlertTarget, FleetStatus, Health, format};

/// The most servers with the same incident that are listed separately. A larger group shares one row.
const MAX_UNFOLDED: usize = 5;

/// Maximum time between the starts of the incidents that share a row.
const FOLD_WINDOW: SignedDuration = SignedDuration::from_mins(2);

/// Stable identity of a [`TimelineEntry`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimelineKey {
    /// The name of an incident.
    Incident(String),
    /// The name of an audit entry.
    Audit(String),
    /// A run and the index of the entry within it. Index 0 is its start.
    Run(RunId, usize),
}

/// What a timeline entry records.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema, strum::IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum EntryType {
    /// The start or the result of a run, or an intervention in it.
    Run,
    /// A command that started no run, or that was rejected.
    Command,
    /// An action that the captain chose by itself, such as for auto-heal or autoscale.
    Decision,
    /// A server was unreachable or NotReady, or a pool's API server was unavailable.
    Outage,
    /// A server's boot ID changed.
    Reboot,
    /// An alert that does not report an outage.
    Alert,
}

/// One event, or one outage or alert from its start to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineEntry {
    pub key: TimelineKey,
    pub kind: EntryType,
    pub at: Timestamp,
    /// `None` while an outage or alert is ongoing. Equal to `at` for an event without a duration.
    pub ended_at: Option<Timestamp>,
    /// The operator (`ops1@jump1`) or automatic rule that acted. `None` for an observation.
    pub by: Option<String>,
    /// For example `confirmed: shrink web by 2 servers`, or `s03: SSH unreachable`.
    pub description: String,
    pub pool: Option<PoolName>,
    /// The server concerned. `None` for a run, which can involve many.
    pub server: Option<ServerName>,
    pub run: Option<RunId>,
    /// Short plan ID, for entries of a run.
    pub plan: Option<String>,
    pub alert: Option<AlertId>,
    /// Set for outages and alerts.
    pub severity: Option<Severity>,
    /// How often it occurred between `at` and `ended_at`.
    pub count: u32,
    /// The health shown as the entry's symbol. `None` unless it is a run's result or an incident.
    pub health: Option<Health>,
}

impl TimelineEntry {
    fn event(key: TimelineKey, kind: EntryType, at: Timestamp, description: String) -> Self {
        Self {
            key,
            kind,
            at,
            ended_at: Some(at),
            by: None,
            description,
            pool: None,
            server: None,
            run: None,
            plan: None,
            alert: None,
            severity: None,
            count: 1,
            health: None,
        }
    }

    /// Returns who acted, or the type of an observation.
    pub fn source(&self) -> &str {
        self.by.as_deref().unwrap_or_else(|| self.kind.into())
    }

    /// Returns `ongoing` or a duration such as `3m12s`. Empty for an event without a duration.
    ///
    /// If an outage or alert occurred several times, the duration runs from its first start to its
    /// last end. That includes healthy time, so it is shown as an upper bound: `<12m05s`.
    pub fn lasted(&self) -> String {
        let bound = if self.count > 1 { "<" } else { "" };
        match self.ended_at.map(|end| end.duration_since(self.at)) {
            None => "ongoing".to_owned(),
            Some(span) if span.is_zero() => String::new(),
            Some(span) if span.as_hours() >= 48 => format!("{bound}{}", format::age(span)),
            Some(span) => format!("{bound}{}", format::elapsed(span)),
        }
    }
}

/// Selects timeline entries. A field that is `None` matches all of them.
#[derive(Debug, Clone, Default)]
pub struct TimelineFilter {
    /// Matches entries that had not ended by this time.
    pub since: Option<Timestamp>,
    pub pool: Option<PoolName>,
    /// Also matches the runs that involve the server.
    pub server: Option<ServerName>,
}

impl TimelineFilter {
    /// Parses a duration before `now` (`12h`), the latest occurrence of a time of day in `zone`
    /// (`18:00`), a date and time in `zone` (`2026-11-21 18:00`) or an RFC 3339 time.
    ///
    /// # Errors
    /// If `text` is none of these, or the duration is negative.
    pub fn parse_since(
        text: &str,
        now: Timestamp,
        zone: &TimeZone,
    ) -> Result<Timestamp, Diagnostic> {
        if let Ok(duration) = parse_duration(text)
            && !duration.is_negative()
            && let Ok(since) = now.checked_sub(duration)
        {
            return Ok(since);
        }

        // The next occurrence after this time yesterday is the latest one.
        if let Ok(yesterday) = now.to_zoned(zone.clone()).yesterday()
            && let Some(since) = parse_time(text, yesterday.timestamp(), zone)
        {
            return Ok(since);
        }

        Err(Diagnostic::invalid_input(
            format!("invalid duration or time `{}`", text.escape_debug()),
            "use a duration such as 12h or 7d, or a time such as 18:00, '2026-11-21 18:00' or 2026-11-21T18:00:00Z",
        ))
    }

    /// Returns the matching entries, newest first. The pool and server filters never exclude a
    /// period without a captain, because nothing was monitored then.
    pub fn select<'a>(&self, status: &'a FleetStatus) -> impl Iterator<Item = &'a TimelineEntry> {
        status
            .timeline
            .iter()
            .filter(move |entry| self.matches(status, entry))
    }

    fn matches(&self, status: &FleetStatus, entry: &TimelineEntry) -> bool {
        if let Some(since) = self.since
            && entry.ended_at.is_some_and(|end| end < since)
        {
            return false;
        }
        if entry.alert.as_ref().map(AlertId::kind) == Some(NO_CAPTAIN) {
            return true;
        }
        if self.pool.is_some() && self.pool != entry.pool {
            return false;
        }

        let Some(server) = &self.server else {
            return true;
        };
        match &entry.key {
            TimelineKey::Run(id, _) => status.run(*id).is_some_and(|run| involves(run, server)),
            _ => entry.server.as_ref() == Some(server),
        }
    }
}

/// Returns whether a run has a step on the server, adds it or removes it.
pub(super) fn involves(run: &Run, server: &ServerName) -> bool {
    let plan = run.plan();
    // A pruned run has no steps; only its added and removed servers are known.
    let mut moved = plan.summary.incoming.iter().chain(&plan.summary.outgoing);
    plan.steps.iter().any(|step| step.target == *server)
        || moved.any(|member| member.server == *server)
}

/// Groups entries into rows, so that the failure of a rack does not fill a screen.
///
/// More than five servers of a pool share a row if they had the same outage, reboot or alert within
/// two minutes. `entries` and the rows are newest first, and no row is empty.
pub fn rows<'a>(entries: impl Iterator<Item = &'a TimelineEntry>) -> Vec<Vec<&'a TimelineEntry>> {
    let mut groups: Vec<Vec<&TimelineEntry>> = Vec::new();
    // For each class of incident, the index of the group that can still grow.
    let mut open_groups = BTreeMap::<_, usize>::new();
    for entry in entries {
        let is_server_incident = entry.by.is_none() && entry.server.is_some();
        if is_server_incident {
            let alert = entry.alert.as_ref().map(AlertId::kind);
            let class = (entry.kind, &entry.pool, alert, entry.run);
            if let Some(&index) = open_groups.get(&class)
                && groups[index][0].at.duration_since(entry.at) <= FOLD_WINDOW
            {
                groups[index].push(entry);
                continue;
            }
            open_groups.insert(class, groups.len());
        }
        groups.push(vec![entry]);
    }

    let mut rows = Vec::new();
    for group in groups {
        if group.len() > MAX_UNFOLDED {
            rows.push(group);
        } else {
            rows.extend(group.into_iter().map(|entry| vec![entry]));
        }
    }

    rows.sort_by(|a, b| (b[0].at, &b[0].key).cmp(&(a[0].at, &a[0].key)));
    rows
}

/// Returns one entry that spans a row of [`rows`] and describes its most severe entry.
pub fn summarize(row: &[&TimelineEntry]) -> Option<TimelineEntry> {
    let oldest = *row.last()?;
    let worst = *row.iter().max_by_key(|entry| entry.health)?;
    if row.len() == 1 {
        return Some(worst.clone());
    }

    // The row is ongoing while any of its entries is.
    let ends: Option<Vec<_>> = row.iter().map(|entry| entry.ended_at).collect();
    Some(TimelineEntry {
        key: oldest.key.clone(),
        at: oldest.at,
        ended_at: ends.and_then(|ends| ends.into_iter().max()),
        description: format!("{} servers, such as {}", row.len(), worst.description),
        ..worst.clone()
    })
}

/// Returns the whole timeline, newest first.
pub(super) fn entries(snapshot: &Snapshot) -> Vec<TimelineEntry> {
    let mut timeline: Vec<_> = snapshot.runs.values().flat_map(run_entries).collect();
    for (name, audit) in &snapshot.audit_log {
        timeline.push(audit_entry(name, audit));
    }
    for (name, incident) in &snapshot.incidents {
        timeline.push(incident_entry(name, incident));
    }
    timeline.sort_by(|a, b| (b.at, &b.key).cmp(&(a.at, &a.key)));
    timeline
}

fn incident_entry(name: &str, incident: &Incident) -> TimelineEntry {
    let health = match (&incident.kind, incident.severity) {
        (IncidentKind::Reboot(_), _) => Health::Maintenance,
        (_, Severity::Warning) => Health::Degraded,
        (_, Severity::Critical) => Health::Down,
    };
    let (kind, alert, run) = match (&incident.kind, &incident.target) {
        (IncidentKind::Outage, _) => (EntryType::Outage, None, None),
        (IncidentKind::Reboot(run), _) => (EntryType::Reboot, None, *run),
        (IncidentKind::Alert(id), AlertTarget::Run(run)) => {
            (EntryType::Alert, Some(id), Some(*run))
        }
        (IncidentKind::Alert(id), _) => (EntryType::Alert, Some(id), None),
    };

    let target = &incident.target;
    let message = &incident.message;
    let is_unmonitored = incident.ended_at.is_some() && !incident.cleared;
    let description = if is_unmonitored {
        format!("{target} (monitoring ended): {message}")
    } else if incident.count > 1 {
        format!("{target} ({} times): {message}", incident.count)
    } else {
        format!("{target}: {message}")
    };

    let key = TimelineKey::Incident(name.to_owned());
    TimelineEntry {
        ended_at: incident.ended_at,
        pool: incident.pool.clone(),
        server: incident.server().cloned(),
        run,
        alert: alert.cloned(),
        severity: (kind != EntryType::Reboot).then_some(incident.severity),
        count: incident.count,
        health: Some(health),
        ..TimelineEntry::event(key, kind, incident.started_at, description)
    }
}

fn audit_entry(name: &str, audit: &AuditEntry) -> TimelineEntry {
    let action = &audit.action;
    let (kind, description, health) = match &audit.rejection {
        None if audit.by.is_automatic() => (EntryType::Decision, action.clone(), None),
        None => (
            EntryType::Command,
            format!("done: {action}"),
            Some(Health::Ok),
        ),
        Some(reason) => (
            EntryType::Command,
            format!("rejected: {action} ({reason})"),
            Some(Health::Maintenance),
        ),
    };

    let key = TimelineKey::Audit(name.to_owned());
    TimelineEntry {
        by: Some(audit.by.to_string()),
        pool: audit.pool.clone(),
        server: audit.server.clone(),
        health,
        ..TimelineEntry::event(key, kind, audit.at, description)
    }
}

/// Returns the start of a run, each intervention in it, and its result.
fn run_entries(run: &Run) -> Vec<TimelineEntry> {
    let record = &run.record;
    let title = &run.plan().summary.title;

    let mut entries = Vec::new();
    let mut add = |at, by: String, event: &str, health| {
        let key = TimelineKey::Run(run.id(), entries.len());
        entries.push(TimelineEntry {
            by: Some(by),
            pool: run.plan().request.pool().cloned(),
            run: Some(run.id()),
            plan: Some(run.plan().id.short().to_string()),
            health,
            ..TimelineEntry::event(key, EntryType::Run, at, format!("{event}: {title}"))
        });
    };

    add(record.accepted, record.by.to_string(), "confirmed", None);
    for action in &run.interventions {
        add(action.at, action.by.clone(), &action.description, None);
    }

    if let Some(outcome) = &run.outcome {
        let result = match outcome {
            Outcome::SucceededWithout(servers)
                if !run.added_nothing() && !run.removed_nothing() =>
            {
                let names: Vec<&str> = servers.iter().map(ServerName::as_str).collect();
                format!("succeeded without {}", names.join(" "))
            }
            _ => run.outcome_label().unwrap_or(outcome.label()).to_owned(),
        };
        let health = Some(outcome_health(outcome));
        add(run.last_event_at, "captain".to_owned(), &result, health);
    }

    entries[0].description.extend(load_before_resize(run));
    entries
}

/// Returns ` at 46% CPU and 42% memory` for a run that adds or removes servers, if both are known.
fn load_before_resize(run: &Run) -> Option<String> {
    let summary = &run.plan().summary;
    if summary.incoming.is_empty() && summary.outgoing.is_empty() {
        return None;
    }

    let load = run.record.load?;
    let (cpu, memory) = (load.cpu?.percent(), load.memory?.percent());
    Some(format!(" at {cpu}% CPU and {memory}% memory"))
}

pub const fn outcome_health(outcome: &Outcome) -> Health {
    match outcome {
        Outcome::Succeeded => Health::Ok,
        Outcome::RolledBack | Outcome::Cancelled => Health::Maintenance,
        Outcome::Degraded(_) | Outcome::SucceededWithout(_) | Outcome::Failed(_) => {
            Health::Degraded
        }
        Outcome::Stuck(_) => Health::Down,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_durations_and_local_times() {
        let now = "2026-11-22T08:00:00Z".parse().unwrap();
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let since = |text| {
            Some(
                TimelineFilter::parse_since(text, now, &zone)
                    .ok()?
                    .to_string(),
            )
        };
        for text in ["15h", "18:00", "2026-11-21 18:00", "2026-11-21T17:00:00Z"] {
            assert_eq!(
                since(text).as_deref(),
                Some("2026-11-21T17:00:00Z"),
                "{text}"
            );
        }
        assert_eq!(since("08:30").as_deref(), Some("2026-11-22T07:30:00Z"));
        assert_eq!((since("-1h"), since("25:00")), (None, None));
    }
}
