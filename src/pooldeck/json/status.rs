//! JSON output of `pooldeck status`.

use jiff::Timestamp;
use pooldeck_model::FleetLabel;
use pooldeck_state::store::record::EmergencyStop;
use pooldeck_status::FleetStatus;
use schemars::JsonSchema;
use serde::Serialize;

use super::{CapacityJson, health::AlertJson, pool::PoolJson, run::RunJson};

/// Output of `status`.
#[derive(Serialize, JsonSchema)]
pub struct StatusJson {
    fleet: FleetLabel,
    /// The name of the active captain; `null` if none is running.
    captain: Option<String>,
    stop: Option<EmergencyStop>,
    pools: Vec<PoolJson>,
    spares: SparesJson,
    /// Oldest first.
    open_runs: Vec<RunJson>,
    /// Unacknowledged alerts first, then by descending severity.
    alerts: Vec<AlertJson>,
}

/// The servers that can join a pool.
#[derive(Serialize, JsonSchema)]
struct SparesJson {
    servers: usize,
    capacity: CapacityJson,
    /// Servers outside pools whose state is unknown. They are not part of the totals.
    unknown_servers: usize,
}

impl StatusJson {
    pub fn new(status: &FleetStatus, now: Timestamp) -> Self {
        let snapshot = &status.snapshot;

        // The store can still hold the last heartbeat of a captain that has stopped.
        let is_running = status.is_captain_running(now);
        let captain = match &snapshot.captain {
            Some(heartbeat) if is_running => Some(heartbeat.holder.clone()),
            _ => None,
        };

        Self {
            fleet: snapshot.fleet.label(),
            captain,
            stop: snapshot.stop.clone(),
            pools: status.pools.iter().map(Into::into).collect(),
            spares: SparesJson {
                servers: status.spare.count,
                capacity: status.spare.capacity.into(),
                unknown_servers: status.unknown_count(),
            },
            open_runs: status.open_runs().map(Into::into).collect(),
            alerts: status.alerts.iter().map(Into::into).collect(),
        }
    }
}
