//! A pool's choice of pod network.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::addon::AddonName;

/// Key of the `NoSchedule` taint that holds a new worker until it has passed the smoke test.
pub const STARTUP_TAINT: &str = "pooldeck/startup";

/// The CNI plugin that pooldeck installs. It is fixed when the pool is created.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
    strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Cni {
    /// Flannel with VXLAN
    #[default]
    Flannel,
    /// Calico with VXLAN; enforces NetworkPolicy (unverified)
    Calico,
    /// Cilium with VXLAN; enforces NetworkPolicy, needs Helm (unverified)
    Cilium,
    /// Install a CNI yourself after the pool is created
    None,
}

impl Cni {
    /// Returns the add-on that installs this CNI, if one does.
    pub fn addon(self) -> Option<AddonName> {
        let is_addon = matches!(self, Self::Calico | Self::Cilium);
        self.to_string().parse().ok().filter(|_| is_addon)
    }
}
