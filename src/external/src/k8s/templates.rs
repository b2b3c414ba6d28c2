//! Interns cached pods, so that a status holds one template for all pods that schedule alike.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pooldeck_model::cluster::scheduling::{NodeAffinity, PodTemplate, TemplateId, Unmodelled};

use super::{
    pdb,
    pods::{CachedPod, label_pairs},
    replace_first::ReplaceFirstObstacles,
    snapshot::CachedObjects,
    volumes::{self, CachedVolume},
};

/// The distinct templates of one snapshot. A [`TemplateId`] is an index into `templates`.
pub(super) struct TemplateTable<'a> {
    objects: CachedObjects<'a>,
    obstacles: &'a ReplaceFirstObstacles<'a>,
    volumes: BTreeMap<&'a str, &'a CachedVolume>,
    /// The pod labels that constraints refer to. Others, such as a pod's index, are dropped.
    label_keys: BTreeSet<&'a str>,
    ids: HashMap<TemplateKey<'a>, TemplateId>,
    pub templates: Vec<PodTemplate>,
}

/// What distinguishes one template from another. It borrows, so that only new templates are cloned.
#[derive(PartialEq, Eq, Hash)]
struct TemplateKey<'a> {
    base: &'a PodTemplate,
    labels: Vec<(&'a str, &'a str)>,
    volume_affinity: Vec<&'a NodeAffinity>,
    has_unbound_claim: bool,
    terminating: bool,
}

impl TemplateKey<'_> {
    /// Completes the pod's own template with the parts that depend on other objects.
    fn to_template(&self, budget: Option<String>) -> PodTemplate {
        let mut unmodelled = self.base.unmodelled;
        if unmodelled.is_none() && self.has_unbound_claim {
            unmodelled = Some(Unmodelled::UnboundVolume);
        }

        PodTemplate {
            labels: self
                .labels
                .iter()
                .map(|&(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            volume_affinity: self.volume_affinity.iter().copied().cloned().collect(),
            unmodelled,
            budget,
            terminating: self.terminating,
            ..self.base.clone()
        }
    }
}

impl<'a> TemplateTable<'a> {
    pub fn new(objects: CachedObjects<'a>, obstacles: &'a ReplaceFirstObstacles<'a>) -> Self {
        let pods = objects
            .daemon_sets
            .into_iter()
            .chain([objects.pods])
            .flat_map(BTreeMap::values);

        Self {
            objects,
            obstacles,
            volumes: objects.volumes.map(volumes::by_claim).unwrap_or_default(),
            label_keys: pods.flat_map(|pod| pod.template.pod_label_keys()).collect(),
            ids: HashMap::new(),
            templates: Vec::new(),
        }
    }

    /// Returns the ID of the pod's template, which is added if no earlier pod schedules alike.
    pub fn intern(&mut self, pod: &'a CachedPod, terminating: bool) -> TemplateId {
        let key = self.key(pod, terminating);

        *self.ids.entry(key).or_insert_with_key(|key| {
            let namespace = &key.base.workload.namespace;
            let budget = self
                .objects
                .budgets
                .and_then(|budgets| pdb::covering(namespace, &pod.labels, budgets).next())
                .map(|(name, _)| name.clone());
            self.templates.push(PodTemplate {
                replace_first_obstacle: self.obstacles.of(pod),
                ..key.to_template(budget)
            });
            self.templates.len() - 1
        })
    }

    fn key(&self, pod: &'a CachedPod, terminating: bool) -> TemplateKey<'a> {
        // The replacement of a pod with an ephemeral volume gets a new one.
        let keeps_volumes = pod.template.unmodelled != Some(Unmodelled::UnboundVolume);

        let mut volume_affinity = Vec::new();
        let mut has_unbound_claim = false;
        for claim in pod.eviction.iter().flat_map(|eviction| &eviction.claims) {
            let Some(&volume) = self.volumes.get(claim.as_str()) else {
                has_unbound_claim = true;
                continue;
            };
            if keeps_volumes && let Some(affinity) = &volume.affinity {
                volume_affinity.push(affinity);
            }
        }

        TemplateKey {
            base: &pod.template,
            labels: label_pairs(&pod.labels)
                .filter(|(key, _)| self.label_keys.contains(key))
                .collect(),
            volume_affinity,
            has_unbound_claim,
            terminating,
        }
    }

    /// Returns one template for each `DaemonSet`. If they could not be listed, their interned pods
    /// stand in for them.
    pub fn daemon_sets(&mut self) -> Vec<TemplateId> {
        if let Some(all) = self.objects.daemon_sets {
            return all.values().map(|pod| self.intern(pod, false)).collect();
        }

        let mut by_workload = BTreeMap::new();
        for (id, template) in self.templates.iter().enumerate() {
            // An unscheduled pod still has the affinity to its own node, so it cannot stand in.
            if template.workload.kind == "DaemonSet"
                && template.node_affinity.is_none()
                && !template.terminating
            {
                by_workload.insert(&template.workload, id);
            }
        }
        by_workload.into_values().collect()
    }
}
