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
        let (unit, label) = match self.max.as_secs() {
            // Keeps the final countdown moving.
            ..20 => (1, "s"),
            20..100 => (10, "s"),
            _ => (60, "min"),
        };
        let round = |it: SignedDuration| (it.as_secs() + unit / 2) / unit;
        // Remaining work is never shown as zero.
        let (min, max) = (round(self.min).max(1), round(self.max).max(1));
        let shown = |n: i64| if label == "s" { n * unit } else { n };
        if min == max {
            format!("{} {label}", shown(max))
        } else {
            format!("{}-{} {label}", shown(min), shown(max))
        }
    }
}

impl StepTimings {
    /// Samples the most recent runs, or the most recent before `until`.
    pub fn from_runs(runs: &BTreeMap<RunId, Run>, until: Option<RunId>) -> Self {
        let before = |run: &&Run| until.is_none_or(|id| run.id() < id);
        let newest = runs.values().rev().filter(before).take(SAMPLED_RUNS);
        newest.fold(Self::default(), Self::with_run)
    }

    /// Adds the finished steps of `run`, which may still be open.
    pub fn with_run(mut self, run: &Run) -> Self {
        for (step, progress) in run.progress() {
            if progress.state == StepState::Verified
                && progress.grace < MAX_SAMPLE_GRACE
                // A retried drain was waiting for a PDB.
                && (!step.evicts() || progress.attempt == 1)
                && (progress.changes || step.action.spec().waits_only)
                && let (Some(started_at), Some(ended)) = (progress.started_at, progress.ended_at)
            {
                let all = self.samples.entry(step.action).or_default();
                all.push(ended.duration_since(started_at));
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
        critical_path(&run.plan().steps, |step| {
            let progress = run.progress_of(step.id)?;
            if run.direction(&step.target) != Direction::Forward {
                return Some(Estimate::ZERO);
            }
            self.remaining_for_step(step.action, progress, now)
        })
        // A run that is stalled before a step starts would otherwise keep the same estimate.
        .filter(|estimate| {
            run.has_active_step()
                || now.duration_since(run.last_event_at) <= estimate.max.max(MAX_SAMPLE_GRACE)
        })
    }

    fn for_action(&self, action: Action) -> Option<Estimate> {
        let all = self.samples.get(&action)?;
        Some(Estimate {
            min: *all.iter().min()?,
            max: *all.iter().max()?,
        })
    }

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
    let mut ends: Vec<Estimate> = Vec::with_capacity(steps.len());
    let mut kubectl_time = Estimate::ZERO;
    for (at, step) in steps.iter().enumerate() {
        let own = estimate(step)?;
        if step.action.runs_on() == RunsOn::ControlPlane {
            kubectl_time.min += own.min;
            kubectl_time.max += own.max;
        }
        let before = steps[..at]
            .iter()
            .zip(&ends)
            .filter(|(other, _)| step.needs.contains(&other.id) || other.target == step.target);
        let from = before.fold(Estimate::ZERO, |latest, (_, end)| Estimate {
            min: latest.min.max(end.min),
            max: latest.max.max(end.max),
        });
        ends.push(Estimate {
            min: from.min + own.min,
            max: from.max + own.max,
        });
    }
    let latest = |estimate: fn(&Estimate) -> SignedDuration| ends.iter().map(estimate).max();
    Some(Estimate {
        min: latest(|it| it.min)?.max(kubectl_time.min / i32::from(MAX_KUBECTL_STEPS)),
        max: latest(|it| it.max)?.max(kubectl_time.max / i32::from(MAX_KUBECTL_STEPS)),
    })
}
