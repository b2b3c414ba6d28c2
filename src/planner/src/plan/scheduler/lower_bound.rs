//! The worst case for a template: the other queued pods, its rivals, are where they hurt most.
//!
//! The scheduler retries a Pending pod, so it stays Pending only if every node rejects it once all
//! else has settled. It is therefore certain to be placed if its rivals are too few or too small to
//! block all the nodes that would accept it without them.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::TemplateId;

use super::{
    cluster::{NodeId, Template, Topology},
    drain::{Drain, Presence, neighbours},
    spread::Spread,
};

pub(super) struct Guarantee<'d, 'a> {
    drain: &'d Drain<'d, 'a>,
    id: TemplateId,
    template: &'d Template<'a>,
    /// The nodes that accept the pod without rivals, disregarding pod affinity and skew.
    candidates: Vec<NodeId>,
    spreads: Vec<Spread<'d, 'a>>,
    /// The topology of each pod affinity term.
    affinity: Vec<&'d Topology>,
    anchors: &'d [TemplateId],
    /// How many pods of the same template are rivals.
    siblings: u32,
    /// The upper bound on how many of its queued pods are placed.
    at_most: u32,
}

/// Rivals that block whole domains, through anti-affinity, a host port or skew.
struct Threat<'d> {
    topology: &'d Topology,
    pods: i64,
    /// By domain: how many of them it takes to block it, or `None` if they cannot.
    cost: Vec<Option<i64>>,
}

impl<'d, 'a> Guarantee<'d, 'a> {
    pub fn new(drain: &'d Drain<'d, 'a>, id: TemplateId) -> Self {
        let cluster = drain.cluster;
        let (template, relations) = (&cluster.templates[id], cluster.relations(id));
        let possible = &drain.queue[&id].possible;
        let fits = |node: &NodeId| {
            possible[*node]
                && relations.admitted[*node]
                && template.lacks(&cluster.nodes[*node].free).is_none()
        };
        let mut candidates: Vec<NodeId> = drain.nodes().filter(fits).collect();
        for conflict in &relations.conflicts {
            let taken = neighbours(
                cluster.topology(conflict.topology_key),
                drain.hosts(conflict.with, Presence::MayStay, None),
            );
            candidates.retain(|node| !taken[*node]);
        }
        let spreads = Spread::all(drain, id, None);
        let affinity: Vec<_> = template
            .spec
            .affinity
            .iter()
            .map(|it| cluster.topology(&it.topology_key))
            .collect();
        for topology in spreads.iter().map(|it| &it.topology).chain(&affinity) {
            candidates.retain(|node| topology[*node].is_some());
        }
        Self {
            drain,
            id,
            template,
            candidates,
            spreads,
            affinity,
            anchors: &relations.anchors,
            siblings: 0,
            at_most: drain.queue[&id].at_most,
        }
    }

    /// Returns the first node that accepts a pod without rivals.
    pub fn first_fit(&self) -> Option<NodeId> {
        let mut nodes = if self.is_first_of_group() {
            self.candidates.clone()
        } else {
            self.anchored()
        };
        for spread in &self.spreads {
            let floor = spread.floor(&spread.domains);
            nodes
                .retain(|node| spread.topology[*node].is_some_and(|it| spread.room(it, floor) > 0));
        }
        nodes.first().copied()
    }

    /// Returns how many queued pods are placed in every order.
    pub fn at_least(mut self) -> u32 {
        let (mut proven, mut limit) = (0, self.at_most);
        // A binary search that starts with the usual answer: all of them.
        let mut attempt = limit;
        while proven < limit {
            self.siblings = attempt - 1;
            if self.holds() {
                proven = attempt;
            } else {
                limit = attempt - 1;
            }
            attempt = (proven + limit).div_ceil(2);
        }
        proven
    }

    fn anchor_hosts(&self, min: Presence) -> impl Iterator<Item = NodeId> {
        self.anchors
            .iter()
            .flat_map(move |it| self.drain.hosts(*it, min, None))
    }

    /// Returns the candidates on which pods that stay in place satisfy any pod affinity.
    fn anchored(&self) -> Vec<NodeId> {
        let mut nodes = self.candidates.clone();
        for topology in &self.affinity {
            let near = neighbours(topology, self.anchor_hosts(Presence::Stays));
            nodes.retain(|node| near[*node]);
        }
        nodes
    }

