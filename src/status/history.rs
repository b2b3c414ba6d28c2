//! Audit history, derived from run journals and from audit entries of commands that started no run.

use jiff::Timestamp;

use super::Health;
use crate::{
    model::RunId,
    run::{Outcome, Run},
    store::{audit::AuditEntry, snapshot::Snapshot},
};

/// Stable identity of a [`HistoryEntry`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryKey {
    /// Store key of an audit entry.
    Audit(String),
    /// A run and the index of the entry within it.
    Run(RunId, usize),
}

impl HistoryKey {
    pub const fn run(&self) -> Option<RunId> {
        match self {
            Self::Run(run, _) => Some(*run),
            Self::Audit(_) => None,
        }
    }
}

/// An operator action or a run outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEntry {
    pub key: HistoryKey,
    pub at: Timestamp,
    /// The operator (`ops1@jump1`) or automatic rule that acted.
    pub by: String,
    /// For example `confirmed: shrink web by 2 servers`.
    pub description: String,
    /// Short plan ID, for entries that belong to a run.
    pub plan: Option<String>,
    /// Set for entries that record an outcome.
    pub health: Option<Health>,
}

/// Returns the whole history, newest first.
pub fn entries(snapshot: &Snapshot) -> Vec<HistoryEntry> {
    let from_runs = snapshot.runs.values().flat_map(run_entries);
    let from_audit = snapshot
        .audit_log
        .iter()
        .map(|(name, it)| audit_entry(name, it));
    let mut history: Vec<HistoryEntry> = from_runs.chain(from_audit).collect();
    history.sort_by(|a, b| (b.at, &b.key).cmp(&(a.at, &a.key)));
    history
}

fn audit_entry(name: &str, audit: &AuditEntry) -> HistoryEntry {
    let (description, health) = match &audit.rejection {
        None => (format!("done: {}", audit.action), Health::Ok),
        Some(reason) => (
            format!("rejected: {} ({reason})", audit.action),
            Health::Maintenance,
        ),
    };
    HistoryEntry {
        key: HistoryKey::Audit(name.to_owned()),
        at: audit.at,
        by: audit.by.to_string(),
        description,
        plan: None,
        health: Some(health),
    }
}

fn run_entries(run: &Run) -> Vec<HistoryEntry> {
    let title = &run.plan().summary.title;
    let plan = run.plan().id.short();
    let entry = |index, at, by: &str, description: String, health| HistoryEntry {
        key: HistoryKey::Run(run.id(), index),
        at,
        by: by.to_owned(),
        description,
        plan: Some(plan.to_string()),
        health,
    };
    let record = &run.record;
    let mut history = vec![entry(
        0,
        record.accepted,
        &record.by.to_string(),
        format!("confirmed: {title}"),
        None,
    )];
    for (n, action) in run.interventions.iter().enumerate() {
        history.push(entry(
            n + 1,
            action.at,
            &action.by,
            format!("{}: {title}", action.description),
            None,
        ));
    }
    if let Some(outcome) = &run.outcome {
        let description = match outcome {
            Outcome::SucceededWithout(servers) => {
                let names: Vec<&str> = servers
                    .iter()
                    .map(crate::model::ServerName::as_str)
                    .collect();
                format!("succeeded without {}: {title}", names.join(" "))
            }
            _ => format!(
                "{}: {title}",
                run.outcome_label().unwrap_or(outcome.label())
            ),
        };
        let health = Some(outcome_health(outcome));
        history.push(entry(
            run.interventions.len() + 1,
            run.last_event_at,
            "captain",
            description,
            health,
        ));
    }
    history
}

pub const fn outcome_health(outcome: &Outcome) -> Health {
    match outcome {
        Outcome::Succeeded => Health::Ok,
        Outcome::RolledBack | Outcome::Cancelled => Health::Maintenance,
        Outcome::SucceededWithout(_) | Outcome::Failed(_) => Health::Degraded,
        Outcome::Stuck(_) => Health::Down,
    }
}
