
use super::state::ControllerState;
use crate::{
    fleet::{Capacity, ServerName},
    store::StoreError,
};

/// Kernels reserve different amounts of memory, so a small difference is not a hardware change.
const MEMORY_TOLERANCE_PERCENT: u64 = 2;

impl ControllerState {
    /// Updates a member's stored capacity after a hardware change. Skipped while a run is changing
    /// the pool, because its plan was confirmed with the old capacity.
    pub(super) fn sync_capacity(&mut self, server: &ServerName, probed: Capacity) -> Result<(), StoreError> {
        // Zero means that the probe could not read the value.
        if probed.cores == 0 || probed.memory.0 == 0 {
            return Ok(());
        }
        let fleet = &self.snapshot.fleet;
        let Some(pool) = fleet.pool_of(server) else {
            return Ok(());
        };
        let differs = |stored: Capacity| {
            let (stored, memory) = (stored.cores, stored.memory.0);
            stored != probed.cores || memory / 100 * MEMORY_TOLERANCE_PERCENT < memory.abs_diff(probed.memory.0)
        };
        let is_busy = || pool.members.keys().any(|it| fleet.busy.contains_key(it));
        let member = pool.members.get(server);
        if !member.is_some_and(|it| differs(it.capacity)) || is_busy() {
            return Ok(());
        }
        let mut pool = pool.clone();
        if let Some(member) = pool.members.get_mut(server) {
            member.capacity = probed;
        }
        self.write_pool(&pool)
    }
}
