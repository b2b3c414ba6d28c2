//! The state machine of a run: a plan plus the events recorded while executing it.
//!
//! This module performs no I/O. It decides which steps are ready, and the captain executes them.

pub mod drain;
pub mod estimate;
pub mod event;
mod gate;
pub mod manual;
pub mod operator;
mod pause;
mod policy;
mod result;
mod schedule;
mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
pub use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod};
use pooldeck_model::{
    Automation, Diagnostic, Epoch, ErrorKind, FleetId, RunId, ScriptVerb, ServerName,
};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        RunsOn, Step, StepId, Undo,
        pods::{ActualPods, WorkloadImpact},
        script::RunEnv,
    },
    steps::NodeEffect,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    drain::{BlockedDrain, DrainReport},
    estimate::{Estimate, MAX_KUBECTL_STEPS, StepTimings},
    event::{Event, EventKind, Outcome, RollbackCause},
    gate::HeldStep,
    operator::{AnswerRequest, RecordedAnswer, Reply, ResumePreview},
    policy::{AUTOMATIC, Departure, Direction},
    result::StepResult,
    schedule::{Job, MAX_RETRY_DELAY},
};

/// The immutable part of a run, stored when its plan is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    pub id: RunId,
    /// Shared, because every event is validated on a clone of the run and a plan can have a
    /// thousand steps.
    pub plan: Arc<Plan>,
    /// The operator who confirmed the plan, as `user@host`.
    pub by: pooldeck_model::Actor,
    pub accepted: Timestamp,
}

/// One execution of a plan, rebuilt by replaying its events.
#[derive(Debug, Clone, PartialEq)]
pub struct Run {
    pub record: RunRecord,
    /// Progress of each step, indexed by [`StepId`].
    pub steps: Vec<StepProgress>,
    /// Servers that the run continues without, with the reason.
    pub skipped: BTreeMap<ServerName, Diagnostic>,
    /// Servers whose removal was reverted, with the reason. They stay in the pool.
    pub reverted: BTreeMap<ServerName, Diagnostic>,
    /// Servers whose steps wait for an external condition, with the reason.
    pub waiting: BTreeMap<ServerName, Diagnostic>,
    /// The subset of `waiting` that only an operator can resume.
    pub awaiting_operator: BTreeSet<ServerName>,
    /// The latest report of each blocked drain.
    pub blocked: BTreeMap<StepId, DrainReport>,
    /// Operator answers, oldest first.
    pub answers: Vec<RecordedAnswer>,
    /// A suggested follow-up request for work that could not be done.
    pub proposed: Option<Diagnostic>,
    /// The run that executes the plan's next plan.
    pub next: Option<RunId>,
    /// Who paused the run, and the reason.
    pub paused: Option<(String, String)>,
    pub paused_at: Option<Timestamp>,
    /// The urgent run for which this one is paused, if nothing else has paused it.
    pub yielded_to: Option<RunId>,
    /// Who has asked for a pause after the current servers.
    pub pause_requested: Option<String>,
    /// The members that other runs have removed, and added, since this one started.
    pub left: BTreeSet<ServerName>,
    pub added: BTreeSet<ServerName>,
    /// The cause of the rollback, and who started it.
    pub rollback: Option<(RollbackCause, String)>,
    /// The first permanent step failure. Kept after that step is undone, cleared if it is retried.
    pub failure: Option<Diagnostic>,
    /// Pauses, resumes, answers and cancellations, oldest first.
    pub interventions: Vec<Intervention>,
    pub outcome: Option<Outcome>,
    /// What became of each workload of the plan, if that was observed.
    pub actual_pods: Option<Vec<ActualPods>>,
    /// The crashes that were found on servers with a slow or failed step, oldest first.
    causes: Vec<(ServerName, String)>,
    /// The workloads that have recovered since a step last reported them as unavailable.
    recovered: BTreeSet<String>,
    /// The latest result of each kind of step.
    pub results: BTreeMap<pooldeck_planner::steps::Action, StepResult>,
    /// When steps continued after a pause, a wait or a change of captain.
    continued_at: Vec<Timestamp>,
    /// Number of events applied, which is also the next sequence number.
    pub events: usize,
    /// Time of the latest event, or of the end.
    pub last_event_at: Timestamp,
    /// Highest epoch among the events; 0 before the first.
    pub epoch: Epoch,
}

