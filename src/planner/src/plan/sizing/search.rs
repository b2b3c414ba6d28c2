//! Finds the selection with the best [`Rank`], if each server's harm is independent of the others.
//!
//! This is a knapsack problem, solved by dynamic programming. Servers of one size form a group, of which
//! the best move first. After each group, only the best partial selection for each total is kept.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Bytes, Capacity};

use super::{
    rank::{self, Direction, Goal, Rank},
    worker_option::WorkerOption,
};

/// Limits the partial selections that one search tries. Beyond it, similar totals count as equal, and
/// the result may not be the best. Ten servers never reach it.
const BUDGET: usize = 200_000;

/// A selection and its rank.
#[derive(Debug, Clone)]
pub(super) struct Found {
    /// The indices of the servers that join or leave.
    pub moves: BTreeSet<usize>,
    pub rank: Rank,
}

/// Decisions that are already made, by the servers' indices: `true` if the server moves.
pub(super) type Decided = BTreeMap<usize, bool>;

/// The members or the spares of one size.
#[derive(Default)]
struct Group {
    member: bool,
    capacity: Capacity,
    /// The indices of those that may move, in order.
    servers: Vec<usize>,
    /// How many of the first ones must move.
    required: usize,
    /// Whether a further one must not move.
    has_pinned: bool,
}

/// A selection among the groups so far.
#[derive(Clone, Default)]
struct Partial {
    /// The pool's capacity with these moves.
    total: Capacity,
    /// The sum of the servers' ranks.
    rank: Rank,
    /// How many servers of each group move.
    counts: Vec<usize>,
    /// The smallest members that stay. If the pool needs these, it needs all.
    staying: Vec<Capacity>,
}

type Amounts = (u32, Bytes, u32);

const fn amounts(capacity: Capacity) -> Amounts {
    (capacity.cores, capacity.memory, capacity.gpus)
}

