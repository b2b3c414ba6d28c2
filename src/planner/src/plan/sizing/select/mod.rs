//! Selects the workers that join or leave a pool to reach a desired capacity.
//!
//! `SelectionRank` defines the order of preference. A request that lowers nothing removes no
//! worker; one that shrinks keeps no unnecessary worker.
//!
//! A solution is a set of *moves*: the indices of the members that leave and of the spares that join.
//! Finding the best one is a knapsack problem, so it is approached in stages:
//!
//! 1. A greedy estimate bounds the number of moves, which rules out most spares of a large fleet.
//! 2. A greedy selection among the rest, improved by swaps, gives a valid solution.
//! 3. A branch-and-bound search with a fixed budget looks for a better one.
//! 4. Unschedulable members leave in place of schedulable ones, even if that ranks worse.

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
    /// What it adds to the pool's size, with [installed](Capacity::installed) memory.
    pub capacity: Capacity,
    /// The same with usable memory, which pods get and previews show.
    pub usable: Capacity,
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

impl<'a> WorkerOption<'a> {
    /// Returns an unrestricted spare without a zone.
    pub fn spare(name: &'a ServerName, usable: Capacity) -> Self {
        Self {
            name,
            capacity: usable.installed(),
            usable,
            zone: None,
            member: false,
            is_restricted: false,
            unschedulable: false,
            disrupted_pods: 0,
        }
    }

    /// Returns a key that groups servers of equal capacity.
    const fn size_key(&self) -> (u32, Bytes, u32) {
        (
            self.capacity.cores,
            self.capacity.memory,
            self.capacity.gpus,
        )
    }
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

impl SelectionGoal<'_, '_> {
    /// Returns whether the selection decides on `server`. Members stay unless the pool shrinks.
    const fn may_move(&self, server: &WorkerOption<'_>) -> bool {
        self.shrinks || !server.member
    }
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

    let first = improve_by_swaps(goal, &shortlist, greedy::moves(goal, &shortlist, weights));
    let mut best = search::improve(goal, &shortlist, weights, first);
    prefer_removing_unschedulable(goal, &shortlist, weights, &mut best);

    Some(best.into_iter().map(|index| narrowed[index]).collect())
}

/// Exchanges moved servers for unmoved ones while that improves the rank. `moves` must be [`allowed`].
pub(crate) fn improve_by_swaps(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    mut moves: BTreeSet<usize>,
) -> BTreeSet<usize> {
    greedy::swap(goal, movable, CapacityWeights::of(goal.desired), &mut moves);
    moves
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

/// Adds up the servers, with usable memory.
pub(crate) fn usable_total<'a>(all: impl IntoIterator<Item = &'a WorkerOption<'a>>) -> Capacity {
    all.into_iter().map(|worker| worker.usable).sum()
}

/// Adds up the servers, with installed memory.
pub(crate) fn total<'a>(all: impl IntoIterator<Item = &'a WorkerOption<'a>>) -> Capacity {
    all.into_iter().map(|worker| worker.capacity).sum()
}

/// What [`narrow`] has seen of the spares of one size.
#[derive(Default)]
struct SizeGroup<'a> {
    /// The number of zones that have such a spare but no worker.
    empty_zones: usize,
    spares_by_zone: BTreeMap<Option<&'a str>, usize>,
}

/// Drops the spares that the best solution with at most `limit` of them cannot contain.
///
/// Of one size, it needs only the first `limit` in each zone, and none after those that cover
/// `limit` zones without workers.
fn narrow(goal: &SelectionGoal<'_, '_>, movable: &[WorkerOption<'_>], limit: usize) -> Vec<usize> {
    let workers = goal
        .fixed
        .iter()
        .chain(movable.iter().filter(|worker| worker.member));
    let occupied: BTreeSet<_> = workers.map(|worker| worker.zone).chain([None]).collect();

    // Names break ties in the rank, so the first names are the ones to keep.
    let mut order: Vec<usize> = (0..movable.len()).collect();
    order.sort_unstable_by_key(|index| movable[*index].name);

    let mut groups: BTreeMap<_, SizeGroup<'_>> = BTreeMap::new();
    order.retain(|index| {
        let server = &movable[*index];
        if server.member {
            return true;
        }

        let group = groups.entry(server.size_key()).or_default();
        if group.empty_zones >= limit && server.zone.is_some() {
            return false;
        }

        let alike = group.spares_by_zone.entry(server.zone).or_insert(0);
        if *alike == 0 && !occupied.contains(&server.zone) {
            group.empty_zones += 1;
        }
        *alike += 1;
        *alike <= limit
    });
    order
}

/// Returns the workers after the moves: the fixed ones, the unmoved members and the moved spares.
pub(crate) fn after<'a>(
    goal: &SelectionGoal<'_, 'a>,
    movable: &[WorkerOption<'a>],
    moves: &BTreeSet<usize>,
) -> Vec<WorkerOption<'a>> {
    // Both are in index order, so one pass replaces a lookup for each server.
    let mut moves = moves.iter().peekable();
    let stay = movable
        .iter()
        .enumerate()
        .filter(|(index, server)| {
            let is_moved = moves.next_if_eq(&index).is_some();
            server.member != is_moved
        })
        .map(|(_, server)| *server);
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
    !movable.iter().enumerate().any(|(index, server)| {
        let stays = server.member != moves.contains(&index);
        stays && goal.may_move(server) && surplus.covers(server.capacity)
    })
}

/// Ranks a solution, without checking that it is [`allowed`].
pub(crate) fn rank<'a>(
    goal: &SelectionGoal<'_, 'a>,
    movable: &[WorkerOption<'a>],
    moves: &BTreeSet<usize>,
    weights: CapacityWeights,
) -> SelectionRank<'a> {
    let workers = after(goal, movable, moves);
    let sum = total(&workers);
    let mut names: Vec<&ServerName> = workers.iter().map(|worker| worker.name).collect();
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
    let cores = || workers.iter().map(|worker| worker.capacity.cores);
    let memory = || workers.iter().map(|worker| worker.capacity.memory);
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
    let mut zones: Vec<&str> = workers.iter().filter_map(|worker| worker.zone).collect();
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
        let cores = u128::from(desired.cores);
        let memory = u128::from(desired.memory.0);
        let usual = u128::from(MEMORY_PER_CPU.0);

        // `cores / desired cores + memory / desired memory`, cross-multiplied to stay in integers.
        let (per_cpu, per_byte) = match (cores, memory) {
            (0, 0) => (usual, 1),
            (0, memory) => (memory, (memory / usual).max(1) * UNREQUESTED_DIVISOR),
            (cores, 0) => (cores * usual * UNREQUESTED_DIVISOR, cores),
            (cores, memory) => (memory, cores),
        };
        Self { per_cpu, per_byte }
    }

    /// Returns the size of `capacity` on this scale.
    pub fn score(self, capacity: Capacity) -> u128 {
        u128::from(capacity.cores) * self.per_cpu + u128::from(capacity.memory.0) * self.per_byte
    }

    /// Returns the weighted sum of surplus and shortfall.
    pub fn distance(self, capacity: Capacity, desired: Capacity) -> u128 {
        self.score(capacity.saturating_sub(desired)) + self.score(desired.saturating_sub(capacity))
    }
}