/// A pause, resume, answer or cancellation in a run's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intervention {
    pub at: Timestamp,
    /// The operator or automatic rule responsible.
    pub by: String,
    /// The action in the past tense, such as `paused` or `cancel requested`.
    pub description: String,
}

/// Execution state of one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepProgress {
    pub state: StepState,
    /// The current attempt, from 1; 0 before the step starts.
    pub attempt: u32,
    /// Whether the first check was unsatisfied. Only such steps are undone.
    pub changes: bool,
    /// The control-plane host running the script, if it does not run on the target.
    pub executor: Option<ServerName>,
    /// Start of the first attempt.
    pub started_at: Option<Timestamp>,
    /// Start of the first undo attempt.
    pub undo_started_at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    /// Time added to the deadline for pauses, outages and other waits.
    pub grace: SignedDuration,
    /// Start time of each apply attempt.
    pub attempt_times: Vec<Timestamp>,
    /// The error of the last finished apply attempt. Kept during a retry and after an undo.
    pub last_error: Option<Diagnostic>,
    /// The last progress message of the step's script.
    pub waiting_for: Option<String>,
    /// Whether the step failed permanently. Kept after an undo.
    pub has_failed: bool,
    /// Messages of the retried apply attempts that failed, as opposed to waiting.
    pub apply_failures: Vec<String>,
    /// The same for undo attempts.
    pub undo_failures: Vec<String>,
}

/// Lifecycle of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepState {
    Pending,
    Running,
    Retrying {
        reason: Diagnostic,
        /// Earliest time of the next attempt.
        after: Timestamp,
    },
    /// The step's check passed.
    Verified,
    /// Failed permanently.
    Failed {
        reason: Diagnostic,
    },
    Undoing,
    UndoRetrying {
        reason: Diagnostic,
        /// Earliest time of the next attempt.
        after: Timestamp,
    },
    Undone,
    UndoFailed {
        reason: Diagnostic,
    },
}

impl Intervention {
    fn from_event(kind: &EventKind, at: Timestamp) -> Option<Self> {
        let (by, description) = match kind {
            EventKind::Paused { by, .. } => (by, "paused".to_owned()),
            EventKind::PauseRequested { by } => (by, "pause requested".to_owned()),
            EventKind::Resumed { by } => (by, "resumed".to_owned()),
            EventKind::Answered { server, by, reply } => {
                (by, format!("resolved {server}: {}", reply.describe()))
            }
            EventKind::RollingBack { by, cause } => (
                by,
                match cause {
                    RollbackCause::Cancel => "cancel requested",
                    RollbackCause::Rollback => "rollback requested",
                    RollbackCause::Failure => "rollback started after a failure",
                }
                .to_owned(),
            ),
            _ => return None,
        };
        Some(Self {
            at,
            by: by.clone(),
            description,
        })
    }
}

impl Run {
    pub const fn id(&self) -> RunId {
        self.record.id
    }

    pub fn plan(&self) -> &Plan {
        &self.record.plan
    }

    /// Returns the script variables shared by all steps. The caller adds the captain's identity
    /// and the time.
    pub fn env(&self, fleet: &FleetId) -> RunEnv {
        let pool = self.plan().pool.as_ref().map(|pool| pool.name.clone());
        let policy = &self.plan().policy;
        RunEnv {
            skipped: self.failed_to_join().cloned().collect(),
            reverted: (self.reverted.keys())
                .chain(
                    self.skipped
                        .keys()
                        .filter(|_| policy.rolling || policy.power.is_some()),
                )
                .cloned()
                .collect(),
            overridden: self.overrides(),
            ..RunEnv::new(fleet.clone(), self.id(), pool)
        }
    }

