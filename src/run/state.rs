//! Applies events to a run, rejects invalid transitions and tracks step deadlines.
//!
//! Time spent paused, unreachable or without a captain never counts toward a deadline.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::{
    Event, EventKind, Intervention, RollbackCause, Run, RunRecord, StepProgress, StepState,
    step_failure,
};
use crate::{
    model::{Diagnostic, Epoch, ErrorKind, ServerName},
    plan::{StepId, Undo},
    steps::NodeEffect,
};

/// An event that is invalid in the run's state. The store is corrupt or had two writers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("run {run}: invalid journal event {number}: {reason}")]
pub struct IllegalEvent {
    pub run: u64,
    /// Sequence number of the event, from 0.
    pub number: usize,
    pub reason: String,
}

impl Run {
    /// Creates a run with no events.
    pub fn new(record: RunRecord) -> Self {
        let pending = StepProgress {
            state: StepState::Pending,
            attempt: 0,
            changes: false,
            executor: None,
            started_at: None,
            undo_started_at: None,
            ended_at: None,
            grace: SignedDuration::ZERO,
            attempt_times: Vec::new(),
        };
        Self {
            steps: vec![pending; record.plan.steps.len()],
            skipped: BTreeMap::new(),
            reverted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            awaiting_operator: BTreeSet::new(),
            blocked: BTreeMap::new(),
            answers: Vec::new(),
            proposed: None,
            paused: None,
            paused_at: None,
            rollback: None,
            failure: None,
            interventions: Vec::new(),
            outcome: None,
            events: 0,
            last_event_at: record.accepted,
            epoch: Epoch::default(),
            record,
        }
    }

    /// Rebuilds a run from its journal, failing at the first invalid event.
    pub fn replay(
        record: RunRecord,
        events: impl IntoIterator<Item = Event>,
    ) -> Result<Self, IllegalEvent> {
        let mut run = Self::new(record);
        for event in events {
            run.apply(&event)?;
        }
        Ok(run)
    }

    /// Applies one event. On error the run is unchanged.
    pub fn apply(&mut self, event: &Event) -> Result<(), IllegalEvent> {
        if let Some(outcome) = &self.outcome {
            return Err(self.illegal(format!("the run has ended: {}", outcome.label())));
        }
        match &event.kind {
            EventKind::Started {
                step,
                attempt,
                changes,
                executor,
            } => {
                let progress = self.transition(*step, "started", |state| {
                    matches!(state, StepState::Pending | StepState::Retrying { .. })
                })?;
                // A retry may find the work of an earlier attempt, which must still be undone.
                if progress.attempt == 0 {
                    progress.changes = *changes;
                }
                progress.credit_queue_time(event.at);
                progress.started_at.get_or_insert(event.at);
                progress.attempt = *attempt;
                progress.attempt_times.push(event.at);
                progress.executor.clone_from(executor);
                progress.state = StepState::Running;
            }
            EventKind::Verified { step } => {
                let progress =
                    self.transition(*step, "verified", |state| *state == StepState::Running)?;
                progress.state = StepState::Verified;
                progress.ended_at = Some(event.at);
            }
            EventKind::Retrying {
                step,
                reason,
                after,
                unreachable_for,
            } => {
                let progress = self.transition(*step, "retried", |state| {
                    // A pending step is retried when its initial check is inconclusive.
                    matches!(
                        state,
                        StepState::Pending
                            | StepState::Retrying { .. }
                            | StepState::Running
                            | StepState::Undoing
                    )
                })?;
                let (reason, after) = (reason.clone(), *after);
                progress.started_at.get_or_insert(event.at);
                progress.extend_deadline(*unreachable_for);
                progress.state = if progress.state == StepState::Undoing {
                    StepState::UndoRetrying { reason, after }
                } else {
                    StepState::Retrying { reason, after }
                };
            }
            EventKind::Failed { step, reason } => {
                let progress = self.transition(*step, "failed", |state| {
                    matches!(
                        state,
                        StepState::Running | StepState::Retrying { .. } | StepState::Pending
                    )
                })?;
                progress.state = StepState::Failed {
                    reason: reason.clone(),
                };
                progress.ended_at = Some(event.at);
                self.record_failure(*step, reason);
            }
            EventKind::UndoStarted {
                step,
                attempt,
                executor,
            } => {
                let progress = self.transition(*step, "undone", |state| {
                    // A pending step can be undone too: an earlier step may have created what its
                    // undo removes.
                    !matches!(
                        state,
                        StepState::Running
                            | StepState::Undoing
                            | StepState::Undone
                            | StepState::UndoFailed { .. }
                    )
                })?;
                progress.credit_queue_time(event.at);
                progress.undo_started_at.get_or_insert(event.at);
                progress.attempt = *attempt;
                progress.executor.clone_from(executor);
                progress.state = StepState::Undoing;
            }
            EventKind::Undone { step } => {
                let progress =
                    self.transition(*step, "undone", |state| *state == StepState::Undoing)?;
                progress.state = StepState::Undone;
                progress.ended_at = Some(event.at);
            }
            EventKind::UndoFailed { step, reason } => {
                let progress = self.transition(*step, "marked as undo-failed", |state| {
                    *state == StepState::Undoing
                })?;
                progress.state = StepState::UndoFailed {
                    reason: reason.clone(),
                };
                progress.ended_at = Some(event.at);
            }
            other => self.apply_run_event(other, event.at),
        }
        if self.epoch < event.epoch {
            // Time without a captain does not count toward any deadline.
            self.restart_timeouts(None, event.at);
            self.epoch = event.epoch;
        }
        self.events += 1;
        self.last_event_at = event.at;
        Ok(())
    }

