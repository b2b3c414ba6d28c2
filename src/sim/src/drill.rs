//! The state of a simulated drill.

use pooldeck_model::pool::drill::DrillReport;

/// A drill's namespace and the log of its load generator.
#[derive(Debug, Clone, Default)]
pub struct SimDrill {
    pub is_started: bool,
    /// Whether the load generator has exited.
    pub has_stopped: bool,
    /// Failed requests in each second.
    pub failures: Vec<u32>,
    /// Milliseconds of each successful request.
    pub latencies: Vec<u32>,
    pub report: Option<DrillReport>,
}
