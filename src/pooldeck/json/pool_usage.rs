//! JSON output of `pooldeck pool usage`.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, PoolName,
    cluster::pool_usage::{Grouping, ImageUse, Metric, NodePods, StartupTimes, step},
};
use pooldeck_status::pool_usage::{GroupRow, UsageReport};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `pool usage`.
#[derive(Serialize, JsonSchema)]
pub struct PoolUsageJson {
    pool: String,
    by: Grouping,
    /// The pool's usage label.
    label: String,
    /// The time of the current values. They are all `null` without a recent sample.
    sampled_at: Option<Timestamp>,
    /// Why used CPU and memory are unknown. The kind is `not-found` without metrics-server.
    metrics_error: Option<Diagnostic>,
    /// Why requested storage is unknown.
    claims_error: Option<Diagnostic>,
    /// The time that one point of a history covers.
    step_seconds: i64,
    /// The start of each point, oldest first.
    times: Vec<Timestamp>,
    total: UsageGroupJson,
    /// `(none)` lacks the label, and `(other)` sums all but the 20 largest groups.
    groups: Vec<UsageGroupJson>,
    /// The 200 images with the most pods.
    images: Option<Vec<ImageUse>>,
    image_count: Option<usize>,
    nodes: Option<Vec<NodePods>>,
    startup: Option<StartupTimes>,
}

/// The usage of a namespace or label value.
#[derive(Serialize, JsonSchema)]
struct UsageGroupJson {
    name: String,
    pods: Option<u32>,
    /// Running pods without metrics. If there are any, used amounts are lower bounds.
    unmeasured_pods: Option<u32>,
    /// Claims whose volume has not been measured. If there are any, used storage is a lower bound.
    unmeasured_claims: Option<u32>,
    cpu_used_millicores: MetricJson,
    cpu_requested_millicores: MetricJson,
    memory_used_bytes: MetricJson,
    memory_requested_bytes: MetricJson,
    storage_used_bytes: MetricJson,
    storage_requested_bytes: MetricJson,
    /// In thousandths of a GPU, so that averages are exact enough.
    gpu_requested_milli: MetricJson,
}

/// Current and past values of one quantity.
#[derive(Serialize, JsonSchema)]
struct MetricJson {
    current: Option<u64>,
    /// The mean of the known points.
    average: Option<u64>,
    /// One average for each of `times`. `null` is a gap.
    history: Vec<Option<u64>>,
}

impl MetricJson {
    fn new(row: &GroupRow, metric: Metric) -> Self {
        Self {
            current: row.current.and_then(|usage| usage.amounts.get(metric)),
            average: row.average(metric),
            history: row.series(metric),
        }
    }
}

impl PoolUsageJson {
    pub fn new(pool: &PoolName, report: &UsageReport) -> Self {
        let sample = report.sample.as_ref();
        Self {
            pool: pool.to_string(),
            by: report.grouping,
            label: report.label.clone(),
            sampled_at: sample.map(|sample| sample.at),
            metrics_error: sample.and_then(|sample| sample.metrics_error.clone()),
            claims_error: sample.and_then(|sample| sample.claims_error.clone()),
            step_seconds: step(report.range).as_secs(),
            times: report.times.clone(),
            total: (&report.total).into(),
            groups: report.groups.iter().map(Into::into).collect(),
            images: sample.map(|sample| sample.images.clone()),
            image_count: sample.map(|sample| sample.image_count),
            nodes: sample.map(|sample| sample.nodes.clone()),
            startup: sample.and_then(|sample| sample.startup.clone()),
        }
    }
}

impl From<&GroupRow> for UsageGroupJson {
    fn from(row: &GroupRow) -> Self {
        Self {
            name: row.name.clone(),
            pods: row.current.map(|usage| usage.pods),
            unmeasured_pods: row.current.map(|usage| usage.unmeasured_pods),
            unmeasured_claims: row.current.map(|usage| usage.unmeasured_claims),
            cpu_used_millicores: MetricJson::new(row, Metric::CpuUsed),
            cpu_requested_millicores: MetricJson::new(row, Metric::CpuRequested),
            memory_used_bytes: MetricJson::new(row, Metric::MemoryUsed),
            memory_requested_bytes: MetricJson::new(row, Metric::MemoryRequested),
            storage_used_bytes: MetricJson::new(row, Metric::StorageUsed),
            storage_requested_bytes: MetricJson::new(row, Metric::StorageRequested),
            gpu_requested_milli: MetricJson::new(row, Metric::GpuRequested),
        }
    }
}
