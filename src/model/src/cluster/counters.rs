//! What etcd and the API servers count about etcd's performance, and which increases are symptoms.
//!
//! The disk limits are those of `etcdHighFsyncDurations` and `etcdHighCommitDurations` in etcd's
//! monitoring mixin, rounded up to the bounds of the histograms.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::text::metrics;

/// How many failed checks make a stall. The kubelet then marks a kubeadm API server as not Ready.
const MIN_FAILED_CHECKS: u64 = 3;

/// An idle etcd syncs so rarely that a single slow operation would exceed any percentile.
const MIN_SLOW_OPERATIONS: u64 = 3;

/// etcd calls a request slow after 100 ms, which any large list takes. Only a large share is a symptom.
const MAX_SLOW_REQUEST_PERCENT: u64 = 20;

/// The counters of one API server, from `/metrics/slis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiServerCounters {
    pub started: Timestamp,
    /// How often its readiness check has not reached etcd. The kubelet requests one every second, so
    /// this also shows a stall between two inspections.
    pub failed_etcd_checks: u64,
}

impl ApiServerCounters {
    pub fn parse(text: &str) -> Option<Self> {
        let failed = [("name", "etcd"), ("type", "readyz"), ("status", "error")];
        Some(Self {
            started: start_time(text)?,
            // A counter appears with its first increment.
            failed_etcd_checks: metrics::total(text, "kubernetes_healthchecks_total", &failed)
                .unwrap_or(0),
        })
    }

    /// Returns whether the same process has been without etcd for several seconds since `earlier`.
    pub fn has_stalled_since(&self, earlier: &Self) -> bool {
        let failed = self
            .failed_etcd_checks
            .saturating_sub(earlier.failed_etcd_checks);
        self.started == earlier.started && failed >= MIN_FAILED_CHECKS
    }
}

/// The counters of one etcd member, from `/metrics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdCounters {
    pub started: Timestamp,
    /// Syncs of the write-ahead log. A slow one takes over 512 ms.
    syncs: Operations,
    /// Commits of the database. A slow one takes over 256 ms.
    commits: Operations,
    /// Reads and transactions. A slow one takes over 100 ms to apply.
    requests: Operations,
    /// Requests that have failed or timed out while they waited for a quorum.
    failed_requests: u64,
    leader_changes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Operations {
    all: u64,
    slow: u64,
}

impl Operations {
    /// Reads a histogram, in which the operations above the bucket `bound` are slow.
    fn of_histogram(text: &str, name: &str, bound: &str) -> Option<Self> {
        let all = metrics::total(text, &format!("{name}_count"), &[])?;
        let fast = metrics::total(text, &format!("{name}_bucket"), &[("le", bound)])?;
        let slow = all.saturating_sub(fast);
        Some(Self { all, slow })
    }

    /// Returns whether over `percent` of the operations since `earlier` were slow.
    const fn exceeds(self, earlier: Self, percent: u64) -> bool {
        let all = self.all.saturating_sub(earlier.all);
        let slow = self.slow.saturating_sub(earlier.slow);
        slow >= MIN_SLOW_OPERATIONS && slow.saturating_mul(100) > all.saturating_mul(percent)
    }
}

impl EtcdCounters {
    pub fn parse(text: &str) -> Option<Self> {
        let total = |name| metrics::total(text, name, &[]);
        let histogram = |name, bound| Operations::of_histogram(text, name, bound);

        Some(Self {
            started: start_time(text)?,
            syncs: histogram("etcd_disk_wal_fsync_duration_seconds", "0.512")?,
            commits: histogram("etcd_disk_backend_commit_duration_seconds", "0.256")?,
            requests: Operations {
                all: total("grpc_server_started_total").unwrap_or(0),
                slow: total("etcd_server_slow_apply_total")?,
            },
            failed_requests: total("etcd_server_proposals_failed_total")?
                .saturating_add(total("etcd_server_read_indexes_failed_total")?),
            leader_changes: total("etcd_server_leader_changes_seen_total")?,
        })
    }

    /// Returns whether the 99th percentile of the syncs or commits since `earlier` exceeds its limit.
    pub const fn has_slow_disk_since(&self, earlier: &Self) -> bool {
        self.syncs.exceeds(earlier.syncs, 1) || self.commits.exceeds(earlier.commits, 1)
    }

    pub const fn has_slow_requests_since(&self, earlier: &Self) -> bool {
        let failed = self.failed_requests.saturating_sub(earlier.failed_requests);
        failed >= MIN_SLOW_OPERATIONS
            || self
                .requests
                .exceeds(earlier.requests, MAX_SLOW_REQUEST_PERCENT)
    }

    pub const fn has_new_leader_since(&self, earlier: &Self) -> bool {
        self.leader_changes > earlier.leader_changes
    }
}

/// Returns when the process started, by the clock of its host.
fn start_time(text: &str) -> Option<Timestamp> {
    let seconds = metrics::total(text, "process_start_time_seconds", &[])?;
    Timestamp::from_second(seconds.try_into().ok()?).ok()
}
