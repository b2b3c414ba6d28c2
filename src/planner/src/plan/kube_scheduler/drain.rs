//! One drain: which pods need a node, which stay in place, and the resulting predictions.
//!
//! A forecast has three passes over the queue of pods that need a node:
//!
//! 1. [`Limit`] finds the nodes that each template might use, and how many pods it places at most.
//! 2. [`Guarantee`] assumes that all those pods compete, and proves how many are placed at least.
//! 3. The two bounds become a [`TemplatePrediction`], widened if a pod may preempt others.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::{TemplateId, Unmodelled};

use super::{
    Cluster, Obstacle, Reason,
    cluster::{NodeId, STANDARD_RESOURCES, Topology},
    lower_bound::Guarantee,
    trial,
    upper_bound::Limit,
};

/// What happens to a node after its drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFate {
    /// It keeps its `DaemonSet` pods and still counts as a topology spread domain.
    Cordoned,
    Deleted,
    /// The node fails without a drain. It counts as a topology spread domain, and its evicted pods stay
    /// Terminating, so pod affinity and anti-affinity still see them.
    Failed,
}

/// The predicted result of a drain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainForecast {
    /// Covers the evicted pods that a controller recreates.
    pub predictions: BTreeMap<TemplateId, TemplatePrediction>,
    /// How many pods stay Pending at least. Exceeds the sum over `predictions` if templates
    /// compete for too little capacity, so that only the losers are uncertain.
    pub min_pending: u32,
}

/// The predicted result for the evicted pods of one template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplatePrediction {
    pub pods: u32,
    /// How many find a node in every placement order.
    pub rescheduled: u32,
    /// How many find none in any order. The remainder is uncertain.
    pub unschedulable: u32,
    /// `None` if all of them reschedule.
    pub reason: Option<Reason>,
}

/// The working state of one forecast. The cluster itself is never changed.
pub(super) struct Drain<'c, 'a> {
    pub cluster: &'c Cluster<'a>,
    /// By node.
    pub drained: Vec<bool>,
    pub fate: NodeFate,
    /// The evicted pods keep running until their replacements are Ready.
    pub pods_stay: bool,
    pub queue: BTreeMap<TemplateId, Queued>,
    /// By node.
    pub arrivals: Vec<Arrivals>,
    /// The sum of all upper bounds.
    pub placeable: i64,
}

/// The pods of one template that need a node.
#[derive(Default)]
pub(super) struct Queued {
    pub evicted: u32,
    /// Includes pods that were Pending before.
    pub count: u32,
    /// Bounds on how many are placed.
    pub at_least: u32,
    pub at_most: u32,
    /// By node: whether a pod might be placed there.
    pub possible: Vec<bool>,
}

/// The requests of all queued pods that might be placed on one node, by resource.
#[derive(Clone)]
pub(super) struct Arrivals {
    pub total: Vec<i64>,
    pub largest: Vec<i64>,
}

/// Whether an existing pod is still on its node after the drain, from least to most certain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    Leaves,
    MayStay,
    Stays,
}

impl<'c, 'a> Drain<'c, 'a> {
    /// Queues the pods that need a node once `nodes` are drained.
    pub fn new(cluster: &'c Cluster<'a>, nodes: &[&str], fate: NodeFate) -> Self {
        let nodes: BTreeSet<&str> = nodes.iter().copied().collect();
        let drained = cluster
            .nodes
            .iter()
            .map(|node| !node.is_new && nodes.contains(node.name))
            .collect();
        let mut drain = Self {
            cluster,
            drained,
            fate,
            pods_stay: false,
            queue: BTreeMap::new(),
            arrivals: Vec::new(),
            placeable: 0,
        };

        let nodes = nodes
            .iter()
            .filter_map(|name| cluster.status.nodes.get(*name));
        for (id, count) in nodes.flat_map(|node| &node.placed) {
            if cluster.templates[*id].is_recreated() {
                drain.enqueue(*id, *count).evicted += count;
            }
        }

        // Pending pods matter only as competitors of the evicted ones.
        if !drain.queue.is_empty() {
            for (id, pending) in &cluster.status.pending_pods {
                drain.enqueue(*id, pending.count);
            }
        }
        drain
    }

    /// Drains nothing and queues a single pod.
    pub fn idle(cluster: &'c Cluster<'a>, id: TemplateId) -> Self {
        let mut drain = Self::new(cluster, &[], NodeFate::Cordoned);
        drain.enqueue(id, 1);
        drain
    }

