//! A cluster's nodes and pods, indexed for the scheduler's filters.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use pooldeck_model::{
    ClusterStatus, NodeStatus, STARTUP_TAINT,
    cluster::scheduling::{PodTemplate, SpreadConstraint, Taint, TemplateId},
    pool::release,
};

use super::{
    DrainForecast, NodeFate, Obstacle,
    drain::Drain,
    lower_bound::{Guarantee, Placements},
    trial,
};

/// An index into [`Cluster::nodes`].
pub(super) type NodeId = usize;

/// The domain of each node, named by its first node. `None` if the node lacks the label.
pub(super) type Topology = [Option<NodeId>];

/// By node: whether its labels, taints and conditions admit a pod.
pub(super) type Admitted = Rc<[bool]>;

/// The key of the topology in which each node is its own domain. It is not a valid label.
const PER_NODE: &str = "";

/// Caps amounts at 256 TiB, so that sums over pods and nodes rarely saturate.
const UNLIMITED: i64 = 1 << 48;

/// The minor version from which a spread constraint with an empty selector counts all pods of its
/// namespace. Before, it counted none. See kubernetes/kubernetes#141340.
const EMPTY_SELECTOR_COUNTS_SINCE: u64 = 38;

/// The resources that every list of amounts starts with. Extended resources, such as GPUs, follow.
pub(super) const STANDARD_RESOURCES: [&str; 3] = ["CPU", "memory", "pods"];

/// A cluster on which drains and placements can be simulated.
pub struct Cluster<'a> {
    pub(crate) status: &'a ClusterStatus,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) templates: Vec<Template<'a>>,
    /// Resource names. Every list of amounts has this order.
    pub(super) resources: Vec<&'a str>,
    topologies: BTreeMap<&'a str, Vec<Option<NodeId>>>,
    /// Templates with anti-affinity or host ports.
    exclusive: Vec<TemplateId>,
    /// Cache of the nodes that pass a pod template's node selector, affinity and tolerations.
    /// Templates with identical constraints share an entry.
    admissions: RefCell<Vec<(&'a PodTemplate, Admitted)>>,
    /// What is left of [`trial::BUDGET`].
    pub(super) trial_budget: Cell<usize>,
    /// See [`EMPTY_SELECTOR_COUNTS_SINCE`].
    empty_selector_counts: bool,
}

pub(super) struct Node<'a> {
    pub name: &'a str,
    pub status: &'a NodeStatus,
    pub is_new: bool,
    /// `DaemonSet` pods that Pending pods may crowd out of a new node.
    pub contested: Vec<TemplateId>,
    /// The other `DaemonSet` pods of a new node, with their count.
    daemons: Vec<(TemplateId, u32)>,
    /// By resource: the allocatable amount less the requests of its pods. May be negative.
    pub free: Vec<i64>,
    /// `free`, plus what terminating and contested pods hold and what a new node may turn out to have.
    pub max_free: Vec<i64>,
}

/// A group of pods that the scheduler cannot tell apart.
pub(super) struct Template<'a> {
    pub spec: &'a PodTemplate,
    /// By resource: the requests of one pod.
    pub demand: Vec<i64>,
    /// Where its pods are, with a count for each node.
    pub locations: Vec<(NodeId, u32)>,
    relations: OnceCell<Relations<'a>>,
}

/// How a template relates to nodes and other templates, wherever the pods are.
pub(super) struct Relations<'a> {
    pub admitted: Admitted,
    pub conflicts: Vec<Conflict<'a>>,
    /// Templates that match all of its pod affinity terms.
    pub anchors: Vec<TemplateId>,
    /// The templates that each spread constraint counts.
    pub counted: Vec<Vec<TemplateId>>,
}

/// A template whose pods exclude this one from their domain.
pub(super) struct Conflict<'a> {
    pub with: TemplateId,
    pub topology_key: &'a str,
    pub obstacle: Obstacle<'a>,
    /// False if it depends on namespace labels.
    pub is_certain: bool,
}

