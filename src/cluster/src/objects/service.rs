//! A Service, and the pods that it selects.

use k8s_openapi::api::core::v1 as api;
use pooldeck_model::cluster::scheduling::Labels;

use super::{bounded_map, release::TEMPLATE_HASH_LABEL};

/// Size limit for a selector. One that is cut off selects more pods than it should.
const MAX_SELECTOR_BYTES: usize = 2 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// Empty if something else provides its endpoints.
    pub selector: Labels,
}

impl Service {
    pub fn of(service: &api::Service) -> Self {
        // Kubernetes ignores the selector of an alias for a DNS name.
        let spec = service.spec.iter();
        let with_pods = spec.filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
        let selector = with_pods.flat_map(|spec| &spec.selector).flatten();
        Self {
            selector: bounded_map(selector, MAX_SELECTOR_BYTES),
        }
    }

    /// Returns whether it selects a pod of its namespace. `label` looks up the pod's labels.
    pub fn selects<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let mut required = self.selector.iter();
        !self.selector.is_empty() && required.all(|(key, value)| label(key) == Some(value))
    }

    /// Returns whether a pod stops being its endpoint when that is released from its ReplicaSet.
    pub fn selects_template_hash(&self) -> bool {
        self.selector.contains_key(TEMPLATE_HASH_LABEL)
    }
}
