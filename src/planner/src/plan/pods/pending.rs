//! Classifies Pending pods by what they wait for.

use std::fmt;

use pooldeck_model::{
    ClusterStatus, NodeStatus,
    cluster::scheduling::{HOSTNAME_LABEL, Taint, Unmodelled},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::autoscaling::is_modelled;
use crate::plan::kube_scheduler::Cluster;

/// Numbers of Pending pods. Displays as `4 wait for capacity, 6 wait for a volume`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PendingCauses {
    /// Pods that would run on another server like one of the workers.
    pub capacity: u32,
    /// Pods with a PersistentVolumeClaim that is missing or gets no volume.
    pub volume: u32,
    pub scheduling_gate: u32,
    /// For example, pods whose node selector or requests no worker satisfies.
    pub other: u32,
}

/// One reason why pods are Pending.
struct Cause {
    pods: u32,
    name: &'static str,
    remedy: &'static str,
}

impl PendingCauses {
    /// Classifies the Pending pods of a cluster.
    pub fn of(status: &ClusterStatus) -> Self {
        let mut causes = Self::default();
        if status.pending == 0 {
            return causes;
        }

        // A pod waits for capacity if it fits no node now, but would fit an empty copy of a worker.
        // Without a worker to copy, any server is assumed to help.
        let copies: Vec<_> = status.nodes.iter().filter_map(empty_copy).collect();
        let current = Cluster::new(status, &[]);
        let grown = Cluster::new(status, &copies);
        for (id, pods) in &status.pending_pods {
            let template = &status.templates[*id];
            causes.volume += pods.awaiting_volume;
            if template.unmodelled == Some(Unmodelled::SchedulingGate) {
                causes.scheduling_gate += pods.count.saturating_sub(pods.awaiting_volume);
            } else if is_modelled(template)
                && !current.fits(*id)
                && (copies.is_empty() || grown.fits(*id))
            {
                causes.capacity += pods.unschedulable;
            }
        }

        let explained = causes.capacity + causes.volume + causes.scheduling_gate;
        causes.other = status.pending.saturating_sub(explained);
        causes
    }

    /// Returns the operator's next action for each cause.
    pub fn hint(self) -> String {
        let remedies: Vec<_> = self.present().map(|cause| cause.remedy).collect();
        remedies.join("; ")
    }

    /// Returns each cause that some pod has.
    fn present(self) -> impl Iterator<Item = Cause> {
        [
            Cause {
                pods: self.capacity,
                name: "capacity",
                remedy: "add a server",
            },
            Cause {
                pods: self.volume,
                name: "a volume",
                remedy: "check the claims with `kubectl describe pvc -A`",
            },
            Cause {
                pods: self.scheduling_gate,
                name: "a scheduling gate",
                remedy: "check the controller that removes the gates",
            },
            Cause {
                pods: self.other,
                name: "something else",
                remedy: "see `kubectl get events -A`",
            },
        ]
        .into_iter()
        .filter(|cause| cause.pods > 0)
    }
}

impl fmt::Display for PendingCauses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.present().map(|Cause { pods, name, .. }| {
            let verb = if pods == 1 { "waits" } else { "wait" };
            format!("{pods} {verb} for {name}")
        });
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// Returns a new node with the size and labels of a worker, or `None` for a control plane.
fn empty_copy((name, node): (&String, &NodeStatus)) -> Option<(String, NodeStatus)> {
    if node
        .taints
        .iter()
        .any(|taint| taint.key == Taint::CONTROL_PLANE)
    {
        return None;
    }

    // No real node can have this name.
    let name = format!("{name}+");
    let mut labels = node.labels.clone();
    labels.insert(HOSTNAME_LABEL.to_owned(), name.clone());

    let copy = NodeStatus {
        ready: true,
        allocatable_millicores: node.allocatable_millicores,
        allocatable_memory: node.allocatable_memory,
        max_pods: node.max_pods,
        extended: node.extended.clone(),
        labels,
        ..NodeStatus::default()
    };
    Some((name, copy))
}
