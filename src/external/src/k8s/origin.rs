//! Attributes objects, and the parts of a status, to the namespace or node that has written them.

use std::{collections::BTreeMap, io};

use k8s_openapi::api::{
    admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration},
    apps::v1::{DaemonSet, Deployment, ReplicaSet},
    batch::v1::Job,
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use kube::{Resource, ResourceExt, core::PartialObjectMeta};
use pooldeck_cluster::objects::{Budget, is_static};
use pooldeck_model::{ClusterStatus, RemoteName, cluster::omission::Origin};
use serde::Serialize;

use super::watch_cache;

/// A kind that a [`WatchCache`](super::watch_cache::WatchCache) holds.
pub(super) trait Watched: Resource + Sized {
    /// Returns the cache key of the object, under which it is also displayed.
    fn key(&self) -> String {
        watch_cache::name(self)
    }

    fn origin(&self) -> Origin {
        self.meta()
            .namespace
            .as_deref()
            .map_or(Origin::Cluster, namespace)
    }

    /// Returns whether the object is among the last of its origin to be omitted.
    fn is_in_use(&self) -> bool {
        true
    }
}

fn namespace(name: &str) -> Origin {
    Origin::Namespace(RemoteName::sanitize(name).into())
}

impl Watched for Pod {
    fn origin(&self) -> Origin {
        let own = self.metadata.namespace.as_deref().unwrap_or_default();
        if !is_static(&self.metadata) {
            return namespace(own);
        }
        let node = RemoteName::sanitize(node_of(self).unwrap_or_default());
        Origin::of_mirror_pod(own, node.as_str())
    }

    fn is_in_use(&self) -> bool {
        let status = self.status.as_ref();
        let phase = status.and_then(|status| status.phase.as_deref());
        node_of(self).is_some() && !matches!(phase, Some("Succeeded" | "Failed"))
    }
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

impl Watched for Node {
    fn origin(&self) -> Origin {
        Origin::Node(RemoteName::sanitize(&self.name_any()).into())
    }
}

impl Watched for PersistentVolume {
    /// A provisioner creates a volume for each claim.
    fn origin(&self) -> Origin {
        let claim = self.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let name = claim.and_then(|claim| claim.namespace.as_deref());
        name.map_or(Origin::Cluster, namespace)
    }
}

impl Watched for PodDisruptionBudget {
    /// A preview names a budget as the drain does.
    fn key(&self) -> String {
        Budget::of(self).path()
    }
}

impl Watched for DaemonSet {}
impl Watched for Deployment {}
impl Watched for MutatingWebhookConfiguration {}
impl Watched for PartialObjectMeta<Job> {}
impl Watched for PartialObjectMeta<Namespace> {}
impl Watched for PartialObjectMeta<ReplicaSet> {}
impl Watched for PersistentVolumeClaim {}
impl Watched for Service {}
impl Watched for StorageClass {}
impl Watched for ValidatingWebhookConfiguration {}

/// Returns the bytes of `status` as JSON that describe the pods and `DaemonSet`s of each origin.
///
/// `origin_of` looks up a pod by `NAMESPACE/NAME`.
pub(super) fn status_bytes<'a>(
    status: &ClusterStatus,
    origin_of: impl Fn(&str) -> Option<&'a Origin>,
) -> BTreeMap<Origin, usize> {
    let mut bytes = BTreeMap::new();

    for template in status.templates.iter() {
        // The workload of a mirror pod has the pod's name. Any pod can claim an owner of this kind.
        let workload = &template.workload;
        let pod = (workload.kind == "Node").then(|| origin_of(&workload.to_string()));
        let origin = pod.flatten().cloned();
        let origin = origin.unwrap_or_else(|| namespace(&workload.namespace));
        *bytes.entry(origin).or_default() += json_bytes(template);
    }

    for service in status.services.iter() {
        let (own, _) = service.name.split_once('/').unwrap_or_default();
        *bytes.entry(namespace(own)).or_default() += json_bytes(service);
    }

    let evictable = status
        .nodes
        .values()
        .filter_map(|node| node.evictable.as_ref());
    for pods in evictable {
        let named = pods.named.iter().map(|pod| (&pod.name, json_bytes(pod)));
        let awaited = pods.awaited.iter().map(|name| (name, name.len()));
        let held = pods
            .held_by_finalizers
            .iter()
            .map(|pod| (pod.0, json_bytes(&pod)));
        for (name, size) in named.chain(awaited).chain(held) {
            let (own, _) = name.split_once('/').unwrap_or_default();
            *bytes.entry(namespace(own)).or_default() += size;
        }
        for workload in &pods.unready {
            *bytes.entry(namespace(&workload.namespace)).or_default() += json_bytes(workload);
        }
    }
    bytes
}

/// Returns the length of `value` as JSON, without holding that JSON in memory.
pub(super) fn json_bytes(value: &impl Serialize) -> usize {
    struct Counter(usize);

    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut counter = Counter(0);
    // Counting cannot fail.
    serde_json::to_writer(&mut counter, value).ok();
    counter.0
}
