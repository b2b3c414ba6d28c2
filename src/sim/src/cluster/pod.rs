//! A simulated Pod object, and how previews see it.

use jiff::Timestamp;
use pooldeck_cluster::objects::Release;
use pooldeck_model::{
    Bytes,
    cluster::{
        pods::NamedPod,
        scheduling::{
            AffinityTerm, HOSTNAME_LABEL, Labels, NodeAffinity, NodeTerm, PodTemplate, Selector,
            Taint, Toleration, Workload,
        },
        termination::Termination,
    },
};

use super::{COREDNS, KUBE_PROXY, SimCluster, gpu_resource};

/// The keys for which [`SimPod::label`] can derive a value from the pod's controller.
const CONTROLLER_LABELS: [&str; 7] = [
    "app",
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/job-name",
    "k8s-app",
    "pod-template-generation",
    "pod-template-hash",
    "tier",
];

/// A pod's controller, which determines what an eviction does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PodController {
    /// Replaced as soon as it is deleted.
    Deployment,
    /// Replaced under the same name, and so only after it is gone.
    StatefulSet,
    /// Counts as failed when it is deleted, and is replaced while its Job has retries.
    Job,
    /// A `DaemonSet` or static pod, which is not evicted.
    Node,
    /// A bare pod, which is not recreated.
    #[default]
    None,
}

/// The PersistentVolume that a pod claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimVolume {
    /// Attached to whichever node runs the pod.
    Network,
    /// Exists only on this node.
    Local(String),
}

/// A request to delete a pod, which completes only when its kubelet confirms it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimDeletion {
    pub at: Timestamp,
    /// Zero once the containers have stopped, or if the deletion was forced.
    pub grace_seconds: u32,
}

/// A Pod object.
#[derive(Debug, Clone, Default)]
pub struct SimPod {
    /// `namespace/name`.
    pub name: String,
    pub uid: u64,
    /// `namespace/name` of the workload.
    pub workload: String,
    pub owner: PodController,
    /// Besides those that its controller sets.
    pub labels: Labels,
    /// Whether the pod has an emptyDir volume.
    pub local: bool,
    pub volume: Option<SimVolume>,
    /// A finalizer that no controller removes.
    pub finalizer: Option<&'static str>,
    /// A label that its node must have, as key and value.
    pub node_selector: Option<(&'static str, &'static str)>,
    pub tolerates_cordon: bool,
    /// `None` while pending.
    pub node: Option<String>,
    /// CPU request.
    pub millicores: u64,
    /// Memory request.
    pub memory: Bytes,
    /// GPU request.
    pub gpus: u32,
    pub created_at: Timestamp,
    pub ready_at: Timestamp,
    /// When the containers of a terminating pod exit. Without a `deletion`, it then disappears.
    pub terminates_at: Option<Timestamp>,
    pub deletion: Option<SimDeletion>,
    /// Its controller no longer counts this pod, which is terminating or released.
    pub is_replaced: bool,
    /// What a drain has changed to release it from its ReplicaSet.
    pub release: Option<Release>,
}

impl SimPod {
    /// Returns its namespace and its name within that.
    pub(crate) fn path(&self) -> (&str, &str) {
        self.name.split_once('/').unwrap_or(("", &self.name))
    }

    /// Returns the name of its workload, without the namespace.
    fn app(&self) -> &str {
        self.workload.rsplit('/').next().unwrap_or_default()
    }

    /// Returns its controller, or the pod itself if it has none.
    pub fn controller(&self) -> Workload {
        let kind = match self.owner {
            PodController::Deployment => "Deployment",
            PodController::StatefulSet => "StatefulSet",
            PodController::Job => "Job",
            PodController::Node if self.workload == KUBE_PROXY => "DaemonSet",
            PodController::Node => "Node",
            PodController::None => return Workload::new("Pod", &self.name),
        };
        Workload::new(kind, &self.workload)
    }

    /// Returns `NAMESPACE/NAME` of its PersistentVolumeClaim.
    pub(crate) fn claim(&self) -> Option<String> {
        let (namespace, name) = self.path();
        let claim = || format!("{namespace}/data-{name}");
        self.volume.is_some().then(claim)
    }

    /// Returns the only node that has its volume.
    pub(crate) fn volume_node(&self) -> Option<&str> {
        match &self.volume {
            Some(SimVolume::Local(node)) => Some(node),
            _ => None,
        }
    }

