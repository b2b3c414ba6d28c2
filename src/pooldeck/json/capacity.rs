//! JSON output of `pooldeck fleet capacity`, and of `pool usage` for a period.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::cluster::pool_usage::Metric;
use pooldeck_status::{
    capacity::{CapacityWeek, EntryKind, Period},
    usage_totals::{GroupTotal, UsageTotals},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::CapacityJson;

/// Output of `fleet capacity`.
#[derive(Serialize, JsonSchema)]
pub struct CapacityWeekJson {
    /// The next seven days, divided wherever a server is expected to change pool.
    periods: Vec<PeriodJson>,
    /// Each occurrence of a schedule, maintenance or shortage, by its start.
    entries: Vec<CapacityEntryJson>,
}

#[derive(Serialize, JsonSchema)]
struct PeriodJson {
    from: Timestamp,
    until: Timestamp,
    /// The workers' capacity, by pool.
    pools: BTreeMap<String, CapacityJson>,
    /// The capacity of the spares, including the reserve for auto-heal.
    free: CapacityJson,
    spares: usize,
}

impl From<Period> for PeriodJson {
    fn from(period: Period) -> Self {
        Self {
            from: period.time.start,
            until: period.time.end,
            pools: period
                .pools
                .into_iter()
                .map(|(name, size)| (name.to_string(), size.capacity.into()))
                .collect(),
            free: period.free.into(),
            spares: period.spares,
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct CapacityEntryJson {
    from: Timestamp,
    until: Timestamp,
    pool: String,
    kind: EntryKind,
    description: String,
}

impl From<CapacityWeek> for CapacityWeekJson {
    fn from(week: CapacityWeek) -> Self {
        let entries = week.entries.into_iter().map(|entry| CapacityEntryJson {
            from: entry.time.start,
            until: entry.time.end,
            pool: entry.pool.to_string(),
            kind: entry.kind,
            description: entry.text,
        });

        Self {
            periods: week.periods.into_iter().map(Into::into).collect(),
            entries: entries.collect(),
        }
    }
}

/// Output of `pool usage` without a pool, or with `--from`.
#[derive(Serialize, JsonSchema)]
pub struct UsageTotalsJson {
    from: Timestamp,
    until: Timestamp,
    /// How much of the period each pool's history covers. The totals omit the rest.
    recorded_seconds: BTreeMap<String, i64>,
    /// `null` if nothing is on record.
    total: Option<GroupTotalJson>,
    groups: Vec<GroupTotalJson>,
}

/// The usage of a label value or namespace. `null` is unknown.
#[derive(Serialize, JsonSchema)]
struct GroupTotalJson {
    name: String,
    pools: Vec<String>,
    cpu_used_core_hours: Option<f64>,
    cpu_requested_core_hours: Option<f64>,
    memory_used_gib_hours: Option<f64>,
    memory_requested_gib_hours: Option<f64>,
    storage_used_gib_hours: Option<f64>,
    storage_requested_gib_hours: Option<f64>,
    gpu_requested_hours: Option<f64>,
}

impl From<&GroupTotal> for GroupTotalJson {
    fn from(row: &GroupTotal) -> Self {
        Self {
            name: row.name.clone(),
            pools: row.pools.iter().map(ToString::to_string).collect(),
            cpu_used_core_hours: row.hours(Metric::CpuUsed),
            cpu_requested_core_hours: row.hours(Metric::CpuRequested),
            memory_used_gib_hours: row.hours(Metric::MemoryUsed),
            memory_requested_gib_hours: row.hours(Metric::MemoryRequested),
            storage_used_gib_hours: row.hours(Metric::StorageUsed),
            storage_requested_gib_hours: row.hours(Metric::StorageRequested),
            gpu_requested_hours: row.hours(Metric::GpuRequested),
        }
    }
}

impl From<&UsageTotals> for UsageTotalsJson {
    fn from(totals: &UsageTotals) -> Self {
        // The first row is the sum of all groups.
        let mut rows = totals.rows.iter().map(GroupTotalJson::from);
        let total = rows.next();

        Self {
            from: totals.time.start,
            until: totals.time.end,
            recorded_seconds: totals
                .recorded
                .iter()
                .map(|(pool, time)| (pool.to_string(), time.as_secs()))
                .collect(),
            total,
            groups: rows.collect(),
        }
    }
}
