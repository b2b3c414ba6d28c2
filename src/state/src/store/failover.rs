//! What a store that several hosts share knows about its captains and its own members.

use std::{collections::BTreeSet, net::IpAddr};

use jiff::Timestamp;
use pooldeck_model::{Epoch, MachineId, ServerName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Commit, Store, StoreError, etcd_url::TlsFiles, json, record::key, snapshot::decode};

/// The additional operations of a store that captains on several hosts use.
pub trait Replicated {
    /// Whether this host's cache belongs to the latest epoch. If not, [`Store::read_cache`] returns
    /// no observations and no heartbeat.
    fn has_observations(&self) -> Result<bool, StoreError>;

    /// Lists this process in [`Self::captains`] until it exits or passes `None`. Best effort.
    fn announce(&self, captain: Option<CaptainProcess>);

    /// Returns the captains that are running and connected.
    fn captains(&self) -> Result<Vec<CaptainProcess>, StoreError>;

    /// Returns the files of the TLS connection, if it has one.
    fn tls_files(&self) -> Option<TlsFiles>;

    /// Checks each configured endpoint.
    fn endpoints(&self) -> Vec<EndpointStatus>;

    /// Returns the addresses of the store's members, except loopback addresses and names that do
    /// not resolve.
    fn member_addresses(&self) -> Result<BTreeSet<IpAddr>, StoreError>;
}

/// A machine that runs a captain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CaptainHost {
    pub name: String,
    pub machine: Option<MachineId>,
}

/// A running captain, active or standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptainProcess {
    pub host: CaptainHost,
    pub pid: u32,
    /// The captain's epoch while it considers itself active, and otherwise `None`.
    pub epoch: Option<Epoch>,
    /// The standby's latest self-check. `None` for the active captain, and until the first check
    /// has finished.
    pub check: Option<StandbyCheck>,
    /// Identifies the recovery key on the captain's host. `None` if it is unreadable.
    pub key_fingerprint: Option<String>,
}

/// Whether a standby could do the active captain's work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyCheck {
    pub at: Timestamp,
    /// Faults in the standby's inventory, SSH credentials or settings.
    pub problems: Vec<String>,
    /// Enabled servers that did not answer. They may simply be down.
    pub unreachable: Vec<String>,
}

/// The health of one member of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointStatus {
    /// `HOST:PORT`.
    pub endpoint: String,
    /// Why a quorum read through this member failed, or its alarms. `null` if it is healthy.
    pub error: Option<String>,
    pub leader: Option<bool>,
    /// Size of the database file, which counts towards etcd's quota.
    pub size_bytes: Option<u64>,
}

/// Why a server is never selected for a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
pub enum HostRole {
    #[strum(to_string = "the captain")]
    Captain,
    #[strum(to_string = "the store's etcd")]
    Store,
}

/// The hosts that failover depends on. They stay listed while they are down, until
/// `pooldeck store forget`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverRecord {
    pub captains: BTreeSet<CaptainHost>,
    /// The latest result of [`Replicated::member_addresses`].
    pub member_addresses: BTreeSet<IpAddr>,
    /// Servers on which a probe found one of those addresses.
    pub member_hosts: BTreeSet<ServerName>,
}

impl FailoverRecord {
    /// Commits the effect of `change`, if it has any, retrying on conflict.
    pub fn update(store: &dyn Store, change: impl Fn(&mut Self)) -> Result<(), StoreError> {
        loop {
            let (revision, old) = match store.get(key::FAILOVER)? {
                Some(stored) => (stored.revision, decode(key::FAILOVER, &stored.value)?),
                None => (0, Self::default()),
            };

            let mut new = old.clone();
            change(&mut new);
            if new == old {
                return Ok(());
            }

            let commit = Commit {
                reads: [(key::FAILOVER.to_owned(), revision)].into(),
                writes: [(key::FAILOVER.to_owned(), Some(json(&new)?))].into(),
                epoch: None,
            };
            match store.commit(&commit) {
                Err(StoreError::Conflict(_)) => (),
                result => return result,
            }
        }
    }
}
