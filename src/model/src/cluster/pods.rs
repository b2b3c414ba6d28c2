//! The pod information needed to preview a drain.
//!
//! Only pods that would lose data or are blocked by a PodDisruptionBudget are listed by name. The
//! rest are counted, because a pool can have 10,000 pods and clients read this every second.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::scheduling::Workload;
use crate::units::capacity::Bytes;

/// An amount of CPU and memory, requested or allocatable. Serialized as a pair to save space.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(from = "(u64, Bytes)", into = "(u64, Bytes)")]
pub struct Resources {
    pub millicores: u64,
    pub memory: Bytes,
}

impl Resources {
    pub const fn saturating_add(self, other: Self) -> Self {
        Self {
            millicores: self.millicores.saturating_add(other.millicores),
            memory: Bytes(self.memory.0.saturating_add(other.memory.0)),
        }
    }

    pub const fn saturating_sub(self, other: Self) -> Self {
        Self {
            millicores: self.millicores.saturating_sub(other.millicores),
            memory: Bytes(self.memory.0.saturating_sub(other.memory.0)),
        }
    }

    pub const fn times(self, count: u32) -> Self {
        Self {
            millicores: self.millicores.saturating_mul(count as u64),
            memory: Bytes(self.memory.0.saturating_mul(count as u64)),
        }
    }

    /// Returns whether both CPU and memory are at least `other`.
    pub const fn covers(self, other: Self) -> bool {
        self.millicores >= other.millicores && self.memory.0 >= other.memory.0
    }
}

impl From<(u64, Bytes)> for Resources {
    fn from((millicores, memory): (u64, Bytes)) -> Self {
        Self { millicores, memory }
    }
}

impl From<Resources> for (u64, Bytes) {
    fn from(resources: Resources) -> Self {
        (resources.millicores, resources.memory)
    }
}

/// The pods that a drain would evict from a node. Excludes `DaemonSet`, static and completed pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EvictablePods {
    /// Pods that would lose data or are blocked by a PodDisruptionBudget.
    pub named: Vec<NamedPod>,
    /// The workloads that have a pod on the node that is not Ready or is crash-looping.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unready: BTreeSet<Workload>,
    /// By PodDisruptionBudget: how many of its pods are evicted without using a disruption, because
    /// they are Pending, terminating or covered by `unhealthyPodEvictionPolicy`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exempt: BTreeMap<String, u32>,
    /// The pods that a drain waits for (`jupyter/alice`). See `pool set --wait-for`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<String>,
    /// The Jobs to which those pods belong.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub awaited_jobs: BTreeSet<Workload>,
    /// The finalizers of each deleted pod (`db/pg-0`) that only they keep on the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub held_by_finalizers: BTreeMap<String, Vec<String>>,
    /// The [consent keys](NamedPod::workload_key) of the pods whose `hostPath` data is on a network mount that
    /// all workers share. They lose nothing, but a drain cannot see that in the API.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub on_shared_mounts: BTreeSet<String>,
}

/// A kind of storage that does not follow a pod to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalStorage {
    /// Data that is not meant to outlive the pod, such as an `emptyDir` or an ephemeral volume.
    Scratch,
    /// A directory that every node can provide, so that the pod starts elsewhere with an empty one:
    /// a `hostPath`, or a PersistentVolume on the host whose node affinity allows other nodes.
    HostPath,
    /// A PersistentVolume that ties the pod to this node.
    PinnedVolume,
    /// A pinned volume of the `local-path` add-on, which the cleanup of its server deletes.
    LocalPathVolume,
}

