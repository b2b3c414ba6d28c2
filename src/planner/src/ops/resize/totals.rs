//! Converts the sizes in a resize request into absolute totals.

use std::cmp::Reverse;

use pooldeck_model::{Bytes, Capacity, Pool, Role, SizeChange};

use super::Resize;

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
        let fewer_cores = lowers(request.cores, pool.desired.cores, current.cores);
        let less_memory = lowers(request.memory, pool.desired.memory, current.memory);
        let fewer_gpus = lowers(request.gpus, pool.desired.gpus, current.gpus);
        let only_gpus = fewer_gpus && !fewer_cores && !less_memory;

        let mut implicit_shrinks = Vec::new();
        if fewer_cores && let Some(SizeChange::To(to)) = request.cores {
            let decrease = current.cores - to;
            implicit_shrinks.push(format!(
                "cores {} → {to}: shrink by {decrease}",
                current.cores
            ));
        }
        if less_memory && let Some(SizeChange::To(to)) = request.memory {
            let decrease = Bytes(current.memory.0 - to.0);
            implicit_shrinks.push(format!(
                "memory {} → {to}: shrink by {decrease}",
                current.memory
            ));
        }
        if fewer_gpus && let Some(SizeChange::To(to)) = request.gpus {
            let decrease = current.gpus - to;
            implicit_shrinks.push(format!(
                "GPUs {} → {to}: shrink by {decrease}",
                current.gpus
            ));
        }

        // These apply to the dimensions that the request omits. An existing shortfall in one of
        // them stays in the record, but this resize does not make it up.
        let mut default_desired = pool.desired.min(current);
        let mut default_stored = pool.desired;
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
        let named = requested_capacity(request, current, Capacity::default());
        let others_follow = (fewer_cores && named.cores > 0) || (less_memory && named.memory.0 > 0);
        if others_follow {
            let gpus = default_desired.gpus.min(gpus_to_keep(pool, request, named));
            default_desired = Capacity::default().with_gpus(gpus);
        }

        Some(Self {
            desired: requested_capacity(request, current, default_desired),
            others_follow,
            stored: requested_capacity(request, current, default_stored),
            shrinks: fewer_cores || less_memory || fewer_gpus,
            only_gpus,
            implicit_shrinks,
        })
    }

    /// Returns the desired capacity for the pool's record, given its capacity `after` the resize.
    pub fn to_store(&self, pool: &Pool, request: &Resize, after: Capacity) -> Capacity {
        if !self.others_follow {
            return self.stored;
        }
        requested_capacity(request, pool.installed_capacity(), self.stored.min(after))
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

/// Applies the request's sizes to `current`, and takes the omitted dimensions from `default`.
fn requested_capacity(request: &Resize, current: Capacity, default: Capacity) -> Capacity {
    let mut capacity = default;
    if let Some(change) = request.cores {
        capacity.cores = saturating_total(change, current.cores);
    }
    if let Some(change) = request.memory {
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

/// Returns whether a change lowers a total.
///
/// An absolute value must be below both the current and the desired capacity. Repeating a request
/// therefore never removes a server, however oversized the pool is.
fn lowers<T: Ord + Copy + Into<u64>>(
    change: Option<SizeChange<T>>,
    desired: T,
    current: T,
) -> bool {
    match change {
        Some(SizeChange::To(to)) => to < current && to < desired,
        Some(SizeChange::Less(by)) => by.into() > 0,
        Some(SizeChange::More(_)) | None => false,
    }
}
