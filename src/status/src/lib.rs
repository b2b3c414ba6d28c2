//! Fleet status derived from a store snapshot, shared by the CLI, the dashboard and the wall.
//!
//! Status is derived in three stages, each from the snapshot and the stages before it: one
//! [`ServerRow`] per server, one [`PoolRow`] per pool, and the [`Alert`]s. The rows leave out the
//! faults that a running step is expected to cause, so that every view agrees on what is broken.
//!
//! Nothing here depends on a terminal, and the current time is always a parameter.

pub mod addons;
mod alerts;
pub mod automation;
pub mod backups;
pub mod capacity;
mod certificates;
pub mod deadlines;
pub mod details;
pub mod doctor;
pub mod downtime;
pub mod drill;
pub mod events;
pub mod failover;
pub mod fleet_map;
pub mod format;
pub mod hardware;
mod health;
pub mod onboarding;
pub mod pool_usage;
mod pools;
pub mod power;
pub mod progress;
pub mod resilience;
mod resources;
pub mod review;
pub mod runbook;
mod runs;
pub mod server_query;
mod servers;
pub mod shown_errors;
pub mod target;
pub mod time_zone;
pub mod timeline;
pub mod upgrades;
pub mod usage_csv;
pub mod usage_totals;
pub mod vms;
pub mod what_if;
pub mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Capacity, ClusterStatus, ConnectError, NodeStatus, PoolName, PreflightFinding, RunId,
    ServerName, ServerState, SourceReport,
    health::{Explanation, Fault},
    host::power::BmcStatus,
    usage::Utilization,
};
use pooldeck_planner::plan::{Action, RunsOn, config::cidr};
use pooldeck_state::{
    run::{Direction, Estimate, Run, StepState, StepTimings},
    store::{LEASE_TTL, metadata::AlertId, snapshot::Snapshot},
};

pub use self::{
    alerts::{Alert, AlertKind, AlertTarget, Area},
    certificates::{CertificateExpiry, certificate_expiries},
    health::Health,
    onboarding::{OnboardingRow, Readiness, onboarding_rows},
    pools::{PoolActivity, PoolRow, PoolState},
    resources::{PoolResources, ResourceTotals, Total},
    runs::{run_activity, run_health, run_state},
    servers::{ServerCondition, ServerRow, is_recent},
    timeline::outcome_health,
};

/// A captain whose last heartbeat is older than this has lost its lease.
pub const HEARTBEAT_TIMEOUT: SignedDuration =
    SignedDuration::from_secs(LEASE_TTL.as_secs().cast_signed());

const MIN_NAME_WIDTH: u16 = 6;
const MAX_NAME_WIDTH: u16 = 24;

/// A store snapshot and the rows derived from it at one point in time.
#[derive(Debug, Clone)]
pub struct FleetStatus {
    pub snapshot: Snapshot,
    /// Sorted by name.
    pub pools: Vec<PoolRow>,
    /// Sorted by name.
    pub servers: Vec<ServerRow>,
    /// Unacknowledged alerts first, then by descending severity.
    pub alerts: Vec<Alert>,
    /// Open runs first, then newest first.
    pub runs: Vec<RunId>,
    /// Newest first.
    pub timeline: Vec<timeline::TimelineEntry>,
    /// Width of the server name column in cells, from 6 to 24.
    pub name_width: u16,
    /// Length of the longest zone name, or 0 if no server has a zone.
    pub zone_width: usize,
    has_gpus: bool,
    /// Number of enabled servers.
    pub enabled: usize,
    /// Total usage of the enabled servers.
    pub usage: Utilization,
    /// Oldest observation of any enabled server or pool, ignoring those never observed.
    pub oldest: Option<Timestamp>,
    /// All spare servers.
    pub spare: SpareTotals,
    /// Step durations of past runs, used for estimates.
    pub step_times: StepTimings,
}

/// The number and total capacity of the spare servers.
#[derive(Debug, Clone, Copy)]
pub struct SpareTotals {
    pub count: usize,
    pub capacity: Capacity,
}

impl SpareTotals {
    /// Sums the spare servers among `rows`.
    pub fn of<'a>(rows: impl IntoIterator<Item = &'a ServerRow>) -> Self {
        let spares: Vec<_> = rows.into_iter().filter(|row| row.is_spare()).collect();
        Self {
            count: spares.len(),
            capacity: spares.iter().filter_map(|row| row.capacity).sum(),
        }
    }
}

