//! Formats run events and run results as text.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, ServerName, shell};
use pooldeck_planner::{plan::StepId, steps::NodeEffect};
use pooldeck_state::run::{
    Event, EventKind, RollbackCause, Run, RunActivity, StepProgress, StepState,
};

use crate::{drill, format::elapsed, shown_errors::ShownErrors, time_zone};

/// Formats an event as `12:40:11  s08  drain: started`. Returns `None` if it is not shown.
pub fn line(run: &Run, event: &Event) -> Option<String> {
    Some(format!("{}  {}", clock(event.at), describe(run, event)?))
}

/// Formats an event like [`line()`], but without the time.
pub fn describe(run: &Run, event: &Event) -> Option<String> {
    let step_line = |id: &StepId, text: &str| match run.plan().step(*id) {
        Some(step) => format!("{}  {}: {text}", step.target, step.action.name()),
        None => format!("step {}: {text}", id.0),
    };

    let text = match &event.kind {
        // The preceding `Retrying` event says why there is another attempt.
        EventKind::Started { attempt, .. } if *attempt > 1 => return None,
        EventKind::Started { step, .. } => step_line(step, "started"),
        EventKind::Verified { step } => match run.progress_of(*step).and_then(step_duration) {
            Some(duration) => step_line(step, &format!("done in {duration}")),
            None => step_line(step, "done"),
        },
        EventKind::Retrying { step, reason, .. } if reason.kind == ErrorKind::InProgress => {
            step_line(step, &format!("in progress: {}", reason.message))
        }
        EventKind::Retrying { step, reason, .. } => {
            step_line(step, &format!("retrying: {}", reason.summary()))
        }
        EventKind::Failed { step, reason } => {
            let hint = run.plan().step(*step)?.action.spec().hint;
            let reason = reason
                .clone()
                .with_hint(reason.hint.as_deref().unwrap_or(hint));
            step_line(step, &format!("failed: {reason}"))
        }
        EventKind::Skipped { server, reason } => format!("{server}  skipped: {}", reason.summary()),
        EventKind::RemovalReverted { server, reason } => {
            format!("{server}  removal reverted: {}", reason.summary())
        }
        EventKind::UndoStarted { step, .. } => step_line(step, "rolling back"),
        EventKind::Undone { step } => step_line(step, "rolled back"),
        EventKind::UndoFailed { step, reason } => {
            step_line(step, &format!("rollback failed: {reason}"))
        }
        EventKind::Paused { by, reason } => format!("paused by {by}: {reason}"),
        EventKind::PauseRequested { by } => {
            format!("{by} requested a pause after the current servers")
        }
        EventKind::Yielded { to } => format!("paused until run {to} has ended"),
        EventKind::Superseded { by } => format!("superseded by run {by}"),
        EventKind::MembersChanged { left, joined } => {
            let changes = left
                .iter()
                .map(|name| format!("{name} left"))
                .chain(joined.keys().map(|name| format!("{name} joined")));
            format!(
                "the pool has changed: {}",
                pooldeck_planner::plan::format::list(changes, 8)
            )
        }
        EventKind::Resumed { by } => format!("resumed by {by}"),
        EventKind::RollingBack { by, cause } => match cause {
            RollbackCause::Cancel => format!("cancelled by {by}"),
            RollbackCause::Rollback => format!("rollback requested by {by}"),
            RollbackCause::Failure => "rolling back after a failure".to_owned(),
        },
        EventKind::Waiting { server, reason } => format!("{server}  waiting: {reason}"),
        EventKind::AwaitingOperator { server, reason } => {
            format!("{server}  needs operator action: {reason}")
        }
        EventKind::DrainStopped { server, reason } => format!("{server}  drain stopped: {reason}"),
        EventKind::WaitEnded { server } => format!("{server}  continuing"),
        EventKind::Blocked { step, pods } => {
            // An attempt that started before a pod was forced still reports that pod.
            let server = &run.plan().step(*step)?.target;
            let pod = pods.iter().find(|pod| {
                let was_forced = run
                    .answers
                    .iter()
                    .any(|decision| decision.at <= event.at && decision.overrides(server, pod));
                !was_forced
            })?;
            step_line(step, &format!("blocked by {pod}"))
        }
        EventKind::Answered { server, by, reply } => {
            format!("{server}  resolved by {by}: {}", reply.describe())
        }
        EventKind::Diagnosed { server, cause } => format!("{server}  {cause}"),
        EventKind::WorkloadRecovered { workload } => format!("{workload} has recovered"),
        // Shown by `result_lines`.
        EventKind::Continued { .. }
        | EventKind::Proposed { .. }
        | EventKind::Reported(_)
        | EventKind::Ended { .. }
        | EventKind::PodsSettled { .. } => {
            return None;
        }
    };
    Some(text)
}

