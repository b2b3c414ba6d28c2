//! The progress of a run as a table of servers by phase.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Diagnostic, ErrorKind, ServerName};
use pooldeck_planner::plan::{Phase, Step, StepId, StepScope};

use super::Health;
use crate::run::{BlockedDrain, Direction, HeldStep, Outcome, Run, StepProgress, StepState};

/// The state of one server in one phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PhaseState {
    Pending,
    /// Includes expected waits, such as for a reboot or for pods to terminate.
    Running,
    /// The previous attempt ended with an error.
    Retrying,
    /// Blocked until an operator acts or an external condition changes.
    Waiting,
    Done,
    /// An operator skipped a check in this phase with `run resolve ... force`, so it was not verified.
    Forced,
    /// Also after the failed step was undone.
    Failed,
    Undoing,
    Undone,
    /// Unfinished, and will not run.
    Skipped,
}

impl PhaseState {
    /// Returns a symbol one terminal cell wide.
    pub const fn symbol(self) -> &'static str {
        match self {
            Self::Pending => "·",
            Self::Running => "◐",
            Self::Retrying | Self::Waiting => "▲",
            Self::Done => "✓",
            Self::Forced => "!",
            Self::Failed => "✕",
            Self::Undoing | Self::Undone => "↶",
            Self::Skipped => "-",
        }
    }

    pub const fn label(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Waiting => "waiting",
            Self::Done => "done",
            Self::Forced => "forced",
            Self::Failed => "failed",
            Self::Undoing => "undoing",
            Self::Undone => "undone",
            Self::Skipped => "skipped",
        }
    }

    pub const fn health(self) -> Health {
        match self {
            Self::Pending | Self::Undone | Self::Skipped => Health::Disabled,
            Self::Running | Self::Undoing => Health::Changing,
            Self::Retrying | Self::Waiting | Self::Forced => Health::Degraded,
            Self::Done => Health::Ok,
            Self::Failed => Health::Down,
        }
    }

    /// Of several states, the one with the highest priority is shown.
    pub const fn priority(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Forced => 1,
            Self::Skipped => 2,
            Self::Pending => 3,
            Self::Undone => 4,
            Self::Running => 5,
            Self::Undoing => 6,
            Self::Retrying => 7,
            Self::Waiting => 8,
            Self::Failed => 9,
        }
    }

    const fn is_active(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Retrying | Self::Waiting | Self::Undoing
        )
    }
}

/// One server in one phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PhaseCell {
    pub state: PhaseState,
    /// Total time of the phase's steps. `None` before they start and once they are undone.
    pub elapsed: Option<SignedDuration>,
}

/// One row of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerProgress {
    pub name: ServerName,
    /// One per [`RunProgress::phases`]. `None` if the server has no step in that phase.
    pub cells: Vec<Option<PhaseCell>>,
    /// The most relevant step: failed, else active, else the last one started.
    pub step: Option<StepId>,
    /// Why the server failed, retries, waits, or was skipped or reverted. Always has a hint.
    pub error: Option<Diagnostic>,
}

/// The progress of an open or finished run. A pruned run has no phases or servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunProgress {
    /// In the order in which a server passes through them.
    pub phases: Vec<Phase>,
    /// The share of verified steps, weighted by timeout as a proxy for duration.
    /// 100 only if the run has succeeded.
    pub percent: u8,
    pub elapsed: SignedDuration,
    /// In plan order, with the servers that join or leave first.
    pub servers: Vec<ServerProgress>,
}

impl RunProgress {
    pub fn new(run: &Run, now: Timestamp) -> Self {
        let now = if run.is_open() {
            now
        } else {
            run.last_event_at
        };
        let (phases, policy) = (run.plan().phases(), &run.plan().policy);
        let mut by_server: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (step, progress) in run.progress() {
            by_server
                .entry(&step.target)
                .or_default()
                .push((step, progress));
        }
        let mut rows: Vec<_> = by_server.into_iter().collect();
        rows.sort_by_cached_key(|(name, steps)| {
            let moves = policy.joining.contains(*name) || policy.leaving.contains(*name);
            (!moves, steps.first().map(|(step, _)| step.id))
        });
        let blocked: BTreeMap<_, _> = run.blocked_drains().map(|it| (it.server, it)).collect();
        let held: Vec<_> = run.held_steps().collect();
        let servers = rows.iter().map(|(name, steps)| {
            let wait = run.waiting.get(*name).filter(|_| run.is_open()).cloned();
            let wait = wait.or_else(|| Some(blocked_error(run, blocked.get(name)?)));
            let is_running = |it: &&HeldStep<'_>| run.paused.is_none() && it.step.target == **name;
            let wait = wait.or_else(|| Some(run.explain_hold(held.iter().find(is_running)?)));
            ServerProgress::new(run, name, steps, wait, &phases, now)
        });
        let weight = |(step, _): (&Step, &StepProgress)| u64::from(step.timeout_s.min(600));
        let total: u64 = run.progress().map(weight).sum();
        let verified: u64 = run
            .progress()
            .filter(|(_, it)| it.state == StepState::Verified)
            .map(weight)
            .sum();
        Self {
            percent: match run.outcome {
                Some(Outcome::Succeeded | Outcome::Degraded(_)) => 100,
                _ => u8::try_from(verified * 100 / total.max(1)).map_or(99, |it| it.min(99)),
            },
            elapsed: now
                .duration_since(run.record.accepted)
                .max(SignedDuration::ZERO),
            servers: servers.collect(),
            phases,
        }
    }
}

