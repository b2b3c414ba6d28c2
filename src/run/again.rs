
use jiff::{SignedDuration, Timestamp};

use super::{StepProgress, Run, StepState};
use crate::{
    fleet::{Epoch, ServerName},
    plan::{Action, Step, StepId},
};

impl StepProgress {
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
        if let StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } = &mut self.state {
            *after = at.max(*after);
        }
    }

    pub(super) fn extend_deadline(&mut self, time: SignedDuration) {
        if matches!(self.state, StepState::Undoing | StepState::UndoRetrying { .. }) {
            let later = |started_at: Timestamp| started_at.checked_add(time).unwrap_or(started_at);
            self.undo_started_at = self.undo_started_at.map(later);
        } else {
            self.grace = self.grace.saturating_add(time);
        }
    }
}

impl Run {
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
        pub fn progress_at_start(&self, step: StepId, epoch: Epoch, at: Timestamp) -> Option<StepProgress> {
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
    pub(super) fn repeat_drain(&mut self, server: &ServerName, at: Timestamp) {
        let stopped = |(step, progress): (&Step, &StepProgress)| {
            step.target == *server
                && step.action == Action::StopKubelet
                && progress.state != StepState::Pending
        };
        if self.progress().any(stopped) {
            return;
        }
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            let repeats = matches!(step.action, Action::Cordon | Action::Drain);
            if step.target == *server && repeats && progress.state == StepState::Verified {
                let reason = "a person was waited for".to_owned();
                progress.state = StepState::Retrying { reason, after: at };
                progress.grace = at.duration_since(progress.started_at.unwrap_or(at));
                progress.ended_at = None;
                // This run owns the new cordon, even if it did not own the first.
                progress.changes |= step.action == Action::Cordon;
            }
        }
    }
}
