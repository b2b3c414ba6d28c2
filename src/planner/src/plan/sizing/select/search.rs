//! Branch-and-bound search for the best selection, trying fewer moves first.
//!
//! Each possible move has a *gain*: the weighted capacity that it adds, which is negative for a
//! removal. With the moves sorted by gain, prefix sums give the most and the least that any N further
//! moves can gain. A branch is cut if the most misses the floor, or if even the least leaves it worse
//! than the best solution so far.
//!
//! The budget counts branches instead of time, which keeps the result deterministic.

use std::{cmp::Ordering, collections::BTreeSet};

use pooldeck_model::{Bytes, Capacity};

use super::{CapacityWeights, SelectionGoal, SelectionRank, WorkerOption, allowed, rank, total};

/// Branches to explore before giving up; takes a few milliseconds. Ten servers need 1,024.
const BUDGET: u32 = 60_000;

/// Skipping this many items costs as much of the budget as one branch.
const SKIPS_PER_BRANCH: usize = 16;

/// Returns the best solution found within the budget. `first` must be valid; the result is never
/// worse.
pub(super) fn improve(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    first: BTreeSet<usize>,
) -> BTreeSet<usize> {
    let mut search = SelectionSearch::new(goal, movable, weights, first);
    for moves in 0..=search.best_rank.moved {
        if search.too_few(moves) {
            continue;
        }
        search.branch(0, moves, &mut Vec::new(), search.base);

        // The number of moves is the first criterion, so a solution with more cannot be better.
        if search.budget == 0 || search.best_rank.moved == moves {
            break;
        }
    }
    search.best_moves
}

/// A movable server and the change in score from moving it.
struct SearchItem {
    index: usize,
    gain: i128,
    /// It equals the previous item, so that skipping that one implies skipping this one.
    is_duplicate: bool,
}

struct SelectionSearch<'s, 'a> {
    goal: &'s SelectionGoal<'s, 'a>,
    movable: &'s [WorkerOption<'a>],
    weights: CapacityWeights,
    /// Sorted by descending gain, then by preference.
    items: Vec<SearchItem>,
    /// Prefix sums of the gains.
    gained: Vec<i128>,
    /// Worker capacity before any move.
    base: Capacity,
    spare: CapacityBounds,
    members: CapacityBounds,
    /// The scores of the floor and of the desired capacity.
    floor: i128,
    desired: i128,
    best_rank: SelectionRank<'a>,
    best_moves: BTreeSet<usize>,
    budget: u32,
}

