//! The parts of pods and nodes that determine where a pod can run.
//!
//! Pods that are equal in these respects share one [`PodTemplate`]. A template has no images,
//! commands, environment variables or annotations, so it cannot carry a secret into the store.

use std::{cmp::Ordering, collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{pods::Resources, replace_first::ReplaceFirstObstacle, termination::Termination};

pub type Labels = BTreeMap<String, String>;

/// An index into `ClusterStatus::templates`.
pub type TemplateId = usize;

pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// The controller of a pod, or the pod itself if it has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Workload {
    pub namespace: String,
    pub name: String,
    /// Such as `Deployment`. `Pod` for a bare pod and `Node` for a static pod. A custom resource with
    /// the name of a built-in kind has its API group appended: `StatefulSet.apps.kruise.io`.
    pub kind: String,
}

impl Workload {
    /// Creates a workload from its kind and its `NAMESPACE/NAME`.
    pub fn new(kind: &str, path: &str) -> Self {
        let (namespace, name) = path.split_once('/').unwrap_or(("", path));
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            kind: kind.to_owned(),
        }
    }

    pub fn named(namespace: &str, kind: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// Returns `NAMESPACE/KIND/NAME`, which names it in consents, predictions and the records of steps.
    pub fn key(&self) -> String {
        format!("{}/{}/{}", self.namespace, self.kind, self.name)
    }

    /// Returns the key under which an operator accepts that its pods lose data: `cache/StatefulSet/redis`.
    ///
    /// Losing a PersistentVolume needs separate consent, so its key ends in `/volume`.
    pub fn consent_key(&self, loses_volume: bool) -> String {
        let suffix = if loses_volume { "/volume" } else { "" };
        self.key() + suffix
    }

    /// Parses a [key](Self::key).
    pub fn from_key(key: &str) -> Option<Self> {
        let (namespace, rest) = key.split_once('/')?;
        let (kind, name) = rest.split_once('/')?;
        Some(Self::named(namespace, kind, name))
    }

    /// Returns whether its pods belong to their node, so that a drain ignores them. As for `kubectl
    /// drain`, a DaemonSet of any API group counts.
    pub fn is_node_bound(&self) -> bool {
        matches!(self.kind.as_str(), "DaemonSet" | "Node") || self.kind.starts_with("DaemonSet.")
    }

    pub fn is_bare_pod(&self) -> bool {
        self.kind == "Pod"
    }

    pub fn is_deployment(&self) -> bool {
        self.kind == "Deployment"
    }

    pub fn is_job(&self) -> bool {
        matches!(self.kind.as_str(), "Job" | "CronJob")
    }

    /// Returns whether kube-controller-manager replaces its evicted pods, as opposed to an operator.
    pub fn has_built_in_controller(&self) -> bool {
        let kinds = [
            "Deployment",
            "ReplicaSet",
            "ReplicationController",
            "StatefulSet",
        ];
        self.is_job() || kinds.contains(&self.kind.as_str())
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The hard scheduling constraints of a pod. Preferences are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a pod"
)]
pub struct PodTemplate {
    pub workload: Workload,
    pub requests: Resources,
    /// Requests other than CPU and memory, in units or bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub extended: BTreeMap<String, u64>,
    /// Only those that a constraint of some pod refers to.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// The pod was created with `nodeName`, so its replacement bypasses the scheduler.
    #[serde(skip_serializing_if = "is_default")]
    pub pinned: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub node_selector: Selector,
    #[serde(skip_serializing_if = "is_default")]
    pub node_affinity: Option<NodeAffinity>,
    /// One entry for each bound PersistentVolume that has a node affinity.
    #[serde(skip_serializing_if = "is_default")]
    pub volume_affinity: Vec<NodeAffinity>,
    #[serde(skip_serializing_if = "is_default")]
    pub tolerations: Vec<Toleration>,
    #[serde(skip_serializing_if = "is_default")]
    pub affinity: Vec<AffinityTerm>,
    #[serde(skip_serializing_if = "is_default")]
    pub anti_affinity: Vec<AffinityTerm>,
    #[serde(skip_serializing_if = "is_default")]
    pub spread: Vec<SpreadConstraint>,
    #[serde(skip_serializing_if = "is_default")]
    pub host_ports: Vec<PodPort>,
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i32,
    /// `preemptionPolicy: Never`.
    #[serde(skip_serializing_if = "is_default")]
    pub never_preempts: bool,
    /// The pod is shutting down. It holds its resources for an unknown time.
    #[serde(skip_serializing_if = "is_default")]
    pub terminating: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub unmodelled: Option<Unmodelled>,
    /// A PodDisruptionBudget that covers the pod, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "is_default")]
    pub budget: Option<String>,
    /// Set only for the pod of a Deployment.
    #[serde(skip_serializing_if = "is_default")]
    pub replace_first_obstacle: Option<ReplaceFirstObstacle>,
    /// Cluster Autoscaler's `safe-to-evict` annotation.
    #[serde(skip_serializing_if = "is_default")]
    pub safe_to_evict: Option<bool>,
    /// Karpenter's `do-not-disrupt` annotation.
    #[serde(skip_serializing_if = "is_default")]
    pub do_not_disrupt: bool,
    /// The mount path of an `emptyDir` that counts as scratch space only for lack of signs of data.
    #[serde(skip_serializing_if = "is_default")]
    pub scratch_path: Option<String>,
    /// The pod serves only its own node, like that of a DaemonSet. A drain evicts it, but it needs no other node.
    #[serde(skip_serializing_if = "is_default")]
    pub belongs_to_node: bool,
    /// The pods of its Job are admitted all together or not at all.
    #[serde(skip_serializing_if = "is_default")]
    pub is_gang_member: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub termination: Termination,
}

