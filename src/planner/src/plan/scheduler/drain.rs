//! One drain: which pods need a node, which stay in place, and the resulting predictions.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::{TemplateId, Unmodelled};

use super::{
    Cluster, Obstacle, Reason,
    cluster::{NodeId, STANDARD_RESOURCES, Topology},
    lower_bound::Guarantee,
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
pub struct Forecast {
    /// Covers the evicted pods that a controller recreates.
    pub predictions: BTreeMap<TemplateId, Prediction>,
    /// How many pods stay Pending at least. Exceeds the sum over `predictions` if templates
    /// compete for too little capacity, so that only the losers are uncertain.
    pub min_pending: u32,
}

/// The predicted result for the evicted pods of one template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prediction {
    pub pods: u32,
    /// How many find a node in every placement order.
    pub rescheduled: u32,
    /// How many find none in any order. The remainder is uncertain.
    pub unschedulable: u32,
    /// `None` if all of them reschedule.
    pub reason: Option<Reason>,
}

pub(super) struct Drain<'c, 'a> {
    pub cluster: &'c Cluster<'a>,
    /// By node.
    pub drained: Vec<bool>,
    pub fate: NodeFate,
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

/// Whether an existing pod is still on its node after the drain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    Leaves,
    MayStay,
    Stays,
}

