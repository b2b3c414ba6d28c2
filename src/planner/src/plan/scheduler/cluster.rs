//! A cluster's nodes and pods, indexed for the scheduler's filters.

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use pooldeck_model::{
    ClusterStatus, NodeStatus, STARTUP_TAINT,
    cluster::scheduling::{PodTemplate, Taint, TemplateId},
};

use super::{Forecast, NodeFate, Obstacle, drain::Drain, lower_bound::Guarantee};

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
}

pub(super) struct Node<'a> {
    pub name: &'a str,
    pub status: &'a NodeStatus,
    pub is_new: bool,
    /// `DaemonSet` pods that Pending pods may crowd out of a new node.
    pub contested: Vec<TemplateId>,
    /// The other `DaemonSet` pods of a new node, with their count.
    daemons: Vec<(TemplateId, u32)>,
    pub free: Vec<i64>,
    /// `free`, plus what terminating and contested pods hold and what a new node may turn out to have.
    pub max_free: Vec<i64>,
}

pub(super) struct Template<'a> {
    pub spec: &'a PodTemplate,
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
            .flat_map(|it| it.extended.keys())
            .map(String::as_str)
            .collect();
        let amounts = |standard: [u64; 3], others: &BTreeMap<String, u64>| -> Vec<i64> {
            let others = extended
                .iter()
                .map(|name| others.get(*name).copied().unwrap_or(0));
            standard
                .into_iter()
                .chain(others)
                .map(|it| i64::try_from(it).unwrap_or(UNLIMITED).min(UNLIMITED))
                .collect()
        };
        let template = |spec: &'a PodTemplate| Template {
            spec,
            demand: amounts(
                [spec.requests.millicores, spec.requests.memory.0, 1],
                &spec.extended,
            ),
            locations: Vec::new(),
            relations: OnceCell::new(),
        };
        let mut cluster = Self {
            status,
            nodes: Vec::new(),
            templates: specs.iter().map(template).collect(),
            resources: STANDARD_RESOURCES
                .into_iter()
                .chain(extended.iter().copied())
                .collect(),
            topologies: BTreeMap::new(),
            admissions: RefCell::default(),
            exclusive: (0..specs.len())
                .filter(|id| is_exclusive(&specs[*id]))
                .collect(),
        };
        let all = status
            .nodes
            .iter()
            .chain(joining.iter().map(|(name, node)| (name, node)));
        for (id, (name, node)) in all.enumerate() {
            let slots = if node.max_pods == 0 {
                u32::MAX
            } else {
                node.max_pods
            };
            let free = amounts(
                [
                    node.allocatable_millicores,
                    node.allocatable_memory.0,
                    slots.into(),
                ],
                &node.extended,
            );
            let is_new = id >= status.nodes.len();
            let mut max_free = free.clone();
            if is_new {
                max_free[STANDARD_RESOURCES.len()..].fill(UNLIMITED);
            }
            cluster.nodes.push(Node {
                name,
                status: node,
                is_new,
                contested: Vec::new(),
                daemons: Vec::new(),
                free,
                max_free,
            });
            for (template, count) in &node.placed {
                cluster.bind(*template, id, *count);
            }
            if is_new {
                cluster.add_daemon_sets(id);
            }
        }
        let keys: BTreeSet<&str> = specs.iter().flat_map(PodTemplate::topology_keys).collect();
        for key in keys {
            let mut first = BTreeMap::new();
            let nodes = cluster.nodes.iter().enumerate();
            let domains = nodes
                .map(|(id, node)| Some(*first.entry(node.status.labels.get(key)?).or_insert(id)));
            cluster.topologies.insert(key, domains.collect());
        }
        cluster
            .topologies
            .insert(PER_NODE, (0..cluster.nodes.len()).map(Some).collect());
        cluster
    }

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
    pub fn drain(&self, nodes: &[&str], fate: NodeFate) -> Forecast {
        Drain::new(self, nodes, fate).forecast()
    }

    /// Returns whether a pod could be scheduled now, without preemption.
    pub fn fits(&self, template: TemplateId) -> bool {
        self.first_fit(template).is_some()
    }

    /// Binds one pod to the first node that passes all filters. Returns false if none does.
    pub fn schedule(&mut self, template: TemplateId) -> bool {
        let node = self.first_fit(template);
        node.inspect(|node| self.bind(template, *node, 1)).is_some()
    }

    /// Returns the filter that keeps a pod off the named node now, if one is certain to.
    pub fn obstacle(&self, template: TemplateId, node: &str) -> Option<Obstacle<'a>> {
        let node = self.nodes.iter().rposition(|it| it.name == node)?;
        Drain::idle(self, template).obstacle(template, node)
    }

    /// Returns whether a pod could run on the named node if its evictable pods were gone.
    pub fn could_use(&self, template: TemplateId, node: &str) -> bool {
        let template = &self.templates[template];
        self.nodes.iter().filter(|it| it.name == node).any(|node| {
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
        for template in self.templates.iter().filter(|it| it.is_recreated()) {
            let fitting = self.nodes.iter().filter(|it| {
                template.lacks(&it.max_free).is_none() && it.rejects(template.spec).is_none()
            });
            let fitting: Vec<_> = fitting.take(2).collect();
            for (node, count) in &template.locations {
                let name = self.nodes[*node].name;
                if fitting.iter().all(|it| it.name == name) {
                    *stranded.entry(name).or_default() += count;
                }
            }
        }
        stranded
    }

    fn first_fit(&self, template: TemplateId) -> Option<NodeId> {
        Guarantee::new(&Drain::idle(self, template), template).first_fit()
    }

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
            if !template.spec.terminating && is_gone(template.spec) {
                template.add_to(&mut free, (*count).into());
            }
        }
        free
    }

    pub(super) fn topology(&self, key: &str) -> &Topology {
        &self.topologies[key]
    }

    pub(super) fn relations(&self, id: TemplateId) -> &Relations<'a> {
        let Template {
            spec, relations, ..
        } = &self.templates[id];
        let matching = |test: &dyn Fn(&PodTemplate) -> bool| -> Vec<TemplateId> {
            (0..self.templates.len())
                .filter(|it| test(self.templates[*it].spec))
                .collect()
        };
        relations.get_or_init(|| Relations {
            admitted: self.admitted(spec),
            conflicts: if spec.anti_affinity.is_empty() {
                self.conflicts(spec, self.exclusive.iter().copied())
            } else {
                self.conflicts(spec, 0..self.templates.len())
            },
            anchors: if spec.affinity.is_empty() {
                Vec::new()
            } else {
                matching(&|other| {
                    spec.affinity
                        .iter()
                        .all(|it| it.matches(other) != Some(false))
                })
            },
            counted: spec
                .spread
                .iter()
                .map(|constraint| {
                    matching(&|other| {
                        !other.terminating
                            && other.workload.namespace == spec.workload.namespace
                            && constraint
                                .selector
                                .as_ref()
                                .is_some_and(|it| it.matches(&other.labels))
                    })
                })
                .collect(),
        })
    }

    /// Returns, by node, whether [`Node::rejects`] accepts a pod of `spec`.
    fn admitted(&self, spec: &'a PodTemplate) -> Admitted {
        // Bounds the search, because each pod with a local volume has its own constraints.
        const MAX_CACHED: usize = 32;
        let mut cache = self.admissions.borrow_mut();
        if let Some((_, admitted)) = cache
            .iter()
            .find(|it| has_same_node_constraints(it.0, spec))
        {
            return Rc::clone(admitted);
        }
        let admitted: Admitted = self
            .nodes
            .iter()
            .map(|it| it.rejects(spec).is_none())
            .collect();
        if cache.len() < MAX_CACHED {
            cache.push((spec, Rc::clone(&admitted)));
        }
        admitted
    }

    fn conflicts(
        &self,
        spec: &'a PodTemplate,
        others: impl Iterator<Item = TemplateId>,
    ) -> Vec<Conflict<'a>> {
        let mut found = Vec::new();
        for with in others {
            let other = self.templates[with].spec;
            let mut ports = spec.host_ports.iter();
            if let Some(port) =
                ports.find(|port| other.host_ports.iter().any(|it| it.conflicts_with(port)))
            {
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
    /// Applies the filters that do not depend on other pods.
    pub fn rejects(&self, pod: &PodTemplate) -> Option<Obstacle<'a>> {
        let labels = &self.status.labels;
        Some(if pod.pinned {
            Obstacle::NodeName
        } else if !(self.status.is_schedulable() || self.status.ready && pod.tolerates_cordon()) {
            Obstacle::Unavailable
        } else if !pod
            .volume_affinity
            .iter()
            .all(|it| it.matches(self.name, labels))
        {
            Obstacle::VolumeAffinity
        } else if !pod.node_selector.matches(labels) {
            Obstacle::NodeSelector
        } else if !pod
            .node_affinity
            .iter()
            .all(|it| it.matches(self.name, labels))
        {
            Obstacle::NodeAffinity
        } else {
            Obstacle::Taint(&self.status.taints.iter().find(|it| !pod.tolerates(it))?.key)
        })
    }
}

impl Template<'_> {
    /// Returns whether a drain evicts its pods and a controller replaces them.
    pub fn is_recreated(&self) -> bool {
        self.spec.is_evictable() && !self.spec.workload.is_bare_pod()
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
