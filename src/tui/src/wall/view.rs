//! The JSON document that the captain publishes and the wall displays.
//!
//! It is built from [`FleetStatus`], so the wall and the dashboard agree. Passers-by can read a
//! wall, so the view holds no addresses, SSH users, paths or keys.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind,
    usage::{HistoryRange, Ratio, Resource, UsageHistory, UsageScope, Utilization},
};
use pooldeck_state::{
    run::Run,
    store::{heartbeat::CaptainStatus, record::EmergencyStop},
};
use pooldeck_status::{
    Alert, AlertKind, FleetStatus, Health, PoolRow, ResourceTotals, fleet_map::FleetMap, format,
    progress::RunProgress, run_activity, run_health,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::redact::Redactor;

/// Incremented on every incompatible change.
pub const FORMAT: u32 = 4;
/// Size limit for readers.
pub const MAX_VIEW_BYTES: usize = 1 << 20;
/// Limit on alerts and, separately, on runs.
const MAX_ITEMS: usize = 40;
const MAX_MAP_SERVERS: usize = 1000;
const MAX_MAP_ZONES: usize = 100;
/// The trends of a pool cost one store query and about 1 kB.
const MAX_POOLS_WITH_TRENDS: usize = 200;
/// Interval at which the cluster watcher polls an idle API server.
const API_POLL_SECONDS: i64 = 10;

/// A redacted summary of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallView {
    /// The writer's [`FORMAT`]. Must stay the first field.
    pub format: u32,
    /// Write time. The view is rewritten at least every 5 s as a heartbeat.
    pub at: Timestamp,
    pub title: Option<String>,
    /// `None` if no captain has ever run.
    pub captain: Option<WallCaptain>,
    /// Set during an emergency stop.
    pub stop: Option<EmergencyStop>,
    /// Number of enabled servers.
    pub servers: usize,
    pub spare: usize,
    pub cpu: WallUsage,
    pub memory: WallUsage,
    /// Above 1,000 servers, holds only their counts.
    pub map: FleetMap,
    /// Sorted by name, so that a change of health moves no tile.
    pub pools: Vec<WallPool>,
    /// Unacknowledged alerts, most severe first, truncated.
    pub alerts: Vec<WallAlert>,
    /// Number of critical alerts before truncation.
    pub critical: usize,
    /// Number of other alerts before truncation.
    pub warnings: usize,
    pub acknowledged: usize,
    /// Open runs, oldest first, truncated.
    pub runs: Vec<WallRun>,
    pub open_runs: usize,
}

impl WallView {
    /// Builds the redacted view of `status`. `history` supplies the trends.
    pub fn new(
        status: &FleetStatus,
        history: impl Fn(&UsageScope) -> UsageHistory,
        now: Timestamp,
        title: Option<String>,
    ) -> Self {
        let redactor = Redactor::new(&status.snapshot);

        let fleet_history = history(&UsageScope::Fleet);
        let [cpu, memory] = WallUsage::cpu_and_memory(status.usage, Some(&fleet_history), now);

        let pools = status.pools.iter().enumerate().map(|(index, row)| {
            let has_trends = index < MAX_POOLS_WITH_TRENDS;
            let pool_history = has_trends.then(|| history(&UsageScope::Pool(row.name.clone())));
            let usage = WallUsage::cpu_and_memory(row.usage, pool_history.as_ref(), now);
            WallPool::new(status, row, usage)
        });

        // The emergency stop has a banner instead.
        let unacknowledged: Vec<_> = status
            .alerts
            .iter()
            .filter(|alert| alert.acknowledged.is_none() && alert.kind != AlertKind::Stopped)
            .collect();
        let critical = unacknowledged
            .iter()
            .filter(|alert| alert.health == Health::Down)
            .count();
        let alerts = unacknowledged
            .iter()
            .map(|alert| WallAlert::new(alert, &redactor));

        let runs = status
            .open_runs()
            .map(|run| WallRun::new(status, run, &redactor, now));

        Self {
            format: FORMAT,
            at: now,
            title,
            captain: status.snapshot.captain.as_ref().map(WallCaptain::new),
            stop: status.snapshot.stop.as_ref().map(|stop| EmergencyStop {
                by: operator_name(&stop.by),
                ..*stop
            }),
            servers: status.enabled,
            spare: status.spare.count,
            cpu,
            memory,
            map: public_map(status, &redactor),
            pools: pools.collect(),
            alerts: alerts.take(MAX_ITEMS).collect(),
            critical,
            warnings: unacknowledged.len() - critical,
            acknowledged: status.alert_counts().acknowledged,
            runs: runs.take(MAX_ITEMS).collect(),
            open_runs: status.open_runs().count(),
        }
    }

