//! Converts the sizes in a resize request into absolute totals, with installed memory.

use std::cmp::Reverse;

use pooldeck_model::{Bytes, Capacity, Pool, Role, SizeChange};

use super::Resize;

/// A decrease of memory is rounded up by at most this much, which is about what a kernel keeps.
const DECREASE_ROUNDING_PERCENT: u64 = 4;

const GB: u64 = 1_000_000_000;

/// A resize as absolute totals. Relative changes count from the current capacity. An omitted
/// dimension keeps its desired value when the pool grows, and follows the others when it shrinks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResizeTotals {
    /// The capacity that the selection must reach.
    pub desired: Capacity,
    /// The desired capacity to store in the pool record, before omitted dimensions follow.
    stored: Capacity,
    /// Whether the omitted dimensions fall to what the remaining workers have.
    pub others_follow: bool,
    /// Whether any total is lowered, which allows workers to be removed.
    pub shrinks: bool,
    /// Only the GPUs are lowered, so workers without any stay.
    pub only_gpus: bool,
    /// Describes absolute values that lower a total: `cores 96 → 8: shrink by 88`.
    pub implicit_shrinks: Vec<String>,
}

impl ResizeTotals {
    /// Returns `None` if the request gives no size.
    pub fn of(pool: &Pool, request: &Resize) -> Option<Self> {
        if request.cores.is_none() && request.memory.is_none() && request.gpus.is_none() {
            return None;
        }

        let current = pool.installed_capacity();
        let decrease = requested_decrease(pool, request);
        let fewer_cores = decrease.cores > 0;
        let less_memory = decrease.memory.0 > 0;
        let fewer_gpus = decrease.gpus > 0;
        let only_gpus = fewer_gpus && !fewer_cores && !less_memory;

        // These apply to the dimensions that the request omits. An existing shortfall in one of
        // them stays in the record, but this resize does not make it up.
        let mut default_stored = pool.base_size().minimum();
        let mut default_desired = default_stored.min(current);
        if only_gpus {
            // Only GPU servers leave, and their cores and memory leave with them.
            let others = pool
                .workload_nodes()
                .map(|(name, _)| pool.members[name].installed_capacity())
                .filter(|capacity| capacity.gpus == 0);
            default_desired = default_desired.min(others.sum());
            default_stored = default_desired;
        }

        // A total of zero only drops the requirement for that resource, so the others must keep theirs.
        let named = requested_capacity(pool, request, Capacity::default());
        let others_follow = (fewer_cores && named.cores > 0) || (less_memory && named.memory.0 > 0);
        if others_follow {
            let gpus = default_desired.gpus.min(gpus_to_keep(pool, request, named));
            default_desired = Capacity::default().with_gpus(gpus);
        }

        Some(Self {
            desired: requested_capacity(pool, request, default_desired),
            others_follow,
            stored: requested_capacity(pool, request, default_stored),
            shrinks: fewer_cores || less_memory || fewer_gpus,
            only_gpus,
            implicit_shrinks: describe_implicit_shrinks(request, current, decrease),
        })
    }

    /// Returns the desired capacity for the pool's record, given its capacity `after` the resize.
    ///
    /// An omitted resource falls with a named one, even if the pool grows. A pool that wants 24 cores and
    /// 96 GiB may be down to 8 cores for the night. After `--cores 16`, it wants 64 GiB.
    pub fn to_store(&self, pool: &Pool, request: &Resize, after: Capacity) -> Capacity {
        let named = requested_capacity(pool, request, Capacity::default()).with_gpus(0);
        let lowers_base = !named.covers(pool.base_size().minimum().only_resources_of(named));
        if !self.others_follow && !lowers_base {
            return self.stored;
        }
        requested_capacity(pool, request, self.stored.min(after))
    }
}

/// Returns the GPUs that remain if the pool shrinks to `size` and its GPU workers are the last to go.
fn gpus_to_keep(pool: &Pool, request: &Resize, size: Capacity) -> u32 {
    let mut workers: Vec<_> = pool.with_role(Role::Worker).collect();
    workers.sort_by_key(|(name, worker)| {
        (
            !request.remove.contains(*name),
            worker.capacity.gpus,
            Reverse(worker.capacity.cores),
        )
    });

    let mut remaining = pool.installed_capacity();
    for (_, worker) in workers {
        let without = remaining.saturating_sub(worker.installed_capacity());
        if without.covers(size) {
            remaining = without;
        }
    }
    remaining.gpus
}

