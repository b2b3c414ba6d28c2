//! Pool status: state, node readiness and resource totals.

use std::{collections::BTreeSet, fmt};

use jiff::Timestamp;
use pooldeck_model::{
    BackupStatus, ClusterStatus, Pool, PoolName, Role, ServerName,
    cluster::etcd::EtcdStatus,
    health::{Fault, FaultKind, PoolHealth},
    pool::release,
    usage::{Resource, Utilization},
};
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    run::{Run, RunActivity},
    store::snapshot::Snapshot,
};
use semver::Version;
use strum::IntoEnumIterator;

use super::{
    Health, ServerCondition, ServerRow, downtime,
    resilience::Resilience,
    resources::{PoolResources, ResourceTotals},
    servers::is_recent,
};

/// The observed state of a pool. `Display` gives its table label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumIter)]
pub enum PoolState {
    Ok,
    /// Not observed yet, or behind a suspected network partition.
    Unknown,
    /// A member is unhealthy or pods have been Pending for a minute.
    Degraded,
    ApiUnreachable,
    /// The most severe fault of the pool itself.
    #[strum(disabled)]
    Fault(FaultKind),
    /// Powered off on purpose.
    ShutDown,
    /// Created with `--cni none`, and the operator has yet to install one.
    AwaitingCni,
    /// A running step explains why the cluster cannot be observed, or a finished change has not been
    /// observed yet.
    Changing,
}

/// What a pool's open run is doing. It is shown beside the state, and never affects the health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolActivity {
    /// Such as `growing` or `paused`.
    pub label: &'static str,
    /// The health of the run.
    pub health: Health,
}

impl PoolActivity {
    fn of(snapshot: &Snapshot, run: &Run) -> Self {
        let plan = run.plan();
        let summary = &plan.summary;
        let label = match run.activity() {
            _ if snapshot.stop_of(run).is_some() => "on hold",
            RunActivity::DrainBlocked(_) => "blocked",
            RunActivity::Paused(_) if run.has_active_step() => "pausing",
            RunActivity::Paused(_) => "paused",
            RunActivity::Waiting(_) => "waiting",
            RunActivity::RollingBack => "rollback",
            RunActivity::Finishing => "finishing",
            RunActivity::Running => match (&plan.request, &*summary.incoming, &*summary.outgoing) {
                (Request::Resize(_), [_, ..], []) => "growing",
                (Request::Resize(_), [], [_, ..]) => "shrinking",
                (request, ..) => request.activity(),
            },
        };

        let health = super::run_health(snapshot, run);
        Self { label, health }
    }
}

impl PoolState {
    /// Returns every possible label, some of them repeatedly.
    pub fn labels() -> impl Iterator<Item = &'static str> {
        let faults = FaultKind::iter().map(Self::Fault);
        Self::iter().chain(faults).map(Self::label)
    }

    pub const fn health(self) -> Health {
        self.describe().0
    }

    pub const fn label(self) -> &'static str {
        self.describe().1
    }

    const fn describe(self) -> (Health, &'static str) {
        match self {
            Self::Ok => (Health::Ok, "ready"),
            Self::Unknown | Self::Fault(FaultKind::HealthUnknown) => (Health::Unknown, "unknown"),
            Self::ApiUnreachable => (Health::Down, "no API"),
            Self::ShutDown => (Health::Maintenance, "shut down"),
            Self::Fault(kind) if kind.is_outage() => (Health::Down, kind.label()),
            Self::Degraded | Self::Fault(_) => (Health::Degraded, "degraded"),
            Self::AwaitingCni => (Health::Changing, "waiting for a CNI"),
            Self::Changing => (Health::Changing, "changing"),
        }
    }
}

impl fmt::Display for PoolState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

/// Derived status of one pool.
#[derive(Debug, Clone)]
pub struct PoolRow {
    pub name: PoolName,
    /// Environment tag, such as `prod`.
    pub env: Option<String>,
    pub health: Health,
    pub state: PoolState,
    /// `None` if the pool has no open run.
    pub activity: Option<PoolActivity>,
    /// Faults that concern no single server, most severe first.
    pub faults: Vec<Fault>,
    /// `None` if etcd is external or its state is unknown.
    pub etcd: Option<EtcdStatus>,
    /// `None` while the state of the nodes or of etcd is unknown.
    pub resilience: Option<Resilience>,
    /// The members' kubelet versions, oldest first, or the pool's recorded one if none is known.
    pub versions: Vec<Version>,
    /// `None` while the API server is unreachable.
    pub control_planes_ready: Option<usize>,
    pub control_planes: usize,
    /// `None` while the API server is unreachable.
    pub workers_ready: Option<usize>,
    pub workers: usize,
    /// Total usage of the workers.
    pub usage: Utilization,
    pub cpus: ResourceTotals,
    pub memory: ResourceTotals,
    /// `None` if the pool has no GPUs.
    pub gpus: Option<ResourceTotals>,
    /// If set, the requested and allocatable totals are the last known values.
    pub api_unreachable: bool,
    pub backup: BackupStatus,
    /// The API server and every control plane are behind a suspected network partition.
    pub partitioned: bool,
}

