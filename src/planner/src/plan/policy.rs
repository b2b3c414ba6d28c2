//! The part of a plan that tells the engine how to handle failures and what to record on success.
//!
//! Operations set these values. The engine only interprets them, so it does not need to know which
//! operation created a plan.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    BackupLocation, BackupTarget, Endpoint, FlannelRelease, Pool, Repos, RunId, ServerName, Size,
    addon::{AddonName, Chart, InstalledAddon, Manifest},
    host::power::PowerGoal,
    name::ScheduleName,
    pool::{schedule::Schedule, target::Adjustment},
};
use serde::{Deserialize, Serialize};

use super::StepId;

/// Rules that apply to a whole run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent rules")]
pub struct RunPolicy {
    /// Servers that the run adds to the pool.
    pub joining: BTreeSet<ServerName>,
    /// Servers that the run removes from the pool.
    pub leaving: BTreeSet<ServerName>,
    /// The members were nodes before the pool existed. A rollback forgets them without any cleanup.
    #[serde(skip_serializing_if = "is_default")]
    pub adopts: bool,
    /// The server that is quarantined once it has left or another has joined in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ServerName>,
    /// The member that joins again. The run starts by pinning the machine ID in its member record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejoins: Option<ServerName>,
    /// Servers besides `joining` whose steps stop if they are disabled in the inventory.
    pub must_be_enabled: BTreeSet<ServerName>,
    /// The run changes the members in turn, and can continue without any worker.
    #[serde(skip_serializing_if = "is_default")]
    pub rolling: bool,
    /// The members that a rolling run leaves out from the start, each with the reason.
    #[serde(skip_serializing_if = "is_default")]
    pub omitted: BTreeMap<ServerName, String>,
    /// Servers whose failure is expected. See [`OnFailure::Continue`].
    #[serde(skip_serializing_if = "is_default")]
    pub failed_before: BTreeSet<ServerName>,
    /// The run rolls back when one of these groups can no longer reach its minimum.
    pub groups: Vec<ServerGroup>,
    /// Once one of these servers is past its point of no return, all servers are.
    pub decisive: BTreeSet<ServerName>,
    #[serde(skip_serializing_if = "is_default")]
    pub on_cancel: OnCancel,
    /// The end of the maintenance window. Servers that are not drained by then are skipped.
    #[serde(skip_serializing_if = "is_default")]
    pub until: Option<Timestamp>,
    /// What happens when a drain times out.
    pub if_blocked: IfBlocked,
    /// Whether another server could be removed in place of one that cannot be drained.
    pub has_alternatives: bool,
    /// Whether the plan can be confirmed before the pool's API has been queried.
    pub works_without_api: bool,
    /// The pool has no CNI yet, so its nodes can neither become Ready nor be tested.
    pub awaits_cni: bool,
    /// Sources that host firewalls admit to the kubelet, etcd and VXLAN. Not part of the plan ID,
    /// because probing an unrelated server can add one.
    pub node_networks: Vec<Ipv4Net>,
    /// The pool's desired capacity before the run, restored if the run changes no member.
    pub desired_before: Size,
    /// The pool's adjustment before the run, restored likewise.
    #[serde(skip_serializing_if = "is_default")]
    pub adjustment_before: Option<Adjustment>,
    /// Set if the run shuts its servers down or starts them.
    #[serde(skip_serializing_if = "is_default")]
    pub power: Option<PowerGoal>,
    /// The open runs that end as cancelled in the commit that creates this one.
    #[serde(skip_serializing_if = "is_default")]
    pub supersedes: BTreeSet<RunId>,
}

/// What a cancellation or rollback does once any irreversible step has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnCancel {
    /// Finishes each server that is past its point of no return, and undoes the others.
    #[default]
    FinishOrUndo,
    /// Neither applies nor undoes any further step. Joining and leaving servers stay members,
    /// because any of them may hold the only copy of the cluster's data.
    Halt,
}

/// Servers of which a minimum number must succeed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerGroup {
    pub servers: BTreeSet<ServerName>,
    pub min_successes: usize,
}