impl ServerProgress {
    /// `wait` is the reason why the server's next step cannot proceed.
    fn new(
        run: &Run,
        name: &ServerName,
        steps: &[(&Step, &StepProgress)],
        wait: Option<Diagnostic>,
        phases: &[Phase],
        now: Timestamp,
    ) -> Self {
        let forward = run.is_open() && run.direction(name) == Direction::Forward;
        let mut views: Vec<_> = steps
            .iter()
            .map(|&(step, progress)| StepView::new(run, step, progress, forward))
            .collect();
        let is_next =
            |it: &&mut StepView<'_>| it.state.is_active() || it.state == PhaseState::Pending;
        if wait.is_some()
            && let Some(next) = views.iter_mut().find(is_next)
        {
            next.state = PhaseState::Waiting;
        }
        let cell = |phase: &Phase| {
            let views = views.iter().filter(|it| it.step.action.phase() == *phase);
            let state = views
                .clone()
                .map(|it| it.state)
                .max_by_key(|it| it.priority())?;
            let elapsed = views
                .filter_map(|it| it.elapsed(now))
                .reduce(SignedDuration::saturating_add);
            let undone = matches!(state, PhaseState::Undoing | PhaseState::Undone);
            Some(PhaseCell {
                state,
                elapsed: elapsed.filter(|_| !undone),
            })
        };
        let relevant = views
            .iter()
            .filter(|it| it.state.is_active() || it.state == PhaseState::Failed)
            // A failed undo is more urgent than the failure that caused it.
            .max_by_key(|it| {
                (
                    it.state.priority(),
                    matches!(it.progress.state, StepState::UndoFailed { .. }),
                )
            })
            .or_else(|| views.iter().rfind(|it| it.progress.started_at.is_some()));
        let mut error = wait
            .or_else(|| relevant?.error())
            .or_else(|| run.skipped.get(name).or(run.reverted.get(name)).cloned());
        if let Some(error) = &mut error {
            error
                .hint
                .get_or_insert_with(|| format!("see `pooldeck run logs {}`", run.id()).into());
        }
        Self {
            name: name.clone(),
            cells: phases.iter().map(cell).collect(),
            step: relevant.map(|it| it.step.id),
            error,
        }
    }
}

/// A step and the state that is shown for it.
struct StepView<'a> {
    step: &'a Step,
    progress: &'a StepProgress,
    state: PhaseState,
}

impl<'a> StepView<'a> {
    /// `forward` says whether the steps of the target are still applied.
    fn new(run: &Run, step: &'a Step, progress: &'a StepProgress, forward: bool) -> Self {
        let forward = forward || step.policy.scope == StepScope::Pool && run.rollback.is_none();
        // The first check of a step is not journaled. The phase must not look idle during it.
        let continues_phase = || {
            let is_done = |id: &StepId| {
                run.plan().step(*id).is_some_and(|it| {
                    it.target == step.target && it.action.phase() == step.action.phase()
                }) && run
                    .progress_of(*id)
                    .is_some_and(|it| it.state == StepState::Verified)
            };
            run.paused.is_none() && !step.needs.is_empty() && step.needs.iter().all(is_done)
        };
        let state = match progress.state {
            StepState::Failed { .. } | StepState::UndoFailed { .. } => PhaseState::Failed,
            _ if progress.has_failed => PhaseState::Failed,
            StepState::Verified if run.force_times(step).next().is_some() => PhaseState::Forced,
            StepState::Verified => PhaseState::Done,
            StepState::Undone => PhaseState::Undone,
            _ if !run.is_open() => PhaseState::Skipped,
            StepState::Undoing | StepState::UndoRetrying { .. } => PhaseState::Undoing,
            StepState::Pending | StepState::Retrying { .. } if !forward => PhaseState::Skipped,
            StepState::Pending if !continues_phase() => PhaseState::Pending,
            _ if progress.last_error.is_some() => PhaseState::Retrying,
            _ => PhaseState::Running,
        };
        Self {
            step,
            progress,
            state,
        }
    }

    fn elapsed(&self, now: Timestamp) -> Option<SignedDuration> {
        let progress = self.progress;
        // An undo overwrites the end time.
        let start = progress
            .started_at
            .filter(|_| progress.undo_started_at.is_none())?;
        let end = progress
            .ended_at
            .or(self.state.is_active().then_some(now))?;
        Some(end.duration_since(start).max(SignedDuration::ZERO))
    }

    fn error(&self) -> Option<Diagnostic> {
        let mut error = match (&self.progress.state, self.state) {
            (StepState::UndoFailed { reason } | StepState::UndoRetrying { reason, .. }, _) => {
                reason.clone().context("rollback")
            }
            (_, PhaseState::Failed | PhaseState::Retrying) => self.progress.last_error.clone()?,
            _ => return None,
        };
        error
            .hint
            .get_or_insert_with(|| self.step.action.spec().hint.into());
        Some(error)
    }
}

fn blocked_error(run: &Run, drain: &BlockedDrain<'_>) -> Diagnostic {
    let pods = drain.pods.iter().map(ToString::to_string);
    let message = format!("blocked by {}", drain.causes());
    Diagnostic::new(ErrorKind::FailedPrecondition, message)
        .with_cause(pods.collect::<Vec<_>>().join("\n"))
        .with_hint(run.answer_hint(drain))
}
