//! Alerts: conditions that need an operator's attention, each with a suggested action.
//!
//! These rules run on every status update. [`super::doctor`] adds the checks that need no captain.

mod addons;
mod automation;
mod consistency;
mod deadlines;
pub(super) mod fleet;
mod grants;
pub(super) mod overdue;
mod pools;
mod runs;
mod servers;
mod skipped;
mod vms;
mod zone_risk;

use std::cmp::Reverse;

use jiff::Timestamp;
use pooldeck_model::{
    Hint, Note, ServerName, addon::AddonName, health::FaultKind, host::warning::HostWarningKind,
};
pub use pooldeck_state::store::metadata::AlertTarget;
use pooldeck_state::store::{
    metadata::{AlertId, Severity},
    snapshot::Snapshot,
};

use super::{Health, PoolRow, ServerCondition, ServerRow};

/// The rule that raised an alert. `Display` gives the second half of the [`AlertId`].
#[derive(Debug, Clone, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum AlertKind {
    StoreCorrupt,
    StoreUnreadable,
    StorePermissions,
    StoreFull,
    StoreEmpty,
    LargeWal,
    NoCaptain,
    CaptainClock,
    Failover,
    Stopped,
    Partition,
    Notifications,
    NotificationsLost,
    AuditExport,
    TokenExpiry,
    CaptainCertificate,
    StateBackup,
    Inventory,
    InventoryOutdated,
    SigningKey,
    Sources,
    ProbeOverdue,

    #[strum(to_string = "run-{0}-unreadable")]
    Unreadable(pooldeck_model::RunId),
    Stuck,
    Failed,
    Incomplete,
    Paused,
    Stalled,
    #[strum(to_string = "{0}-blocked")]
    DrainBlocked(ServerName),
    #[strum(to_string = "{0}-waiting")]
    Waiting(ServerName),
    #[strum(to_string = "{0}-cordoned")]
    LeftCordoned(ServerName),

    /// A fault of a pool or of one of its members.
    #[strum(to_string = "{0}")]
    Fault(FaultKind),
    ApiUnreachable,
    NotStarted,
    Quorum,
    ControlPlaneCount,
    ZoneRisk,
    PodsPending,
    HealProposed,
    HealBlocked,
    ScaleProposed,
    ScaleBlocked,
    PatchProposed,
    PatchBlocked,
    PatchOverdue,
    SkippedMembers,
    Gate,
    ReleasedPod,
    MemoryOveruse,
    BelowDesired,
    AboveQuota,
    Certificate,
    CaExpiry,
    KubeletCertificate,
    KubeconfigExpiry,
    Revocation,
    VersionSkew,
    EndOfLife,
    Backup,
    #[strum(to_string = "addon-{0}")]
    Addon(AddonName),
    NetworkPolicy,
    ServingCertificate,
    UnmanagedNode,
    ObjectLimit,

    #[strum(to_string = "{0}")]
    Server(ServerCondition),
    MaintenanceExpired,
    HardwareMismatch,
    #[strum(to_string = "{0}")]
    Host(HostWarningKind),
    NodeProblem,
    Bmc,
    BmcHealth,
    Proxmox,
    Vm,
    ClaimMismatch,
    NewerEpoch,
    DuplicateHost,
    LeftoverConfig,
    OrphanedUnit,
    ClockSkew,
}

impl AlertKind {
    pub const fn area(&self) -> Area {
        match self {
            Self::StoreCorrupt
            | Self::StoreUnreadable
            | Self::StorePermissions
            | Self::StoreFull
            | Self::StoreEmpty
            | Self::LargeWal => Area::Store,
            Self::NoCaptain
            | Self::CaptainClock
            | Self::Failover
            | Self::Stopped
            | Self::Partition
            | Self::TokenExpiry
            | Self::CaptainCertificate
            | Self::NotificationsLost
            | Self::AuditExport
            | Self::Notifications => Area::Captain,
            Self::StateBackup => Area::Backups,
            Self::Inventory | Self::InventoryOutdated | Self::SigningKey | Self::Sources => {
                Area::Inventory
            }
            Self::ProbeOverdue => Area::Probes,
            Self::Unreadable(_)
            | Self::Stuck
            | Self::Failed
            | Self::Incomplete
            | Self::Paused
            | Self::Stalled
            | Self::DrainBlocked(_)
            | Self::LeftCordoned(_)
            | Self::Waiting(_) => Area::Runs,
            Self::Fault(_)
            | Self::ApiUnreachable
            | Self::NotStarted
            | Self::Quorum
            | Self::ControlPlaneCount
            | Self::ZoneRisk
            | Self::PodsPending
            | Self::HealProposed
            | Self::HealBlocked
            | Self::ScaleProposed
            | Self::ScaleBlocked
            | Self::PatchProposed
            | Self::PatchBlocked
            | Self::PatchOverdue
            | Self::SkippedMembers
            | Self::Gate
            | Self::ReleasedPod
            | Self::MemoryOveruse
            | Self::BelowDesired
            | Self::AboveQuota
            | Self::Certificate
            | Self::CaExpiry
            | Self::KubeletCertificate
            | Self::KubeconfigExpiry
            | Self::Revocation
            | Self::VersionSkew
            | Self::EndOfLife
            | Self::Backup
            | Self::Addon(_)
            | Self::NetworkPolicy
            | Self::ServingCertificate
            | Self::UnmanagedNode
            | Self::ObjectLimit => Area::Pools,
            Self::Server(_)
            | Self::MaintenanceExpired
            | Self::HardwareMismatch
            | Self::Host(_)
            | Self::NodeProblem
            | Self::Bmc
            | Self::BmcHealth
            | Self::Proxmox
            | Self::Vm
            | Self::ClaimMismatch
            | Self::NewerEpoch
            | Self::DuplicateHost
            | Self::LeftoverConfig
            | Self::OrphanedUnit
            | Self::ClockSkew => Area::Servers,
        }
    }
}