impl ServerGroup {
    /// Requires every server to succeed.
    pub fn all<'a>(servers: impl IntoIterator<Item = &'a ServerName>) -> Self {
        let mut group = Self::at_least(0, servers);
        group.min_successes = group.servers.len();
        group
    }

    /// Requires `min_successes` of the servers to succeed.
    pub fn at_least<'a>(
        min_successes: usize,
        servers: impl IntoIterator<Item = &'a ServerName>,
    ) -> Self {
        Self {
            servers: servers.into_iter().cloned().collect(),
            min_successes,
        }
    }
}

/// Rules for one step. Defaults are not stored, since a plan can have thousands of steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepPolicy {
    /// If set, the server is probed first, and any foreign workload not listed here fails the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_workloads: Option<BTreeSet<String>>,
    /// The step fails unless the target's BMC still reports it off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub requires_power_off: bool,
    /// The step fails unless etcd reports, just before it starts, that it keeps quorum without the target.
    #[serde(skip_serializing_if = "is_default")]
    pub requires_quorum: bool,
    /// Before the first `apply`, the captain keeps the target powered off for this many seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub power_off_s: Option<u32>,
    /// The control plane on which the step's own script prints its secret input, instead of a join token.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_source: Option<ServerName>,
    #[serde(skip_serializing_if = "is_default")]
    pub transfer: Option<Box<Transfer>>,
    #[serde(skip_serializing_if = "is_default")]
    pub scope: StepScope,
    #[serde(skip_serializing_if = "is_default")]
    pub on_failure: OnFailure,
    /// Whether a timeout pauses the run instead of applying `on_failure`, so that the operator can
    /// wait longer or roll back. Runs that automation started do not pause.
    #[serde(skip_serializing_if = "is_default")]
    pub pauses_on_timeout: bool,
    /// Recorded when the step is verified.
    #[serde(skip_serializing_if = "is_default")]
    pub on_success: Vec<StateChange>,
    /// Recorded when the step is undone.
    #[serde(skip_serializing_if = "is_default")]
    pub on_undo: Vec<StateChange>,
    #[serde(skip_serializing_if = "is_default")]
    pub undo: UndoRule,
}

/// Files that the captain moves, through the `fetch` verb of a step's script, before `apply`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transfer {
    /// Downloads a new archive from the step's server, and stores it encrypted.
    Store(BackupTarget),
    /// Uploads a backup to the step's server, decrypted.
    Load(ArchiveSource),
    /// Fetches an add-on's files, verifies them, and uploads them to the server that runs the step.
    Download(Downloads),
}

/// Files of an add-on, and where the captain gets them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downloads {
    pub files: Vec<Download>,
    /// A URL or absolute directory that replaces the files' own URLs.
    pub mirror: Option<String>,
    /// PEM blocks to trust besides the system's roots.
    pub ca_certificates: Vec<String>,
}

/// One file of an add-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Download {
    Manifest(Manifest),
    Chart(Chart),
    /// The `helm` program of the captain's host.
    Helm,
}

impl Download {
    /// Returns the name under which the scripts expect the file.
    pub fn file_name(&self) -> String {
        match self {
            Self::Manifest(manifest) => format!("{}.yaml", manifest.sha256),
            Self::Chart(_) => "chart.tgz".to_owned(),
            Self::Helm => "helm".to_owned(),
        }
    }
}

/// The backup that a restore uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSource {
    pub location: BackupLocation,
    /// The file with the age private key, on the captain's host.
    pub identity: Option<PathBuf>,
    /// Hex SHA-256 of the unencrypted archive that was previewed.
    pub sha256: String,
}

/// What a step acts on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepScope {
    #[default]
    Server,
    /// The whole pool. The step is listed under its target, but runs even if that
    /// server is skipped. It waits until skipped and reverted servers have been undone.
    Pool,
}

/// What the engine does when a step fails permanently.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// Continue without the server. A joining server is undone; a leaving one needs cleanup.
    #[default]
    SkipServer,
    /// Undo the server's steps and keep it in the pool. Skip it if it is too late for that.
    RevertServer,
    /// Roll back the whole run.
    RollBack,
    /// Roll back the whole run, and revert the server even if it is past its point of no return.
    Abort,
    /// Revert the server even if it is past its point of no return, and continue. The second server
    /// that fails unexpectedly aborts the run, because the cause is probably not in the servers.
    Continue,
    /// Pause the whole run. Resuming retries the step, and cancelling reverts the server.
    /// A run that automation started aborts instead.
    Pause,
    /// Run the later steps anyway, and end the run as degraded. Nothing extends the step's timeout, not even
    /// the time for which its server is unreachable.
    Proceed,
    /// Undo nothing. The run ends as stuck once the steps that do not depend on this one are done.
    Stop,
}

