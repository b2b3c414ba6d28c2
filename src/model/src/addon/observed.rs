//! What the captain reads from a cluster about its add-ons and their users.

use std::{collections::BTreeMap, net::Ipv4Addr};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Capability;
use crate::cluster::serving_request::ServingRequest;

/// The result of one poll of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddonObservations {
    /// When the poll started.
    pub at: Timestamp,
    /// By name, for each add-on that the cluster has a record of.
    pub health: BTreeMap<String, AddonHealth>,
    /// The objects that need each capability. A capability is absent if they were not listed.
    pub consumers: BTreeMap<Capability, Vec<Consumers>>,
    /// The addresses of LoadBalancer Services, each with one `namespace/name` that has it.
    pub service_addresses: BTreeMap<Ipv4Addr, String>,
    /// Pending requests for kubelet serving certificates.
    pub serving_requests: Vec<ServingRequest>,
}

impl AddonObservations {
    /// Returns the consumers of `capability` that `class` serves, or `None` if they are unknown.
    pub fn consumers_of(&self, capability: Capability, class: Option<&str>) -> Option<Consumers> {
        let mut sum = Consumers::default();
        for group in self.consumers.get(&capability)? {
            if group.class.is_none() || class.is_none() || group.class.as_deref() == class {
                sum.count += group.count;
                sum.names.extend_from_slice(&group.names);
            }
        }
        Some(sum)
    }
}

/// The readiness of an add-on's workloads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddonHealth {
    /// One line per workload that is missing or lacks ready pods. Empty if the add-on is healthy.
    pub problems: Vec<String>,
    /// Since when there have continuously been problems.
    pub since: Option<Timestamp>,
    /// The [`configuration`](super::InstalledAddon::configuration) in the cluster's own record.
    #[serde(default)]
    pub configuration: Option<String>,
}

/// Objects that stop working without a capability, such as the Ingresses of one class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumers {
    /// Their `IngressClass` or CSI driver.
    pub class: Option<String>,
    pub count: usize,
    /// `namespace/name` of the first few.
    pub names: Vec<String>,
}
