//! Keeps a selection close to the size that the operator asked for, and explains one that is not.
//!
//! [`workers::choose`] moves as few servers as it can, which may be one far too large server. In that
//! case, this module looks for more servers that come closer.

use std::collections::BTreeSet;

use pooldeck_model::Capacity;

use super::{
    combinations::{self, Combination, deviation, is_within},
    select::{self, WorkerOption},
    workers::{self, Budget, Worker, WorkerQuery, WorkerSelection},
};
use crate::plan::{NearMatch, format};

/// A result that differs from the request by more than this is not what the operator meant.
pub(crate) const FAR_PERCENT: u128 = 25;

/// A shrink drains more servers rather than miss its amount by more than this.
pub(crate) const SHRINK_PERCENT: u128 = 5;

/// What a query asks to add or to remove.
struct Change {
    /// The pool's capacity if no movable server moves.
    before: Capacity,
    amount: Capacity,
    removes: bool,
}

impl Change {
    /// Returns `None` if the query exchanges servers, by raising one resource and lowering another.
    fn of(query: &WorkerQuery<'_, '_>) -> Option<Self> {
        let members = query.movable.iter().filter(|server| server.member);
        let before = select::total(query.fixed.iter().chain(members));

        let amount = match (query.shrinks, before.covers(query.desired)) {
            (false, _) => query.desired.saturating_sub(before),
            (true, true) => before
                .saturating_sub(query.desired)
                .only_resources_of(query.desired)
                .with_gpus(0),
            (true, false) => return None,
        };
        Some(Self {
            before,
            amount,
            removes: query.shrinks,
        })
    }

    /// Ranks a set of moves; lower is better. Of those that are close enough, the smallest wins.
    fn rank(&self, moved: Capacity, servers: usize) -> (u128, usize, u128) {
        let deviation = deviation(moved, self.amount);
        let excess = if self.is_close(moved) { 0 } else { deviation };
        (excess, servers, deviation)
    }

    /// Returns the combinations of the `eligible` servers that rank better than `moved`, best first.
    /// Returns none if `moved` is close enough.
    fn closer_than(
        &self,
        moved: &[WorkerOption<'_>],
        servers: &[WorkerOption<'_>],
        eligible: impl Fn(&WorkerOption<'_>) -> bool,
    ) -> Vec<Combination> {
        let total = select::total(moved);
        if self.is_close(total) {
            return Vec::new();
        }

        let to_beat = self.rank(total, moved.len());
        let rank = |other: &Combination| self.rank(other.total, other.servers.len());
        let mut closer = combinations::around(self.amount, servers, eligible).unwrap_or_default();
        closer.retain(|other| rank(other) < to_beat);
        closer.sort_by_cached_key(rank);
        closer
    }

    fn is_close(&self, moved: Capacity) -> bool {
        let percent = if self.removes {
            SHRINK_PERCENT
        } else {
            FAR_PERCENT
        };
        is_within(percent, moved, self.amount)
    }
}

/// Like [`workers::choose`], but moves more servers if the fewest are far from the requested size.
pub(crate) fn choose<'a>(
    query: &WorkerQuery<'_, 'a>,
) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    let fewest = workers::choose(query)?;
    Ok(match closer_moves(query, &fewest) {
        Some(moves) => WorkerSelection {
            near_match: fewest.near_match,
            ..WorkerSelection::new(&query.goal(query.desired), query.movable, &moves)
        },
        None => fewest,
    })
}

/// Returns moves that come closer to the request than `fewest`, and harm no more pods.
fn closer_moves(
    query: &WorkerQuery<'_, '_>,
    fewest: &WorkerSelection<'_>,
) -> Option<BTreeSet<usize>> {
    let change = Change::of(query)?;
    let moved = moved_servers(query, &fewest.workers);
    let is_near_match = !select::total(&fewest.workers).covers(query.desired);
    if is_near_match {
        return None;
    }

    // These were selected for something that matters more than their size.
    if moved
        .iter()
        .any(|server| server.capacity.gpus > 0 || server.is_restricted || server.unschedulable)
    {
        return None;
    }

    let is_eligible =
        |server: &WorkerOption<'_>| server.member == change.removes && server.capacity.gpus == 0;
    let mut closer = change.closer_than(&moved, query.movable, is_eligible);
    closer.retain(|other| other.disrupted_pods <= fewest.rank.disrupted_pods);

    let goal = query.goal(query.desired);
    let best = closer
        .into_iter()
        .map(|other| BTreeSet::from_iter(other.servers))
        .find(|moves| select::allowed(&goal, query.movable, moves))?;

    // A combination ignores zones and unrequested resources. Improve those, unless that changes the size.
    let requested_total = |moves: &BTreeSet<usize>| {
        let total = select::total(moves.iter().map(|index| &query.movable[*index]));
        total.only_resources_of(change.amount).with_gpus(total.gpus)
    };
    let balanced = select::improve_by_swaps(&goal, query.movable, best.clone());
    if requested_total(&balanced) == requested_total(&best) {
        return Some(balanced);
    }
    Some(best)
}

/// Applies the rule of [`choose`] to automation: returns spares within `budget` that provide `amount`
/// with less surplus than `selected`, if that is far too large. Of equal spares, it takes the first.
pub(crate) fn closer_spares<'a>(
    amount: Capacity,
    selected: &[Worker<'a>],
    spares: &[Worker<'a>],
    budget: Budget,
) -> Option<Vec<Worker<'a>>> {
    let options = |servers: &[Worker<'a>]| -> Vec<_> {
        servers
            .iter()
            .map(|(name, usable)| WorkerOption::spare(name, *usable))
            .collect()
    };
    let change = Change {
        before: Capacity::default(),
        amount,
        removes: false,
    };

    change
        .closer_than(&options(selected), &options(spares), |_| true)
        .into_iter()
        .filter(|other| other.total.covers(amount) && other.servers.len() <= budget.servers)
        .map(|other| {
            other
                .servers
                .iter()
                .map(|index| spares[*index])
                .collect::<Vec<_>>()
        })
        .find(|added| {
            budget
                .room
                .covers(added.iter().map(|(_, usable)| *usable).sum())
        })
}

/// Returns the movable servers that join or leave if the pool is to have `workers`.
fn moved_servers<'a>(
    query: &WorkerQuery<'_, 'a>,
    workers: &[WorkerOption<'_>],
) -> Vec<WorkerOption<'a>> {
    let selected: BTreeSet<_> = workers.iter().map(|worker| worker.name).collect();
    query
        .movable
        .iter()
        .filter(|server| server.member != selected.contains(server.name))
        .copied()
        .collect()
}

