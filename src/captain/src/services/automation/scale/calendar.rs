//! The part of autoscale that follows schedules. It acts in every mode, because an operator has confirmed
//! each schedule.

use jiff::SignedDuration;
use pooldeck_model::{ServerName, hint, pool::schedule::Limits, suggest};
use pooldeck_planner::plan::{
    format,
    pods::PodRequirement,
    sizing::{
        forecast::CapacityForecast,
        reach_target,
        workers::{Budget, Worker},
    },
};
use pooldeck_state::store::decision::Verdict;

use super::{Blockers, Demand, MAX_LISTED, Response, Scaler, Simulation, Trigger};

/// How long before a scheduled minimum starts an alert says that it cannot be met.
const NOTICE: SignedDuration = SignedDuration::from_hours(24);

/// The result of looking for a worker to drain.
enum Removal<'a> {
    Possible(&'a ServerName),
    /// Says why the first candidate stays.
    Blocked(String),
    /// There are no candidates, or no simulation was left for the first.
    NoCandidate,
}

impl Scaler<'_, '_> {
    /// Returns the scheduled minimum and the size to which the pool returns, if they are not met.
    pub(super) fn scheduled_demands(&self, spares: &[Worker<'_>], budget: Budget) -> Vec<Demand> {
        let scaling = &self.scaling;
        let mut demands = Vec::new();

        if let Some(shortfall) = scaling.shortfall(&scaling.schedulable) {
            let reason = format!(
                "for schedule {}, the pool {shortfall}",
                format::list(&scaling.target.limits.raised_by, MAX_LISTED)
            );
            let selected = scaling.select_for_schedules(spares, budget);
            demands.push(Demand::new(reason, &selected, Trigger::Schedule));
        }

        if let Some(missing) = scaling.missing_after_schedule() {
            let selected = scaling.select(missing, spares, budget);
            demands.push(Demand::new(
                self.describe_return(),
                &selected,
                Trigger::Schedule,
            ));
        }

        demands
    }

    /// Says why the pool gives up or regains what a schedule has changed.
    fn describe_return(&self) -> String {
        let target = &self.scaling.target;
        match target.limits.raised_by.first() {
            Some(name) => format!("the pool returns to its size during schedule {name}"),
            None => format!(
                "a schedule has ended, and the pool returns to {}",
                format::amount(self.pool.base_size().minimum())
            ),
        }
    }

    /// Returns a verdict if a scheduled maximum is what keeps the pool from growing. Pending pods are then
    /// expected, and raise no alert of autoscale.
    pub(super) fn held_at_maximum(&self, reason: &str, spares: &[Worker<'_>]) -> Option<Verdict> {
        let name = self.scaling.target.limits.lowered_by.first()?;

        // The maximum is not the obstacle if it has room for a server like a spare or a member.
        let members = &self.scaling.members;
        let room = self
            .scaling
            .target
            .limits
            .max
            .saturating_sub(reach_target::total(members));
        let mut servers = spares.iter().chain(members);
        if servers.any(|(_, size)| room.covers(*size)) {
            return None;
        }

        let reason = format!("{reason}, but schedule {name} limits the pool");
        if self.scaling.shortfall(members).is_some() {
            // The maximum keeps the pool from reaching a scheduled minimum.
            return Some(Verdict::blocked(reason, "raise that schedule's maximum"));
        }
        Some(Verdict::idle(reason))
    }

    /// Removes a worker while the schedulable ones are above a scheduled maximum.
    pub(super) fn shrink_to_maximum(&self, blockers: &mut Blockers) -> Option<Verdict> {
        let amount = self.scaling.excess().format_nonzero()?;
        let schedule = self.scaling.target.limits.lowered_by.first()?;
        let reason = format!("the pool is {amount} above the maximum of schedule {schedule}");

        let workers = self.scaling.above_maximum();
        let verdict = match self.first_removable(workers, PodRequirement::MayStayPending, blockers)
        {
            Removal::Possible(name) => {
                self.remove(name, Trigger::Schedule, format!("{reason}: remove {name}"))
            }
            Removal::Blocked(obstacle) => blocked_drain(&format!("{reason}, but {obstacle}")),
            Removal::NoCandidate => {
                blocked_drain(&format!("{reason}, but no worker can be removed"))
            }
        };
        Some(verdict)
    }

    /// Removes a worker that only a schedule needed, once its pods fit elsewhere.
    pub(super) fn release_surplus(&self, blockers: &mut Blockers) -> Option<Verdict> {
        let workers = self.scaling.surplus();
        let reason = self.describe_return();
        match self.first_removable(workers, PodRequirement::MustReschedule, blockers) {
            Removal::Possible(name) => {
                Some(self.remove(name, Trigger::Schedule, format!("{reason}: remove {name}")))
            }
            Removal::Blocked(obstacle) => Some(Verdict::idle(format!("{reason}, but {obstacle}"))),
            Removal::NoCandidate => None,
        }
    }

    /// Finds the first of `workers` that can be drained.
    fn first_removable<'a>(
        &self,
        workers: impl IntoIterator<Item = &'a ServerName>,
        eviction: PodRequirement,
        blockers: &mut Blockers,
    ) -> Removal<'a> {
        let mut first_obstacle = None;
        for name in workers {
            let obstacle = match self.removal_obstacle(name) {
                Some(obstacle) => obstacle,
                None => match self.simulate_removal(name, eviction, blockers) {
                    Simulation::Removable => return Removal::Possible(name),
                    Simulation::Blocked(obstacle) => obstacle,
                    Simulation::LimitReached => break,
                },
            };
            first_obstacle.get_or_insert(format!("{name} stays: {obstacle}"));
        }

        first_obstacle.map_or(Removal::NoCandidate, Removal::Blocked)
    }

