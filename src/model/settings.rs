//! Settings that apply to the whole fleet.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Fleet-wide settings, and the output of `fleet show`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FleetSettings {
    /// Spares that the captain keeps warm for each pool. One spare can count for several pools.
    pub warm_spares: u32,
    /// Spares that autoscaling leaves for healing.
    pub reserve_spares: u32,
    /// Servers that auto-heal may act on per hour.
    pub max_repairs_per_hour: u32,
}

impl Default for FleetSettings {
    fn default() -> Self {
        Self {
            warm_spares: 0,
            reserve_spares: 1,
            max_repairs_per_hour: 3,
        }
    }
}

/// A change to some of the [`FleetSettings`]. Displays as `warm-spares=2 reserve-spares=1`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetSettingsUpdate {
    pub warm_spares: Option<u32>,
    pub reserve_spares: Option<u32>,
    pub max_repairs_per_hour: Option<u32>,
}

impl FleetSettingsUpdate {
    pub fn applied_to(self, old: FleetSettings) -> FleetSettings {
        FleetSettings {
            warm_spares: self.warm_spares.unwrap_or(old.warm_spares),
            reserve_spares: self.reserve_spares.unwrap_or(old.reserve_spares),
            max_repairs_per_hour: self
                .max_repairs_per_hour
                .unwrap_or(old.max_repairs_per_hour),
        }
    }
}

impl fmt::Display for FleetSettingsUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = [
            ("warm-spares", self.warm_spares),
            ("reserve-spares", self.reserve_spares),
            ("max-repairs-per-hour", self.max_repairs_per_hour),
        ];
        let changed = values
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        f.write_str(&changed.collect::<Vec<_>>().join(" "))
    }
}
