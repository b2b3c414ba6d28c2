//! The best case for a template: every other pod is where it helps most.
//!
//! This includes moments during the drain, because the scheduler never revisits a placement.
//!
//! [`Limit::new`] rules out the nodes that reject the pod in every order. [`Limit::at_most`] fills the
//! others with pods of this template alone, once by resources and once for each [`Quota`], and takes
//! the smallest count.

use std::borrow::Cow;

use pooldeck_model::cluster::scheduling::TemplateId;

use super::{
    Obstacle,
    cluster::{NodeId, Topology},
    drain::{Drain, Presence, neighbours, pod_count},
    spread::Spread,
};

/// Computes the upper bound on how many queued pods of one template are placed.
pub(super) struct Limit<'d, 'a> {
    drain: &'d Drain<'d, 'a>,
    id: TemplateId,
    /// Pods of a lower priority may be gone.
    preemptor: Option<i32>,
    /// By node: whether a pod might be placed there.
    pub possible: Vec<bool>,
    /// The nodes that constraints between pods have ruled out.
    excluded: Vec<(NodeId, Obstacle<'a>)>,
    quotas: Vec<Quota<'d, 'a>>,
}

/// A limit that the template's pods impose on each other, through a conflict or a spread constraint.
struct Quota<'d, 'a> {
    obstacle: Obstacle<'a>,
    topology: &'d Topology,
    /// By domain: how many new pods it accepts.
    room: Vec<u32>,
}

/// How many pods of the template the free resources of one node hold.
struct NodeRoom {
    node: NodeId,
    pods: u32,
    scarcest_resource: usize,
}

impl<'d, 'a> Limit<'d, 'a> {
    /// Finds the nodes that a queued template might use, and the quotas on their domains.
    pub fn new(drain: &'d Drain<'d, 'a>, id: TemplateId, preemptor: Option<i32>) -> Self {
        let cluster = drain.cluster;
        let template = &cluster.templates[id];
        let relations = cluster.relations(id);
        let mut limit = Self {
            drain,
            id,
            preemptor,
            possible: Vec::new(),
            excluded: Vec::new(),
            quotas: Vec::new(),
        };

        limit.possible = drain
            .nodes()
            .map(|node| {
                relations.admitted[node]
                    && !drain.drained[node]
                    && template.lacks(&limit.free(node)).is_none()
            })
            .collect();

        // In the best case, only certain conflicts with pods that are certain to stay matter.
        for conflict in &relations.conflicts {
            if !conflict.is_certain {
                continue;
            }
            let topology = cluster.topology(conflict.topology_key);
            let taken = neighbours(
                topology,
                drain.hosts(conflict.with, Presence::Stays, preemptor),
            );
            limit.exclude(conflict.obstacle, |node| taken[node]);

            // Pods that conflict with each other fit once in each domain.
            if conflict.with == id {
                limit.quotas.push(Quota {
                    obstacle: conflict.obstacle,
                    topology,
                    room: vec![1; topology.len()],
                });
            }
        }

        limit.apply_affinity();
        for spread in Spread::all(drain, id, preemptor) {
            limit.apply_spread(&spread);
        }
        limit
    }

    /// Returns the most that a node can have free, after any preemption.
    fn free(&self, node: NodeId) -> Cow<'d, [i64]> {
        let cluster = self.drain.cluster;
        let node = &cluster.nodes[node];
        match self.preemptor {
            None => Cow::Borrowed(&node.max_free),
            Some(priority) => cluster
                .free_without(node, |pod| pod.priority < priority)
                .into(),
        }
    }

    /// Rules out the selected nodes, recording only the first obstacle of each.
    fn exclude(&mut self, obstacle: Obstacle<'a>, is_excluded: impl Fn(NodeId) -> bool) {
        for (node, possible) in self.possible.iter_mut().enumerate() {
            if *possible && is_excluded(node) {
                *possible = false;
                self.excluded.push((node, obstacle));
            }
        }
    }

    /// Returns the nodes with existing anchor pods whose presence is at least `min`.
    fn anchor_hosts(&self, min: Presence) -> impl Iterator<Item = NodeId> {
        let anchors = &self.drain.cluster.relations(self.id).anchors;
        anchors
            .iter()
            .flat_map(move |anchor| self.drain.hosts(*anchor, min, self.preemptor))
    }

    /// Rules out the domains that never have an anchor: a pod that satisfies the pod affinity.
    fn apply_affinity(&mut self) {
        let Self {
            drain,
            id,
            preemptor,
            ..
        } = *self;
        let spec = drain.cluster.templates[id].spec;
        let anchors = &drain.cluster.relations(id).anchors;

        for term in &spec.affinity {
            let topology = drain.cluster.topology(&term.topology_key);

            // The first pod of a group with affinity to itself may go anywhere.
            let may_be_first = anchors.contains(&id)
                && self
                    .anchor_hosts(Presence::Stays)
                    .all(|node| topology[node].is_none());
            let near = if may_be_first || preemptor.is_some() || spec.unmodelled.is_some() {
                neighbours(topology, drain.nodes())
            } else {
                let arriving = anchors
                    .iter()
                    .filter(|anchor| **anchor != id)
                    .flat_map(|anchor| drain.destinations(*anchor));
                // Even an anchor that leaves may still be there when the pod is placed.
                neighbours(
                    topology,
                    self.anchor_hosts(Presence::Leaves).chain(arriving),
                )
            };
            self.exclude(Obstacle::Affinity, |node| !near[node]);
        }
    }