/// The result of [`FleetStatus::alert_counts`].
#[derive(Debug, Clone, Copy)]
pub struct AlertCounts {
    pub unacknowledged: usize,
    pub acknowledged: usize,
}

/// Whether a captain is running, according to its heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptainLiveness {
    Running,
    /// The last heartbeat, at this time, has timed out.
    LastSeen(Timestamp),
    /// The store has no heartbeat.
    Absent,
}

impl FleetStatus {
    /// Derives all rows from `snapshot` as of `now`.
    pub fn new(snapshot: Snapshot, now: Timestamp) -> Self {
        let Assessment {
            servers,
            pools,
            alerts,
        } = assess(&snapshot, now);
        let enabled = snapshot
            .fleet
            .servers
            .values()
            .filter(|server| server.enabled)
            .count();
        let oldest = oldest_observation(&snapshot);

        let longest_name = servers.iter().map(|row| row.name.as_str().len()).max();
        let name_width = u16::try_from(longest_name.unwrap_or(0))
            .unwrap_or(MAX_NAME_WIDTH)
            .clamp(MIN_NAME_WIDTH, MAX_NAME_WIDTH);

        let timeline = timeline::entries(&snapshot);
        let mut runs: Vec<RunId> = snapshot.runs.keys().rev().copied().collect();
        runs.sort_by_key(|id| !snapshot.runs[id].is_open());
        let step_times = StepTimings::from_runs(&snapshot.runs, None);

        Self {
            usage: Utilization::of_fleet(&snapshot.fleet, &snapshot.observed, now),
            zone_width: servers
                .iter()
                .filter_map(|row| row.zone.as_deref())
                .map(str::len)
                .max()
                .unwrap_or(0),
            has_gpus: servers.iter().any(|row| row.gpus().is_some()),
            spare: SpareTotals::of(&servers),
            snapshot,
            pools,
            servers,
            alerts,
            runs,
            timeline,
            name_width,
            enabled,
            oldest,
            step_times,
        }
    }

    /// Estimates the time an open run still needs; `None` if unknown or if the fleet is stopped.
    pub fn time_remaining(&self, run: &Run, now: Timestamp) -> Option<Estimate> {
        if self.snapshot.stop_of(run).is_some() || !self.unreachable_in(run).is_empty() {
            return None;
        }
        self.step_times.remaining(run, now)
    }