/// Describes the totals of `request` that lower the pool's `current` capacity.
fn describe_implicit_shrinks(
    request: &Resize,
    current: Capacity,
    decrease: Capacity,
) -> Vec<String> {
    let mut shrinks = Vec::new();
    if decrease.cores > 0
        && let Some(SizeChange::To(to)) = request.cores
    {
        shrinks.push(format!(
            "cores {} → {to}: shrink by {}",
            current.cores, decrease.cores
        ));
    }
    if decrease.memory.0 > 0
        && let Some(SizeChange::To(to)) = request.memory
    {
        shrinks.push(format!(
            "memory {} → {to}: shrink by {}",
            current.memory, decrease.memory
        ));
    }
    if decrease.gpus > 0
        && let Some(SizeChange::To(to)) = request.gpus
    {
        shrinks.push(format!(
            "GPUs {} → {to}: shrink by {}",
            current.gpus, decrease.gpus
        ));
    }
    shrinks
}

/// Applies the request's sizes to the pool, and takes the omitted dimensions from `default`.
fn requested_capacity(pool: &Pool, request: &Resize, default: Capacity) -> Capacity {
    let current = pool.installed_capacity();

    let mut capacity = default;
    if let Some(change) = request.cores {
        capacity.cores = saturating_total(change, current.cores);
    }
    if let Some(change) = memory_change(pool, request) {
        capacity.memory = Bytes(change.total(current.memory.0));
    }
    if let Some(change) = request.gpus {
        capacity.gpus = saturating_total(change, current.gpus);
    }
    capacity
}

fn saturating_total(change: SizeChange<u32>, current: u32) -> u32 {
    u32::try_from(change.total(current.into())).unwrap_or(u32::MAX)
}

/// Returns the request's memory as installed memory, even if the operator copied a usable figure from
/// the screen.
fn memory_change(pool: &Pool, request: &Resize) -> Option<SizeChange<Bytes>> {
    let change = request.memory?;
    match change {
        // The pool's own figure means "unchanged". In a large pool, it is several servers below the
        // installed one.
        SizeChange::To(total)
            if total.0.abs_diff(pool.capacity().memory.0) <= Bytes::gib(1).0 / 2 =>
        {
            Some(SizeChange::To(total.max(pool.installed_capacity().memory)))
        }

        SizeChange::Less(amount) => Some(SizeChange::Less(installed_decrease(pool, amount))),
        SizeChange::To(_) | SizeChange::More(_) => Some(change),
    }
}

/// Converts a decrease to installed memory, if it describes whole workers in another way. `-125GiB` and
/// `-128GB` both mean a worker with 128 GiB, or two with 64 GiB.
fn installed_decrease(pool: &Pool, Bytes(amount): Bytes) -> Bytes {
    let step = pool
        .with_role(Role::Worker)
        .map(|(_, worker)| worker.installed_capacity().memory.0)
        .fold(0, greatest_common_divisor);

    // Memory modules are labelled in GB, but their sizes are GiB.
    let as_labelled = (amount / GB).saturating_mul(Bytes::gib(1).0);
    if amount.is_multiple_of(GB) && as_labelled.is_multiple_of(step) {
        return Bytes(as_labelled);
    }

    match amount.checked_next_multiple_of(step) {
        Some(rounded) if rounded - amount <= amount / 100 * DECREASE_ROUNDING_PERCENT => {
            Bytes(rounded)
        }
        _ => Bytes(amount),
    }
}

fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 {
        a
    } else {
        greatest_common_divisor(b, a % b)
    }
}

/// Returns how much of each resource the request asks to remove, with installed memory.
pub(super) fn requested_decrease(pool: &Pool, request: &Resize) -> Capacity {
    let current = pool.installed_capacity();
    let totals = requested_capacity(pool, request, current);

    // Servers are whole, so a pool is larger than its last request. Repeating that request must not
    // remove the surplus, and neither must a request that adds another resource.
    let previous = pool.base_size().minimum();
    let is_repeated = requested_capacity(pool, request, previous) == previous;
    let mut decrease = current.saturating_sub(totals);
    if is_repeated || !current.covers(totals) {
        decrease = decrease.only_resources_of(previous.saturating_sub(totals));
    }

    // A total of zero is no minimum. It lowers only a resource that has one.
    let has_minimum = totals + previous;
    decrease = decrease.only_resources_of(has_minimum.with_gpus(current.gpus));

    let mut relative = request.relative_decrease();
    if let Some(SizeChange::Less(memory)) = memory_change(pool, request) {
        relative.memory = memory;
    }
    decrease.max(relative)
}

/// Like [`requested_decrease`], without the totals that only set a minimum: zero, or one that is given
/// beside a relative decrease.
pub(super) fn amount_to_remove(pool: &Pool, request: &Resize) -> Capacity {
    let mut stated = request.relative_decrease();
    if stated == Capacity::default() {
        stated = requested_capacity(pool, request, Capacity::default());
    }
    requested_decrease(pool, request).only_resources_of(stated)
}
