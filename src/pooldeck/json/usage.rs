//! JSON output of `pooldeck top`.

use jiff::Timestamp;
use pooldeck_model::usage::{HistoryRange, Ratio, Resource, UsageHistory, UsageScope, Utilization};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `top`.
#[derive(Serialize, JsonSchema)]
pub struct UsageReportJson {
    /// `fleet`, `pool/NAME` or `server/NAME`.
    scope: String,
    /// The time of the report, which is within the last point of each history.
    at: Timestamp,
    /// The time that one point covers.
    step_seconds: i64,
    cpu_millicores: ResourceUsageJson,
    memory_bytes: ResourceUsageJson,
    disk_bytes: ResourceUsageJson,
}

/// Current and past usage of one resource.
#[derive(Serialize, JsonSchema)]
struct ResourceUsageJson {
    used: Option<u64>,
    /// Hardware capacity of the servers that reported.
    total: Option<u64>,
    percent: Option<u8>,
    /// Some servers did not report.
    partial: bool,
    /// Averages, oldest first. `null` is a gap.
    history_percent: Vec<Option<u8>>,
}

impl ResourceUsageJson {
    fn new(current: Option<Ratio>, history_percent: Vec<Option<u8>>) -> Self {
        Self {
            used: current.map(|ratio| ratio.used),
            total: current.map(|ratio| ratio.total),
            percent: current.map(Ratio::percent),
            partial: current.is_none_or(|ratio| ratio.partial),
            history_percent,
        }
    }
}

impl UsageReportJson {
    pub fn new(
        scope: &UsageScope,
        usage: Utilization,
        history: &UsageHistory,
        range: HistoryRange,
        now: Timestamp,
    ) -> Self {
        let report = |resource| {
            ResourceUsageJson::new(usage.get(resource), history.series(resource, range, now))
        };

        Self {
            scope: scope.to_string(),
            at: now,
            step_seconds: range.step().as_secs(),
            cpu_millicores: report(Resource::Cpu),
            memory_bytes: report(Resource::Memory),
            disk_bytes: report(Resource::Disk),
        }
    }
}
