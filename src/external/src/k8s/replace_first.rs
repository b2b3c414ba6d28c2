//! Predicts whether a drain can start a pod's replacement first, with the drain's own rule.

use std::collections::BTreeMap;

use pooldeck_cluster::objects::{
    Service,
    release::{ReleaseFacts, TEMPLATE_HASH_LABEL},
};
use pooldeck_model::cluster::{replace_first::ReplaceFirstObstacle, scheduling::Unmodelled};

use super::{
    pdb,
    pods::{CachedPod, label_value},
    snapshot::CachedObjects,
    volumes::{self, CachedVolume},
};

/// How many Services of one namespace that select a template hash are compared with its pods.
const MAX_HASH_SERVICES: usize = 200;

/// How many released pods a snapshot names. Anyone can make a pod look released.
const MAX_RELEASED_PODS: usize = 100;

/// The objects of one snapshot, indexed for [`Self::of`].
pub(super) struct ReplaceFirstObstacles<'a> {
    objects: CachedObjects<'a>,
    volumes: BTreeMap<&'a str, &'a CachedVolume>,
    /// The Services that select a template hash, by namespace.
    hash_services: BTreeMap<&'a str, Vec<&'a Service>>,
}

impl<'a> ReplaceFirstObstacles<'a> {
    pub fn new(objects: CachedObjects<'a>) -> Self {
        let mut hash_services = BTreeMap::<_, Vec<_>>::new();
        for (name, service) in objects.serving.services.into_iter().flatten() {
            if service.selects_template_hash() {
                let (namespace, _) = name.split_once('/').unwrap_or_default();
                hash_services.entry(namespace).or_default().push(service);
            }
        }

        Self {
            objects,
            volumes: objects.volumes.map(volumes::by_claim).unwrap_or_default(),
            hash_services,
        }
    }

    /// Returns why a Deployment's pod cannot be replaced first, or `None` for any other pod.
    pub fn of(&self, pod: &CachedPod) -> Option<ReplaceFirstObstacle> {
        let template = &pod.template;
        let workload = &template.workload;
        let eviction = pod.eviction.as_ref().filter(|_| workload.is_deployment())?;
        let label = |key: &str| label_value(&pod.labels, key);

        let deployments = self.objects.serving.deployments;
        let deployment = deployments.and_then(|all| all.get(&workload.to_string()));

        let has_exclusive_claim = eviction.claims.iter().any(|claim| {
            let volume = self.volumes.get(claim.as_str());
            !eviction.ephemeral_claims.contains(claim)
                && !volume.is_some_and(|volume| volume.location.is_shared)
        });

        let services = self.hash_services.get(workload.namespace.as_str());
        let services = services.map_or(&[][..], Vec::as_slice);
        let are_known =
            self.objects.serving.services.is_some() && services.len() <= MAX_HASH_SERVICES;

        let budgets = self.objects.budgets.into_iter();
        let budgets = budgets.flat_map(|all| pdb::covering(&workload.namespace, &pod.labels, all));

        let has_template_hash = label(TEMPLATE_HASH_LABEL).is_some() || pod.release.is_some();
        let facts = ReleaseFacts {
            deployment: deployment.filter(|_| has_template_hash),
            has_exclusive_volume: has_exclusive_claim || eviction.has_inline_disk,
            ignores_cordon: template.pinned
                || template.tolerates_cordon()
                || template.unmodelled == Some(Unmodelled::Scheduler),
            is_selected_by_hash: are_known
                .then(|| services.iter().any(|service| service.selects(label))),
            budgets: &budgets
                .map(|(_, budget)| budget)
                .take(2)
                .collect::<Vec<_>>(),
        };
        facts.obstacle()
    }

    /// Returns whether a budget blocks the pod only until the drain has started its replacement.
    pub fn is_unblocked_by_replacement(&self, pod: &CachedPod) -> bool {
        pod.template.workload.is_deployment() && pod.readiness.is_ready && self.of(pod).is_none()
    }
}

/// Returns the value of `ClusterStatus::released_pods`.
pub(super) fn released_pods(pods: &BTreeMap<String, CachedPod>) -> BTreeMap<String, String> {
    let running = pods
        .iter()
        .filter(|(_, pod)| !pod.terminating && !pod.finished);
    let released = running.filter_map(|(name, pod)| {
        Some((name.clone(), pod.release.as_ref()?.template_hash.clone()))
    });
    released.take(MAX_RELEASED_PODS).collect()
}
