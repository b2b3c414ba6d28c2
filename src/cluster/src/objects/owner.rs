//! Identifies the workload of a pod by following its owner references.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pooldeck_model::cluster::scheduling::Workload;

use super::Release;
use crate::text::MAX_NAME_BYTES;

/// The longest kind of a custom resource.
const MAX_KIND_BYTES: usize = 63;

/// The kinds that have a meaning of their own in a [`Workload`], with their API groups.
const BUILT_IN_KINDS: [(&str, &str); 11] = [
    ("CronJob", "batch"),
    ("DaemonSet", "apps"),
    ("Deployment", "apps"),
    ("Job", "batch"),
    ("Node", ""),
    ("PersistentVolumeClaim", ""),
    ("Pod", ""),
    ("PodDisruptionBudget", "policy"),
    ("ReplicaSet", "apps"),
    ("ReplicationController", ""),
    ("StatefulSet", "apps"),
];

/// The object that directly controls another, in the same namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner {
    /// A custom resource with the name of a built-in kind has its API group appended, as for kubectl:
    /// `StatefulSet.apps.kruise.io`.
    pub kind: String,
    pub name: String,
    pub is_custom_resource: bool,
}

impl Owner {
    /// Returns the controller of an object.
    ///
    /// Kubernetes does not validate owner references. One that no object could match counts as
    /// missing, because nothing would replace the pod.
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        let mut references = metadata.owner_references.iter().flatten();
        Self::from_reference(references.find(|owner| owner.controller == Some(true))?)
    }

    /// Returns the controller of a pod, or else a custom resource that owns it. Some operators recreate
    /// their pods without marking themselves as the controller.
    pub fn of_pod(pod: &ObjectMeta) -> Option<Self> {
        Self::of(pod).or_else(|| {
            let references = pod.owner_references.iter().flatten();
            let mut owners = references.filter_map(Self::from_reference);
            owners.find(|owner| owner.is_custom_resource)
        })
    }

    pub fn built_in(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
            is_custom_resource: false,
        }
    }

    pub(super) fn from_reference(reference: &OwnerReference) -> Option<Self> {
        let OwnerReference { kind, name, .. } = reference;
        let (group, _version) = reference.api_version.split_once('/').unwrap_or_default();

        let is_valid = is_name(kind, MAX_KIND_BYTES)
            && !kind.contains('.')
            && is_name(name, MAX_NAME_BYTES)
            && (group.is_empty() || is_name(group, MAX_NAME_BYTES));
        if !is_valid {
            return None;
        }

        let has_borrowed_kind = BUILT_IN_KINDS
            .iter()
            .any(|(built_in, its_group)| built_in == kind && *its_group != group);
        let kind = match (has_borrowed_kind, group) {
            (false, _) => kind.clone(),
            (true, "") => return None,
            (true, _) => format!("{kind}.{group}"),
        };

        Some(Self {
            kind,
            name: name.clone(),
            // The group of a custom resource must contain a dot, and that of a built-in workload has none.
            is_custom_resource: group.contains('.'),
        })
    }

    /// Returns the kind that creates objects like this one under changing names, if there is one.
    pub fn parent_kind(&self) -> Option<&'static str> {
        match self.kind.as_str() {
            "ReplicaSet" => Some("Deployment"),
            "Job" => Some("CronJob"),
            _ => None,
        }
    }
}

fn is_name(text: &str, max_bytes: usize) -> bool {
    text.len() <= max_bytes
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-".contains(c))
}

/// Returns whether the pod is the API's mirror of a static pod.
pub fn is_static(pod: &ObjectMeta) -> bool {
    let mut annotations = pod.annotations.iter();
    annotations.any(|all| all.contains_key("kubernetes.io/config.mirror"))
}

/// The controllers of a cluster's ReplicaSets and Jobs.
#[derive(Debug, Clone, Default)]
pub struct Owners {
    /// By namespace and object.
    parents: BTreeMap<(String, Owner), Option<Owner>>,
}

impl Owners {
    /// Records the controller of a ReplicaSet or a Job. `None` means that it has none, or is deleted.
    pub fn insert(&mut self, namespace: &str, object: Owner, parent: Option<Owner>) {
        self.parents.insert((namespace.to_owned(), object), parent);
    }

