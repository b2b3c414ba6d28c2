
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    claim::Claim,
    id::{MachineId, RunId},
    name::PoolName,
    observed::Facts,
};

/// Records that a server left a pool without verified cleanup. The server cannot join a pool until
/// it is cleaned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingCleanup {
    /// The pool it left.
    pub pool: PoolName,
    /// The machine to clean. The record does not apply to a replacement with the same name.
    pub machine: MachineId,
    /// The run that removed it.
    pub run: RunId,
    pub since: Timestamp,
    pub reason: String,
    /// Its node CIDR, which stays reserved because its pods may still be running.
    #[serde(default)]
    pub cidr_index: Option<u16>,
}

impl PendingCleanup {
    /// Returns whether a later run claimed the server and a kubelet is running on it.
    ///
    /// In a recovered or restored store, this record can predate the server's current membership.
        pub fn may_be_obsolete(&self, facts: &Facts) -> bool {
        let later = |claim: &Claim| claim.is_later_than(self.run);
        facts.claim.as_ref().is_some_and(later) && facts.runs_kubelet()
    }
}
