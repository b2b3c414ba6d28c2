//! The content of a plan's preview.

use pooldeck_model::{Capacity, FleetLabel, PoolName, Role, ServerName, error::Diagnostic};
use serde::{Deserialize, Serialize};

use super::pods::{Allocatable, PodImpact};

/// What the operator reviews before confirming. The captain checks it again at confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanSummary {
    /// Verb, object and count: `grow web by 2 servers`.
    pub title: String,
    pub fleet: FleetLabel,
    /// Servers that join the pool.
    pub incoming: Vec<MemberChange>,
    /// Servers that leave the pool.
    pub outgoing: Vec<MemberChange>,
    /// Total worker capacity before the run.
    pub before: Capacity,
    /// Total worker capacity after the run.
    pub after: Capacity,
    /// Requested worker capacity, with installed memory. A zero component is unconstrained.
    pub desired: Capacity,
    /// Set by a plan that creates or resizes a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allocatable: Option<Allocatable>,
    pub quorum: Quorum,
    /// The run stops etcd members, and etcd's own member list shows that it keeps quorum meanwhile.
    pub keeps_quorum: bool,
    /// A fault of the pool may keep evicted pods from starting, even where they fit.
    pub pods_may_not_start: bool,
    /// Failures that the control planes tolerate after the run, such as `1 control-plane failure`.
    pub survives: Vec<String>,
    /// Losses, outages and blockers, other than those of individual pods.
    pub warnings: Vec<Warning>,
    /// What a failure or cancellation reverts, and where the point of no return is.
    pub rollback: Vec<String>,
    /// Impact on the pods of drained nodes.
    pub pods: PodImpact,
    /// Enabled servers that could not be selected.
    pub excluded: Vec<ExcludedServer>,
    /// Risks that could not be assessed.
    pub unknown: Vec<String>,
    /// Why a request to shrink removes no server.
    pub cannot_shrink: Option<Diagnostic>,
    /// Advice to read before confirming. Unlike a warning, a new one does not invalidate the plan.
    pub cautions: Vec<String>,
    /// Cautions that are not stored with the run: those about the data of other pools, which a later
    /// token must not read, and the one about an emergency stop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preview_cautions: Vec<String>,
    /// What the run is meant to do, beyond its title, such as `installs metallb 0.15.2`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
    /// Background information, such as repositories and reservations.
    pub notes: Vec<String>,
    /// An alternative that is closer or changes fewer servers, and falls up to 5% short.
    pub near_match: Option<NearMatch>,
    pub confirm: Confirmation,
}

impl PlanSummary {
    /// Explains why the usable memory is below the request, if it is. `installed` is the pool's
    /// capacity after the run, with installed memory.
    pub(crate) fn note_usable_memory(&mut self, installed: Capacity) {
        let (installed, usable) = (installed.memory, self.after.memory);
        if usable < self.desired.memory && usable.to_string() != installed.to_string() {
            self.effects
                .push(format!("{installed} installed, {usable} usable"));
        }
    }

    pub fn warn(&mut self, kind: WarningKind, subject: &impl ToString, message: impl Into<String>) {
        self.warnings.push(Warning {
            kind,
            subject: subject.to_string(),
            message: message.into(),
        });
    }

    pub fn warnings_of(&self, kind: WarningKind) -> impl Iterator<Item = &Warning> {
        self.warnings
            .iter()
            .filter(move |warning| warning.kind == kind)
    }

    fn messages(&self, kind: WarningKind) -> impl Iterator<Item = String> {
        self.warnings_of(kind)
            .map(|warning| warning.message.clone())
    }

    /// Describes temporary outages.
    pub fn disruptions(&self) -> Vec<String> {
        self.messages(WarningKind::Disruption).collect()
    }

    /// Describes all permanent losses, naming at most `limit` pods of each kind.
    pub fn all_lost(&self, limit: usize) -> Vec<String> {
        let lost = self
            .messages(WarningKind::ServiceLoss)
            .chain(self.messages(WarningKind::DataLoss))
            .chain(self.messages(WarningKind::ForeignWorkload));
        lost.chain(self.pods.lost(limit)).collect()
    }

    /// Describes everything that blocks the run, naming at most `limit` pods per budget.
    pub fn all_blocked(&self, limit: usize) -> Vec<String> {
        let blocked = self.messages(WarningKind::Blocked);
        blocked.chain(self.pods.blocked(limit)).collect()
    }
}

/// A consequence that the operator accepts by confirming the plan.
///
/// A warning that appears between preview and confirmation invalidates the confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    pub kind: WarningKind,
    /// The server, pool, workload or budget concerned.
    pub subject: String,
    /// For display only.
    pub message: String,
}

impl Warning {
    /// Identifies the warning in plan IDs and comparisons, independently of its wording.
    pub(crate) fn key(&self) -> (WarningKind, &str) {
        (self.kind, &self.subject)
    }
}

/// What a [`Warning`] is about, in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WarningKind {
    /// Pods stop and are not rescheduled.
    ServiceLoss,
    /// Data is deleted permanently.
    DataLoss,
    /// A process that pooldeck did not start may break.
    ForeignWorkload,
    /// A temporary outage, such as API downtime, or exposure to one.
    Disruption,
    /// The run cannot finish until the operator acts.
    Blocked,
}

/// A server that joins or leaves a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    pub server: ServerName,
    pub role: Role,
    pub capacity: Capacity,
    /// Why this server was selected.
    pub reason: String,
    /// The pool that a joining server last left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_pool: Option<PoolName>,
}

impl MemberChange {
    /// Returns `, previously in web`, or nothing without a previous pool.
    pub fn origin_suffix(&self) -> String {
        let pool = self.previous_pool.as_ref();
        pool.map_or_else(String::new, |pool| format!(", previously in {pool}"))
    }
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
    /// For example `3 servers give 192 GiB of 200 GiB`.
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