impl PoolRow {
    /// Returns the state followed by the activity: `degraded, paused`. An activity replaces `changing`.
    pub fn label(&self) -> String {
        match (self.state, self.activity) {
            (state, None) => state.to_string(),
            (PoolState::Changing, Some(activity)) => activity.label.to_owned(),
            (state, Some(activity)) => format!("{state}, {}", activity.label),
        }
    }

    /// Returns the activity if it is the most important thing to say about the pool, which is so unless
    /// the pool has a problem.
    pub fn leading_activity(&self) -> Option<PoolActivity> {
        self.activity
            .filter(|_| matches!(self.state, PoolState::Ok | PoolState::Changing))
    }

    /// Returns the totals of CPU or memory. Those of the disks are unknown.
    pub fn totals(&self, resource: Resource) -> ResourceTotals {
        match resource {
            Resource::Cpu => self.cpus,
            Resource::Memory => self.memory,
            Resource::Disk => ResourceTotals::default(),
        }
    }

    /// Returns `v1.37.3`, or `v1.36.8, v1.37.3` during an upgrade.
    pub fn version_label(&self) -> String {
        let labels: Vec<_> = self
            .versions
            .iter()
            .map(|version| format!("v{version}"))
            .collect();
        labels.join(", ")
    }

    /// Describes the etcd voters or control planes that are down.
    pub fn quorum_warning(&self) -> Option<String> {
        let voters = self.etcd.as_ref().map(EtcdStatus::voters);
        if let Some(voters) = voters.filter(|voters| voters.healthy < voters.total) {
            // A lost quorum is a fault of its own.
            return Some(match voters.tolerance()? {
                0 => format!("{voters} are healthy: one more failure loses quorum"),
                more => format!("{voters} are healthy: quorum tolerates {more} more down"),
            });
        }

        let ready = self.control_planes_ready?;
        let all = self.control_planes;
        let has_majority = ready > all / 2;
        if !has_majority || ready >= all {
            return None;
        }
        Some(format!("{ready} of {all} control planes are Ready"))
    }

    /// Describes the largest single failure that the pool survives, or returns `unknown`.
    pub fn describe_resilience(&self) -> String {
        self.resilience
            .as_ref()
            .map_or_else(|| "unknown".to_owned(), ToString::to_string)
    }

    /// Describes etcd on one line: `3 of 3 voters healthy, leader s01, 12% of its 2 GiB quota`.
    pub fn describe_etcd(&self, pool: &Pool) -> String {
        let Some(etcd) = &self.etcd else {
            let state = if pool.external_etcd {
                "external"
            } else {
                "unknown"
            };
            return state.to_owned();
        };

        let voters = etcd.voters();
        let mut parts = vec![format!(
            "{} of {} voters healthy",
            voters.healthy, voters.total
        )];

        if let Some(leader) = etcd.members.iter().find(|member| member.is_leader()) {
            let name = leader
                .server(pool)
                .map_or(leader.host.as_str(), |name| name.as_str());
            parts.push(format!("leader {name}"));
        } else {
            parts.push("no leader".to_owned());
        }

        if let Some(fullest) = etcd.fullest() {
            let percent = fullest.percent_of_quota();
            parts.push(format!("{percent}% of its {} quota", fullest.quota));
        }
        for alarm in etcd.alarms.iter().flatten() {
            parts.push(format!("{alarm} alarm"));
        }
        parts.join(", ")
    }