    /// Queues `count` pods with the loosest bounds: all of them might be placed, on any node.
    fn enqueue(&mut self, id: TemplateId, count: u32) -> &mut Queued {
        let queued = self.queue.entry(id).or_default();
        queued.count += count;
        queued.at_most = queued.count;
        queued.possible.resize(self.drained.len(), true);
        queued
    }

    pub fn nodes(&self) -> std::ops::Range<NodeId> {
        0..self.drained.len()
    }

    pub fn is_deleted(&self, node: NodeId) -> bool {
        self.drained[node] && self.fate == NodeFate::Deleted
    }

    /// Returns whether the existing pods of a template remain on `node`.
    ///
    /// `preemptor` is the priority of a pod that may preempt others.
    pub fn presence(&self, id: TemplateId, node: NodeId, preemptor: Option<i32>) -> Presence {
        let spec = self.cluster.templates[id].spec;
        let is_evicted = self.drained[node] && spec.is_evictable() && !self.pods_stay;
        // A scale-up counts on the DaemonSet pods; a drain must not.
        let is_contested =
            self.cluster.nodes[node].contested.contains(&id) && self.drained.contains(&true);
        // The replacement of a pinned pod, or of one that tolerates the cordon, may return to the
        // node. On a failed node, the pod itself stays Terminating.
        let is_removed = !spec.pinned && !spec.tolerates_cordon() && self.fate != NodeFate::Failed;
        let may_be_preempted = preemptor.is_some_and(|priority| spec.priority < priority);

        if self.is_deleted(node) || (is_evicted && is_removed) {
            Presence::Leaves
        } else if is_evicted || spec.terminating || is_contested || may_be_preempted {
            Presence::MayStay
        } else {
            Presence::Stays
        }
    }

    /// Returns the nodes with existing pods of a template whose presence is at least `min`.
    pub fn hosts(
        &self,
        id: TemplateId,
        min: Presence,
        preemptor: Option<i32>,
    ) -> impl Iterator<Item = NodeId> {
        self.cluster.templates[id]
            .locations
            .iter()
            .map(|(node, _)| *node)
            .filter(move |node| self.presence(id, *node, preemptor) >= min)
    }

    /// Returns the nodes on which queued pods of a template might be placed.
    pub fn destinations(&self, id: TemplateId) -> impl Iterator<Item = NodeId> {
        self.queue
            .get(&id)
            .into_iter()
            .flat_map(|queued| queued.possible.iter().enumerate())
            .filter_map(|(node, possible)| possible.then_some(node))
    }

