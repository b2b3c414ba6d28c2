//! Enabled servers grouped by zone, for the fleet map. Contains no addresses or error text.

use std::collections::BTreeMap;

use pooldeck_model::{Role, usage::Ratio};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FleetStatus, Health, ServerCondition};

/// The content of the fleet map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetMap {
    /// Pool names, sorted.
    pub pools: Vec<String>,
    /// Servers by zone, sorted by pool. Those without a zone are under `""`.
    pub zones: BTreeMap<String, Vec<MapServer>>,
}

/// One server on the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MapServer {
    pub name: String,
    pub health: Health,
    /// Index into [`FleetMap::pools`].
    pub pool: Option<usize>,
    pub control_plane: bool,
    /// Distinguishes a shutdown from maintenance, which has the same health.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shut_down: bool,
    /// CPU utilization in percent.
    pub cpu: Option<u8>,
}

impl FleetMap {
    pub fn new(status: &FleetStatus) -> Self {
        let pools: Vec<String> = status
            .pools
            .iter()
            .map(|row| row.name.to_string())
            .collect();

        let mut zones = BTreeMap::<String, Vec<MapServer>>::new();
        for row in &status.servers {
            if row.health == Health::Disabled {
                continue;
            }

            let server = MapServer {
                name: row.name.to_string(),
                health: row.health,
                pool: row.pool.as_ref().and_then(|name| {
                    status
                        .pools
                        .binary_search_by(|pool| pool.name.cmp(name))
                        .ok()
                }),
                control_plane: row.role == Some(Role::ControlPlane),
                shut_down: row.condition == ServerCondition::ShutDown,
                cpu: row.usage.cpu.map(Ratio::percent),
            };
            let zone = row.zone.clone().unwrap_or_default();
            zones.entry(zone).or_default().push(server);
        }

        // Each pool's control planes come first, and servers in no pool come last.
        for servers in zones.values_mut() {
            servers
                .sort_by_key(|server| (server.pool.is_none(), server.pool, !server.control_plane));
        }
        Self { pools, zones }
    }

    /// Returns the zones in natural order, with `r2` before `r10`.
    pub fn sorted_zones(&self) -> Vec<(&String, &Vec<MapServer>)> {
        let mut zones: Vec<_> = self.zones.iter().collect();
        zones.sort_by(|a, b| pooldeck_model::name::natural_cmp(a.0, b.0));
        zones
    }

    pub fn servers(&self) -> impl Iterator<Item = &MapServer> {
        self.zones.values().flatten()
    }
}
