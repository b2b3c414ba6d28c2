//! Logs what the captain starts, finishes and decides.
//!
//! Most lines are derived from a commit after it has succeeded. Those lines never show an
//! event that the journal lacks, and they use the same words as `run show`. A lasting condition is
//! logged when it changes, so a quiet fleet adds nothing to the log.
//!
//! Spans have the level `ERROR`, so that every filter keeps the context of the lines that it shows.

use std::collections::BTreeSet;

use pooldeck_model::{
    ConnectError, ConnectErrorKind, Diagnostic, ErrorKind, PoolName, RunId, ServerName,
};
use pooldeck_planner::plan::Step;
use pooldeck_state::{
    run::{Event, EventKind, Run},
    store::{
        Commit, Revision,
        audit::{AUDIT_PREFIX, AuditEntry},
        decision::{Decision, DecisionState},
        incident::{INCIDENT_PREFIX, Incident, IncidentKind},
        record::{InventoryRecord, key},
        snapshot::Snapshot,
    },
};
use pooldeck_status::{events, shown_errors::ShownErrors};
use tracing::{Level, Span, debug, error_span, info, warn};

pub fn run_span(run: &Run) -> Span {
    let pool = run.plan().request.pool();
    error_span!("run", id = run.id().0, pool = pool.map(display))
}

pub fn step_span(run: &Run, step: &Step, attempt: u32) -> Span {
    let parent = run_span(run);
    error_span!(parent: &parent, "step", name = %step.action.name(), server = %step.target, attempt)
}

pub fn server_span(name: &ServerName) -> Span {
    error_span!("server", %name)
}

pub fn pool_span(name: &PoolName) -> Span {
    error_span!("pool", %name)
}

/// Logs the runs, events and incidents in `commit`, which `snapshot` already includes.
pub fn committed(snapshot: &Snapshot, commit: &Commit) {
    if !tracing::enabled!(Level::WARN) {
        return;
    }

    for (name, value) in &commit.writes {
        // A deletion only prunes what was logged long ago.
        let Some(value) = value else {
            continue;
        };

        if let Some(run) = run_of_key(snapshot, name) {
            run_write(run, commit, name, value);
        } else if name == key::INVENTORY {
            inventory(&snapshot.inventory);
        } else if name.starts_with(INCIDENT_PREFIX)
            && let Ok(record) = serde_json::from_str(value)
        {
            incident(&record);
        }
    }
}

/// Returns the run whose record or event is stored under `name`.
fn run_of_key<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a Run> {
    let id = name.strip_prefix(key::RUNS)?.split('/').next()?;
    snapshot.runs.get(&RunId(id.parse().ok()?))
}

/// Logs one write of a run's record or of one of its events.
fn run_write(run: &Run, commit: &Commit, name: &str, value: &str) {
    // Retention rewrites a finished run as a summary, which is no new activity.
    let record_key = key::run(run.id());
    if !run.is_open() && commit.writes.contains_key(&record_key) {
        return;
    }

    let _span = run_span(run).entered();
    if name == record_key {
        info!("started by {}: {}", run.record.by, run.plan().summary.title);
    } else if let Ok(event) = serde_json::from_str(value) {
        run_event(run, &event);
    }
}

fn run_event(run: &Run, event: &Event) {
    if let EventKind::Ended { outcome } = &event.kind {
        let result = events::result_lines(run, &mut ShownErrors::default()).join("\n");
        if outcome.is_complete() && outcome.error().is_none() {
            info!("{result}");
        } else {
            warn!("{result}");
        }
        return;
    }

    let Some(text) = events::describe(run, event) else {
        return;
    };
    match &event.kind {
        // A step that waits for a rollout or a drain reports this at every poll.
        EventKind::Retrying { reason, .. } if reason.kind == ErrorKind::InProgress => {
            debug!("{text}");
        }
        EventKind::Retrying { .. }
        | EventKind::Failed { .. }
        | EventKind::UndoFailed { .. }
        | EventKind::Skipped { .. }
        | EventKind::RemovalReverted { .. }
        | EventKind::Waiting { .. }
        | EventKind::AwaitingOperator { .. }
        | EventKind::DrainStopped { .. }
        | EventKind::Blocked { .. }
        | EventKind::Diagnosed { .. } => warn!("{text}"),
        _ => info!("{text}"),
    }
}

fn inventory(record: &InventoryRecord) {
    if let Some(error) = record.errors.first() {
        warn!("the inventory is invalid: {error}");
    } else {
        info!(servers = record.servers.len(), "loaded the inventory");
    }
}

