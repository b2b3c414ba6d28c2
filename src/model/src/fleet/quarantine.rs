//! The record that keeps a replaced server out of all pools.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Capacity, PoolName, RunId};

/// Lasts until `server return`. The server stays a pool member until its Node is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The pool in which it was replaced.
    pub pool: PoolName,
    pub run: RunId,
    pub since: Timestamp,
    /// Capacity that is still to be replaced, because one of several replacements failed to join.
    pub missing: Capacity,
}

impl Quarantine {
    /// For example `replaced in web; see run 7`.
    pub fn reason(&self) -> String {
        format!("replaced in {}; see run {}", self.pool, self.run)
    }
}