impl<'a> Cluster<'a> {
    /// Indexes `status` with the empty `joining` nodes, which receive their `DaemonSet` pods.
    pub fn new(status: &'a ClusterStatus, joining: &'a [(String, NodeStatus)]) -> Self {
        let specs = &status.templates;
        let extended: BTreeSet<&str> = specs
            .iter()
            .flat_map(|spec| spec.extended.keys())
            .map(String::as_str)
            .collect();

        // No kubelet may be newer than the control plane, so the scheduler has at least this version.
        let mut versions = status.nodes.values().map(|node| &node.version);
        let empty_selector_counts =
            versions.any(|version| release::is_at_least(version, EMPTY_SELECTOR_COUNTS_SINCE));

        let mut cluster = Self {
            status,
            empty_selector_counts,
            nodes: Vec::new(),
            templates: specs
                .iter()
                .map(|spec| Template::new(spec, &extended))
                .collect(),
            resources: STANDARD_RESOURCES
                .into_iter()
                .chain(extended.iter().copied())
                .collect(),
            topologies: BTreeMap::new(),
            admissions: RefCell::default(),
            trial_budget: Cell::new(trial::BUDGET),
            exclusive: (0..specs.len())
                .filter(|id| is_exclusive(&specs[*id]))
                .collect(),
        };

        for (name, node) in &status.nodes {
            cluster.add_node(Node::existing(name, node, &extended));
        }
        for (name, node) in joining {
            let id = cluster.add_node(Node::joining(name, node, &extended));
            cluster.add_daemon_sets(id);
        }

        cluster.index_topologies();
        cluster
    }

    /// Uses the scheduler's rules of `version`, such as `v1.38.0`, if that is newer than the nodes.
    pub(crate) fn with_version(mut self, version: &str) -> Self {
        self.empty_selector_counts |= release::is_at_least(version, EMPTY_SELECTOR_COUNTS_SINCE);
        self
    }

    /// Adds a node and binds the pods that it already has.
    fn add_node(&mut self, node: Node<'a>) -> NodeId {
        let id = self.nodes.len();
        let status = node.status;
        self.nodes.push(node);
        for (template, count) in &status.placed {
            self.bind(*template, id, *count);
        }
        id
    }

    /// Groups the nodes into domains for each topology key that a template uses.
    fn index_topologies(&mut self) {
        let specs = &self.status.templates;
        let keys: BTreeSet<&str> = specs.iter().flat_map(PodTemplate::topology_keys).collect();
        for key in keys {
            let mut first_with_value = BTreeMap::new();
            let domains = self.nodes.iter().enumerate().map(|(id, node)| {
                let value = node.status.labels.get(key)?;
                Some(*first_with_value.entry(value).or_insert(id))
            });
            self.topologies.insert(key, domains.collect());
        }

        self.topologies
            .insert(PER_NODE, (0..self.nodes.len()).map(Some).collect());
    }

    /// Binds one pod of each `DaemonSet` that a new node admits.
    fn add_daemon_sets(&mut self, node: NodeId) {
        let status = self.status;
        let admits = |id: &TemplateId| self.nodes[node].rejects(&status.templates[*id]).is_none();
        let has_rivals = status.pending_pods.keys().any(admits);
        let daemons: Vec<_> = status.daemon_sets.iter().copied().filter(admits).collect();

        for id in daemons {
            self.bind(id, node, 1);
            // Unless it starts while the node is tainted, it races with the Pending pods.
            if has_rivals && !status.templates[id].tolerates(&Taint::no_schedule(STARTUP_TAINT)) {
                self.templates[id].add_to(&mut self.nodes[node].max_free, 1);
                self.nodes[node].contested.push(id);
            } else {
                self.nodes[node].daemons.push((id, 1));
            }
        }
    }

    /// Predicts the result of draining the named nodes. Unknown names are ignored.
    pub fn drain(&self, nodes: &[&str], fate: NodeFate) -> DrainForecast {
        let mut drain = Drain::new(self, nodes, fate);
        let mut forecast = drain.forecast();
        drain.mark_likely(&mut forecast);
        forecast
    }

