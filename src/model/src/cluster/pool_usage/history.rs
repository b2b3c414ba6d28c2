//! One point of a pool's usage history: the average of the samples within a time step.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Amounts, Grouping, Groups, MAX_GROUPS, Metric, OTHER, UsageSample, group};
use crate::usage::HistoryRange;

/// The number of points in every range.
pub const POINTS: i64 = 60;

/// Returns the time that one point covers.
pub const fn step(range: HistoryRange) -> SignedDuration {
    match range {
        HistoryRange::Hour => SignedDuration::from_mins(1),
        HistoryRange::Day => SignedDuration::from_mins(24),
        HistoryRange::Month => SignedDuration::from_hours(12),
    }
}

/// Returns the number of whole steps from the Unix epoch to `at`.
pub fn point_index(range: HistoryRange, at: Timestamp) -> i64 {
    at.as_second().div_euclid(step(range).as_secs())
}

/// The samples of one time step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// See [`point_index`].
    pub index: i64,
    label: String,
    namespaces: GroupSums,
    labels: GroupSums,
}

impl HistoryPoint {
    /// Adds a sample. Discards what the point holds about another time step or label.
    pub fn record(&mut self, range: HistoryRange, sample: &UsageSample) {
        let index = point_index(range, sample.at);
        if self.index != index {
            *self = Self {
                index,
                ..Self::default()
            };
        }
        if self.label != sample.label {
            self.label.clone_from(&sample.label);
            self.labels = GroupSums::default();
        }

        self.namespaces.add(&sample.namespaces);
        self.labels.add(&sample.labels);
    }

    /// Returns the average of each group, or `None` if the point was grouped by another label.
    pub fn averages(&self, grouping: Grouping, label: &str) -> Option<BTreeMap<&str, Amounts>> {
        let all = match grouping {
            Grouping::Namespace => &self.namespaces,
            Grouping::Label if self.label == label => &self.labels,
            Grouping::Label => return None,
        };

        let averages = all
            .groups
            .iter()
            .map(|(name, sums)| (name.as_str(), sums.average(all.samples)));
        Some(averages.collect())
    }
}

/// The running totals of one grouping within a time step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct GroupSums {
    samples: u64,
    groups: BTreeMap<String, Sums>,
}

impl GroupSums {
    /// Adds one sample. New groups get the free slots, largest first.
    ///
    /// A group keeps its slot for the whole point, so its average never lacks a part that was
    /// counted as [`OTHER`].
    fn add(&mut self, groups: &Groups) {
        let mut free_slots = self.groups.len()..MAX_GROUPS;
        let limited = group::limit(groups, |name| {
            name != OTHER && (self.groups.contains_key(name) || free_slots.next().is_some())
        });

        self.samples += 1;
        for (name, group) in limited {
            self.groups.entry(name).or_default().add(group.amounts);
        }
    }
}

/// The number of samples that had the group, and for each metric the sum and number of its known
/// values. A tuple keeps the JSON short.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sums(u64, [(u64, u64); Metric::ALL.len()]);

impl Sums {
    fn add(&mut self, amounts: Amounts) {
        let Self(present, metrics) = self;
        *present += 1;
        for ((sum, known), amount) in metrics.iter_mut().zip(amounts.0) {
            if let Some(amount) = amount {
                *sum = sum.saturating_add(amount);
                *known += 1;
            }
        }
    }

    /// Returns the average of each metric over all `samples` of the time step.
    ///
    /// Samples without the group count as zero, and unknown values do not count.
    fn average(self, samples: u64) -> Amounts {
        let Self(present, metrics) = self;
        let absent = samples.saturating_sub(present);
        Amounts(metrics.map(|(sum, known)| (known > 0).then(|| sum / (known + absent))))
    }
}
