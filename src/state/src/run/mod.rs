//! The state machine of a run: a plan plus the events recorded while executing it.
//!
//! This module performs no I/O. It decides which steps are ready, and the captain executes them:
//!
//! 1. [`Run::ready`] returns the attempts that can start.
//! 2. [`Run::with_consequences`] turns what a step or an operator reports into the events to store,
//!    such as a failure and the rollback that it causes.
//! 3. [`Run::apply`] updates the state with each event. Clients and a new captain get the same
//!    state from [`Run::replay`].
//! 4. [`Run::final_outcome`] says when the run is over.
//!
//! # States of a step
//!
//! The diagrams show states in brackets, and label each arrow with its [`EventKind`]. A step is in
//! one [`StepState`]:
//!
//! ```text
//! [Pending] ──Started──► [Running] ──Verified──► [Verified]
//!                         │  ▲  └────Failed────► [Failed]
//!                Retrying │  │ Started
//!                         ▼  │
//!                       [Retrying]
//!
//! [Pending]  ─┐
//! [Retrying] ─┼─UndoStarted─► [Undoing] ──Undone──────► [Undone]
//! [Verified] ─┤                │  ▲  └────UndoFailed──► [UndoFailed]
//! [Failed]   ─┘       Retrying │  │ UndoStarted
//!                              ▼  │
//!                         [UndoRetrying]
//! ```
//!
//! An attempt can end in its initial check, before `Started`. The events `Retrying` and `Failed` are
//! therefore also valid for a pending or retrying step. Any other step event is an [`IllegalEvent`].
//!
//! Some events of the whole run also change steps:
//!
//! | Event | Step | New state |
//! |---|---|---|
//! | `Resumed` | A failed step that pauses the run | `Retrying` |
//! | `Resumed` | The last verified gate, if its batch has not started | `Retrying` |
//! | `WaitEnded`, after `AwaitingOperator` | The server's verified cordon and drain, unless its removal or uncordon has begun | `Retrying` |
//! | The end of the wait after `DrainStopped` | The cordons that were undone for it | `Retrying` |
//! | `UndoStarted` in a rollback after `DrainStopped` | The undone cordon of that server | `Undoing` |
//! | `MembersChanged` | An active step that waits for a member that has left | `Pending` |
//!
//! # States of a run
//!
//! A run is open until `Ended` gives it an [`Outcome`]. After that, only `Diagnosed`,
//! `WorkloadRecovered` and `PodsSettled` are valid. An open run advances or rolls back, and can be
//! paused in either case:
//!
//! ```text
//! [advancing] ──RollingBack──► [rolling back] ──Ended──► [ended]
//!      └─────────────────────Ended──────────────────────────▲
//!
//! [not paused] ──Paused, Yielded───────────────────────────► [paused]
//!              ◄─Resumed, RollingBack (except on a failure)─
//! ```
//!
//! A paused run starts no attempt. `PauseRequested` leads to `Paused` once the current servers are
//! finished. A single server can wait too, from `Waiting` or `AwaitingOperator` until `WaitEnded`.
//!
//! Whether steps are applied or undone is decided for each server, by [`Run::direction`]. `Skipped`
//! and `RemovalReverted` take one server out of the run, and end its wait. A rollback undoes the
//! servers that have not reached their point of no return, and finishes the others.
//!
//! # Which run may pass which
//!
//! The planner applies the table in [`pooldeck_model::fleet::open_run`]. In the commit that creates
//! the new run:
//!
//! - A passed run gets a `Yielded` event, unless it is already paused. The captain resumes it after
//!   the new run, unless its remaining steps have become worse.
//! - A superseded run gets `Superseded`, which returns its active steps to `Pending`, and `Ended`.

