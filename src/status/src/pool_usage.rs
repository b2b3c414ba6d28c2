//! A pool's usage as rows with a history, for `pool usage` and the dashboard.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Diagnostic, ErrorKind,
    cluster::pool_usage::{
        Amounts, GroupUsage, Grouping, Metric, OTHER, POINTS, PoolUsage, StartupBucket,
        UsageSample, largest_first, point_index, step,
    },
    usage::HistoryRange,
};

use super::format;

/// The name of the row that sums all groups.
pub const TOTAL: &str = "(total)";

/// An older sample no longer describes the present.
const MAX_SAMPLE_AGE: SignedDuration = SignedDuration::from_mins(2);

/// One of the tables of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum UsageSection {
    /// CPU, memory and volume claims
    Resources,
    /// Images in use
    Images,
    /// Pods per node
    Nodes,
    /// Pod start-up times
    Startup,
}

/// Current and past usage of a pool, in one grouping.
#[derive(Debug, Clone)]
pub struct UsageReport {
    pub grouping: Grouping,
    /// The pool's usage label.
    pub label: String,
    pub range: HistoryRange,
    /// `None` if there is no recent sample.
    pub sample: Option<UsageSample>,
    /// The start of each point of the history, oldest first.
    pub times: Vec<Timestamp>,
    pub total: GroupRow,
    /// The current groups, largest first, and then those that only the history has.
    pub groups: Vec<GroupRow>,
}

/// A namespace or label value.
#[derive(Debug, Clone)]
pub struct GroupRow {
    pub name: String,
    pub current: Option<GroupUsage>,
    /// One entry for each of [`UsageReport::times`].
    pub history: Vec<Amounts>,
}

impl UsageReport {
    /// Builds a report with a fixed number of points, in which missing ones are gaps. `label` is the
    /// pool's usage label; a sample that was taken with another one is ignored.
    pub fn new(usage: &PoolUsage, grouping: Grouping, label: &str, now: Timestamp) -> Self {
        let sample = usage.latest.clone().filter(|sample| {
            sample.label == label && now.duration_since(sample.at).abs() <= MAX_SAMPLE_AGE
        });

        // Ending at the sample avoids a gap while the newest point waits for its first one.
        let last = point_index(usage.range, sample.as_ref().map_or(now, |sample| sample.at));
        let indexes = last + 1 - POINTS..=last;
        let points: Vec<_> = indexes
            .clone()
            .map(|index| {
                let point = usage.points.iter().find(|point| point.index == index)?;
                point.averages(grouping, label)
            })
            .map(Option::unwrap_or_default)
            .collect();
        let totals: Vec<Amounts> = points
            .iter()
            .map(|point| point.values().copied().sum())
            .collect();

        let current = sample.as_ref().map(|sample| sample.groups(grouping));
        let row = |name: &str| GroupRow {
            name: name.to_owned(),
            current: current.and_then(|groups| groups.get(name).copied()),
            history: (points.iter().zip(&totals))
                .map(|(point, total)| amounts_of(name, point, total))
                .collect(),
        };

        // The current groups come first, and then those that only the history has.
        let mut past: BTreeSet<&str> = points.iter().flat_map(BTreeMap::keys).copied().collect();
        let mut groups = Vec::new();
        for (name, _) in current.map(largest_first).unwrap_or_default() {
            past.remove(name.as_str());
            groups.push(row(name));
        }
        groups.extend(past.into_iter().map(row));

        let start = |index| Timestamp::from_second(index * step(usage.range).as_secs());
        Self {
            grouping,
            label: label.to_owned(),
            range: usage.range,
            times: indexes
                .map(|index| start(index).unwrap_or_default())
                .collect(),
            total: GroupRow {
                name: TOTAL.to_owned(),
                current: current.map(|groups| groups.values().copied().sum()),
                history: totals,
            },
            groups,
            sample,
        }
    }

    /// Returns the total and then the groups.
    pub fn rows(&self) -> impl Iterator<Item = &GroupRow> {
        std::iter::once(&self.total).chain(&self.groups)
    }

    /// Returns what the groups are values of: `namespace` or the label's key.
    pub fn heading(&self) -> &str {
        match self.grouping {
            Grouping::Namespace => "namespace",
            Grouping::Label => &self.label,
        }
    }

    /// Explains the current values that are unknown.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let Some(sample) = &self.sample else {
            let message = "current usage is unknown: no sample in the last 2 minutes";
            return vec![
                Diagnostic::new(ErrorKind::Unavailable, message)
                    .with_hint("check the captain and the API server with `pooldeck doctor`"),
            ];
        };

        let errors = sample.metrics_error.iter().chain(&sample.claims_error);
        errors.cloned().collect()
    }
}

/// Returns the amounts of a group at one point of the history.
///
/// If the point does not name the group, they are zero for each metric that `total` knows. They are
/// unknown if the group may be a part of [`OTHER`].
fn amounts_of(name: &str, point: &BTreeMap<&str, Amounts>, total: &Amounts) -> Amounts {
    match point.get(name) {
        Some(amounts) => *amounts,
        None if point.contains_key(OTHER) => Amounts::default(),
        None => Amounts(total.0.map(|amount| amount.map(|_| 0))),
    }
}

impl GroupRow {
    /// Returns the history of one metric, oldest first. `None` is a gap.
    pub fn series(&self, metric: Metric) -> Vec<Option<u64>> {
        self.history
            .iter()
            .map(|amounts| amounts.get(metric))
            .collect()
    }

    /// Returns the mean of the known points.
    pub fn average(&self, metric: Metric) -> Option<u64> {
        let known = self
            .history
            .iter()
            .filter_map(|amounts| amounts.get(metric));
        let sum: u128 = known.clone().map(u128::from).sum();
        sum.checked_div(known.count() as u128)?.try_into().ok()
    }

    /// Returns whether any GPU is requested now or was during the range.
    pub fn has_gpus(&self) -> bool {
        let current = self.current.map(|usage| usage.amounts);
        let mut all = self.history.iter().chain(&current);
        all.any(|amounts| amounts.get(Metric::GpuRequested) > Some(0))
    }

    /// Formats the current value in cores or GiB. `-` is unknown, and `≥` marks a lower bound.
    pub fn current_text(&self, metric: Metric) -> String {
        let value = self.current.and_then(|usage| usage.amounts.get(metric));
        let is_partial = self.current.is_some_and(|usage| match metric {
            Metric::CpuUsed | Metric::MemoryUsed => usage.unmeasured_pods > 0,
            Metric::StorageUsed => usage.unmeasured_claims > 0,
            _ => false,
        });

        let prefix = if is_partial && value.is_some() {
            "≥"
        } else {
            ""
        };
        format!("{prefix}{}", amount_text(metric, value))
    }
}

/// Formats cores or GiB, or `-` if the value is unknown. Small values keep two decimal places.
pub fn amount_text(metric: Metric, value: Option<u64>) -> String {
    let unit = metric.unit();
    match value {
        None => "-".to_owned(),
        Some(value @ 1..) if value < unit * 99 / 100 => {
            format!("0.{:02}", ((value * 100 + unit / 2) / unit).max(1))
        }
        Some(value) => format::amount(value, unit),
    }
}

/// Formats the range of a bucket: `3-5s` or `>300s`.
pub fn bucket_label(bucket: &StartupBucket) -> String {
    match bucket.max_seconds {
        Some(max) => format!("{}-{max}s", bucket.min_seconds),
        None => format!(">{}s", bucket.min_seconds.saturating_sub(1)),
    }
}
