//! Interns cached pods, so that a status holds one template for all pods that schedule alike.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pooldeck_model::cluster::scheduling::{NodeAffinity, PodTemplate, TemplateId, Unmodelled};

use super::{
    pdb,
    pods::{CachedPod, label_pairs},
    snapshot::CachedObjects,
    volumes::{self, CachedVolume},
};

pub(super) struct TemplateTable<'a> {
    objects: CachedObjects<'a>,
    volumes: BTreeMap<&'a str, &'a CachedVolume>,
    /// The pod labels that constraints refer to. Others, such as a pod's index, are dropped.
    label_keys: BTreeSet<&'a str>,
    ids: HashMap<TemplateKey<'a>, TemplateId>,
    pub templates: Vec<PodTemplate>,
}

#[derive(PartialEq, Eq, Hash)]
struct TemplateKey<'a> {
    base: &'a PodTemplate,
    labels: Vec<(&'a str, &'a str)>,
    volume_affinity: Vec<&'a NodeAffinity>,
    has_unbound_claim: bool,
    terminating: bool,
}

impl<'a> TemplateTable<'a> {
    pub fn new(objects: CachedObjects<'a>) -> Self {
        let pods = objects
            .daemon_sets
            .into_iter()
            .chain([objects.pods])
            .flat_map(BTreeMap::values);
        Self {
            objects,
            volumes: objects.volumes.map(volumes::by_claim).unwrap_or_default(),
            label_keys: pods.flat_map(|it| it.template.pod_label_keys()).collect(),
            ids: HashMap::new(),
            templates: Vec::new(),
        }
    }

    pub fn intern(&mut self, pod: &'a CachedPod, terminating: bool) -> TemplateId {
        let claims = pod.eviction.iter().flat_map(|it| &it.claims);
        let mut volumes = claims.map(|it| self.volumes.get(it.as_str()).copied());
        // The replacement of a pod with an ephemeral volume gets a new one.
        let keeps_volumes = pod.template.unmodelled != Some(Unmodelled::UnboundVolume);
        let key = TemplateKey {
            base: &pod.template,
            labels: label_pairs(&pod.labels)
                .filter(|(key, _)| self.label_keys.contains(key))
                .collect(),
            volume_affinity: volumes
                .clone()
                .filter_map(|it| it?.affinity.as_ref().filter(|_| keeps_volumes))
                .collect(),
            has_unbound_claim: volumes.any(|it| it.is_none()),
            terminating,
        };
        *self.ids.entry(key).or_insert_with_key(|key| {
            let namespace = &key.base.workload.namespace;
            let budget = self
                .objects
                .budgets
                .and_then(|all| pdb::covering(namespace, &pod.labels, all).next());
            self.templates.push(PodTemplate {
                labels: key
                    .labels
                    .iter()
                    .map(|&(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
                volume_affinity: key.volume_affinity.iter().copied().cloned().collect(),
                unmodelled: key
                    .base
                    .unmodelled
                    .or(key.has_unbound_claim.then_some(Unmodelled::UnboundVolume)),
                budget: budget.map(|(name, _)| name.clone()),
                terminating,
                ..key.base.clone()
            });
            self.templates.len() - 1
        })
    }

    /// Returns one template for each `DaemonSet`. If they could not be listed, their interned pods
    /// stand in for them.
    pub fn daemon_sets(&mut self) -> Vec<TemplateId> {
        if let Some(all) = self.objects.daemon_sets {
            return all.values().map(|it| self.intern(it, false)).collect();
        }
        let running = self.templates.iter().zip(0..).filter(|(it, _)| {
            it.workload.kind == "DaemonSet" && it.node_affinity.is_none() && !it.terminating
        });
        let by_workload: BTreeMap<_, _> = running.map(|(it, id)| (&it.workload, id)).collect();
        by_workload.into_values().collect()
    }
}
