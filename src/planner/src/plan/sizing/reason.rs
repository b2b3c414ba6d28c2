//! Says in one line why a selection is the best.

use pooldeck_model::Capacity;

use super::{
    rank::{Direction, Goal},
    select::Choice,
    worker_option::{self, WorkerOption},
};
use crate::plan::format;

/// How many servers of an alternative are named.
const NAMED_SERVERS: usize = 2;

/// Explains the `best` choice, by the first criterion in which the best of the `others` that come as
/// close to the size is worse. Returns `None` if no server moves.
pub(super) fn explain(goal: &Goal, best: &Choice<'_>, others: &[Choice<'_>]) -> Option<String> {
    if best.moved.is_empty() {
        return None;
    }

    let is_as_close = |other: &&Choice<'_>| {
        let (ours, theirs) = (best.rank, other.rank);
        !theirs.keeps_unneeded && theirs.shortfall <= ours.shortfall && theirs.miss <= ours.miss
    };
    let reason = match others.iter().find(is_as_close) {
        Some(next) => compare(best, next),
        None if goal.direction == Direction::Remove => "the closest size".to_owned(),
        None => describe_waste(goal, best),
    };
    Some(format!("selected for {reason}"))
}

fn describe_waste(goal: &Goal, choice: &Choice<'_>) -> String {
    let servers = format::count(choice.moved.len(), "server");
    if goal.direction == Direction::Exchange {
        return format!("the least disruption: {servers} join or leave");
    }

    // Previews show usable memory.
    let added = worker_option::usable_total(&choice.moved).only_resources_of(goal.amount);
    match added.saturating_sub(goal.amount).format_nonzero() {
        Some(surplus) => format!("the least waste: {servers}, {surplus} more than needed"),
        None => format!("the least waste: {servers}, no surplus"),
    }
}

fn compare(best: &Choice<'_>, next: &Choice<'_>) -> String {
    let is_other = |server: &&WorkerOption<'_>| {
        let mut selected = best.moved.iter();
        !selected.any(|selected| selected.name == server.name)
    };
    let others = next.moved.iter().filter(is_other).map(|server| server.name);
    let others = format::list(others, NAMED_SERVERS);
    let (ours, theirs) = (best.rank, next.rank);

    if others.is_empty() {
        return "the closest size".to_owned();
    }
    if ours.harm < theirs.harm {
        return format!("the least harm to workloads; removing {others} would do more");
    }
    if ours.reluctance < theirs.reluctance {
        let gpus = |choice: &Choice<'_>| worker_option::total(&choice.moved).gpus;
        if gpus(best) < gpus(next) {
            return format!("keeping the GPUs of {others}");
        }
        return "removing unschedulable workers and those of a schedule first".to_owned();
    }

    let pods = format::count(ours.evicted as usize, "pod");
    if ours.evicted < theirs.evicted {
        let more = theirs.evicted;
        return format!("the fewest evictions: {pods}, against {more} with {others}");
    }
    if ours.waste < theirs.waste {
        let size: Capacity = worker_option::usable_total(&next.moved);
        let servers = format::count(next.moved.len(), "server");
        return format!(
            "the least waste; with {others}, {servers} with {} would leave",
            format::size(size)
        );
    }
    format!("the fewest evictions: {pods}; {others} would do as well")
}
