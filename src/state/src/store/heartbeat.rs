//! Status that the captain publishes in the cache: its heartbeat and its latest state backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Bytes, ConnectError, MachineId, PoolName, RejectedRestoreTest, ScheduleStatus, ServerName,
    host::proxmox::ProxmoxStatus,
};
use pooldeck_planner::plan::Site;
use serde::{Deserialize, Serialize};

use super::{
    Revision, Store, StoreError,
    disk::StoreFile,
    failover::{CaptainProcess, EndpointStatus},
    record::cache_key,
    snapshot,
};

/// The captain's heartbeat, written once per second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a captain"
)]
pub struct CaptainStatus {
    /// Display name, such as `ops1 on jump1`.
    pub holder: String,
    pub host: String,
    pub pid: u32,
    /// Time of this heartbeat.
    pub at: Timestamp,
    /// When the current epoch began.
    pub started_at: Option<Timestamp>,
    /// The captain was started automatically and exits when idle.
    pub until_idle: bool,
    /// A command started the captain, so it does not return after a reboot of its host.
    #[serde(default)]
    pub autostarted: bool,
    /// `notifications.yaml` has a receiver or a heartbeat.
    #[serde(default)]
    pub notifies: bool,
    /// The certificates of the HTTP API and of the store's etcd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<LocalCertificate>,
    /// The health of the members of the store's etcd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub store_members: Vec<EndpointStatus>,
    /// SSH authentication depends on a forwarded agent; runs wait if it disconnects.
    pub forwarded_agent: bool,
    /// CIDRs routed from the captain's host. Pool CIDRs must not overlap them.
    pub networks: Vec<String>,
    /// Machine ID of the captain's host, which is never selected for a pool.
    pub machine: Option<MachineId>,
    /// Why the captain is not starting new work, if it is not.
    pub blocked_reason: Option<String>,
    #[serde(default)]
    pub partition: Option<SuspectedPartition>,
    /// The result of the latest auto-heal and autoscale scan.
    pub decisions: Vec<super::decision::Decision>,
    /// The host's default gateway, if known.
    #[serde(default)]
    pub gateway: Option<GatewayStatus>,
    /// Time of this captain's latest state backup.
    pub state_backup_at: Option<Timestamp>,
    /// Why the latest state backup failed, if it did.
    #[serde(default)]
    pub backup_error: Option<String>,
    /// The status of each pool's backup schedule.
    #[serde(default)]
    pub backups: BTreeMap<PoolName, ScheduleStatus>,
    /// Each pool's latest restore test that could not read its backup. It started no run, and its
    /// command is deleted after an hour.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rejected_restore_tests: BTreeMap<PoolName, RejectedRestoreTest>,
    /// The nodes and templates of Proxmox, if it is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxmox: Option<ProxmoxStatus>,
    /// All running captains, including this one. `None` for a local store, and until first read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub captains: Option<Vec<CaptainProcess>>,
    /// Why notifications are failing, if they are.
    pub notification_error: Option<String>,
    /// Free space on the store's file system.
    pub store_free: Option<Bytes>,
    /// Empty unless the store is local.
    #[serde(default)]
    pub store_files: Vec<StoreFile>,
    /// `None` unless the captain copies audit entries to a file or the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_export: Option<AuditExportStatus>,
}

/// The progress of the export of audit entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditExportStatus {
    /// The entries up to this commit have been written.
    pub revision: super::Revision,
    /// Why the latest attempt failed, if it did.
    pub error: Option<String>,
}

impl CaptainStatus {
    /// Returns the latest heartbeat, or `None` if the cache has none.
    ///
    /// A heartbeat stays in the cache after its captain exits, so it does not prove that one is running.
    pub fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let entry = store
            .read_cache(cache_key::CAPTAIN)?
            .remove(cache_key::CAPTAIN);
        entry
            .map(|text| snapshot::decode(cache_key::CAPTAIN, &text))
            .transpose()
    }

    /// Returns the facts about the captain's host that the planner needs.
    pub fn site(&self) -> Site {
        Site {
            machine: self.machine.clone(),
            networks: self.networks.clone(),
            forwarded_agent: self.forwarded_agent,
            ..Site::default()
        }
    }
}

/// A certificate file on the captain's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalCertificate {
    pub purpose: CertificatePurpose,
    pub path: PathBuf,
    /// `None` if the file is unreadable.
    pub expires: Option<Timestamp>,
}

/// What the captain uses a certificate for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificatePurpose {
    Api,
    StoreClient,
    StoreCa,
}

/// Many servers or the gateway became unreachable at once, which suggests that the captain
/// itself is cut off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectedPartition {
    /// Servers that became unreachable from this time on count as unknown, not lost.
    pub since: Timestamp,
    pub reason: String,
}

impl SuspectedPartition {
    /// Returns whether the partition accounts for this connection error.
    pub fn explains(&self, error: &ConnectError) -> bool {
        error.kind.may_be_partition() && self.since <= error.since
    }
}

/// Spans several checks, because one can miss while the neighbour entry is being refreshed.
const GATEWAY_TIMEOUT: SignedDuration = SignedDuration::from_secs(12);

/// Reachability of the captain's default gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStatus {
    pub address: IpAddr,
    pub last_attempt: Timestamp,
    /// `None` if the gateway never responded, in which case no outage is inferred.
    pub last_seen: Option<Timestamp>,
}

impl GatewayStatus {
    /// Returns when the gateway last responded, if it has since become unreachable.
    pub fn unreachable_since(&self) -> Option<Timestamp> {
        let last_seen = self.last_seen?;
        let has_timed_out = self.last_attempt.duration_since(last_seen) > GATEWAY_TIMEOUT;
        has_timed_out.then_some(last_seen)
    }
}

/// Cache key of [`StateBackupStatus`].
pub const BACKUP_STATUS_KEY: &str = "copies";

/// When and where the latest state backup was uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateBackupStatus {
    pub at: Timestamp,
    /// The store revision that was backed up.
    pub revision: Revision,
    pub servers: BTreeSet<ServerName>,
}

impl StateBackupStatus {
    /// Returns `None` if the cache has no record of a backup.
    pub fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let entry = store
            .read_cache(BACKUP_STATUS_KEY)?
            .remove(BACKUP_STATUS_KEY);
        entry
            .map(|text| snapshot::decode(BACKUP_STATUS_KEY, &text))
            .transpose()
    }
}