/// Reduces a journal to phase changes, problems and operator actions.
pub struct BriefLog {
    show_phases: bool,
    /// The last status printed for each server.
    statuses: BTreeMap<ServerName, String>,
    /// The last reason printed for retrying each step.
    retries: BTreeMap<StepId, String>,
    /// The failures that the log has quoted.
    pub errors: ShownErrors,
}

impl BriefLog {
    pub fn new(show_phases: bool) -> Self {
        Self {
            show_phases,
            statuses: BTreeMap::new(),
            retries: BTreeMap::new(),
            errors: ShownErrors::default(),
        }
    }

    /// Formats the next event like [`line()`], but refers to an error that was quoted before.
    pub fn verbose_line(&mut self, run: &Run, event: &Event) -> Option<String> {
        let text = match &event.kind {
            EventKind::Failed { .. } | EventKind::UndoFailed { .. } | EventKind::Paused { .. } => {
                return self.line(run, event);
            }
            EventKind::Skipped { server, reason } => {
                format!("{server}  skipped: {}", self.errors.describe(reason))
            }
            EventKind::RemovalReverted { server, reason } => {
                format!(
                    "{server}  removal reverted: {}",
                    self.errors.describe(reason)
                )
            }
            _ => return line(run, event),
        };
        Some(format!("{}  {text}", clock(event.at)))
    }

    /// Formats the next event, or returns `None` if it adds nothing.
    pub fn line(&mut self, run: &Run, event: &Event) -> Option<String> {
        let (server, status) = match &event.kind {
            EventKind::Started { step, .. } => {
                let step = run.plan().step(*step)?;
                (
                    &step.target,
                    format!("{}: started", step.action.phase().label()),
                )
            }
            EventKind::Verified { step } => {
                let server = &run.plan().step(*step)?.target;
                let (last, _) = run.steps_on(server).last()?;
                if last.id != *step {
                    return None;
                }
                (server, "done".to_owned())
            }
            EventKind::UndoStarted { step, .. } => {
                // A server that stays in the run is undone only for a stopped drain.
                let server = &run.plan().step(*step)?.target;
                let status = if run.is_advancing(server) {
                    "uncordoning"
                } else {
                    "rolling back"
                };
                (server, status.to_owned())
            }
            // The result of the run gives the reasons.
            EventKind::Skipped { server, .. } => (server, "skipped".to_owned()),
            EventKind::RemovalReverted { server, .. } => (server, "stays in its pool".to_owned()),
            EventKind::Retrying { step, reason, .. } => {
                let previous = self.retries.insert(*step, reason.message.clone());
                if previous.as_ref() == Some(&reason.message) {
                    return None;
                }

                // Progress messages are shown only for a step that reports an unmet condition.
                let holds = run.plan().step(*step)?.effect() == NodeEffect::Holds;
                if reason.kind == ErrorKind::InProgress && !holds {
                    return None;
                }
                return line(run, event);
            }
            EventKind::Failed { reason, .. } | EventKind::UndoFailed { reason, .. } => {
                self.errors.record(reason);
                return line(run, event);
            }
            EventKind::Paused { by, reason } => {
                let reason = self.errors.shorten(reason);
                return Some(format!("{}  paused by {by}: {reason}", clock(event.at)));
            }
            EventKind::Undone { .. } | EventKind::Blocked { .. } => return None,
            _ => return line(run, event),
        };

        let previous = self.statuses.insert(server.clone(), status.clone());
        if !self.show_phases || previous.as_ref() == Some(&status) {
            return None;
        }
        Some(format!("{}  {server}  {status}", clock(event.at)))
    }
}

/// Formats the local time of day.
pub fn clock(at: Timestamp) -> String {
    at.to_zoned(time_zone::local())
        .strftime("%H:%M:%S")
        .to_string()
}

/// Formats how long a step took, if it has ended.
pub fn step_duration(progress: &StepProgress) -> Option<String> {
    Some(elapsed(
        progress.ended_at?.duration_since(progress.started_at?),
    ))
}