pub mod drain;
pub mod estimate;
pub mod event;
mod gate;
pub mod manual;
pub mod manual_kubectl;
mod next_steps;
pub mod operator;
mod passing;
mod pause;
mod policy;
mod pool_record;
mod result;
mod stopped_drain;
mod unclean_stops;
mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
pub use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod};
use pooldeck_model::{
    Automation, Diagnostic, Epoch, ErrorKind, FleetId, RunId, ScriptVerb, ServerName,
    cluster::termination::UncleanStops, host::sync_latency::SyncLatency,
};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        OnFailure, RunsOn, Step, StepId, Undo,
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
    next_steps::{MAX_RETRY_DELAY, ReadyStep},
    operator::{AnswerRequest, RecordedAnswer, Reply, ResumePreview},
    pause::{Pause, PauseCause, REQUESTED_PAUSE, is_same_member},
    policy::{AUTOMATIC, Departure, Direction},
    result::StepResult,
};

/// How many crashes are journaled for one server in one run.
const MAX_CAUSES_PER_SERVER: usize = 3;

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
    /// The usage of the pool when the plan was accepted. Older charts are too coarse to show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<pooldeck_model::usage::Utilization>,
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
    /// The subset of `awaiting_operator` whose drain has done harm.
    stopped_drains: BTreeSet<ServerName>,
    /// The steps that the rollback must undo even if they have been undone before.
    repeated_undos: BTreeSet<StepId>,
    /// The latest report of each blocked drain.
    pub blocked: BTreeMap<StepId, DrainReport>,
    /// Operator answers, oldest first.
    pub answers: Vec<RecordedAnswer>,
    /// A suggested follow-up request for work that could not be done.
    pub proposed: Option<Diagnostic>,
    /// The run that executes the plan's next plan.
    pub next: Option<RunId>,
    /// The run that has ended this one and taken its place.
    pub superseded_by: Option<RunId>,
    pub paused: Option<Pause>,
    /// Who has asked for a pause after the current servers.
    pub pause_requested: Option<String>,
    /// The members that other runs have removed, and added, since this one started.
    pub left: BTreeSet<ServerName>,
    pub added: BTreeSet<ServerName>,
    pub rollback: Option<Rollback>,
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
    /// What the servers of a shutdown have reported about their containers. Each has its own result.
    unclean_stops: Vec<UncleanStops>,
    /// What the new control planes have measured. Each has its own result.
    sync_latencies: BTreeMap<ServerName, SyncLatency>,
    /// When steps continued after a pause, a wait or a change of captain.
    continued_at: Vec<Timestamp>,
    /// Number of events applied, which is also the next sequence number.
    pub events: usize,
    /// Time of the latest event, or of the end.
    pub last_event_at: Timestamp,
    /// Highest epoch among the events; 0 before the first.
    pub epoch: Epoch,
}

