//! Decides what becomes of the data that an evicted pod has on its node.

use std::collections::BTreeSet;

use pooldeck_model::cluster::pods::{LocalStorage, NamedPod};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::WorkloadResult;
use crate::plan::kube_scheduler::NodeFate;

/// What becomes of data that does not follow its pod, worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum DataFate {
    /// The cleanup of the server deletes the PersistentVolume.
    VolumeDeleted,
    /// The data stays on a server that leaves the pool or has failed, and the pod cannot start without it.
    StaysBehind,
    /// The data stays on the server, and the pod starts elsewhere without it.
    StartsWithout,
    /// The pod waits for the server, and then has its data again.
    Waits,
    /// An `emptyDir` or other temporary data is deleted.
    Deleted,
}

impl DataFate {
    /// Returns what becomes of each kind of the pod's local data. `may_move` is whether a
    /// replacement may start on another node.
    pub(super) fn of(pod: &NamedPod, may_move: bool, node: NodeFate) -> BTreeSet<Self> {
        let storage = pod.storage();
        let is_pinned = storage.contains(&LocalStorage::PinnedVolume)
            || storage.contains(&LocalStorage::LocalPathVolume);

        let fates = storage.iter().map(|kind| match kind {
            LocalStorage::Scratch => Self::Deleted,
            LocalStorage::HostPath if may_move && !is_pinned => Self::StartsWithout,
            _ if node == NodeFate::Cordoned => Self::Waits,
            LocalStorage::LocalPathVolume if node == NodeFate::Deleted => Self::VolumeDeleted,
            _ => Self::StaysBehind,
        });
        fates.collect()
    }

    /// Returns the result for the workload.
    pub const fn result(self) -> WorkloadResult {
        match self {
            Self::VolumeDeleted | Self::StaysBehind => WorkloadResult::Unschedulable,
            Self::StartsWithout => WorkloadResult::LeavesData,
            Self::Waits => WorkloadResult::Waits,
            Self::Deleted => WorkloadResult::LosesData,
        }
    }

    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::VolumeDeleted => "its local-path volume is deleted",
            Self::StaysBehind => "its data stays on the server",
            Self::StartsWithout => "starts elsewhere without its data, which stays on the server",
            Self::Waits => "its data is there",
            Self::Deleted => "loses ephemeral data",
        }
    }
}
