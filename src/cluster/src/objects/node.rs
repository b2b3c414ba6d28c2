//! A Node. Its kubelet can write everything but its taints and some of its labels.

use jiff::Timestamp;
use k8s_openapi::api::core::v1 as api;
use pooldeck_model::{
    cluster::scheduling::{Labels, Taint},
    host::devices::count_gpus,
    pool::labels::PREFIX,
};

use super::bounded_map;
use crate::text::one_line;

/// Size limit for the labels, and for the annotations. Node Feature Discovery sets about 8 KiB.
const MAX_MAP_BYTES: usize = 32 << 10;

/// How many of a node's resource pressures are kept. The kubelet has three kinds.
const MAX_PRESSURES: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// `status.nodeInfo.machineID`.
    pub machine: String,
    /// Its first `InternalIP`.
    pub address: String,
    pub kubelet_version: String,
    pub condition: NodeCondition,
    /// The message of its Ready condition.
    pub message: String,
    /// The resources that it is short of, such as `DiskPressure: kubelet has disk pressure`.
    pub pressures: Vec<String>,
    pub unschedulable: bool,
    pub labels: Labels,
    /// Only those of pooldeck.
    pub annotations: Labels,
    pub taints: Vec<NodeTaint>,
    /// Allocatable GPUs, including MIG instances and shared GPUs.
    pub gpus: u64,
}

/// The state of a node's Ready condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeCondition {
    Ready,
    /// NotReady only because it has no pod network yet.
    LacksNetwork,
    NotReady,
    /// Its kubelet has stopped reporting, or has not begun to.
    #[default]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTaint {
    pub taint: Taint,
    pub added_at: Option<Timestamp>,
}

impl Node {
    pub fn of(node: &api::Node) -> Self {
        let (no_spec, no_status) = Default::default();
        let spec: &api::NodeSpec = node.spec.as_ref().unwrap_or(&no_spec);
        let status: &api::NodeStatus = node.status.as_ref().unwrap_or(&no_status);
        let metadata = &node.metadata;
        let info = status.node_info.as_ref();

        let conditions = || status.conditions.iter().flatten();
        let ready = conditions().find(|condition| condition.type_ == "Ready");
        let pressures = conditions()
            .filter(|condition| condition.status == "True" && condition.type_.ends_with("Pressure"))
            .map(|condition| one_line(&format!("{}: {}", condition.type_, message(condition))));

        let mut addresses = status.addresses.iter().flatten();
        let address = addresses.find(|address| address.type_ == "InternalIP");
        let annotations = metadata.annotations.iter().flatten();

        Self {
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
            resource_version: metadata.resource_version.clone().unwrap_or_default(),
            machine: one_line(info.map_or("", |info| &info.machine_id)),
            address: one_line(address.map_or("", |address| &address.address)),
            kubelet_version: one_line(info.map_or("", |info| &info.kubelet_version)),
            condition: ready.map(NodeCondition::of).unwrap_or_default(),
            message: one_line(ready.map_or("", message)),
            pressures: pressures.take(MAX_PRESSURES).collect(),
            unschedulable: spec.unschedulable == Some(true),
            labels: bounded_map(metadata.labels.iter().flatten(), MAX_MAP_BYTES),
            annotations: bounded_map(
                annotations.filter(|(key, _)| key.starts_with(PREFIX)),
                MAX_MAP_BYTES,
            ),
            taints: spec.taints.iter().flatten().map(NodeTaint::of).collect(),
            gpus: gpus(status),
        }
    }

    pub fn is_ready(&self) -> bool {
        self.condition == NodeCondition::Ready
    }

    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }

    pub fn taint(&self, key: &str) -> Option<&NodeTaint> {
        self.taints.iter().find(|entry| entry.taint.key == key)
    }

    /// Returns its taints without those that have this key.
    pub fn taints_without(&self, key: &str) -> Vec<NodeTaint> {
        let others = self.taints.iter().filter(|entry| entry.taint.key != key);
        others.cloned().collect()
    }

    /// Returns when the node controller noticed the cordon, if it has.
    pub fn cordoned_at(&self) -> Option<Timestamp> {
        self.taint(Taint::UNSCHEDULABLE)?.added_at
    }
}

fn message(condition: &api::NodeCondition) -> &str {
    condition.message.as_deref().unwrap_or_default()
}

fn gpus(status: &api::NodeStatus) -> u64 {
    let counts: Vec<(&String, u64)> = status
        .allocatable
        .iter()
        .flatten()
        .filter_map(|(resource, quantity)| Some((resource, quantity.0.parse::<u32>().ok()?.into())))
        .collect();
    count_gpus(counts.iter().map(|(resource, count)| (*resource, count)))
}

impl NodeCondition {
    fn of(ready: &api::NodeCondition) -> Self {
        // The runtime's reason code appears only inside the message. The kubelet puts several errors
        // in brackets.
        let message = message(ready);
        let lacks_only_network =
            message.contains("NetworkPluginNotReady") && !message.starts_with('[');

        match ready.status.as_str() {
            "True" => Self::Ready,
            "False" if lacks_only_network => Self::LacksNetwork,
            "False" => Self::NotReady,
            _ => Self::Unknown,
        }
    }
}

impl NodeTaint {
    fn of(taint: &api::Taint) -> Self {
        Self {
            taint: Taint {
                key: taint.key.clone(),
                value: taint.value.clone().unwrap_or_default(),
                effect: taint.effect.clone(),
            },
            added_at: taint.time_added.as_ref().map(|time| time.0),
        }
    }
}

impl From<Taint> for NodeTaint {
    fn from(taint: Taint) -> Self {
        Self {
            taint,
            added_at: None,
        }
    }
}