/// A pod that a drain preview lists by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a pod"
)]
pub struct NamedPod {
    /// `namespace/name`.
    pub name: String,
    /// Its controller, such as `StatefulSet redis`, or `None` for a bare pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// It has data in an `emptyDir`, an ephemeral volume or a `hostPath`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_data: bool,
    /// It uses a PersistentVolume that exists only on this node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_volume: bool,
    /// The storage behind `local_data` and `local_volume`. Read it through [`Self::storage`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub storage: BTreeSet<LocalStorage>,
    /// The first few mount paths of its [`LocalStorage::Scratch`], for display.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mount_paths: Vec<String>,
    /// The node's directories behind its [`LocalStorage::HostPath`]. Empty unless all of them are known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_paths: Vec<String>,
    /// PodDisruptionBudgets that currently block eviction (`cache/redis`). Kubernetes never evicts
    /// a pod that matches more than one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<String>,
    /// It is blocked although it is not Ready or is crash-looping.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unhealthy: bool,
    /// An operator manages the pod or the one budget that blocks it, and may lift the block after the
    /// cordon. `CloudNativePG` moves its primary then, and Longhorn deletes its budget.
    #[serde(rename = "may_be_released", skip_serializing_if = "std::ops::Not::not")]
    pub operator_may_unblock: bool,
}

/// Owner prefix of the entries created by [`NamedPod::unused_volume`].
const PVC_OWNER_PREFIX: &str = "PersistentVolumeClaim ";

impl NamedPod {
    /// Creates an entry for a local PersistentVolume that no pod is using, named after its PVC
    /// (`db/data`). Removing the node would lose that data too.
    pub fn unused_volume(claim: &str) -> Self {
        let (_, short_name) = claim.split_once('/').unwrap_or(("", claim));
        Self {
            name: claim.to_owned(),
            owner: Some(format!("{PVC_OWNER_PREFIX}{short_name}")),
            local_volume: true,
            ..Self::default()
        }
    }

    pub fn is_unused_volume(&self) -> bool {
        let owner = self.owner.as_ref();
        owner.is_some_and(|owner| owner.starts_with(PVC_OWNER_PREFIX))
    }

    /// Returns the kinds of node-local storage that the pod uses.
    pub fn storage(&self) -> BTreeSet<LocalStorage> {
        let mut storage = self.storage.clone();
        if !storage.is_empty() {
            return storage;
        }

        // Plans of store format 19 have only the two flags.
        if self.local_data {
            storage.insert(LocalStorage::Scratch);
        }
        if self.local_volume {
            storage.insert(LocalStorage::PinnedVolume);
        }
        storage
    }

    /// Returns whether nothing recreates the pod: it has no controller, or that is another pod.
    pub fn is_bare(&self) -> bool {
        self.workload().is_bare_pod()
    }

    /// Returns whether eviction permanently loses the pod or its data.
    pub fn loses_data(&self) -> bool {
        self.local_data || self.local_volume || self.is_bare()
    }

    /// Returns the pod's controller, or the pod itself if it has none.
    pub fn workload(&self) -> Workload {
        let pod = Workload::new("Pod", &self.name);
        match self.owner.as_ref().and_then(|owner| owner.split_once(' ')) {
            Some((kind, name)) => Workload {
                kind: kind.to_owned(),
                name: name.to_owned(),
                ..pod
            },
            None => pod,
        }
    }

    /// Returns the [key](Workload::consent_key) under which an operator accepts what the pod loses.
    pub fn workload_key(&self) -> String {
        self.workload().consent_key(self.local_volume)
    }
}

/// Status of a PodDisruptionBudget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BudgetStatus {
    /// `status.currentHealthy`.
    pub ready: u32,
    /// `status.desiredHealthy`.
    pub required: u32,
    /// `status.expectedPods`.
    pub total: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_form_is_compact_and_round_trips() {
        let pods = EvictablePods {
            named: vec![NamedPod {
                name: "debug/shell".to_owned(),
                ..NamedPod::default()
            }],
            ..EvictablePods::default()
        };
        let text = serde_json::to_string(&pods).unwrap();
        assert_eq!(text, r#"{"named":[{"name":"debug/shell"}]}"#);
        assert_eq!(serde_json::from_str::<EvictablePods>(&text).unwrap(), pods);
        assert_eq!(pods.named[0].workload_key(), "debug/Pod/shell");
    }
}
