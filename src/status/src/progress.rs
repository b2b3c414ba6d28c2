//! The progress of a run as a table of servers by phase.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Diagnostic, ErrorKind, ServerName, shell};
use pooldeck_planner::plan::{Phase, Step, StepId, StepScope};
use pooldeck_state::run::{
    BlockedDrain, Direction, HeldStep, Outcome, Run, StepProgress, StepState,
};

use super::Health;

/// Keeps a step with a long timeout from dominating [`RunProgress::percent`].
const MAX_STEP_WEIGHT_SECONDS: u32 = 600;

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

    /// Ranks the states. Of several steps in one phase, the state with the highest rank is shown.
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
    /// Builds the table as of `now`, or as of the end of a finished run.
    pub fn new(run: &Run, now: Timestamp) -> Self {
        let now = if run.is_open() {
            now
        } else {
            run.last_event_at
        };
        let phases = run.plan().phases();
        let policy = &run.plan().policy;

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

        let blocked: BTreeMap<_, _> = run
            .blocked_drains()
            .map(|drain| (drain.server, drain))
            .collect();
        let held: Vec<_> = run.held_steps().collect();
        let mut servers = Vec::new();
        for (name, steps) in rows {
            let wait = wait_reason(run, name, blocked.get(name), &held);
            servers.push(ServerProgress::new(run, name, &steps, wait, &phases, now));
        }

        Self {
            percent: percent_done(run),
            elapsed: now
                .duration_since(run.record.accepted)
                .max(SignedDuration::ZERO),
            servers,
            phases,
        }
    }
}

/// Returns why the next step of a server cannot proceed. `drain` is its blocked drain, and `held`
/// has the held steps of the whole run.
fn wait_reason(
    run: &Run,
    name: &ServerName,
    drain: Option<&BlockedDrain<'_>>,
    held: &[HeldStep<'_>],
) -> Option<Diagnostic> {
    if run.is_open()
        && let Some(reason) = run.waiting.get(name)
    {
        return Some(reason.clone());
    }
    if let Some(drain) = drain {
        return Some(blocked_error(run, drain));
    }
    if run.paused.is_some() {
        return None;
    }

    let hold = held.iter().find(|hold| hold.step.target == *name)?;
    Some(run.explain_hold(hold))
}

/// Computes [`RunProgress::percent`].
fn percent_done(run: &Run) -> u8 {
    if matches!(run.outcome, Some(Outcome::Succeeded | Outcome::Degraded(_))) {
        return 100;
    }

    let mut total = 0;
    let mut verified = 0;
    for (step, progress) in run.progress() {
        let weight = u64::from(step.timeout_s.min(MAX_STEP_WEIGHT_SECONDS));
        total += weight;
        if progress.state == StepState::Verified {
            verified += weight;
        }
    }
    u8::try_from(verified * 100 / total.max(1)).map_or(99, |percent| percent.min(99))
}

impl ServerProgress {
    /// Builds the row of a server. `wait` is the reason why its next step cannot proceed.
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
        if wait.is_some()
            && let Some(next) = views
                .iter_mut()
                .find(|view| view.state.is_active() || view.state == PhaseState::Pending)
        {
            next.state = PhaseState::Waiting;
        }

        let relevant = most_relevant(&views);
        let mut error = wait
            .or_else(|| relevant?.error())
            .or_else(|| run.skipped.get(name).or(run.reverted.get(name)).cloned());
        if let Some(error) = &mut error {
            error.hint.get_or_insert_with(|| {
                format!("see {}", shell!("pooldeck run logs {}", run.id())).into()
            });
        }

        Self {
            name: name.clone(),
            cells: phases
                .iter()
                .map(|phase| phase_cell(&views, *phase, now))
                .collect(),
            step: relevant.map(|view| view.step.id),
            error,
        }
    }
}

/// Combines a server's steps in one phase. Returns `None` if it has none.
fn phase_cell(views: &[StepView<'_>], phase: Phase, now: Timestamp) -> Option<PhaseCell> {
    let in_phase = views
        .iter()
        .filter(|view| view.step.action.phase() == phase);
    let state = in_phase
        .clone()
        .map(|view| view.state)
        .max_by_key(|state| state.priority())?;

    let elapsed = match state {
        PhaseState::Undoing | PhaseState::Undone => None,
        _ => in_phase
            .filter_map(|view| view.elapsed(now))
            .reduce(SignedDuration::saturating_add),
    };
    Some(PhaseCell { state, elapsed })
}

/// Returns a failed step, else an active one, else the last one that has started.
fn most_relevant<'a>(views: &'a [StepView<'a>]) -> Option<&'a StepView<'a>> {
    let most_urgent = views
        .iter()
        .filter(|view| view.state.is_active() || view.state == PhaseState::Failed)
        .max_by_key(|view| {
            // A failed undo is more urgent than the failure that caused it.
            let undo_failed = matches!(view.progress.state, StepState::UndoFailed { .. });
            (view.state.priority(), undo_failed)
        });
    most_urgent.or_else(|| {
        views
            .iter()
            .rfind(|view| view.progress.started_at.is_some())
    })
}

/// Returns whether a pending step directly follows verified steps of the same server and phase.
///
/// The first check of a step is not journaled, and the phase must not look idle during it.
fn continues_phase(run: &Run, step: &Step) -> bool {
    if run.paused.is_some() || step.needs.is_empty() {
        return false;
    }

    step.needs.iter().all(|&id| {
        let is_same_cell = run.plan().step(id).is_some_and(|needed| {
            needed.target == step.target && needed.action.phase() == step.action.phase()
        });
        is_same_cell
            && run
                .progress_of(id)
                .is_some_and(|progress| progress.state == StepState::Verified)
    })
}

/// A step and the state that is shown for it.
struct StepView<'a> {
    step: &'a Step,
    progress: &'a StepProgress,
    state: PhaseState,
}

impl<'a> StepView<'a> {
    /// Derives the state to show. `forward` says whether the steps of the target are still applied.
    fn new(run: &Run, step: &'a Step, progress: &'a StepProgress, forward: bool) -> Self {
        // A step of the whole pool continues even if its target was skipped or reverted.
        let forward = forward || (step.policy.scope == StepScope::Pool && run.rollback.is_none());

        let state = match progress.state {
            StepState::Failed { .. } | StepState::UndoFailed { .. } => PhaseState::Failed,
            // A failure stays visible during and after the undo of its step.
            _ if progress.has_failed => PhaseState::Failed,
            StepState::Verified if run.force_times(step).next().is_some() => PhaseState::Forced,
            StepState::Verified => PhaseState::Done,
            StepState::Undone => PhaseState::Undone,
            // The remaining states are unfinished, and stay so once the run has ended.
            _ if !run.is_open() => PhaseState::Skipped,
            StepState::Undoing | StepState::UndoRetrying { .. } => PhaseState::Undoing,
            StepState::Pending | StepState::Retrying { .. } if !forward => PhaseState::Skipped,
            StepState::Pending if !continues_phase(run, step) => PhaseState::Pending,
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
        if progress.undo_started_at.is_some() {
            return None;
        }

        let start = progress.started_at?;
        let end = match progress.ended_at {
            Some(end) => end,
            None if self.state.is_active() => now,
            None => return None,
        };
        Some(end.duration_since(start).max(SignedDuration::ZERO))
    }

    /// Returns why the step or its undo has failed or is being retried, with a hint.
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