    /// Returns the captain that started the run, or `None` for any other run.
    pub fn automation(&self) -> Option<Automation> {
        self.record.by.automation()
    }

    /// Returns whether the run has not ended.
    pub const fn is_open(&self) -> bool {
        self.outcome.is_none()
    }

    /// Returns whether the run has ended with its whole plan applied.
    pub fn is_complete(&self) -> bool {
        self.outcome.as_ref().is_some_and(Outcome::is_complete)
    }

    /// Returns whether the run is paused, waits for a server, or ended as [`Outcome::Stuck`].
    pub fn is_stuck(&self) -> bool {
        match &self.outcome {
            Some(outcome) => matches!(outcome, Outcome::Stuck(_)),
            None => self.paused.is_some() || !self.waiting.is_empty(),
        }
    }

    /// Iterates over the steps and their progress in plan order.
    pub fn progress(&self) -> impl Iterator<Item = (&Step, &StepProgress)> {
        self.record.plan.steps.iter().zip(&self.steps)
    }

    /// Iterates over the steps that target `server`, in plan order.
    pub fn steps_on(&self, server: &ServerName) -> impl Iterator<Item = (&Step, &StepProgress)> {
        self.progress()
            .filter(move |(step, _)| step.target == *server)
    }

    /// Returns whether a step with the given effect has started on `server`.
    pub fn has_started(&self, server: &ServerName, effect: NodeEffect) -> bool {
        self.steps_on(server)
            .any(|(step, progress)| step.effect() == effect && progress.attempt > 0)
    }

    pub fn progress_of(&self, step: StepId) -> Option<&StepProgress> {
        self.steps.get(step.0 as usize)
    }

