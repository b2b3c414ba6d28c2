//! CPU utilization from two readings of `/proc/stat`.

use serde::{Deserialize, Serialize};

/// Clock ticks since boot, summed over all CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuTimes {
    /// Includes steal time, during which the CPU is not available either.
    pub busy: u64,
    /// Includes iowait. The kernel may move ticks between the two, so only the sum is monotonic.
    pub idle: u64,
}

impl CpuTimes {
    /// Parses the numbers of the `cpu` line; see `proc_stat(5)`.
    ///
    /// The guest columns are ignored, because user and nice already include them.
    pub fn parse(line: &str) -> Option<Self> {
        let mut columns = line.split_ascii_whitespace();
        let mut ticks = [0_u64; 8];
        for value in &mut ticks {
            *value = columns.next()?.parse().ok()?;
        }

        let [user, nice, system, idle, iowait, irq, softirq, steal] = ticks;
        let busy = [nice, system, irq, softirq, steal]
            .into_iter()
            .try_fold(user, u64::checked_add)?;
        let idle = idle.checked_add(iowait)?;
        (busy > 0 || idle > 0).then_some(Self { busy, idle })
    }

    /// Returns the average usage since an `earlier` reading of the same boot.
    ///
    /// Returns `None` if no time has passed or a counter has decreased.
    pub fn millicores_since(self, earlier: Self, cores: u32) -> Option<u64> {
        let busy = u128::from(self.busy.checked_sub(earlier.busy)?);
        let idle = u128::from(self.idle.checked_sub(earlier.idle)?);
        (busy * u128::from(cores) * 1000)
            .checked_div(busy + idle)?
            .try_into()
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millicores(before: &str, after: &str) -> Option<u64> {
        let [before, after] = [before, after].map(|line| CpuTimes::parse(line).unwrap());
        after.millicores_since(before, 2)
    }

    /// Recorded on two cores before and after `mpstat 3 1`, with its `%idle` and `%iowait`.
    #[test]
    fn agrees_with_mpstat_on_recorded_samples() {
        for (before, after, idle, iowait) in [
            (
                "1369954 201773 366131 419115 16397 0 7493 26102 0 0",
                "1369991 201773 366163 419647 16397 0 7493 26102 0 0",
                88.52,
                0.00,
            ),
            (
                "1369991 201773 366164 419647 16397 0 7493 26102 0 0",
                "1370291 201773 366165 419947 16397 0 7493 26102 0 0",
                49.92,
                0.00,
            ),
        ] {
            let used = u32::try_from(millicores(before, after).unwrap()).unwrap();
            let difference: f64 = f64::from(used) / 20.0 - (100.0 - idle - iowait);
            assert!(difference.abs() < 1.0, "{after}: {difference}");
        }
    }

    #[test]
    fn guest_time_counts_once_and_iowait_is_idle() {
        assert_eq!(
            millicores("0 0 0 10 0 0 0 0 0 0", "20 5 0 35 50 0 0 0 20 5"),
            Some(500)
        );
    }

    #[test]
    fn unchanged_or_decreased_counters_are_unknown() {
        for after in ["9 0 0 9 0 0 0 0", "8 0 0 99 0 0 0 0", "99 0 0 8 0 0 0 0"] {
            assert_eq!(millicores("9 0 0 9 0 0 0 0", after), None, "{after}");
        }
    }

    #[test]
    fn rejects_malformed_lines() {
        let overflow = format!("{} 1 0 0 0 0 0 0", u64::MAX);
        for line in [
            "",
            "1 2 3 4",
            "1 2 3 x 5 6 7 8",
            "0 0 0 0 0 0 0 0",
            &overflow,
        ] {
            assert_eq!(CpuTimes::parse(line), None, "{line}");
        }
    }
}