    /// Predicts where the replacements of the pods on the cordoned `nodes` go while those pods still run.
    pub fn replace_first(&self, nodes: &[&str]) -> DrainForecast {
        let mut drain = Drain::new(self, nodes, NodeFate::Cordoned);
        drain.pods_stay = true;
        drain.forecast()
    }

    /// Like [`Self::drain`], but runs no trial placements, so nothing is reported as likely.
    pub fn drain_bounds(&self, nodes: &[&str], fate: NodeFate) -> DrainForecast {
        Drain::new(self, nodes, fate).forecast()
    }

    /// Returns whether a pod could be scheduled now, without preemption.
    pub fn fits(&self, template: TemplateId) -> bool {
        self.first_fit(template).is_some()
    }

    /// Binds one pod to the first node that passes all filters. Returns false if none does.
    pub fn schedule(&mut self, template: TemplateId) -> bool {
        let Some(node) = self.first_fit(template) else {
            return false;
        };
        self.bind(template, node, 1);
        true
    }

    /// Returns the filter that keeps a pod off the named node now, if one is certain to.
    pub fn obstacle(&self, template: TemplateId, node: &str) -> Option<Obstacle<'a>> {
        let node = self
            .nodes
            .iter()
            .rposition(|candidate| candidate.name == node)?;
        Drain::idle(self, template).obstacle(template, node)
    }

    /// Returns whether a pod could run on the named node if its evictable pods were gone.
    pub fn could_use(&self, template: TemplateId, node: &str) -> bool {
        let template = &self.templates[template];
        self.nodes
            .iter()
            .filter(|candidate| candidate.name == node)
            .any(|node| {
                node.rejects(template.spec).is_none()
                    && template
                        .lacks(&self.free_without(node, PodTemplate::is_evictable))
                        .is_none()
            })
    }

    /// Counts, by node, the pods for which no other node has the labels, taints and free
    /// resources. Much cheaper than draining each node, but ignores constraints between pods.
    pub fn stranded_pods(&self) -> BTreeMap<&'a str, u32> {
        let mut stranded = BTreeMap::new();
        for template in &self.templates {
            if !template.is_recreated() {
                continue;
            }

            // Two nodes are enough: wherever a pod is, one of them is a different node.
            let fitting: Vec<_> = self
                .nodes
                .iter()
                .filter(|node| {
                    template.lacks(&node.max_free).is_none()
                        && node.rejects(template.spec).is_none()
                })
                .take(2)
                .collect();

            for (node, count) in &template.locations {
                let name = self.nodes[*node].name;
                if fitting.iter().all(|other| other.name == name) {
                    *stranded.entry(name).or_default() += count;
                }
            }
        }
        stranded
    }

    fn first_fit(&self, template: TemplateId) -> Option<NodeId> {
        let drain = Drain::idle(self, template);
        let feasible = Guarantee::new(&drain, template).feasible(&Placements::new());
        feasible.first().copied()
    }

    /// Records `count` pods on a node and subtracts their requests. Applies no filter.
    fn bind(&mut self, template: TemplateId, node: NodeId, count: u32) {
        let template = &mut self.templates[template];
        template.locations.push((node, count));

        let node = &mut self.nodes[node];
        template.add_to(&mut node.free, -i64::from(count));
        if !template.spec.terminating {
            template.add_to(&mut node.max_free, -i64::from(count));
        }
    }

    /// Returns the most that `node` has free once the selected pods are gone.
    pub(super) fn free_without(
        &self,
        node: &Node<'_>,
        is_gone: impl Fn(&PodTemplate) -> bool,
    ) -> Vec<i64> {
        let mut free = node.max_free.clone();
        for (id, count) in node.status.placed.iter().chain(&node.daemons) {
            let template = &self.templates[*id];
            // `max_free` already includes what terminating pods hold.
            if !template.spec.terminating && is_gone(template.spec) {
                template.add_to(&mut free, (*count).into());
            }
        }
        free
    }

    pub(super) fn topology(&self, key: &str) -> &Topology {
        &self.topologies[key]
    }

    /// Returns the relations of a template, which are computed on first use.
    pub(super) fn relations(&self, id: TemplateId) -> &Relations<'a> {
        let template = &self.templates[id];
        let spec = template.spec;
        template.relations.get_or_init(|| Relations {
            admitted: self.admitted(spec),
            // Without anti-affinity of its own, a conflict needs the other pod's anti-affinity or
            // host port.
            conflicts: if spec.anti_affinity.is_empty() {
                self.conflicts(spec, self.exclusive.iter().copied())
            } else {
                self.conflicts(spec, 0..self.templates.len())
            },
            anchors: self.anchors(spec),
            counted: spec
                .spread
                .iter()
                .map(|constraint| self.counted_by(spec, constraint))
                .collect(),
        })
    }

    /// Returns the templates that may match all pod affinity terms of `spec`, if it has any.
    fn anchors(&self, spec: &PodTemplate) -> Vec<TemplateId> {
        if spec.affinity.is_empty() {
            return Vec::new();
        }
        self.matching_templates(|other| {
            spec.affinity
                .iter()
                .all(|term| term.matches(other) != Some(false))
        })
    }

    /// Returns the templates whose pods count towards a spread constraint of `spec`.
    fn counted_by(&self, spec: &PodTemplate, constraint: &SpreadConstraint) -> Vec<TemplateId> {
        let Some(selector) = &constraint.selector else {
            return Vec::new();
        };
        if selector.0.is_empty() && !self.empty_selector_counts {
            return Vec::new();
        }

        self.matching_templates(|other| {
            !other.terminating
                && other.workload.namespace == spec.workload.namespace
                && selector.matches(&other.labels)
        })
    }

    fn matching_templates(&self, matches: impl Fn(&PodTemplate) -> bool) -> Vec<TemplateId> {
        (0..self.templates.len())
            .filter(|id| matches(self.templates[*id].spec))
            .collect()
    }

    /// Returns, by node, whether [`Node::rejects`] accepts a pod of `spec`.
    fn admitted(&self, spec: &'a PodTemplate) -> Admitted {
        // Bounds the search, because each pod with a local volume has its own constraints.
        const MAX_CACHED: usize = 32;

        let mut cache = self.admissions.borrow_mut();
        if let Some((_, admitted)) = cache
            .iter()
            .find(|(cached, _)| has_same_node_constraints(cached, spec))
        {
            return Rc::clone(admitted);
        }

        let admitted: Admitted = self
            .nodes
            .iter()
            .map(|node| node.rejects(spec).is_none())
            .collect();
        if cache.len() < MAX_CACHED {
            cache.push((spec, Rc::clone(&admitted)));
        }
        admitted
    }

    /// Returns the host port and anti-affinity conflicts between `spec` and each of `others`.
    fn conflicts(
        &self,
        spec: &'a PodTemplate,
        others: impl Iterator<Item = TemplateId>,
    ) -> Vec<Conflict<'a>> {
        let mut found = Vec::new();
        for with in others {
            let other = self.templates[with].spec;

            let shared_port = spec.host_ports.iter().find(|port| {
                other
                    .host_ports
                    .iter()
                    .any(|used| used.conflicts_with(port))
            });
            if let Some(port) = shared_port {
                found.push(Conflict {
                    with,
                    topology_key: PER_NODE,
                    obstacle: Obstacle::HostPort(port.port),
                    is_certain: true,
                });
            }

            // Anti-affinity applies in both directions.
            for (owner, target) in [(spec, other), (other, spec)] {
                for term in &owner.anti_affinity {
                    let matches = term.matches(target);
                    if matches != Some(false) {
                        found.push(Conflict {
                            with,
                            topology_key: &term.topology_key,
                            obstacle: Obstacle::AntiAffinity,
                            is_certain: matches.is_some(),
                        });
                    }
                }
            }
        }
        found
    }
}

