//! Groups the pods that one check stands for, and selects the pod that is checked.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::cluster::scheduling::Workload;

use super::{
    batch::{Batch, Source},
    controller,
};
use crate::k8s::{
    pdb::{self, Eviction},
    pods::CachedPod,
    snapshot::CachedObjects,
};

/// The pods of a workload that were created alike.
#[derive(Default)]
pub(super) struct PodGroup {
    /// The name of the pod that is checked, and its node.
    pub sample: String,
    pub sample_node: String,
    /// A PodDisruptionBudget forbids the sample's eviction, which the snapshot already reports.
    pub is_blocked: bool,
    /// It has the only Ready pod of a Deployment, which a drain would replace first.
    pub has_last_ready_pod: bool,
    pub pods_by_node: BTreeMap<String, u32>,
}

/// A pod that a drain would evict.
#[derive(Clone, Copy)]
pub(super) struct Evictable<'a> {
    /// `NAMESPACE/NAME`.
    path: &'a str,
    node: &'a str,
    pod: &'a CachedPod,
    pub workload: &'a Workload,
    /// See [`controller::revision`].
    pub revision: u64,
}

/// Returns the scheduled pods that a drain would evict, except released ones, which have a replacement.
pub(super) fn evictable(objects: CachedObjects<'_>) -> impl Iterator<Item = Evictable<'_>> {
    let pods = objects.pods.iter().filter(|(_, pod)| !pod.is_replaced());
    pods.filter_map(|(path, pod)| {
        Some(Evictable {
            path,
            node: pod.node.as_deref()?,
            pod,
            workload: &pod.template.workload,
            revision: pod.eviction.as_ref()?.revision,
        })
    })
}

/// Groups the pods of each of `workloads` by their revision, and tells `batch` what their checks read.
pub(super) fn group_pods<'a>(
    objects: CachedObjects<'a>,
    workloads: &BTreeSet<&Workload>,
    batch: &mut Batch,
) -> BTreeMap<&'a Workload, BTreeMap<u64, PodGroup>> {
    let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut pods_by_node: BTreeMap<_, usize> = BTreeMap::new();
    let mut ready_pods: BTreeMap<_, usize> = BTreeMap::new();
    for pod in evictable(objects).filter(|pod| workloads.contains(pod.workload)) {
        let key = (pod.workload, pod.revision);
        members.entry(key).or_default().push(pod);
        *pods_by_node.entry(pod.node).or_default() += 1;
        *ready_pods.entry(pod.workload).or_default() += usize::from(pod.pod.readiness.is_ready);
    }

    let mut groups: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for ((workload, revision), pods) in members {
        // The drained nodes have the most of these pods, so that a few lists find all samples.
        let Some(sample) = pods
            .iter()
            .max_by_key(|pod| (pods_by_node[pod.node], pod.node))
        else {
            continue;
        };
        if workload.has_built_in_controller() {
            sample.announce_reads(batch);
        }

        let mut group = sample.group(objects);
        group.has_last_ready_pod = workload.is_deployment()
            && ready_pods[workload] == 1
            && pods.iter().any(|member| member.pod.readiness.is_ready);
        for pod in &pods {
            *group.pods_by_node.entry(pod.node.to_owned()).or_default() += 1;
        }
        groups.entry(workload).or_default().insert(revision, group);
    }
    groups
}

impl Evictable<'_> {
    /// Returns an empty group with this pod as its sample.
    fn group(&self, objects: CachedObjects<'_>) -> PodGroup {
        let eviction = objects
            .budgets
            .map(|budgets| pdb::predict(self.path, self.pod, budgets, Timestamp::now()));
        let (_, name) = self.path.split_once('/').unwrap_or_default();
        PodGroup {
            sample: name.to_owned(),
            sample_node: self.node.to_owned(),
            is_blocked: matches!(eviction, Some(Eviction::Blocked(_))),
            ..PodGroup::default()
        }
    }

    fn announce_reads(&self, batch: &mut Batch) {
        batch.want(Source::PodsOn(self.node.to_owned()), self.path.to_owned());

        let namespace = &self.workload.namespace;
        if let Some(owner) = &self.pod.controller
            && let Some(source) = controller::source(&owner.kind, namespace)
        {
            batch.want(source, format!("{namespace}/{}", owner.name));
        }
    }
}
