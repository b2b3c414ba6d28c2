//! Prometheus metrics. A value that is unknown has no sample.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use jiff::Timestamp;
use pooldeck_model::{
    BackupStatus, Diagnostic, ErrorKind,
    auth::token::{Token, TokenRole},
};
use pooldeck_state::{
    commands::Visibility,
    status::{Health, PoolRow, PoolState, Total, certificate_expiries, events::state},
};
use prometheus_client::{
    encoding::text,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::{error::ApiResult, service::Service, view::View};

pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Requests by route and status code.
pub type RequestCounter = Family<[(&'static str, String); 2], Counter>;

type Labels = Vec<(&'static str, String)>;

/// Encodes the metrics that `token` may see. A standby reports only itself, because it has no
/// observations.
pub fn encode(service: &Service, token: &Token) -> ApiResult<String> {
    let view = service.active_view(false).ok();
    let mut metrics = Metrics::default();
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    metrics.add(("build_info", "Version of the captain"), &version, 1_u32);
    let active = ("captain_active", "1 on the active captain, 0 on a standby");
    metrics.add(active, &[], u32::from(view.is_some()));
    if let Some(view) = &view {
        let visible = Visibility::new(token, view.snapshot());
        metrics.fleet(view, &visible);
        metrics.tokens(view, token);
        for row in &view.status.pools {
            if visible.pool(row.name.as_str()) {
                metrics.pool(view, row);
            }
        }
    }
    let mut registry = Registry::with_prefix("pooldeck");
    for ((name, help), family) in metrics.0 {
        registry.register(name, help, family);
    }
    let help = "API requests by route and status code";
    registry.register("api_requests", help, service.requests.clone());
    let mut output = String::new();
    text::encode(&mut output, &registry)
        .map_err(|_| Diagnostic::new(ErrorKind::Internal, "failed to encode the metrics"))?;
    Ok(output)
}

/// A metric's name without the prefix, and its help text.
type Descriptor = (&'static str, &'static str);

#[derive(Default)]
struct Metrics(BTreeMap<Descriptor, Family<Labels, Gauge<f64, AtomicU64>>>);

impl Metrics {
    /// Adds `value` to a sample, which starts at zero.
    fn add(&mut self, metric: Descriptor, labels: &[(&'static str, &str)], value: impl Into<f64>) {
        let labels: Labels = labels.iter().map(|(k, v)| (*k, (*v).to_owned())).collect();
        let family = self.0.entry(metric).or_default();
        family.get_or_create(&labels).inc_by(value.into());
    }

    fn fleet(&mut self, view: &View, visible: &Visibility<'_>) {
        let (status, snapshot) = (&view.status, view.snapshot());
        let stop = ("emergency_stop", "1 while the emergency stop is set");
        self.add(stop, &[], u32::from(snapshot.stop.is_some()));
        if let Some(free) = snapshot.captain.as_ref().and_then(|it| it.store_free) {
            let metric = ("store_free_bytes", "Free space on the store's file system");
            self.add(metric, &[], float(free.0));
        }
        let (count, spare) = status.spare;
        let metric = ("spare_servers", "Servers that can join a pool");
        self.add(metric, &[], float(count as u64));
        self.add(("spare_cores", "Cores of the spares"), &[], spare.cores);
        let metric = ("spare_memory_bytes", "Memory of the spares");
        self.add(metric, &[], float(spare.memory.0));
        for row in &status.servers {
            let observed = snapshot.observed.servers.get(&row.name);
            if let Some(observed) = observed.filter(|it| it.last_attempt.is_some())
                && visible.server(row.name.as_str())
            {
                let pool = row.pool.as_ref().map_or("", |it| it.as_str());
                self.add(
                    ("server_up", "1 if the last SSH probe succeeded"),
                    &[("server", row.name.as_str()), ("pool", pool)],
                    u32::from(observed.error.is_none()),
                );
            }
        }
        for alert in status.alerts.iter().filter(|it| visible.alert(it)) {
            let labels = [
                ("id", alert.id.as_str()),
                ("kind", alert.id.kind()),
                ("subject", &alert.subject),
                ("severity", alert.severity().as_str()),
                ("acknowledged", &alert.acknowledged.is_some().to_string()),
            ];
            self.add(
                ("alert", "An alert of `pooldeck alert list`"),
                &labels,
                1_u32,
            );
        }
        for run in status.open_runs().filter(|it| visible.run(it)) {
            let pool = run.plan().request.pool().map_or("", |it| it.as_str());
            let labels = [("pool", pool), ("state", state(run))];
            self.add(("open_runs", "Runs that have not ended"), &labels, 1_u32);
        }
    }

    fn pool(&mut self, view: &View, row: &PoolRow) {
        let pool = ("pool", row.name.as_str());
        if row.state != PoolState::Unknown || view.status.cluster(&row.name, view.at).is_some() {
            let metric = ("pool_api_up", "1 if the Kubernetes API responds");
            let is_up = view.status.cluster(&row.name, view.at).is_some();
            self.add(metric, &[pool], u32::from(is_up));
        }
        if let Some(activity) = row.activity {
            let metric = ("pool_activity", "What the pool's open run is doing");
            self.add(metric, &[pool, ("activity", activity.label)], 1_u32);
        }
        let is_observed = row.state != PoolState::Changing || row.activity.is_none();
        if row.health != Health::Unknown && is_observed {
            let metric = (
                "pool_healthy",
                "0 if the pool or one of its members has a fault",
            );
            let is_healthy = row.faults.is_empty() && row.health < Health::Unknown;
            self.add(metric, &[pool], u32::from(is_healthy));
        }
        if let Some(etcd) = &row.etcd {
            let voters = etcd.voters();
            let metric = ("pool_etcd_voters", "Voters in etcd's member list");
            self.add(metric, &[pool], float(voters.total as u64));
            let metric = ("pool_etcd_voters_healthy", "Voters that follow a leader");
            self.add(metric, &[pool], float(voters.healthy as u64));
            if let Some(it) = etcd.fullest() {
                let metric = (
                    "pool_etcd_database_bytes",
                    "Size of the fullest etcd database",
                );
                self.add(metric, &[pool, ("kind", "used")], float(it.size.0));
                self.add(metric, &[pool, ("kind", "quota")], float(it.quota.0));
            }
        }
        for (role, total, ready) in [
            (
                "control-plane",
                row.control_planes,
                row.control_planes_ready,
            ),
            ("worker", row.workers, row.workers_ready),
        ] {
            let labels = [pool, ("role", role)];
            self.add(("pool_nodes", "Members"), &labels, float(total as u64));
            if let Some(ready) = ready {
                let metric = ("pool_nodes_ready", "Members that are Ready");
                self.add(metric, &labels, float(ready as u64));
            }
        }
        let cpu = ("pool_cpu_cores", "CPU of the workers");
        let memory = ("pool_memory_bytes", "Memory of the workers");
        for (metric, unit, totals, usage) in [
            (cpu, 1000.0, &row.cpus, row.usage.cpu),
            (memory, 1.0, &row.memory, row.usage.memory),
        ] {
            // Without the API, these two are only the last known values.
            let current = |total: Option<Total>| total.filter(|_| !row.api_unreachable);
            for (kind, total) in [
                ("capacity", totals.capacity),
                ("allocatable", current(totals.allocatable)),
                ("requested", current(totals.requested)),
                ("used", usage.map(Total::used)),
            ] {
                if let Some(total) = total.filter(|it| !it.partial) {
                    self.add(metric, &[pool, ("kind", kind)], float(total.value) / unit);
                }
            }
        }
        if let Some(cluster) = view.status.cluster(&row.name, view.at) {
            let metric = ("pool_pending_pods", "Pods that are not scheduled");
            self.add(metric, &[pool], cluster.pending);
        }
        if let BackupStatus::Taken { at, .. } = row.backup {
            let metric = (
                "pool_last_backup_timestamp_seconds",
                "Time of the last backup",
            );
            self.add(metric, &[pool], seconds(at));
        }
        let record = view.snapshot().fleet.pools.get(&row.name);
        let expiries = record.map(|it| certificate_expiries(view.snapshot(), it));
        if let Some(first) = expiries.into_iter().flatten().find_map(|it| it.earliest) {
            let name = "pool_certificate_expiry_timestamp_seconds";
            let metric = (name, "When the first control-plane certificate expires");
            self.add(metric, &[pool], seconds(first.expires));
        }
    }

    /// Adds the expiry and quota metrics of tokens. A caller with a pool scope sees only itself.
    /// Any other sees all tokens, so that one scraper can watch their expiry.
    fn tokens(&mut self, view: &View, caller: &Token) {
        let snapshot = view.snapshot();
        let is_visible = |it: &&Token| caller.pools.is_empty() || it.name == caller.name;
        for token in snapshot.tokens.values().filter(is_visible) {
            let name = ("token", token.name.as_str());
            let metric = ("token_expiry_timestamp_seconds", "When the token expires");
            self.add(metric, &[name], seconds(token.expires));
            if token.role != TokenRole::Operator {
                continue;
            }
            let used = token.usage(&snapshot.fleet);
            let cores = ("token_quota_cores", "A token's core quota");
            let memory = ("token_quota_memory_bytes", "A token's memory quota");
            let gpus = ("token_quota_gpus", "A token's GPU quota");
            for (metric, limit, used) in [
                (cores, token.quota.cores.into(), used.cores.into()),
                (memory, token.quota.memory.0, used.memory.0),
                (gpus, token.quota.gpus.into(), used.gpus.into()),
            ] {
                if limit > 0 {
                    self.add(metric, &[name, ("kind", "limit")], float(limit));
                    self.add(metric, &[name, ("kind", "used")], float(used));
                }
            }
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are f64")]
const fn float(value: u64) -> f64 {
    value as f64
}

fn seconds(at: Timestamp) -> f64 {
    at.as_duration().as_secs_f64().floor()
}
