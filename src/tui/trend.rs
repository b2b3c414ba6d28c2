//! Recent CPU usage samples for each pool's sparkline.

use std::collections::VecDeque;

use jiff::{SignedDuration, Timestamp};

use crate::model::usage::Ratio;

/// Sampling interval, long enough to keep an idle screen from redrawing often.
const SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// Five minutes of samples.
pub const SAMPLES: usize = 10;
const STEPS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trend {
    /// Indexes into `STEPS`, or `None` where usage was unknown.
    samples: VecDeque<Option<usize>>,
    last: Option<Timestamp>,
}

impl Trend {
    /// Records a sample if the sampling interval has elapsed.
    pub fn see(&mut self, cpus: Option<Ratio>, now: Timestamp) {
        if self
            .last
            .is_some_and(|last| now.duration_since(last) < SAMPLE_INTERVAL)
        {
            return;
        }
        self.last = Some(now);
        self.samples.push_back(step(cpus));
        while self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Renders one cell per sample, newest on the right.
    pub fn cells(&self) -> String {
        let samples = self.samples.iter();
        let line: String = samples
            .map(|sample| sample.map_or(' ', |step| STEPS[step]))
            .collect();
        format!("{line:>SAMPLES$}")
    }
}

/// Returns usage in eighths of allocatable CPU.
fn step(cpus: Option<Ratio>) -> Option<usize> {
    let (used, max) = (cpus?.used, cpus?.total);
    let eighth = used.saturating_mul(8).checked_div(max)?;
    Some(usize::try_from(eighth).unwrap_or(7).min(7))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(used: Option<u64>) -> Option<Ratio> {
        Ratio::new(used?, 80)
    }

    #[test]
    fn samples_every_30s_with_gaps_for_unknown() {
        let mut trend = Trend::default();
        let at = |seconds| Timestamp::UNIX_EPOCH + SignedDuration::from_secs(seconds);
        trend.see(totals(Some(0)), at(0));
        trend.see(totals(Some(80)), at(29));
        trend.see(totals(None), at(30));
        trend.see(totals(Some(45)), at(60));
        trend.see(totals(Some(100)), at(90));
        assert_eq!(trend.cells(), "      ▁ ▅█");
        for n in 4..40 {
            trend.see(totals(Some(10)), at(n * 30));
        }
        assert_eq!(trend.cells(), "▂▂▂▂▂▂▂▂▂▂");
    }
}