    /// A pod that matches its own affinity may go anywhere while no other pod matches.
    fn is_first_of_group(&self) -> bool {
        self.anchors.contains(&self.id) && self.anchor_hosts(Presence::MayStay).next().is_none()
    }

    /// Returns whether some node accepts the pod wherever its rivals are placed.
    fn holds(&self) -> bool {
        // One entry for each spread constraint, then the conflicts.
        let threats = self.threats();
        if self.survives_skew(&self.anchored(), &threats) {
            return true;
        }
        // The pods that it must be near are moving too, so it needs room wherever they go.
        let domains =
            |node: NodeId| -> Vec<_> { self.affinity.iter().map(|it| it[node]).collect() };
        let can_follow = |anchor: &TemplateId| {
            let mut groups: BTreeMap<_, Vec<NodeId>> = self
                .drain
                .destinations(*anchor)
                .map(|it| (domains(it), Vec::new()))
                .collect();
            for node in &self.candidates {
                groups.entry(domains(*node)).and_modify(|it| it.push(*node));
            }
            groups
                .values()
                .all(|nodes| self.survives_skew(nodes, &threats))
        };
        let mut moving = self.anchors.iter().filter(|it| self.rivals(**it) > 0);
        if self.is_first_of_group() {
            self.survives_skew(&self.candidates, &threats) && moving.all(can_follow)
        } else {
            moving.any(|it| *it != self.id && self.drain.queue[it].at_least > 0 && can_follow(it))
        }
    }

    fn rivals(&self, id: TemplateId) -> i64 {
        if id == self.id {
            self.siblings.into()
        } else {
            self.drain.queue.get(&id).map_or(0, |it| it.at_most.into())
        }
    }

