//! The content of a plan's preview.

use serde::{Deserialize, Serialize};

use super::pods::PodImpact;
use crate::model::{Capacity, Role, ServerName};

/// What the operator reviews before confirming. The captain checks it again at confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanSummary {
    /// Verb, object and count: `grow web by 2 servers`.
    pub title: String,
    /// Servers that join the pool.
    pub incoming: Vec<MemberChange>,
    /// Servers that leave the pool.
    pub outgoing: Vec<MemberChange>,
    /// Total worker capacity before the run.
    pub before: Capacity,
    /// Total worker capacity after the run.
    pub after: Capacity,
    /// Requested worker capacity. A zero component is unconstrained.
    pub desired: Capacity,
    /// The pool's previous desired capacity.
    pub desired_before: Capacity,
    pub quorum: Quorum,
    /// Permanent losses other than individual pods, most severe first.
    pub lost: Vec<String>,
    /// Conditions that block the run, other than individual pods.
    pub blocked: Vec<String>,
    /// Impact on the pods of drained nodes.
    pub pods: PodImpact,
    /// Enabled servers that could not be selected.
    pub excluded: Vec<ExcludedServer>,
    /// Risks that could not be assessed.
    pub unknown: Vec<String>,
    /// Why a request to shrink removes no server.
    pub cannot_shrink: Option<String>,
    /// Background information, such as repositories and reservations.
    pub notes: Vec<String>,
    /// An alternative that changes fewer servers and falls up to 5% short.
    pub near_match: Option<NearMatch>,
    pub confirm: Confirmation,
}

impl PlanSummary {
    /// Describes all permanent losses, naming at most `limit` pods of each kind.
    pub fn all_lost(&self, limit: usize) -> Vec<String> {
        let lost = self.lost.iter().cloned();
        lost.chain(self.pods.lost(limit)).collect()
    }

    /// Describes everything that blocks the run, naming at most `limit` pods per budget.
    pub fn all_blocked(&self, limit: usize) -> Vec<String> {
        let blocked = self.blocked.iter().cloned();
        blocked.chain(self.pods.blocked(limit)).collect()
    }
}

/// A server that joins or leaves a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    pub server: ServerName,
    pub role: Role,
    pub capacity: Capacity,
    /// Why this server was selected.
    pub reason: String,
    /// Up to which point the change can be rolled back.
    pub rollback: String,
}

/// A server that could not be selected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedServer {
    pub server: ServerName,
    pub reason: String,
}

/// Control-plane counts as `(healthy, total)`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub before: (u8, u8),
    /// At the worst point of the run.
    pub lowest: (u8, u8),
    pub after: (u8, u8),
}

/// A set of workers that falls slightly short of the request. `--accept-less` selects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NearMatch {
    /// The workers that would be in the pool.
    pub servers: Vec<ServerName>,
    pub capacity: Capacity,
    /// For example `3 servers give 188.1 of 192 GiB`.
    pub text: String,
}

/// How a plan is confirmed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Confirmation {
    /// `Y`, or `--yes`.
    #[default]
    Yes,
    /// The operator types a name, or passes `--confirm NAME`.
    TypeName {
        name: String,
        /// Why a key press is not enough.
        reason: String,
    },
}