    /// Reports a minimum that starts soon and that the spares or a quota will not allow.
    pub(super) fn warn_of_shortage(&self) -> Option<Verdict> {
        let pool = self.pool;
        let now = self.scan.now;
        // The forecast covers the whole fleet, so it is built only if a schedule needs it.
        let mut forecast = None;

        for (name, schedule) in &pool.schedules {
            if let Some(window) = &schedule.during
                && let Err(error) = window.next(now)
            {
                return Some(Verdict::blocked(
                    format!("schedule {name}: {}", error.message),
                    error.hint.unwrap_or_default(),
                ));
            }

            if !schedule.has_minimum() {
                continue;
            }
            let next_start = schedule
                .periods(now..now + NOTICE)
                .map(|period| period.start)
                .find(|start| now < *start);
            let Some(start) = next_start else {
                continue;
            };

            let prediction = forecast
                .get_or_insert_with(|| CapacityForecast::new(&self.scan.context))
                .at(start);
            if let Some(problem) = &prediction.pools[&pool.name].shortfall {
                return Some(Verdict::blocked(
                    format!(
                        "when schedule {name} starts on {}, the pool {problem}",
                        start.strftime("%a %R UTC")
                    ),
                    "see `pooldeck fleet capacity`; enable more servers, raise a quota, or schedule a lower maximum for another pool",
                ));
            }
        }
        None
    }

    /// Describes what a pool without autoscaling is waiting for.
    pub(super) fn describe_calendar(&self) -> Response {
        let Limits {
            raised_by,
            lowered_by,
            ..
        } = &self.scaling.target.limits;
        if let Some(name) = raised_by.iter().chain(lowered_by).next() {
            let reason = format!("the pool has the size of schedule {name}");
            return (Trigger::Schedule, Verdict::idle(reason));
        }

        let starts = self.pool.schedules.iter().filter_map(|(name, schedule)| {
            let start = schedule.next(self.scan.now)?.start;
            Some((start, name))
        });
        let Some((due, name)) = starts.min() else {
            return (Trigger::Schedule, Verdict::idle("no schedule applies"));
        };
        let verdict = Verdict {
            due: Some(due),
            ..Verdict::idle(format!("schedule {name} starts"))
        };
        (Trigger::Schedule, verdict)
    }
}

/// Returns the verdict for a drain that a schedule calls for, but that cannot start.
fn blocked_drain(reason: &str) -> Verdict {
    Verdict::blocked(
        reason,
        hint!(
            "this is never forced; move the pods, or drain the worker yourself with {}",
            suggest!("pool resize")
        ),
    )
}