/// Returns the error of a step that has failed or is being retried.
pub fn step_error(state: &StepState) -> Option<&Diagnostic> {
    match state {
        StepState::Retrying { reason, .. }
        | StepState::UndoRetrying { reason, .. }
        | StepState::Failed { reason }
        | StepState::UndoFailed { reason } => {
            (reason.kind != ErrorKind::InProgress).then_some(reason)
        }
        _ => None,
    }
}

/// Describes the outcome of a run, including skipped and reverted servers.
///
/// Errors that are already `shown` are not quoted again.
pub fn result_lines(run: &Run, shown: &mut ShownErrors) -> Vec<String> {
    let mut heading = format!(
        "run {}: {}: {}",
        run.id(),
        run.plan().summary.title,
        state(run)
    );
    if run.outcome.is_some() {
        let duration = elapsed(run.last_event_at.duration_since(run.record.accepted));
        heading = format!("{heading} after {duration}");
    }

    let mut lines = vec![heading];
    if let Some(report) = drill::report(run) {
        for (label, value) in drill::fields(&report) {
            lines.push(format!("  {label:14}{value}"));
        }
    }
    for (server, cause) in run.unresolved_causes() {
        lines.push(format!("cause: on {server}, {cause}"));
    }
    lines.extend(run.warnings().map(|warning| format!("warning: {warning}")));

    let Some(outcome) = &run.outcome else {
        return lines;
    };
    if let Some(error) = outcome.error() {
        lines.push(format!("error: {}", shown.describe(error)));
    }
    if !outcome.is_complete() {
        let workloads = run.reported_workloads().into_iter();
        lines.extend(workloads.map(|workload| format!("warning: {workload}")));
    }
    for (server, reason) in &run.skipped {
        lines.push(format!("{server} was skipped: {}", shown.describe(reason)));
    }
    for (server, reason) in &run.reverted {
        lines.push(format!(
            "{server} stays in its pool: {}",
            shown.describe(reason)
        ));
    }

    let has_unconfirmed_risk = run
        .workload_results()
        .any(|(predicted, actual)| predicted.reason.is_some() && actual.is_none());
    if has_unconfirmed_risk {
        lines.push(format!(
            "hint: once pods have settled, {} compares them with the preview",
            shell!("pooldeck run show {}", run.id())
        ));
    }
    lines.extend(run.follow_up().map(|hint| format!("hint: {hint}")));
    lines.extend(run.proposed.as_ref().map(ToString::to_string));
    lines
}

/// Returns how to report a run that has failed.
pub fn support_hint(run: &Run) -> Option<&'static str> {
    run.has_failed()
        .then_some("for a bug report, collect the logs with `pooldeck support-bundle`")
}

/// Describes the blocked drains of a run and how to resolve them.
pub fn blocked_drain_lines(run: &Run) -> Vec<String> {
    let mut lines = Vec::new();
    for drain in run.blocked_drains() {
        lines.push(format!("{} since {}", drain.describe(), clock(drain.since)));
        for pod in drain.pods {
            lines.push(format!("  {} ({}): {}", pod.pod, pod.owner, pod.cause));
        }
        if let Some(until) = drain.until {
            lines.push(format!(
                "  if unresolved at {}: {}",
                clock(until),
                drain.timeout_effect()
            ));
        }
        lines.push(format!("hint: {}", run.answer_hint(&drain)));
    }
    lines
}

/// Every result of [`state`].
pub const STATES: [&str; 16] = [
    "running",
    "blocked",
    "paused",
    "waiting",
    "rolling back",
    "finishing",
    "succeeded",
    "partially succeeded",
    "waiting for a CNI",
    "degraded",
    "failed",
    "reverted",
    "rolled back",
    "cancelled",
    "cancelled too late",
    "stuck",
];

/// Returns the outcome of a run or, while it is open, its activity.
pub fn state(run: &Run) -> &'static str {
    run.outcome_label().unwrap_or_else(|| match run.activity() {
        RunActivity::DrainBlocked(_) => "blocked",
        RunActivity::Paused(_) => "paused",
        RunActivity::Waiting(_) => "waiting",
        RunActivity::RollingBack => "rolling back",
        RunActivity::Finishing => "finishing",
        RunActivity::Running => "running",
    })
}