    fn record_failure(&mut self, step: StepId, reason: &Diagnostic) {
        if let (Some(step), None) = (self.record.plan.step(step), &self.failure) {
            self.failure = Some(step_failure(step, reason));
        }
    }

    fn retry_paused_failures(&mut self, at: Timestamp) {
        let failures: Vec<_> = self
            .paused_failures()
            .map(|(step, reason)| (step.id, reason.clone()))
            .collect();
        for (step, reason) in failures {
            self.steps[step.0 as usize].reopen(reason, at);
            self.failure = None;
        }
    }

    /// Applies an event that is valid in any state.
    fn apply_run_event(&mut self, kind: &EventKind, at: Timestamp) {
        self.interventions
            .extend(Intervention::from_event(kind, at));
        match kind {
            EventKind::Skipped { server, reason } => {
                self.skipped.insert(server.clone(), reason.clone());
                self.end_wait(server);
            }
            EventKind::RemovalReverted { server, reason } => {
                self.reverted.insert(server.clone(), reason.clone());
                self.end_wait(server);
            }
            EventKind::Paused { by, reason } => {
                self.paused = Some((by.clone(), reason.clone()));
                self.paused_at = Some(at);
            }
            EventKind::Resumed { .. } => {
                self.paused = None;
                self.retry_paused_failures(at);
                self.restart_timeouts(None, at);
            }
            EventKind::RollingBack { by, cause } => {
                self.rollback = Some((*cause, by.clone()));
                // An automatic rollback must not override an operator's pause.
                if *cause != RollbackCause::Failure {
                    self.paused = None;
                }
            }
            EventKind::Waiting { server, reason } => {
                self.waiting.insert(server.clone(), reason.clone());
            }
            EventKind::AwaitingOperator { server, reason } => {
                self.waiting.insert(server.clone(), reason.clone());
                self.awaiting_operator.insert(server.clone());
            }
            EventKind::WaitEnded { server } => {
                let was_waiting = self.waiting.contains_key(server);
                let awaited_operator = self.end_wait(server);
                if was_waiting {
                    self.restart_timeouts(Some(server), at);
                }
                if awaited_operator {
                    self.repeat_drain(server, at);
                }
            }
            EventKind::Proposed { text } => self.proposed = Some(text.clone()),
            EventKind::Ended { outcome } => self.outcome = Some(outcome.clone()),
            other => self.apply_drain_event(other, at),
        }
    }

    fn transition(
        &mut self,
        step: StepId,
        transition_name: &str,
        legal: impl Fn(&StepState) -> bool,
    ) -> Result<&mut StepProgress, IllegalEvent> {
        let (run, number) = (self.record.id.0, self.events);
        let illegal = |reason: String| IllegalEvent {
            run,
            number,
            reason,
        };
        let Some(progress) = self.steps.get_mut(step.0 as usize) else {
            return Err(illegal(format!("there is no step {}", step.0)));
        };
        if legal(&progress.state) {
            Ok(progress)
        } else {
            Err(illegal(format!(
                "step {} cannot be {transition_name} from {:?}",
                step.0, progress.state
            )))
        }
    }