impl<'c, 'a> Drain<'c, 'a> {
    pub fn new(cluster: &'c Cluster<'a>, nodes: &[&str], fate: NodeFate) -> Self {
        let nodes: BTreeSet<&str> = nodes.iter().copied().collect();
        let drained = cluster
            .nodes
            .iter()
            .map(|it| !it.is_new && nodes.contains(it.name))
            .collect();
        let mut drain = Self {
            cluster,
            drained,
            fate,
            queue: BTreeMap::new(),
            arrivals: Vec::new(),
            placeable: 0,
        };
        let nodes = nodes
            .iter()
            .filter_map(|name| cluster.status.nodes.get(*name));
        for (id, count) in nodes.flat_map(|it| &it.placed) {
            if cluster.templates[*id].is_recreated() {
                drain.enqueue(*id, *count).evicted += count;
            }
        }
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

    /// `preemptor` is the priority of a pod that may preempt others.
    pub fn presence(&self, id: TemplateId, node: NodeId, preemptor: Option<i32>) -> Presence {
        let spec = self.cluster.templates[id].spec;
        let is_evicted = self.drained[node] && spec.is_evictable();
        // A scale-up counts on the DaemonSet pods; a drain must not.
        let is_contested =
            self.cluster.nodes[node].contested.contains(&id) && self.drained.contains(&true);
        let is_removed = !spec.pinned && !spec.tolerates_cordon() && self.fate != NodeFate::Failed;
        if self.is_deleted(node) || is_evicted && is_removed {
            Presence::Leaves
        } else if is_evicted || spec.terminating || is_contested || Some(spec.priority) < preemptor
        {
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
        let nodes = self.cluster.templates[id]
            .locations
            .iter()
            .map(|(node, _)| *node);
        nodes.filter(move |node| self.presence(id, *node, preemptor) >= min)
    }

    /// Returns the nodes on which queued pods of a template might be placed.
    pub fn destinations(&self, id: TemplateId) -> impl Iterator<Item = NodeId> {
        let nodes = self
            .queue
            .get(&id)
            .into_iter()
            .flat_map(|it| it.possible.iter().enumerate());
        nodes.filter_map(|(node, possible)| possible.then_some(node))
    }

    pub fn obstacle(&self, id: TemplateId, node: NodeId) -> Option<Obstacle<'a>> {
        Limit::new(self, id, None).obstacle(node)
    }

    pub fn forecast(mut self) -> Forecast {
        self.compute_bounds();
        let evicted = || {
            self.queue
                .iter()
                .filter(|(_, it)| it.evicted > 0)
                .map(|(id, _)| *id)
        };
        let preemptors = evicted().filter(|id| self.may_preempt(*id));
        let preemptor = preemptors
            .map(|id| self.cluster.templates[id].spec.priority)
            .max();
        let predictions: BTreeMap<_, _> = evicted()
            .map(|id| (id, self.predict(id, preemptor)))
            .collect();
        let definite: u32 = predictions.values().map(|it| it.unschedulable).sum();
        let possible: u32 = predictions
            .values()
            .map(|it| it.pods - it.rescheduled)
            .sum();
        let mut min_pending = definite;
        if possible > definite && preemptor.is_none() {
            let before = self.overflow(|it| it.at_most.min(it.count - it.evicted));
            min_pending += self.overflow(|it| it.at_most).saturating_sub(before);
        }
        Forecast {
            predictions,
            min_pending: min_pending.min(possible),
        }
    }

    fn compute_bounds(&mut self) {
        let cluster = self.cluster;
        // A bound uses those computed before it, so dependent templates come last.
        let mut order: Vec<TemplateId> = self.queue.keys().copied().collect();
        order.sort_by_key(|id| {
            let spec = cluster.templates[*id].spec;
            (spec.affinity.len(), spec.spread.len())
        });
        let zero = vec![0; cluster.resources.len()];
        self.arrivals = vec![
            Arrivals {
                total: zero.clone(),
                largest: zero
            };
            cluster.nodes.len()
        ];
        for id in &order {
            let limit = Limit::new(self, *id, None);
            let (at_most, possible) = (limit.at_most().0, limit.possible);
            self.placeable += i64::from(at_most);
            let template = &cluster.templates[*id];
            for (arrivals, _) in self
                .arrivals
                .iter_mut()
                .zip(&possible)
                .filter(|(_, possible)| **possible)
            {
                template.add_to(&mut arrivals.total, at_most.into());
                for (largest, amount) in arrivals.largest.iter_mut().zip(&template.demand) {
                    *largest = (*largest).max(*amount);
                }
            }
            self.queue
                .entry(*id)
                .and_modify(|it| (it.at_most, it.possible) = (at_most, possible));
        }
        for id in order {
            let spec = cluster.templates[id].spec;
            if self.queue[&id].evicted > 0 && spec.unmodelled.is_none() && !spec.tolerates_cordon()
            {
                let at_least = Guarantee::new(self, id).at_least();
                self.queue.entry(id).and_modify(|it| it.at_least = at_least);
            }
        }
    }

    /// Returns whether a pod may find no node unless it preempts another.
    fn may_preempt(&self, id: TemplateId) -> bool {
        let (spec, queued) = (self.cluster.templates[id].spec, &self.queue[&id]);
        queued.at_least < queued.evicted
            && !spec.never_preempts
            && self
                .cluster
                .templates
                .iter()
                .any(|it| it.spec.priority < spec.priority)
            && Guarantee::new(self, id).at_least()
                < Limit::new(self, id, Some(spec.priority)).at_most().0
    }

    fn predict(&self, id: TemplateId, preemptor: Option<i32>) -> Prediction {
        let (spec, queued) = (self.cluster.templates[id].spec, &self.queue[&id]);
        let pods = queued.evicted;
        if self.fate == NodeFate::Failed && spec.tolerates_unreachable() {
            let reason = "tolerates the unreachable taint, so it stays on the failed node";
            return Prediction {
                pods,
                rescheduled: 0,
                unschedulable: pods,
                reason: Some(Reason::Unschedulable(reason.to_owned())),
            };
        }
        // Victims free resources and then compete for others, which voids both bounds.
        let preemptor = preemptor.filter(|it| spec.priority <= *it);
        let rescheduled = if preemptor.is_some() {
            0
        } else {
            queued.at_least.min(pods)
        };
        if rescheduled == pods {
            return Prediction {
                pods,
                rescheduled,
                unschedulable: 0,
                reason: None,
            };
        }
        let (at_most, obstacle) = Limit::new(self, id, preemptor).at_most();
        let is_custom = spec.unmodelled == Some(Unmodelled::Scheduler) && !spec.pinned;
        let unschedulable = if is_custom {
            0
        } else {
            pods.saturating_sub(at_most.max(rescheduled))
        };
        let needs_devices = |node: NodeId| {
            let node = &self.cluster.nodes[node];
            node.is_new
                && self.cluster.templates[id].lacks(&node.free) >= Some(STANDARD_RESOURCES.len())
        };
        let reason = match spec.unmodelled {
            _ if unschedulable > 0 => Reason::Unschedulable(obstacle.describe(spec)),
            Some(feature) => Reason::Unmodelled(feature),
            None if spec.tolerates_cordon() => Reason::ToleratesCordon,
            None if preemptor.is_some() => Reason::Preemption,
            None if self.destinations(id).any(needs_devices) => Reason::UnknownDevices,
            None => Reason::PlacementOrder,
        };
        Prediction {
            pods,
            rescheduled,
            unschedulable,
            reason: Some(reason),
        }
    }

    /// Returns how many of the pods exceed the total free resources of the nodes that they could
    /// use, even if the smallest are placed first.
    fn overflow(&self, count: impl Fn(&Queued) -> u32) -> u32 {
        let excess = |resource: usize| {
            let usable = self.cluster.nodes.iter().zip(&self.arrivals);
            let usable = usable
                .map(|(node, arrivals)| node.max_free[resource].clamp(0, arrivals.total[resource]));
            let mut free = usable.fold(0, i64::saturating_add);
            let sizes = self.queue.iter().map(|(id, it)| {
                (
                    self.cluster.templates[*id].demand[resource],
                    i64::from(count(it)),
                )
            });
            let mut sizes: Vec<_> = sizes.filter(|(size, _)| *size > 0).collect();
            sizes.sort_unstable();
            let mut excess = 0;
            for (size, count) in sizes {
                let fitting = count.min(free / size);
                free -= fitting * size;
                excess += count - fitting;
            }
            pod_count(excess)
        };
        (0..self.cluster.resources.len())
            .map(excess)
            .max()
            .unwrap_or(0)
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
        .map(|domain| domain.is_some_and(|it| occupied[it]))
        .collect()
}

/// Clamps a number of pods to `u32`.
pub(super) fn pod_count(count: i64) -> u32 {
    u32::try_from(count.max(0)).unwrap_or(u32::MAX)
}