    fn threats(&self) -> Vec<Threat<'d>> {
        let cluster = self.drain.cluster;
        let threat = |topology: &'d Topology, ids: &[TemplateId], room: &dyn Fn(NodeId) -> u32| {
            let ids = || ids.iter().copied().filter(|it| self.rivals(*it) > 0);
            let pods = ids().map(|it| self.rivals(it)).sum();
            let reached = neighbours(topology, ids().flat_map(|it| self.drain.destinations(it)));
            let cost = |domain: NodeId| {
                Some(i64::from(room(domain)))
                    .filter(|it| *it == 0 || reached[domain] && *it <= pods)
            };
            Threat {
                topology,
                pods,
                cost: self.drain.nodes().map(cost).collect(),
            }
        };
        let mut conflicts: BTreeMap<&str, BTreeSet<TemplateId>> = BTreeMap::new();
        for conflict in cluster
            .relations(self.id)
            .conflicts
            .iter()
            .filter(|it| self.rivals(it.with) > 0)
        {
            conflicts
                .entry(conflict.topology_key)
                .or_default()
                .insert(conflict.with);
        }
        let skews = self.spreads.iter().map(|spread| {
            let floor = spread.floor(&spread.domains);
            threat(spread.topology, spread.counted, &|it| {
                spread.room(it, floor)
            })
        });
        let conflicts = conflicts
            .into_iter()
            .map(|(key, ids)| threat(cluster.topology(key), &Vec::from_iter(ids), &|_| 1));
        skews.chain(conflicts).collect()
    }

    /// Like [`Self::survives`], but knows that filling domains also raises the smallest count.
    ///
    /// Call a domain open if only skew can block it. The emptiest open domain accepts the pod
    /// unless it is too far ahead of a domain that is not open.
    fn survives_skew(&self, nodes: &[NodeId], threats: &[Threat<'_>]) -> bool {
        let all: Vec<_> = threats.iter().collect();
        self.survives(nodes, &all)
            || self.spreads.iter().enumerate().any(|(index, spread)| {
                let mut others = all.clone();
                let skew = others.remove(index);
                let mut members = vec![Vec::new(); spread.topology.len()];
                for node in nodes {
                    if let Some(domain) = spread.topology[*node] {
                        members[domain].push(*node);
                    }
                }
                let (open, closed): (Vec<NodeId>, Vec<NodeId>) = spread
                    .domains
                    .iter()
                    .partition(|it| self.survives(&members[**it], &others));
                let floor = spread.floor(&closed);
                open.iter()
                    .map(|it| i64::from(spread.room(*it, floor)))
                    .sum::<i64>()
                    > skew.pods
            })
    }

    /// Returns how much of a resource rivals must take to block a node, and how many pods that
    /// needs at least. Returns `None` if they cannot take that much.
    fn exhaustion(&self, node: NodeId, (resource, amount): (usize, i64)) -> Option<(i64, i64)> {
        let arrivals = &self.drain.arrivals[node];
        let unplaced = i64::from(self.at_most - self.siblings);
        let slack = self.drain.cluster.nodes[node].free[resource] - amount;
        (arrivals.total[resource] - amount.saturating_mul(unplaced) > slack)
            .then(|| (slack + 1, slack / arrivals.largest[resource] + 1))
    }

    /// Returns whether the rivals cannot block all of `nodes`.
    fn survives(&self, nodes: &[NodeId], threats: &[&Threat<'_>]) -> bool {
        let (mut contested, mut pods_needed) = (Vec::new(), 0_i64);
        for node in nodes {
            let by_resources = self
                .template
                .requests()
                .filter_map(|it| Some(self.exhaustion(*node, it)?.1));
            match by_resources
                .chain(threats.iter().filter_map(|it| it.cost[it.topology[*node]?]))
                .min()
            {
                None => return true,
                Some(0) => {}
                Some(pods) => {
                    contested.push(*node);
                    pods_needed = pods_needed.saturating_add(pods);
                }
            }
            // Without threats, each rival affects only its own node.
            if threats.is_empty() && pods_needed >= self.drain.placeable {
                return true;
            }
        }
        if contested.len() < 2 {
            return false;
        }
        let mut pods = 0;
        let mut requested = vec![0; self.template.demand.len()];
        for (id, queued) in &self.drain.queue {
            if contested.iter().any(|node| queued.possible[*node]) {
                let count = i64::from(if *id == self.id {
                    self.siblings
                } else {
                    queued.at_most
                });
                pods += count;
                self.drain.cluster.templates[*id].add_to(&mut requested, count);
            }
        }
        if pods_needed > pods && threats.iter().all(|it| it.is_per_node(&contested)) {
            return true;
        }
        // Otherwise add up the most nodes that each cause could block on its own.
        let by_resources = self.template.requests().map(|request| {
            let (amounts, counts) = contested
                .iter()
                .filter_map(|node| self.exhaustion(*node, request))
                .unzip();
            affordable(amounts, requested[request.0]).min(affordable(counts, pods))
        });
        by_resources
            .chain(threats.iter().map(|it| it.max_blocked(&contested)))
            .sum::<usize>()
            < contested.len()
    }
}

impl Threat<'_> {
    /// Returns whether each of `nodes` can be blocked only by pods on that node.
    fn is_per_node(&self, nodes: &[NodeId]) -> bool {
        let mut domains = self.topology.iter().enumerate();
        domains.all(|(node, domain)| domain.is_none_or(|it| it == node))
            || self.max_blocked(nodes) == 0
    }

    fn max_blocked(&self, nodes: &[NodeId]) -> usize {
        let mut sizes = vec![0; self.topology.len()];
        for domain in nodes.iter().filter_map(|it| self.topology[*it]) {
            sizes[domain] += 1;
        }
        let exposed = sizes
            .into_iter()
            .zip(&self.cost)
            .filter(|(size, _)| *size > 0);
        let (mut sizes, costs): (Vec<usize>, _) = exposed
            .filter_map(|(size, cost)| Some((size, (*cost)?)))
            .unzip();
        sizes.sort_unstable();
        sizes.iter().rev().take(affordable(costs, self.pods)).sum()
    }
}

/// Returns how many of `costs` fit in `budget` at most.
fn affordable(mut costs: Vec<i64>, mut budget: i64) -> usize {
    costs.sort_unstable();
    costs
        .into_iter()
        .take_while(|cost| {
            budget -= cost;
            budget >= 0
        })
        .count()
}