    /// Returns the workload that a pod's direct `controller` belongs to, or `None` if that is a
    /// ReplicaSet or a Job which has not been recorded.
    pub fn lift(&self, controller: &Workload) -> Option<Workload> {
        let owner = Owner::built_in(&controller.kind, &controller.name);
        if owner.parent_kind().is_none() {
            return Some(controller.clone());
        }

        let namespace = &controller.namespace;
        let parent = self.parents.get(&(namespace.clone(), owner.clone()))?;
        Some(Self::resolve(namespace, &owner, parent.as_ref()))
    }

    /// Returns the workload of a pod. See [`Self::resolve`].
    pub fn workload_of(&self, pod: &ObjectMeta) -> Workload {
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        let name = pod.name.as_deref().unwrap_or_default();
        if is_static(pod) {
            return Workload::named(namespace, "Node", name);
        }

        if let Some(release) = Release::of(pod) {
            return Workload::named(namespace, "Deployment", &release.deployment);
        }

        let Some(controller) = Owner::of_pod(pod) else {
            return Workload::named(namespace, "Pod", name);
        };
        let parent = self
            .parents
            .get(&(namespace.to_owned(), controller.clone()));
        Self::resolve(namespace, &controller, parent.and_then(Option::as_ref))
    }

    /// Returns the workload of the pods of `controller`, which `parent` controls in turn.
    ///
    /// That is the controller itself, except that a ReplicaSet belongs to its Deployment and a Job to
    /// its CronJob. Consent to a workload then outlasts a rollout, and covers the next Job.
    pub fn resolve(namespace: &str, controller: &Owner, parent: Option<&Owner>) -> Workload {
        let owner = match parent {
            Some(parent) if controller.parent_kind() == Some(&parent.kind) => parent,
            _ => controller,
        };
        Workload::named(namespace, &owner.kind, &owner.name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn owned_by(api_version: &str, kind: &str, name: &str) -> ObjectMeta {
        let owner = json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": "u", "controller": true});
        let labels = json!({"pod-template-hash": "5d9f"});
        let metadata =
            json!({"namespace": "a", "name": "pod", "labels": labels, "ownerReferences": [owner]});
        serde_json::from_value(metadata).unwrap()
    }

    #[test]
    fn name_does_not_make_a_cron_job_or_a_deployment() {
        for (api_version, kind, name) in [
            ("batch/v1", "Job", "migrate-20260104"),
            ("batch/v1", "Job", "20260104"),
            ("apps/v1", "ReplicaSet", "shop-5d9f"),
        ] {
            let workload = Owners::default().workload_of(&owned_by(api_version, kind, name));
            assert_eq!(workload, Workload::named("a", kind, name));
        }
    }

    #[test]
    fn replica_set_belongs_only_to_a_built_in_deployment() {
        let pod = owned_by("apps/v1", "ReplicaSet", "anything");
        for (api_version, kind, expected) in [
            ("apps/v1", "Deployment", "a/Deployment/shop"),
            ("example.org/v1", "Deployment", "a/ReplicaSet/anything"),
            ("argoproj.io/v1alpha1", "Rollout", "a/ReplicaSet/anything"),
        ] {
            let mut owners = Owners::default();
            let parent = Owner::of(&owned_by(api_version, kind, "shop"));
            owners.insert("a", Owner::of(&pod).unwrap(), parent);
            assert_eq!(owners.workload_of(&pod).key(), expected);
        }
    }

    #[test]
    fn custom_resource_is_not_taken_for_a_built_in_kind() {
        for (api_version, kind, expected) in [
            (
                "apps.kruise.io/v1beta1",
                "StatefulSet",
                "StatefulSet.apps.kruise.io",
            ),
            ("batch.volcano.sh/v1alpha1", "Job", "Job.batch.volcano.sh"),
            ("postgresql.cnpg.io/v1", "Cluster", "Cluster"),
        ] {
            let workload = Owners::default().workload_of(&owned_by(api_version, kind, "x"));
            assert_eq!(workload.kind, expected);
            assert!(!workload.has_built_in_controller());
        }
    }

    #[test]
    fn impossible_owner_counts_as_missing() {
        let long = "a".repeat(28_000);
        for (kind, name) in [("Set", &*long), (&*long, "x"), ("Set", "a b"), ("A/B", "x")] {
            let workload = Owners::default().workload_of(&owned_by("example.org/v1", kind, name));
            assert_eq!(workload.key(), "a/Pod/pod");
        }
    }
}