    fn illegal(&self, reason: String) -> IllegalEvent {
        IllegalEvent {
            run: self.record.id.0,
            number: self.events,
            reason,
        }
    }

    /// Clears a server's wait. Returns whether it was awaiting an operator.
    pub(super) fn end_wait(&mut self, server: &ServerName) -> bool {
        self.waiting.remove(server);
        self.awaiting_operator.remove(server)
    }

    /// Restarts the timeouts of active steps on one server, or on all.
    pub(super) fn restart_timeouts(&mut self, server: Option<&ServerName>, at: Timestamp) {
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            let involves = |server: &ServerName| {
                step.target == *server || progress.executor.as_ref() == Some(server)
            };
            if server.is_none_or(involves) {
                progress.restart_timeout(at);
            }
        }
    }

    /// Predicts a step's progress if a captain of `epoch` starts its next attempt at `at`.
    ///
    /// The remaining timeout is needed before the `Started` event is stored.
    pub fn progress_at_start(
        &self,
        step: StepId,
        epoch: Epoch,
        at: Timestamp,
    ) -> Option<StepProgress> {
        let mut progress = self.progress_of(step)?.clone();
        progress.credit_queue_time(at);
        if self.epoch < epoch {
            progress.restart_timeout(at);
        }
        Some(progress)
    }

    /// Returns how long a due retry has waited at `at`. Zero in a new epoch, which restarts the
    /// timeout anyway.
    pub fn queue_time(&self, step: StepId, epoch: Epoch, at: Timestamp) -> SignedDuration {
        let progress = self.progress_of(step).filter(|_| self.epoch == epoch);
        progress.map_or(SignedDuration::ZERO, |progress| progress.queue_time(at))
    }

    /// Repeats cordon and drain, since the node may have been uncordoned while the run waited.
    fn repeat_drain(&mut self, server: &ServerName, at: Timestamp) {
        let leaving = self.is_leaving(server);
        let too_late = self.steps_on(server).any(|(step, progress)| {
            let removes = leaving && step.action.undo() == Undo::Irreversible && !step.evicts();
            progress.state != StepState::Pending
                && (removes || step.effect() == NodeEffect::Uncordons)
        });
        if too_late {
            return;
        }
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            let cordons = step.effect() == NodeEffect::Cordons;
            if step.target == *server
                && (cordons || step.evicts())
                && progress.state == StepState::Verified
            {
                let message = "repeated after waiting for the operator";
                progress.reopen(Diagnostic::new(ErrorKind::FailedPrecondition, message), at);
                // This run owns the new cordon, even if it did not own the first.
                progress.changes |= cordons;
            }
        }
    }
}

impl StepProgress {
    /// Returns whether an apply or undo attempt is running.
    pub const fn is_active(&self) -> bool {
        matches!(self.state, StepState::Running | StepState::Undoing)
    }

    /// Schedules a finished step again, with a fresh timeout.
    fn reopen(&mut self, reason: Diagnostic, at: Timestamp) {
        self.state = StepState::Retrying { reason, after: at };
        self.ended_at = None;
        self.restart_timeout(at);
    }

    /// Extends the deadline by the time a due retry waited to be scheduled.
    pub(super) fn credit_queue_time(&mut self, at: Timestamp) {
        self.extend_deadline(self.queue_time(at));
    }

    fn queue_time(&self, at: Timestamp) -> SignedDuration {
        match self.state {
            StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } => {
                at.duration_since(after).max(SignedDuration::ZERO)
            }
            _ => SignedDuration::ZERO,
        }
    }

    fn restart_timeout(&mut self, at: Timestamp) {
        match &mut self.state {
            StepState::Running | StepState::Retrying { .. } => {
                let started_at = self.started_at.unwrap_or(at);
                self.grace = at.duration_since(started_at);
            }
            StepState::Undoing | StepState::UndoRetrying { .. } => self.undo_started_at = Some(at),
            _ => (),
        }
        // The time before `at` is already credited and must not count again as queue time.
        if let StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } =
            &mut self.state
        {
            *after = at.max(*after);
        }
    }

    pub(super) fn extend_deadline(&mut self, time: SignedDuration) {
        if matches!(
            self.state,
            StepState::Undoing | StepState::UndoRetrying { .. }
        ) {
            let later = |started_at: Timestamp| started_at.checked_add(time).unwrap_or(started_at);
            self.undo_started_at = self.undo_started_at.map(later);
        } else {
            self.grace = self.grace.saturating_add(time);
        }
    }
}
