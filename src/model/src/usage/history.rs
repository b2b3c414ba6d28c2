//! Fixed-size usage history at three resolutions.
//!
//! Each [`HistoryRange`] has its own tier of points, and every sample is added to all three. A point
//! is the average of the samples within one time step. Points have no timestamps: the newest one
//! contains the last sample, and each of the others is one step older than the next.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{Ratio, Resource, Utilization};

const POINTS: usize = HistoryRange::POINTS as usize;

/// Stored in place of a percentage that is unknown.
const GAP: u8 = u8::MAX;

/// Allows for a slow probe and for the delay until a sample is written to the store.
const GRACE_SECONDS: i64 = 60;

/// One percentage or [`GAP`] for each [`Resource`].
type Point = [u8; 3];

/// The time span of a chart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HistoryRange {
    #[default]
    Hour,
    Day,
    Month,
}

impl HistoryRange {
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    /// The number of points in every range.
    pub const POINTS: u8 = 120;

    pub const fn label(self) -> &'static str {
        match self {
            Self::Hour => "1h",
            Self::Day => "24h",
            Self::Month => "30d",
        }
    }

    pub fn from_label(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|range| range.label() == label)
    }

    /// Returns the time that one point covers.
    pub const fn step(self) -> SignedDuration {
        match self {
            Self::Hour => SignedDuration::from_secs(30),
            Self::Day => SignedDuration::from_mins(12),
            Self::Month => SignedDuration::from_hours(6),
        }
    }

    /// Counts the step boundaries between two Unix times. Negative if `to` is earlier.
    const fn steps_between(self, from: i64, to: i64) -> i64 {
        let step = self.step().as_secs();
        to.div_euclid(step) - from.div_euclid(step)
    }
}

/// Average utilization of one scope over the last hour, day and 30 days.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageHistory {
    /// Indexed by [`HistoryRange`].
    pub tiers: [Tier; 3],
}

impl UsageHistory {
    /// Adds a sample. `interval` is the expected time between samples: a pause of more than two
    /// intervals and a minute becomes a gap.
    ///
    /// A sample older than the previous one means that the clock was set back, and discards the
    /// points after it.
    pub fn record(&mut self, at: Timestamp, usage: Utilization, interval: SignedDuration) {
        let sample = Sample {
            at: at.as_second(),
            valid_for: interval.as_secs() * 2 + GRACE_SECONDS,
            point: Resource::ALL.map(|resource| usage.get(resource).map_or(GAP, Ratio::percent)),
        };

        for range in HistoryRange::ALL {
            self.tiers[range as usize].record(range, sample);
        }
    }

    /// Returns [`HistoryRange::POINTS`] percentages, oldest first. The last point contains `now`,
    /// and `None` is a gap.
    pub fn series(
        &self,
        resource: Resource,
        range: HistoryRange,
        now: Timestamp,
    ) -> Vec<Option<u8>> {
        let mut tier = self.tiers[range as usize].clone();
        let last = tier.last;
        let now = now.as_second();

        // Extend the copy to `now`. The last sample holds until the next one is overdue.
        let is_current = now.saturating_sub(last.at) <= last.valid_for;
        let fill = if is_current { last.point } else { [GAP; 3] };
        tier.shift(range.steps_between(last.at, now), fill);

        let mut series = vec![None; POINTS.saturating_sub(tier.points.len())];
        let percents = tier.points.iter().map(|point| point[resource as usize]);
        series.extend(percents.map(|percent| (percent <= 100).then_some(percent)));
        series
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    /// Unix time.
    at: i64,
    /// Seconds until the next sample is overdue.
    valid_for: i64,
    point: Point,
}

impl Default for Sample {
    fn default() -> Self {
        Self {
            at: 0,
            valid_for: 0,
            point: [GAP; 3],
        }
    }
}

/// The points of one range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tier {
    /// Oldest first. The newest one contains `last`.
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    points: Vec<Point>,
    /// Sum and count of the samples in the newest point, for each resource.
    sums: [(u64, u64); 3],
    last: Sample,
}

impl Tier {
    /// Adds a sample to the point of its time step, and starts that point if necessary.
    fn record(&mut self, range: HistoryRange, sample: Sample) {
        let last = std::mem::replace(&mut self.last, sample);
        let steps = range.steps_between(last.at, sample.at);

        // If the clock was set back, `steps` is negative and `shift` removes the later points.
        if steps != 0 || self.points.is_empty() {
            let on_time = sample.at.saturating_sub(last.at) <= last.valid_for.max(sample.valid_for);
            // CPU usage is the average since the previous probe, so it applies to skipped points.
            let skipped = std::array::from_fn(|index| {
                if on_time && last.point[index] != GAP {
                    sample.point[index]
                } else {
                    GAP
                }
            });

            if !self.points.is_empty() {
                self.shift(steps - 1, skipped);
            }
            self.shift(1, [GAP; 3]);
            self.sums = Default::default();
        }

        self.add_to_newest(sample);
    }