impl PodTemplate {
    /// Returns whether a drain evicts the pod.
    pub fn is_evictable(&self) -> bool {
        !self.terminating && !self.workload.is_node_bound()
    }

    /// Returns whether a drain evicts the pod, and its replacement needs another node.
    pub fn is_moved(&self) -> bool {
        self.is_evictable() && !self.workload.is_bare_pod() && !self.belongs_to_node
    }

    /// Returns the annotation with which the pod's owner asks that it is not evicted.
    pub fn eviction_veto(&self) -> Option<&'static str> {
        if self.safe_to_evict == Some(false) {
            return Some("safe-to-evict=false");
        }
        self.do_not_disrupt.then_some("do-not-disrupt")
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations
            .iter()
            .any(|toleration| toleration.matches(&taint.key, &taint.value, &taint.effect))
    }

    /// Returns whether the pod can be scheduled on a cordoned node.
    pub fn tolerates_cordon(&self) -> bool {
        self.tolerations
            .iter()
            .any(|toleration| toleration.matches(Taint::UNSCHEDULABLE, "", "NoSchedule"))
    }

    /// Returns whether the pod is never evicted from a node that stops responding.
    pub fn tolerates_unreachable(&self) -> bool {
        self.tolerations
            .iter()
            .any(|toleration| toleration.matches("node.kubernetes.io/unreachable", "", "NoExecute"))
    }

    /// Returns whether a node satisfies the node selector and the node affinity.
    pub fn selects_node(&self, name: &str, labels: &Labels) -> bool {
        self.node_selector.matches(labels)
            && self
                .node_affinity
                .iter()
                .all(|affinity| affinity.matches(name, labels))
    }

    /// Returns the topology keys of the affinity, anti-affinity and spread constraints.
    pub fn topology_keys(&self) -> impl Iterator<Item = &str> {
        let terms = self.affinity.iter().chain(&self.anti_affinity);
        terms.map(|term| term.topology_key.as_str()).chain(
            self.spread
                .iter()
                .map(|spread| spread.topology_key.as_str()),
        )
    }

    /// Returns the keys of the node labels that [`Self::selects_node`] reads.
    pub fn selected_label_keys(&self) -> impl Iterator<Item = &str> {
        let affinity = self.node_affinity.iter().flat_map(NodeAffinity::keys);
        affinity.chain(self.node_selector.keys())
    }

    /// Returns the keys of the node labels that say where the pod's volumes are.
    pub fn volume_label_keys(&self) -> impl Iterator<Item = &str> {
        self.volume_affinity.iter().flat_map(NodeAffinity::keys)
    }

    /// Returns the keys of the node labels that the constraints refer to.
    pub fn node_label_keys(&self) -> impl Iterator<Item = &str> {
        self.selected_label_keys()
            .chain(self.volume_label_keys())
            .chain(self.topology_keys())
    }

    /// Returns the keys of the pod labels that the constraints refer to.
    pub fn pod_label_keys(&self) -> impl Iterator<Item = &str> {
        let terms = self
            .affinity
            .iter()
            .chain(&self.anti_affinity)
            .map(|term| &term.selector);
        terms
            .chain(self.spread.iter().map(|spread| &spread.selector))
            .flatten()
            .flat_map(Selector::keys)
    }
}

/// A feature whose effect on scheduling is not simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub enum Unmodelled {
    #[strum(to_string = "a custom scheduler")]
    Scheduler,
    #[strum(to_string = "dynamic resource allocation")]
    ResourceClaim,
    #[strum(to_string = "a scheduling gate")]
    SchedulingGate,
    #[strum(to_string = "volume provisioning")]
    UnboundVolume,
    #[strum(to_string = "a namespaceSelector")]
    NamespaceSelector,
    #[strum(to_string = "a numeric toleration")]
    NumericToleration,
    /// The pod was truncated, so any of its constraints may be missing.
    #[strum(to_string = "a pod above the size limit")]
    Oversized,
}

/// Unscheduled pods of one template.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingPods {
    pub count: u32,
    /// How many of them have a claim that is missing, or that no node would get a volume for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaiting_volume: u32,
    /// How many of the others the scheduler has marked Unschedulable without nominating a node.
    pub unschedulable: u32,
}

