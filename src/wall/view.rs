//! The JSON document that the captain publishes and the wall displays.
//!
//! It is built from [`FleetStatus`], so the wall and the dashboard agree. Passers-by can read a
//! wall, so the view holds no addresses, SSH users, paths or keys.

use std::cmp::Reverse;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{IntoDeserializer, value},
};

use super::redact::Redactor;
use crate::{
    model::{Diagnostic, ErrorKind},
    run::Run,
    status::{FleetStatus, Health, PoolRow, ResourceTotals, run_activity, run_health},
    store::heartbeat::ControllerStatus,
};

/// Incremented only when an older wall would misread the view. Adding a field is compatible.
pub const FORMAT: u32 = 1;

/// Size limit for readers. A fleet of 10,000 servers produces about 50 kB.
pub const MAX_VIEW_BYTES: usize = 1 << 20;

/// Limit on alerts and, separately, on runs.
const MAX_ITEMS: usize = 40;

/// Interval at which the cluster watcher polls an idle API server.
const API_POLL_SECONDS: i64 = 10;

/// A redacted summary of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallView {
    /// The writer's [`FORMAT`]. Must stay the first field.
    pub format: u32,
    /// Write time. The view is rewritten at least every 5 s as a heartbeat.
    pub at: Timestamp,
    /// Title shown in the header.
    #[serde(default)]
    pub title: Option<String>,
    /// `None` if no captain has ever run.
    #[serde(default)]
    pub captain: Option<WallCaptain>,
    #[serde(default)]
    pub servers: ServerCounts,
    /// Least healthy first.
    #[serde(default)]
    pub pools: Vec<WallPool>,
    /// Unacknowledged alerts, most severe first, truncated.
    #[serde(default)]
    pub alerts: Vec<WallAlert>,
    /// Open runs, oldest first, truncated.
    #[serde(default)]
    pub runs: Vec<WallRun>,
    /// Number of alerts and runs that were truncated.
    #[serde(default)]
    pub omitted: usize,
}

const fn default_interval() -> u32 {
    10
}

/// The captain's host and last heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallCaptain {
    pub host: String,
    pub at: Timestamp,
}

/// Server counts for the header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerCounts {
    pub all: usize,
    pub enabled: usize,
    pub spare: usize,
    /// Enabled servers outside pools whose state is unknown.
    pub unknown: usize,
}

/// The content of a pool tile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallPool {
    pub name: String,
    /// Environment tag, such as `prod`.
    #[serde(default)]
    pub env: Option<String>,
    #[serde(deserialize_with = "lenient_health")]
    pub health: Health,
    pub state: String,
    /// The older of the last API response and the last member probe; `None` if either is missing.
    #[serde(default)]
    pub last_seen: Option<Timestamp>,
    /// Expected interval between observations, in seconds.
    #[serde(default = "default_interval")]
    pub interval_seconds: u32,
    #[serde(default)]
    pub cpu_milli: Utilization,
    #[serde(default)]
    pub memory_bytes: Utilization,
}

/// Usage relative to allocatable resources. `None` means unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Utilization {
    pub used: Option<u64>,
    /// Allocatable resources of schedulable nodes.
    pub allocatable: Option<u64>,
    /// At least one server did not report.
    pub partial: bool,
}

/// How close memory usage is to causing evictions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryLevel {
    None,
    /// At least 85% of allocatable.
    High,
    /// At least 95% of allocatable.
    Full,
}

impl Utilization {
    /// Classifies the utilization. Unknown values count as no pressure.
    pub fn pressure(self) -> MemoryLevel {
        // Truncated rather than rounded, to match the dashboard.
        let values = self.used.zip(self.allocatable);
        match values
            .and_then(|(used, allocatable)| used.saturating_mul(100).checked_div(allocatable))
        {
            Some(95..) => MemoryLevel::Full,
            Some(85..) => MemoryLevel::High,
            _ => MemoryLevel::None,
        }
    }

    /// Returns the rounded percentage; `None` if a value is unknown or nothing is allocatable.
    pub fn percent(self) -> Option<u64> {
        let (used, allocatable) = (self.used?, self.allocatable?);
        let half = allocatable / 2;
        used.saturating_mul(100)
            .saturating_add(half)
            .checked_div(allocatable)
    }
}

/// An alert with a redacted message and no hint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallAlert {
    #[serde(deserialize_with = "lenient_health")]
    pub health: Health,
    pub subject: String,
    pub text: String,
    #[serde(default)]
    pub since: Option<Timestamp>,
}

/// Progress of an open run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallRun {
    #[serde(deserialize_with = "lenient_health")]
    pub health: Health,
    pub title: String,
    /// The operator who submitted the run.
    pub by: String,
    /// Current activity, such as `join s15`.
    #[serde(default)]
    pub phase: String,
    /// Number of verified steps.
    #[serde(default)]
    pub done: usize,
    /// Total number of steps.
    #[serde(default)]
    pub all: usize,
    /// When the run was accepted.
    pub since: Timestamp,
}

