//! Estimates durations from earlier runs. There is no estimate if any step has never been measured.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::RunId;
use pooldeck_planner::{
    ops::Plan,
    plan::{Action, RunsOn, Step},
};

use super::{Direction, Run, StepProgress, StepState};

/// Only recent runs are sampled, because the fleet changes.
const SAMPLED_RUNS: usize = 30;

/// The range of an estimated duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Estimate {
    /// If every step matches its fastest sample.
    pub min: SignedDuration,
    /// If every step matches its slowest sample.
    pub max: SignedDuration,
}

/// A longer deadline extension indicates a pause or outage, which would distort the sample.
const MAX_SAMPLE_GRACE: SignedDuration = SignedDuration::from_secs(10);

/// Step durations measured in earlier runs.
#[derive(Debug, Clone, Default)]
pub struct StepTimings {
    samples: BTreeMap<Action, Vec<SignedDuration>>,
}

impl Estimate {
    const ZERO: Self = Self {
        min: SignedDuration::ZERO,
        max: SignedDuration::ZERO,
    };

    /// Formats the range as `6-11 min`, `40-50 s` or `7 s`.
    pub fn describe(self) -> String {
        let (precision_s, unit_s, label) = match self.max.as_secs() {
            // Keeps the final countdown moving.
            ..20 => (1, 1, "s"),
            20..100 => (10, 1, "s"),
            _ => (60, 60, "min"),
        };

        let min = round_seconds(self.min, precision_s) / unit_s;
        let max = round_seconds(self.max, precision_s) / unit_s;
        if min == max {
            format!("{max} {label}")
        } else {
            format!("{min}-{max} {label}")
        }
    }
}

impl StepTimings {
    /// Samples the most recent runs, or the most recent before `until`.
    pub fn from_runs(runs: &BTreeMap<RunId, Run>, until: Option<RunId>) -> Self {
        runs.values()
            .rev()
            .filter(|run| until.is_none_or(|id| run.id() < id))
            .take(SAMPLED_RUNS)
            .fold(Self::default(), Self::with_run)
    }

    /// Adds the finished steps of `run`, which may still be open.
    pub fn with_run(mut self, run: &Run) -> Self {
        for (step, progress) in run.progress() {
            if progress.state == StepState::Verified
                && progress.grace < MAX_SAMPLE_GRACE
                // A retried drain was waiting for a PDB.
                && (!step.evicts() || progress.attempt == 1)
                // A step that was already satisfied did none of its usual work.
                && (progress.changes || step.action.spec().waits_only)
                && let Some(started_at) = progress.started_at
                && let Some(ended_at) = progress.ended_at
            {
                let samples = self.samples.entry(step.action).or_default();
                samples.push(ended_at.duration_since(started_at));
            }
        }
        self
    }

    /// Estimates a whole plan. `None` if one of its actions has no sample.
    pub fn for_plan(&self, plan: &Plan) -> Option<Estimate> {
        critical_path(&plan.steps, |step| self.for_action(step.action))
    }

    /// Estimates the remaining time of an open run. `None` if unknown or if the run is waiting.
    pub fn remaining(&self, run: &Run, now: Timestamp) -> Option<Estimate> {
        let progressing = run.is_open()
            && run.paused.is_none()
            && run.rollback.is_none()
            && run.waiting.is_empty()
            && run.blocked_drains().next().is_none()
            && run.held_steps().next().is_none();
        if !progressing {
            return None;
        }

        let estimate = critical_path(&run.plan().steps, |step| {
            let progress = run.progress_of(step.id)?;
            if run.direction(&step.target) != Direction::Forward {
                return Some(Estimate::ZERO);
            }
            self.remaining_for_step(step.action, progress, now)
        })?;

        // A run that is stalled before a step starts would otherwise keep the same estimate.
        let is_stalled = !run.has_active_step()
            && now.duration_since(run.last_event_at) > estimate.max.max(MAX_SAMPLE_GRACE);
        if is_stalled {
            return None;
        }
        Some(estimate)
    }

    fn for_action(&self, action: Action) -> Option<Estimate> {
        let all = self.samples.get(&action)?;
        Some(Estimate {
            min: *all.iter().min()?,
            max: *all.iter().max()?,
        })
    }

    /// Estimates how much longer a step takes, given the time that it has already spent.
    fn remaining_for_step(
        &self,
        action: Action,
        progress: &StepProgress,
        now: Timestamp,
    ) -> Option<Estimate> {
        if matches!(
            progress.state,
            StepState::Verified | StepState::Failed { .. }
        ) {
            return Some(Estimate::ZERO);
        }

        let total = self.for_action(action)?;
        let spent = progress
            .started_at
            .map_or(SignedDuration::ZERO, |started_at| {
                now.duration_since(started_at)
            });

        // A step that has exceeded its slowest sample cannot be estimated.
        let max = total
            .max
            .checked_sub(spent)
            .filter(SignedDuration::is_positive);
        if progress.started_at.is_some() && max.is_none() {
            return None;
        }

        Some(Estimate {
            min: (total.min - spent).max(SignedDuration::ZERO),
            max: max.unwrap_or(total.max),
        })
    }
}

/// Concurrent steps per control-plane host. Stays below sshd's default `MaxSessions` of 10.
pub const MAX_KUBECTL_STEPS: u8 = 6;

/// Returns the critical path through the steps, or the time that the kubectl concurrency limit
/// imposes if that is longer.
fn critical_path(steps: &[Step], estimate: impl Fn(&Step) -> Option<Estimate>) -> Option<Estimate> {
    // A plan lists each step after those that it needs, so one pass finds every end time.
    let mut ends: Vec<Estimate> = Vec::with_capacity(steps.len());
    let mut kubectl_time = Estimate::ZERO;
    for (index, step) in steps.iter().enumerate() {
        let duration = estimate(step)?;
        if step.action.runs_on() == RunsOn::ControlPlane {
            kubectl_time.min += duration.min;
            kubectl_time.max += duration.max;
        }

        // A server runs one step at a time, so its earlier steps count as dependencies.
        let mut start = Estimate::ZERO;
        for (earlier, end) in steps[..index].iter().zip(&ends) {
            if step.needs.contains(&earlier.id) || earlier.target == step.target {
                start.min = start.min.max(end.min);
                start.max = start.max.max(end.max);
            }
        }
        ends.push(Estimate {
            min: start.min + duration.min,
            max: start.max + duration.max,
        });
    }

    let fastest = ends.iter().map(|end| end.min).max()?;
    let slowest = ends.iter().map(|end| end.max).max()?;
    let concurrency = i32::from(MAX_KUBECTL_STEPS);
    Some(Estimate {
        min: fastest.max(kubectl_time.min / concurrency),
        max: slowest.max(kubectl_time.max / concurrency),
    })
}

/// Rounds to the nearest multiple of `precision_s` seconds, but never to zero, because work remains.
fn round_seconds(duration: SignedDuration, precision_s: i64) -> i64 {
    let multiples = (duration.as_secs() + precision_s / 2) / precision_s;
    multiples.max(1) * precision_s
}