    /// Returns the unreachable servers on which an open run still has work, except those that it is
    /// rebooting.
    pub fn unreachable_in<'a>(
        &'a self,
        run: &'a Run,
    ) -> BTreeMap<&'a ServerName, &'a ConnectError> {
        let mut unreachable = BTreeMap::new();
        if !run.is_open() {
            return unreachable;
        }

        for (step, progress) in run.progress() {
            if step.action.runs_on() != RunsOn::Target || progress.ended_at.is_some() {
                continue;
            }

            // A planned reboot has the health `Changing`, which is better than `Unknown`.
            let name = &step.target;
            if let Some(observed) = self.snapshot.observed.servers.get(name)
                && let Some(error) = &observed.error
                && self
                    .server(name)
                    .is_some_and(|row| row.health >= Health::Unknown)
                && run.direction(name) == Direction::Forward
            {
                unreachable.insert(name, error);
            }
        }
        unreachable
    }

    /// Returns the numbers of unacknowledged and acknowledged alerts.
    pub fn alert_counts(&self) -> AlertCounts {
        let acknowledged = self
            .alerts
            .iter()
            .filter(|alert| alert.acknowledged.is_some())
            .count();
        AlertCounts {
            unacknowledged: self.alerts.len() - acknowledged,
            acknowledged,
        }
    }

    pub fn alert(&self, id: &AlertId) -> Option<&Alert> {
        self.alerts.iter().find(|alert| alert.id == *id)
    }

    pub fn server(&self, name: &ServerName) -> Option<&ServerRow> {
        let index = self.servers.binary_search_by(|row| row.name.cmp(name));
        index.ok().map(|index| &self.servers[index])
    }

    /// Returns the findings of preflight, of the BMC and of the last source check, errors first. Only a
    /// reachable server that is in no pool has any.
    pub fn findings(&self, row: &ServerRow) -> Vec<PreflightFinding> {
        let Snapshot {
            fleet, observed, ..
        } = &self.snapshot;
        let mut findings = Vec::new();
        if let Some(status) = observed.servers.get(&row.name)
            && status.error.is_none()
            && row.pool.is_none()
        {
            findings = status.findings();
            findings.extend(BmcStatus::of(fleet, observed, &row.name).and_then(BmcStatus::finding));
            if let Some(facts) = &status.facts
                && row.is_spare()
            {
                findings.extend(cidr::findings(fleet, facts));
            }
        }

        if let Some(report) = self.source_report(row) {
            findings.extend_from_slice(&report.findings);
        }
        findings.sort_by_key(|finding| finding.severity);

        // Both checks report an unreachable source or an expiring key.
        let mut messages = BTreeSet::new();
        findings.retain(|finding| messages.insert(finding.message.clone()));
        findings
    }

    /// Returns the last source check of a reachable, enabled server that is in no pool, unless its
    /// settings have changed or a run has used it since.
    pub fn source_report(&self, row: &ServerRow) -> Option<&SourceReport> {
        let fleet = &self.snapshot.fleet;
        let server = fleet.servers.get(&row.name)?;
        let status = self.snapshot.observed.servers.get(&row.name)?;
        if !server.enabled || status.error.is_some() || row.pool.is_some() {
            return None;
        }

        let report = status.sources.as_deref()?;
        let is_current =
            fleet.released_at.get(&row.name) < Some(&report.at) && report.is_about(&server.repos);
        is_current.then_some(report)
    }

    pub fn pool(&self, name: &PoolName) -> Option<&PoolRow> {
        self.pools.iter().find(|row| row.name == *name)
    }

    /// Returns the faults of a pool and of its members. Those with a known cause on a node come first,
    /// because they can explain the others.
    pub fn faults_of<'a>(&'a self, pool: &'a PoolRow) -> impl Iterator<Item = &'a Fault> {
        let of_members = self.servers.iter().filter_map(|row| row.fault.as_ref());
        let (explained, others): (Vec<_>, Vec<_>) = of_members
            .filter(|fault| fault.pool == pool.name)
            .partition(|fault| fault.explanation == Explanation::Found);
        explained.into_iter().chain(&pool.faults).chain(others)
    }

    /// See [`current_cluster`].
    pub fn cluster(&self, pool: &PoolName, now: Timestamp) -> Option<&ClusterStatus> {
        current_cluster(&self.snapshot, pool, now)
    }

    /// Returns a member's Node, under the same conditions as [`Self::cluster`].
    pub fn node(&self, server: &ServerRow, now: Timestamp) -> Option<&NodeStatus> {
        self.cluster(server.pool.as_ref()?, now)?
            .nodes
            .get(server.name.as_str())
    }

    pub fn run(&self, id: RunId) -> Option<&Run> {
        self.snapshot.runs.get(&id)
    }

    /// Returns unfinished runs, oldest first.
    pub fn open_runs(&self) -> impl Iterator<Item = &Run> {
        self.snapshot.runs.values().filter(|run| run.is_open())
    }

    pub fn open_run_of(&self, pool: &PoolName) -> Option<&Run> {
        self.snapshot.open_run_of(pool)
    }

    /// Returns the runs of a pool, newest first.
    pub fn runs_of(&self, pool: &PoolName) -> impl Iterator<Item = &Run> {
        let runs = self.snapshot.runs.values().rev();
        runs.filter(move |run| run.plan().request.pool() == Some(pool))
    }

    /// Returns the runs that involve a server, newest first.
    pub fn runs_on(&self, server: &ServerName) -> impl Iterator<Item = &Run> {
        let runs = self.snapshot.runs.values().rev();
        runs.filter(move |run| timeline::involves(run, server))
    }

    pub fn spares(&self) -> impl Iterator<Item = &ServerRow> {
        self.servers.iter().filter(|row| row.is_spare())
    }

    /// Returns the totals of the spares without GPUs, and of those with GPUs. A request for cores or
    /// memory gets only the first kind.
    pub fn spares_by_kind(&self) -> [SpareTotals; 2] {
        [false, true].map(|has_gpus| {
            SpareTotals::of(self.spares().filter(|row| row.gpus().is_some() == has_gpus))
        })
    }

    /// Returns whether any server has a GPU.
    pub const fn has_gpus(&self) -> bool {
        self.has_gpus
    }

    /// Counts enabled servers outside pools whose state is unknown.
    pub fn unknown_count(&self) -> usize {
        self.servers
            .iter()
            .filter(|row| matches!(row.state, ServerState::Unknown(_)))
            .count()
    }

    /// Sums the capacity of the named servers, skipping those never probed.
    pub fn capacity<'a>(&self, names: impl IntoIterator<Item = &'a ServerName>) -> Capacity {
        let rows = names.into_iter().filter_map(|name| self.server(name));
        rows.filter_map(|row| row.capacity).sum()
    }

    pub fn is_captain_running(&self, now: Timestamp) -> bool {
        self.captain_liveness(now) == CaptainLiveness::Running
    }

    /// Compares the age of the captain's last heartbeat with [`HEARTBEAT_TIMEOUT`].
    pub fn captain_liveness(&self, now: Timestamp) -> CaptainLiveness {
        match &self.snapshot.captain {
            None => CaptainLiveness::Absent,
            // A heartbeat in the future means that the clock was set back.
            Some(captain) if now.duration_since(captain.at).abs() > HEARTBEAT_TIMEOUT => {
                CaptainLiveness::LastSeen(captain.at)
            }
            Some(_) => CaptainLiveness::Running,
        }
    }

    /// Counts the named servers per zone. Servers without a zone count under `""`.
    pub fn zones<'a>(
        &self,
        names: impl IntoIterator<Item = &'a ServerName>,
    ) -> BTreeMap<String, usize> {
        let mut zones = BTreeMap::new();
        for row in names.into_iter().filter_map(|name| self.server(name)) {
            *zones
                .entry(row.zone.clone().unwrap_or_default())
                .or_default() += 1;
        }
        zones
    }
}

