//! Counts the existing pods in the domains of a topology spread constraint.

use pooldeck_model::cluster::scheduling::{SpreadConstraint, TemplateId};

use super::{
    cluster::{NodeId, Topology},
    drain::{Drain, NodeFate, Presence},
};

/// A domain accepts a pod while its count is less than the smallest count plus `allowance`.
pub(super) struct Spread<'c, 'a> {
    pub constraint: &'a SpreadConstraint,
    pub topology: &'c Topology,
    pub counted: &'c [TemplateId],
    pub allowance: u32,
    /// The domains that are eligible after the drain.
    pub domains: Vec<NodeId>,
    /// The number of eligible domains before the drain.
    pub domains_before: usize,
    /// By domain.
    pub counts: Vec<DomainCount>,
}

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
            .map(|it| cluster.topology(&it.topology_key))
            .collect();
        let evaluate = |(index, constraint): (usize, &'a SpreadConstraint)| {
            let (topology, counted) = (topologies[index], &cluster.relations(id).counted[index]);
            let eligible_domain = |id: NodeId| {
                let node = &cluster.nodes[id];
                let is_eligible = topologies.iter().all(|it| it[id].is_some())
                    && (!constraint.honors_affinity
                        || spec.selects_node(node.name, &node.status.labels))
                    && (!constraint.honors_taints
                        || node.status.taints.iter().all(|it| spec.tolerates(it)));
                topology[id].filter(|_| is_eligible)
            };
            let cordon_excludes = constraint.honors_taints && !spec.tolerates_cordon();
            let drops_out =
                |node: NodeId| drain.is_deleted(node) || drain.drained[node] && cordon_excludes;
            let (mut before, mut after) =
                (vec![false; topology.len()], vec![false; topology.len()]);
            for node in drain.nodes() {
                if let Some(domain) = eligible_domain(node) {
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
                    let count = &mut counts[domain];
                    // Unlike affinity, a spread constraint ignores Terminating pods.
                    let is_terminating = drain.fate == NodeFate::Failed
                        && drain.drained[*node]
                        && cluster.templates[*other].spec.is_evictable();
                    let presence = if drops_out(*node) || is_terminating {
                        Presence::Leaves
                    } else {
                        drain.presence(*other, *node, preemptor)
                    };
                    match presence {
                        Presence::Stays => {
                            (count.min, count.max) = (count.min + pods, count.max + pods);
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
                domains: drain.nodes().filter(|it| after[*it]).collect(),
                domains_before: before.iter().filter(|it| **it).count(),
                counts,
            }
        };
        spec.spread.iter().enumerate().map(evaluate).collect()
    }

    /// Returns a lower bound on the smallest count among `domains` after the drain. With fewer than
    /// `minDomains`, the scheduler uses zero.
    pub fn floor(&self, domains: &[NodeId]) -> u32 {
        if self.domains.len() < self.constraint.min_domains as usize {
            return 0;
        }
        domains
            .iter()
            .map(|it| self.counts[*it].min)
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
