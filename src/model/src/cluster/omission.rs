//! What a cluster's status leaves out, because a namespace or a node has exceeded a limit.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The part of a cluster against whose share of the limits an object counts.
///
/// A kubelet can create mirror pods in any namespace, so these never count against their namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Namespace(String),
    /// A Node, and its mirror pods in `kube-system`.
    Node(String),
    /// The mirror pods outside `kube-system`. A namespace's user can forge one for any node.
    OtherMirrorPods,
    /// The objects that only an administrator can write.
    Cluster,
}

impl Origin {
    /// Returns the origin of a mirror pod.
    pub fn of_mirror_pod(namespace: &str, node: &str) -> Self {
        if namespace == "kube-system" {
            Self::Node(node.to_owned())
        } else {
            Self::OtherMirrorPods
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespace(name) => write!(f, "namespace {name}"),
            Self::Node(name) => write!(f, "node {name}"),
            Self::OtherMirrorPods => f.write_str("the set of static pods outside kube-system"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Objects of one kind and origin that are missing from a status, or only partly known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    pub origin: Origin,
    /// In the plural, such as `PodDisruptionBudgets`.
    pub kind: String,
    /// The name of an object that was truncated, or `None` if whole objects are missing.
    pub oversized: Option<String>,
}

impl Omission {
    pub fn is_in_namespace(&self, namespace: &str) -> bool {
        matches!(&self.origin, Origin::Namespace(name) if name == namespace)
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { origin, kind, .. } = self;
        match &self.oversized {
            Some(name) => write!(f, "{name} exceeds the size limit for {kind}"),
            None => write!(f, "{origin} has too many {kind}"),
        }
    }
}
