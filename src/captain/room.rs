
use std::time::Duration;

use tokio::time::interval;

use super::{ExitReason, buffer::CacheWriter, life, owner::Controller, process::ShutdownSignals};
use crate::{
    cluster::ClusterApi,
    ssh::Transport,
    store::{FREE_TO_COMMIT, FREE_TO_START, Store, StoreError},
};

/// How often a full or locked store is retried.
pub const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns a one-line warning if the store has too little free space to start new work.
pub fn low_disk_warning(store: &dyn Store) -> Option<String> {
    let free = store.free_bytes().filter(|free| *free < FREE_TO_START)?;
    let full = StoreError::Full {
        location: store.location(),
        free_mb: free / 1_000_000,
    };
    full.to_string().lines().next().map(str::to_owned)
}

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Renews the lease. A locked store is harmless: no other controller can take the lease either.
    pub(super) fn renew_lease(&self) -> Result<(), StoreError> {
        match self.state.store.renew(self.state.epoch) {
            Err(StoreError::Busy) => Ok(()),
            renewed => renewed,
        }
    }

    /// Publishes only heartbeats until the store has space again. Step tasks that report meanwhile
    /// are aborted; the next epoch reattaches to their units, as after a crash.
    ///
    /// # Errors
    /// Returns `reason` once space is available. The epoch must end because events may have been
    /// lost.
    pub(super) async fn wait_for_disk_space(
        mut self,
        reason: StoreError,
        signals: &mut ShutdownSignals,
    ) -> Result<ExitReason, StoreError> {
        let mut retry = interval(STORE_RETRY_INTERVAL);
        // Discard buffered observations, so that the next epoch sees the same changes and reacts to
        // them.
        self.cache = CacheWriter::default();
        loop {
            let input = tokio::select! {
                biased;
                () = signals.recv() => return Ok(ExitReason::Terminated),
                _ = retry.tick() => None,
                input = self.receiver.recv() => input,
            };
            if input.is_some() {
                continue;
            }
            let store = self.state.store.as_ref();
            if let Err(error @ StoreError::Fenced { .. }) = store.renew(self.state.epoch) {
                return Ok(ExitReason::Fenced(error.to_string()));
            }
            let now = self.now();
            let heartbeat = self.heartbeat(now);
            self.cache.heartbeat(&heartbeat);
            // If this fails too, clients see the previous heartbeat and its age.
            drop(self.cache.flush(store));
            if store.free_bytes().is_none_or(|free| FREE_TO_COMMIT <= free) {
                return Err(reason);
            }
            let idle = life::is_idle(&self.state, self.options.idle_after, now);
            if self.options.until_idle && idle {
                return Ok(ExitReason::Idle);
            }
        }
    }
}