    /// Parses a view.
    ///
    /// # Errors
    /// If the JSON is invalid or has another [`FORMAT`].
    pub fn parse(text: &str) -> Result<Self, Diagnostic> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }

        fn invalid(error: serde_json::Error) -> Diagnostic {
            Diagnostic::new(ErrorKind::InvalidInput, "invalid view").with_cause(error)
        }

        // Read only the format first, so that another version is not reported as a missing field.
        let header: Header = serde_json::from_str(text).map_err(invalid)?;
        if header.format != FORMAT {
            return Err(Diagnostic::invalid_input(
                format!("unsupported view format {}", header.format),
                "use the same pooldeck version as the captain",
            ));
        }

        serde_json::from_str(text).map_err(invalid)
    }
}

/// Returns the fleet map with redacted names and a bounded size.
fn public_map(status: &FleetStatus, redactor: &Redactor<'_>) -> FleetMap {
    let mut map = FleetMap::new(status);
    map.counts = map.merged_counts(MAX_MAP_ZONES);
    for counts in &mut map.counts {
        counts.first_zone = redactor.redact(&counts.first_zone);
        counts.last_zone = redactor.redact(&counts.last_zone);
    }

    // No screen has room to name more servers.
    if map.servers().count() > MAX_MAP_SERVERS {
        map.zones.clear();
    }
    for (zone, mut servers) in std::mem::take(&mut map.zones) {
        for server in &mut servers {
            server.name = redactor.redact(&server.name);
        }
        map.zones
            .entry(redactor.redact(&zone))
            .or_default()
            .extend(servers);
    }
    map
}

/// Drops the client address that follows an operator's name.
fn operator_name(actor: &str) -> String {
    actor
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// The captain's host and last heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallCaptain {
    pub host: String,
    pub at: Timestamp,
}

impl WallCaptain {
    pub fn new(captain: &CaptainStatus) -> Self {
        Self {
            host: captain.host.clone(),
            at: captain.at,
        }
    }
}

/// Usage of one resource. `None` means unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallUsage {
    pub current: Option<Ratio>,
    /// A pool's millicores or bytes, which are known even if no worker reports its usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u64>,
    /// The capacity after the pool's open runs, if that differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<u64>,
    /// Percentages over the last hour, oldest first.
    pub trend: Vec<Option<u8>>,
}

impl WallUsage {
    fn with_totals(self, totals: ResourceTotals) -> Self {
        Self {
            capacity: totals.capacity.map(|total| total.value),
            planned: totals.planned,
            ..self
        }
    }

    /// Returns the usage of CPU and of memory. Without a `history`, their trends are empty.
    fn cpu_and_memory(
        current: Utilization,
        history: Option<&UsageHistory>,
        now: Timestamp,
    ) -> [Self; 2] {
        [Resource::Cpu, Resource::Memory].map(|resource| Self {
            current: current.get(resource),
            capacity: None,
            planned: None,
            trend: match history {
                Some(history) => history.series(resource, HistoryRange::Hour, now),
                None => Vec::new(),
            },
        })
    }
}

