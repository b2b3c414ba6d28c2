//! The worst case for a template: the other queued pods, its rivals, are where they hurt most.
//!
//! The scheduler retries a Pending pod, so it stays Pending only if every node rejects it once all
//! else has settled. It is therefore certain to be placed if its rivals are too few or too small to
//! block all the nodes that would accept it without them.
//!
//! Rivals block a node by using up one of its resources ([`Exhaustion`]), or a whole topology domain
//! through a constraint between pods ([`Threat`]). Each test here overestimates what they can
//! block, so `true` is a proof and `false` means only that no proof was found.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::TemplateId;

use super::{
    cluster::{NodeId, Template, Topology},
    drain::{Drain, Presence, neighbours},
    spread::Spread,
};

/// The node of each queued pod that has been placed, by template.
pub(super) type Placements = BTreeMap<TemplateId, Vec<NodeId>>;

/// Computes the lower bound on how many queued pods of one template are placed.
pub(super) struct Guarantee<'d, 'a> {
    drain: &'d Drain<'d, 'a>,
    id: TemplateId,
    template: &'d Template<'a>,
    /// The nodes that accept the pod without rivals, disregarding pod affinity and skew.
    candidates: Vec<NodeId>,
    spreads: Vec<Spread<'d, 'a>>,
    /// The topology of each pod affinity term.
    affinity: Vec<&'d Topology>,
    /// The templates whose pods satisfy the pod affinity.
    anchors: &'d [TemplateId],
    /// How many pods of the same template are rivals.
    siblings: u32,
    /// The upper bound on how many of its queued pods are placed.
    at_most: u32,
}

/// Rivals that block whole domains, through anti-affinity, a host port or skew.
struct Threat<'d> {
    topology: &'d Topology,
    /// The number of these rivals.
    pods: i64,
    /// By domain: how many of them it takes to block it, or `None` if they cannot.
    cost: Vec<Option<i64>>,
}

/// The least that rivals must place on a node to leave too little of one resource for the pod.
struct Exhaustion {
    amount: i64,
    pods: i64,
}

