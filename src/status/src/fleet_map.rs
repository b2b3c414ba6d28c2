//! Enabled servers grouped by zone, for the fleet map. Contains no addresses or error text.

use std::collections::BTreeMap;

use pooldeck_model::{Role, name::natural_cmp, usage::Ratio};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FleetStatus, Health, ServerCondition, ServerRow};

/// The content of the fleet map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetMap {
    /// Pool names, sorted.
    pub pools: Vec<String>,
    /// Servers by zone, sorted by pool. Those without a zone are under `""`.
    pub zones: BTreeMap<String, Vec<MapServer>>,
    /// The counts of each zone, in natural order.
    pub counts: Vec<ZoneCounts>,
}

/// The enabled servers of one zone, or of several neighbouring ones, by use and health.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ZoneCounts {
    pub first_zone: String,
    /// Equal to `first_zone`, unless zones were merged.
    pub last_zone: String,
    /// Servers in a pool, whatever their health.
    pub nodes: usize,
    pub spare: usize,
    /// The servers that are neither healthy members nor spares, by health.
    pub others: BTreeMap<Health, usize>,
    /// The CPU usage of the nodes that report it. It is partial if the zone has other servers.
    pub cpu: Option<Ratio>,
    /// The highest CPU utilization of a server, in percent.
    pub max_cpu: Option<u8>,
}

impl ZoneCounts {
    fn of(row: &ServerRow) -> Self {
        let zone = row.zone.clone().unwrap_or_default();
        let is_other =
            row.health != Health::Ok && (!row.is_spare() || row.health >= Health::Degraded);
        Self {
            first_zone: zone.clone(),
            last_zone: zone,
            nodes: row.pool.is_some().into(),
            spare: row.is_spare().into(),
            others: is_other.then_some((row.health, 1)).into_iter().collect(),
            cpu: row.usage.cpu.filter(|_| row.pool.is_some()),
            max_cpu: row.usage.cpu.map(Ratio::percent),
        }
    }

    /// Adds up `parts`, which must be in the order of their zones.
    fn sum(parts: &[Self]) -> Self {
        let mut sum = parts.first().cloned().unwrap_or_default();
        for part in parts.iter().skip(1) {
            sum.last_zone.clone_from(&part.last_zone);
            sum.nodes += part.nodes;
            sum.spare += part.spare;
            sum.cpu = Ratio::combine(sum.cpu, part.cpu);
            sum.max_cpu = sum.max_cpu.max(part.max_cpu);
            for (health, count) in &part.others {
                *sum.others.entry(*health).or_default() += count;
            }
        }
        sum
    }

    /// Returns `r1`, or `r1…r4` for merged zones.
    pub fn label(&self) -> String {
        if self.first_zone == self.last_zone {
            return self.first_zone.clone();
        }
        format!("{}…{}", self.first_zone, self.last_zone)
    }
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
        let enabled = status
            .servers
            .iter()
            .filter(|row| row.health != Health::Disabled);
        for row in enabled.clone() {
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

        let mut each: Vec<_> = enabled.map(ZoneCounts::of).collect();
        each.sort_by(|a, b| natural_cmp(&a.first_zone, &b.first_zone));
        let counts = each
            .chunk_by(|a, b| a.first_zone == b.first_zone)
            .map(ZoneCounts::sum);
        Self {
            pools,
            zones,
            counts: counts.collect(),
        }
    }

    /// Returns the counts, with neighbouring zones merged until at most `max_rows` are left.
    pub fn merged_counts(&self, max_rows: usize) -> Vec<ZoneCounts> {
        let per_row = self.counts.len().div_ceil(max_rows.max(1)).max(1);
        self.counts.chunks(per_row).map(ZoneCounts::sum).collect()
    }

    /// Returns the zones in natural order, with `r2` before `r10`.
    pub fn sorted_zones(&self) -> Vec<(&String, &Vec<MapServer>)> {
        let mut zones: Vec<_> = self.zones.iter().collect();
        zones.sort_by(|a, b| natural_cmp(a.0, b.0));
        zones
    }

    pub fn servers(&self) -> impl Iterator<Item = &MapServer> {
        self.zones.values().flatten()
    }
}