/// Builds a list of amounts in the order of [`Cluster::resources`].
fn amounts(
    standard: [u64; 3],
    extended: &BTreeMap<String, u64>,
    extended_names: &BTreeSet<&str>,
) -> Vec<i64> {
    let extended = extended_names
        .iter()
        .map(|name| extended.get(*name).copied().unwrap_or(0));
    standard
        .into_iter()
        .chain(extended)
        .map(|amount| i64::try_from(amount).unwrap_or(UNLIMITED).min(UNLIMITED))
        .collect()
}

const fn is_exclusive(spec: &PodTemplate) -> bool {
    !spec.anti_affinity.is_empty() || !spec.host_ports.is_empty()
}

/// Compares every field that [`Node::rejects`] reads.
fn has_same_node_constraints(a: &PodTemplate, b: &PodTemplate) -> bool {
    a.pinned == b.pinned
        && a.volume_affinity == b.volume_affinity
        && a.node_selector == b.node_selector
        && a.node_affinity == b.node_affinity
        && a.tolerations == b.tolerations
}

impl<'a> Node<'a> {
    /// Creates a node with all of its allocatable resources free.
    fn existing(name: &'a str, status: &'a NodeStatus, extended_names: &BTreeSet<&str>) -> Self {
        let max_pods = if status.max_pods == 0 {
            u32::MAX
        } else {
            status.max_pods
        };
        let standard = [
            status.allocatable_millicores,
            status.allocatable_memory.0,
            max_pods.into(),
        ];
        let free = amounts(standard, &status.extended, extended_names);

        Self {
            name,
            status,
            is_new: false,
            contested: Vec::new(),
            daemons: Vec::new(),
            max_free: free.clone(),
            free,
        }
    }

