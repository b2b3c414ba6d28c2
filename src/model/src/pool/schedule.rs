//! Capacity that follows the calendar: a pool's schedules, and the limits that result.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{fit::Fit, window::Window};
use crate::{
    AutomationMode, Bytes, Capacity, Diagnostic, Pool,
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
#[serde(try_from = "UncheckedSchedule")]
pub struct Schedule {
    /// `None` if the schedule applies without interruption.
    pub during: Option<Window>,
    pub from: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// How long before each start the minimum applies, so that the servers have joined by then.
    pub lead: SignedDuration,
    /// The least hardware capacity of the workers, with installed memory.
    pub min: Capacity,
    /// The most hardware capacity of the workers, with usable memory. A zero component is unlimited.
    pub max: Capacity,
    /// Pods that must fit, as a further minimum.
    pub fit: Option<Fit>,
}

/// The fields of a [`Schedule`] as they were stored or sent by a client.
#[derive(Deserialize)]
struct UncheckedSchedule {
    during: Option<Window>,
    from: Option<Timestamp>,
    until: Option<Timestamp>,
    lead: SignedDuration,
    min: Capacity,
    max: Capacity,
    fit: Option<Fit>,
}

impl TryFrom<UncheckedSchedule> for Schedule {
    type Error = String;

    fn try_from(unchecked: UncheckedSchedule) -> Result<Self, String> {
        let schedule = Self {
            during: unchecked.during,
            from: unchecked.from,
            until: unchecked.until,
            lead: unchecked.lead,
            min: unchecked.min,
            max: unchecked.max,
            fit: unchecked.fit,
        };
        schedule.check_times().map_err(|error| error.message)?;
        Ok(schedule)
    }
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
        match name.strip_prefix(Self::KEPT_RESIZE) {
            None => false,
            Some("") => true,
            Some(suffix) => suffix
                .strip_prefix('-')
                .is_some_and(|number| number.parse::<u8>().is_ok()),
        }
    }

    /// Returns the schedule that keeps automation from reversing a resize from `before` to `after`,
    /// both with installed memory.
    pub fn for_resize(before: Capacity, after: Capacity, until: Timestamp) -> Self {
        const GIB: u64 = Bytes::gib(1).0;

        let mut schedule = Self {
            until: Some(until),
            ..Self::default()
        };

        // The limit on memory is loosened to a whole GiB, because servers of one model differ by a
        // few MiB, and a worker may be replaced meanwhile.
        if after.cores < before.cores {
            let memory = Bytes::gib(after.memory.0.div_ceil(GIB));
            schedule.max = Capacity { memory, ..after };
        } else {
            let memory = Bytes::gib(after.memory.0 / GIB);
            schedule.min = Capacity { memory, ..after };
        }
        schedule
    }

    /// Returns the schedule with limits that `size` meets, for a resize that has fallen short of its plan.
    pub fn relaxed_to(&self, size: Capacity) -> Self {
        let max = if self.has_maximum() {
            self.max.max(size)
        } else {
            self.max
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
        let from = self.from.unwrap_or(Timestamp::UNIX_EPOCH);
        let until = self.until.unwrap_or(Timestamp::MAX);
        let period = match &self.during {
            Some(window) => window.next(now.max(from)).ok()?,
            None => from..until,
        };

        let clamped = period.start.max(from)..period.end.min(until);
        if clamped.end <= now || clamped.is_empty() {
            return None;
        }
        Some(clamped)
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

    fn has_maximum(&self) -> bool {
        self.max != Capacity::default()
    }

    /// Returns whether `size` is within the schedule's maximum.
    fn allows(&self, size: Capacity) -> bool {
        self.max.or_unlimited().covers(size)
    }

    /// Returns a lower bound of the hardware that the minimum needs.
    fn lower_bound(&self) -> Capacity {
        self.fit
            .map_or(self.min, |fit| self.min.max(fit.total(fit.pods)))
    }

    /// Formats the limits: `at least 128 cores`.
    pub fn describe_limits(&self) -> String {
        let mut parts = Vec::new();
        if let Some(fit) = self.fit {
            parts.push(format!("room for {}", fit.describe()));
        }
        if let Some(min) = self.min.format_nonzero() {
            parts.push(format!("at least {min}"));
        }
        if let Some(max) = self.max.format_nonzero() {
            parts.push(format!("at most {max}"));
        }
        parts.join("; ")
    }

    /// Formats the limits and the times on one line.
    pub fn describe(&self) -> String {
        const TIME_FORMAT: &str = "%F %R UTC";

        let mut parts = vec![self.describe_limits()];
        if let Some(window) = &self.during {
            parts.push(window.to_string());
        }
        if let Some(from) = self.from {
            parts.push(format!("from {}", from.strftime(TIME_FORMAT)));
        }
        if let Some(until) = self.until {
            parts.push(format!("until {}", until.strftime(TIME_FORMAT)));
        }

        // The lead time affects only a minimum that has a start.
        let starts_later = self.during.is_some() || self.from.is_some();
        if self.has_minimum() && starts_later {
            parts.push(format!("lead {:#}", self.lead));
        }

        parts.join("; ")
    }

    /// Checks the bounds that hold for every schedule, including one that is deserialized.
    ///
    /// The rest of [`Self::validate`] must not make a store unreadable: a host may lack the time zone,
    /// and [`Self::relaxed_to`] can leave a schedule without a limit.
    fn check_times(&self) -> Result<(), Diagnostic> {
        let (message, hint) = if self.during.is_none() && self.until.is_none() {
            (
                "the schedule never ends",
                "give a weekly window or an end; `pooldeck pool set` has the permanent limits",
            )
        } else if self.from.max(self.until) > Some(LATEST_TIME) {
            ("the schedule is too far in the future", "check the year")
        } else if !(SignedDuration::ZERO..=MAX_LEAD).contains(&self.lead) {
            (
                "the lead time is out of range",
                "use a duration from 0s to 24h",
            )
        } else {
            return Ok(());
        };

        Err(Diagnostic::invalid_input(message, hint))
    }

    /// Checks a new schedule by itself.
    ///
    /// # Errors
    /// If it has no limit, no times, or values that contradict each other.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        if !self.has_minimum() && !self.has_maximum() {
            return Err(Diagnostic::invalid_input(
                "the schedule has no limit",
                "give a minimum, a maximum or the pods that must fit",
            ));
        }
        self.check_times()?;

        // Check the time zone first, or an unknown one would be reported as "never applies".
        let start = self.from.unwrap_or(Timestamp::UNIX_EPOCH);
        if let Some(window) = &self.during {
            window.next(start)?;
        }
        if self.next(start).is_none() {
            return Err(Diagnostic::invalid_input(
                "the schedule never applies",
                "move its end after its start, and include a day of its window",
            ));
        }

        if !self.allows(self.lower_bound()) {
            return Err(Diagnostic::invalid_input(
                "the schedule's minimum is above its maximum",
                "lower the minimum, or raise the maximum",
            ));
        }
        Ok(())
    }

    /// Returns whether both schedules apply at some time after `now`.
    fn overlaps(&self, other: &Self, now: Timestamp) -> bool {
        let start = now
            .max(self.from.unwrap_or(now))
            .max(other.from.unwrap_or(now));
        let end = start.saturating_add(OVERLAP_HORIZON).unwrap_or(start);

        self.periods(start..end).any(|period| {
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
        let (min_cores, min_memory) = schedule.min.constraints();
        let (max_cores, max_memory) = schedule.max.constraints();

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
            min: to_limit(spec.min_cores, spec.min_memory, spec.min_gpus),
            max: to_limit(spec.max_cores, spec.max_memory, spec.max_gpus),
            fit: fit.map(|fit| fit.surviving(spec.survive.unwrap_or(0))),
        };
        schedule.validate()?;
        Ok(schedule)
    }
}

/// Builds a minimum or maximum, with zero for each dimension that has no limit.
fn to_limit(cores: Option<u32>, memory: Option<Memory>, gpus: Option<u32>) -> Capacity {
    Capacity {
        cores: cores.unwrap_or(0),
        memory: memory.map_or(Bytes(0), |memory| memory.0),
        gpus: gpus.unwrap_or(0),
    }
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

        // Each schedule that has not ended, with its current or next period.
        let upcoming: Vec<_> = self
            .schedules
            .iter()
            .filter_map(|(name, schedule)| Some((name, schedule, schedule.next(now)?)))
            .collect();

        // A minimum applies from its lead time on, so that the servers have joined by the start.
        let mut minimums = Vec::new();
        for (name, schedule, period) in &upcoming {
            if schedule.has_minimum() && period.start.duration_since(now) <= schedule.lead {
                limits.min = limits.min.max(schedule.min);
                limits.fits.extend(schedule.fit);
                limits.raised_by.push(name);
                minimums.push((schedule, period.start));
            }
        }

        // A maximum applies only within its period.
        for (name, schedule, period) in &upcoming {
            if !schedule.has_maximum() || now < period.start {
                continue;
            }

            // It is lifted early if it could keep the pool from growing for a minimum that follows
            // it. A maximum until 08:00 must not use up the lead time of a minimum from 08:00.
            let max = schedule.max.or_unlimited();
            let blocks_lead_time = minimums.iter().any(|(other, start)| {
                period.end <= *start && (other.fit.is_some() || !max.covers(other.min))
            });
            if !blocks_lead_time {
                limits.max = limits.max.min(max);
                limits.lowered_by.push(name);
            }
        }

        limits
    }

    /// Returns the most capacity to which automation may grow the pool, apart from its schedules.
    pub fn autoscaling_limit(&self) -> Capacity {
        match self.settings.automation.autoscale {
            AutomationMode::Off => Capacity::UNLIMITED,
            _ => self.settings.automation.upper_limit(),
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

    /// Returns whether a schedule may still change the pool's size.
    pub fn follows_calendar(&self, now: Timestamp) -> bool {
        self.is_resized_by_schedule()
            || self
                .schedules
                .values()
                .any(|schedule| schedule.until.is_none_or(|until| now < until))
    }

    /// Removes and returns the schedules of earlier kept resizes whose limits contradict those of `schedule`.
    pub fn remove_contradicted(&mut self, schedule: &Schedule) -> Vec<(ScheduleName, Schedule)> {
        self.schedules
            .extract_if(.., |name, other| {
                let is_compatible = schedule.allows(other.min) && other.allows(schedule.min);
                Schedule::is_kept_resize(name.as_str()) && !is_compatible
            })
            .collect()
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

        for (name, schedule) in &self.schedules {
            if schedule.next(now).is_none() {
                continue;
            }
            let own = format!("schedule {name}");
            let needed = schedule.lower_bound();

            // The limits of autoscaling apply at all times.
            if self.settings.automation.autoscale != AutomationMode::Off {
                if !self.settings.automation.upper_limit().covers(needed) {
                    return Err(limit_conflict(&own, "autoscaling"));
                }
                if !schedule.allows(self.settings.automation.min) {
                    return Err(limit_conflict("autoscaling", &own));
                }
            }

            // Compare the sizes first, because `overlaps` may visit a year of periods.
            for (other_name, other) in &self.schedules {
                if !other.allows(needed) && schedule.overlaps(other, now) {
                    return Err(limit_conflict(&own, &format!("schedule {other_name}")));
                }
            }
        }

        Ok(())
    }
}

/// Reports that the minimum of the setting named `min` is above the maximum of the one named `max`.
fn limit_conflict(min: &str, max: &str) -> Diagnostic {
    Diagnostic::invalid_input(
        format!("the minimum of {min} is above the maximum of {max}"),
        "change one of them, or their times",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deserialization_checks_the_bounds_but_not_the_time_zone() {
        let schedule = Schedule {
            during: Some("Mon 08:00-18:00 Mars/Olympus".parse().unwrap()),
            fit: Some("60x1,4GiB".parse().unwrap()),
            ..Schedule::default()
        };
        let valid = serde_json::json!(schedule);
        assert_eq!(Schedule::deserialize(&valid).unwrap(), schedule);

        for (field, value) in [
            ("/until", serde_json::json!("9999-01-01T00:00:00Z")),
            ("/during", serde_json::Value::Null),
            ("/lead", "PT25H".into()),
            ("/fit/pods", u32::MAX.into()),
            ("/fit/pods", 0.into()),
            ("/fit/requests/0", u64::MAX.into()),
        ] {
            let mut invalid = valid.clone();
            *invalid.pointer_mut(field).unwrap() = value;
            assert!(Schedule::deserialize(&invalid).is_err(), "{invalid}");
        }
    }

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
