//! Resource-hours by team or namespace, summed over pools and a period, from the pools' usage histories.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    PoolName,
    cluster::pool_usage::{Amounts, Grouping, Metric, POINTS, PoolUsage, step},
    usage::HistoryRange,
};

use super::{
    format,
    pool_usage::{TOTAL, amount_text},
};

/// A pool with a smaller share of the period on record gets a warning.
const MIN_RECORDED_PERCENT: i64 = 95;

/// How long after a pool's latest sample its usage counts as recorded.
const SAMPLE_VALIDITY: SignedDuration = SignedDuration::from_mins(2);

/// The usage of all groups in a period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageTotals {
    pub time: Range<Timestamp>,
    /// The sum of all groups, and then each group, most requested CPU first.
    pub rows: Vec<GroupTotal>,
    /// How much of the period each pool's history covers.
    pub recorded: BTreeMap<PoolName, SignedDuration>,
}

/// The usage of one label value or namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupTotal {
    pub name: String,
    pub pools: BTreeSet<PoolName>,
    /// For each of [`Metric::ALL`], its amount multiplied by seconds. `None` if it was never known.
    seconds: [Option<u128>; Metric::ALL.len()],
}

impl UsageTotals {
    /// Returns the range with the finest history that reaches back to `from`, or else the longest.
    pub fn range_for(from: Timestamp, now: Timestamp) -> HistoryRange {
        HistoryRange::ALL
            .into_iter()
            .find(|range| now.duration_since(from) <= Self::length(*range))
            .unwrap_or(HistoryRange::Month)
    }

    /// Returns the time that the history of `range` covers.
    pub fn length(range: HistoryRange) -> SignedDuration {
        SignedDuration::from_secs(step(range).as_secs() * POINTS)
    }

    /// Sums the histories, each with its pool's usage label. A point that `time` covers in part counts in
    /// proportion, so `time` must not extend into the future.
    pub fn new<'a>(
        histories: impl IntoIterator<Item = (&'a PoolUsage, &'a str)>,
        grouping: Grouping,
        time: Range<Timestamp>,
    ) -> Self {
        let mut groups = BTreeMap::<&str, GroupTotal>::new();
        let mut recorded = BTreeMap::new();

        for (usage, label) in histories {
            // The newest point may extend beyond the latest sample. That part was not recorded.
            let end = usage
                .latest
                .as_ref()
                .map_or(time.end, |sample| time.end.min(sample.at + SAMPLE_VALIDITY));

            let step = step(usage.range).as_secs();
            let mut covered = 0;
            for point in &usage.points {
                let start = point.index.saturating_mul(step);
                let seconds = start.saturating_add(step).min(end.as_second())
                    - start.max(time.start.as_second());
                if seconds <= 0 {
                    continue;
                }
                let Some(averages) = point.averages(grouping, label) else {
                    continue;
                };

                covered += seconds;
                for (name, amounts) in averages {
                    for row_name in [name, TOTAL] {
                        let group = groups.entry(row_name).or_default();
                        group.add(&usage.pool, amounts, seconds.unsigned_abs());
                    }
                }
            }
            recorded.insert(usage.pool.clone(), SignedDuration::from_secs(covered));
        }

        let mut rows: Vec<_> = groups
            .into_iter()
            .map(|(name, group)| GroupTotal {
                name: name.to_owned(),
                ..group
            })
            .collect();
        rows.sort_by_key(|row| {
            (
                row.name != TOTAL,
                Reverse(row.seconds[Metric::CpuRequested as usize]),
            )
        });

        Self {
            time,
            rows,
            recorded,
        }
    }

    /// Names the pools whose history lacks a part of the period, so that the totals are lower bounds.
    pub fn gaps(&self) -> Option<String> {
        let length = self.time.end.duration_since(self.time.start);
        let partial = self.recorded.iter().filter(|(_, recorded)| {
            recorded.as_secs() * 100 < length.as_secs() * MIN_RECORDED_PERCENT
        });
        let pools: Vec<_> = partial
            .map(|(pool, recorded)| format!("{pool} ({})", format::age(*recorded)))
            .collect();
        if pools.is_empty() {
            return None;
        }

        Some(format!(
            "the history of these {} is incomplete for {}",
            format::age(length),
            pooldeck_planner::plan::format::list(pools, 8)
        ))
    }
}

impl GroupTotal {
    /// Adds the known `amounts` that the group had in `pool` for `seconds`.
    fn add(&mut self, pool: &PoolName, amounts: Amounts, seconds: u64) {
        self.pools.insert(pool.clone());
        for (sum, amount) in self.seconds.iter_mut().zip(amounts.0) {
            if let Some(amount) = amount {
                *sum.get_or_insert(0) += u128::from(amount) * u128::from(seconds);
            }
        }
    }

    /// Returns the core-hours, GiB-hours or GPU-hours, to three decimal places.
    #[expect(clippy::cast_precision_loss, reason = "a display value")]
    pub fn hours(&self, metric: Metric) -> Option<f64> {
        self.seconds[metric as usize]
            .map(|sum| (sum * 1000 / 3600 / u128::from(metric.unit())) as f64 / 1000.0)
    }

    /// Formats [`Self::hours`] for a table. `-` is unknown.
    pub fn text(&self, metric: Metric) -> String {
        amount_text(
            metric,
            self.seconds[metric as usize].map(|sum| u64::try_from(sum / 3600).unwrap_or(u64::MAX)),
        )
    }

    pub fn pool_names(&self) -> String {
        pooldeck_planner::plan::script::env::space_separated(&self.pools)
    }
}
