
use super::Resize;
use crate::fleet::{Bytes, Capacity, SizeChange, Pool};

/// A resize as absolute totals. Relative changes count from the current capacity; an omitted
/// dimension keeps its desired value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResizeTotals {
    pub current: Capacity,
    /// The capacity that the selection must reach.
    pub desired: Capacity,
    /// The desired capacity to store in the pool record.
    pub stored: Capacity,
    pub shrinks: bool,
    /// Describes absolute values that lower a total: `CPUs 96 → 8: shrink by 88`.
    pub implicit_shrinks: Vec<String>,
}

/// Returns whether a relative decrease is at least the pool's whole capacity.
pub(super) fn removes_everything(pool: &Pool, request: &Resize) -> bool {
    let current = pool.capacity();
    let cores = matches!(request.cores, Some(SizeChange::Less(n)) if n >= current.cores);
    cores || matches!(request.memory, Some(SizeChange::Less(n)) if n >= current.memory)
}

impl ResizeTotals {
    /// Returns `None` if the request gives neither cores nor memory.
    pub fn of(pool: &Pool, request: &Resize) -> Option<Self> {
        if request.cores.is_none() && request.memory.is_none() {
            return None;
        }
        let current = pool.capacity();
        let cores = request.cores.map(|change| {
            let total = change.total(current.cores.into());
            u32::try_from(total).unwrap_or(u32::MAX)
        });
        let memory = request.memory.map(|change| Bytes(change.total(current.memory.0)));
        let fewer = lowers(request.cores, pool.desired.cores, current.cores);
        let less = lowers(request.memory, pool.desired.memory, current.memory);
        let mut implicit_shrinks = Vec::new();
        if let (Some(SizeChange::To(to)), true) = (request.cores, fewer) {
            let decrease = current.cores - to;
            implicit_shrinks.push(format!("CPUs {} → {to}: shrink by {decrease}", current.cores));
        }
        if let (Some(SizeChange::To(to)), true) = (request.memory, less) {
            let decrease = Bytes(current.memory.0 - to.0);
            implicit_shrinks.push(format!("memory {} → {to}: shrink by {decrease}", current.memory));
        }
        Some(Self {
            current,
            // Do not make up an existing shortfall in a dimension that was not requested.
            desired: Capacity::new(
                cores.unwrap_or(pool.desired.cores.min(current.cores)),
                memory.unwrap_or(pool.desired.memory.min(current.memory)),
            ),
            stored: Capacity::new(
                cores.unwrap_or(pool.desired.cores),
                memory.unwrap_or(pool.desired.memory),
            ),
            shrinks: fewer || less,
            implicit_shrinks,
        })
    }
}

/// Returns whether a change lowers a total.
///
/// An absolute value must be below both the current and the desired capacity. Repeating a request
/// therefore never removes a server, however oversized the pool is.
fn lowers<T: Ord + Copy + Into<u64>>(change: Option<SizeChange<T>>, desired: T, current: T) -> bool {
    match change {
        Some(SizeChange::To(to)) => to < current && to < desired,
        Some(SizeChange::Less(by)) => by.into() > 0,
        Some(SizeChange::More(_)) | None => false,
    }
}