/// The content of a pool tile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallPool {
    pub name: String,
    /// Environment tag, such as `prod`.
    pub env: Option<String>,
    /// That of its open run, unless the pool has a problem.
    pub health: Health,
    pub state: String,
    /// What its open run is doing, such as `paused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
    pub nodes: usize,
    /// `None` while the API server is unreachable.
    pub nodes_ready: Option<usize>,
    /// The older of the last API response and the last member probe; `None` if either is missing.
    pub last_seen: Option<Timestamp>,
    /// Expected interval between observations.
    pub interval_seconds: u32,
    pub cpu: WallUsage,
    pub memory: WallUsage,
    /// Requested and installed GPUs. Omitted if the pool has none or the requests are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<Ratio>,
}

impl WallPool {
    fn new(status: &FleetStatus, row: &PoolRow, [cpu, memory]: [WallUsage; 2]) -> Self {
        let cluster = status.snapshot.observed.pools.get(&row.name);
        let members = status
            .servers
            .iter()
            .filter(|server| server.pool.as_ref() == Some(&row.name));
        // One unreachable member is a separate alert. The pool is stale only when all members are.
        let last_probe = members.filter_map(|server| server.last_seen).max();
        let interval = status.snapshot.fleet.sample_interval().as_secs();

        let ready = row.control_planes_ready.zip(row.workers_ready);
        let (health, state) = match row.leading_activity() {
            Some(activity) => (activity.health, activity.label),
            None => (row.health, row.state.label()),
        };

        Self {
            name: row.name.to_string(),
            env: row.env.clone(),
            health,
            state: state.to_owned(),
            activity: row.activity.map(|activity| activity.label.to_owned()),
            nodes: row.control_planes + row.workers,
            nodes_ready: ready.map(|(control_planes, workers)| control_planes + workers),
            last_seen: cluster
                .and_then(|cluster| cluster.last_seen)
                .min(last_probe),
            interval_seconds: u32::try_from(interval.max(API_POLL_SECONDS)).unwrap_or(u32::MAX),
            cpu: cpu.with_totals(row.cpus),
            memory: memory.with_totals(row.memory),
            gpus: row.gpus.and_then(|gpus| gpus.requested_ratio()),
        }
    }
}

/// An alert with a redacted message and no hint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallAlert {
    pub health: Health,
    pub subject: String,
    /// The kind of alert in a word or two, such as `down` or `pods pending`.
    pub label: String,
    /// Standing advice, which gets no headline.
    pub is_advice: bool,
    pub text: String,
}

impl WallAlert {
    fn new(alert: &Alert, redactor: &Redactor<'_>) -> Self {
        Self {
            health: alert.health,
            subject: alert.subject.clone(),
            label: match alert.headline {
                Some(headline) => headline.to_owned(),
                None => redactor.redact(&alert.kind.to_string()).replace('-', " "),
            },
            is_advice: alert.is_advice && alert.health < Health::Down,
            text: redactor.redact(format::first_line(&alert.message)),
        }
    }
}

/// Progress of an open run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WallRun {
    pub health: Health,
    pub title: String,
    /// The operator who submitted the run.
    pub by: String,
    /// Current activity, such as `join s15`.
    pub phase: String,
    pub percent: u8,
    /// When the run was accepted.
    pub since: Timestamp,
}

impl WallRun {
    fn new(status: &FleetStatus, run: &Run, redactor: &Redactor<'_>, now: Timestamp) -> Self {
        Self {
            health: run_health(&status.snapshot, run),
            title: redactor.redact(&run.plan().summary.title),
            by: operator_name(&run.record.by.to_string()),
            phase: match status.snapshot.stop_of(run) {
                // The banner names the operator, whose account would be redacted here.
                Some(_) => "stopped".to_owned(),
                None => redactor.redact(&run_activity(&status.snapshot, run)),
            },
            percent: RunProgress::new(run, now).percent,
            since: run.record.accepted,
        }
    }
}
