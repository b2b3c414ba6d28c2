//! Why a pod is, or may be, unschedulable.

use std::fmt;

use pooldeck_model::cluster::scheduling::{PodTemplate, Unmodelled};

/// A filter that rejects a node, in the order in which they are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle<'a> {
    /// The node is cordoned, NotReady or under pressure.
    Unavailable,
    NodeName,
    VolumeAffinity,
    NodeSelector,
    NodeAffinity,
    /// Holds the taint's key.
    Taint(&'a str),
    /// Holds the resource's name.
    Insufficient(&'a str),
    HostPort(i32),
    AntiAffinity,
    Affinity,
    /// Holds the topology key.
    Spread(&'a str),
}

impl Obstacle<'_> {
    /// Describes the filter as the one that rejected the last candidate node for `pod`.
    pub fn describe(self, pod: &PodTemplate) -> String {
        match self {
            Self::Unavailable => "no other node is schedulable".to_owned(),
            Self::NodeName => "pinned by nodeName, so it cannot move".to_owned(),
            Self::VolumeAffinity => "no other node can reach its volume".to_owned(),
            Self::NodeSelector => {
                let labels: Vec<_> = pod
                    .node_selector
                    .0
                    .iter()
                    .map(|label| format!("{}={}", label.key, label.values.concat()))
                    .collect();
                format!("no other node has {}", labels.join(","))
            }
            Self::NodeAffinity => "no other node matches its node affinity".to_owned(),
            Self::Taint(key) => format!("untolerated taint {key}"),
            Self::Insufficient("pods") => "nodes are at their pod limit".to_owned(),
            Self::Insufficient(resource) => format!("insufficient {resource}"),
            Self::HostPort(port) => format!("host port {port} is in use"),
            Self::AntiAffinity => "pod anti-affinity leaves no node".to_owned(),
            Self::Affinity => "pod affinity leaves no node".to_owned(),
            Self::Spread(key) => format!("topology spread over {key}"),
        }
    }
}

/// Why not every pod of a template is certain to reschedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// Holds the description of an [`Obstacle`].
    Unschedulable(String),
    /// No proof was found, but every trial placement has a node for all of the pods.
    Likely,
    PlacementOrder,
    Preemption,
    ToleratesCordon,
    UnknownDevices,
    Unmodelled(Unmodelled),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unschedulable(obstacle) => obstacle,
            Self::Likely => "fits in every simulated order",
            Self::PlacementOrder => "depends on placement order",
            Self::Preemption => "depends on preemption",
            Self::ToleratesCordon => "tolerates the cordon, so it may return",
            Self::UnknownDevices => "depends on the new nodes' extended resources",
            Self::Unmodelled(feature) => return write!(f, "{feature} is not modelled"),
        })
    }
}
