
use super::{
    select::{self, WorkerOption},
    words,
};
use crate::fleet::{Bytes, Capacity, ServerName};

/// Explains why a server was selected. `workers` lists all workers after the change.
pub(super) fn reason_to_add(workers: &[WorkerOption<'_>], name: &ServerName, desired: Capacity) -> String {
    let Some(it) = workers.iter().find(|it| it.name == name) else {
        return "picked by hand".to_owned();
    };
    let added = workers.iter().filter(|other| !other.member).count();
    let total = select::total(workers);
    // An unconstrained dimension has no surplus.
    let surplus = match desired.constraints() {
        (Some(_), Some(_)) => total.saturating_sub(desired),
        (Some(_), None) => Capacity::new(total.saturating_sub(desired).cores, Bytes(0)),
        (None, _) => Capacity::new(0, total.saturating_sub(desired).memory),
    };
    let fit = if added == 1 {
        format!("the closest fit: {} over", words::amount(surplus))
    } else {
        format!(
            "{} over; one of {}, the fewest that do",
            words::amount(surplus),
            words::count(added, "server")
        )
    };
    let alone = |zone: &str| {
        let of = |it: &&WorkerOption<'_>| it.zone == Some(zone);
        workers.iter().filter(of).count() == 1
    };
    match it.zone {
        Some(zone) if workers.len() > 1 && alone(zone) => {
            format!("{fit}; the only one in zone {zone}")
        }
        _ => fit,
    }
}

/// Explains why a server can be removed. `workers` lists those that remain.
pub(super) fn reason_to_remove(workers: &[WorkerOption<'_>], removed: usize) -> String {
    let rest = words::size(select::total(workers));
    if removed == 1 {
        format!("{rest} stay without it")
    } else {
        format!("{rest} stay without these {removed}")
    }
}
