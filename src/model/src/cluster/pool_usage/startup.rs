//! The distribution of pod start-up times.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The inclusive upper limit of each bucket but the last, in seconds.
const BUCKET_LIMITS: [u32; 6] = [2, 5, 10, 30, 60, 300];

const MAX_SLOWEST: usize = 20;

/// How long the running pods took from their creation until all their containers had started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StartupTimes {
    /// Excludes static pods and pods with a restarted container.
    pub pods: usize,
    pub median_seconds: u32,
    pub p90_seconds: u32,
    pub max_seconds: u32,
    /// Fastest first. Each pod is in one bucket.
    pub buckets: Vec<StartupBucket>,
    /// The 20 slowest pods, slowest first.
    pub slowest: Vec<PodStartup>,
}

/// A bar of the start-up histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StartupBucket {
    pub min_seconds: u32,
    /// Inclusive. The last bucket has no limit.
    pub max_seconds: Option<u32>,
    pub pods: usize,
}

/// The start-up time of one pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodStartup {
    /// `namespace/name`.
    pub pod: String,
    pub seconds: u32,
}

impl StartupTimes {
    /// Summarizes pairs of pod name and seconds. Returns `None` if there are none.
    pub(super) fn new(mut times: Vec<(&str, u32)>) -> Option<Self> {
        times.sort_unstable_by_key(|&(pod, seconds)| (Reverse(seconds), pod));
        let &(_, max_seconds) = times.first()?;

        let slowest = times.iter().map(|&(pod, seconds)| PodStartup {
            pod: pod.to_owned(),
            seconds,
        });

        Some(Self {
            pods: times.len(),
            median_seconds: percentile(&times, 50),
            p90_seconds: percentile(&times, 90),
            max_seconds,
            buckets: histogram(&times),
            slowest: slowest.take(MAX_SLOWEST).collect(),
        })
    }
}

/// Returns a percentile by the nearest-rank method. `slowest_first` must not be empty.
fn percentile(slowest_first: &[(&str, u32)], percent: usize) -> u32 {
    let rank = (slowest_first.len() * percent).div_ceil(100);
    let (_, seconds) = slowest_first[slowest_first.len() - rank];
    seconds
}

/// Counts the pods up to each of [`BUCKET_LIMITS`], and those beyond the last.
fn histogram(times: &[(&str, u32)]) -> Vec<StartupBucket> {
    let mut buckets = Vec::new();
    let mut min_seconds = 0;

    for max_seconds in BUCKET_LIMITS.into_iter().map(Some).chain([None]) {
        let range = min_seconds..=max_seconds.unwrap_or(u32::MAX);
        let pods = times
            .iter()
            .filter(|(_, seconds)| range.contains(seconds))
            .count();
        buckets.push(StartupBucket {
            min_seconds,
            max_seconds,
            pods,
        });
        min_seconds = range.end().saturating_add(1);
    }
    buckets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summarizes_percentiles_and_buckets() {
        let times = [0, 2, 3, 4, 5, 6, 11, 12, 60, 301].map(|seconds| ("a/b", seconds));
        let summary = StartupTimes::new(times.into()).unwrap();
        assert_eq!(
            [
                summary.median_seconds,
                summary.p90_seconds,
                summary.max_seconds
            ],
            [5, 60, 301]
        );
        let counts: Vec<_> = summary.buckets.iter().map(|bucket| bucket.pods).collect();
        assert_eq!(counts, [2, 3, 1, 2, 1, 0, 1]);
        assert_eq!(summary.slowest[0].seconds, 301);
        assert_eq!(StartupTimes::new(Vec::new()), None);
    }
}