    /// Looks up a label. Every pod has `app=<workload name>`.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        match (key, self.owner) {
            ("app", _) | ("batch.kubernetes.io/job-name", PodController::Job) => Some(self.app()),
            ("apps.kubernetes.io/pod-index", PodController::StatefulSet) => {
                self.name.rsplit('-').next()
            }
            ("pod-template-hash", PodController::Deployment) if self.release.is_none() => {
                Some("5d9f")
            }
            ("k8s-app", _) if self.workload == COREDNS => Some("kube-dns"),
            ("k8s-app", _) if self.workload == KUBE_PROXY => Some("kube-proxy"),
            ("pod-template-generation", _) if self.workload == KUBE_PROXY => Some("1"),
            ("tier", PodController::Node) if self.workload != KUBE_PROXY => Some("control-plane"),
            _ => self.labels.get(key).map(String::as_str),
        }
    }

    pub(crate) fn all_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        for key in CONTROLLER_LABELS {
            if let Some(value) = self.label(key) {
                labels.insert(key.to_owned(), value.to_owned());
            }
        }
        labels
    }

    /// Returns whether both pods have the same [`Self::template`], without building it.
    pub(crate) fn has_same_template(&self, other: &Self) -> bool {
        // A bare pod's template contains its own name.
        if self.owner == PodController::None {
            return false;
        }

        self.workload == other.workload
            && self.millicores == other.millicores
            && self.memory == other.memory
            && self.gpus == other.gpus
            && self.owner == other.owner
            && self.local == other.local
            && self.volume == other.volume
            && self.node_selector == other.node_selector
            && self.tolerates_cordon == other.tolerates_cordon
            && self.terminates_at.is_some() == other.terminates_at.is_some()
            && self.release == other.release
    }

    /// Returns what scheduling predictions need to know about the pod.
    pub(crate) fn template(&self, cluster: &SimCluster) -> PodTemplate {
        let on_node = |node| {
            NodeAffinity(vec![NodeTerm {
                labels: Selector::default(),
                name: Selector::equal([("metadata.name", node)]),
            }])
        };

        let mut template = PodTemplate {
            workload: self.controller(),
            requests: (self.millicores, self.memory).into(),
            extended: gpu_resource(self.gpus),
            node_selector: Selector::equal(self.node_selector),
            volume_affinity: self.volume_node().map(on_node).into_iter().collect(),
            tolerations: self.tolerations(),
            terminating: self.terminates_at.is_some() || self.release.is_some(),
            budget: cluster
                .budgets
                .contains_key(&self.workload)
                .then(|| self.workload.clone()),
            termination: self.termination(cluster),
            ..PodTemplate::default()
        };

        if cluster.one_per_node.contains(&self.workload) {
            template.labels = [("app".to_owned(), self.app().to_owned())].into();
            template.anti_affinity.push(AffinityTerm {
                selector: Some(Selector::equal(&template.labels)),
                namespaces: vec![template.workload.namespace.clone()],
                other_namespaces: Some(false),
                topology_key: HOSTNAME_LABEL.to_owned(),
            });
        }
        template
    }

    fn tolerations(&self) -> Vec<Toleration> {
        let mut keys = Vec::new();
        if self.owner != PodController::Node && self.workload.starts_with("kube-system/") {
            keys.push(Taint::CONTROL_PLANE);
        }
        if self.tolerates_cordon {
            keys.push(Taint::UNSCHEDULABLE);
        }

        let tolerations = keys.into_iter().map(|key| Toleration {
            key: Some(key.to_owned()),
            ..Toleration::default()
        });
        tolerations.collect()
    }

    pub(crate) fn termination(&self, cluster: &SimCluster) -> Termination {
        let termination = cluster.terminations.get(&self.workload);
        termination.copied().unwrap_or_default()
    }

    /// Converts the pod to the form used in previews.
    pub fn named(&self) -> NamedPod {
        let Workload { kind, name, .. } = self.controller();
        NamedPod {
            name: self.name.clone(),
            owner: (self.owner != PodController::None).then(|| format!("{kind} {name}")),
            local_data: self.local,
            mount_paths: Vec::from_iter(self.local.then(|| "/data".to_owned())),
            local_volume: self.volume_node().is_some(),
            ..NamedPod::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_with_different_gpu_requests_have_different_templates() {
        let pod = |gpus| SimPod {
            name: "ml/train-1".to_owned(),
            workload: "ml/train".to_owned(),
            owner: PodController::Deployment,
            gpus,
            ..SimPod::default()
        };
        assert!(pod(1).has_same_template(&pod(1)));
        assert!(!pod(1).has_same_template(&pod(2)));
    }
}
