//! Selects the workers that join or leave a pool to reach a desired capacity.
//!
//! [`SelectionRank`] defines the order of preference. A request that lowers nothing removes no
//! worker; one that shrinks keeps no unnecessary worker.

mod greedy;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Bytes, Capacity, ServerName};

/// A current or potential worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WorkerOption<'a> {
    pub name: &'a ServerName,
    pub capacity: Capacity,
    pub zone: Option<&'a str>,
    /// Whether it is a worker now. Moving a member removes it; moving any other server adds it.
    pub member: bool,
    /// A spare that only the pools of a scoped token may use.
    pub is_restricted: bool,
    /// A member that currently accepts no pods.
    pub unschedulable: bool,
    /// Weighted number of pods that would be unschedulable, lose data or block a drain.
    pub disrupted_pods: usize,
}

/// The constraints of one search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SelectionGoal<'s, 'a> {
    /// The total worker capacity to approach.
    pub desired: Capacity,
    /// The minimum acceptable total.
    pub floor: Capacity,
    /// Members may be removed, and no unnecessary one may remain.
    pub shrinks: bool,
    /// Workers that are part of every solution.
    pub fixed: &'s [WorkerOption<'a>],
}

/// The quality of a solution. Lower is better, compared in field order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SelectionRank<'a> {
    /// Number of servers that join or leave.
    pub moved: usize,
    /// Summed over the leaving workers.
    pub disrupted_pods: usize,
    /// Weighted distance from the desired capacity.
    pub distance: u128,
    /// Weighted difference between the largest and smallest worker.
    pub size_spread: u128,
    /// Workers in the fullest zone.
    pub largest_zone: usize,
    /// Sorted names, as a deterministic tie-breaker.
    pub workers: Vec<&'a ServerName>,
}

/// Returns the indices of the servers in `movable` that join or leave, or `None` if the floor is
/// unreachable.
///
/// Deterministic. Optimal if the search finishes within its budget, which it always does for up to
/// ten servers; otherwise the best solution found.
pub(crate) fn select(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
) -> Option<BTreeSet<usize>> {
    if !total(goal.fixed.iter().chain(movable)).covers(goal.floor) {
        return None;
    }
    let weights = CapacityWeights::of(goal.desired);
    let narrowed = narrow(goal, movable, greedy::move_count(goal, movable, weights));
    let shortlist: Vec<WorkerOption<'_>> = narrowed.iter().map(|index| movable[*index]).collect();
    let mut first = greedy::moves(goal, &shortlist, weights);
    greedy::swap(goal, &shortlist, weights, &mut first);
    let mut best = search::improve(goal, &shortlist, weights, first);
    prefer_removing_unschedulable(goal, &shortlist, weights, &mut best);
    Some(best.into_iter().map(|index| narrowed[index]).collect())
}

/// Removes unschedulable workers in place of schedulable ones wherever the constraints allow it.
fn prefer_removing_unschedulable(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    moves: &mut BTreeSet<usize>,
) {
    for working in moves.clone() {
        if !movable[working].member || movable[working].unschedulable {
            continue;
        }
        let unschedulable = (0..movable.len())
            .filter(|index| movable[*index].unschedulable && !moves.contains(index));
        let instead = unschedulable.map(|index| {
            let mut other = moves.clone();
            other.remove(&working);
            other.insert(index);
            other
        });
        let allowed = instead.filter(|other| allowed(goal, movable, other));
        if let Some(best) = allowed.min_by_key(|other| rank(goal, movable, other, weights)) {
            *moves = best;
        }
    }
}

pub(crate) fn total<'a>(all: impl IntoIterator<Item = &'a WorkerOption<'a>>) -> Capacity {
    all.into_iter().map(|it| it.capacity).sum()
}

/// Drops the spares that the best solution with at most `limit` of them cannot contain.
///
/// Of one size, it needs only the first `limit` in each zone, and none after those that cover
/// `limit` zones without workers.
fn narrow(goal: &SelectionGoal<'_, '_>, movable: &[WorkerOption<'_>], limit: usize) -> Vec<usize> {
    let workers = goal
        .fixed
        .iter()
        .chain(movable.iter().filter(|it| it.member));
    let occupied: BTreeSet<_> = workers.map(|it| it.zone).chain([None]).collect();
    let mut order: Vec<usize> = (0..movable.len()).collect();
    order.sort_by_key(|index| movable[*index].name);
    let mut sizes = BTreeMap::new();
    order.retain(|index| {
        let it = &movable[*index];
        if it.member {
            return true;
        }
        let (empty_zones, taken) = sizes
            .entry((it.capacity.cores, it.capacity.memory, it.capacity.gpus))
            .or_insert((0, BTreeMap::new()));
        if *empty_zones >= limit && it.zone.is_some() {
            return false;
        }
        let alike = taken.entry(it.zone).or_insert(0);
        *empty_zones += usize::from(*alike == 0 && !occupied.contains(&it.zone));
        *alike += 1;
        *alike <= limit
    });
    order
}

/// The workers after the moves.
pub(crate) fn after<'a>(
    goal: &SelectionGoal<'_, 'a>,
    movable: &[WorkerOption<'a>],
    moves: &BTreeSet<usize>,
) -> Vec<WorkerOption<'a>> {
    let mut moves = moves.iter().peekable();
    let stay = movable
        .iter()
        .enumerate()
        .filter(|(index, it)| it.member != moves.next_if(|moved| **moved == *index).is_some())
        .map(|(_, it)| *it);
    goal.fixed.iter().copied().chain(stay).collect()
}