    /// Derives a pool's status from its cluster and from `servers`, the rows of the whole fleet.
    pub(super) fn new(
        snapshot: &Snapshot,
        servers: &[ServerRow],
        pool: &Pool,
        now: Timestamp,
    ) -> Self {
        let cluster = snapshot.observed.pools.get(&pool.name);
        let run = snapshot.open_run_of(&pool.name);
        let members: Vec<&ServerRow> = servers
            .iter()
            .filter(|row| row.pool.as_ref() == Some(&pool.name))
            .collect();

        // A watch takes a while to notice that its API server has been powered off.
        let shut_down_since = snapshot.fleet.shut_down_since(pool);
        let recent = cluster.filter(|cluster| {
            cluster.last_seen.is_some_and(|at| is_recent(at, now))
                && shut_down_since < cluster.last_seen
        });
        // Readiness from an unreachable API server is stale.
        let reachable = recent.filter(|cluster| cluster.error.is_none());

        // The API server is reached over SSH. If a partition cuts off every control plane, the
        // cluster may still be working, so its faults are not reported.
        let is_cut_off = are_control_planes_partitioned(&members);
        let api_unreachable = cluster.is_some_and(|cluster| cluster.error.is_some());
        let partitioned = api_unreachable && is_cut_off;
        let faults = if is_cut_off {
            Vec::new()
        } else {
            downtime::pool_faults(snapshot, pool, now)
        };

        // Downtime that a run causes on purpose is not an outage.
        let is_explained = downtime::is_incomplete(snapshot, pool)
            || (api_unreachable && downtime::is_api_down(snapshot, pool, now));
        let state = if is_explained {
            PoolState::Changing
        } else if snapshot.fleet.is_shut_down(pool) {
            PoolState::ShutDown
        } else {
            pool_state(run, cluster, &members, partitioned, now)
        };

        // A fault can only make the state worse, and a pool is ready only if every check ran.
        let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
        let state = match faults.first().map(|fault| PoolState::Fault(fault.kind)) {
            Some(fault) if fault.health() > state.health() => fault,
            _ if state == PoolState::Ok && !health.is_fully_checked() => PoolState::Unknown,
            _ => state,
        };

        let etcd = health.etcd().ok().flatten();
        let PoolResources {
            usage,
            cpus,
            memory,
            gpus,
        } = PoolResources::of(snapshot, pool, recent, now);
        Self {
            name: pool.name.clone(),
            env: pool.settings.env.clone(),
            health: state.health(),
            state,
            activity: run.map(|run| PoolActivity::of(snapshot, run)),
            faults,
            etcd: etcd.cloned(),
            resilience: reachable
                .and_then(|cluster| Resilience::of(&snapshot.fleet, pool, cluster, etcd)),
            versions: kubelet_versions(pool, cluster),
            control_planes_ready: reachable
                .map(|cluster| count_ready(pool, cluster, Role::ControlPlane)),
            control_planes: pool.with_role(Role::ControlPlane).count(),
            workers_ready: reachable.map(|cluster| count_ready(pool, cluster, Role::Worker)),
            workers: pool.with_role(Role::Worker).count(),
            usage,
            cpus,
            memory,
            gpus,
            api_unreachable,
            backup: snapshot.observed.last_backup(pool),
            partitioned,
        }
    }
}

fn count_ready(pool: &Pool, cluster: &ClusterStatus, role: Role) -> usize {
    pool.with_role(role)
        .filter_map(|(name, _)| cluster.nodes.get(name.as_str()))
        .filter(|node| node.ready)
        .count()
}

/// Returns whether there are control planes, and all of them are behind a suspected partition.
fn are_control_planes_partitioned(members: &[&ServerRow]) -> bool {
    let mut control_planes = members
        .iter()
        .filter(|row| row.role == Some(Role::ControlPlane))
        .peekable();
    control_planes.peek().is_some() && control_planes.all(|row| row.partitioned)
}

/// Returns the members' kubelet versions, oldest first, or the pool's recorded one if none is known.
pub(super) fn kubelet_versions(pool: &Pool, cluster: Option<&ClusterStatus>) -> Vec<Version> {
    let nodes = pool
        .members
        .keys()
        .filter_map(|name| cluster?.nodes.get(name.as_str()));
    let reported: BTreeSet<_> = nodes.map(|node| node.version.as_str()).collect();

    let parse = |text| release::parse_version(text).ok();
    let mut versions: BTreeSet<_> = reported.into_iter().filter_map(parse).collect();
    if versions.is_empty() {
        versions.extend(parse(&pool.version));
    }
    versions.into_iter().collect()
}

/// Derives a pool's state from its API server, members and Pending pods, ignoring the pool's own
/// faults. The worst state that applies wins. `run` is the pool's open run.
fn pool_state(
    run: Option<&Run>,
    cluster: Option<&ClusterStatus>,
    members: &[&ServerRow],
    partitioned: bool,
    now: Timestamp,
) -> PoolState {
    let Some(cluster) = cluster else {
        return PoolState::Unknown;
    };
    if cluster.error.is_some() && !partitioned {
        return PoolState::ApiUnreachable;
    }

    // The health of a partitioned or waiting server describes the network or the run, not its node.
    let worst = members
        .iter()
        .filter(|row| !row.partitioned && row.condition != ServerCondition::Waiting)
        .filter(|row| run.is_none_or(|run| is_in_cluster(run, &row.name)))
        .map(|row| row.health)
        .max();

    // Pending pods are expected until the operator has installed a CNI.
    let awaits_cni = members
        .iter()
        .any(|row| row.condition == ServerCondition::AwaitingCni);
    if worst.is_some_and(|worst| worst >= Health::Unknown)
        || (!awaits_cni && cluster.has_overdue_pods(now))
    {
        return PoolState::Degraded;
    }

    if members.iter().any(|row| row.partitioned) {
        return PoolState::Unknown;
    }
    if awaits_cni {
        return PoolState::AwaitingCni;
    }

    let is_unfinished = match run {
        Some(run) => matches!(
            run.plan().request,
            Request::Create(_) | Request::Adopt(_) | Request::Destroy(_)
        ),
        // A new node takes about a second to appear in the watch cache.
        None => worst == Some(Health::Changing),
    };
    if is_unfinished {
        return PoolState::Changing;
    }
    PoolState::Ok
}

/// Returns `false` for a member that has yet to join in `run`, or has left. It runs no workloads.
fn is_in_cluster(run: &Run, name: &ServerName) -> bool {
    !run.has_left(name) && (run.has_joined(name) || !run.plan().policy.joining.contains(name))
}
