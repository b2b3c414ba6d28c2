//! The part of autoscale that follows schedules and returns borrowed workers. It acts in every mode, because
//! an operator has confirmed each schedule and loan.

use jiff::SignedDuration;
use pooldeck_model::{Capacity, ServerName, hint, pool::schedule::Limits, suggest};
use pooldeck_planner::{
    ops::{Move, Resize},
    plan::{
        format,
        pods::{self, Eviction},
        sizing::{
            forecast::{self, Forecast},
            workers::{Budget, Worker},
        },
    },
};
use pooldeck_state::store::decision::Verdict;

use super::{Blockers, Demand, MAX_LISTED, Scaler, Simulation, Trigger};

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

impl<'a> Scaler<'_, 'a> {
    /// Returns the size that the pool regains now that a schedule has ended, or zero.
    pub(super) fn return_size(&self) -> Capacity {
        if self.pool.resized_by_schedule {
            self.pool.return_size()
        } else {
            Capacity::default()
        }
    }

    /// Returns the scheduled minimum and the size to which the pool returns, if they are not met.
    pub(super) fn scheduled_demands(&self, spares: &[Worker<'_>], budget: Budget) -> Vec<Demand> {
        let members = self.schedulable();
        let mut demands = Vec::new();

        if let Some(shortfall) = self.shortfall(&members) {
            let reason = format!(
                "for schedule {}, the pool {shortfall}",
                format::list(&self.limits.raised_by, MAX_LISTED)
            );
            let selected = forecast::select(
                Some(&self.pod_capacity),
                &self.limits,
                &members,
                spares,
                budget,
            );
            demands.push(Demand::new(reason, &selected, Trigger::Schedule));
        }

        // Under a scheduled maximum, a smaller spare could take the place of the worker that has just left.
        if self.limits.lowered_by.is_empty() && !self.capacity().covers(self.return_size()) {
            let reason = format!(
                "a schedule has ended, and the pool returns to {}",
                format::amount(self.pool.desired)
            );
            let selected =
                forecast::select_for_minimum(self.return_size(), self.capacity(), spares, budget);
            demands.push(Demand::new(reason, &selected, Trigger::Schedule));
        }

        demands
    }

    /// Describes how `workers` fall short of the scheduled minimum, if they do.
    fn shortfall(&self, workers: &[Worker<'_>]) -> Option<String> {
        forecast::shortfall(Some(&self.pod_capacity), &self.limits, workers)
    }

    /// Returns a verdict if a scheduled maximum is what keeps the pool from growing. Pending pods are then
    /// expected, and raise no alert of autoscale.
    pub(super) fn held_at_maximum(&self, reason: &str, spares: &[Worker<'_>]) -> Option<Verdict> {
        let name = self.limits.lowered_by.first()?;

        // The maximum is not the obstacle if it has room for a server like a spare or a member.
        let room = self.limits.max.saturating_sub(self.capacity());
        let mut servers = spares.iter().copied().chain(self.members());
        if servers.any(|(_, size)| room.covers(size)) {
            return None;
        }

        let reason = format!("{reason}, but schedule {name} limits the pool");
        if self.shortfall(&self.members()).is_some() {
            // The maximum keeps the pool from reaching a scheduled minimum.
            return Some(Verdict::blocked(reason, "raise that schedule's maximum"));
        }
        Some(Verdict::idle(reason))
    }

    /// Returns why a schedule or a loan needs the worker to stay.
    pub(super) fn reserved_by_calendar(&self, name: &ServerName) -> Option<String> {
        if let Some(loan) = self.pool.loans.get(name) {
            return Some(format!("it is borrowed from {}", loan.lender));
        }

        let schedule = self.limits.raised_by.first()?;
        let mut others = self.schedulable();
        others.retain(|(other, _)| *other != name);
        if self.shortfall(&others).is_some() {
            return Some(format!("schedule {schedule} needs it"));
        }
        None
    }

    /// Moves a borrowed worker back once its loan has ended, or removes it if the lender is gone.
    pub(super) fn end_loans(&self, blockers: &mut Blockers) -> Option<Verdict> {
        let pool = self.pool;
        let scan = &*self.scan;

        let due = pool
            .loans
            .iter()
            .filter(|(_, loan)| loan.until <= scan.now)
            .map(|(name, _)| name);
        let name = match self.first_removable(due, Eviction::MayStayPending, blockers) {
            Removal::Possible(name) => name,
            Removal::Blocked(obstacle) => {
                return Some(blocked_drain(&format!("a loan has ended, but {obstacle}")));
            }
            Removal::NoCandidate => return None,
        };

        let lender = &pool.loans[name].lender;
        let reason = format!("the loan of {name} from {lender} has ended");
        let Some(lender) = scan.snapshot.fleet.pools.get(lender) else {
            let request = Resize {
                remove: [name.clone()].into(),
                ..Resize::unchanged(pool.name.clone())
            };
            let reason = format!("{reason}, and that pool no longer exists: remove it");
            return Some(self.change(request, Trigger::Schedule, reason));
        };

        if let Some(run) = scan.snapshot.open_run_of(&lender.name) {
            return Some(Verdict::waiting(
                format!("{reason}; waiting for run {}", run.id()),
                None,
            ));
        }

        // A move that cannot start must not hold up the pool's other changes.
        let request = Move::one(name.clone(), pool.name.clone(), lender.name.clone());
        Some(match scan.plan(&request.clone().into()) {
            Ok(_) => self.change(
                request,
                Trigger::Schedule,
                format!("{reason}: move it back"),
            ),
            Err(error) => Verdict::blocked(
                format!("{reason}, but {}", error.summary()),
                error
                    .hint
                    .unwrap_or_else(|| format!("see `pooldeck pool show {}`", lender.name).into()),
            ),
        })
    }

    /// Removes a worker while the schedulable ones are above a scheduled maximum.
    pub(super) fn shrink_to_maximum(&self, blockers: &mut Blockers) -> Option<Verdict> {
        let excess = forecast::total(&self.schedulable()).saturating_sub(self.limits.max);
        let amount = excess.format_nonzero()?;
        let schedule = self.limits.lowered_by.first()?;
        let reason = format!("the pool is {amount} above the maximum of schedule {schedule}");

        // Removing a worker helps only if it has some of the resource that is in excess.
        let mut workers = self.emptiest_workers();
        workers.retain(|name| excess.min(self.pool.members[*name].capacity) != Capacity::default());

        let verdict = match self.first_removable(workers, Eviction::MayStayPending, blockers) {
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
    pub(super) fn return_to_desired(&self, blockers: &mut Blockers) -> Option<Verdict> {
        if !self.pool.resized_by_schedule {
            return None;
        }

        let working = forecast::total(&self.schedulable());
        let mut workers = self.emptiest_workers();
        workers.retain(|name| {
            working
                .saturating_sub(self.pool.members[*name].capacity)
                .covers(self.return_size())
        });

        let reason = format!(
            "a schedule has ended, and the pool returns to {}",
            format::amount(self.pool.desired)
        );
        match self.first_removable(workers, Eviction::MustReschedule, blockers) {
            Removal::Possible(name) => {
                Some(self.remove(name, Trigger::Schedule, format!("{reason}: remove {name}")))
            }
            Removal::Blocked(obstacle) => Some(Verdict::idle(format!("{reason}, but {obstacle}"))),
            Removal::NoCandidate => None,
        }
    }

    /// Returns the workers that neither a schedule nor a loan needs, emptiest first.
    fn emptiest_workers(&self) -> Vec<&'a ServerName> {
        let mut workers: Vec<_> = self
            .workers
            .keys()
            .copied()
            .filter(|name| {
                !self.pool.is_control_plane(name) && self.reserved_by_calendar(name).is_none()
            })
            .collect();
        workers.sort_by_cached_key(|name| pods::node_utilization(self.cluster, name.as_str()));
        workers
    }

    /// Finds the first of `workers` that can be drained.
    fn first_removable(
        &self,
        workers: impl IntoIterator<Item = &'a ServerName>,
        eviction: Eviction,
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
                .get_or_insert_with(|| {
                    Forecast::new(&self.scan.context, self.scan.snapshot.tokens.values())
                })
                .at(start);
            if let Some(problem) = &prediction.pools[&pool.name].shortfall {
                return Some(Verdict::blocked(
                    format!(
                        "when schedule {name} starts on {}, the pool {problem}",
                        start.strftime("%a %R UTC")
                    ),
                    "see `pooldeck fleet capacity`; enable more servers, raise a token's quota, or schedule a lower maximum for another pool",
                ));
            }
        }
        None
    }

    /// Describes what a pool without autoscaling is waiting for.
    pub(super) fn describe_calendar(&self) -> Verdict {
        let Limits {
            raised_by,
            lowered_by,
            ..
        } = &self.limits;
        if let Some(name) = raised_by.iter().chain(lowered_by).next() {
            return Verdict::idle(format!("the pool has the size of schedule {name}"));
        }

        let starts = self.pool.schedules.iter().filter_map(|(name, schedule)| {
            Some((
                schedule.next(self.scan.now)?.start,
                format!("schedule {name} starts"),
            ))
        });
        let ends = self
            .pool
            .loans
            .iter()
            .map(|(name, loan)| (loan.until, format!("the loan of {name} ends")));

        match starts.chain(ends).min() {
            Some((due, reason)) => Verdict {
                due: Some(due),
                ..Verdict::idle(reason)
            },
            None => Verdict::idle("no schedule applies"),
        }
    }
}

/// Returns the verdict for a drain that a schedule or loan calls for, but that cannot start.
fn blocked_drain(reason: &str) -> Verdict {
    Verdict::blocked(
        reason,
        hint!(
            "this is never forced; move the pods, or drain the worker yourself with {}",
            suggest!("pool resize")
        ),
    )
}