/// Why a run is being rolled back, and who started that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollback {
    pub cause: RollbackCause,
    /// The operator or automatic rule responsible.
    pub by: String,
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
            EventKind::RollingBack { by, cause } => {
                let description = match cause {
                    RollbackCause::Cancel => "cancel requested",
                    RollbackCause::Rollback => "rollback requested",
                    RollbackCause::Failure => "rollback started after a failure",
                };
                (by, description.to_owned())
            }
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

        // In a rolling run, a shutdown or a start, a skipped server also remains a member.
        let mut reverted: Vec<_> = self.reverted.keys().collect();
        if policy.rolling || policy.power.is_some() {
            reverted.extend(self.skipped.keys());
        }

        RunEnv {
            skipped: self.failed_to_join().cloned().collect(),
            reverted: reverted.into_iter().cloned().collect(),
            overridden: self.overrides(),
            ..RunEnv::new(fleet.clone(), self.id(), pool)
        }
    }

    /// Returns the automation that started the run, such as auto-heal, or `None` for any other run.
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
        self.steps.get(step.index())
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
            stopped_drains: BTreeSet::new(),
            repeated_undos: BTreeSet::new(),
            blocked: BTreeMap::new(),
            answers: Vec::new(),
            proposed: None,
            next: None,
            superseded_by: None,
            paused: None,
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
            unclean_stops: Vec::new(),
            sync_latencies: BTreeMap::new(),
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
        // Observations can follow the end, and must not move `last_event_at`, which records its time.
        if self.apply_observation(&event.kind)? {
            self.events += 1;
            return Ok(());
        }
        if let Some(outcome) = &self.outcome {
            return Err(self.illegal(format!("the run has ended: {}", outcome.label())));
        }

        self.apply_transition(&event.kind, event.at)?;

        if self.epoch < event.epoch {
            // Time without a captain does not count toward any deadline.
            self.restart_timeouts(None, event.at);
            self.epoch = event.epoch;
        }
        self.events += 1;
        self.last_event_at = event.at;
        Ok(())
    }

    /// Moves a step or the open run to its next state, as in the diagrams of the module documentation.
    fn apply_transition(&mut self, kind: &EventKind, at: Timestamp) -> Result<(), IllegalEvent> {
        use StepState::{Pending, Retrying, Running, UndoFailed, Undoing, Undone};

        match kind {
            EventKind::Started {
                step,
                attempt,
                changes,
                executor,
            } => {
                let progress = self.transition(*step, "started", |state| {
                    matches!(state, Pending | Retrying { .. })
                })?;
                // A retry may find the work of an earlier attempt, which must still be undone.
                if progress.attempt == 0 {
                    progress.changes = *changes;
                }
                progress.start(*attempt, executor.clone(), at);
            }
            EventKind::Verified { step } => {
                let progress = self.transition(*step, "verified", |state| *state == Running)?;
                progress.verify(at);
            }
            EventKind::Retrying {
                step,
                reason,
                after,
                unreachable_for,
            } => {
                // A pending step is retried when its initial check is inconclusive.
                let progress = self.transition(*step, "retried", |state| {
                    matches!(state, Pending | Retrying { .. } | Running | Undoing)
                })?;
                progress.started_at.get_or_insert(at);
                progress.extend_deadline(*unreachable_for);
                progress.schedule_retry(reason.clone(), *after);
            }
            EventKind::Failed { step, reason } => {
                let progress = self.transition(*step, "failed", |state| {
                    matches!(state, Running | Retrying { .. } | Pending)
                })?;
                progress.fail(reason.clone(), at);
                self.record_failure(*step, reason);
            }

            EventKind::UndoStarted {
                step,
                attempt,
                executor,
            } => {
                // A pending step can be undone too: an earlier step may have created what its undo
                // removes.
                let is_repeated = self.repeated_undos.contains(step);
                let progress = self.transition(*step, "undone", |state| match state {
                    Running | Undoing | UndoFailed { .. } => false,
                    Undone => is_repeated,
                    _ => true,
                })?;
                progress.start_undo(*attempt, executor.clone(), at);
                self.repeated_undos.remove(step);
            }
            EventKind::Undone { step } => {
                let progress = self.transition(*step, "undone", |state| *state == Undoing)?;
                progress.state = Undone;
                progress.ended_at = Some(at);
            }
            EventKind::UndoFailed { step, reason } => {
                let progress =
                    self.transition(*step, "marked as undo-failed", |state| *state == Undoing)?;
                progress.state = UndoFailed {
                    reason: reason.clone(),
                };
                progress.ended_at = Some(at);
            }

            other => self.apply_run_event(other, at),
        }

        // The operator can answer a stopped drain before or after its cordon is undone.
        if matches!(
            kind,
            EventKind::WaitEnded { .. }
                | EventKind::RemovalReverted { .. }
                | EventKind::MembersChanged { .. }
                | EventKind::Undone { .. }
                | EventKind::UndoFailed { .. }
        ) {
            self.restore_cordons(at);
        }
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
        known.clone().count() < MAX_CAUSES_PER_SERVER && known.all(|(_, text)| text != cause)
    }

    /// Returns the last crash that was found on each server that has an unfinished step.
    pub fn unresolved_causes(&self) -> BTreeMap<&ServerName, &str> {
        let mut latest = BTreeMap::new();
        for (server, cause) in &self.causes {
            let is_unfinished = self.steps_on(server).any(|(_, progress)| {
                progress.has_failed
                    || (progress.started_at.is_some() && progress.ended_at.is_none())
            });
            if is_unfinished {
                latest.insert(server, cause.as_str());
            }
        }
        latest
    }

    /// Pairs each prediction with the actual result, if it was observed. Empty unless the run is
    /// complete, because the prediction assumes that the whole plan is applied.
    pub fn workload_results(&self) -> impl Iterator<Item = (&WorkloadImpact, Option<ActualPods>)> {
        let predicted: &[WorkloadImpact] = match self.plan().rescheduling() {
            Some(rescheduling) if self.is_complete() => &rescheduling.workloads,
            _ => &[],
        };
        let actual = self.actual_pods.as_deref().unwrap_or_default();

        predicted
            .iter()
            .enumerate()
            .map(|(index, workload)| (workload, actual.get(index).copied()))
    }

    /// Keeps a step's failure as that of the run, if it is the first.
    fn record_failure(&mut self, step: StepId, reason: &Diagnostic) {
        if self.failure.is_none()
            && let Some(step) = self.record.plan.step(step)
        {
            self.failure = Some(step_failure(step, reason));
        }
    }

    fn retry_paused_failures(&mut self, at: Timestamp) {
        let failures: Vec<_> = self
            .paused_failures()
            .map(|(step, reason)| (step.id, reason.clone()))
            .collect();
        for (step, reason) in failures {
            self.steps[step.index()].reopen(reason, at);
            self.failure = None;
        }
    }

    /// Applies an event that is valid in any state of an open run.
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
                let cause = if by == AUTOMATIC {
                    PauseCause::Automatic
                } else {
                    PauseCause::Operator(by.clone())
                };
                // This replaces a yield, so the run no longer continues after the urgent one.
                self.paused = Some(Pause {
                    cause,
                    reason: reason.clone(),
                    at,
                });
                self.pause_requested = None;
            }
            EventKind::PauseRequested { by } => self.pause_requested = Some(by.clone()),
            EventKind::Yielded { to } => {
                self.paused = Some(Pause {
                    cause: PauseCause::Yielded(*to),
                    reason: format!("waiting for run {to}"),
                    at,
                });
            }
            EventKind::Superseded { by } => self.abandon_steps(*by),
            EventKind::MembersChanged { left, joined } => self.follow_members(left, joined),
            EventKind::Resumed { .. } => {
                self.paused = None;
                self.retry_paused_failures(at);
                self.repeat_gate(at);
                self.restart_timeouts(None, at);
            }
            EventKind::RollingBack { by, cause } => {
                self.rollback = Some(Rollback {
                    cause: *cause,
                    by: by.clone(),
                });
                self.repeat_undo_of_lifted_cordons();
                // An automatic rollback must not override an operator's pause.
                if *cause != RollbackCause::Failure {
                    self.paused = None;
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
            EventKind::DrainStopped { server, reason } => {
                self.waiting.insert(server.clone(), reason.clone());
                self.awaiting_operator.insert(server.clone());
                self.stopped_drains.insert(server.clone());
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
                // A new list of unavailable workloads supersedes the recoveries from the last one.
                if result.lists_workloads() {
                    self.recovered.clear();
                }
                self.unclean_stops.extend(result.unclean_stops());
                if let Some(latency) = result.sync_latency() {
                    self.sync_latencies.insert(latency.server.clone(), latency);
                }
                self.results.insert(result.action, result.clone());
            }
            EventKind::Continued { run } => self.next = Some(*run),
            EventKind::Proposed { text } => self.proposed = Some(text.clone()),
            EventKind::Ended { outcome } => self.outcome = Some(outcome.clone()),
            other => self.apply_drain_event(other, at),
        }
    }

    /// Returns the step's progress for the caller to update, if `legal` accepts its current state.
    fn transition(
        &mut self,
        step: StepId,
        transition_name: &str,
        legal: impl Fn(&StepState) -> bool,
    ) -> Result<&mut StepProgress, IllegalEvent> {
        let run = self.record.id.0;
        let number = self.events;
        let illegal = |reason: String| IllegalEvent {
            run,
            number,
            reason,
        };

        let Some(progress) = self.steps.get_mut(step.index()) else {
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
        self.stopped_drains.remove(server);
        self.awaiting_operator.remove(server)
    }

    /// Restarts the timeouts of active steps on one server, or on all.
    fn restart_timeouts(&mut self, server: Option<&ServerName>, at: Timestamp) {
        self.continued_at.push(at);
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            let is_affected = server.is_none_or(|server| {
                step.target == *server || progress.executor.as_ref() == Some(server)
            });
            if is_affected {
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
        match self.progress_of(step) {
            Some(progress) if self.epoch == epoch => progress.queue_time(at),
            _ => SignedDuration::ZERO,
        }
    }

    /// Repeats cordon and drain, since the node may have been uncordoned while the run waited.
    fn repeat_drain(&mut self, server: &ServerName, at: Timestamp) {
        // The drain has served its purpose once the run has begun to remove or uncordon the node.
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

    fn rollback_cause(&self) -> Option<RollbackCause> {
        self.rollback.as_ref().map(|rollback| rollback.cause)
    }

    /// Returns what the run is doing, assuming that it is open.
    pub fn activity(&self) -> RunActivity<'_> {
        if let Some(drain) = self.blocked_drains().next() {
            return RunActivity::DrainBlocked(drain);
        }
        if let Some(pause) = &self.paused {
            return RunActivity::Paused(pause.by());
        }
        if let Some(server) = self.waiting.keys().next() {
            return RunActivity::Waiting(server);
        }

        if self.rollback.is_none() {
            RunActivity::Running
        } else if self.must_finish() {
            RunActivity::Finishing
        } else {
            RunActivity::RollingBack
        }
    }

    /// Returns whether a step is running on a server that is not awaiting an operator.
    pub fn has_active_step(&self) -> bool {
        self.progress().any(|(step, progress)| {
            let executor = progress.executor.as_ref();
            progress.is_active()
                && !self.awaiting_operator.contains(&step.target)
                && !executor.is_some_and(|server| self.awaiting_operator.contains(server))
        })
    }

    /// Returns the targets of all running steps.
    fn busy_targets(&self) -> BTreeSet<&ServerName> {
        let active = self.progress().filter(|(_, progress)| progress.is_active());
        active.map(|(step, _)| &step.target).collect()
    }

    /// Returns whether the run cannot progress until an operator acts.
    pub fn needs_operator(&self) -> bool {
        if !self.is_open() || self.has_active_step() {
            return false;
        }
        if self.paused.is_some() {
            return true;
        }
        if self.awaiting_operator.is_empty() {
            return false;
        }

        if self.plan().steps.iter().any(|step| self.lifts_cordon(step)) {
            return false;
        }

        // A step is held up by its own server, or by the lack of a control plane that could run
        // kubectl or issue its token.
        let control_planes = &self.plan().control_planes;
        let lacks_control_plane = !control_planes.is_empty()
            && control_planes
                .iter()
                .all(|server| self.awaiting_operator.contains(server));
        self.runnable().all(|(step, _)| {
            let needs_control_plane =
                step.action.runs_on() == RunsOn::ControlPlane || step.action.spec().needs_token;
            self.awaiting_operator.contains(&step.target)
                || (needs_control_plane && lacks_control_plane)
        })
    }

    /// Returns a step's display state. Steps that will never run are not shown as pending or
    /// retrying.
    pub fn step_status(&self, step: &Step, progress: &StepProgress) -> StepStatus {
        let ended = !self.is_open();
        let will_not_apply = ended || self.step_direction(step) != Direction::Forward;
        let abandoned = match self.rollback_cause() {
            Some(RollbackCause::Cancel) => StepStatus::Cancelled,
            _ => StepStatus::Abandoned,
        };

        match progress.state {
            StepState::Pending if will_not_apply => StepStatus::NotStarted,
            StepState::Pending => StepStatus::Pending,
            // The initial check was inconclusive, so nothing was applied.
            StepState::Retrying { .. } if will_not_apply && progress.attempt == 0 => {
                StepStatus::NotStarted
            }
            StepState::Retrying { .. } if will_not_apply => abandoned,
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
            StepState::Failed { .. } => step.policy.on_failure == OnFailure::Proceed,
            _ => false,
        }
    }

    /// Returns whether an apply or undo attempt is running.
    pub const fn is_active(&self) -> bool {
        matches!(self.state, StepState::Running | StepState::Undoing)
    }

    /// Returns whether an apply attempt is running or waits to be retried.
    const fn is_being_applied(&self) -> bool {
        matches!(self.state, StepState::Running | StepState::Retrying { .. })
    }

    /// Returns the earliest time of the next attempt, if the apply or undo waits to be retried.
    const fn retry_at(&self) -> Option<Timestamp> {
        match self.state {
            StepState::Retrying { after, .. } | StepState::UndoRetrying { after, .. } => {
                Some(after)
            }
            _ => None,
        }
    }

    /// Returns the messages of the failed attempts that were retried, oldest first.
    pub fn failures(&self, verb: ScriptVerb) -> &[String] {
        match verb {
            ScriptVerb::Undo => &self.undo_failures,
            _ => &self.apply_failures,
        }
    }

    fn start(&mut self, attempt: u32, executor: Option<ServerName>, at: Timestamp) {
        self.credit_queue_time(at);
        self.started_at.get_or_insert(at);
        self.attempt = attempt;
        self.attempt_times.push(at);
        self.executor = executor;
        self.state = StepState::Running;
    }

    fn start_undo(&mut self, attempt: u32, executor: Option<ServerName>, at: Timestamp) {
        self.credit_queue_time(at);
        self.undo_started_at.get_or_insert(at);
        self.attempt = attempt;
        self.executor = executor;
        self.state = StepState::Undoing;
    }

    fn verify(&mut self, at: Timestamp) {
        self.state = StepState::Verified;
        self.last_error = None;
        self.waiting_for = None;
        self.ended_at = Some(at);
    }

    /// Records why an apply or undo attempt has ended, and when the next one is due.
    fn schedule_retry(&mut self, reason: Diagnostic, after: Timestamp) {
        let is_failure = reason.kind == ErrorKind::StepFailed;
        if self.state == StepState::Undoing {
            if is_failure {
                self.undo_failures.push(reason.message.clone());
            }
            self.state = StepState::UndoRetrying { reason, after };
            return;
        }

        if is_failure {
            self.apply_failures.push(reason.message.clone());
        }
        if reason.kind == ErrorKind::InProgress {
            // Nothing has failed: the script only needs more time.
            self.waiting_for = Some(reason.message.clone());
            self.last_error = None;
        } else {
            self.last_error = Some(reason.clone());
        }
        self.state = StepState::Retrying { reason, after };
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

    /// Returns how long the step's retry has been due at `at`.
    fn queue_time(&self, at: Timestamp) -> SignedDuration {
        match self.retry_at() {
            Some(due) => at.duration_since(due).max(SignedDuration::ZERO),
            None => SignedDuration::ZERO,
        }
    }

    /// Gives an unfinished apply or undo its full timeout again, counted from `at`.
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

    /// Postpones the deadline. `grace` covers only the apply, so an undo moves its start instead.
    fn extend_deadline(&mut self, time: SignedDuration) {
        if matches!(
            self.state,
            StepState::Undoing | StepState::UndoRetrying { .. }
        ) {
            if let Some(started_at) = &mut self.undo_started_at {
                *started_at = started_at.checked_add(time).unwrap_or(*started_at);
            }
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
                | EventKind::Superseded { .. }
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
