//! Capacity that follows the calendar: a pool's schedules, the limits that result, and its borrowed servers.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{fit::Fit, window::Window};
use crate::{
    AutomationMode, Bytes, Capacity, Diagnostic, Pool, PoolName, Role,
    name::ScheduleName,
    units::{Interval, Memory},
};

/// Each scan of the autoscaler evaluates every schedule, and operator tokens can add them.
const MAX_SCHEDULES: usize = 32;
const MAX_LEAD: SignedDuration = SignedDuration::from_hours(24);
/// The start of the year 2200. A forecast adds to a schedule's times, which must not overflow.
const LATEST_TIME: Timestamp = Timestamp::constant(7_258_118_400, 0);
/// Weekly windows in different time zones can meet in only some weeks of a year, as daylight saving shifts them.
const OVERLAP_HORIZON: SignedDuration = SignedDuration::from_hours(366 * 24);

/// A minimum or maximum size that applies during a weekly window, until a date, or both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// `None` if the schedule applies without interruption.
    pub during: Option<Window>,
    pub from: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// How long before each start the minimum applies, so that the servers have joined by then.
    pub lead: SignedDuration,
    /// The least hardware capacity of the workers.
    pub min: Capacity,
    /// The most hardware capacity of the workers. A zero component is unlimited.
    pub max: Capacity,
    /// Pods that must fit, as a further minimum.
    pub fit: Option<Fit>,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            during: None,
            from: None,
            until: None,
            lead: SignedDuration::from_mins(30),
            min: Capacity::default(),
            max: Capacity::default(),
            fit: None,
        }
    }
}

impl Schedule {
    /// The name of the schedule that `pool resize --keep-until` records.
    pub const KEPT_RESIZE: &str = "kept-resize";

    /// Returns whether `name` is that of a schedule that `--keep-until` has added.
    pub fn is_kept_resize(name: &str) -> bool {
        name.strip_prefix(Self::KEPT_RESIZE).is_some_and(|suffix| {
            suffix.is_empty()
                || suffix
                    .strip_prefix('-')
                    .is_some_and(|number| number.parse::<u8>().is_ok())
        })
    }

    /// Returns the schedule that keeps automation from reversing a resize from `before` to `after`.
    pub fn for_resize(before: Capacity, after: Capacity, until: Timestamp) -> Self {
        // Servers of one model differ by a few MiB, and a worker may be replaced meanwhile.
        let rounded = |gib| Capacity {
            memory: Bytes::gib(gib),
            ..after
        };
        let (min, max) = if after.cores < before.cores {
            (
                Capacity::default(),
                rounded(after.memory.0.div_ceil(1 << 30)),
            )
        } else {
            (rounded(after.memory.0 >> 30), Capacity::default())
        };
        Self {
            until: Some(until),
            min,
            max,
            ..Self::default()
        }
    }

    /// Returns the schedule with limits that `size` meets, for a resize that has fallen short of its plan.
    pub fn relaxed_to(&self, size: Capacity) -> Self {
        let max = if self.max == Capacity::default() {
            self.max
        } else {
            self.max.max(size)
        };
        Self {
            min: self.min.min(size),
            max,
            ..self.clone()
        }
    }

    /// Returns the period that contains `now`, or else the next one. `None` if the schedule has ended, or this
    /// host does not know its time zone.
    pub fn next(&self, now: Timestamp) -> Option<Range<Timestamp>> {
        let (from, until) = (
            self.from.unwrap_or(Timestamp::UNIX_EPOCH),
            self.until.unwrap_or(Timestamp::MAX),
        );
        let period = match &self.during {
            Some(window) => window.next(now.max(from)).ok()?,
            None => from..until,
        };
        Some(period.start.max(from)..period.end.min(until))
            .filter(|period| now < period.end && !period.is_empty())
    }

    /// Returns the periods that overlap `range`, in order.
    pub fn periods(&self, range: Range<Timestamp>) -> impl Iterator<Item = Range<Timestamp>> {
        std::iter::successors(self.next(range.start), |period| self.next(period.end))
            .take_while(move |period| period.start < range.end)
    }

    /// Returns whether the schedule raises the minimum.
    pub fn has_minimum(&self) -> bool {
        self.min != Capacity::default() || self.fit.is_some()
    }

