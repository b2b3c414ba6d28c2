//! Prometheus metrics. A value that is unknown has no sample.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use jiff::Timestamp;
use pooldeck_commands::Visibility;
use pooldeck_model::{BackupStatus, Diagnostic, ErrorKind, auth::token::Token, usage::Ratio};
use pooldeck_status::{
    Health, PoolRow, PoolState, ResourceTotals, Total, certificate_expiries, events::state,
};
use prometheus_client::{
    encoding::text,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::{
    error::ApiResult,
    service::Service,
    view::{Freshness, View},
};

pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

const MILLICORES_PER_CORE: f64 = 1000.0;

/// Requests by route and status code.
pub type RequestCounter = Family<[(&'static str, String); 2], Counter>;

type Labels = Vec<(&'static str, String)>;

/// Encodes the metrics that `token` may see. A standby reports only itself, because it has no
/// observations.
pub fn encode(service: &Service, token: &Token) -> ApiResult<String> {
    let view = service.active_view(Freshness::Recent).ok();

    let mut metrics = Metrics::default();
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    metrics.add(("build_info", "Version of the captain"), &version, 1_u32);
    let active = ("captain_active", "1 on the active captain, 0 on a standby");
    metrics.add(active, &[], u32::from(view.is_some()));

    if let Some(view) = &view {
        let visible = Visibility::new(token, view.snapshot());
        metrics.fleet(view);
        metrics.servers(view, &visible);
        metrics.alerts(view, &visible);
        metrics.open_runs(view, &visible);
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

/// The gauges of one scrape. They are built for each request, because they depend on the token.
#[derive(Default)]
struct Metrics(BTreeMap<Descriptor, Family<Labels, Gauge<f64, AtomicU64>>>);

impl Metrics {
    /// Adds `value` to a sample, which starts at zero.
    fn add(&mut self, metric: Descriptor, labels: &[(&'static str, &str)], value: impl Into<f64>) {
        let labels: Labels = labels
            .iter()
            .map(|&(name, text)| (name, text.to_owned()))
            .collect();
        let family = self.0.entry(metric).or_default();
        family.get_or_create(&labels).inc_by(value.into());
    }

    /// Adds the metrics that every token may see: the emergency stop, the store and the spares.
    fn fleet(&mut self, view: &View) {
        let snapshot = view.snapshot();
        let stop = ("emergency_stop", "1 while the emergency stop is set");
        self.add(stop, &[], u32::from(snapshot.stop.is_some()));

        if let Some(captain) = &snapshot.captain
            && let Some(free) = captain.store_free
        {
            let metric = ("store_free_bytes", "Free space on the store's file system");
            self.add(metric, &[], float(free.0));
        }

        let count = view.status.spare.count;
        let spare = view.status.spare.capacity;
        let metric = ("spare_servers", "Servers that can join a pool");
        self.add(metric, &[], float(count as u64));
        self.add(("spare_cores", "Cores of the spares"), &[], spare.cores);
        let metric = ("spare_memory_bytes", "Memory of the spares");
        self.add(metric, &[], float(spare.memory.0));
    }

    /// Adds `server_up` for each server that the captain has tried to probe.
    fn servers(&mut self, view: &View, visible: &Visibility<'_>) {
        for row in &view.status.servers {
            if let Some(observed) = view.snapshot().observed.servers.get(&row.name)
                && observed.last_attempt.is_some()
                && visible.server(row.name.as_str())
            {
                let pool = row.pool.as_ref().map_or("", |pool| pool.as_str());
                self.add(
                    ("server_up", "1 if the last SSH probe succeeded"),
                    &[("server", row.name.as_str()), ("pool", pool)],
                    u32::from(observed.error.is_none()),
                );
            }
        }
    }

    fn alerts(&mut self, view: &View, visible: &Visibility<'_>) {
        let status = &view.status;
        for alert in status.alerts.iter().filter(|alert| visible.alert(alert)) {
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
    }

    /// Counts the open runs by pool and state.
    fn open_runs(&mut self, view: &View, visible: &Visibility<'_>) {
        for run in view.status.open_runs().filter(|run| visible.run(run)) {
            let pool = run.plan().request.pool().map_or("", |pool| pool.as_str());
            let labels = [("pool", pool), ("state", state(run))];
            self.add(("open_runs", "Runs that have not ended"), &labels, 1_u32);
        }
    }

    /// Adds all metrics of one pool.
    fn pool(&mut self, view: &View, row: &PoolRow) {
        self.pool_health(view, row);
        self.pool_etcd(row);
        self.pool_nodes(
            row,
            "control-plane",
            row.control_planes,
            row.control_planes_ready,
        );
        self.pool_nodes(row, "worker", row.workers, row.workers_ready);

        let pool = ("pool", row.name.as_str());
        for (kind, millicores) in known_totals(row, &row.cpus, row.usage.cpu) {
            let metric = ("pool_cpu_cores", "CPU of the workers");
            let cores = float(millicores) / MILLICORES_PER_CORE;
            self.add(metric, &[pool, ("kind", kind)], cores);
        }
        for (kind, bytes) in known_totals(row, &row.memory, row.usage.memory) {
            let metric = ("pool_memory_bytes", "Memory of the workers");
            self.add(metric, &[pool, ("kind", kind)], float(bytes));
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

        if let Some(expires) = first_certificate_expiry(view, row) {
            let name = "pool_certificate_expiry_timestamp_seconds";
            let metric = (name, "When the first control-plane certificate expires");
            self.add(metric, &[pool], seconds(expires));
        }
    }

    fn pool_health(&mut self, view: &View, row: &PoolRow) {
        let pool = ("pool", row.name.as_str());

        // While the pool's state is unknown, a missing response does not mean that its API is down.
        let is_up = view.status.cluster(&row.name, view.at).is_some();
        if is_up || row.state != PoolState::Unknown {
            let metric = ("pool_api_up", "1 if the Kubernetes API responds");
            self.add(metric, &[pool], u32::from(is_up));
        }

        if let Some(activity) = row.activity {
            let metric = ("pool_activity", "What the pool's open run is doing");
            self.add(metric, &[pool, ("activity", activity.label)], 1_u32);
        }

        // A pool that is incomplete or down because of its run is neither healthy nor faulty.
        let is_changing = row.state == PoolState::Changing && row.activity.is_some();
        if row.health != Health::Unknown && !is_changing {
            let metric = (
                "pool_healthy",
                "0 if the pool or one of its members has a fault",
            );
            // `Health` is ordered by severity. Only `Degraded` and `Down` follow `Unknown`.
            let is_healthy = row.faults.is_empty() && row.health < Health::Unknown;
            self.add(metric, &[pool], u32::from(is_healthy));
        }
    }

    fn pool_etcd(&mut self, row: &PoolRow) {
        let Some(etcd) = &row.etcd else {
            return;
        };
        let pool = ("pool", row.name.as_str());

        let voters = etcd.voters();
        let metric = ("pool_etcd_voters", "Voters in etcd's member list");
        self.add(metric, &[pool], float(voters.total as u64));
        let metric = ("pool_etcd_voters_healthy", "Voters that follow a leader");
        self.add(metric, &[pool], float(voters.healthy as u64));

        if let Some(fullest) = etcd.fullest() {
            let metric = (
                "pool_etcd_database_bytes",
                "Size of the fullest etcd database",
            );
            self.add(metric, &[pool, ("kind", "used")], float(fullest.size.0));
            self.add(metric, &[pool, ("kind", "quota")], float(fullest.quota.0));
        }
    }

    fn pool_nodes(&mut self, row: &PoolRow, role: &str, total: usize, ready: Option<usize>) {
        let labels = [("pool", row.name.as_str()), ("role", role)];
        self.add(("pool_nodes", "Members"), &labels, float(total as u64));
        if let Some(ready) = ready {
            let metric = ("pool_nodes_ready", "Members that are Ready");
            self.add(metric, &labels, float(ready as u64));
        }
    }

    /// Adds the expiry and quota metrics of tokens. A caller with a pool scope sees only itself.
    /// Any other sees all tokens, so that one scraper can watch their expiry.
    fn tokens(&mut self, view: &View, caller: &Token) {
        let snapshot = view.snapshot();
        for token in snapshot.tokens.values() {
            let is_visible = caller.pools.is_empty() || token.name == caller.name;
            if !is_visible {
                continue;
            }

            let name = ("token", token.name.as_str());
            let metric = ("token_expiry_timestamp_seconds", "When the token expires");
            self.add(metric, &[name], seconds(token.expires));

            let Some(quota) = snapshot.fleet.quota_of_token(token) else {
                continue;
            };

            let used = snapshot.fleet.usage_of_token(token);
            let cores = ("token_quota_cores", "A token's core quota");
            let memory = ("token_quota_memory_bytes", "A token's memory quota");
            let gpus = ("token_quota_gpus", "A token's GPU quota");
            for (metric, limit, used) in [
                (cores, quota.limit.cores.into(), used.cores.into()),
                (memory, quota.limit.memory.0, used.memory.0),
                (gpus, quota.limit.gpus.into(), used.gpus.into()),
            ] {
                if limit > 0 {
                    self.add(metric, &[name, ("kind", "limit")], float(limit));
                    self.add(metric, &[name, ("kind", "used")], float(used));
                }
            }
        }
    }
}

/// Returns the totals of one resource of a pool, each with its `kind` label. Omits those that are
/// unknown, outdated or only a lower bound.
fn known_totals(
    row: &PoolRow,
    totals: &ResourceTotals,
    usage: Option<Ratio>,
) -> impl Iterator<Item = (&'static str, u64)> {
    let mut by_kind = vec![("capacity", totals.capacity)];
    // Without the Kubernetes API, these two are only the last known values.
    if !row.api_unreachable {
        by_kind.push(("allocatable", totals.allocatable));
        by_kind.push(("requested", totals.requested));
    }
    by_kind.push(("used", usage.map(Total::used)));

    by_kind.into_iter().filter_map(|(kind, total)| match total {
        Some(total) if !total.partial => Some((kind, total.value)),
        _ => None,
    })
}

/// Returns when the first known certificate of the pool's control planes expires.
fn first_certificate_expiry(view: &View, row: &PoolRow) -> Option<Timestamp> {
    let pool = view.snapshot().fleet.pools.get(&row.name)?;
    // The control planes are sorted by their earliest expiry.
    let certificate = certificate_expiries(view.snapshot(), pool)
        .into_iter()
        .find_map(|control_plane| control_plane.earliest)?;
    Some(certificate.expires)
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are f64")]
const fn float(value: u64) -> f64 {
    value as f64
}

/// Returns the Unix time in whole seconds.
fn seconds(at: Timestamp) -> f64 {
    at.as_duration().as_secs_f64().floor()
}
