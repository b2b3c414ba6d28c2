//! Lists a running captain under a key that expires with its own etcd lease.

use std::time::{Duration, Instant};

use etcd_client::{Txn, TxnOp};

use super::{
    layout::{CAPTAINS, encode},
    replica::{Replica, put_with_lease},
};
use crate::store::{StoreError, failover::CaptainProcess};

/// How often the presence key's lease is extended.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// This process's entry in the list of running captains.
#[derive(Default)]
pub struct Presence {
    /// The entry that etcd should have, or `None` to remove it.
    pub wanted: Option<CaptainProcess>,
    published: Option<Published>,
}

/// The entry that etcd has.
struct Published {
    captain: CaptainProcess,
    /// The ID of the etcd lease that the entry expires with.
    lease: i64,
    extended_at: Instant,
}

impl Presence {
    /// Returns whether the entry must be written or removed, or its lease extended.
    pub fn is_due(&self) -> bool {
        match &self.published {
            Some(published) => {
                Some(&published.captain) != self.wanted.as_ref()
                    || published.extended_at.elapsed() >= REFRESH_INTERVAL
            }
            None => self.wanted.is_some(),
        }
    }

    /// Makes etcd match `wanted`, and extends the lease.
    pub fn publish(&mut self, replica: &Replica) -> Result<(), StoreError> {
        let key = |lease: i64| replica.keys.of(&format!("{CAPTAINS}{lease:016x}"));
        let write = |operation| replica.connection.write(&Txn::new().and_then([operation]));

        let Some(wanted) = &self.wanted else {
            if let Some(published) = self.published.take() {
                write(TxnOp::delete(key(published.lease), None))?;
            }
            return Ok(());
        };

        // etcd deletes the entry when its lease expires, so a new lease needs a new entry.
        let (lease, is_current) = match &self.published {
            Some(published) if replica.extend_lease(published.lease)? => {
                (published.lease, published.captain == *wanted)
            }
            _ => (replica.grant_lease()?, false),
        };
        if !is_current {
            write(put_with_lease(key(lease), encode(wanted)?, lease))?;
        }

        self.published = Some(Published {
            captain: wanted.clone(),
            lease,
            extended_at: Instant::now(),
        });
        Ok(())
    }
}