/// Returns the best selection of the `servers`, or `None` if none reaches the floor. `ranks` are those of
/// [`Goal::ranks_of_servers`].
pub(super) fn best(
    goal: &Goal,
    servers: &[WorkerOption<'_>],
    ranks: &[Rank],
    decided: &Decided,
) -> Option<Found> {
    let groups = group(goal, servers, ranks, decided);
    let mut partials = vec![Partial {
        total: goal.before,
        ..Partial::default()
    }];

    for (index, group) in groups.iter().enumerate() {
        let later = groups[index + 1..].iter().filter(|later| !later.member);
        let spares = later.flat_map(|later| later.servers.iter().map(|_| later.capacity));
        let still_available = spares.sum();

        let steps = most_moves(goal, group) + 1;
        let partials_before = thin_out(goal, partials, BUDGET / groups.len() / steps);
        let extended = partials_before
            .iter()
            .flat_map(|partial| extend(goal, partial, group, ranks))
            .filter(|partial| (partial.total + still_available).covers(goal.floor));
        partials = best_of_each_total(goal, extended, 0);
    }

    let (rank, partial) = partials
        .iter()
        .filter(|partial| partial.total.covers(goal.floor))
        .map(|partial| (complete_rank(goal, partial), partial))
        .min_by_key(|(rank, _)| *rank)?;
    let moves = groups
        .iter()
        .zip(&partial.counts)
        .flat_map(|(group, count)| &group.servers[..*count]);
    Some(Found {
        moves: moves.copied().collect(),
        rank,
    })
}

/// Groups the servers that the goal lets move. Spares come first, so that they can make room for
/// members to leave, and smaller servers before larger ones.
fn group(
    goal: &Goal,
    servers: &[WorkerOption<'_>],
    ranks: &[Rank],
    decided: &Decided,
) -> Vec<Group> {
    let mut order: Vec<_> = (0..servers.len()).collect();
    order.retain(|index| match goal.direction {
        Direction::Add => !servers[*index].member,
        Direction::Remove => servers[*index].member,
        Direction::Exchange => true,
    });
    order.sort_unstable_by_key(|index| (decided.get(index) != Some(&true), ranks[*index]));

    let mut groups = BTreeMap::<_, Group>::new();
    for index in order {
        let WorkerOption {
            member, capacity, ..
        } = servers[index];
        let group = groups
            .entry((member, rank::score(capacity), amounts(capacity)))
            .or_default();
        group.member = member;
        group.capacity = capacity;

        match decided.get(&index) {
            Some(false) => group.has_pinned = true,
            Some(true) => {
                group.required += 1;
                group.servers.push(index);
            }
            None => group.servers.push(index),
        }
    }
    groups.into_values().collect()
}

/// Returns how many servers of `group` would move if no others did.
fn most_moves(goal: &Goal, group: &Group) -> usize {
    let mut moved = Capacity::default();
    let is_needed = |_: &&usize| {
        let is_short = goal.direction == Direction::Exchange || !moved.covers(goal.amount);
        moved = moved + group.capacity;
        is_short
    };
    group.servers.iter().take_while(is_needed).count()
}

/// Returns `partial` with each useful number of the servers in `group`.
fn extend(goal: &Goal, partial: &Partial, group: &Group, ranks: &[Rank]) -> Vec<Partial> {
    let mut extended = Vec::new();
    let mut total = partial.total;
    let mut rank = partial.rank;

    for count in 0..=group.servers.len() {
        let next = group.servers.get(count);
        if count >= group.required {
            let mut staying = partial.staying.clone();
            let size = group.capacity.only_resources_of(goal.floor);
            let has_staying = group.member && (next.is_some() || group.has_pinned);
            if has_staying && !staying.iter().any(|smaller| size.covers(*smaller)) {
                staying.push(size);
            }

            extended.push(Partial {
                total,
                rank,
                counts: [&partial.counts[..], &[count]].concat(),
                staying,
            });
        }

        let Some(next) = next else { break };
        if group.member {
            total = total.saturating_sub(group.capacity);
            if !total.covers(goal.floor) {
                break;
            }
        } else {
            if total.covers(goal.floor) {
                break;
            }
            total = total + group.capacity;
        }
        rank = rank + ranks[*next];
    }
    extended
}

/// Keeps the best of the selections that leave the same choices open. Totals are compared without
/// their lowest `coarseness` bits.
fn best_of_each_total(
    goal: &Goal,
    partials: impl IntoIterator<Item = Partial>,
    coarseness: u32,
) -> Vec<Partial> {
    let relevant = match goal.direction {
        Direction::Add => goal.amount,
        Direction::Remove | Direction::Exchange => goal.amount + goal.floor,
    };

    let mut best = BTreeMap::<_, Partial>::new();
    for partial in partials {
        let total = partial.total.only_resources_of(relevant);
        let memory = match coarseness {
            0 => total.memory.0,
            _ => (total.memory.0 / Bytes::gib(1).0) >> coarseness,
        };
        let staying: Vec<_> = partial.staying.iter().copied().map(amounts).collect();
        let amounts = (total.cores >> coarseness, memory, total.gpus);

        // A selection without evictions loses its advantage if a later group adds one.
        let key = (amounts, staying, partial.rank.evicts);

        if best.get(&key).is_none_or(|known| partial.rank < known.rank) {
            best.insert(key, partial);
        }
    }
    best.into_values().collect()
}

/// Merges selections with similar totals until about `limit` remain.
fn thin_out(goal: &Goal, mut partials: Vec<Partial>, limit: usize) -> Vec<Partial> {
    /// Fewer would not cover the range of totals.
    const MIN_PARTIALS: usize = 64;

    for coarseness in 1..u32::BITS {
        if partials.len() <= limit.max(MIN_PARTIALS) {
            break;
        }
        partials = best_of_each_total(goal, partials, coarseness);
    }
    partials
}

fn complete_rank(goal: &Goal, partial: &Partial) -> Rank {
    let moved = match goal.direction {
        Direction::Remove => goal.before.saturating_sub(partial.total),
        Direction::Add | Direction::Exchange => partial.total.saturating_sub(goal.before),
    };
    let is_unneeded = |size: &Capacity| partial.total.saturating_sub(*size).covers(goal.floor);

    Rank {
        keeps_unneeded: partial.staying.iter().any(is_unneeded),
        ..partial.rank + goal.rank_of_total(moved)
    }
}