/// The subsystem that an alert belongs to, in the order that `pooldeck doctor` reports them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Area {
    Store,
    Captain,
    /// Copies of the store on pool members.
    Backups,
    Inventory,
    Probes,
    Runs,
    Pools,
    Servers,
}

impl Area {
    pub fn label(self) -> &'static str {
        self.into()
    }
}

/// A condition that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// Stable for as long as the target and kind stay the same. Acknowledgements refer to it.
    pub id: AlertId,
    pub kind: AlertKind,
    pub health: Health,
    pub target: AlertTarget,
    /// Display name of the target.
    pub subject: String,
    pub message: String,
    /// The condition in two or three words, for a kind that covers several.
    pub headline: Option<&'static str>,
    /// Whether the alert only recommends a better setup. Nothing has failed, and it can last for months.
    pub is_advice: bool,
    /// The operator's next action.
    pub hint: Hint,
    pub since: Option<Timestamp>,
    /// Set while an operator has silenced the alert.
    pub acknowledged: Option<Note>,
}

impl Alert {
    /// Creates an alert with [`Health::Degraded`], which is a warning.
    pub fn new(
        target: AlertTarget,
        kind: AlertKind,
        message: impl Into<String>,
        hint: impl Into<Hint>,
    ) -> Self {
        let subject = target.to_string();
        Self {
            id: AlertId::new(&subject, &kind.to_string()),
            kind,
            health: Health::Degraded,
            target,
            subject,
            message: message.into(),
            headline: None,
            is_advice: false,
            hint: hint.into(),
            since: None,
            acknowledged: None,
        }
    }

    #[must_use]
    pub fn with_health(self, health: Health) -> Self {
        Self { health, ..self }
    }

    #[must_use]
    pub fn with_headline(self, headline: &'static str) -> Self {
        Self {
            headline: Some(headline),
            ..self
        }
    }

    #[must_use]
    pub fn advice(self) -> Self {
        Self {
            is_advice: true,
            ..self
        }
    }

    #[must_use]
    pub fn critical(self) -> Self {
        self.with_health(Health::Down)
    }

    #[must_use]
    pub fn since(self, since: Option<Timestamp>) -> Self {
        Self { since, ..self }
    }

    /// Returns whether the alert describes a consequence, whose cause usually has an alert of its own.
    pub const fn is_symptom(&self) -> bool {
        matches!(
            self.kind,
            AlertKind::Quorum
                | AlertKind::ControlPlaneCount
                | AlertKind::ApiUnreachable
                | AlertKind::HealBlocked
                | AlertKind::Failed
                | AlertKind::Stuck
                | AlertKind::Server(_)
        )
    }

    /// Returns the severity reported to monitoring checks.
    pub fn severity(&self) -> Severity {
        if self.health == Health::Down {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    /// Returns the hint with a separator, for appending to the message.
    pub fn hint_suffix(&self) -> String {
        format!("; {}", self.hint)
    }
}

/// Evaluates every rule. Returns unacknowledged alerts first, each group by descending severity.
pub(super) fn detect(
    snapshot: &Snapshot,
    servers: &[ServerRow],
    pools: &[PoolRow],
    now: Timestamp,
) -> Vec<Alert> {
    let mut alerts = fleet::detect(snapshot, servers);
    alerts.extend(deadlines::detect(snapshot, now));
    alerts.extend(grants::detect(snapshot, now));
    alerts.extend(automation::detect(snapshot, now));
    alerts.extend(vms::detect(snapshot));
    alerts.extend(overdue::detect(snapshot, servers, now));

    for row in pools {
        alerts.extend(pools::detect(snapshot, row, now));
    }
    for row in servers {
        alerts.extend(servers::detect(snapshot, row, now));
    }
    for run in snapshot.runs.values() {
        alerts.extend(runs::detect(snapshot, run, now));
        alerts.extend(runs::left_cordoned(snapshot, run));
    }
    alerts.extend(runs::unreadable(snapshot));
    alerts.extend(consistency::detect(snapshot, servers, now));

    for alert in &mut alerts {
        // An acknowledgement does not cover an alert that has become more severe.
        alert.acknowledged = snapshot
            .acknowledged
            .get(&alert.id)
            .filter(|ack| ack.note.is_active(now) && alert.severity() <= ack.severity)
            .map(|ack| ack.note.clone());
    }

    alerts.sort_by_cached_key(|alert| {
        (
            alert.acknowledged.is_some(),
            Reverse(alert.health),
            alert.is_advice,
            alert.target.clone(),
        )
    });
    alerts
}
