//! Trial placements, for the pods that the bounds leave uncertain.
//!
//! The lower bound assumes that every rival is placed where it hurts most, but kube-scheduler prefers
//! empty nodes. A trial places the queue in one order, with scores like those of the default profile.
//! A template that fits in every trial is *likely* to reschedule. That is evidence, not a proof.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::cluster::scheduling::TemplateId;

use super::{
    cluster::NodeId,
    drain::Drain,
    lower_bound::{Guarantee, Placements},
};

/// Limits the queued pods times the nodes, summed over all drains of one `Cluster`. A rolling reboot
/// simulates a drain for each node, so a limit for each drain would not bound its preview.
pub(super) const BUDGET: usize = 250_000;

/// Constraints between pods take quadratic time, so a longer queue gets no trials.
const MAX_PODS: usize = 2_000;

/// How often a pod is tried. A later placement can satisfy its affinity or spread constraint.
const MAX_ATTEMPTS: usize = 3;

/// The highest score of one scheduler plugin.
const MAX_SCORE: i64 = 100;

/// Indices into `STANDARD_RESOURCES`.
const CPU: usize = 0;
const MEMORY: usize = 1;

/// Those that fail most often come first, because the trials end once every template has failed.
const TRIALS: [(Order, Scoring); 8] = [
    (Order::SmallestFirst(CPU), Scoring::SpreadReplicas),
    (Order::SmallestFirst(MEMORY), Scoring::Resources),
    (Order::ConstrainedLast, Scoring::SpreadReplicas),
    (Order::LargestFirst(CPU), Scoring::Resources),
    (Order::Shuffled, Scoring::SpreadReplicas),
    (Order::Shuffled, Scoring::Resources),
    (Order::Shuffled, Scoring::SpreadReplicas),
    (Order::Shuffled, Scoring::Resources),
];

/// The order of the queue. Priority does not decide it, because replacements are created one by one.
#[derive(Clone, Copy)]
enum Order {
    /// By the request for this resource.
    SmallestFirst(usize),
    LargestFirst(usize),
    /// The pods with the fewest feasible nodes come last.
    ConstrainedLast,
    Shuffled,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scoring {
    /// Prefers nodes with much free CPU and memory, in equal shares.
    Resources,
    /// Also prefers nodes with few pods of the template, as the default topology spread does.
    SpreadReplicas,
}

/// Returns those of `templates` whose evicted pods find a node in every trial. Returns none if the
/// trials would take too long.
pub(super) fn always_placed(
    drain: &Drain<'_, '_>,
    mut templates: BTreeSet<TemplateId>,
) -> BTreeSet<TemplateId> {
    if templates.is_empty() || has_hidden_rivals(drain) || !spend_budget(drain) {
        return BTreeSet::new();
    }

    let filters: BTreeMap<_, _> = drain
        .queue
        .iter()
        .filter(|(_, queued)| queued.at_most > 0)
        .map(|(id, _)| (*id, Guarantee::new(drain, *id)))
        .collect();
    templates.retain(|id| filters.contains_key(id));

    for (seed, (order, scoring)) in TRIALS.into_iter().enumerate() {
        if templates.is_empty() {
            break;
        }

        let nodes = &drain.cluster.nodes;
        let mut trial = Trial {
            drain,
            filters: &filters,
            scoring,
            seed,
            free: nodes.iter().map(|node| node.free.clone()).collect(),
            placed: Placements::new(),
        };
        let unplaced = trial.run(order);
        templates.retain(|id| trial.has_placed(*id));

        // If another pod found no node, this one may have won only by coming earlier. A few orders
        // cannot put every template last, so it must have room to spare.
        templates.retain(|id| {
            unplaced.iter().all(|other| other == id) || !trial.feasible(*id).is_empty()
        });
    }
    templates
}

/// Returns whether a Pending pod may take the room of a terminating pod, or of a new node's
/// `DaemonSet` pod. A trial would leave it Pending, and so miss that it competes.
fn has_hidden_rivals(drain: &Drain<'_, '_>) -> bool {
    let cluster = drain.cluster;
    cluster.status.pending_pods.keys().any(|id| {
        let template = &cluster.templates[*id];
        drain
            .destinations(*id)
            .any(|node| template.lacks(&cluster.nodes[node].free).is_some())
    })
}

/// Takes the cost of the trials from the cluster's budget. Returns false if too little is left.
fn spend_budget(drain: &Drain<'_, '_>) -> bool {
    let budget = &drain.cluster.trial_budget;
    let pods = usize::try_from(drain.placeable).unwrap_or(usize::MAX);
    let cost = pods.saturating_mul(drain.nodes().len());
    if pods > MAX_PODS || cost > budget.get() {
        return false;
    }

    budget.set(budget.get() - cost);
    true
}

/// One placement of the whole queue.
struct Trial<'t, 'a> {
    drain: &'t Drain<'t, 'a>,
    /// Has an entry for each template of which a pod might be placed.
    filters: &'t BTreeMap<TemplateId, Guarantee<'t, 'a>>,
    scoring: Scoring,
    /// Breaks ties between pods and between nodes.
    seed: usize,
    /// By node and resource.
    free: Vec<Vec<i64>>,
    placed: Placements,
}

impl Trial<'_, '_> {
    /// Places the queue, and returns the template of each pod that finds no node.
    fn run(&mut self, order: Order) -> Vec<TemplateId> {
        let mut queue = self.queue(order);
        for _ in 0..MAX_ATTEMPTS {
            let before = queue.len();
            queue.retain(|id| !self.place(*id));
            if queue.len() == before {
                break;
            }
        }
        queue
    }

