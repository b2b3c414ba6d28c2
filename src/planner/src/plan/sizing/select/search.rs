//! Branch-and-bound search for the best selection, trying fewer moves first.
//!
//! The budget counts branches instead of time, which keeps the result deterministic.

use std::collections::BTreeSet;

use pooldeck_model::{Bytes, Capacity};

use super::{CapacityWeights, SelectionGoal, SelectionRank, WorkerOption, allowed, rank, total};

/// Branches to explore before giving up; takes a few milliseconds. Ten servers need 1,024.
const BUDGET: u32 = 60_000;

/// Returns the best solution found within the budget. `first` must be valid; the result is never
/// worse.
pub(super) fn improve(
    goal: &SelectionGoal<'_, '_>,
    movable: &[WorkerOption<'_>],
    weights: CapacityWeights,
    first: BTreeSet<usize>,
) -> BTreeSet<usize> {
    let mut search = SelectionSearch::new(goal, movable, weights, first);
    for moves in 0..=search.best.0.moved {
        if search.too_few(moves) {
            continue;
        }
        search.branch(0, moves, &mut Vec::new(), search.base);
        if search.budget == 0 || search.best.0.moved == moves {
            break;
        }
    }
    search.best.1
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
    best: (SelectionRank<'a>, BTreeSet<usize>),
    budget: u32,
}

impl<'s, 'a> SelectionSearch<'s, 'a> {
    fn new(
        goal: &'s SelectionGoal<'s, 'a>,
        movable: &'s [WorkerOption<'a>],
        weights: CapacityWeights,
        first: BTreeSet<usize>,
    ) -> Self {
        let mut items: Vec<SearchItem> = movable
            .iter()
            .enumerate()
            .filter(|(_, it)| goal.shrinks || !it.member)
            .map(|(index, it)| SearchItem {
                index,
                gain: gain(it, weights),
                is_duplicate: false,
            })
            .collect();
        items.sort_by(|a, b| b.gain.cmp(&a.gain).then_with(|| prefer(movable, a, b)));
        let mut previous = None;
        for item in &mut items {
            let it = &movable[item.index];
            let key = (it.member, it.capacity, it.zone, it.disrupted_pods);
            item.is_duplicate = previous.replace(key) == Some(key);
        }
        let gained = std::iter::once(0)
            .chain(items.iter().scan(0, |sum, item| {
                *sum += item.gain;
                Some(*sum)
            }))
            .collect();
        Self {
            spare: CapacityBounds::of(movable.iter().filter(|it| !it.member)),
            members: CapacityBounds::of(movable.iter().filter(|it| it.member)),
            base: total(&super::after(goal, movable, &BTreeSet::new())),
            floor: signed(weights.score(goal.floor)),
            desired: signed(weights.score(goal.desired)),
            best: (rank(goal, movable, &first, weights), first),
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
        let left = self
            .base
            .saturating_sub(self.goal.floor)
            .saturating_sub(self.members.upper_bound(moves));
        self.base.covers(self.goal.floor) && left.covers(self.members.upper_bound(1))
    }

    /// Tries every set of `rest` more moves from item `from` on.
    fn branch(&mut self, from: usize, rest: usize, chosen: &mut Vec<usize>, sum: Capacity) {
        if rest == 0 {
            self.leaf(chosen, sum);
            return;
        }
        let score = signed(self.weights.score(sum));
        let count = self.items.len();
        let disrupted = self.disrupted_pods(chosen);
        let least = self.gained[count] - self.gained[(count + 1).saturating_sub(rest)];
        for at in from..(count + 1).saturating_sub(rest) {
            let most = self.gained[at + rest] - self.gained[at];
            if self.budget == 0 || score + most < self.floor {
                return;
            }
            let closest = score + self.items[at].gain + least - self.desired;
            let disrupted = disrupted + self.movable[self.items[at].index].disrupted_pods;
            if self.items[at].is_duplicate && at > from
                || self.can_prune(chosen.len() + rest, disrupted, closest)
            {
                // A skipped item is cheap, but there can be thousands for each branch.
                self.budget -= u32::from(at % 16 == 15);
                continue;
            }
            self.budget -= 1;
            let index = self.items[at].index;
            let it = &self.movable[index];
            let next = if it.member {
                sum.saturating_sub(it.capacity)
            } else {
                sum + it.capacity
            };
            // Removals are sorted after additions, so capacity only decreases from here.
            if it.member && !next.covers(self.goal.floor) {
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
        let best = &self.best.0;
        (moved, disrupted, above) > (best.moved, best.disrupted_pods, signed(best.distance))
    }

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
        if new_rank < self.best.0 {
            self.best = (new_rank, moves);
        }
    }

    fn disrupted_pods(&self, chosen: &[usize]) -> usize {
        chosen
            .iter()
            .map(|it| self.movable[*it].disrupted_pods)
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
        let mut cores: Vec<u32> = all.clone().map(|it| it.capacity.cores).collect();
        let mut memory: Vec<u64> = all.map(|it| it.capacity.memory.0).collect();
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

fn gain(it: &WorkerOption<'_>, weights: CapacityWeights) -> i128 {
    let weights = signed(weights.score(it.capacity));
    if it.member { -weights } else { weights }
}

fn signed(score: u128) -> i128 {
    i128::try_from(score).unwrap_or(i128::MAX / 4)
}

/// Breaks ties: fewest disrupted pods, then add the first name or remove the last.
fn prefer(movable: &[WorkerOption<'_>], a: &SearchItem, b: &SearchItem) -> std::cmp::Ordering {
    let key = |item: &SearchItem| {
        let it = &movable[item.index];
        (
            it.member,
            it.capacity.cores,
            it.capacity.memory,
            it.zone,
            it.disrupted_pods,
        )
    };
    let (first, other) = (movable[a.index].name, movable[b.index].name);
    key(a).cmp(&key(b)).then_with(|| {
        if movable[a.index].member {
            other.cmp(first)
        } else {
            first.cmp(other)
        }
    })
}
