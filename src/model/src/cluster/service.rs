//! The Services that a few drains could leave without an endpoint.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::scheduling::{Workload, is_default};

/// The Ready pods that a Service selects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceEndpoints {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// The nodes of those pods.
    pub nodes: BTreeSet<String>,
    /// Their workloads, each with its number of pods.
    pub backends: Vec<(Workload, u32)>,
    /// The most important of the admission webhooks that fail closed and call this Service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub webhook: Option<ServiceWebhook>,
}

/// An admission webhook that rejects the requests that it matches while its Service has no endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceWebhook {
    pub name: String,
    pub scope: WebhookScope,
}

/// What a webhook matches, from the least to the most harmful if it is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WebhookScope {
    /// Anything but the creation of pods.
    OtherRequests,
    /// The creation of pods, but not of those that serve it.
    OtherPods,
    /// The creation of pods. A CEL condition or unknown namespace labels decide about its own.
    PossiblyOwnPods,
    /// The creation of the pods that serve it, so it cannot recover by itself.
    OwnPods,
}
