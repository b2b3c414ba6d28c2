//! The state machine of a run: a plan plus the events recorded while executing it.
//!
//! This module performs no I/O. It decides which steps are ready, and the captain executes them.

mod activity;
pub mod answer;
pub mod drain;
pub mod estimate;
pub mod event;
pub mod manual;
mod membership;
mod policy;
mod prune;
mod resume;
mod rollback;
mod schedule;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::{
    activity::{RunActivity, STALE_AFTER, StepStatus},
    answer::{AnswerRequest, RecordedAnswer, Reply},
    drain::{BlockedDrain, BlockedPod, DrainReport},
    estimate::{Estimate, MAX_KUBECTL_STEPS, StepTimings},
    event::{Event, EventKind, Outcome, RollbackCause},
    membership::Departure,
    prune::PRUNED,
    resume::ResumePreview,
    rollback::Direction,
    schedule::{Job, MAX_RETRY_DELAY},
    state::IllegalEvent,
};
use crate::model::Diagnostic;
use crate::{
    model::{Epoch, FleetId, RunId, ServerName},
    plan::{Plan, Step, StepId, script::RunEnv},
    steps::NodeEffect,
};

/// The immutable part of a run, stored when its plan is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    pub id: RunId,
    /// Shared, because every event is validated on a clone of the run and a plan can have a
    /// thousand steps.
    pub plan: Arc<Plan>,
    /// The operator who confirmed the plan, as `user@host`.
    pub by: String,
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
    /// The latest report of each drain blocked by a PodDisruptionBudget (PDB).
    pub blocked: BTreeMap<StepId, DrainReport>,
    /// Operator answers, oldest first.
    pub answers: Vec<RecordedAnswer>,
    /// A suggested follow-up request for work that could not be done.
    pub proposed: Option<Diagnostic>,
    /// Who paused the run, and the reason.
    pub paused: Option<(String, String)>,
    pub paused_at: Option<Timestamp>,
    /// The cause of the rollback, and who started it.
    pub rollback: Option<(RollbackCause, String)>,
    /// The first permanent step failure. Kept after that step is undone, cleared if it is retried.
    pub failure: Option<Diagnostic>,
    /// Pauses, resumes, answers and cancellations, oldest first.
    pub interventions: Vec<Intervention>,
    pub outcome: Option<Outcome>,
    /// Number of events applied, which is also the next sequence number.
    pub events: usize,
    /// Time of the latest event.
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
    /// Past tense, for example `paused`.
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
            EventKind::Resumed { by } => (by, "resumed".to_owned()),
            EventKind::Answered { server, by, reply } => {
                (by, format!("resolved {server}: {}", reply.describe()))
            }
            EventKind::RollingBack { by, cause } => (
                by,
                match cause {
                    RollbackCause::Cancel => "cancelled",
                    RollbackCause::Rollback => "rolled back",
                    RollbackCause::Failure => "rolled back after a failure",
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

    /// Returns the script variables shared by all steps. The caller adds the controller's identity
    /// and the time.
    pub fn env(&self, fleet: &FleetId) -> RunEnv {
        let pool = self.plan().pool.as_ref().map(|pool| pool.name.clone());
        RunEnv {
            skipped: self.failed_to_join().cloned().collect(),
            reverted: self.reverted.keys().cloned().collect(),
            overridden: self.overridden_budgets(),
            ..RunEnv::new(fleet.clone(), self.id(), pool)
        }
    }

    /// Returns whether the run has not ended.
    pub const fn is_open(&self) -> bool {
        self.outcome.is_none()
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
}

/// Adds the step and its server to the reason for a failure.
fn step_failure(step: &Step, reason: &Diagnostic) -> Diagnostic {
    reason
        .clone()
        .context(format!("{} failed on {}", step.action.name(), step.target))
}