/// Returns whether the moves satisfy the constraints.
pub(crate) fn allowed(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    moves: &BTreeSet<usize>,
) -> bool {
    let sum = total(&after(goal, movable, moves));
    if !sum.covers(goal.floor)
        || (!goal.shrinks && moves.iter().any(|index| movable[*index].member))
    {
        return false;
    }
    let surplus = sum.saturating_sub(goal.floor);
    // An unnecessary new server is never acceptable, even when growing.
    !movable.iter().enumerate().any(|(index, it)| {
        let stays = it.member != moves.contains(&index);
        stays && (goal.shrinks || !it.member) && surplus.covers(it.capacity)
    })
}

pub(crate) fn rank<'a>(
    goal: &SelectionGoal<'_, 'a>,
    movable: &[WorkerOption<'a>],
    moves: &BTreeSet<usize>,
    weights: CapacityWeights,
) -> SelectionRank<'a> {
    let workers = after(goal, movable, moves);
    let sum = total(&workers);
    let mut names: Vec<&ServerName> = workers.iter().map(|it| it.name).collect();
    names.sort_unstable();
    SelectionRank {
        moved: moves.len(),
        distance: weights.distance(sum, goal.desired),
        disrupted_pods: moves
            .iter()
            .map(|index| movable[*index].disrupted_pods)
            .sum(),
        size_spread: size_spread(&workers, weights),
        largest_zone: largest_zone(&workers),
        workers: names,
    }
}

fn size_spread(workers: &[WorkerOption<'_>], weights: CapacityWeights) -> u128 {
    let cores = || workers.iter().map(|it| it.capacity.cores);
    let memory = || workers.iter().map(|it| it.capacity.memory);
    let largest = Capacity::new(
        cores().max().unwrap_or_default(),
        memory().max().unwrap_or_default(),
    );
    let smallest = Capacity::new(
        cores().min().unwrap_or_default(),
        memory().min().unwrap_or_default(),
    );
    weights.score(largest.saturating_sub(smallest))
}

fn largest_zone(workers: &[WorkerOption<'_>]) -> usize {
    let mut zones: Vec<&str> = workers.iter().filter_map(|it| it.zone).collect();
    zones.sort_unstable();
    zones
        .chunk_by(|a, b| a == b)
        .map(<[&str]>::len)
        .max()
        .unwrap_or(0)
}

/// Typical memory per CPU, used as the exchange rate when a request gives only one dimension.
const MEMORY_PER_CPU: Bytes = Bytes::gib(4);

/// An unrequested dimension weighs this many times less, so it only breaks near-ties.
const UNREQUESTED_DIVISOR: u128 = 64;

/// Puts CPUs and memory on one scale, on which the desired cores and the desired memory weigh the
/// same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityWeights {
    per_cpu: u128,
    per_byte: u128,
}

impl CapacityWeights {
    pub fn of(desired: Capacity) -> Self {
        let (cores, memory) = (u128::from(desired.cores), u128::from(desired.memory.0));
        let usual = u128::from(MEMORY_PER_CPU.0);
        let (per_cpu, per_byte) = match (cores, memory) {
            (0, 0) => (usual, 1),
            (0, memory) => (memory, (memory / usual).max(1) * UNREQUESTED_DIVISOR),
            (cores, 0) => (cores * usual * UNREQUESTED_DIVISOR, cores),
            (cores, memory) => (memory, cores),
        };
        Self { per_cpu, per_byte }
    }

    pub fn score(self, capacity: Capacity) -> u128 {
        u128::from(capacity.cores) * self.per_cpu + u128::from(capacity.memory.0) * self.per_byte
    }

    /// Returns the weighted sum of surplus and shortfall.
    pub fn distance(self, capacity: Capacity, desired: Capacity) -> u128 {
        self.score(capacity.saturating_sub(desired)) + self.score(desired.saturating_sub(capacity))
    }
}
