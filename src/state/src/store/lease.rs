//! Lease state transitions, shared by the SQLite and in-memory backends.

use std::time::Duration;

use pooldeck_model::Epoch;

use super::{LEASE_TTL, Lease, StoreError, host::BootTime};

/// The stored lease. Epoch 0 means that it was never held.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LeaseRecord {
    /// Incremented on every acquisition.
    pub epoch: Epoch,
    pub holder: String,
    /// Time of the last acquisition or renewal; `None` once released.
    pub renewed: Option<BootTime>,
}

impl LeaseRecord {
    /// Returns the lease for a new holder, or `None` if it is still held.
    pub fn acquire(&self, holder: &str, now: BootTime) -> Option<Self> {
        if self.is_held(&now) {
            return None;
        }
        Some(Self {
            epoch: Epoch(self.epoch.0 + 1),
            holder: holder.to_owned(),
            renewed: Some(now),
        })
    }

    /// Extends the lease. An expired lease can be renewed as long as no later epoch exists.
    pub fn renew(&self, epoch: Epoch, now: BootTime) -> Result<Self, StoreError> {
        self.fence(epoch)?;
        Ok(Self {
            renewed: Some(now),
            ..self.clone()
        })
    }

    /// Returns the released lease, or `None` if `epoch` does not hold it.
    pub fn resign(&self, epoch: Epoch) -> Option<Self> {
        self.fence(epoch).ok()?;
        Some(Self {
            renewed: None,
            ..self.clone()
        })
    }

    /// Returns an unheld lease with at least `epoch`, or `None` if the lease is still held.
    pub fn restored(&self, epoch: Epoch, now: &BootTime) -> Option<Self> {
        if self.is_held(now) {
            return None;
        }
        Some(Self {
            epoch: epoch.max(self.epoch),
            holder: String::new(),
            renewed: None,
        })
    }

    /// Fails unless `epoch` holds the lease.
    pub fn fence(&self, epoch: Epoch) -> Result<(), StoreError> {
        if epoch == self.epoch && self.renewed.is_some() {
            return Ok(());
        }
        Err(StoreError::Fenced {
            current: self.epoch,
            stale: epoch,
        })
    }

    /// Returns the lease as a reader sees it, or `None` if it was never held.
    pub fn status(&self, now: &BootTime) -> Option<Lease> {
        (self.epoch > Epoch(0)).then(|| Lease {
            epoch: self.epoch,
            holder: self.holder.clone(),
            age: self.age(now),
        })
    }

    fn is_held(&self, now: &BootTime) -> bool {
        self.age(now) <= LEASE_TTL
    }

    /// Returns the time since the last renewal, or the maximum if the lease was released or is from
    /// an earlier boot, which its holder cannot have survived.
    fn age(&self, now: &BootTime) -> Duration {
        match &self.renewed {
            Some(renewed) if renewed.boot == now.boot => now.uptime.saturating_sub(renewed.uptime),
            _ => Duration::MAX,
        }
    }
}