/// Logs the audit entries that were committed after `revision`. They include the commands that clients
/// execute themselves, such as the emergency stop.
pub fn commands_after(snapshot: &Snapshot, revision: Revision) {
    for (key, committed) in snapshot.revisions.range(AUDIT_PREFIX.to_owned()..) {
        let Some(name) = key.strip_prefix(AUDIT_PREFIX) else {
            break;
        };
        if *committed > revision
            && let Some(entry) = snapshot.audit_log.get(name)
        {
            command(entry);
        }
    }
}

/// Logs the runs that an earlier captain has left open.
pub fn inherited_runs(snapshot: &Snapshot) {
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        let _span = run_span(run).entered();
        info!(
            "taking over ({}): {}",
            events::state(run),
            run.plan().summary.title
        );
    }
}

fn command(entry: &AuditEntry) {
    let AuditEntry { by, action, .. } = entry;
    if let Some(reason) = &entry.rejection {
        warn!("{by}: {action}: rejected: {reason}");
    } else {
        info!("{by}: {action}");
    }
}

fn incident(incident: &Incident) {
    let _pool = incident.pool.as_ref().map(|name| pool_span(name).entered());
    let _server = incident.server().map(|name| server_span(name).entered());
    let message = &incident.message;

    if incident.ended_at.is_none() {
        warn!("{message}");
    } else if matches!(incident.kind, IncidentKind::Reboot(_)) || incident.is_monitoring_gap() {
        // These are recorded only once, after they have ended.
        info!("{message}");
    } else if incident.cleared {
        info!("resolved: {message}");
    } else {
        info!("no longer monitored: {message}");
    }
}

/// Logs each decision of automation whose state has changed since the previous scan.
///
/// Reasons are not compared, because they quote figures that change at every scan.
pub fn decisions(previous: &[Decision], current: &[Decision]) {
    for decision in current {
        let verdict = &decision.verdict;
        let before = same_subject(previous, decision);
        let state_before = before.map_or(DecisionState::Idle, |before| before.verdict.state);

        // An action may still be dropped. Once it is submitted, its audit entry is logged.
        if verdict.state == state_before || verdict.state == DecisionState::Acting {
            continue;
        }
        match verdict.due {
            Some(due) => log_decision(
                decision,
                verdict.state,
                &format!("{} at {due:.0}", verdict.reason),
            ),
            None => log_decision(decision, verdict.state, &verdict.reason),
        }
    }

    // A server that has recovered has no decision, so retract what was announced for it.
    for before in previous {
        if before.verdict.due.is_some() && same_subject(current, before).is_none() {
            let text = format!("no longer applies: {}", before.verdict.reason);
            log_decision(before, DecisionState::Idle, &text);
        }
    }
}

/// Returns the decision of the same automation about the same pool and server.
fn same_subject<'a>(decisions: &'a [Decision], decision: &Decision) -> Option<&'a Decision> {
    decisions.iter().find(|other| {
        other.automation == decision.automation
            && other.pool == decision.pool
            && other.server == decision.server
    })
}

fn log_decision(decision: &Decision, state: DecisionState, text: &str) {
    let _pool = pool_span(&decision.pool).entered();
    let _server = decision
        .server
        .as_ref()
        .map(|name| server_span(name).entered());
    info!(?state, "{}: {text}", decision.automation);
}

/// Logs that SSH to a server has started to fail, fails in another way, or works again.
pub fn connection(
    server: &ServerName,
    previous: Option<ConnectErrorKind>,
    current: Option<&ConnectError>,
) {
    if previous == current.map(|error| error.kind) {
        return;
    }

    let _span = server_span(server).entered();
    if let Some(error) = current {
        warn!("{}", error.diagnostic.summary());
    } else {
        info!("SSH works again");
    }
}

/// The pools in which a job that is retried every few seconds last failed.
#[derive(Default)]
pub struct FailingPools(BTreeSet<PoolName>);

impl FailingPools {
    /// Records the result of an attempt to do `action`, and logs the first of consecutive failures.
    pub fn record(&mut self, pool: &PoolName, action: &str, error: Option<&Diagnostic>) {
        let Some(error) = error else {
            self.0.remove(pool);
            return;
        };

        if self.0.insert(pool.clone()) {
            let _span = pool_span(pool).entered();
            warn!("failed to {action}; retrying: {}", error.summary());
        }
    }
}
