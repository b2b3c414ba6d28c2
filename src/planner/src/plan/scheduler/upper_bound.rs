//! The best case for a template: every other pod is where it helps most.
//!
//! This includes moments during the drain, because the scheduler never revisits a placement.

use std::borrow::Cow;

use pooldeck_model::cluster::scheduling::TemplateId;

use super::{
    Obstacle,
    cluster::{NodeId, Topology},
    drain::{Drain, Presence, neighbours, pod_count},
    spread::Spread,
};

pub(super) struct Limit<'d, 'a> {
    drain: &'d Drain<'d, 'a>,
    id: TemplateId,
    /// Pods of a lower priority may be gone.
    preemptor: Option<i32>,
    /// By node: whether a pod might be placed there.
    pub possible: Vec<bool>,
    /// The nodes that constraints between pods have ruled out.
    excluded: Vec<(NodeId, Obstacle<'a>)>,
    /// Limits on the template's new pods in each domain.
    quotas: Vec<(Obstacle<'a>, &'d Topology, Vec<u32>)>,
}

impl<'d, 'a> Limit<'d, 'a> {
    pub fn new(drain: &'d Drain<'d, 'a>, id: TemplateId, preemptor: Option<i32>) -> Self {
        let cluster = drain.cluster;
        let (template, relations) = (&cluster.templates[id], cluster.relations(id));
        let mut limit = Self {
            drain,
            id,
            preemptor,
            possible: Vec::new(),
            excluded: Vec::new(),
            quotas: Vec::new(),
        };
        let fits = |node: NodeId| {
            relations.admitted[node]
                && !drain.drained[node]
                && template.lacks(&limit.free(node)).is_none()
        };
        limit.possible = drain.nodes().map(fits).collect();
        for conflict in relations.conflicts.iter().filter(|it| it.is_certain) {
            let topology = cluster.topology(conflict.topology_key);
            let taken = neighbours(
                topology,
                drain.hosts(conflict.with, Presence::Stays, preemptor),
            );
            limit.exclude(conflict.obstacle, |node| taken[node]);
            if conflict.with == id {
                limit
                    .quotas
                    .push((conflict.obstacle, topology, vec![1; topology.len()]));
            }
        }
        limit.apply_affinity();
        for spread in Spread::all(drain, id, preemptor) {
            limit.apply_spread(&spread);
        }
        limit
    }

    fn free(&self, node: NodeId) -> Cow<'d, [i64]> {
        let cluster = self.drain.cluster;
        let node = &cluster.nodes[node];
        match self.preemptor {
            None => Cow::Borrowed(&node.max_free),
            Some(priority) => cluster
                .free_without(node, |it| it.priority < priority)
                .into(),
        }
    }

    fn exclude(&mut self, obstacle: Obstacle<'a>, is_excluded: impl Fn(NodeId) -> bool) {
        for (node, possible) in self.possible.iter_mut().enumerate() {
            if *possible && is_excluded(node) {
                *possible = false;
                self.excluded.push((node, obstacle));
            }
        }
    }

    fn apply_affinity(&mut self) {
        let (drain, id, preemptor) = (self.drain, self.id, self.preemptor);
        let spec = drain.cluster.templates[id].spec;
        let anchors = &drain.cluster.relations(id).anchors;
        for term in &spec.affinity {
            let topology = drain.cluster.topology(&term.topology_key);
            let hosts = |min| {
                anchors
                    .iter()
                    .flat_map(move |it| drain.hosts(*it, min, preemptor))
            };
            // The first pod of a group with affinity to itself may go anywhere.
            let may_be_first =
                anchors.contains(&id) && hosts(Presence::Stays).all(|it| topology[it].is_none());
            let near = if may_be_first || preemptor.is_some() || spec.unmodelled.is_some() {
                neighbours(topology, drain.nodes())
            } else {
                let arriving = anchors
                    .iter()
                    .filter(|it| **it != id)
                    .flat_map(|it| drain.destinations(*it));
                neighbours(topology, hosts(Presence::Leaves).chain(arriving))
            };
            self.exclude(Obstacle::Affinity, |node| !near[node]);
        }
    }

