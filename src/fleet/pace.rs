
use jiff::SignedDuration;

use super::Fleet;

/// Fleet-wide probe rate limit: 1,000 servers are each probed every 20 seconds.
const PROBES_PER_SECOND: i64 = 50;
/// How many times less often a server is probed while a run is changing it. A probe takes about 0.1
/// CPU-seconds (measured) and competes with apt and kubeadm.
pub const BUSY_PROBE_FACTOR: i32 = 5;
/// Long enough for a normal reboot.
const MIN_STALE_AGE: SignedDuration = SignedDuration::from_mins(3);

impl Fleet {
    /// Returns the time between two probes of one server that the rate limit allows.
        pub fn probe_interval(&self, busy: bool) -> SignedDuration {
        probe_interval(self.servers.len(), busy)
    }

    /// Returns the age at which a probe result is too old to act on: two probe intervals, and at
    /// least three minutes.
        pub fn stale_after(&self, busy: bool) -> SignedDuration {
        stale_after(self.servers.len(), busy)
    }
}

fn probe_interval(servers: usize, busy: bool) -> SignedDuration {
    let servers = i64::try_from(servers).unwrap_or(i64::MAX / 1000);
    let interval = SignedDuration::from_millis(servers * 1000 / PROBES_PER_SECOND);
    if busy { interval * BUSY_PROBE_FACTOR } else { interval }
}

fn stale_after(servers: usize, busy: bool) -> SignedDuration {
    MIN_STALE_AGE.max(probe_interval(servers, busy) * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_age_grows_with_fleet_size() {
        assert_eq!(stale_after(60, true), MIN_STALE_AGE);
        assert_eq!(probe_interval(10_000, false).as_secs(), 200);
        assert_eq!(stale_after(10_000, false).as_secs(), 400);
        assert_eq!(stale_after(10_000, true).as_secs(), 2000);
    }
}
