//! How long a new control plane's disk takes to make a small write durable.

use serde::{Deserialize, Serialize};

use crate::ServerName;

/// etcd's FAQ asks for a 99th percentile of `fdatasync` below 10 ms. A mean above that cannot meet it.
const MAX_MEAN_MICROSECONDS: u32 = 10_000;

/// The result of the preflight step on a server that is about to run etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncLatency {
    pub server: ServerName,
    /// The mean of up to 100 synchronous writes.
    pub microseconds: u32,
}

impl SyncLatency {
    /// Describes a latency above etcd's limit, and what to do about it.
    pub fn warning(&self) -> Option<String> {
        if self.microseconds <= MAX_MEAN_MICROSECONDS {
            return None;
        }

        Some(format!(
            "fdatasync takes {} ms on {}, but etcd needs under 10 ms; the control plane may become unstable unless /var/lib/etcd is on faster storage",
            self.microseconds.div_ceil(1000),
            self.server
        ))
    }
}
