//! A simulated Node object.

use jiff::Timestamp;
use pooldeck_model::{
    Capacity, STARTUP_TAINT,
    cluster::{
        pods::Resources,
        scheduling::{Labels, Taint},
    },
};

use super::SimPod;

/// The annotation that names the run which has cordoned a node.
const CORDONED_BY_RUN: &str = "pooldeck/cordoned";

/// A Node object.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a Node"
)]
pub struct SimNode {
    pub uid: u64,
    /// `status.nodeInfo.machineID`.
    pub machine: String,
    /// `InternalIP`.
    pub address: String,
    /// kubelet's version.
    pub version: String,
    pub annotations: Labels,
    pub startup_taint: bool,
    pub unschedulable: bool,
    /// When the node controller noticed `unschedulable`, and added its taint.
    pub cordoned_at: Option<Timestamp>,
    /// Besides the role of a control plane.
    pub labels: Labels,
    /// Besides the startup taint and those of a control plane and a cordon.
    pub taints: Vec<Taint>,
    /// A control plane whose taint has been removed.
    pub runs_workloads: bool,
    /// The usable CPUs, memory and GPUs. Pods can request the GPUs only with a device plugin.
    pub allocatable: Capacity,
    pub last_heartbeat: Timestamp,
    pub ready: bool,
    pub control_plane: bool,
    /// Fault injection: why its pods get no network.
    pub network_problem: Option<String>,
}

impl SimNode {
    /// Returns the ID of the run that has cordoned the node, or an empty string for an external cordon.
    pub fn cordoned(&self) -> Option<&str> {
        self.unschedulable
            .then(|| self.cordoning_run().unwrap_or_default())
    }

    /// Returns the run in the node's annotation, which `kubectl uncordon` does not remove.
    pub(crate) fn cordoning_run(&self) -> Option<&str> {
        self.annotations.get(CORDONED_BY_RUN).map(String::as_str)
    }

    /// Cordons the node in the name of `run`, or removes a run's cordon.
    pub fn set_cordon(&mut self, run: Option<&str>) {
        self.unschedulable = run.is_some();
        match run {
            Some(run) => self
                .annotations
                .insert(CORDONED_BY_RUN.to_owned(), run.to_owned()),
            None => self.annotations.remove(CORDONED_BY_RUN),
        };
    }

    /// Returns the taints that follow from the node's state, then those that were set on it.
    pub(crate) fn all_taints(&self) -> Vec<Taint> {
        let mut taints = Vec::new();
        if self.control_plane && !self.runs_workloads {
            taints.push(Taint::no_schedule(Taint::CONTROL_PLANE));
        }
        if self.startup_taint {
            taints.push(Taint::no_schedule(STARTUP_TAINT));
        }
        if self.unschedulable {
            taints.push(Taint::no_schedule(Taint::UNSCHEDULABLE));
        }
        taints.extend(self.taints.iter().cloned());
        taints
    }

    /// Replaces [`Self::all_taints`]. The node controller keeps that of a cordon in step by itself.
    pub(crate) fn set_all_taints(&mut self, mut taints: Vec<Taint>) {
        let has = |key| taints.iter().any(|taint| taint.key == key);
        self.startup_taint = has(STARTUP_TAINT);
        self.runs_workloads = self.control_plane && !has(Taint::CONTROL_PLANE);

        let derived = [STARTUP_TAINT, Taint::CONTROL_PLANE, Taint::UNSCHEDULABLE];
        taints.retain(|taint| !derived.contains(&taint.key.as_str()));
        self.taints = taints;
    }

    /// Returns whether the node is Ready, and neither cordoned nor tainted.
    pub(crate) fn is_schedulable(&self) -> bool {
        self.is_untainted() && !self.unschedulable
    }

    fn is_untainted(&self) -> bool {
        self.ready && !self.startup_taint && self.taints.is_empty()
    }

    /// Returns whether the node's state, taints and labels allow the pod, regardless of capacity.
    pub(super) fn accepts(&self, pod: &SimPod) -> bool {
        if !self.is_untainted() || (self.unschedulable && !pod.tolerates_cordon) {
            return false;
        }

        // Only system pods tolerate the control-plane taint.
        if self.control_plane && !self.runs_workloads && !pod.workload.starts_with("kube-system/") {
            return false;
        }

        pod.node_selector
            .is_none_or(|(key, value)| self.labels.get(key).is_some_and(|label| label == value))
    }

    /// Returns whether the pod's CPU and memory fit beside what is already `requested`.
    pub(super) fn has_room(&self, pod: &SimPod, requested: Resources) -> bool {
        u64::from(self.allocatable.cores) * 1000 >= requested.millicores + pod.millicores
            && self.allocatable.memory.0 >= requested.memory.0 + pod.memory.0
    }
}
