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
            workers::Worker,
        },
    },
};
use pooldeck_state::store::decision::Verdict;

use super::{Blockers, Demand, Scaler};

/// How long before a scheduled minimum starts an alert says that it cannot be met.
const NOTICE: SignedDuration = SignedDuration::from_hours(24);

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
    pub(super) fn scheduled_demands(
        &self,
        spares: &[Worker<'_>],
        budget: (usize, Capacity),
    ) -> Vec<Demand> {
        let (members, mut demands) = (self.schedulable(), Vec::new());
        if let Some(shortfall) =
            forecast::shortfall(Some(&self.pod_capacity), &self.limits, &members)
        {
            let reason = format!(
                "for schedule {}, the pool {shortfall}",
                format::list(&self.limits.raised_by, 3)
            );
            demands.push(Demand::new(
                reason,
                &forecast::select(
                    Some(&self.pod_capacity),
                    &self.limits,
                    &members,
                    spares,
                    budget,
                ),
                true,
            ));
        }
        // Under a scheduled maximum, a smaller spare could take the place of the worker that has just left.
        if self.limits.lowered_by.is_empty() && !self.capacity().covers(self.return_size()) {
            let reason = format!(
                "a schedule has ended, and the pool returns to {}",
                format::amount(self.pool.desired)
            );
            demands.push(Demand::new(
                reason,
                &forecast::select_for_minimum(self.return_size(), self.capacity(), spares, budget),
                true,
            ));
        }
        demands
    }

    /// Returns a verdict if a scheduled maximum is what keeps the pool from growing. Pending pods are then
    /// expected, and raise no alert of autoscale.
    pub(super) fn held_at_maximum(&self, reason: &str, spares: &[Worker<'_>]) -> Option<Verdict> {
        let room = self.limits.max.saturating_sub(self.capacity());
        let mut sizes = spares.iter().copied().chain(self.members());
        let name = self
            .limits
            .lowered_by
            .first()
            .filter(|_| !sizes.any(|(_, size)| room.covers(size)))?;
        let reason = format!("{reason}, but schedule {name} limits the pool");
        Some(
            match forecast::shortfall(Some(&self.pod_capacity), &self.limits, &self.members()) {
                Some(_) => Verdict::blocked(reason, "raise that schedule's maximum"),
                None => Verdict::idle(reason),
            },
        )
    }

    /// Returns why a schedule or a loan needs the worker to stay.
    pub(super) fn reserved_by_calendar(&self, name: &ServerName) -> Option<String> {
        if let Some(loan) = self.pool.loans.get(name) {
            return Some(format!("it is borrowed from {}", loan.lender));
        }
        let schedule = self.limits.raised_by.first()?;
        let others = self
            .schedulable()
            .into_iter()
            .filter(|(other, _)| *other != name);
        forecast::shortfall(
            Some(&self.pod_capacity),
            &self.limits,
            &others.collect::<Vec<_>>(),
        )
        .map(|_| format!("schedule {schedule} needs it"))
    }

    /// Moves a borrowed worker back once its loan has ended.
    pub(super) fn end_loans(&self, blockers: &mut Blockers) -> Option<Verdict> {
        let (pool, scan) = (self.pool, &*self.scan);
        let due = pool.loans.iter().filter(|(_, loan)| loan.until <= scan.now);
        let name = match self.first_removable(
            due.map(|(name, _)| name),
            Eviction::MayStayPending,
            blockers,
        )? {
            Ok(name) => name,
            Err(obstacle) => return Some(blocked(&format!("a loan has ended, but {obstacle}"))),
        };
        let lender = &pool.loans[name].lender;
        let reason = format!("the loan of {name} from {lender} has ended");
        let Some(lender) = scan.snapshot.fleet.pools.get(lender) else {
            let request = Resize {
                remove: [name.clone()].into(),
                ..Resize::unchanged(pool.name.clone())
            };
            return Some(self.change(
                format!("{reason}, and that pool no longer exists: remove it"),
                request,
                true,
            ));
        };
        if let Some(run) = scan.snapshot.open_run_of(&lender.name) {
            return Some(Verdict::waiting(
                format!("{reason}; waiting for run {}", run.id()),
                None,
            ));
        }
        let request = Move::one(name.clone(), pool.name.clone(), lender.name.clone());

        // A move that cannot start must not hold up the pool's other changes.
        Some(match scan.plan(&request.clone().into()) {
            Ok(_) => self.change(format!("{reason}: move it back"), request, true),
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
        let reason = format!(
            "the pool is {} above the maximum of schedule {}",
            excess.format_nonzero()?,
            self.limits.lowered_by.first()?
        );
        let mut workers = self.emptiest_workers();
        workers.retain(|name| excess.min(self.pool.members[*name].capacity) != Capacity::default());
        Some(
            match self.first_removable(workers, Eviction::MayStayPending, blockers) {
                Some(Ok(name)) => {
                    self.resize(format!("{reason}: remove {name}"), &[], Some(name), true)
                }
                Some(Err(obstacle)) => blocked(&format!("{reason}, but {obstacle}")),
                None => blocked(&format!("{reason}, but no worker can be removed")),
            },
        )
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
        Some(
            match self.first_removable(workers, Eviction::MustReschedule, blockers)? {
                Ok(name) => self.resize(format!("{reason}: remove {name}"), &[], Some(name), true),
                Err(obstacle) => Verdict::idle(format!("{reason}, but {obstacle}")),
            },
        )
    }

    /// Returns the workers that neither a schedule nor a loan needs, emptiest first.
    fn emptiest_workers(&self) -> Vec<&'a ServerName> {
        let workers = self.workers.keys().copied();
        let mut workers: Vec<_> = workers
            .filter(|name| {
                !self.pool.is_control_plane(name) && self.reserved_by_calendar(name).is_none()
            })
            .collect();
        workers.sort_by_cached_key(|name| pods::node_utilization(self.cluster, name.as_str()));
        workers
    }

    /// Returns the first of `workers` that can be drained, or why the first cannot. `None` if there are none.
    fn first_removable(
        &self,
        workers: impl IntoIterator<Item = &'a ServerName>,
        eviction: Eviction,
        blockers: &mut Blockers,
    ) -> Option<Result<&'a ServerName, String>> {
        let mut first_obstacle = None;
        for name in workers {
            let obstacle = match self.removal_obstacle(name) {
                Some(obstacle) => obstacle,
                None => match self.simulate_removal(name, eviction, blockers) {
                    Some(Ok(())) => return Some(Ok(name)),
                    Some(Err(obstacle)) => obstacle,
                    None => break,
                },
            };
            first_obstacle.get_or_insert(format!("{name} stays: {obstacle}"));
        }
        first_obstacle.map(Err)
    }

    /// Reports a minimum that starts soon and that the spares or a quota will not allow.
    pub(super) fn warn_of_shortage(&self) -> Option<Verdict> {
        let (pool, now) = (self.pool, self.scan.now);
        let mut forecast = None;
        for (name, schedule) in &pool.schedules {
            if let Some(Err(error)) = schedule.during.as_ref().map(|window| window.next(now)) {
                return Some(Verdict::blocked(
                    format!("schedule {name}: {}", error.message),
                    error.hint.unwrap_or_default(),
                ));
            }
            let mut periods = schedule
                .periods(now..now + NOTICE)
                .filter(|_| schedule.has_minimum());
            let Some(start) =
                periods.find_map(|period| (now < period.start).then_some(period.start))
            else {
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

fn blocked(reason: &str) -> Verdict {
    Verdict::blocked(
        reason,
        hint!(
            "this is never forced; move the pods, or drain the worker yourself with {}",
            suggest!("pool resize")
        ),
    )
}
