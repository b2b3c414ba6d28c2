//! The coming week: each pool's size, the free capacity, and the schedules and windows behind them.

use std::{collections::BTreeMap, ops::Range};

use jiff::{Timestamp, tz::TimeZone};
use pooldeck_model::{Capacity, Pool, PoolName, pool::schedule::Schedule};
use pooldeck_planner::plan::{
    PlanContext, Site,
    sizing::forecast::{self, CapacityForecast, FleetPrediction},
};
use pooldeck_state::store::snapshot::Snapshot;
use schemars::JsonSchema;
use serde::Serialize;

/// The expected use of the fleet for seven days.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapacityWeek {
    /// Consecutive, and never empty.
    pub periods: Vec<Period>,
    /// Ordered by their start.
    pub entries: Vec<Entry>,
}

/// A time in which no server changes pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    pub time: Range<Timestamp>,
    pub pools: BTreeMap<PoolName, PoolSize>,
    /// The capacity of the spares, including the reserve for auto-heal.
    pub free: Capacity,
    pub spares: usize,
}

impl Period {
    fn new(time: Range<Timestamp>, prediction: FleetPrediction) -> Self {
        let mut pools = BTreeMap::new();
        for (name, pool) in prediction.pools {
            let size = PoolSize {
                capacity: pool.capacity(),
                shortfall: pool.shortfall,
            };
            pools.insert(name, size);
        }

        Self {
            time,
            pools,
            free: prediction.spares.values().copied().sum(),
            spares: prediction.spares.len(),
        }
    }
}

/// A pool's capacity for workloads in one period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolSize {
    pub capacity: Capacity,
    /// What the pool lacks of its target, and why.
    pub shortfall: Option<String>,
}

/// One occurrence of something that affects a pool's capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// It starts no earlier than the week.
    pub time: Range<Timestamp>,
    pub pool: PoolName,
    pub kind: EntryKind,
    pub text: String,
}

/// What affects a pool's capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EntryKind {
    Schedule,
    /// The pool's maintenance window, or the maintenance of one member.
    Maintenance,
    /// The spares do not cover a scheduled minimum.
    Shortage,
}

impl CapacityWeek {
    /// Forecasts the seven days from `now`.
    pub fn new(snapshot: &Snapshot, now: Timestamp) -> Self {
        let context = PlanContext {
            fleet: &snapshot.fleet,
            observed: &snapshot.observed,
            now,
            site: &Site::default(),
            simulates_drains: true,
        };
        let week = now..now + forecast::WEEK;
        let periods: Vec<_> = CapacityForecast::new(&context)
            .periods(week.clone())
            .into_iter()
            .map(|(time, prediction)| Period::new(time, prediction))
            .collect();

        let mut entries: Vec<_> = snapshot
            .fleet
            .pools
            .values()
            .flat_map(|pool| entries_of(snapshot, pool, &week))
            .collect();

        for period in &periods {
            for (pool, size) in &period.pools {
                let Some(shortfall) = &size.shortfall else {
                    continue;
                };
                let text = if snapshot.fleet.is_shut_down(&snapshot.fleet.pools[pool]) {
                    format!("misses its schedule: {shortfall}")
                } else {
                    format!("overbooked: {shortfall}")
                };

                // A shortage may outlast a change in another pool.
                let ongoing = entries.iter_mut().find(|entry| {
                    entry.time.end == period.time.start && entry.pool == *pool && entry.text == text
                });
                if let Some(entry) = ongoing {
                    entry.time.end = period.time.end;
                    continue;
                }
                entries.push(Entry {
                    time: period.time.clone(),
                    pool: pool.clone(),
                    kind: EntryKind::Shortage,
                    text,
                });
            }
        }

        entries.sort_by_key(|entry| entry.time.start);
        Self { periods, entries }
    }

    /// Returns the periods that overlap `time`.
    pub fn during(&self, time: &Range<Timestamp>) -> impl Iterator<Item = &Period> {
        self.periods
            .iter()
            .filter(|period| overlap(&period.time, time))
    }

    /// Returns the pool's size at the start of `entry`, and the least free capacity during it.
    pub fn sizes(&self, entry: &Entry) -> Option<(Capacity, Capacity)> {
        let first = self.during(&entry.time).next()?;
        let own = first.pools.get(&entry.pool)?.capacity;
        let least_free = self
            .during(&entry.time)
            .map(|period| period.free)
            .min_by_key(|free| free.cores)?;
        Some((own, least_free))
    }

    /// Removes everything about the other pools.
    pub fn retain_pools(&mut self, is_visible: impl Fn(&PoolName) -> bool) {
        self.entries.retain(|entry| is_visible(&entry.pool));
        for period in &mut self.periods {
            period.pools.retain(|name, _| is_visible(name));
        }
    }
}

impl Entry {
    /// Formats the time in `zone`: `Mon 08:00-18:00`, or `Mon 18:00-Tue 07:00`.
    pub fn describe_time(&self, zone: &TimeZone) -> String {
        let start = zone.to_datetime(self.time.start);
        let end = zone.to_datetime(self.time.end);
        let end_format = match end.date().duration_since(start.date()).as_hours() / 24 {
            0 => "%R",
            1..7 => "%a %R",
            _ => "%-d %b",
        };
        format!("{}-{}", start.strftime("%a %R"), end.strftime(end_format))
    }
}

pub fn overlap(first: &Range<Timestamp>, second: &Range<Timestamp>) -> bool {
    first.start < second.end && second.start < first.end
}

/// Returns the schedules and maintenance of a pool in `week`. An entry that began earlier is
/// cut to the start of the week.
fn entries_of(snapshot: &Snapshot, pool: &Pool, week: &Range<Timestamp>) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut add = |kind, time: Range<Timestamp>, text: String| {
        let time = time.start.max(week.start)..time.end;
        if !time.is_empty() {
            entries.push(Entry {
                time,
                pool: pool.name.clone(),
                kind,
                text,
            });
        }
    };

    for (name, schedule) in &pool.schedules {
        for period in schedule.periods(week.clone()) {
            add(
                EntryKind::Schedule,
                period,
                format!("{name}: {}", schedule.describe_limits()),
            );
        }
    }

    if let Some(window) = pool.settings.patching.window.clone() {
        let schedule = Schedule {
            during: Some(window),
            ..Schedule::default()
        };
        for period in schedule.periods(week.clone()) {
            add(
                EntryKind::Maintenance,
                period,
                "maintenance window".to_owned(),
            );
        }
    }

    for (name, window) in &snapshot.fleet.maintenance_windows {
        if pool.members.contains_key(name) {
            add(
                EntryKind::Maintenance,
                week.start..window.note.until,
                format!("{name} is in maintenance"),
            );
        }
    }
    entries
}
