//! Identifiers for fleets, machines, boots, plans, runs and lease epochs.

use std::{fmt, num::ParseIntError, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Defines an identifier that wraps a string without validating it.
macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub String);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

text_id!(
    /// 16 hex digits, generated when the store is created and written into every claim.
    FleetId
);

text_id!(
    /// Contents of `/etc/machine-id`. Pool membership is tied to this ID, not to the server name.
    MachineId
);

text_id!(
    /// Contents of `/proc/sys/kernel/random/boot_id`, which changes on every boot.
    BootId
);

text_id!(
    /// Hex hash of a plan's request, its summary and the generations of the objects it affects.
    PlanId
);

impl FleetId {
    /// Returns the first four digits, for display.
    pub fn short(&self) -> &str {
        self.0.get(..4).unwrap_or(&self.0)
    }
}

/// Identifies a fleet to the operator. Displays as `prod (91c2)`, or `91c2` without a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetLabel {
    pub id: String,
    /// Derived from the path of the inventory.
    pub name: Option<String>,
}

impl FleetLabel {
    pub fn new(id: &FleetId, name: Option<&str>) -> Self {
        Self {
            id: id.0.clone(),
            name: name.map(str::to_owned),
        }
    }
}

impl fmt::Display for FleetLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = FleetId(self.id.clone());
        match &self.name {
            Some(name) => write!(f, "{name} ({})", id.short()),
            None => f.write_str(id.short()),
        }
    }
}

impl PlanId {
    /// Returns the first four digits, for display.
    pub fn short(&self) -> &str {
        self.0.get(..4).unwrap_or(&self.0)
    }
}

/// Identifies one execution of a plan. Sequential within a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RunId(pub u64);

impl FromStr for RunId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Fencing token, incremented whenever a captain acquires the lease. A server rejects an epoch
/// lower than the one in its claim.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
