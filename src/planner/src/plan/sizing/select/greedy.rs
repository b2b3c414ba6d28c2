//! Greedy selection with local improvement. Provides a valid starting point for the exact search.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use pooldeck_model::Capacity;

use super::{CapacityWeights, SelectionGoal, WorkerOption, after, allowed, rank, total};

/// Maximum number of improvement passes.
const MAX_PASSES: usize = 4;
/// Improvement is skipped if a pass would try more pairs than this.
const MAX_PAIRS: usize = 50_000;
/// Swaps of equal servers stop once their number times the number of servers exceeds this.
const TIE_BUDGET: usize = 100_000;

/// Returns a valid solution. The caller has checked that the floor is reachable.
pub(super) fn moves(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
) -> BTreeSet<usize> {
    let mut moves = BTreeSet::new();
    add_until_covered(goal, movable, weights, &mut moves);
    drop_surplus(goal, movable, weights, &mut moves);
    moves
}

/// Returns the number of moves in a valid solution, looking at few servers of each size.
pub(super) fn move_count(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
) -> usize {
    let mut totals: BTreeMap<_, Capacity> = BTreeMap::new();
    let sample = movable.iter().copied().filter(|it| {
        it.member || {
            let sum = totals
                .entry((it.capacity.cores, it.capacity.memory, it.capacity.gpus))
                .or_default();
            !std::mem::replace(sum, *sum + it.capacity).covers(goal.floor)
        }
    });
    moves(goal, &sample.collect::<Vec<_>>(), weights).len()
}

/// Repeatedly adds the server that covers most of the shortfall. Ties go to the smaller server,
/// then the emptier zone.
fn add_until_covered(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    moves: &mut BTreeSet<usize>,
) {
    let workers = after(goal, movable, moves);
    let mut sum = total(&workers);
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in workers.iter().filter_map(|it| it.zone) {
        *zones.entry(zone).or_default() += 1;
    }
    loop {
        let missing = goal.floor.saturating_sub(sum);
        if missing == Capacity::default() {
            return;
        }
        let useful = |it: &WorkerOption<'_>| {
            let part = it.capacity.min(missing);
            (part.gpus, weights.score(part))
        };
        let zone_count = |it: &WorkerOption<'_>| it.zone.and_then(|zone| zones.get(zone)).copied();
        let Some((next, it)) = movable
            .iter()
            .enumerate()
            .filter(|(index, it)| !it.member && !moves.contains(index))
            .max_by_key(|(_, it)| {
                (
                    useful(it),
                    Reverse(weights.score(it.capacity)),
                    Reverse(zone_count(it)),
                    Reverse(it.name),
                )
            })
        else {
            return;
        };
        moves.insert(next);
        sum = sum + it.capacity;
        if let Some(zone) = it.zone {
            *zones.entry(zone).or_default() += 1;
        }
    }
}

/// Drops unnecessary servers: new ones first and then, when shrinking, the largest members.
fn drop_surplus(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    moves: &mut BTreeSet<usize>,
) {
    let mut sum = total(&after(goal, movable, moves));
    loop {
        let surplus = sum.saturating_sub(goal.floor);
        let Some((index, it)) = movable
            .iter()
            .enumerate()
            .filter(|(index, it)| {
                it.member != moves.contains(index)
                    && (goal.shrinks || !it.member)
                    && surplus.covers(it.capacity)
            })
            .max_by_key(|(_, it)| {
                (
                    !it.member,
                    weights.score(it.capacity),
                    Reverse(it.disrupted_pods),
                    it.name,
                )
            })
        else {
            return;
        };
        if !moves.remove(&index) {
            moves.insert(index);
        }
        sum = sum.saturating_sub(it.capacity);
    }
}

/// Swaps moved and unmoved servers while that improves the rank.
pub(super) fn swap(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    moves: &mut BTreeSet<usize>,
) {
    if moves.len() * movable.len() > MAX_PAIRS {
        return;
    }
    let mut best = rank(goal, movable, moves, weights);
    let mut sum = total(&after(goal, movable, moves));
    let mut ties = 0;
    for _ in 0..MAX_PASSES {
        let before = moves.clone();
        for out in before.iter().copied() {
            for into in 0..movable.len() {
                if moves.contains(&into) || movable[into].member != movable[out].member {
                    continue;
                }
                let (less, more) = if movable[out].member {
                    (movable[into], movable[out])
                } else {
                    (movable[out], movable[into])
                };
                let next = (sum + more.capacity).saturating_sub(less.capacity);
                let (old, new) = (&movable[out], &movable[into]);
                let is_worse = (new.disrupted_pods, weights.distance(next, goal.desired))
                    > (old.disrupted_pods, best.distance);
                // Ranking is linear in the number of servers, and large fleets have many equal ones.
                let is_tie =
                    (new.capacity, new.disrupted_pods) == (old.capacity, old.disrupted_pods);
                ties += usize::from(is_tie);
                if is_worse
                    || !next.covers(goal.floor)
                    || is_tie && ties * movable.len() > TIE_BUDGET
                {
                    continue;
                }
                let mut other = moves.clone();
                other.remove(&out);
                other.insert(into);
                let new_rank = rank(goal, movable, &other, weights);
                if new_rank < best && allowed(goal, movable, &other) {
                    (best, sum, *moves) = (new_rank, next, other);
                    break;
                }
            }
        }
        if *moves == before {
            return;
        }
    }
}
