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
