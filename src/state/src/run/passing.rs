//! Describes an open run for the table of [`pooldeck_model::fleet::open_run`], and ends a run that
//! another has superseded.

use pooldeck_model::{RunId, ServerName, fleet::open_run::OpenRun};
use pooldeck_planner::{plan::StateChange, steps::NodeEffect};

use super::{EventKind, Outcome, Run, StepState};

impl Run {
    /// Describes the run for the planner, or returns `None` if it has ended.
    pub fn as_open(&self) -> Option<OpenRun> {
        if !self.is_open() {
            return None;
        }
        let plan = self.plan();
        let policy = &plan.policy;

        let mut moving = &policy.joining | &policy.leaving;
        moving.extend(policy.rejoins.clone());

        // The steps of a paused run finish, which matters only if it is passed and not superseded.
        let is_idle = self.is_waiting() || (policy.power.is_some() && self.paused.is_some());

        // A released server is free for other runs, unless a next plan may still need it.
        if is_idle && plan.next.is_none() {
            moving.retain(|name| !self.has_released(name));
        }

        let force_removed = plan
            .steps
            .iter()
            .filter(|step| step.policy.on_success.contains(&StateChange::ForceRemove))
            .map(|step| &step.target)
            .filter(|name| moving.contains(*name) && !self.reverted.contains_key(*name))
            .cloned()
            .collect();

        let powered_on = self
            .progress()
            .filter(|(step, progress)| {
                step.effect() == NodeEffect::PowersOn && progress.attempt > 0
            })
            .map(|(step, _)| step.target.clone())
            .collect();

        Some(OpenRun {
            kind: plan.run_kind(),
            is_idle,
            pools: plan.pools().map(|pool| pool.name.clone()).collect(),
            moving,
            force_removed,
            powered_on,
        })
    }

    /// Returns whether the server has become a spare or is pending cleanup.
    fn has_released(&self, server: &ServerName) -> bool {
        self.steps_on(server).any(|(step, progress)| {
            let changes = match progress.state {
                StepState::Verified => &step.policy.on_success,
                StepState::Undone => &step.policy.on_undo,
                _ => return false,
            };
            changes.contains(&StateChange::Release) || changes.contains(&StateChange::ForceRemove)
        })
    }

    /// Returns the events that end a run at once, because the run `by` takes its place.
    pub const fn superseding_events(by: RunId) -> [EventKind; 2] {
        let outcome = Outcome::Cancelled;
        [EventKind::Superseded { by }, EventKind::Ended { outcome }]
    }

    /// Applies [`EventKind::Superseded`]. The captain stops the attempts that are in progress.
    pub(super) fn abandon_steps(&mut self, by: RunId) {
        for progress in &mut self.steps {
            if progress.is_active() || progress.retry_at().is_some() {
                progress.state = StepState::Pending;
            }
        }

        self.paused = None;
        self.waiting.clear();
        self.awaiting_operator.clear();
        self.superseded_by = Some(by);
    }
}