/// Says why the added `workers` exceed the request by over a quarter, and gives the closest
/// alternative. Returns `None` if they do not.
pub(crate) fn explain_surplus(
    query: &WorkerQuery<'_, '_>,
    workers: &[WorkerOption<'_>],
) -> Option<String> {
    let change = Change::of(query).filter(|change| !change.removes)?;
    let added = moved_servers(query, workers);

    // The sizes are given as the request gives them: as a total, or as an increase.
    let as_requested = |total: Capacity| {
        total
            .saturating_sub(query.base)
            .only_resources_of(change.amount)
    };
    let requested = as_requested(query.desired);
    let selected = as_requested(select::total(workers));
    if added.is_empty() || is_within(FAR_PERCENT, selected, requested) {
        return None;
    }

    let reason = if added.iter().any(|server| server.capacity.gpus > 0) {
        "it takes as few GPU servers as it can"
    } else if added.iter().any(|server| server.is_restricted) {
        "servers that the pool's scope has used before come first"
    } else {
        "no closer set of spares is enough"
    };
    let verb = if query.base == Capacity::default() {
        "gives"
    } else {
        "adds"
    };
    let surplus = format!(
        "this {verb} {} instead of {}",
        format::amount(selected),
        format::amount(requested)
    );

    let Some(others) = combinations::around(change.amount, query.movable, |server| !server.member)
    else {
        return Some(format!("{surplus}, because {reason}"));
    };
    let closest = others
        .into_iter()
        .filter(|other| !as_requested(change.before + other.total).covers(selected))
        .min_by_key(|other| deviation(other.total, change.amount));
    let Some(closest) = closest else {
        return Some(format!("{surplus}, because no spare is smaller"));
    };

    let names = closest
        .servers
        .iter()
        .map(|index| query.movable[*index].name);
    Some(format!(
        "{surplus}, because {reason}; the closest alternative {verb} {} ({})",
        format::amount(as_requested(change.before + closest.total)),
        format::list(names, 3)
    ))
}
