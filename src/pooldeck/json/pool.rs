//! JSON output of `pooldeck pool`.

use jiff::Timestamp;
use pooldeck_model::{
    BackupFailure, BackupStatus, Cni, Diagnostic, Pool, Repos, StoredBackup, SuggestedCommand,
    cluster::{cluster_health::WarningEvent, etcd::EtcdStatus},
    health::{Fault, FaultKind},
    pool::{patching::PatchingUpdate, target::Target},
    usage::Ratio,
};
use pooldeck_planner::plan::pods::PendingCauses;
use pooldeck_state::run::Outcome;
use pooldeck_status::{
    CertificateExpiry, FleetStatus, PoolRow, ResourceTotals, Total, backups, backups::RestoreTest,
    certificate_expiries, resilience::Resilience, target, target::SizeReason,
    upgrades::AvailableUpgrades,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{DesiredJson, EnabledAddonJson, automation::AutomationJson, server::ServerJson};

/// Output of `pool list`.
#[derive(Serialize, JsonSchema)]
pub struct PoolListJson {
    pools: Vec<PoolJson>,
    spare: Vec<ServerJson>,
}

impl PoolListJson {
    pub fn new<'a>(status: &FleetStatus, pools: impl Iterator<Item = &'a PoolRow>) -> Self {
        Self {
            pools: pools.map(Into::into).collect(),
            spare: status.spares().map(Into::into).collect(),
        }
    }
}

/// Summary of a pool.
#[derive(Serialize, JsonSchema)]
pub(super) struct PoolJson {
    name: String,
    env: Option<String>,
    /// The observed state; `ready` if the pool is healthy.
    state: String,
    /// What its open run is doing, such as `growing` or `paused`. `null` if it has none.
    activity: Option<&'static str>,
    control_planes: NodeCountJson,
    workers: NodeCountJson,
    cpu_millicores: UsageJson,
    memory_bytes: UsageJson,
    /// Omitted if the pool has none. Their actual use is not measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    gpus: Option<UsageJson>,
    backup: Option<LastBackupJson>,
    /// `null` while the state of the nodes or of etcd is unknown.
    resilience: Option<Resilience>,
}

