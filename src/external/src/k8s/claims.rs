//! Classifies PersistentVolumeClaims by whether a new node would let their pod start.
//!
//! The scheduler marks a pod Unschedulable both when its volume is missing and when the volume
//! is only created once the pod fits a node. Another server helps only in the second case.

use std::collections::BTreeMap;

use k8s_openapi::api::{core::v1::PersistentVolumeClaim, storage::v1::StorageClass};

/// The state of a `PersistentVolumeClaim`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CachedClaim {
    Bound,
    /// Holds the name of the storage class that is to provide the volume.
    Unbound(String),
    /// Lost, being deleted, or waiting for a volume that someone must create.
    Unavailable,
}

pub(super) fn summarize_claim(claim: &PersistentVolumeClaim) -> CachedClaim {
    if claim.metadata.deletion_timestamp.is_some() {
        return CachedClaim::Unavailable;
    }

    if let Some(status) = &claim.status
        && status.phase.as_deref() == Some("Bound")
    {
        return CachedClaim::Bound;
    }

    // A claim that names its volume does not get a new one from its class.
    if let Some(spec) = &claim.spec
        && spec.volume_name.as_ref().is_none_or(String::is_empty)
        && let Some(class) = &spec.storage_class_name
    {
        return CachedClaim::Unbound(class.clone());
    }

    CachedClaim::Unavailable
}

/// Returns whether the class creates a volume once its pod fits a node.
pub(super) fn provisions_on_demand(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
        && class.provisioner != "kubernetes.io/no-provisioner"
}

/// A cluster's claims by `NAMESPACE/NAME`, and [`provisions_on_demand`] by storage class.
#[derive(Clone, Copy)]
pub(super) struct Claims<'a> {
    pub claims: &'a BTreeMap<String, CachedClaim>,
    pub classes: &'a BTreeMap<String, bool>,
}

impl Claims<'_> {
    /// Returns whether the claim would keep its pod off a new node too.
    pub fn blocks_scheduling(self, claim: &str) -> bool {
        match self.claims.get(claim) {
            Some(CachedClaim::Bound) => false,
            Some(CachedClaim::Unbound(class)) => self.classes.get(class) != Some(&true),
            Some(CachedClaim::Unavailable) | None => true,
        }
    }
}