    pub fn obstacle(&self, id: TemplateId, node: NodeId) -> Option<Obstacle<'a>> {
        Limit::new(self, id, None).obstacle(node)
    }

    /// Returns the queued templates that have evicted pods.
    fn evicted_templates(&self) -> impl Iterator<Item = TemplateId> {
        self.queue
            .iter()
            .filter(|(_, queued)| queued.evicted > 0)
            .map(|(id, _)| *id)
    }

    /// Predicts the result for each evicted template, and the number of Pending pods in total.
    pub fn forecast(&mut self) -> DrainForecast {
        self.compute_bounds();

        let preemptor = self
            .evicted_templates()
            .filter(|id| self.may_preempt(*id))
            .map(|id| self.cluster.templates[id].spec.priority)
            .max();
        let predictions: BTreeMap<_, _> = self
            .evicted_templates()
            .map(|id| (id, self.predict(id, preemptor)))
            .collect();

        let definite: u32 = predictions
            .values()
            .map(|prediction| prediction.unschedulable)
            .sum();
        let possible: u32 = predictions
            .values()
            .map(|prediction| prediction.pods - prediction.rescheduled)
            .sum();

        // Templates that fit one by one may not fit together. The overflow of the pods that were
        // already Pending is not caused by the drain, so it is subtracted.
        let mut min_pending = definite;
        if possible > definite && preemptor.is_none() {
            let before = self.overflow(|queued| queued.at_most.min(queued.count - queued.evicted));
            min_pending += self
                .overflow(|queued| queued.at_most)
                .saturating_sub(before);
        }

        DrainForecast {
            predictions,
            min_pending: min_pending.min(possible),
        }
    }

    /// Gives [`Reason::Likely`] to the uncertain templates that fit in every trial placement.
    pub fn mark_likely(&self, forecast: &mut DrainForecast) {
        let predictions = &mut forecast.predictions;
        let mut candidates = BTreeSet::new();
        for (id, prediction) in &*predictions {
            if !matches!(
                prediction.reason,
                Some(Reason::PlacementOrder | Reason::Preemption)
            ) {
                continue;
            }

            // The scheduler draws an anchor towards the existing pods that require it. Trials lack that
            // score, so they say nothing about a pod that must follow another template.
            let anchors = &self.cluster.relations(*id).anchors;
            let follows_others = anchors
                .iter()
                .any(|anchor| anchor != id && self.queue.contains_key(anchor));
            if !follows_others {
                candidates.insert(*id);
            }
        }

        let likely = trial::always_placed(self, candidates);
        if likely.is_empty() {
            return;
        }

        // A pod preempts others only if it finds no node.
        let expects_preemption = self
            .evicted_templates()
            .any(|id| !likely.contains(&id) && self.may_preempt(id));
        for (id, prediction) in predictions {
            let may_be_displaced =
                expects_preemption && prediction.reason == Some(Reason::Preemption);
            if likely.contains(id) && !may_be_displaced {
                prediction.reason = Some(Reason::Likely);
            }
        }
    }

    /// Computes both bounds for the queue. The lower bounds need all the upper bounds.
    fn compute_bounds(&mut self) {
        let cluster = self.cluster;
        // A bound uses those computed before it, so dependent templates come last.
        let mut order: Vec<TemplateId> = self.queue.keys().copied().collect();
        order.sort_by_key(|id| {
            let spec = cluster.templates[*id].spec;
            (spec.affinity.len(), spec.spread.len())
        });

        self.compute_upper_bounds(&order);
        self.compute_lower_bounds(&order);
    }

    /// Sets `at_most` and `possible` of each template, and sums up what may arrive on each node.
    fn compute_upper_bounds(&mut self, order: &[TemplateId]) {
        let cluster = self.cluster;
        let zero = vec![0; cluster.resources.len()];
        self.arrivals = vec![
            Arrivals {
                total: zero.clone(),
                largest: zero
            };
            cluster.nodes.len()
        ];

        for id in order {
            let limit = Limit::new(self, *id, None);
            let (at_most, _) = limit.at_most();
            let possible = limit.possible;
            self.placeable += i64::from(at_most);

            let template = &cluster.templates[*id];
            for (arrivals, is_possible) in self.arrivals.iter_mut().zip(&possible) {
                if !is_possible {
                    continue;
                }
                template.add_to(&mut arrivals.total, at_most.into());
                for (largest, amount) in arrivals.largest.iter_mut().zip(&template.demand) {
                    *largest = (*largest).max(*amount);
                }
            }

            if let Some(queued) = self.queue.get_mut(id) {
                queued.at_most = at_most;
                queued.possible = possible;
            }
        }
    }

    /// Sets `at_least` of each evicted template.
    fn compute_lower_bounds(&mut self, order: &[TemplateId]) {
        for &id in order {
            // Nothing is certain for a pod that uses an unmodelled feature or may return to the
            // drained node, so its bound stays zero.
            let spec = self.cluster.templates[id].spec;
            if self.queue[&id].evicted == 0 || spec.unmodelled.is_some() || spec.tolerates_cordon()
            {
                continue;
            }

            let at_least = Guarantee::new(self, id).at_least();
            if let Some(queued) = self.queue.get_mut(&id) {
                queued.at_least = at_least;
            }
        }
    }

    /// Returns whether a pod may find no node unless it preempts another.
    fn may_preempt(&self, id: TemplateId) -> bool {
        let templates = &self.cluster.templates;
        let spec = templates[id].spec;
        let queued = &self.queue[&id];
        if queued.at_least >= queued.evicted || spec.never_preempts {
            return false;
        }

        let has_victims = templates
            .iter()
            .any(|other| other.spec.priority < spec.priority);
        if !has_victims {
            return false;
        }

        let without_preemption = Guarantee::new(self, id).at_least();
        let (with_preemption, _) = Limit::new(self, id, Some(spec.priority)).at_most();
        without_preemption < with_preemption
    }

    /// Turns the bounds of a template into the prediction for its evicted pods.
    ///
    /// `preemptor` is the highest priority of an evicted pod that may preempt others.
    fn predict(&self, id: TemplateId, preemptor: Option<i32>) -> TemplatePrediction {
        let spec = self.cluster.templates[id].spec;
        let queued = &self.queue[&id];
        let pods = queued.evicted;

        if self.fate == NodeFate::Failed && spec.tolerates_unreachable() {
            let reason = "tolerates the unreachable taint, so it stays on the failed node";
            return TemplatePrediction {
                pods,
                rescheduled: 0,
                unschedulable: pods,
                reason: Some(Reason::Unschedulable(reason.to_owned())),
            };
        }

        // Victims free resources and then compete for others, which voids both bounds. Only pods
        // of a higher priority than the preemptor keep theirs.
        let preemptor = preemptor.filter(|priority| spec.priority <= *priority);
        let rescheduled = if preemptor.is_some() {
            0
        } else {
            queued.at_least.min(pods)
        };
        if rescheduled == pods {
            return TemplatePrediction {
                pods,
                rescheduled,
                unschedulable: 0,
                reason: None,
            };
        }

        // A custom scheduler need not apply the filters, so they prove nothing about its pods.
        let (at_most, obstacle) = Limit::new(self, id, preemptor).at_most();
        let has_custom_scheduler = spec.unmodelled == Some(Unmodelled::Scheduler) && !spec.pinned;
        // A truncated pod may have lost a toleration or an alternative of its node affinity.
        let is_truncated = spec.unmodelled == Some(Unmodelled::Oversized);
        let unschedulable = if has_custom_scheduler || is_truncated {
            0
        } else {
            pods.saturating_sub(at_most.max(rescheduled))
        };

        let reason = if unschedulable > 0 {
            Reason::Unschedulable(obstacle.describe(spec))
        } else {
            self.uncertainty(id, preemptor)
        };
        TemplatePrediction {
            pods,
            rescheduled,
            unschedulable,
            reason: Some(reason),
        }
    }

    /// Returns why the bounds of a template differ.
    fn uncertainty(&self, id: TemplateId, preemptor: Option<i32>) -> Reason {
        let spec = self.cluster.templates[id].spec;
        if let Some(feature) = spec.unmodelled {
            Reason::Unmodelled(feature)
        } else if spec.tolerates_cordon() {
            Reason::ToleratesCordon
        } else if preemptor.is_some() {
            Reason::Preemption
        } else if self.needs_unknown_devices(id) {
            Reason::UnknownDevices
        } else {
            Reason::PlacementOrder
        }
    }

    /// Returns whether a pod fits a new node only if it has more extended resources than predicted.
    fn needs_unknown_devices(&self, id: TemplateId) -> bool {
        let template = &self.cluster.templates[id];
        self.destinations(id).any(|node| {
            let node = &self.cluster.nodes[node];
            node.is_new
                && template
                    .lacks(&node.free)
                    .is_some_and(|resource| resource >= STANDARD_RESOURCES.len())
        })
    }

    /// Returns how many of the pods exceed the total free resources of the nodes that they could
    /// use, even if the smallest are placed first.
    fn overflow(&self, count: impl Fn(&Queued) -> u32) -> u32 {
        (0..self.cluster.resources.len())
            .map(|resource| self.overflow_of(resource, &count))
            .max()
            .unwrap_or(0)
    }

    /// Computes [`Self::overflow`] for one resource, as if the nodes were a single large one.
    fn overflow_of(&self, resource: usize, count: impl Fn(&Queued) -> u32) -> u32 {
        let cluster = self.cluster;
        let mut free = cluster
            .nodes
            .iter()
            .zip(&self.arrivals)
            .map(|(node, arrivals)| node.max_free[resource].clamp(0, arrivals.total[resource]))
            .fold(0, i64::saturating_add);

        let mut sizes = Vec::new();
        for (id, queued) in &self.queue {
            let size = cluster.templates[*id].demand[resource];
            if size > 0 {
                sizes.push((size, i64::from(count(queued))));
            }
        }
        sizes.sort_unstable();

        let mut excess = 0;
        for (size, pods) in sizes {
            let fitting = pods.min(free / size);
            free -= fitting * size;
            excess += pods - fitting;
        }
        pod_count(excess)
    }
}

/// Returns, by node, whether it shares a domain with one of `nodes`.
pub(super) fn neighbours(topology: &Topology, nodes: impl Iterator<Item = NodeId>) -> Vec<bool> {
    let mut occupied = vec![false; topology.len()];
    for domain in nodes.filter_map(|node| topology[node]) {
        occupied[domain] = true;
    }
    topology
        .iter()
        .map(|domain| domain.is_some_and(|domain| occupied[domain]))
        .collect()
}

/// Clamps a number of pods to `u32`.
pub(super) fn pod_count(count: i64) -> u32 {
    u32::try_from(count.max(0)).unwrap_or(u32::MAX)
}