    /// Includes the sample's known values in the rounded averages of the newest point.
    fn add_to_newest(&mut self, sample: Sample) {
        let newest = self.points.len() - 1;
        for (index, (sum, count)) in self.sums.iter_mut().enumerate() {
            if sample.point[index] != GAP {
                *sum += u64::from(sample.point[index]);
                *count += 1;
                self.points[newest][index] =
                    u8::try_from((*sum + *count / 2) / *count).unwrap_or(GAP);
            }
        }
    }

    /// Appends `steps` copies of `fill`, or removes the newest points if `steps` is negative.
    fn shift(&mut self, steps: i64, fill: Point) {
        let count = usize::try_from(steps.unsigned_abs()).map_or(POINTS, |count| count.min(POINTS));
        let length = self.points.len();
        if steps < 0 {
            self.points.truncate(length.saturating_sub(count));
        } else {
            self.points.drain(..(length + count).saturating_sub(POINTS));
            self.points.extend(std::iter::repeat_n(fill, count));
        }
    }
}

/// Serializes the points as base64, which is shorter than a JSON array of numbers.
fn encode<S: Serializer>(points: &[Point], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(points.as_flattened()))
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Point>, D::Error> {
    let bytes = STANDARD
        .decode(String::deserialize(deserializer)?)
        .map_err(D::Error::custom)?;
    Ok(bytes.as_chunks().0.to_vec())
}

#[cfg(test)]
mod tests {
    use super::{
        HistoryRange::{Day, Hour, Month},
        *,
    };

    /// Seconds after a midnight, at which a point of every range starts.
    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(20_000 * 86_400 + seconds).unwrap()
    }

    /// Records `(seconds, CPU percent)` samples. A negative percentage is a failed probe.
    fn recorded(interval: i64, samples: impl IntoIterator<Item = (i64, i64)>) -> UsageHistory {
        let mut history = UsageHistory::default();
        for (seconds, percent) in samples {
            let cpu = percent
                .try_into()
                .ok()
                .and_then(|used| Ratio::new(used, 100));
            let usage = Utilization {
                cpu,
                ..Utilization::default()
            };
            history.record(at(seconds), usage, SignedDuration::from_secs(interval));
        }
        history
    }

    /// Formats the series from its first known point.
    fn chart(history: &UsageHistory, range: HistoryRange, now: i64) -> String {
        let series = history.series(Resource::Cpu, range, at(now));
        assert_eq!(series.len(), POINTS);
        let points = series.into_iter().skip_while(Option::is_none);
        points
            .map(|point| point.map_or("-".to_owned(), |value| value.to_string()))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn points_average_their_samples() {
        let history = recorded(15, [(0, 10), (15, 20), (30, 90)]);
        assert_eq!(
            HistoryRange::ALL.map(|range| chart(&history, range, 31)),
            ["15 90", "40", "40"]
        );
        assert_eq!(history.series(Resource::Disk, Hour, at(31)), [None; POINTS]);
        assert_eq!(chart(&UsageHistory::default(), Day, 0), "");
    }

    #[test]
    fn outages_are_gaps_but_slow_probes_are_not() {
        let samples = [(0, 10), (120, 20)];
        assert_eq!(chart(&recorded(2, samples), Hour, 120), "10 - - - 20");
        assert_eq!(chart(&recorded(120, samples), Hour, 120), "10 20 20 20 20");
        let failed = recorded(60, [(0, 10), (60, -1), (120, 20)]);
        assert_eq!(chart(&failed, Hour, 120), "10 - - - 20");
    }

    #[test]
    fn last_sample_applies_until_the_next_is_overdue() {
        let history = recorded(2, [(0, 10)]);
        assert_eq!(chart(&history, Hour, 40), "10 10");
        assert_eq!(chart(&history, Hour, 90), "10 - - -");
        assert_eq!(chart(&history, Hour, 3600), "");
    }

    #[test]
    fn recording_continues_after_clock_jumps() {
        let history = recorded(30, [(0, 1), (30, 2), (900, 3), (60, 4), (90, 5)]);
        assert_eq!(chart(&history, Hour, 90), "1 2 4 5");
        assert_eq!(chart(&history, Hour, 30), "1 2");
        let history = recorded(30, [(0, 1), (1_000_000_000, 2), (30, 3)]);
        assert_eq!(chart(&history, Month, 30), "3");
    }

    #[test]
    fn size_is_bounded_and_encoding_round_trips() {
        let history = recorded(3600, (0..24 * 90).map(|hour| (hour * 3600, hour % 101)));
        for tier in history.tiers {
            let json = serde_json::to_string(&tier).unwrap();
            assert!(tier.points.len() == POINTS && json.len() < 620, "{json}");
            assert_eq!(serde_json::from_str::<Tier>(&json).unwrap(), tier);
        }
    }
}