    /// Returns, by domain, the highest count of a spread constraint at any moment of the drain.
    fn highest_counts(&self, spread: &Spread<'d, 'a>) -> Vec<u32> {
        let Self { drain, id, .. } = *self;
        let topology = spread.topology;

        // A pod no longer counts when its own replacement is scheduled.
        let siblings = drain.queue[&id].count.saturating_sub(1);
        let mut highest: Vec<u32> = spread
            .counts
            .iter()
            .map(|count| count.max + count.others_leaving + count.own_leaving.min(siblings))
            .collect();

        // Queued pods count in every domain that they might reach.
        for other in spread.counted {
            let Some(queued) = drain.queue.get(other) else {
                continue;
            };
            let (pods, near) = if *other == id {
                (siblings, neighbours(topology, self.possible_nodes()))
            } else {
                let destinations = drain.destinations(*other);
                (queued.at_most, neighbours(topology, destinations))
            };
            for domain in spread.domains.iter().filter(|domain| near[**domain]) {
                highest[*domain] += pods;
            }
        }
        highest
    }

    /// Rules out the domains that exceed the skew even when the smallest count is at its highest.
    fn apply_spread(&mut self, spread: &Spread<'d, 'a>) {
        let topology = spread.topology;
        let highest = self.highest_counts(spread);

        // With fewer than `minDomains`, the scheduler takes zero as the smallest count.
        let smallest = if spread.domains_before >= spread.constraint.min_domains as usize {
            let counts = spread.domains.iter().map(|domain| highest[*domain]);
            counts.min().unwrap_or(0)
        } else {
            0
        };
        let ceiling = smallest + spread.allowance;
        let room: Vec<u32> = spread
            .counts
            .iter()
            .map(|count| ceiling.saturating_sub(count.min))
            .collect();

        let obstacle = Obstacle::Spread(&spread.constraint.topology_key);
        self.exclude(obstacle, |node| {
            topology[node].is_none_or(|domain| room[domain] == 0)
        });

        // The pods use up the room only if they match their own constraint.
        if spread.counted.contains(&self.id) {
            self.quotas.push(Quota {
                obstacle,
                topology,
                room,
            });
        }
    }

    /// Returns the first filter that rules out `node`.
    pub fn obstacle(&self, node: NodeId) -> Option<Obstacle<'a>> {
        if let Some(obstacle) = self.node_obstacle(node) {
            return Some(obstacle);
        }
        let (_, obstacle) = self.excluded.iter().find(|(id, _)| *id == node)?;
        Some(*obstacle)
    }

    /// Like [`Self::obstacle`], but ignores constraints between pods.
    fn node_obstacle(&self, node: NodeId) -> Option<Obstacle<'a>> {
        let cluster = self.drain.cluster;
        let template = &cluster.templates[self.id];
        if let Some(obstacle) = cluster.nodes[node].rejects(template.spec) {
            return Some(obstacle);
        }

        let resource = template.lacks(&self.free(node))?;
        Some(Obstacle::Insufficient(cluster.resources[resource]))
    }

    /// Returns how many queued pods can be placed at most, and what stops any others.
    pub fn at_most(&self) -> (u32, Obstacle<'a>) {
        let count = self.drain.queue[&self.id].count;
        let Some(first) = self.node_rooms().next() else {
            return (0, self.furthest_obstacle());
        };

        let by_resources = sum_up_to(count, self.node_rooms().map(|room| room.pods));
        let resource = self.drain.cluster.resources[first.scarcest_resource];
        let mut tightest = (by_resources, Obstacle::Insufficient(resource));

        for quota in &self.quotas {
            let mut room = quota.room.clone();
            let allowed = self.node_rooms().map(|NodeRoom { node, pods, .. }| {
                let Some(domain) = quota.topology[node] else {
                    return pods;
                };
                let taken = pods.min(room[domain]);
                room[domain] -= taken;
                taken
            });
            tightest = tightest.min((sum_up_to(count, allowed), quota.obstacle));
        }
        tightest
    }

    fn possible_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.drain.nodes().filter(|node| self.possible[*node])
    }

    /// Returns the room on each possible node. Lazy, so that a sum can stop once all pods fit.
    fn node_rooms(&self) -> impl Iterator<Item = NodeRoom> {
        let template = &self.drain.cluster.templates[self.id];
        self.possible_nodes().filter_map(move |node| {
            let free = self.free(node);
            let (pods, scarcest_resource) = template
                .requests()
                .map(|(resource, amount)| (free[resource] / amount, resource))
                .min()?;
            Some(NodeRoom {
                node,
                pods: pod_count(pods),
                scarcest_resource,
            })
        })
    }

    /// Returns the filter that rejects the nodes that got furthest, which is the most informative.
    fn furthest_obstacle(&self) -> Obstacle<'a> {
        // Nobody expects an ordinary pod on a control plane, so this would hide why the workers fail.
        let control_plane = Obstacle::Taint("node-role.kubernetes.io/control-plane");

        self.drain
            .nodes()
            .filter(|node| !self.drain.drained[*node])
            .filter_map(|node| self.node_obstacle(node))
            .filter(|obstacle| *obstacle != control_plane)
            .chain(self.excluded.iter().map(|(_, obstacle)| *obstacle))
            .max()
            .unwrap_or(Obstacle::Unavailable)
    }
}

/// Returns the sum of `values`, capped at `limit`. Consumes no value after reaching it.
fn sum_up_to(limit: u32, values: impl Iterator<Item = u32>) -> u32 {
    let mut sum = 0_u32;
    for value in values {
        sum = sum.saturating_add(value);
        if sum >= limit {
            return limit;
        }
    }
    sum
}
