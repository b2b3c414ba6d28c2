//! The result of `pool drill`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a drill measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillReport {
    /// Whether the load lasted until the node was back. If not, the figures cover only its start.
    pub complete: bool,
    pub load_seconds: u32,
    /// Includes the failed requests.
    pub requests: u32,
    pub failed_requests: u32,
    /// Requests that the rate called for but that were not sent in time, because earlier ones hung or
    /// the load generator was too slow. Not part of `requests`.
    #[serde(default)]
    pub unsent_requests: u32,
    /// `null` if no request was timed.
    pub latency_ms: Option<Latency>,
    /// From the first failed request to the last, or 0 if none failed. `null` if the load ended too
    /// early, or requests still failed in its last five seconds.
    pub service_recovery_seconds: Option<u32>,
    /// From the start of the reboot or power cut until the node was Ready. `null` if it was not rebooted, or if a
    /// pause or a change of captain delayed the observation.
    pub node_recovery_seconds: Option<u32>,
}

/// Response times, including the connection, rounded to milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    pub p50: u32,
    pub p99: u32,
    pub max: u32,
}

impl DrillReport {
    /// Returns the share of failed requests, from 0 to 100. `None` if there were no requests.
    pub fn error_percent(&self) -> Option<f64> {
        if self.requests == 0 {
            return None;
        }
        Some(f64::from(self.failed_requests) * 100.0 / f64::from(self.requests))
    }
}
