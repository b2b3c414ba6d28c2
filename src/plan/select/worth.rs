
use crate::fleet::{Bytes, Capacity};

/// Typical memory per CPU, used as the exchange rate when a request gives only one dimension.
const MEMORY_PER_CPU: Bytes = Bytes::gib(4);

/// An unrequested dimension weighs this many times less, so it only breaks near-ties.
const UNREQUESTED_DIVISOR: u128 = 64;

/// Puts CPUs and memory on one scale, on which the desired cores and the desired memory weigh the
/// same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::plan) struct CapacityWeights {
    per_cpu: u128,
    per_byte: u128,
}

impl CapacityWeights {
    pub fn of(desired: Capacity) -> Self {
        let (cores, memory) = (u128::from(desired.cores), u128::from(desired.memory.0));
        let usual = u128::from(MEMORY_PER_CPU.0);
        let (per_cpu, per_byte) = match (cores, memory) {
            (0, 0) => (usual, 1),
            (0, memory) => (memory, (memory / usual).max(1) * UNREQUESTED_DIVISOR),
            (cores, 0) => (cores * usual * UNREQUESTED_DIVISOR, cores),
            (cores, memory) => (memory, cores),
        };
        Self { per_cpu, per_byte }
    }

    pub fn score(self, capacity: Capacity) -> u128 {
        u128::from(capacity.cores) * self.per_cpu + u128::from(capacity.memory.0) * self.per_byte
    }

    /// Returns the weighted sum of surplus and shortfall.
    pub fn distance(self, capacity: Capacity, desired: Capacity) -> u128 {
        self.score(capacity.saturating_sub(desired)) + self.score(desired.saturating_sub(capacity))
    }
}