    fn apply_spread(&mut self, spread: &Spread<'d, 'a>) {
        let (drain, id, topology) = (self.drain, self.id, spread.topology);
        // A pod no longer counts when its own replacement is scheduled.
        let siblings = drain.queue[&id].count.saturating_sub(1);
        let mut highest: Vec<u32> = spread
            .counts
            .iter()
            .map(|it| it.max + it.others_leaving + it.own_leaving.min(siblings))
            .collect();
        for other in spread
            .counted
            .iter()
            .filter(|it| drain.queue.contains_key(it))
        {
            let (pods, near) = if *other == id {
                (
                    siblings,
                    neighbours(topology, drain.nodes().filter(|it| self.possible[*it])),
                )
            } else {
                (
                    drain.queue[other].at_most,
                    neighbours(topology, drain.destinations(*other)),
                )
            };
            for domain in spread.domains.iter().filter(|it| near[**it]) {
                highest[*domain] += pods;
            }
        }
        let has_min_domains = spread.domains_before >= spread.constraint.min_domains as usize;
        let smallest = spread
            .domains
            .iter()
            .map(|it| highest[*it])
            .min()
            .filter(|_| has_min_domains);
        let ceiling = smallest.unwrap_or(0) + spread.allowance;
        let room: Vec<u32> = spread
            .counts
            .iter()
            .map(|it| ceiling.saturating_sub(it.min))
            .collect();
        let obstacle = Obstacle::Spread(&spread.constraint.topology_key);
        self.exclude(obstacle, |node| {
            topology[node].is_none_or(|it| room[it] == 0)
        });
        if spread.counted.contains(&id) {
            self.quotas.push((obstacle, topology, room));
        }
    }

    /// Returns the first filter that rules out `node`.
    pub fn obstacle(&self, node: NodeId) -> Option<Obstacle<'a>> {
        let excluded = || Some(self.excluded.iter().find(|it| it.0 == node)?.1);
        self.node_obstacle(node).or_else(excluded)
    }

    fn node_obstacle(&self, node: NodeId) -> Option<Obstacle<'a>> {
        let cluster = self.drain.cluster;
        let template = &cluster.templates[self.id];
        let lacking = || {
            Some(Obstacle::Insufficient(
                cluster.resources[template.lacks(&self.free(node))?],
            ))
        };
        cluster.nodes[node].rejects(template.spec).or_else(lacking)
    }

    /// Returns how many queued pods can be placed at most, and what stops any others.
    pub fn at_most(&self) -> (u32, Obstacle<'a>) {
        let (drain, cluster) = (self.drain, self.drain.cluster);
        let count = drain.queue[&self.id].count;
        let slots = || {
            drain
                .nodes()
                .filter(|it| self.possible[*it])
                .filter_map(|node| {
                    let free = self.free(node);
                    let requests = cluster.templates[self.id].requests();
                    let (pods, resource) = requests
                        .map(|(resource, amount)| (free[resource] / amount, resource))
                        .min()?;
                    Some((node, pod_count(pods), resource))
                })
        };
        let Some((_, _, scarcest)) = slots().next() else {
            // The filter that rejects the nodes that got furthest is the most informative.
            let remaining = drain.nodes().filter(|it| !drain.drained[*it]);
            let obstacles = remaining
                .filter_map(|it| self.node_obstacle(it))
                // Nobody expects an ordinary pod there, so this would hide why the workers fail.
                .filter(|it| *it != Obstacle::Taint("node-role.kubernetes.io/control-plane"))
                .chain(self.excluded.iter().map(|it| it.1));
            return (0, obstacles.max().unwrap_or(Obstacle::Unavailable));
        };
        let mut tightest = (
            sum_up_to(count, slots().map(|it| it.1)),
            Obstacle::Insufficient(cluster.resources[scarcest]),
        );
        for (obstacle, topology, room) in &self.quotas {
            let mut room = room.clone();
            let allowed = slots().map(|(node, pods, _)| {
                topology[node].map_or(pods, |domain| {
                    let taken = pods.min(room[domain]);
                    room[domain] -= taken;
                    taken
                })
            });
            tightest = tightest.min((sum_up_to(count, allowed), *obstacle));
        }
        tightest
    }
}

fn sum_up_to(limit: u32, mut values: impl Iterator<Item = u32>) -> u32 {
    let sum = values.try_fold(0_u32, |sum, it| {
        sum.checked_add(it).filter(|sum| *sum < limit)
    });
    sum.unwrap_or(limit)
}