impl<'d, 'a> Guarantee<'d, 'a> {
    /// Finds the candidate nodes of a queued template.
    pub fn new(drain: &'d Drain<'d, 'a>, id: TemplateId) -> Self {
        let cluster = drain.cluster;
        let template = &cluster.templates[id];
        let relations = cluster.relations(id);
        let possible = &drain.queue[&id].possible;

        let mut candidates: Vec<NodeId> = drain
            .nodes()
            .filter(|&node| {
                possible[node]
                    && relations.admitted[node]
                    && template.lacks(&cluster.nodes[node].free).is_none()
            })
            .collect();

        // In the worst case, every uncertain conflict is real and every pod that may stay does.
        for conflict in &relations.conflicts {
            let taken = neighbours(
                cluster.topology(conflict.topology_key),
                drain.hosts(conflict.with, Presence::MayStay, None),
            );
            candidates.retain(|node| !taken[*node]);
        }

        // Spread constraints and pod affinity reject a node that lacks their topology label.
        let spreads = Spread::all(drain, id, None);
        let affinity: Vec<_> = template
            .spec
            .affinity
            .iter()
            .map(|term| cluster.topology(&term.topology_key))
            .collect();
        for topology in spreads
            .iter()
            .map(|spread| &spread.topology)
            .chain(&affinity)
        {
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

    /// Returns the candidates on which the constraints between pods allow one more, once the `placed`
    /// rivals are bound. Does not subtract their requests.
    pub fn feasible(&self, placed: &Placements) -> Vec<NodeId> {
        let cluster = self.drain.cluster;
        let hosts = |id: &TemplateId| placed.get(id).into_iter().flatten().copied();

        let new_anchors: Vec<_> = self.anchors.iter().flat_map(hosts).collect();
        let mut nodes = if self.is_first_of_group() && new_anchors.is_empty() {
            self.candidates.clone()
        } else {
            self.anchored(&new_anchors)
        };

        for conflict in &cluster.relations(self.id).conflicts {
            if placed.contains_key(&conflict.with) {
                let taken = neighbours(
                    cluster.topology(conflict.topology_key),
                    hosts(&conflict.with),
                );
                nodes.retain(|node| !taken[*node]);
            }
        }

        for mut spread in self.spreads.iter().cloned() {
            for node in spread.counted.iter().flat_map(hosts) {
                spread.add_pod(node);
            }
            let floor = spread.floor(&spread.domains);
            nodes.retain(|node| {
                spread.topology[*node].is_some_and(|domain| spread.room(domain, floor) > 0)
            });
        }
        nodes
    }

    /// Returns how many queued pods are placed in every order.
    ///
    /// N pods are placed if one of them finds a node with the other N - 1 among its rivals.
    pub fn at_least(mut self) -> u32 {
        let mut proven = 0;
        let mut limit = self.at_most;

        // A binary search that starts with the usual answer: all of them.
        let mut attempt = limit;
        while proven < limit {
            self.siblings = attempt - 1;
            if self.always_finds_node() {
                proven = attempt;
            } else {
                limit = attempt - 1;
            }
            attempt = (proven + limit).div_ceil(2);
        }
        proven
    }

    /// Returns the nodes with existing anchor pods whose presence is at least `min`.
    fn anchor_hosts(&self, min: Presence) -> impl Iterator<Item = NodeId> {
        self.anchors
            .iter()
            .flat_map(move |anchor| self.drain.hosts(*anchor, min, None))
    }

    /// Returns the candidates on which any pod affinity is satisfied, by pods that stay in place or by
    /// anchors that were placed on `new_hosts`.
    fn anchored(&self, new_hosts: &[NodeId]) -> Vec<NodeId> {
        let mut nodes = self.candidates.clone();
        for topology in &self.affinity {
            let hosts = self
                .anchor_hosts(Presence::Stays)
                .chain(new_hosts.iter().copied());
            let near = neighbours(topology, hosts);
            nodes.retain(|node| near[*node]);
        }
        nodes
    }

    /// Returns whether the pod matches its own affinity and no existing pod does, in which case the
    /// scheduler lets it go anywhere.
    fn is_first_of_group(&self) -> bool {
        self.anchors.contains(&self.id) && self.anchor_hosts(Presence::MayStay).next().is_none()
    }

    /// Returns whether some node accepts the pod wherever its rivals are placed.
    fn always_finds_node(&self) -> bool {
        let threats = self.threats();
        if self.survives_skew(&self.anchored(&[]), &threats) {
            return true;
        }

        // The pods that it must be near are moving too, so it needs room wherever they go.
        let mut moving = self
            .anchors
            .iter()
            .copied()
            .filter(|anchor| self.rivals(*anchor) > 0);
        if self.is_first_of_group() {
            // Either this pod is placed first, or any of the anchors is.
            return self.survives_skew(&self.candidates, &threats)
                && moving.all(|anchor| self.can_follow(anchor, &threats));
        }

        // One other anchor is enough, provided that it is certain to be placed.
        moving.any(|anchor| {
            anchor != self.id
                && self.drain.queue[&anchor].at_least > 0
                && self.can_follow(anchor, &threats)
        })
    }

    /// Returns whether the pod finds a node near a pod of `anchor`, wherever that is placed.
    fn can_follow(&self, anchor: TemplateId, threats: &[Threat<'_>]) -> bool {
        let mut candidates_near: BTreeMap<_, Vec<NodeId>> = self
            .drain
            .destinations(anchor)
            .map(|node| (self.affinity_domains(node), Vec::new()))
            .collect();
        for &node in &self.candidates {
            if let Some(nodes) = candidates_near.get_mut(&self.affinity_domains(node)) {
                nodes.push(node);
            }
        }

        candidates_near
            .values()
            .all(|nodes| self.survives_skew(nodes, threats))
    }

    /// Returns the domain of `node` for each pod affinity term.
    fn affinity_domains(&self, node: NodeId) -> Vec<Option<NodeId>> {
        self.affinity
            .iter()
            .map(|topology| topology[node])
            .collect()
    }

    /// Returns how many pods of a template compete with the pod at most.
    fn rivals(&self, id: TemplateId) -> i64 {
        if id == self.id {
            self.siblings.into()
        } else {
            self.drain
                .queue
                .get(&id)
                .map_or(0, |queued| queued.at_most.into())
        }
    }

    /// Returns one threat for each spread constraint, then one for each topology with conflicts.
    ///
    /// [`Self::survives_skew`] relies on this order.
    fn threats(&self) -> Vec<Threat<'d>> {
        let cluster = self.drain.cluster;
        let mut conflicting: BTreeMap<&str, BTreeSet<TemplateId>> = BTreeMap::new();
        for conflict in &cluster.relations(self.id).conflicts {
            if self.rivals(conflict.with) > 0 {
                conflicting
                    .entry(conflict.topology_key)
                    .or_default()
                    .insert(conflict.with);
            }
        }

        let skews = self.spreads.iter().map(|spread| {
            let floor = spread.floor(&spread.domains);
            self.threat(spread.topology, spread.counted, |domain| {
                spread.room(domain, floor)
            })
        });
        // A single conflicting pod blocks its domain.
        let conflicts = conflicting
            .into_iter()
            .map(|(key, ids)| self.threat(cluster.topology(key), &Vec::from_iter(ids), |_| 1));
        skews.chain(conflicts).collect()
    }

    /// Builds the threat from the queued pods of `templates`, of which `room` fill a domain.
    fn threat(
        &self,
        topology: &'d Topology,
        templates: &[TemplateId],
        room: impl Fn(NodeId) -> u32,
    ) -> Threat<'d> {
        let rivals = templates.iter().copied().filter(|id| self.rivals(*id) > 0);
        let pods = rivals.clone().map(|id| self.rivals(id)).sum();
        let reached = neighbours(topology, rivals.flat_map(|id| self.drain.destinations(id)));

        let cost = self.drain.nodes().map(|domain| {
            let needed = i64::from(room(domain));
            let can_be_blocked = needed == 0 || (reached[domain] && needed <= pods);
            can_be_blocked.then_some(needed)
        });
        Threat {
            topology,
            pods,
            cost: cost.collect(),
        }
    }

    /// Like [`Self::survives`], but knows that filling domains also raises the smallest count.
    ///
    /// Call a domain open if only skew can block it. The emptiest open domain accepts the pod
    /// unless it is too far ahead of a domain that is not open.
    fn survives_skew(&self, nodes: &[NodeId], threats: &[Threat<'_>]) -> bool {
        let all: Vec<_> = threats.iter().collect();
        if self.survives(nodes, &all) {
            return true;
        }

        for (index, spread) in self.spreads.iter().enumerate() {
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
                .partition(|domain| self.survives(&members[**domain], &others));

            let floor = spread.floor(&closed);
            let room: i64 = open
                .iter()
                .map(|domain| i64::from(spread.room(*domain, floor)))
                .sum();
            if room > skew.pods {
                return true;
            }
        }
        false
    }

    /// Returns what it takes to leave less than `amount` of a resource on a node, or `None` if the
    /// rivals cannot take that much.
    fn exhaustion(&self, node: NodeId, resource: usize, amount: i64) -> Option<Exhaustion> {
        let arrivals = &self.drain.arrivals[node];
        let slack = self.drain.cluster.nodes[node].free[resource] - amount;

        // The arrivals include all pods of this template, but only its siblings are rivals.
        let unplaced = i64::from(self.at_most - self.siblings);
        let rival_requests = arrivals.total[resource] - amount.saturating_mul(unplaced);
        if rival_requests <= slack {
            return None;
        }

        Some(Exhaustion {
            amount: slack + 1,
            pods: slack / arrivals.largest[resource] + 1,
        })
    }

    /// Returns the fewest rivals that block `node` by any cause, or `None` if they cannot.
    fn pods_to_block(&self, node: NodeId, threats: &[&Threat<'_>]) -> Option<i64> {
        let by_resources = self
            .template
            .requests()
            .filter_map(|(resource, amount)| self.exhaustion(node, resource, amount))
            .map(|exhaustion| exhaustion.pods);
        let by_threats = threats
            .iter()
            .filter_map(|threat| threat.cost[threat.topology[node]?]);
        by_resources.chain(by_threats).min()
    }

    /// Returns whether the rivals cannot block all of `nodes`. Tries the cheapest proofs first.
    fn survives(&self, nodes: &[NodeId], threats: &[&Threat<'_>]) -> bool {
        let mut contested = Vec::new();
        let mut pods_needed = 0_i64;
        for node in nodes {
            match self.pods_to_block(*node, threats) {
                None => return true,
                // The node is blocked even without rivals.
                Some(0) => {}
                Some(pods) => {
                    contested.push(*node);
                    pods_needed = pods_needed.saturating_add(pods);
                }
            }

            // Without threats, each rival affects only its own node. `placeable` counts the pod
            // itself too, so there are fewer rivals than that.
            if threats.is_empty() && pods_needed >= self.drain.placeable {
                return true;
            }
        }

        // The rivals can block any one of the contested nodes, but perhaps not several at once.
        if contested.len() < 2 {
            return false;
        }

        // Only the rivals that might be placed on a contested node can use up its resources.
        let mut rivals = Vec::new();
        let mut pods = 0;
        let mut requested = vec![0; self.template.demand.len()];
        for (id, queued) in &self.drain.queue {
            if contested.iter().any(|node| queued.possible[*node]) {
                let count = i64::from(if *id == self.id {
                    self.siblings
                } else {
                    queued.at_most
                });
                rivals.push((*id, count));
                pods += count;
                self.drain.cluster.templates[*id].add_to(&mut requested, count);
            }
        }

        // If no rival blocks two nodes, the numbers of pods needed add up.
        if pods_needed > pods && threats.iter().all(|threat| threat.is_per_node(&contested)) {
            return true;
        }

        // Otherwise add up the most nodes that each cause could block on its own.
        let by_threats: usize = threats
            .iter()
            .map(|threat| threat.max_blocked(&contested))
            .sum();
        let remaining = contested.len().saturating_sub(by_threats);
        let mut by_resources = 0;
        let mut scarce = Vec::new();
        for (resource, amount) in self.template.requests() {
            let (amounts, counts) = contested
                .iter()
                .filter_map(|node| self.exhaustion(*node, resource, amount))
                .map(|exhaustion| (exhaustion.amount, exhaustion.pods))
                .unzip();
            let blocked = affordable(amounts, requested[resource]).min(affordable(counts, pods));
            if blocked >= remaining {
                return false;
            }
            if blocked > 0 {
                by_resources += blocked;
                scarce.push((resource, requested[resource]));
            }
        }

        by_resources < remaining || self.max_exhausted(&contested, &rivals, &scarce) < remaining
    }

    /// Returns an upper bound on how many of `nodes` the `rivals` exhaust, given that a rival cannot
    /// take CPU on one node and memory on another.
    ///
    /// `scarce` has each resource that they can exhaust, with their total request. A rival weighs as
    /// much as its largest share of such a total. The rivals that take some share of a resource on a
    /// node weigh at least that share, so all those shares together cannot exceed the total weight.
    fn max_exhausted(
        &self,
        nodes: &[NodeId],
        rivals: &[(TemplateId, i64)],
        scarce: &[(usize, i64)],
    ) -> usize {
        // The argument holds for any weight per unit, so rounding it down is harmless.
        const WHOLE: i64 = 1 << 56;
        let unit_weights: Vec<_> = scarce
            .iter()
            .map(|(resource, total)| (*resource, WHOLE / total))
            .collect();

        let mut total_weight = 0_i64;
        for (id, count) in rivals {
            let demand = &self.drain.cluster.templates[*id].demand;
            let shares = unit_weights
                .iter()
                .map(|(resource, unit)| demand[*resource].saturating_mul(*unit));
            let weight = shares.max().unwrap_or(0).saturating_mul(*count);
            let Some(sum) = total_weight.checked_add(weight) else {
                return nodes.len();
            };
            total_weight = sum;
        }

        let costs = nodes.iter().filter_map(|node| {
            let shares = unit_weights.iter().filter_map(|&(resource, unit)| {
                let exhaustion =
                    self.exhaustion(*node, resource, self.template.demand[resource])?;
                Some(exhaustion.amount.saturating_mul(unit))
            });
            shares.min()
        });
        affordable(costs.collect(), total_weight)
    }
}

impl Threat<'_> {
    /// Returns whether each of `nodes` can be blocked only by pods on that node.
    fn is_per_node(&self, nodes: &[NodeId]) -> bool {
        let has_single_node_domains = self
            .topology
            .iter()
            .enumerate()
            .all(|(node, domain)| domain.is_none_or(|domain| domain == node));
        has_single_node_domains || self.max_blocked(nodes) == 0
    }

    /// Returns an upper bound on how many of `nodes` these rivals block at once.
    fn max_blocked(&self, nodes: &[NodeId]) -> usize {
        let mut sizes = vec![0; self.topology.len()];
        for domain in nodes.iter().filter_map(|node| self.topology[*node]) {
            sizes[domain] += 1;
        }

        let (mut sizes, costs): (Vec<usize>, _) = sizes
            .into_iter()
            .zip(&self.cost)
            .filter(|(size, _)| *size > 0)
            .filter_map(|(size, cost)| Some((size, (*cost)?)))
            .unzip();

        // Assume that the cheapest domains to block are also the largest.
        sizes.sort_unstable();
        sizes.iter().rev().take(affordable(costs, self.pods)).sum()
    }
}

/// Returns how many of `costs` fit in `budget` at most.
fn affordable(mut costs: Vec<i64>, mut budget: i64) -> usize {
    costs.sort_unstable();
    for (paid, cost) in costs.iter().enumerate() {
        budget -= cost;
        if budget < 0 {
            return paid;
        }
    }
    costs.len()
}