/// Returns a pool's cluster status, unless its API server is unreachable or the data is stale.
pub fn current_cluster<'a>(
    snapshot: &'a Snapshot,
    pool: &PoolName,
    now: Timestamp,
) -> Option<&'a ClusterStatus> {
    let cluster = snapshot.observed.pools.get(pool)?;
    (cluster.error.is_none() && is_recent(cluster.last_seen?, now)).then_some(cluster)
}

/// The result of [`assess`].
#[derive(Debug)]
pub struct Assessment {
    pub servers: Vec<ServerRow>,
    pub pools: Vec<PoolRow>,
    pub alerts: Vec<Alert>,
}

/// Derives the server rows, pool rows and alerts from a borrowed snapshot. [`FleetStatus::new`] derives
/// the same, but takes ownership.
pub fn assess(snapshot: &Snapshot, now: Timestamp) -> Assessment {
    let activities = servers::activities(snapshot, now);
    let servers: Vec<ServerRow> = snapshot
        .fleet
        .servers
        .keys()
        .map(|name| ServerRow::new(snapshot, activities.get(name).copied(), name, now))
        .collect();

    let pools: Vec<PoolRow> = snapshot
        .fleet
        .pools
        .values()
        .map(|pool| PoolRow::new(snapshot, &servers, pool, now))
        .collect();

    let alerts = alerts::detect(snapshot, &servers, &pools, now);
    Assessment {
        servers,
        pools,
        alerts,
    }
}

/// Returns the oldest `last_seen` of the enabled servers and the pools, except those that were
/// powered off on purpose.
fn oldest_observation(snapshot: &Snapshot) -> Option<Timestamp> {
    let Snapshot {
        fleet, observed, ..
    } = snapshot;

    let servers = observed
        .servers
        .iter()
        .filter(|(name, _)| snapshot.is_enabled(name) && !fleet.powered_off.contains_key(*name))
        .filter_map(|(_, status)| status.last_seen);
    let pools = fleet
        .pools
        .values()
        .filter(|pool| !fleet.is_shut_down(pool))
        .filter_map(|pool| observed.pools.get(&pool.name)?.last_seen);

    servers.chain(pools).min()
}

/// Returns the run, step and error if the server's latest run failed on it.
pub fn last_failure_on<'w>(
    status: &'w FleetStatus,
    server: &ServerName,
) -> Option<(RunId, Action, &'w str)> {
    let run = status.runs_on(server).next()?;
    run.progress()
        .filter(|(step, _)| step.target == *server)
        .find_map(|(step, progress)| match &progress.state {
            StepState::Failed { reason } | StepState::UndoFailed { reason } => {
                Some((run.id(), step.action, reason.message.as_str()))
            }
            _ => None,
        })
}