impl<'s, 'a> SelectionSearch<'s, 'a> {
    /// Sorts the possible moves and computes the bounds, with `first` as the solution to beat.
    fn new(
        goal: &'s SelectionGoal<'s, 'a>,
        movable: &'s [WorkerOption<'a>],
        weights: CapacityWeights,
        first: BTreeSet<usize>,
    ) -> Self {
        let mut items: Vec<SearchItem> = movable
            .iter()
            .enumerate()
            .filter(|(_, server)| goal.may_move(server))
            .map(|(index, server)| SearchItem {
                index,
                gain: gain(server, weights),
                is_duplicate: false,
            })
            .collect();
        items.sort_by(|a, b| {
            b.gain
                .cmp(&a.gain)
                .then_with(|| prefer(&movable[a.index], &movable[b.index]))
        });

        let mut previous = None;
        for item in &mut items {
            let server = &movable[item.index];
            let key = (
                server.member,
                server.capacity,
                server.zone,
                server.disrupted_pods,
            );
            item.is_duplicate = previous == Some(key);
            previous = Some(key);
        }

        let mut gained = vec![0; items.len() + 1];
        for (at, item) in items.iter().enumerate() {
            gained[at + 1] = gained[at] + item.gain;
        }

        Self {
            spare: CapacityBounds::of(movable.iter().filter(|server| !server.member)),
            members: CapacityBounds::of(movable.iter().filter(|server| server.member)),
            base: total(&super::after(goal, movable, &BTreeSet::new())),
            floor: signed(weights.score(goal.floor)),
            desired: signed(weights.score(goal.desired)),
            best_rank: rank(goal, movable, &first, weights),
            best_moves: first,
            budget: BUDGET,
            goal,
            movable,
            weights,
            items,
            gained,
        }
    }

    /// Returns whether this many moves cannot reach the floor or must leave an unnecessary worker.
    fn too_few(&self, moves: usize) -> bool {
        if !(self.base + self.spare.upper_bound(moves)).covers(self.goal.floor) {
            return true;
        }
        if !self.goal.shrinks || self.members.count() <= moves {
            return false;
        }

        // Some member stays. It is unnecessary if the surplus that remains after the largest
        // removals still covers the largest member.
        let left = self
            .base
            .saturating_sub(self.goal.floor)
            .saturating_sub(self.members.upper_bound(moves));
        self.base.covers(self.goal.floor) && left.covers(self.members.upper_bound(1))
    }

    /// Tries every set of `rest` more moves from item `from` on.
    ///
    /// `chosen` holds the moves so far, and `sum` the worker capacity after them.
    fn branch(&mut self, from: usize, rest: usize, chosen: &mut Vec<usize>, sum: Capacity) {
        if rest == 0 {
            self.leaf(chosen, sum);
            return;
        }

        let score = signed(self.weights.score(sum));
        let count = self.items.len();
        let disrupted = self.disrupted_pods(chosen);

        // Each item must leave `rest - 1` others after it. The last ones gain the least.
        let end = (count + 1).saturating_sub(rest);
        let least = self.gained[count] - self.gained[end];

        for at in from..end {
            // Later items gain no more, so they cannot reach the floor if this one cannot.
            let most = self.gained[at + rest] - self.gained[at];
            if self.budget == 0 || score + most < self.floor {
                return;
            }

            let item = &self.items[at];
            let min_surplus = score + item.gain + least - self.desired;
            let disrupted = disrupted + self.movable[item.index].disrupted_pods;
            let repeats_previous = item.is_duplicate && at > from;
            if repeats_previous || self.can_prune(chosen.len() + rest, disrupted, min_surplus) {
                // A skipped item is cheap, but there can be thousands for each branch.
                if (at + 1).is_multiple_of(SKIPS_PER_BRANCH) {
                    self.budget -= 1;
                }
                continue;
            }
            self.budget -= 1;

            let index = item.index;
            let server = &self.movable[index];
            let next = if server.member {
                sum.saturating_sub(server.capacity)
            } else {
                sum + server.capacity
            };
            // Removals are sorted after additions, so capacity only decreases from here.
            if server.member && !next.covers(self.goal.floor) {
                continue;
            }

            chosen.push(index);
            self.branch(at + 1, rest - 1, chosen, next);
            chosen.pop();
        }
    }

    /// Returns whether a solution with `moved` moves, at least `disrupted` pods and a surplus of at
    /// least `above` cannot beat the best.
    fn can_prune(&self, moved: usize, disrupted: usize, above: i128) -> bool {
        let best = &self.best_rank;
        (moved, disrupted, above) > (best.moved, best.disrupted_pods, signed(best.distance))
    }

    /// Keeps a complete set of moves if it is valid and beats the best so far.
    fn leaf(&mut self, chosen: &[usize], sum: Capacity) {
        if !sum.covers(self.goal.floor) {
            return;
        }
        let distance = signed(self.weights.distance(sum, self.goal.desired));
        if self.can_prune(chosen.len(), self.disrupted_pods(chosen), distance) {
            return;
        }

        // Evaluating a leaf is linear in the number of servers.
        let cost = u32::try_from(usize::midpoint(self.goal.fixed.len(), self.movable.len()))
            .unwrap_or(u32::MAX);
        self.budget = self.budget.saturating_sub(cost);

        let moves: BTreeSet<usize> = chosen.iter().copied().collect();
        if !allowed(self.goal, self.movable, &moves) {
            return;
        }
        let new_rank = rank(self.goal, self.movable, &moves, self.weights);
        if new_rank < self.best_rank {
            self.best_rank = new_rank;
            self.best_moves = moves;
        }
    }

    fn disrupted_pods(&self, chosen: &[usize]) -> usize {
        chosen
            .iter()
            .map(|index| self.movable[*index].disrupted_pods)
            .sum()
    }
}

/// Upper bounds on the capacity of any N servers, computed separately per dimension.
struct CapacityBounds {
    /// Prefix sums in descending order of size, starting with 0.
    cores: Vec<u32>,
    memory: Vec<u64>,
    /// The GPUs of all the servers, which is a looser bound.
    gpus: u32,
}

impl CapacityBounds {
    fn of<'c>(all: impl Iterator<Item = &'c WorkerOption<'c>> + Clone) -> Self {
        let gpus = total(all.clone()).gpus;
        let mut cores: Vec<u32> = all.clone().map(|server| server.capacity.cores).collect();
        let mut memory: Vec<u64> = all.map(|server| server.capacity.memory.0).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        memory.sort_unstable_by(|a, b| b.cmp(a));

        cores.insert(0, 0);
        memory.insert(0, 0);
        for at in 1..cores.len() {
            cores[at] = cores[at].saturating_add(cores[at - 1]);
            memory[at] = memory[at].saturating_add(memory[at - 1]);
        }

        Self {
            cores,
            memory,
            gpus,
        }
    }

    fn count(&self) -> usize {
        self.cores.len() - 1
    }

    fn upper_bound(&self, servers: usize) -> Capacity {
        let at = servers.min(self.count());
        Capacity::new(self.cores[at], Bytes(self.memory[at])).with_gpus(self.gpus)
    }
}

/// Returns the change in the pool's score from moving `server`.
fn gain(server: &WorkerOption<'_>, weights: CapacityWeights) -> i128 {
    let score = signed(weights.score(server.capacity));
    if server.member { -score } else { score }
}

fn signed(score: u128) -> i128 {
    i128::try_from(score).unwrap_or(i128::MAX / 4)
}

/// Orders moves of equal gain. Equal servers become adjacent, and among them the search adds the
/// first name or removes the last.
fn prefer(a: &WorkerOption<'_>, b: &WorkerOption<'_>) -> Ordering {
    a.member
        .cmp(&b.member)
        .then_with(|| a.capacity.cores.cmp(&b.capacity.cores))
        .then_with(|| a.capacity.memory.cmp(&b.capacity.memory))
        .then_with(|| a.zone.cmp(&b.zone))
        .then_with(|| a.disrupted_pods.cmp(&b.disrupted_pods))
        .then_with(|| {
            if a.member {
                b.name.cmp(a.name)
            } else {
                a.name.cmp(b.name)
            }
        })
}
