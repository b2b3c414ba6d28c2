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
    let mut sample = Vec::new();
    for server in movable {
        if server.member {
            sample.push(*server);
            continue;
        }

        // Once the spares of one size cover the floor on their own, no more of them are needed.
        let sum = totals.entry(server.size_key()).or_default();
        if !sum.covers(goal.floor) {
            sample.push(*server);
        }
        *sum = *sum + server.capacity;
    }

    moves(goal, &sample, weights).len()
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
    for zone in workers.iter().filter_map(|worker| worker.zone) {
        *zones.entry(zone).or_default() += 1;
    }

    loop {
        let missing = goal.floor.saturating_sub(sum);
        if missing == Capacity::default() {
            return;
        }

        let best = movable
            .iter()
            .enumerate()
            .filter(|(index, server)| !server.member && !moves.contains(index))
            .max_by_key(|(_, server)| {
                let useful = server.capacity.min(missing);
                let zone_count = server.zone.and_then(|zone| zones.get(zone)).copied();
                (
                    useful.gpus,
                    weights.score(useful),
                    Reverse(weights.score(server.capacity)),
                    Reverse(zone_count),
                    Reverse(server.name),
                )
            });
        let Some((next, server)) = best else {
            return;
        };

        moves.insert(next);
        sum = sum + server.capacity;
        if let Some(zone) = server.zone {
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
        let unnecessary = movable
            .iter()
            .enumerate()
            .filter(|(index, server)| {
                let is_worker = server.member != moves.contains(index);
                is_worker && goal.may_move(server) && surplus.covers(server.capacity)
            })
            .max_by_key(|(_, server)| {
                (
                    !server.member,
                    weights.score(server.capacity),
                    Reverse(server.disrupted_pods),
                    server.name,
                )
            });
        let Some((index, server)) = unnecessary else {
            return;
        };

        // Dropping a new server undoes a move; dropping a member is one.
        if !moves.remove(&index) {
            moves.insert(index);
        }
        sum = sum.saturating_sub(server.capacity);
    }
}

/// Swaps moved and unmoved servers while that improves the rank.
///
/// A member is swapped only for a member and a spare for a spare, so the number of moves stays the same.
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
        for old_index in before.iter().copied() {
            let old = &movable[old_index];
            for (new_index, new) in movable.iter().enumerate() {
                if moves.contains(&new_index) || new.member != old.member {
                    continue;
                }

                // Compare the leading criteria of the rank first, which takes constant time.
                let next = if old.member {
                    (sum + old.capacity).saturating_sub(new.capacity)
                } else {
                    (sum + new.capacity).saturating_sub(old.capacity)
                };
                let is_worse = (new.disrupted_pods, weights.distance(next, goal.desired))
                    > (old.disrupted_pods, best.distance);

                // Ranking is linear in the number of servers, and large fleets have many equal ones.
                let is_tie =
                    (new.capacity, new.disrupted_pods) == (old.capacity, old.disrupted_pods);
                ties += usize::from(is_tie);
                let is_over_budget = is_tie && ties * movable.len() > TIE_BUDGET;
                if is_worse || !next.covers(goal.floor) || is_over_budget {
                    continue;
                }

                let mut other = moves.clone();
                other.remove(&old_index);
                other.insert(new_index);
                let new_rank = rank(goal, movable, &other, weights);
                if new_rank < best && allowed(goal, movable, &other) {
                    best = new_rank;
                    sum = next;
                    *moves = other;
                    break;
                }
            }
        }

        if *moves == before {
            return;
        }
    }
}