    /// Creates a node that has yet to join, and may then advertise any extended resource.
    fn joining(name: &'a str, status: &'a NodeStatus, extended_names: &BTreeSet<&str>) -> Self {
        let mut node = Self::existing(name, status, extended_names);
        node.is_new = true;
        node.max_free[STANDARD_RESOURCES.len()..].fill(UNLIMITED);
        node
    }

    /// Returns the first filter that rejects `pod`, among those that do not depend on other pods.
    pub fn rejects(&self, pod: &PodTemplate) -> Option<Obstacle<'a>> {
        let Self { name, status, .. } = *self;
        if pod.pinned {
            return Some(Obstacle::NodeName);
        }
        let is_available = status.is_schedulable() || (status.ready && pod.tolerates_cordon());
        if !is_available {
            return Some(Obstacle::Unavailable);
        }

        let labels = &status.labels;
        if !pod
            .volume_affinity
            .iter()
            .all(|affinity| affinity.matches(name, labels))
        {
            return Some(Obstacle::VolumeAffinity);
        }
        if !pod.node_selector.matches(labels) {
            return Some(Obstacle::NodeSelector);
        }
        if !pod
            .node_affinity
            .iter()
            .all(|affinity| affinity.matches(name, labels))
        {
            return Some(Obstacle::NodeAffinity);
        }

        let untolerated = status.taints.iter().find(|taint| !pod.tolerates(taint));
        untolerated.map(|taint| Obstacle::Taint(&taint.key))
    }
}

impl<'a> Template<'a> {
    fn new(spec: &'a PodTemplate, extended_names: &BTreeSet<&str>) -> Self {
        let standard = [spec.requests.millicores, spec.requests.memory.0, 1];
        Self {
            spec,
            demand: amounts(standard, &spec.extended, extended_names),
            locations: Vec::new(),
            relations: OnceCell::new(),
        }
    }

    /// Returns whether a drain evicts its pods and a controller replaces them on another node.
    pub fn is_recreated(&self) -> bool {
        self.spec.is_moved()
    }

    /// Returns `(resource, amount)` for each request. The scheduler checks no other resource, even
    /// on an overcommitted node.
    pub fn requests(&self) -> impl Iterator<Item = (usize, i64)> {
        self.demand
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, amount)| *amount > 0)
    }

    /// Returns the first resource of which `free` has too little for one pod.
    pub fn lacks(&self, free: &[i64]) -> Option<usize> {
        self.demand
            .iter()
            .zip(free)
            .position(|(amount, free)| amount > free && *amount > 0)
    }

    /// Adds the requests of `count` pods to `amounts`.
    pub fn add_to(&self, amounts: &mut [i64], count: i64) {
        for (sum, amount) in amounts.iter_mut().zip(&self.demand) {
            *sum = sum.saturating_add(amount.saturating_mul(count));
        }
    }
}
