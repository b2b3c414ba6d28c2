//! The contents of a state backup: one pool's records, and the fleet's encrypted configuration.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    FleetId, Maintenance, Member, Pool, PoolName, Quarantine, RunId, ServerName, Size,
    pool::labels::PoolScheduling,
};
use pooldeck_state::store::{record::EmergencyStop, snapshot::Snapshot};
use serde::{Deserialize, Serialize};

use super::evidence::ClusterSettings;

/// The JSON file on a pool's members. Root on one of them can read and forge it, so do not add
/// anything that describes another pool, or that selects code to run or hosts to connect to.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupFile {
    pub fleet: FleetId,
    pub epoch: u64,
    /// The fleet's highest run number.
    pub last_run: u64,
    /// Time of the pool's latest run event.
    pub last_event_at: Option<Timestamp>,
    pub state: SavedPool,
    /// An encrypted [`super::SavedConfiguration`]. Only encrypted fields may describe other pools.
    pub configuration: Option<String>,
    /// The `configuration` that an earlier recovery could not decrypt, for a later one with the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undecrypted: Option<String>,
}

/// The records that recovery restores. A backup is due whenever they change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPool {
    pub name: PoolName,
    /// Changes with every run of the pool.
    pub generation: u64,
    pub pool: BackupPool,
    /// Titles of the pool's open runs, for display only.
    pub open_runs: BTreeMap<RunId, String>,
    /// Of the pool's members and of the servers that are in no pool.
    pub maintenance: BTreeMap<ServerName, Maintenance>,
    /// Servers that were replaced in this pool, or in one that no longer exists.
    pub quarantined: BTreeMap<ServerName, Quarantine>,
    pub stop: Option<EmergencyStop>,
    /// The pool's `pool set` values as text, for an operator who has lost the recovery key.
    #[serde(default)]
    pub described_settings: String,
}

/// A pool's record in a backup, without its repositories, protection and automation settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPool {
    pub desired: Size,
    pub control_planes: u8,
    #[serde(default)]
    pub scheduling: PoolScheduling,
    pub env: Option<String>,
    pub settings: ClusterSettings,
    pub members: BTreeMap<ServerName, Member>,
    /// Members that an open run had reserved. They may not have finished joining.
    pub changing: BTreeSet<ServerName>,
}

impl BackupFile {
    pub(super) fn new(
        snapshot: &Snapshot,
        state: SavedPool,
        configuration: Option<String>,
    ) -> Self {
        let runs = snapshot
            .runs
            .values()
            .filter(|run| run.plan().request.pool() == Some(&state.name));

        Self {
            fleet: snapshot.fleet.id.clone(),
            epoch: snapshot.lease.as_ref().map_or(0, |lease| lease.epoch.0),
            last_run: snapshot.last_run().0,
            last_event_at: runs.map(|run| run.last_event_at).max(),
            state,
            configuration,
            undecrypted: snapshot
                .recovered
                .as_ref()
                .and_then(|record| record.undecrypted.clone()),
        }
    }
}

impl SavedPool {
    /// Returns the state of every pool.
    pub(super) fn all(snapshot: &Snapshot) -> impl Iterator<Item = Self> {
        let fleet = &snapshot.fleet;
        let open: Vec<_> = snapshot.runs.values().filter(|run| run.is_open()).collect();
        let windows: Vec<_> = fleet
            .maintenance_windows
            .iter()
            .map(|(name, window)| (fleet.pool_of(name), name, window))
            .collect();

        fleet.pools.values().map(move |pool| {
            // The pool's members can read this state, so it must not describe another pool.
            let is_visible =
                |owner: Option<&Pool>| owner.is_none_or(|owner| owner.name == pool.name);
            let runs = open
                .iter()
                .filter(|run| run.plan().request.pool() == Some(&pool.name));

            Self {
                name: pool.name.clone(),
                generation: pool.generation,
                pool: BackupPool::new(snapshot, pool),
                open_runs: runs
                    .map(|run| (run.id(), run.plan().summary.title.clone()))
                    .collect(),
                maintenance: windows
                    .iter()
                    .filter(|(owner, ..)| is_visible(*owner))
                    .map(|&(_, name, window)| (name.clone(), window.clone()))
                    .collect(),
                quarantined: fleet
                    .quarantined
                    .iter()
                    .filter(|(_, quarantine)| is_visible(fleet.pools.get(&quarantine.pool)))
                    .map(|(name, quarantine)| (name.clone(), quarantine.clone()))
                    .collect(),
                stop: snapshot.stop.clone(),
                described_settings: pool.describe_settings(),
            }
        })
    }
}

impl BackupPool {
    fn new(snapshot: &Snapshot, pool: &Pool) -> Self {
        let changing = pool
            .members
            .keys()
            .filter(|name| snapshot.fleet.busy.contains_key(*name));

        Self {
            desired: pool.desired,
            control_planes: pool.control_planes,
            scheduling: pool.scheduling.clone(),
            env: pool.settings.env.clone(),
            settings: ClusterSettings {
                version: pool.version.clone(),
                pod_cidr: pool.pod_cidr,
                service_cidr: pool.service_cidr,
                cni: pool.cni,
                flannel: pool.flannel,
                addons: pool.addons.clone(),
                endpoint: pool.endpoint.clone(),
                adopted: pool.adopted,
                external_etcd: pool.external_etcd,
            },
            members: pool.members.clone(),
            changing: changing.cloned().collect(),
        }
    }
}
