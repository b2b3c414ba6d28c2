//! Facts about the captain's host that affect planning.

use pooldeck_model::{Fleet, MachineId, ServerName, pool::release::DEFAULT_VERSION};
use serde::{Deserialize, Serialize};

/// The captain's host and its defaults. The `Default` value protects no host or network, so
/// production code must fill it in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    /// This machine is never added to a pool.
    pub machine: Option<MachineId>,
    /// Its addresses (`10.0.0.5/24`) and route destinations, which pool CIDRs must avoid.
    pub networks: Vec<String>,
    /// SSH authentication depends on a forwarded agent, which disappears at logout.
    pub forwarded_agent: bool,
    /// Kubernetes version used when neither the request nor the inventory gives one.
    pub version: String,
}

impl Site {
    /// Returns whether the captain runs on `server`.
    pub fn is_on(&self, fleet: &Fleet, server: &ServerName) -> bool {
        self.machine.is_some() && self.machine.as_ref() == fleet.machines.get(server)
    }
}

impl Default for Site {
    fn default() -> Self {
        Self {
            machine: None,
            networks: Vec::new(),
            forwarded_agent: false,
            version: DEFAULT_VERSION.to_owned(),
        }
    }
}