/// A change to the stored state of a step's target, or of its pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StateChange {
    /// The joining server is a working node, and stays in the pool even if a later step fails.
    AddMember,
    /// The server leaves its pool and is a spare again.
    Release,
    /// The server leaves its pool with its cleanup pending.
    ForceRemove,
    /// Takes effect only if the whole plan is applied.
    StartMaintenance {
        until: Timestamp,
        reason: String,
    },
    EndMaintenance,
    /// Sets the pool's Kubernetes version, such as `v1.37.3`.
    SetVersion(String),
    SetRepos(Box<Repos>),
    SetSecurity(Box<pooldeck_model::pool::security::PoolSecurity>),
    SetFlannel(FlannelRelease),
    SetEndpoint(Endpoint),
    /// Sets the desired number of control planes.
    SetControlPlanes(u8),
    /// Sets whether the control planes run workloads.
    ScheduleOnControlPlanes(bool),
    /// Replaces the record of an add-on, or removes it.
    SetAddon(AddonName, Option<Box<InstalledAddon>>),
    /// Adds or replaces a schedule, relaxed so that the pool's actual size meets it.
    KeepSize(ScheduleName, Box<Schedule>),
}

impl StateChange {
    /// Applies the change to the pool's record, if it concerns the pool.
    pub fn apply_to(&self, pool: &mut Pool) {
        match self {
            Self::SetVersion(version) => pool.version.clone_from(version),
            Self::SetRepos(repos) => pool.repos.clone_from(repos),
            Self::SetSecurity(security) => pool.security.clone_from(security),
            Self::SetFlannel(release) => pool.flannel = *release,
            Self::SetEndpoint(endpoint) => pool.endpoint = endpoint.clone(),
            Self::SetControlPlanes(count) => pool.control_planes = *count,
            Self::ScheduleOnControlPlanes(on) => schedule_on_control_planes(pool, *on),
            Self::SetAddon(name, Some(addon)) => {
                pool.addons.insert(name.clone(), (**addon).clone());
            }
            Self::SetAddon(name, None) => {
                pool.addons.remove(name);
            }
            Self::KeepSize(name, schedule) => {
                pool.remove_contradicted(schedule);
                let schedule = schedule.relaxed_to(pool.installed_capacity());
                pool.schedules.insert(name.clone(), schedule);
            }
            _ => (),
        }
    }
}

/// Sets whether the control planes run workloads. The pool's sizes drop with its capacity, but an
/// existing shortfall remains.
fn schedule_on_control_planes(pool: &mut Pool, on: bool) {
    let temporary = pool.installed_capacity_of(pool.added_by_schedule());
    let before = pool.installed_capacity().saturating_sub(temporary);
    pool.scheduling.schedule_on_control_planes = on;
    let after = pool.installed_capacity().saturating_sub(temporary);

    let lowered = |size: Size| {
        let minimum = size.minimum();
        size.with_amounts_of(minimum.min(after + minimum.saturating_sub(before)))
    };
    if let Some(adjustment) = &mut pool.adjustment {
        adjustment.base = lowered(adjustment.base);
    }
    pool.desired = lowered(pool.desired);
}

/// When a rollback undoes a reversible step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UndoRule {
    /// If it changed something, after its dependents and the later steps of its server.
    #[default]
    InReverse,
    /// Like `InReverse`, and also after these steps.
    After(Vec<StepId>),
    /// Its undo removes something that this earlier step created. It runs after that step's undo,
    /// even if it was never applied itself.
    CleansUpAfter(StepId),
    Never,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What to do when a drain is still blocked at its timeout.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
    clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum IfBlocked {
    /// Wait for `pooldeck run resolve`.
    Wait,
    /// Uncordon the server and keep it in the pool.
    #[serde(rename = "skip")]
    #[value(name = "skip")]
    #[default]
    Revert,
    /// Keep the server and suggest another one to remove.
    Suggest,
}
