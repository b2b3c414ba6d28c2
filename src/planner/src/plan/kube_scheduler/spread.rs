//! Counts the existing pods in the domains of a topology spread constraint.

use pooldeck_model::cluster::scheduling::{PodTemplate, SpreadConstraint, TemplateId};

use super::{
    Cluster,
    cluster::{NodeId, Topology},
    drain::{Drain, NodeFate, Presence},
};

/// A topology spread constraint of one template, evaluated for a drain.
///
/// A domain accepts a pod while its count is less than the smallest count plus `allowance`.
#[derive(Clone)]
pub(super) struct Spread<'c, 'a> {
    pub constraint: &'a SpreadConstraint,
    pub topology: &'c Topology,
    /// The templates that match the constraint's selector.
    pub counted: &'c [TemplateId],
    /// `maxSkew`, plus one if the pod does not match the selector and so does not raise the count.
    pub allowance: u32,
    /// The domains that are eligible after the drain.
    pub domains: Vec<NodeId>,
    /// The number of eligible domains before the drain.
    pub domains_before: usize,
    /// By domain.
    pub counts: Vec<DomainCount>,
    /// By node: whether its pods count.
    eligible: Vec<bool>,
}

/// The matching pods that one domain has before any queued pod is placed.
#[derive(Clone, Copy, Default)]
pub(super) struct DomainCount {
    /// Bounds on the existing pods that remain.
    pub min: u32,
    pub max: u32,
    /// Evicted pods of the template itself, and of the others that the constraint counts.
    pub own_leaving: u32,
    pub others_leaving: u32,
}

impl<'c, 'a> Spread<'c, 'a> {
    /// Evaluates each constraint of a template.
    pub fn all(drain: &Drain<'c, 'a>, id: TemplateId, preemptor: Option<i32>) -> Vec<Self> {
        let cluster = drain.cluster;
        let spec = cluster.templates[id].spec;
        let topologies: Vec<_> = spec
            .spread
            .iter()
            .map(|constraint| cluster.topology(&constraint.topology_key))
            .collect();

        (0..spec.spread.len())
            .map(|index| Self::evaluate(drain, id, index, &topologies, preemptor))
            .collect()
    }

    /// Evaluates the constraint at `index`. `topologies` has an entry for each constraint.
    fn evaluate(
        drain: &Drain<'c, 'a>,
        id: TemplateId,
        index: usize,
        topologies: &[&'c Topology],
        preemptor: Option<i32>,
    ) -> Self {
        let cluster = drain.cluster;
        let spec = cluster.templates[id].spec;
        let constraint = &spec.spread[index];
        let topology = topologies[index];
        let counted = &cluster.relations(id).counted[index];
        let eligible_domain = |node| eligible_domain(cluster, spec, index, topologies, node);

        // A cordon is a taint, so it makes a node ineligible only if the constraint honors taints.
        let cordon_excludes = constraint.honors_taints && !spec.tolerates_cordon();
        let drops_out = |node| drain.is_deleted(node) || (drain.drained[node] && cordon_excludes);

        // By domain: whether it has an eligible node before and after the drain.
        let mut before = vec![false; topology.len()];
        let mut after = vec![false; topology.len()];
        let mut eligible = vec![false; topology.len()];
        for node in drain.nodes() {
            if let Some(domain) = eligible_domain(node) {
                eligible[node] = true;
                before[domain] = true;
                after[domain] |= !drops_out(node);
            }
        }

        let mut counts = vec![DomainCount::default(); topology.len()];
        for other in counted {
            for (node, pods) in &cluster.templates[*other].locations {
                let Some(domain) = eligible_domain(*node) else {
                    continue;
                };

                // Unlike affinity, a spread constraint ignores Terminating pods.
                let is_terminating = drain.fate == NodeFate::Failed
                    && drain.drained[*node]
                    && cluster.templates[*other].spec.is_evictable();
                let presence = if drops_out(*node) || is_terminating {
                    Presence::Leaves
                } else {
                    drain.presence(*other, *node, preemptor)
                };

                let count = &mut counts[domain];
                match presence {
                    Presence::Stays => {
                        count.min += pods;
                        count.max += pods;
                    }
                    Presence::MayStay => count.max += pods,
                    Presence::Leaves if *other == id => count.own_leaving += pods,
                    Presence::Leaves => count.others_leaving += pods,
                }
            }
        }

        Self {
            constraint,
            topology,
            counted,
            allowance: constraint.max_skew + u32::from(!counted.contains(&id)),
            domains: drain.nodes().filter(|domain| after[*domain]).collect(),
            domains_before: before.iter().filter(|eligible| **eligible).count(),
            counts,
            eligible,
        }
    }

    /// Counts a matching pod that is placed on `node`.
    pub fn add_pod(&mut self, node: NodeId) {
        if self.eligible[node]
            && let Some(domain) = self.topology[node]
        {
            self.counts[domain].min += 1;
            self.counts[domain].max += 1;
        }
    }

    /// Returns a lower bound on the smallest count among `domains` after the drain. With fewer than
    /// `minDomains`, the scheduler uses zero.
    pub fn floor(&self, domains: &[NodeId]) -> u32 {
        if self.domains.len() < self.constraint.min_domains as usize {
            return 0;
        }
        domains
            .iter()
            .map(|domain| self.counts[*domain].min)
            .min()
            .unwrap_or(u32::MAX)
    }

    /// Returns how many more pods it takes to fill a domain while the smallest count is `floor`.
    pub fn room(&self, domain: NodeId, floor: u32) -> u32 {
        floor
            .saturating_add(self.allowance)
            .saturating_sub(self.counts[domain].max)
    }
}

/// Returns the domain of a node for the constraint of `spec` at `index`, or `None` if the constraint
/// ignores the node.
fn eligible_domain(
    cluster: &Cluster<'_>,
    spec: &PodTemplate,
    index: usize,
    topologies: &[&Topology],
    id: NodeId,
) -> Option<NodeId> {
    // The node needs the topology labels of all the pod's constraints, not only of this one.
    if topologies.iter().any(|topology| topology[id].is_none()) {
        return None;
    }

    let constraint = &spec.spread[index];
    let node = &cluster.nodes[id];
    if constraint.honors_affinity && !spec.selects_node(node.name, &node.status.labels) {
        return None;
    }
    if constraint.honors_taints && !node.status.taints.iter().all(|taint| spec.tolerates(taint)) {
        return None;
    }
    topologies[index][id]
}