impl From<&PoolRow> for PoolJson {
    fn from(row: &PoolRow) -> Self {
        Self {
            name: row.name.to_string(),
            env: row.env.clone(),
            state: row.state.to_string(),
            activity: row.activity.map(|activity| activity.label),
            resilience: row.resilience.clone(),
            control_planes: NodeCountJson {
                ready: row.control_planes_ready,
                total: row.control_planes,
            },
            workers: NodeCountJson {
                ready: row.workers_ready,
                total: row.workers,
            },
            cpu_millicores: UsageJson::new(row.usage.cpu, &row.cpus),
            memory_bytes: UsageJson::new(row.usage.memory, &row.memory),
            gpus: row.gpus.map(|totals| UsageJson::new(None, &totals)),
            backup: LastBackupJson::new(&row.backup),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct NodeCountJson {
    ready: Option<usize>,
    total: usize,
}

/// Totals of one resource over the workers.
#[derive(Serialize, JsonSchema)]
struct UsageJson {
    used: Option<u64>,
    /// Relative to the capacity of the workers that reported.
    used_percent: Option<u8>,
    requested: Option<u64>,
    allocatable: Option<u64>,
    capacity: Option<u64>,
    /// Data is missing for some workers, so the totals are lower bounds.
    partial: bool,
}

impl UsageJson {
    fn new(usage: Option<Ratio>, totals: &ResourceTotals) -> Self {
        let used = usage.map(Total::used);
        let all = [used, totals.requested, totals.allocatable, totals.capacity];

        Self {
            used: used.map(|total| total.value),
            used_percent: usage.map(Ratio::percent),
            requested: totals.requested.map(|total| total.value),
            allocatable: totals.allocatable.map(|total| total.value),
            capacity: totals.capacity.map(|total| total.value),
            partial: all.iter().flatten().any(|total| total.partial),
        }
    }
}

/// The most recent backup. All fields are `null` if there has never been one.
#[derive(Serialize, JsonSchema)]
struct LastBackupJson {
    at: Option<Timestamp>,
    size_bytes: Option<u64>,
    sha256: Option<String>,
}

impl LastBackupJson {
    /// Returns `None` if it is unknown whether the pool has a backup.
    fn new(backup: &BackupStatus) -> Option<Self> {
        match backup {
            BackupStatus::Unknown => None,
            BackupStatus::Never { .. } => Some(Self {
                at: None,
                size_bytes: None,
                sha256: None,
            }),
            BackupStatus::Taken { at, size, sha256 } => Some(Self {
                at: Some(*at),
                size_bytes: Some(*size),
                sha256: Some(sha256.clone()),
            }),
        }
    }
}

/// Output of `pool show`.
#[derive(Serialize, JsonSchema)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a pool"
)]
pub struct PoolDetailJson {
    #[serde(flatten)]
    summary: PoolJson,
    /// The size that an operator has asked for, with installed memory.
    desired: DesiredJson,
    /// `desired` with autoscaling and schedules applied. A schedule's `fit` may need more.
    target: DesiredJson,
    /// What makes `target` differ from `desired`, in the order in which it is applied.
    target_reasons: Vec<SizeReason>,
    version: String,
    pod_cidr: String,
    service_cidr: String,
    cni: Cni,
    addons: Vec<EnabledAddonJson>,
    /// Host name of the API server.
    endpoint: String,
    /// Whether the cluster was created outside pooldeck.
    adopted: bool,
    external_etcd: bool,
    /// `null` if etcd is external or its state is unknown.
    etcd: Option<EtcdJson>,
    /// The faults of the pool, and then those of its members.
    faults: Vec<FaultJson>,
    protected: bool,
    /// Whether Pod Security `baseline`, the default seccomp profile and NetworkPolicy are enforced.
    /// `null` while a change is incomplete, or after a recovery without the key. That also applies to `oidc_groups`.
    hardened: Option<bool>,
    /// The OIDC provider that the pool trusts, if any.
    oidc_issuer: Option<String>,
    /// The roles of its groups, each as `GROUP=ROLE` or `GROUP=ROLE@NAMESPACE`.
    oidc_groups: Vec<String>,
    /// The label selector for new workers. Empty if any server may join.
    selector: String,
    control_plane_selector: String,
    schedule_on_control_planes: bool,
    /// The label by which `pool usage --by label` groups.
    usage_label: String,
    automation: AutomationJson,
    /// The settings for gates, drains and OS patching, as in the pools file.
    patching: PatchingUpdate,
    upgrades: AvailableUpgrades,
    backup_schedule: Option<BackupScheduleJson>,
    /// The latest `pool restore --verify-only`.
    restore_test: Option<RestoreTestJson>,
    /// The pool's `pooldeck_kubernetes` settings, in the inventory's syntax and without defaults.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    settings: Repos,
    servers: Vec<ServerJson>,
    /// Time of the last response from the API server.
    last_seen: Option<Timestamp>,
    pending_pods: Option<u32>,
    /// What the Pending pods wait for.
    pending_causes: Option<PendingCauses>,
    certificates: Vec<CertificateJson>,
    /// Kubernetes Warning events of the last hour.
    warnings: Option<Vec<WarningEvent>>,
    /// IDs of the pool's runs, newest first.
    runs: Vec<u64>,
}

impl PoolDetailJson {
    /// Combines a pool's stored settings (`pool`) with its derived status (`row`) and the latest
    /// observation of its cluster.
    pub fn new(status: &FleetStatus, pool: &Pool, row: &PoolRow, now: Timestamp) -> Self {
        let members = status
            .servers
            .iter()
            .filter(|server| server.pool.as_ref() == Some(&pool.name));

        // Pending pods are unknown, not zero, until the API server has responded once. Warning
        // events are reported only while the last observation has no error.
        let cluster = status.snapshot.observed.pools.get(&pool.name);
        let seen_cluster = cluster.filter(|cluster| cluster.last_seen.is_some());
        let reachable_cluster = cluster.filter(|cluster| cluster.error.is_none());

        Self {
            summary: row.into(),
            desired: pool.desired.into(),
            target: Target::of(pool, now).size.into(),
            target_reasons: target::reasons(pool, now),
            version: pool.version.clone(),
            pod_cidr: pool.pod_cidr.to_string(),
            service_cidr: pool.service_cidr.to_string(),
            cni: pool.cni,
            addons: EnabledAddonJson::of_pool(&status.snapshot, pool, now),
            endpoint: pool.api().to_string(),
            adopted: pool.adopted,
            external_etcd: pool.external_etcd,
            etcd: row.etcd.as_ref().map(|etcd| EtcdJson::new(etcd, pool)),
            faults: status.faults_of(row).map(Into::into).collect(),
            usage_label: pool.usage_label().to_owned(),
            patching: PatchingUpdate::to(&pool.settings.patching),
            upgrades: AvailableUpgrades::new(&status.snapshot, pool),
            protected: pool.settings.protected,
            hardened: if pool.security.is_unverified {
                None
            } else {
                Some(pool.security.hardened)
            },
            oidc_issuer: pool
                .security
                .oidc
                .as_ref()
                .map(|oidc| oidc.provider.issuer.clone()),
            oidc_groups: pool.security.groups().map(ToString::to_string).collect(),
            selector: pool.scheduling.selector.to_string(),
            control_plane_selector: pool.scheduling.control_plane_selector.to_string(),
            schedule_on_control_planes: pool.scheduling.schedule_on_control_planes,
            automation: AutomationJson::new(&status.snapshot, pool, now),
            backup_schedule: BackupScheduleJson::new(status, pool),
            restore_test: backups::last_verification(status, pool).map(Into::into),
            settings: pool.repos.clone(),
            servers: members.map(Into::into).collect(),
            last_seen: cluster.and_then(|cluster| cluster.last_seen),
            pending_pods: seen_cluster.map(|cluster| cluster.pending),
            pending_causes: seen_cluster.map(PendingCauses::of),
            certificates: certificate_expiries(&status.snapshot, pool)
                .iter()
                .map(Into::into)
                .collect(),
            warnings: reachable_cluster.and_then(|cluster| cluster.warnings.clone()),
            runs: status.runs_of(&pool.name).map(|run| run.id().0).collect(),
        }
    }
}

/// An observed problem.
#[derive(Serialize, JsonSchema)]
pub(super) struct FaultJson {
    kind: FaultKind,
    /// `null` if it concerns the whole pool.
    server: Option<String>,
    cause: String,
    /// Lines from the server that support the cause, or all that was found if the cause is unknown.
    evidence: Vec<String>,
    remedy: String,
    /// The commands that `remedy` suggests.
    remedies: Vec<SuggestedCommand>,
    since: Option<Timestamp>,
}

impl From<&Fault> for FaultJson {
    fn from(fault: &Fault) -> Self {
        Self {
            kind: fault.kind,
            server: fault.server.as_ref().map(ToString::to_string),
            cause: fault.cause.clone(),
            evidence: fault.evidence.clone(),
            remedy: fault.hint().to_string(),
            remedies: fault.hint().remedies().to_vec(),
            since: fault.since,
        }
    }
}

/// etcd's own report of its state.
#[derive(Serialize, JsonSchema)]
struct EtcdJson {
    members: Vec<EtcdMemberJson>,
    /// `NOSPACE` or `CORRUPT`; `null` if they could not be read.
    alarms: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
struct EtcdMemberJson {
    /// In hex, as etcdctl prints it.
    id: String,
    /// The host of its peer URL.
    host: String,
    /// `null` if it is not one of the pool's control planes.
    server: Option<String>,
    healthy: bool,
    leader: bool,
    learner: bool,
    size_bytes: Option<u64>,
    quota_bytes: Option<u64>,
}

impl EtcdJson {
    fn new(etcd: &EtcdStatus, pool: &Pool) -> Self {
        let members = etcd.members.iter().map(|member| EtcdMemberJson {
            id: format!("{:x}", member.id),
            host: member.host.clone(),
            server: member.server(pool).map(ToString::to_string),
            healthy: member.is_healthy(),
            leader: member.is_leader(),
            learner: member.is_learner,
            size_bytes: member.status.as_ref().ok().map(|status| status.size.0),
            quota_bytes: member.status.as_ref().ok().map(|status| status.quota.0),
        });

        Self {
            members: members.collect(),
            alarms: etcd
                .alarms
                .as_ref()
                .map(|alarms| alarms.iter().map(ToString::to_string).collect()),
        }
    }
}

/// The certificate that expires first on a control plane.
#[derive(Serialize, JsonSchema)]
struct CertificateJson {
    server: String,
    file: Option<String>,
    expires: Option<Timestamp>,
}

impl From<&CertificateExpiry> for CertificateJson {
    fn from(expiry: &CertificateExpiry) -> Self {
        Self {
            server: expiry.server.to_string(),
            file: expiry
                .earliest
                .as_ref()
                .map(|certificate| certificate.file.clone()),
            expires: expiry
                .earliest
                .as_ref()
                .map(|certificate| certificate.expires),
        }
    }
}

/// A pool's backup schedule.
#[derive(Serialize, JsonSchema)]
struct BackupScheduleJson {
    destination: String,
    /// age public keys.
    recipients: Vec<String>,
    interval_seconds: i64,
    keep: u32,
    /// The latest backup that the schedule stored at this destination.
    last: Option<StoredBackup>,
    /// Set if the latest attempt failed.
    failure: Option<BackupFailure>,
    /// Set while `last` is missing or has another size, and the destination has no newer backup.
    loss: Option<Diagnostic>,
}

impl BackupScheduleJson {
    /// Returns `None` if the pool has no backup schedule.
    fn new(status: &FleetStatus, pool: &Pool) -> Option<Self> {
        let settings = pool.settings.backups.as_ref()?;
        let schedule = backups::schedule(&status.snapshot, pool);
        let recipients = settings.target.recipients.iter();

        Some(Self {
            destination: settings.target.destination.to_string(),
            recipients: recipients.map(ToString::to_string).collect(),
            interval_seconds: settings.every.as_secs(),
            keep: settings.keep,
            last: schedule.and_then(|schedule| schedule.last.clone()),
            failure: schedule.and_then(|schedule| schedule.failure.clone()),
            loss: schedule.and_then(|schedule| schedule.loss.clone()),
        })
    }
}

#[derive(Serialize, JsonSchema)]
struct RestoreTestJson {
    /// Null if the backup could not be read.
    run: Option<u64>,
    at: Timestamp,
    /// When the tested backup was taken. Null if it could not be read.
    backup_at: Option<Timestamp>,
    succeeded: bool,
    /// Why the backup could not be read.
    error: Option<Diagnostic>,
}

impl From<RestoreTest<'_>> for RestoreTestJson {
    fn from(test: RestoreTest<'_>) -> Self {
        let at = test.at();
        match test {
            RestoreTest::Ran(run, taken_at) => Self {
                run: Some(run.id().0),
                at,
                backup_at: Some(taken_at),
                succeeded: run.outcome == Some(Outcome::Succeeded),
                error: None,
            },
            RestoreTest::Rejected(rejected) => Self {
                run: None,
                at,
                backup_at: None,
                succeeded: false,
                error: Some(rejected.error),
            },
        }
    }
}

/// Output of `pool list-backups`.
#[derive(Serialize, JsonSchema)]
pub struct BackupListJson {
    /// Newest first.
    pub backups: Vec<StoredBackup>,
}
