//! The kinds of stored entries. Each declares who may read it and how `recover` restores it.

use strum::IntoEnumIterator;

/// The kind of a record or cache entry, which is the first segment of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumString, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub enum RecordKind {
    Inventory,
    Stop,
    Settings,
    Addons,
    Failover,
    Recovered,
    Migrated,
    Demo,
    Notifications,
    Pool,
    Server,
    Vm,
    Maintenance,
    Quarantine,
    Acknowledged,
    Run,
    Command,
    Started,
    Audit,
    Incident,
    Token,
    Quota,
    Kubeconfig,
    Grant,
    Captain,
    Reader,
    Bmc,
    Line,
    Logs,
    Usage,
    PoolUsage,
}

/// The API tokens that may read an entry. A token without a scope counts as having every pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Nobody,
    /// Every token. Parts that concern other pools are redacted.
    Everyone,
    /// Tokens without a scope.
    Unscoped,
    /// Tokens that can see the pool, server, run or alert that the rest of the key names.
    Pool,
    Server,
    Run,
    Alert,
    /// As for the key in the rest of this key, or everyone if that is `fleet`.
    Subject,
    /// The token that submitted the command, even among tokens without a scope.
    Submitter,
    /// The token that acted, and tokens without a scope. For an automatic action, also the tokens
    /// that can see its pool.
    Actor,
    /// Tokens that can see the pool that the record names, or its server if it names no pool.
    Incident,
    /// Tokens that have the scope that the record names, or can see one of its pools.
    Scope,
    /// The token itself, and admins.
    Owner,
}

/// What `recover` does with a kind of entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// Rebuilt from the servers' claims, their state backups and the running clusters.
    Restored,
    /// Restored from the encrypted part of a state backup; contains what the operator loses without
    /// the recovery key.
    WithKey(&'static str),
    /// Written again by the captain, or not needed afterwards.
    Regenerated,
    /// Not restored; contains what the operator loses.
    Lost(&'static str),
}

/// Who may read a kind of entry, and what `recover` does with it.
#[derive(Debug, Clone, Copy)]
pub struct RecordPolicy {
    pub audience: Audience,
    pub recovery: Recovery,
}

impl RecordKind {
    /// Splits a key into its kind and the rest. `None` if the kind is unknown.
    pub fn of(key: &str) -> Option<(Self, &str)> {
        let (kind, rest) = key.split_once('/').unwrap_or((key, ""));
        Some((kind.parse().ok()?, rest))
    }

    /// Returns who may read entries of this kind, and what `recover` does with them.
    pub const fn policy(self) -> RecordPolicy {
        use Recovery::{Lost, Regenerated, Restored, WithKey};

        let (audience, recovery) = match self {
            Self::Inventory | Self::Failover | Self::Demo | Self::Captain => {
                (Audience::Everyone, Regenerated)
            }
            Self::Stop => (Audience::Everyone, Restored),
            Self::Settings => (Audience::Everyone, WithKey("fleet settings")),
            Self::Addons => (Audience::Everyone, WithKey("custom and default add-ons")),
            Self::Recovered | Self::Migrated | Self::Started | Self::Reader => {
                (Audience::Unscoped, Regenerated)
            }
            Self::Notifications => (Audience::Nobody, Regenerated),
            Self::Pool => (Audience::Pool, Restored),
            Self::PoolUsage => (Audience::Pool, Lost("usage by team")),
            Self::Server | Self::Maintenance | Self::Quarantine => (Audience::Server, Restored),
            Self::Vm => (Audience::Server, WithKey("VM records")),
            Self::Bmc => (Audience::Server, Regenerated),
            Self::Acknowledged => (Audience::Alert, Lost("acknowledgements")),
            Self::Run => (Audience::Run, Lost("past runs")),
            Self::Line => (Audience::Run, Regenerated),
            Self::Command | Self::Logs => (Audience::Submitter, Regenerated),
            Self::Audit => (Audience::Actor, Lost("the audit log")),
            Self::Incident => (Audience::Incident, Lost("past outages and alerts")),
            Self::Token => (Audience::Owner, WithKey("API tokens")),
            Self::Quota => (Audience::Scope, WithKey("quotas")),
            Self::Grant => (Audience::Unscoped, WithKey("who issued each kubeconfig")),
            Self::Kubeconfig => (
                Audience::Pool,
                WithKey("the expiry of downloaded kubeconfigs"),
            ),
            Self::Usage => (Audience::Subject, Lost("usage history")),
        };
        RecordPolicy { audience, recovery }
    }

    /// Lists what `recover` does not restore, with or without the recovery key.
    pub fn lost_in_recovery(has_key: bool) -> Vec<&'static str> {
        let mut lost = Vec::new();
        for kind in Self::iter() {
            match kind.policy().recovery {
                Recovery::Lost(what) => lost.push(what),
                Recovery::WithKey(what) if !has_key => lost.push(what),
                Recovery::WithKey(_) | Recovery::Restored | Recovery::Regenerated => (),
            }
        }
        lost
    }
}