/// Maps health levels added by a newer release to `Unknown`.
fn lenient_health<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Health, D::Error> {
    let name = String::deserialize(deserializer)?;
    let known: Result<Health, value::Error> =
        Health::deserialize(name.as_str().into_deserializer());
    Ok(known.unwrap_or(Health::Unknown))
}

impl WallView {
    /// Parses a view.
    ///
    /// # Errors
    /// If the JSON is invalid or has a newer [`FORMAT`].
    pub fn parse(text: &str) -> Result<Self, Diagnostic> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let header: Header = serde_json::from_str(text).map_err(|error| parse_error(&error))?;
        if header.format > FORMAT {
            let message = format!("unsupported view format {}", header.format);
            return Err(Diagnostic::invalid_input(
                message,
                "use the same pooldeck version as the captain",
            ));
        }
        serde_json::from_str(text).map_err(|error| parse_error(&error))
    }

    /// Compares two views, ignoring their heartbeat timestamps.
    pub fn has_same_content(&self, other: &Self) -> bool {
        let captain = |view: &Self| view.captain.as_ref().map(|captain| captain.host.clone());
        let counts = |view: &Self| (view.servers, view.omitted);
        captain(self) == captain(other)
            && counts(self) == counts(other)
            && self.title == other.title
            && self.alerts == other.alerts
            && self.runs == other.runs
            && self.pools == other.pools
    }

    /// Builds the redacted view of `status`.
    pub fn new(status: &FleetStatus, now: Timestamp, title: Option<String>) -> Self {
        let redactor = Redactor::new(&status.snapshot);
        let mut pools: Vec<WallPool> = status
            .pools
            .iter()
            .map(|row| wall_pool(status, row))
            .collect();
        let severity = |pool: &WallPool| Reverse((pool.health, pool.memory_bytes.pressure()));
        pools.sort_by(|a, b| (severity(a), &a.name).cmp(&(severity(b), &b.name)));
        let unacknowledged = || status.alerts.iter().filter(|it| it.acknowledged.is_none());
        let alerts = unacknowledged().map(|alert| WallAlert {
            health: alert.health,
            subject: alert.subject.clone(),
            text: redactor.redact(&alert.message),
            since: alert.since,
        });
        let open = status.open_runs().count();
        Self {
            format: FORMAT,
            at: now,
            title,
            captain: status.snapshot.captain.as_ref().map(WallCaptain::new),
            servers: ServerCounts {
                all: status.servers.len(),
                enabled: status.enabled,
                spare: status.spare.0,
                unknown: status.unknown_count(),
            },
            pools,
            alerts: alerts.take(MAX_ITEMS).collect(),
            runs: status
                .open_runs()
                .take(MAX_ITEMS)
                .map(|run| wall_run(status, run, &redactor))
                .collect(),
            omitted: unacknowledged().count().saturating_sub(MAX_ITEMS)
                + open.saturating_sub(MAX_ITEMS),
        }
    }
}

fn parse_error(error: &serde_json::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::InvalidInput, "invalid view").with_cause(error)
}

impl WallCaptain {
    pub fn new(captain: &ControllerStatus) -> Self {
        Self {
            host: captain.host.clone(),
            at: captain.at,
        }
    }
}

fn wall_pool(status: &FleetStatus, row: &PoolRow) -> WallPool {
    let observed = status.snapshot.observed.pools.get(&row.name);
    let members = status.servers.iter();
    let members = members.filter(|server| server.pool.as_ref() == Some(&row.name));
    // One unreachable member is a separate alert. The pool is stale only when all members are.
    let last_probe = members.filter_map(|server| server.last_seen).max();
    let probe_interval = status
        .snapshot
        .fleet
        .probe_interval(status.open_run_of(&row.name).is_some());
    let interval = probe_interval.as_secs().max(API_POLL_SECONDS);
    WallPool {
        name: row.name.to_string(),
        env: row.env.clone(),
        health: row.health,
        state: row.state.to_string(),
        last_seen: observed
            .and_then(|cluster| cluster.last_seen)
            .min(last_probe),
        interval_seconds: u32::try_from(interval).unwrap_or(u32::MAX),
        cpu_milli: utilization(row.usage.cpu, row.cpus),
        memory_bytes: utilization(row.usage.memory, row.memory),
    }
}

fn utilization(usage: Option<crate::model::usage::Ratio>, totals: ResourceTotals) -> Utilization {
    let values = [usage.map(crate::status::Total::used), totals.allocatable];
    Utilization {
        used: usage
            .map(crate::status::Total::used)
            .map(|total| total.value),
        allocatable: totals.allocatable.map(|total| total.value),
        partial: values.into_iter().flatten().any(|total| total.partial),
    }
}

fn wall_run(status: &FleetStatus, run: &Run, redactor: &Redactor<'_>) -> WallRun {
    let (done, all) = run.step_counts();
    let operator = run.record.by.split_whitespace().next();
    WallRun {
        health: run_health(run),
        title: redactor.redact(&run.plan().summary.title),
        // Drops the client address that follows the name.
        by: operator.unwrap_or_default().to_owned(),
        phase: redactor.redact(&run_activity(&status.snapshot, run)),
        done,
        all,
        since: run.record.accepted,
    }
}