    /// Returns a lower bound of the hardware that the minimum needs.
    fn lower_bound(&self) -> Capacity {
        self.fit
            .map_or(self.min, |fit| self.min.max(fit.total(fit.pods)))
    }

    /// Formats the limits: `at least 128 cores`.
    pub fn describe_limits(&self) -> String {
        let parts = [
            self.fit.map(|fit| format!("room for {}", fit.describe())),
            self.min
                .format_nonzero()
                .map(|min| format!("at least {min}")),
            self.max
                .format_nonzero()
                .map(|max| format!("at most {max}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    /// Formats the limits and the times on one line.
    pub fn describe(&self) -> String {
        let time = |word, at: Timestamp| format!("{word} {}", at.strftime("%F %R UTC"));
        let starts_later = self.during.is_some() || self.from.is_some();
        let parts = [
            Some(self.describe_limits()),
            self.during.as_ref().map(ToString::to_string),
            self.from.map(|at| time("from", at)),
            self.until.map(|at| time("until", at)),
            (self.has_minimum() && starts_later).then(|| format!("lead {:#}", self.lead)),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    /// Checks the schedule by itself.
    ///
    /// # Errors
    /// If it has no limit, no times, or values that contradict each other.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        let start = self.from.unwrap_or(Timestamp::UNIX_EPOCH);
        if let Some(window) = &self.during {
            window.next(start)?;
        }
        let (message, hint) = if !self.has_minimum() && self.max == Capacity::default() {
            (
                "the schedule has no limit",
                "give a minimum, a maximum or the pods that must fit",
            )
        } else if self.during.is_none() && self.until.is_none() {
            (
                "the schedule never ends",
                "give a weekly window or an end; `pooldeck pool set` has the permanent limits",
            )
        } else if self.from.max(self.until) > Some(LATEST_TIME) {
            ("the schedule is too far in the future", "check the year")
        } else if self.next(start).is_none() {
            (
                "the schedule never applies",
                "move its end after its start, and include a day of its window",
            )
        } else if !(SignedDuration::ZERO..=MAX_LEAD).contains(&self.lead) {
            (
                "the lead time is out of range",
                "use a duration from 0s to 24h",
            )
        } else if !self.max.or_unlimited().covers(self.lower_bound()) {
            (
                "the schedule's minimum is above its maximum",
                "lower the minimum, or raise the maximum",
            )
        } else {
            return Ok(());
        };
        Err(Diagnostic::invalid_input(message, hint))
    }

    /// Returns whether both schedules apply at some time after `now`.
    fn overlaps(&self, other: &Self, now: Timestamp) -> bool {
        let start = [self.from, other.from]
            .into_iter()
            .flatten()
            .fold(now, Timestamp::max);
        let mut periods =
            self.periods(start..start.saturating_add(OVERLAP_HORIZON).unwrap_or(start));
        periods.any(|period| {
            other
                .next(period.start.max(start))
                .is_some_and(|theirs| theirs.start < period.end)
        })
    }
}

/// A minimum or maximum size for a weekly window or until a date, as the pools file and JSON output have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct ScheduleSpec {
    /// Weekly window, such as `Mon-Fri 08:00-18:00 Europe/Berlin`.
    #[schemars(with = "Option<String>")]
    pub during: Option<Window>,
    /// Start, with an offset, such as `2027-01-11T08:00:00+01:00`.
    pub from: Option<Timestamp>,
    /// End, with an offset. Required without a window.
    pub until: Option<Timestamp>,
    /// How long before each start the servers are added. The default is 30m.
    pub lead: Option<Interval>,
    /// Pods that must fit, such as `60x1,4GiB`.
    pub fit: Option<String>,
    /// The pods must still fit after any this many servers have failed.
    pub survive: Option<u8>,
    pub min_cores: Option<u32>,
    pub min_memory: Option<Memory>,
    pub min_gpus: Option<u32>,
    pub max_cores: Option<u32>,
    pub max_memory: Option<Memory>,
    pub max_gpus: Option<u32>,
}

impl From<&Schedule> for ScheduleSpec {
    fn from(schedule: &Schedule) -> Self {
        let ((min_cores, min_memory), (max_cores, max_memory)) =
            (schedule.min.constraints(), schedule.max.constraints());
        Self {
            during: schedule.during.clone(),
            from: schedule.from,
            until: schedule.until,
            lead: Some(Interval(schedule.lead)),
            fit: schedule.fit.map(|fit| fit.to_string()),
            survive: schedule.fit.map(|fit| fit.survive),
            min_cores,
            min_memory: min_memory.map(Memory),
            min_gpus: Some(schedule.min.gpus).filter(|gpus| *gpus > 0),
            max_cores,
            max_memory: max_memory.map(Memory),
            max_gpus: Some(schedule.max.gpus).filter(|gpus| *gpus > 0),
        }
    }
}

impl TryFrom<&ScheduleSpec> for Schedule {
    type Error = Diagnostic;

    fn try_from(spec: &ScheduleSpec) -> Result<Self, Diagnostic> {
        let size = |cores: Option<u32>, memory: Option<Memory>, gpus: Option<u32>| {
            Capacity::new(
                cores.unwrap_or(0),
                memory.map(|memory| memory.0).unwrap_or_default(),
            )
            .with_gpus(gpus.unwrap_or(0))
        };
        let fit = spec.fit.as_deref().map(str::parse::<Fit>).transpose()?;
        if fit.is_none() && spec.survive.is_some() {
            return Err(Diagnostic::invalid_input(
                "`survive` needs `fit`",
                "set `fit` too",
            ));
        }
        let schedule = Self {
            during: spec.during.clone(),
            from: spec.from,
            until: spec.until,
            lead: spec.lead.map_or(Self::default().lead, |lead| lead.0),
            min: size(spec.min_cores, spec.min_memory, spec.min_gpus),
            max: size(spec.max_cores, spec.max_memory, spec.max_gpus),
            fit: fit.map(|fit| fit.surviving(spec.survive.unwrap_or(0))),
        };
        schedule.validate().map(|()| schedule)
    }
}

/// Records that a worker belongs to another pool, to which it moves back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loan {
    pub lender: PoolName,
    pub until: Timestamp,
}

/// The limits that a pool's schedules impose at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits<'a> {
    /// The largest minimum.
    pub min: Capacity,
    /// The smallest maximum. An unlimited component has the largest possible value.
    pub max: Capacity,
    /// Each of these must fit, but not together.
    pub fits: Vec<Fit>,
    /// The schedules whose minimum applies.
    pub raised_by: Vec<&'a ScheduleName>,
    /// The schedules whose maximum applies.
    pub lowered_by: Vec<&'a ScheduleName>,
}

impl Pool {
    /// Returns the limits of the schedules that apply at `now`.
    pub fn limits_at(&self, now: Timestamp) -> Limits<'_> {
        let mut limits = Limits {
            min: Capacity::default(),
            max: Capacity::UNLIMITED,
            fits: Vec::new(),
            raised_by: Vec::new(),
            lowered_by: Vec::new(),
        };
        let upcoming = self
            .schedules
            .iter()
            .filter_map(|(name, schedule)| Some((name, schedule, schedule.next(now)?)));
        let upcoming: Vec<_> = upcoming.collect();
        let mut preparing = Vec::new();
        for (name, schedule, period) in upcoming
            .iter()
            .filter(|(_, schedule, _)| schedule.has_minimum())
        {
            if period.start.duration_since(now) <= schedule.lead {
                limits.min = limits.min.max(schedule.min);
                limits.fits.extend(schedule.fit);
                limits.raised_by.push(name);
                preparing.push((schedule, period.start));
            }
        }
        for (name, schedule, period) in upcoming
            .iter()
            .filter(|(_, schedule, _)| schedule.max != Capacity::default())
        {
            let max = schedule.max.or_unlimited();
            // A night's maximum that ends as a class starts must not use up the class's lead time.
            let yields = preparing.iter().any(|(other, start)| {
                period.end <= *start && (other.fit.is_some() || !max.covers(other.min))
            });
            if period.start <= now && !yields {
                limits.max = limits.max.min(max);
                limits.lowered_by.push(name);
            }
        }
        limits
    }

    /// Returns the most capacity to which automation may grow the pool, apart from its schedules.
    pub fn autoscaling_limit(&self) -> Capacity {
        match self.automation.autoscale {
            AutomationMode::Off => Capacity::UNLIMITED,
            _ => self.automation.upper_limit(),
        }
    }

    /// Formats the schedules on one line.
    pub fn describe_schedules(&self) -> String {
        let all: Vec<_> = self
            .schedules
            .iter()
            .map(|(name, schedule)| format!("{name} ({})", schedule.describe()))
            .collect();
        if all.is_empty() {
            "no schedules".to_owned()
        } else {
            all.join(", ")
        }
    }

    /// Returns whether a schedule or a loan may still change the pool's size.
    pub fn follows_calendar(&self, now: Timestamp) -> bool {
        self.resized_by_schedule
            || !self.loans.is_empty()
            || self
                .schedules
                .values()
                .any(|schedule| schedule.until.is_none_or(|until| now < until))
    }

    /// Returns the capacity that autoscale restores when a schedule ends: the desired size, less 1% of its memory.
    pub fn return_size(&self) -> Capacity {
        // The servers that it gets back may report a little less memory.
        Capacity {
            memory: Bytes(self.desired.memory.0 / 100 * 99),
            ..self.desired
        }
    }

    /// Returns whether the pool has its desired size, and no worker beyond that.
    pub fn has_desired_size(&self) -> bool {
        self.capacity().covers(self.return_size()) && !self.has_surplus_worker()
    }

    /// Returns whether the pool would have its desired size without one of its workers.
    pub fn has_surplus_worker(&self) -> bool {
        let capacity = self.capacity();
        self.with_role(Role::Worker).any(|(_, worker)| {
            let rest = capacity.saturating_sub(worker.capacity);
            rest.cores > 0 && rest.covers(self.return_size())
        })
    }

    /// Removes and returns the schedules of earlier kept resizes whose limits contradict those of `schedule`.
    pub fn remove_contradicted(&mut self, schedule: &Schedule) -> Vec<(ScheduleName, Schedule)> {
        let is_contradicted = |name: &ScheduleName, other: &mut Schedule| {
            Schedule::is_kept_resize(name.as_str())
                && !(schedule.max.or_unlimited().covers(other.min)
                    && other.max.or_unlimited().covers(schedule.min))
        };
        self.schedules.extract_if(.., is_contradicted).collect()
    }

    /// Checks that no minimum is above a maximum at any time after `now`.
    ///
    /// # Errors
    /// Names the two settings that contradict each other.
    pub fn validate_schedules(&self, now: Timestamp) -> Result<(), Diagnostic> {
        if self.schedules.len() > MAX_SCHEDULES {
            return Err(Diagnostic::invalid_input(
                format!("a pool can have at most {MAX_SCHEDULES} schedules"),
                "remove one first",
            ));
        }
        let conflict = |min: &str, max: &str| {
            Err(Diagnostic::invalid_input(
                format!("the minimum of {min} is above the maximum of {max}"),
                "change one of them, or their times",
            ))
        };
        let settings =
            Some(&self.automation).filter(|settings| settings.autoscale != AutomationMode::Off);
        for (name, schedule) in self
            .schedules
            .iter()
            .filter(|(_, schedule)| schedule.next(now).is_some())
        {
            let own = format!("schedule {name}");
            if settings
                .is_some_and(|settings| !settings.upper_limit().covers(schedule.lower_bound()))
            {
                return conflict(&own, "autoscaling");
            }
            if settings.is_some_and(|settings| !schedule.max.or_unlimited().covers(settings.min)) {
                return conflict("autoscaling", &own);
            }
            let mut lower = self
                .schedules
                .iter()
                .filter(|(_, other)| !other.max.or_unlimited().covers(schedule.lower_bound()));
            if let Some((other, _)) = lower.find(|(_, other)| schedule.overlaps(other, now)) {
                return conflict(&own, &format!("schedule {other}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resize_that_fell_short_keeps_the_size_reached() {
        let size = |cores| Capacity::new(cores, Bytes::gib(cores.into()));
        let kept = |planned, reached| {
            let schedule = Schedule::for_resize(size(32), size(planned), Timestamp::MAX)
                .relaxed_to(size(reached));
            (schedule.min.cores, schedule.max.cores)
        };
        assert_eq!(
            [kept(16, 32), kept(16, 16), kept(64, 48)],
            [(0, 32), (0, 16), (48, 0)]
        );
    }
}
