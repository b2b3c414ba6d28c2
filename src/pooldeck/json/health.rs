//! JSON output of `pooldeck alert list` and `pooldeck doctor`.

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, Hint, Note};
use pooldeck_state::store::{heartbeat::StateBackupStatus, metadata::Severity};
use pooldeck_status::{Alert, FleetStatus, doctor::LocalChecks};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `alert list`.
#[derive(Serialize, JsonSchema)]
pub struct AlertListJson {
    /// Most severe first; `null` if the store cannot be read.
    pub alerts: Option<Vec<AlertJson>>,
    pub error: Option<Diagnostic>,
}

/// An alert, or a failed check of `doctor`.
#[derive(Serialize, JsonSchema)]
pub struct AlertJson {
    id: String,
    severity: Severity,
    subject: String,
    message: String,
    #[serde(flatten)]
    hint: Hint,
    since: Option<Timestamp>,
    acknowledged: Option<Note>,
}

impl From<&Alert> for AlertJson {
    fn from(alert: &Alert) -> Self {
        Self {
            id: alert.id.to_string(),
            severity: alert.severity(),
            subject: alert.subject.clone(),
            message: alert.message.clone(),
            hint: alert.hint.clone(),
            since: alert.since,
            acknowledged: alert.acknowledged.clone(),
        }
    }
}

/// Output of `doctor`.
#[derive(Serialize, JsonSchema)]
pub struct DoctorJson {
    pub healthy: bool,
    pub at: Timestamp,
    pub findings: Vec<AlertJson>,
    /// `null` if the store cannot be read.
    pub overview: Option<DoctorOverviewJson>,
}

/// What `doctor` examined.
#[derive(Serialize, JsonSchema)]
pub struct DoctorOverviewJson {
    store: String,
    fleet: String,
    revision: u64,
    integrity_ok: bool,
    free_bytes: Option<u64>,
    wal_bytes: u64,
    lease_holder: Option<String>,
    epoch: Option<u64>,
    last_heartbeat: Option<Timestamp>,
    state_backup: Option<StateBackupJson>,
    servers: usize,
    pools: usize,
    oldest_observation: Option<Timestamp>,
    open_runs: usize,
    alerts: usize,
}

impl DoctorOverviewJson {
    pub fn new(status: &FleetStatus, checks: &LocalChecks) -> Self {
        let snapshot = &status.snapshot;
        let lease = snapshot.lease.as_ref();
        let wal_files = checks.files.iter().filter(|file| file.is_wal());

        Self {
            store: snapshot.location.clone(),
            fleet: snapshot.fleet.id.to_string(),
            revision: snapshot.revision,
            integrity_ok: checks.integrity_errors.is_empty(),
            free_bytes: checks.free_bytes,
            wal_bytes: wal_files.map(|file| file.bytes).sum(),
            lease_holder: lease.map(|lease| lease.holder.clone()),
            epoch: lease.map(|lease| lease.epoch.0),
            last_heartbeat: snapshot.captain.as_ref().map(|captain| captain.at),
            state_backup: checks.backups.as_ref().map(Into::into),
            servers: snapshot.fleet.servers.len(),
            pools: snapshot.fleet.pools.len(),
            oldest_observation: status.oldest,
            open_runs: status.open_runs().count(),
            alerts: status.alerts.len(),
        }
    }
}

/// The latest backup of the store on the servers.
#[derive(Serialize, JsonSchema)]
struct StateBackupJson {
    at: Timestamp,
    revision: u64,
    servers: Vec<String>,
}

impl From<&StateBackupStatus> for StateBackupJson {
    fn from(backup: &StateBackupStatus) -> Self {
        Self {
            at: backup.at,
            revision: backup.revision,
            servers: backup.servers.iter().map(ToString::to_string).collect(),
        }
    }
}
