//! Explains a selection that adds much more than the operator asked for.

use pooldeck_model::Capacity;

use super::{
    combinations::{self, deviation, is_within},
    rank::{Direction, FAR_PERCENT},
    worker_option::{self, WorkerOption},
    workers::WorkerQuery,
};
use crate::plan::format;

/// Says why the added `workers` exceed the request by over a quarter, and gives the closest
/// alternative. Returns `None` if they do not.
pub(crate) fn explain(query: &WorkerQuery<'_, '_>, workers: &[WorkerOption<'_>]) -> Option<String> {
    let change = query.goal(query.desired);
    if change.direction != Direction::Add {
        return None;
    }
    let added: Vec<_> = workers
        .iter()
        .filter(|worker| !worker.member && !query.fixed.contains(worker))
        .copied()
        .collect();

    // The sizes are given as the request gives them: as a total, or as an increase.
    let as_requested = |total: Capacity| {
        total
            .saturating_sub(query.base)
            .only_resources_of(change.amount)
    };
    let requested = as_requested(query.desired);
    let selected = as_requested(worker_option::total(workers));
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

    // The request is met with installed memory, but every screen shows what servers can use.
    let is_total = query.base == Capacity::default();
    let kept = workers.iter().filter(|worker| worker.member && is_total);
    let describe = |total: Capacity, added: &[WorkerOption<'_>]| {
        let hidden = |worker: &WorkerOption<'_>| worker.capacity.saturating_sub(worker.usable);
        let hidden = kept
            .clone()
            .map(hidden)
            .chain(added.iter().map(hidden))
            .sum();
        format::amount(as_requested(total.saturating_sub(hidden)))
    };
    let surplus = format!(
        "this {verb} {} instead of {}",
        describe(worker_option::total(workers), &added),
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

    let servers: Vec<_> = closest
        .servers
        .iter()
        .map(|index| query.movable[*index])
        .collect();
    Some(format!(
        "{surplus}, because {reason}; the closest alternative {verb} {} ({})",
        describe(change.before + closest.total, &servers),
        format::list(servers.iter().map(|server| server.name), 3)
    ))
}