/// Requirements that must all hold. An empty selector matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Selector(pub Vec<Requirement>);

impl Selector {
    /// Requires each of the given `(key, value)` labels.
    pub fn equal<K: AsRef<str>>(labels: impl IntoIterator<Item = (K, K)>) -> Self {
        let requirements = labels.into_iter().map(|(key, value)| Requirement {
            key: key.as_ref().to_owned(),
            operator: Operator::In,
            values: vec![value.as_ref().to_owned()],
        });
        Self(requirements.collect())
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_with(|key| labels.get(key).map(String::as_str))
    }

    /// Like [`Self::matches`], with a function that looks up a label.
    pub fn matches_with<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0
            .iter()
            .all(|requirement| requirement.matches(value(&requirement.key)))
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|requirement| requirement.key.as_str())
    }
}

/// A condition on the value of one label.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    pub values: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, strum::EnumString)]
pub enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
    Gt,
    Lt,
}

impl Requirement {
    /// Returns whether the label's `value` meets the requirement. `None` means that it is not set.
    fn matches(&self, value: Option<&str>) -> bool {
        match self.operator {
            Operator::In => self.lists(value),
            Operator::NotIn => !self.lists(value),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::Gt => self.compare_to_limit(value) == Some(Ordering::Greater),
            Operator::Lt => self.compare_to_limit(value) == Some(Ordering::Less),
        }
    }

    fn lists(&self, value: Option<&str>) -> bool {
        self.values
            .iter()
            .any(|listed| Some(listed.as_str()) == value)
    }

    /// Compares `value` with the operand of `Gt` or `Lt`. Returns `None` unless both are integers.
    fn compare_to_limit(&self, value: Option<&str>) -> Option<Ordering> {
        let value: i64 = value?.parse().ok()?;
        let limit: i64 = self.values.first()?.parse().ok()?;
        Some(value.cmp(&limit))
    }
}

/// Alternatives, of which a node must match one.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeAffinity(pub Vec<NodeTerm>);

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeTerm {
    pub labels: Selector,
    /// `matchFields`, which supports only the node's name.
    pub name: Selector,
}

impl NodeAffinity {
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.0
            .iter()
            .any(|term| term.labels.matches(labels) && term.name.matches_with(|_| Some(name)))
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|term| term.labels.keys())
    }
}

/// A taint of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

impl Taint {
    pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

    /// The key of the taint that the node controller keeps on a cordoned node.
    pub const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

    pub const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

    /// Returns `KEY:EFFECT`, of which a node has at most one.
    pub fn id(&self) -> String {
        format!("{}:{}", self.key, self.effect)
    }

    pub fn no_schedule(key: &str) -> Self {
        Self {
            key: key.to_owned(),
            value: String::new(),
            effect: "NoSchedule".to_owned(),
        }
    }
}

/// A pod's toleration of taints. A field that is `None` matches any taint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Toleration {
    #[serde(skip_serializing_if = "is_default")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub effect: Option<String>,
}

impl Toleration {
    fn matches(&self, key: &str, value: &str, effect: &str) -> bool {
        self.key.as_ref().is_none_or(|own| own == key)
            && self.value.as_ref().is_none_or(|own| own == value)
            && self.effect.as_ref().is_none_or(|own| own == effect)
    }
}

/// A required pod affinity or anti-affinity term.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AffinityTerm {
    /// `None` matches no pod.
    pub selector: Option<Selector>,
    pub namespaces: Vec<String>,
    /// Whether the term applies to other namespaces too. `None` if that depends on their labels.
    pub other_namespaces: Option<bool>,
    pub topology_key: String,
}

impl AffinityTerm {
    /// Returns whether the term selects `pod`.
    ///
    /// Returns `None` if the result depends on namespace labels, which are not watched.
    pub fn matches(&self, pod: &PodTemplate) -> Option<bool> {
        let in_scope = if self.namespaces.contains(&pod.workload.namespace) {
            Some(true)
        } else {
            self.other_namespaces
        };
        if in_scope == Some(false) {
            return Some(false);
        }

        // If the labels do not match, the answer is known even though the scope may not be.
        match &self.selector {
            Some(selector) if selector.matches(&pod.labels) => in_scope,
            _ => Some(false),
        }
    }
}

/// A topology spread constraint with `whenUnsatisfiable: DoNotSchedule`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SpreadConstraint {
    /// `None` counts no pod. Nor does an empty selector before Kubernetes 1.38.
    pub selector: Option<Selector>,
    pub topology_key: String,
    pub max_skew: u32,
    pub min_domains: u32,
    /// `nodeAffinityPolicy: Honor`.
    pub honors_affinity: bool,
    /// `nodeTaintsPolicy: Honor`.
    pub honors_taints: bool,
}

/// A port that a pod binds on its node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PodPort {
    pub port: i32,
    pub protocol: String,
    /// `None` for all addresses.
    pub address: Option<String>,
}

impl PodPort {
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.address.is_none() || other.address.is_none() || self.address == other.address)
    }
}

/// Returns whether `value` is the default of its type, for `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
