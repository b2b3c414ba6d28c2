//! Lists the totals that combinations of servers add up to, and measures how far each is from an amount.
//!
//! An *amount* is the capacity to add or remove. Its zero resources were not requested, and are ignored.

use std::{cmp::Reverse, collections::BTreeMap};

use pooldeck_model::Capacity;

use super::worker_option::WorkerOption;

/// The most combinations to try. A fleet has few models of server, so only an amount of hundreds of
/// servers needs more.
const BUDGET: usize = 100_000;

/// Some servers and their total.
#[derive(Debug, Clone, Default)]
pub(crate) struct Combination {
    /// Indices into the servers that were combined.
    pub servers: Vec<usize>,
    /// With installed memory.
    pub total: Capacity,
}

/// Returns the best combination for each total up to `amount`, and for the first totals above it.
///
/// The best one has the fewest servers. Only servers that are
/// `eligible` are used. Returns `None` if there are too many totals.
pub(crate) fn around(
    amount: Capacity,
    servers: &[WorkerOption<'_>],
    eligible: impl Fn(&WorkerOption<'_>) -> bool,
) -> Option<Vec<Combination>> {
    let key = |total: Capacity| {
        let requested = total.only_resources_of(amount);
        (requested.cores, requested.memory, total.gpus)
    };

    let mut by_total = BTreeMap::from([(key(Capacity::default()), Combination::default())]);
    let mut budget = BUDGET;
    for (index, server) in servers.iter().enumerate() {
        if !eligible(server) {
            continue;
        }
        budget = budget.checked_sub(by_total.len())?;

        // The improvements are added afterwards, so that no combination has the server twice.
        let mut improvements = Vec::new();
        for smaller in by_total
            .values()
            .filter(|known| !known.total.covers(amount))
        {
            let total = smaller.total + server.capacity;
            let is_better = by_total
                .get(&key(total))
                .is_none_or(|known| smaller.servers.len() + 1 < known.servers.len());
            if is_better {
                let servers = smaller.servers.iter().copied().chain([index]).collect();
                improvements.push((key(total), Combination { servers, total }));
            }
        }
        by_total.extend(improvements);
    }

    by_total.retain(|_, combination| !combination.servers.is_empty());
    Some(by_total.into_values().collect())
}

/// Returns the largest server, the two largest, and so on. These stand in for [`around`] if that finds
/// too many totals.
pub(crate) fn largest_first(servers: &[WorkerOption<'_>]) -> Vec<Combination> {
    let mut by_size: Vec<_> = servers.iter().enumerate().collect();
    by_size.sort_by_key(|(_, server)| Reverse((server.capacity.cores, server.capacity.memory)));

    let mut combinations = Vec::new();
    let mut next = Combination::default();
    for (index, server) in by_size {
        next.servers.push(index);
        next.total = next.total + server.capacity;
        combinations.push(next.clone());
    }
    combinations
}

/// Returns whether `total` differs from `amount` by at most `percent` in each requested resource.
pub(crate) fn is_within(percent: u128, total: Capacity, amount: Capacity) -> bool {
    differences(total, amount)
        .all(|(difference, requested)| difference * 100 <= requested * percent)
}

/// Adds up how much `total` differs from each requested resource, in billionths of that resource.
pub(crate) fn deviation(total: Capacity, amount: Capacity) -> u128 {
    differences(total, amount)
        .map(|(difference, requested)| difference * 1_000_000_000 / requested)
        .sum()
}

/// Pairs each requested resource of `amount` with its difference from `total`, which comes first.
fn differences(total: Capacity, amount: Capacity) -> impl Iterator<Item = (u128, u128)> {
    let pairs: [(u128, u128); 3] = [
        (total.cores.into(), amount.cores.into()),
        (total.memory.0.into(), amount.memory.0.into()),
        (total.gpus.into(), amount.gpus.into()),
    ];
    pairs
        .into_iter()
        .filter(|(_, requested)| *requested > 0)
        .map(|(actual, requested)| (actual.abs_diff(requested), requested))
}