    /// Returns `(verified, total)` step counts.
    pub fn step_counts(&self) -> (usize, usize) {
        let verified = self
            .steps
            .iter()
            .filter(|step| step.state == StepState::Verified)
            .count();
        (verified, self.steps.len())
    }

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
            last_error: None,
            waiting_for: None,
            has_failed: false,
            apply_failures: Vec::new(),
            undo_failures: Vec::new(),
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
            next: None,
            paused: None,
            paused_at: None,
            yielded_to: None,
            pause_requested: None,
            left: BTreeSet::new(),
            added: BTreeSet::new(),
            rollback: None,
            failure: None,
            interventions: Vec::new(),
            outcome: None,
            actual_pods: None,
            causes: Vec::new(),
            recovered: BTreeSet::new(),
            results: BTreeMap::new(),
            continued_at: Vec::new(),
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
        if self.apply_observation(&event.kind)? {
            self.events += 1;
            return Ok(());
        }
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
                (progress.last_error, progress.waiting_for) = (None, None);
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
                progress.started_at.get_or_insert(event.at);
                progress.extend_deadline(*unreachable_for);
                progress.schedule_retry(reason.clone(), *after);
            }
            EventKind::Failed { step, reason } => {
                let progress = self.transition(*step, "failed", |state| {
                    matches!(
                        state,
                        StepState::Running | StepState::Retrying { .. } | StepState::Pending
                    )
                })?;
                progress.fail(reason.clone(), event.at);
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

    /// Applies an event that changes no step and can follow the end. Returns `false` for any other.
    fn apply_observation(&mut self, kind: &EventKind) -> Result<bool, IllegalEvent> {
        match kind {
            EventKind::PodsSettled { .. } if self.is_open() || self.actual_pods.is_some() => {
                return Err(self.illegal("pods settle once, after the run has ended".to_owned()));
            }
            EventKind::PodsSettled { workloads } => self.actual_pods = Some(workloads.clone()),
            EventKind::WorkloadRecovered { workload } => {
                self.recovered.insert(workload.clone());
            }
            EventKind::Diagnosed { server, cause } => {
                self.causes.push((server.clone(), cause.clone()));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether `cause` should be journaled. Errors can differ in their timestamps, so each
    /// server gets at most three.
    pub fn accepts_cause(&self, server: &ServerName, cause: &str) -> bool {
        let mut known = self.causes.iter().filter(|(name, _)| name == server);
        known.clone().count() < 3 && known.all(|(_, text)| text != cause)
    }

    /// Returns the last crash that was found on each server that has an unfinished step.
    pub fn unresolved_causes(&self) -> BTreeMap<&ServerName, &str> {
        let is_unfinished = |server| {
            let mut steps = self.steps_on(server);
            steps.any(|(_, it)| it.has_failed || it.started_at.is_some() && it.ended_at.is_none())
        };
        let causes = self
            .causes
            .iter()
            .filter(|(server, _)| is_unfinished(server));
        causes
            .map(|(server, cause)| (server, cause.as_str()))
            .collect()
    }

    /// Pairs each prediction with the actual result, if it was observed. Empty unless the run is
    /// complete, because the prediction assumes that the whole plan is applied.
    pub fn workload_results(&self) -> impl Iterator<Item = (&WorkloadImpact, Option<ActualPods>)> {
        let predicted = self.plan().rescheduling().filter(|_| self.is_complete());
        let workloads = predicted
            .into_iter()
            .flat_map(|it| &it.workloads)
            .enumerate();
        workloads.map(|(index, it)| {
            (
                it,
                self.actual_pods
                    .as_ref()
                    .and_then(|all| all.get(index).copied()),
            )
        })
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
                self.reverted
                    .entry(server.clone())
                    .or_insert_with(|| reason.clone());
                self.end_wait(server);
            }
            EventKind::Paused { by, reason } => {
                self.paused = Some((by.clone(), reason.clone()));
                self.paused_at = Some(at);
                (self.yielded_to, self.pause_requested) = (None, None);
            }
            EventKind::PauseRequested { by } => self.pause_requested = Some(by.clone()),
            EventKind::Yielded { to } => {
                self.paused = Some((AUTOMATIC.to_owned(), format!("waiting for run {to}")));
                (self.paused_at, self.yielded_to) = (Some(at), Some(*to));
            }
            EventKind::MembersChanged { left, joined } => self.follow_members(left, joined),
            EventKind::Resumed { .. } => {
                (self.paused, self.yielded_to) = (None, None);
                self.retry_paused_failures(at);
                self.repeat_gate(at);
                self.restart_timeouts(None, at);
            }
            EventKind::RollingBack { by, cause } => {
                self.rollback = Some((*cause, by.clone()));
                // An automatic rollback must not override an operator's pause.
                if *cause != RollbackCause::Failure {
                    (self.paused, self.yielded_to) = (None, None);
                }
                self.pause_requested = None;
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
            EventKind::Reported(result) => {
                if result.lists_workloads() {
                    self.recovered.clear();
                }
                self.results.insert(result.action, result.clone());
            }
            EventKind::Continued { run } => self.next = Some(*run),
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
    fn end_wait(&mut self, server: &ServerName) -> bool {
        self.waiting.remove(server);
        self.awaiting_operator.remove(server)
    }

    /// Restarts the timeouts of active steps on one server, or on all.
    fn restart_timeouts(&mut self, server: Option<&ServerName>, at: Timestamp) {
        self.continued_at.push(at);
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

    pub fn activity(&self) -> RunActivity<'_> {
        if let Some(drain) = self.blocked_drains().next() {
            return RunActivity::DrainBlocked(drain);
        }
        if let Some((by, _)) = &self.paused {
            return RunActivity::Paused(by);
        }
        match self.waiting.first_key_value() {
            Some((server, _)) => RunActivity::Waiting(server),
            None if self.rollback.is_some() && self.must_finish() => RunActivity::Finishing,
            None if self.rollback.is_some() => RunActivity::RollingBack,
            None => RunActivity::Running,
        }
    }

    /// Returns whether a step is running on a server that is not awaiting an operator.
    pub fn has_active_step(&self) -> bool {
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        self.progress().any(|(step, it)| {
            it.is_active()
                && !awaits_operator(&step.target)
                && !it.executor.as_ref().is_some_and(awaits_operator)
        })
    }

    /// Returns the targets of all running steps.
    fn busy_targets(&self) -> BTreeSet<&ServerName> {
        let active = self.progress().filter(|(_, it)| it.is_active());
        active.map(|(step, _)| &step.target).collect()
    }

    /// Returns whether the run cannot progress until an operator acts.
    pub fn needs_operator(&self) -> bool {
        let awaits_operator = |it: &ServerName| self.awaiting_operator.contains(it);
        let executors = &self.plan().control_planes;
        let all_await_operator = !executors.is_empty() && executors.iter().all(awaits_operator);
        let needs_control_plane = |step: &Step| {
            step.action.runs_on() == RunsOn::ControlPlane || step.action.spec().needs_token
        };
        let lacks_control_plane = |step: &Step| all_await_operator && needs_control_plane(step);
        let can_run = |step: &Step| !awaits_operator(&step.target) && !lacks_control_plane(step);
        let any_can_run = self.runnable().any(|(step, _)| can_run(step));
        let stalled = self.paused.is_some() || !self.awaiting_operator.is_empty() && !any_can_run;
        self.is_open() && !self.has_active_step() && stalled
    }

    /// Returns a step's display state. Steps that will never run are not shown as pending or
    /// retrying.
    pub fn step_status(&self, step: &Step, progress: &StepProgress) -> StepStatus {
        let ended = !self.is_open();
        let over = ended || self.step_direction(step) != Direction::Forward;
        let abandoned = match self.rollback {
            Some((RollbackCause::Cancel, _)) => StepStatus::Cancelled,
            _ => StepStatus::Abandoned,
        };
        match progress.state {
            StepState::Pending if over => StepStatus::NotStarted,
            StepState::Pending => StepStatus::Pending,
            // The initial check was inconclusive, so nothing was applied.
            StepState::Retrying { .. } if over && progress.attempt == 0 => StepStatus::NotStarted,
            StepState::Retrying { .. } if over => abandoned,
            StepState::Running | StepState::Undoing | StepState::UndoRetrying { .. } if ended => {
                abandoned
            }
            StepState::Running => StepStatus::Running,
            StepState::Retrying { .. } => StepStatus::Retrying,
            StepState::Verified => StepStatus::Verified,
            StepState::Failed { .. } => StepStatus::Failed,
            StepState::Undoing => StepStatus::Undoing,
            StepState::UndoRetrying { .. } => StepStatus::UndoRetrying,
            StepState::Undone => StepStatus::Undone,
            StepState::UndoFailed { .. } => StepStatus::UndoFailed,
        }
    }

    /// Returns whether the run was pruned. A plan without steps is never accepted, so this is
    /// unambiguous.
    pub fn is_pruned(&self) -> bool {
        self.record.plan.steps.is_empty()
    }
}

/// Adds the step and its server to the reason for a failure.
fn step_failure(step: &Step, reason: &Diagnostic) -> Diagnostic {
    reason
        .clone()
        .context(format!("{} failed on {}", step.action.name(), step.target))
}

/// An event that is invalid in the run's state. The store is corrupt or had two writers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("run {run}: invalid journal event {number}: {reason}")]
pub struct IllegalEvent {
    pub run: u64,
    /// Sequence number of the event, from 0.
    pub number: usize,
    pub reason: String,
}

impl StepProgress {
    /// Returns whether `step`, whose progress this is, is verified or has failed without holding up the run.
    fn lets_dependents_run(&self, step: &Step) -> bool {
        match self.state {
            StepState::Verified => true,
            StepState::Failed { .. } => {
                step.policy.on_failure == pooldeck_planner::plan::OnFailure::Proceed
            }
            _ => false,
        }
    }

    /// Returns whether an apply or undo attempt is running.
    pub const fn is_active(&self) -> bool {
        matches!(self.state, StepState::Running | StepState::Undoing)
    }

    /// Returns the messages of the failed attempts that were retried, oldest first.
    pub fn failures(&self, verb: ScriptVerb) -> &[String] {
        match verb {
            ScriptVerb::Undo => &self.undo_failures,
            _ => &self.apply_failures,
        }
    }

    fn schedule_retry(&mut self, reason: Diagnostic, after: Timestamp) {
        let failure = (reason.kind == ErrorKind::StepFailed).then(|| reason.message.clone());
        self.state = if self.state == StepState::Undoing {
            self.undo_failures.extend(failure);
            StepState::UndoRetrying { reason, after }
        } else {
            self.apply_failures.extend(failure);
            if reason.kind == ErrorKind::InProgress {
                self.waiting_for = Some(reason.message.clone());
            }
            self.last_error = (reason.kind != ErrorKind::InProgress).then(|| reason.clone());
            StepState::Retrying { reason, after }
        };
    }

    fn fail(&mut self, reason: Diagnostic, at: Timestamp) {
        self.last_error = Some(reason.clone());
        self.has_failed = true;
        self.state = StepState::Failed { reason };
        self.ended_at = Some(at);
    }

    /// Schedules a finished step again, with a fresh timeout.
    fn reopen(&mut self, reason: Diagnostic, at: Timestamp) {
        self.state = StepState::Retrying { reason, after: at };
        self.ended_at = None;
        self.has_failed = false;
        self.apply_failures.clear();
        self.restart_timeout(at);
    }

    /// Extends the deadline by the time a due retry waited to be scheduled.
    fn credit_queue_time(&mut self, at: Timestamp) {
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

    fn extend_deadline(&mut self, time: SignedDuration) {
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

/// A run without progress for this long continues only after a new preview.
pub const STALE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// What an open run is doing. If several variants apply, the first is reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunActivity<'a> {
    DrainBlocked(BlockedDrain<'a>),
    /// Holds the operator or rule that paused the run.
    Paused(&'a str),
    Waiting(&'a ServerName),
    RollingBack,
    /// It was cancelled past its point of no return, so nothing is undone.
    Finishing,
    Running,
}

/// The state of a step as shown to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum StepStatus {
    Pending,
    /// The step has not started and never will.
    NotStarted,
    Running,
    Retrying,
    Verified,
    Failed,
    Undoing,
    UndoRetrying,
    Undone,
    UndoFailed,
    /// Left unfinished because the run was cancelled.
    Cancelled,
    /// Left unfinished for another reason, such as its server being skipped.
    Abandoned,
}

/// Shown in place of a pruned run's details.
pub const PRUNED: &str = "details were pruned; only the history entry of old runs is kept";

impl RunRecord {
    /// Returns the record with its plan reduced to what the history shows.
    pub fn pruned(&self) -> Self {
        Self {
            plan: self.plan.pruned().into(),
            ..self.clone()
        }
    }
}

impl Event {
    /// Returns whether the event is kept when its run is pruned.
    pub const fn survives_pruning(&self) -> bool {
        matches!(
            self.kind,
            EventKind::Skipped { .. }
                | EventKind::RemovalReverted { .. }
                | EventKind::Paused { .. }
                | EventKind::MembersChanged { .. }
                | EventKind::Resumed { .. }
                | EventKind::RollingBack { .. }
                | EventKind::Answered { .. }
                | EventKind::Proposed { .. }
                | EventKind::Continued { .. }
                | EventKind::Reported(_)
                | EventKind::WorkloadRecovered { .. }
                | EventKind::Ended { .. }
        )
    }
}
