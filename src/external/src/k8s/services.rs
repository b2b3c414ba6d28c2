//! Finds the Services whose endpoints are on only a few nodes, and the webhooks that depend on them.
//!
//! The endpoints follow from the selectors and the pods, which a snapshot has anyway. Watching the
//! `EndpointSlice`s would deliver every change of a pod a second time.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Namespace;
use kube::{ResourceExt, core::PartialObjectMeta};
use pooldeck_cluster::objects::{Deployment, Service};
use pooldeck_model::cluster::{
    scheduling::{Labels, Workload},
    service::{ServiceEndpoints, ServiceWebhook},
};

use super::{
    backends::printable,
    pods::{CachedPod, label_pairs, label_value},
    webhooks::Webhook,
};

/// A Service with endpoints on more nodes, or from more workloads, is left out of a snapshot.
const MAX_NODES: usize = 8;
const MAX_BACKENDS: usize = 8;

/// How often the selectors of one namespace are compared with a pod for one snapshot, and how many
/// endpoints they can yield. 30,000 pods with one Service each need a tenth of that.
const MAX_WORK_PER_NAMESPACE: usize = 300_000;

/// The objects that decide whether a workload keeps serving during a drain, by `NAMESPACE/NAME`. `None`
/// if a kind could not be listed.
#[derive(Clone, Copy, Default)]
pub(super) struct ServingObjects<'a> {
    pub deployments: Option<&'a BTreeMap<String, Deployment>>,
    pub services: Option<&'a BTreeMap<String, Service>>,
    /// Of the mutating configurations, and of the validating ones.
    pub webhooks: [Option<&'a BTreeMap<String, Vec<Webhook>>>; 2],
    /// The labels of each namespace.
    pub namespaces: Option<&'a BTreeMap<String, Labels>>,
}

pub(super) fn summarize_namespace(namespace: &PartialObjectMeta<Namespace>) -> Labels {
    namespace.labels().clone()
}

/// The Ready pods of one Service. Each set holds at most one entry more than its limit.
#[derive(Default)]
struct Endpoints<'a> {
    nodes: BTreeSet<&'a str>,
    backends: BTreeMap<&'a Workload, u32>,
    /// The labels of one of the pods.
    labels: &'a str,
}

impl<'a> Endpoints<'a> {
    fn add(&mut self, pod: &'a CachedPod, node: &'a str) {
        if self.is_spread() {
            return;
        }
        self.nodes.insert(node);
        *self.backends.entry(&pod.template.workload).or_default() += 1;
        self.labels = &pod.labels;
    }

    fn is_spread(&self) -> bool {
        self.nodes.len() > MAX_NODES || self.backends.len() > MAX_BACKENDS
    }
}

impl<'a> ServingObjects<'a> {
    /// Returns whether Services or webhooks could not be listed.
    pub fn lacks_services(self) -> bool {
        self.services.is_none() || self.webhooks.iter().any(Option::is_none)
    }

    /// Returns the value of `ClusterStatus::services`.
    pub fn endpoints(self, pods: &'a BTreeMap<String, CachedPod>) -> Vec<ServiceEndpoints> {
        let mut webhooks = BTreeMap::<&str, Vec<&Webhook>>::new();
        let configurations = self.webhooks.into_iter().flatten();
        for webhook in configurations.flat_map(BTreeMap::values).flatten() {
            if let Some(service) = &webhook.service {
                webhooks.entry(service).or_default().push(webhook);
            }
        }

        let mut found = Vec::new();
        for (name, endpoints) in self.select(pods) {
            if endpoints.is_spread() {
                continue;
            }

            let (namespace, _) = name.split_once('/').unwrap_or_default();
            let namespace_labels = self.namespaces.and_then(|all| all.get(namespace));
            let callers = webhooks.get(name).into_iter().flatten();
            let callers = callers.map(|webhook| ServiceWebhook {
                name: printable(&webhook.name),
                scope: webhook.scope(namespace, namespace_labels, endpoints.labels),
            });

            let backends = endpoints.backends.iter();
            found.push(ServiceEndpoints {
                name: name.to_owned(),
                nodes: endpoints.nodes.iter().map(ToString::to_string).collect(),
                backends: backends
                    .map(|(&workload, &pods)| (workload.clone(), pods))
                    .collect(),
                webhook: callers.max_by_key(|webhook| webhook.scope),
            });
        }
        found
    }

    /// Returns the Ready pods of each Service that has any.
    fn select(self, pods: &'a BTreeMap<String, CachedPod>) -> BTreeMap<&'a str, Endpoints<'a>> {
        // A Service is compared only with the pods that have the first label of its selector.
        let mut by_label = HashMap::<_, Vec<_>>::new();
        for (name, service) in self.services.into_iter().flatten() {
            let (namespace, _) = name.split_once('/').unwrap_or_default();
            if let Some((key, value)) = service.selector.first_key_value() {
                let label = (namespace, key.as_str(), value.as_str());
                by_label.entry(label).or_default().push((name, service));
            }
        }

        let mut selected = BTreeMap::<&str, Endpoints<'_>>::new();
        let mut work = BTreeMap::<&str, usize>::new();
        let mut previous = None;
        let mut matches = Vec::new();
        for pod in pods.values() {
            let Some(node) = pod.node.as_deref().filter(|_| is_endpoint(pod)) else {
                continue;
            };
            let namespace = pod.template.workload.namespace.as_str();
            let work = work.entry(namespace).or_default();
            if *work > MAX_WORK_PER_NAMESPACE {
                continue;
            }

            // The pods of a ReplicaSet have the same labels, and follow each other.
            if previous != Some((namespace, &pod.labels)) {
                previous = Some((namespace, &pod.labels));
                let candidates = label_pairs(&pod.labels)
                    .filter_map(|(key, value)| by_label.get(&(namespace, key, value)));
                matches = candidates.flatten().copied().collect();
                *work += matches.len();
                matches.retain(|(_, service)| service.selects(|key| label_value(&pod.labels, key)));
            }

            *work += matches.len();
            for (name, _) in &matches {
                selected.entry(name).or_default().add(pod, node);
            }
        }

        // An incomplete list of endpoints would raise false alarms.
        selected.retain(|name, _| {
            let (namespace, _) = name.split_once('/').unwrap_or_default();
            work[namespace] <= MAX_WORK_PER_NAMESPACE
        });
        selected
    }
}

const fn is_endpoint(pod: &CachedPod) -> bool {
    pod.readiness.is_ready && !pod.terminating && !pod.finished
}