    /// Returns the template of each queued pod, in `order`.
    fn queue(&self, order: Order) -> Vec<TemplateId> {
        let mut pods = Vec::new();
        for &id in self.filters.keys() {
            let template = &self.drain.cluster.templates[id];
            let position = match order {
                Order::SmallestFirst(resource) => template.demand[resource],
                Order::LargestFirst(resource) => -template.demand[resource],
                // A spread constraint may hold a pod back until the drained Node is deleted.
                Order::ConstrainedLast if !template.spec.spread.is_empty() => 0,
                Order::ConstrainedLast => -i64::try_from(self.feasible(id).len()).unwrap_or(0),
                Order::Shuffled => 0,
            };
            for _ in 0..self.drain.queue[&id].at_most {
                pods.push((position, self.tie_break(pods.len()), id));
            }
        }

        pods.sort_unstable();
        pods.into_iter().map(|(_, _, id)| id).collect()
    }

    /// Returns the nodes that accept one more pod of a template.
    fn feasible(&self, id: TemplateId) -> Vec<NodeId> {
        let template = &self.drain.cluster.templates[id];
        let mut nodes = self.filters[&id].feasible(&self.placed);
        nodes.retain(|node| template.lacks(&self.free[*node]).is_none());
        nodes
    }

    /// Binds one pod to the feasible node with the highest score. Returns false if there is none.
    fn place(&mut self, id: TemplateId) -> bool {
        let template = &self.drain.cluster.templates[id];
        let feasible = self.feasible(id);

        let mut replicas = vec![0_i64; self.free.len()];
        if self.scoring == Scoring::SpreadReplicas {
            for (node, count) in &template.locations {
                replicas[*node] += i64::from(*count);
            }
            for node in self.placed.get(&id).into_iter().flatten() {
                replicas[*node] += 1;
            }
        }
        let most = feasible.iter().map(|node| replicas[*node]).max();

        // The spread plugin has twice the weight of the others. Its default `maxSkew` of 3 adds 2 to
        // each count before the scores are normalized.
        let best = feasible.into_iter().max_by_key(|node| {
            let crowding = 2 * MAX_SCORE * replicas[*node] / (most.unwrap_or(0) + 2);
            (
                self.resource_score(id, *node) - crowding,
                self.tie_break(*node),
            )
        });
        let Some(node) = best else {
            return false;
        };

        template.add_to(&mut self.free[node], -1);
        self.placed.entry(id).or_default().push(node);
        true
    }

    /// Approximates the sum of the scores `LeastAllocated` and `BalancedAllocation`.
    fn resource_score(&self, id: TemplateId, node: NodeId) -> i64 {
        let cluster = self.drain.cluster;
        let free_share = |resource: usize, allocatable: u64| {
            let left = self.free[node][resource] - cluster.templates[id].demand[resource];
            left.max(0) * MAX_SCORE / i64::try_from(allocatable.max(1)).unwrap_or(i64::MAX)
        };

        let status = cluster.nodes[node].status;
        let cpu = free_share(CPU, status.allocatable_millicores);
        let memory = free_share(MEMORY, status.allocatable_memory.0);

        let least_allocated = i64::midpoint(cpu, memory);
        let balanced = MAX_SCORE - (cpu - memory).abs() / 2;
        least_allocated + balanced
    }

    /// Returns whether a template has got back as many pods as were evicted.
    fn has_placed(&self, id: TemplateId) -> bool {
        self.placed.get(&id).map_or(0, Vec::len) >= self.drain.queue[&id].evicted as usize
    }

    /// Hashes `index` with the seed. The standard hashers may change between Rust releases, and a
    /// client must get the same result as the captain.
    const fn tie_break(&self, index: usize) -> u64 {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

        let hash = ((index * TRIALS.len() + self.seed + 1) as u64).wrapping_mul(GOLDEN_RATIO);
        (hash ^ (hash >> 32)).wrapping_mul(GOLDEN_RATIO)
    }
}
