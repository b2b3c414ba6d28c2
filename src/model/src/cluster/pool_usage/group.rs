//! The totals of one namespace or label value, and the limit on the number of such groups.

use std::{cmp::Reverse, collections::BTreeMap, iter::Sum};

use serde::{Deserialize, Serialize};

/// How many groups are stored by name, for each grouping.
pub const MAX_GROUPS: usize = 20;

/// The sum of the groups beyond [`MAX_GROUPS`]. No namespace or label value has parentheses.
pub const OTHER: &str = "(other)";

/// The group of pods and claims without the label.
pub const UNLABELLED: &str = "(none)";

/// A quantity that is recorded for each group. CPU is in millicores, GPUs are in thousandths,
/// and the others are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    CpuUsed,
    CpuRequested,
    /// The working set.
    MemoryUsed,
    MemoryRequested,
    /// The storage requests of PersistentVolumeClaims.
    StorageRequested,
    GpuRequested,
    /// The bytes used in the claims' volumes.
    StorageUsed,
}

impl Metric {
    pub const ALL: [Self; 7] = [
        Self::CpuUsed,
        Self::CpuRequested,
        Self::MemoryUsed,
        Self::MemoryRequested,
        Self::StorageRequested,
        Self::GpuRequested,
        Self::StorageUsed,
    ];

    /// Returns the size of the displayed unit, which is a core, a GPU or a GiB.
    pub const fn unit(self) -> u64 {
        match self {
            Self::CpuUsed | Self::CpuRequested | Self::GpuRequested => 1000,
            _ => 1 << 30,
        }
    }
}

/// One value for each of [`Metric::ALL`]. `None` is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts(pub [Option<u64>; Metric::ALL.len()]);

impl Amounts {
    pub const fn get(&self, metric: Metric) -> Option<u64> {
        self.0[metric as usize]
    }

    /// Adds to a value, which is known afterwards.
    pub fn add(&mut self, metric: Metric, amount: u64) {
        let value = &mut self.0[metric as usize];
        *value = Some(value.unwrap_or(0).saturating_add(amount));
    }
}

/// Sums the known values. A sum is unknown if all of its parts are.
impl Sum for Amounts {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let mut total = Self::default();
        for part in parts {
            for (metric, amount) in Metric::ALL.into_iter().zip(part.0) {
                if let Some(amount) = amount {
                    total.add(metric, amount);
                }
            }
        }
        total
    }
}

/// The pods and claims of one group at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupUsage {
    pub pods: u32,
    /// Running pods without metrics. If there are any, the used amounts are lower bounds.
    pub unmeasured_pods: u32,
    /// Claims whose volume has not been measured. If there are any, used storage is a lower bound.
    pub unmeasured_claims: u32,
    pub amounts: Amounts,
}

impl Sum for GroupUsage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |total, part| Self {
            pods: total.pods + part.pods,
            unmeasured_pods: total.unmeasured_pods + part.unmeasured_pods,
            unmeasured_claims: total.unmeasured_claims + part.unmeasured_claims,
            amounts: [total.amounts, part.amounts].into_iter().sum(),
        })
    }
}

/// Groups by namespace or label value.
pub type Groups = BTreeMap<String, GroupUsage>;

/// Orders the groups by their largest share of any metric, with [`OTHER`] last.
pub fn largest_first(groups: &Groups) -> Vec<(&String, &GroupUsage)> {
    let total: Amounts = groups.values().map(|group| group.amounts).sum();

    let mut sorted: Vec<_> = groups.iter().collect();
    sorted.sort_by_cached_key(|(name, group)| {
        (*name == OTHER, Reverse(largest_share(group, &total)))
    });
    sorted
}

/// Returns the group's largest share of any metric, as a fixed-point number in which 2³² is all of
/// `total`. Metrics that are unknown or have a total of zero do not count.
fn largest_share(group: &GroupUsage, total: &Amounts) -> Option<u128> {
    Metric::ALL
        .into_iter()
        .filter_map(|metric| {
            let part = u128::from(group.amounts.get(metric)?);
            let whole = u128::from(total.get(metric)?);
            (part << 32).checked_div(whole)
        })
        .max()
}

/// Offers the groups to `keep`, largest first, and sums those that it rejects as [`OTHER`].
pub(super) fn limit(groups: &Groups, mut keep: impl FnMut(&str) -> bool) -> Groups {
    let mut limited = Groups::new();
    for (name, group) in largest_first(groups) {
        let name = if keep(name) { name } else { OTHER };
        let entry = limited.entry(name.to_owned()).or_default();
        *entry = [*entry, *group].into_iter().sum();
    }
    limited
}
