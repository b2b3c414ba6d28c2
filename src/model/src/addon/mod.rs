//! Add-ons: software that pooldeck installs into a pool's cluster, such as a load balancer.
//!
//! An [`AddonDefinition`] is data. Rendering it with a pool's settings gives a [`RenderedAddon`],
//! which the steps install, and an [`InstalledAddon`], which the pool's record keeps.

mod address_range;
mod catalog;
mod definition;
mod observed;
mod render;
mod setting;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    address_range::AddressRange,
    catalog::AddonCatalog,
    definition::{AddonDefinition, Chart, Helm, Manifest, NodeRequirements, WaitCondition},
    observed::{AddonHealth, AddonObservations, Consumers},
    render::RenderedAddon,
    setting::{Assignment, SettingSpec, SettingType},
};
pub use crate::name::AddonName;

/// The add-ons of a pool.
pub type Addons = BTreeMap<AddonName, InstalledAddon>;

/// What an add-on offers to workloads and to other add-ons.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumIter,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Capability {
    Cni,
    NetworkPolicy,
    LoadBalancer,
    Ingress,
    Storage,
    /// The metrics.k8s.io API.
    Metrics,
    /// A device plugin that advertises GPUs.
    Gpu,
}

impl Capability {
    /// Returns whether two add-ons that provide this would conflict. Ingress controllers and storage
    /// drivers are told apart by their class, and device plugins by their resource.
    pub const fn is_exclusive(self) -> bool {
        !matches!(self, Self::Ingress | Self::Storage | Self::Gpu)
    }
}

/// What a pool's record keeps of an add-on. It is enough to remove the add-on and to set up new
/// nodes, even if the definition has since changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct InstalledAddon {
    pub version: String,
    /// See [`AddonDefinition::digest`].
    pub definition: String,
    /// The settings that differ from their defaults.
    pub settings: BTreeMap<String, String>,
    pub provides: BTreeSet<Capability>,
    /// Names of add-ons or capabilities.
    pub requires: BTreeSet<String>,
    /// See [`AddonDefinition::class`].
    pub class: Option<String>,
    /// Addresses that no server, virtual IP or other pool may use.
    pub addresses: Vec<AddressRange>,
    /// Addresses from before an incomplete change. They stay reserved, as the cluster may still use them.
    pub former_addresses: Vec<AddressRange>,
    /// A pod of its template has an `emptyDir` volume on disk, whose data goes when the pod is replaced.
    pub local_data: bool,
    pub nodes: NodeRequirements,
    pub uses_helm: bool,
    /// Whether the last installation passed the readiness check.
    pub complete: bool,
}

impl InstalledAddon {
    /// Returns a digest of the definition and the settings, which determine the add-on's objects.
    pub fn configuration(&self) -> String {
        let both = serde_json::json!([self.definition, self.settings]);
        crate::text::checksum::sha256(both.to_string())[..16].to_owned()
    }

    /// Returns the current and the former addresses.
    pub fn reserved_addresses(&self) -> impl Iterator<Item = &AddressRange> {
        self.addresses.iter().chain(&self.former_addresses)
    }

    /// Returns the record for the time in which this installation replaces `old`.
    #[must_use]
    pub fn replacing(&self, old: &Self) -> Self {
        let former = old.reserved_addresses().copied();
        Self {
            former_addresses: former
                .filter(|range| !self.addresses.contains(range))
                .collect(),
            local_data: self.local_data || old.local_data,
            ..self.clone()
        }
    }

    /// Returns whether this add-on, called `name`, meets a requirement of another.
    pub fn meets(&self, name: &AddonName, requirement: &str) -> bool {
        name.as_str() == requirement
            || self
                .provides
                .iter()
                .any(|capability| capability.to_string() == requirement)
    }
}

/// Prepares records that were read from a cluster or a backup for use in the store.
///
/// Node requirements install packages and open ports on every server that joins, so they are taken
/// from `catalog`. An add-on that is not in it is marked incomplete until it is enabled again.
pub fn from_untrusted(addons: &Addons, catalog: &AddonCatalog) -> Addons {
    let mut sanitized = addons.clone();
    for (name, addon) in &mut sanitized {
        if let Some(definition) = catalog.get(name) {
            addon.nodes = definition.nodes.clone();
        } else {
            addon.nodes = NodeRequirements::default();
            addon.complete = false;
        }
    }
    sanitized
}
