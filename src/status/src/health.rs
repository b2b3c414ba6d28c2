//! Health levels shared by pools, servers, runs and alerts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Health level, ordered from best to worst.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    Ok,
    /// Not enabled in the inventory.
    Disabled,
    /// Deliberately out of service.
    Maintenance,
    /// Cannot join a pool: in use, foreign, ineligible or in need of cleanup.
    Unavailable,
    /// Being changed by a run.
    Changing,
    Unknown,
    /// Working, but in need of attention.
    Degraded,
    Down,
}

impl Health {
    /// Returns the symbol of a finding, which is a check mark for `Ok`.
    pub const fn mark(self) -> &'static str {
        match self {
            Self::Ok => "✓",
            other => other.symbol(),
        }
    }

    /// Returns a symbol one terminal cell wide, so that health never depends on colour alone.
    pub const fn symbol(self) -> &'static str {
        match self {
            Self::Ok => "●",
            Self::Disabled => " ",
            Self::Maintenance => "◆",
            Self::Unavailable => "-",
            Self::Changing => "◐",
            Self::Unknown => "?",
            Self::Degraded => "▲",
            Self::Down => "✕",
        }
    }
}
