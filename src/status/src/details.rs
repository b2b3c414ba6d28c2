//! The labelled fields that describe a server or a pool. The CLI and the dashboard show the same ones.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    BackupSettings, BackupStatus, Facts, Pool, Role, Server, auth::quota::QuotaUsage,
    fleet::data_record::DataRecord, shell,
};
use pooldeck_planner::plan::pods::PendingCauses;
use pooldeck_state::store::snapshot::Snapshot;

use super::{
    FleetStatus, PoolRow, ServerRow, addons, automation, backups, certificate_expiries,
    format::{self, count, exact_age},
    hardware,
    power::{describe_bmc, describe_bmc_health},
    target,
    upgrades::describe_updates,
};

/// A smaller clock skew is not shown.
const SHOWN_SKEW_SECONDS: f64 = 2.0;

/// A label and its value.
pub type Field = (&'static str, String);

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn drop_empty(fields: &mut Vec<Field>) {
    fields.retain(|(_, value)| !value.is_empty());
}

/// Describes a server's state, and how pooldeck reaches it.
pub fn server_state(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Vec<Field> {
    let name = &row.name;
    let server = status.snapshot.fleet.servers.get(name);
    let observed = status.snapshot.observed.servers.get(name);
    let mut fields = availability_fields(status, row, now);
    fields.extend(data_fields(status, row));

    fields.push(("Zone", or_dash(row.zone.as_ref())));
    if let Some(server) = server {
        fields.push(("SSH", describe_access(server)));
    }
    let last_seen = match row.last_seen {
        Some(at) => format!("{} ago", exact_age(at, now)),
        None => "never".to_owned(),
    };
    fields.push(("Last seen", last_seen));
    if let Some(bmc) = describe_bmc(&status.snapshot, name, now) {
        fields.push(("BMC", bmc));
    }
    if let Some(health) = describe_bmc_health(&status.snapshot, name) {
        fields.push(("BMC health", health));
    }

    // The row's usage is unknown while the server is unreachable, and so is its uptime.
    if row.usage.memory.is_some()
        && let Some(usage) = observed.and_then(|observed| observed.usage)
    {
        let uptime = SignedDuration::from_secs(usage.uptime.try_into().unwrap_or(i64::MAX));
        let text = format!("{}, load average {:.1}", format::age(uptime), usage.load);
        fields.push(("Uptime", text));
    }

    if row.pool.is_some()
        && let Some(updates) = observed.and_then(|observed| describe_updates(observed, now))
    {
        fields.push(("OS updates", updates));
    }
    if row.reboot_required {
        fields.push(("Reboot", "required".to_owned()));
    }
    if let Some(server) = server {
        fields.push(("Defined at", server.location.to_string()));
    }

    drop_empty(&mut fields);
    fields
}

/// Describes what keeps a server out of service, the state of its Node, and which pools can use it.
fn availability_fields(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Vec<Field> {
    let fleet = &status.snapshot.fleet;
    let name = &row.name;
    let mut fields = Vec::new();

    if let Some(window) = &row.maintenance {
        let note = &window.note;
        let text = format!("until {}: {} ({})", note.until, note.reason, note.by);
        fields.push(("Maintenance", text));
    }
    if let Some(quarantine) = fleet.quarantined.get(name) {
        let age = exact_age(quarantine.since, now);
        fields.push(("Quarantine", format!("for {age}, {}", quarantine.reason())));
    }
    if let Some(cleanup) = fleet.pending_cleanups.get(name) {
        let text = format!(
            "pending for {} after leaving {}: {}",
            exact_age(cleanup.since, now),
            cleanup.pool,
            cleanup.reason
        );
        fields.push(("Cleanup", text));
    }

    let observed = &status.snapshot.observed;
    let overloaded_since = observed
        .servers
        .get(name)
        .and_then(|server| server.overloaded_since);
    if observed.is_overloaded(name)
        && let Some(since) = overloaded_since
    {
        let age = exact_age(since, now);
        let text = format!("for {age}: SSH works, but probes are slow; find the cause with `top`");
        fields.push(("Overloaded", text));
    }

    if row.pool.is_some() {
        let node = describe_node(status, row, now).unwrap_or_else(|| "unknown".to_owned());
        fields.push(("Node", node));
    }

    if let Some(pools) = row.describe_warm() {
        fields.push(("Warm for", pools));
    }
    if let Some(report) = status.source_report(row)
        && let Some(summary) = report.summary()
    {
        let age = exact_age(report.at, now);
        fields.push(("Sources", format!("{summary}; checked {age} ago")));
    }
    if let Some(pool) = fleet.previous_pools.get(name) {
        fields.push(("Last pool", pool.to_string()));
    }
    if let Some(tenancy) = fleet.tenancies.get(name) {
        fields.push(("Restricted", tenancy.describe(name)));
    }

    fields
}

/// Describes the data that a member holds, and the data that earlier pools left on a server.
fn data_fields(status: &FleetStatus, row: &ServerRow) -> Vec<Field> {
    let name = &row.name;
    let record = DataRecord::current(&status.snapshot.fleet, &status.snapshot.observed, name);

    let mut fields = Vec::new();
    if row.pool.is_some() {
        fields.push(("Holds", record.held.to_string()));
    }
    for leftover in &record.leftovers {
        let text = format!(
            "of {}: {}; delete it, then run {}",
            leftover.owner(),
            leftover.data,
            shell!("pooldeck server release {}", name)
        );
        fields.push(("Old data", text));
    }
    fields
}

/// Formats the SSH settings: `ops@10.0.0.5:2222, with sudo`.
fn describe_access(server: &Server) -> String {
    let access = &server.access;
    let user = access
        .user
        .as_ref()
        .map_or_else(String::new, |user| format!("{user}@"));
    let port = access
        .port
        .map_or_else(String::new, |port| format!(":{port}"));
    let via = access.proxy().map_or_else(String::new, |proxy| {
        format!(", proxy {}", proxy.public_value().unwrap_or("command"))
    });
    let sudo = match (access.sudo, access.sudo_password) {
        (true, true) => ", with sudo and a password",
        (true, false) => ", with sudo",
        (false, _) => "",
    };

    format!("{user}{}{port}{via}{sudo}", access.host)
}

/// Describes a member's Node as it was last reported, with the age of that report if it is stale.
fn describe_node(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Option<String> {
    let cluster = status.snapshot.observed.pools.get(row.pool.as_ref()?)?;
    let node = cluster.nodes.get(row.name.as_str())?;

    let mut parts = vec![match (node.ready, node.not_ready_since) {
        (true, _) => "Ready".to_owned(),
        (false, Some(since)) => format!("NotReady for {}", exact_age(since, now)),
        (false, None) => "NotReady".to_owned(),
    }];
    if node.cordoned {
        parts.push("cordoned".to_owned());
    }
    parts.extend(
        node.pressures
            .iter()
            .map(|pressure| pressure.kind.label().to_owned()),
    );
    parts.extend([count(node.pods as usize, "pod"), node.version.clone()]);

    if status.node(row, now).is_none()
        && let Some(at) = cluster.last_seen
    {
        parts.push(format!("last reported {} ago", exact_age(at, now)));
    }
    Some(parts.join(", "))
}

/// Describes a server's hardware and software, as its last probe found them.
pub fn server_facts(server: Option<&Server>, facts: &Facts) -> Vec<Field> {
    let mut fields = Vec::new();

    let capacity = facts.capacity;
    if capacity.cores > 0 {
        let sockets = count(facts.sockets as usize, "socket");
        fields.push(("Cores", format!("{} in {sockets}", capacity.cores)));
    }
    if capacity.memory.0 > 0 {
        fields.push(("Memory", capacity.memory.to_string()));
    }
    if facts.swap.0 > 0 {
        fields.push(("Swap", facts.swap.to_string()));
    }
    if facts.disk_total.0 > 0 {
        let disk = format!(
            "{} free of {} in /var/lib",
            facts.disk_free, facts.disk_total
        );
        fields.push(("Disk", disk));
    }

    let warnings = facts.warnings.iter();
    let warnings: Vec<_> = warnings.map(|warning| warning.message.as_str()).collect();
    fields.push(("Warnings", warnings.join("; ")));

    let os = format!("{}, Linux {}, {}", facts.os, facts.kernel, facts.arch);
    fields.push(("OS", os));
    fields.push(("containerd", or_dash(facts.containerd.as_ref())));
    fields.push(("kubelet", or_dash(facts.kubelet.as_ref())));
    if let Some(earliest) = facts.certificates.iter().min_by_key(|file| file.expires) {
        let date = earliest.expires.strftime("%F");
        fields.push(("Certificate", format!("{} expires {date}", earliest.file)));
    }

    fields.push(("Addresses", facts.addresses.join(", ")));
    let (sockets, workloads) = facts.sockets_and_other_workloads();
    fields.push(("Listeners", sockets.join(", ")));
    fields.push(("Workloads", workloads.join(", ")));
    fields.push(("Kubernetes", facts.kubernetes.join(", ")));
    if facts.clock_ahead.abs() > SHOWN_SKEW_SECONDS {
        fields.push(("Clock skew", format!("{:+.0}s", facts.clock_ahead)));
    }

    let claim = facts.claim.as_ref().map(|claim| {
        format!(
            "pool {}, run {} ({})",
            claim.pool,
            claim.run,
            claim.describe()
        )
    });
    fields.push(("Machine ID", or_dash(facts.machine.as_ref())));
    fields.push(("Claim", or_dash(claim)));

    drop_empty(&mut fields);
    fields.extend(hardware::server_fields(server, facts));
    fields
}

/// Describes a pool's size and the state of its control plane, add-ons and backups. `verbose` adds the size and
/// checksum of the last backup.
///
/// `worst_for_pods` says what a failure does to the pods, which the survival of the cluster leaves open.
pub fn pool_state(
    status: &FleetStatus,
    pool: &Pool,
    row: &PoolRow,
    worst_for_pods: Option<String>,
    verbose: bool,
    now: Timestamp,
) -> Vec<Field> {
    let mut fields = Vec::new();
    if let Some(gpus) = hardware::describe_gpus(row) {
        fields.push(("GPUs", gpus));
    }
    fields.extend(target::fields(pool, now));
    for usage in status.snapshot.fleet.quotas_of(&pool.name) {
        fields.push(("Quota", describe_quota(&usage)));
    }
    if let Some(cluster) = status.cluster(&pool.name, now)
        && cluster.pending > 0
    {
        fields.push(("Pending pods", PendingCauses::of(cluster).to_string()));
    }

    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    fields.push(("Kubernetes", row.version_label()));
    fields.push(("etcd", row.describe_etcd(pool)));
    fields.push(("API survives", row.describe_resilience()));
    fields.extend(worst_for_pods.map(|text| ("Risk to pods", text)));
    fields.push(("Workers", status.describe_zones(workers)));

    fields.extend(automation::calendar_fields(pool, now));
    for row in addons::rows(&status.snapshot, pool, now) {
        fields.push((
            "Add-on",
            format!("{} {}: {}", row.name, row.installed.version, row.describe()),
        ));
    }

    let mut last_backup = describe_backup(&row.backup, verbose, now);
    if pool.settings.backups.is_none() && !matches!(row.backup, BackupStatus::Unknown) {
        last_backup.push_str("; scheduled backups are off");
    }
    fields.push(("Last backup", last_backup));
    if let Some(schedule) = backups::schedule(&status.snapshot, pool) {
        let failure = schedule.failure.as_ref().map(|failure| &failure.error);
        if let Some(error) = failure.or(schedule.loss.as_ref()) {
            fields.push(("Backup error", error.summary()));
        }
    }
    if let Some(test) = backups::last_verification(status, pool) {
        fields.push(("Restore test", describe_restore_test(test, now)));
    }

    drop_empty(&mut fields);
    fields
}

fn describe_quota(usage: &QuotaUsage<'_>) -> String {
    let used = usage.used();
    let mut text = format!(
        "{}; {} and {} in use",
        usage.quota.describe(),
        used.cpus(),
        used.memory
    );
    if usage.quota.revoked {
        text.push_str("; kept from a revoked token until `server release`");
    }
    text
}

fn describe_restore_test(test: backups::RestoreTest<'_>, now: Timestamp) -> String {
    let tested = exact_age(test.at(), now);
    match test {
        backups::RestoreTest::Ran(run, taken_at) => {
            let result = or_dash(run.result_label());
            let id = run.id();
            let taken = exact_age(taken_at, now);
            format!("{result} {tested} ago (run {id}), with the backup from {taken} ago")
        }
        backups::RestoreTest::Rejected(test) => {
            format!("failed {tested} ago: {}", test.error.summary())
        }
    }
}

fn describe_backup(backup: &BackupStatus, verbose: bool, now: Timestamp) -> String {
    match backup {
        BackupStatus::Unknown => "-".to_owned(),
        BackupStatus::Never { .. } => "never".to_owned(),
        BackupStatus::Taken { at, .. } if !verbose => format!("{} ago", exact_age(*at, now)),
        BackupStatus::Taken { at, size, sha256 } => format!(
            "{} ago, {size} bytes, SHA-256 {sha256}",
            exact_age(*at, now)
        ),
    }
}

/// Describes a pool's settings, and when its certificates expire.
pub fn pool_settings(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<Field> {
    let mut fields = vec![
        ("Environment", or_dash(pool.settings.env.as_ref())),
        (
            "Endpoint",
            format!("{} ({})", pool.api(), pool.endpoint.label()),
        ),
        ("CNI", pool.cni.to_string()),
        ("Pod CIDR", pool.pod_cidr.to_string()),
        ("Service CIDR", pool.service_cidr.to_string()),
        (
            "Protected",
            if pool.settings.protected { "yes" } else { "no" }.to_owned(),
        ),
        ("Hardened", pool.security.describe_hardened().to_owned()),
        ("Sign-on", pool.security.describe_oidc()),
        ("Usage label", pool.usage_label().to_owned()),
        (
            "Backups",
            BackupSettings::describe(pool.settings.backups.as_ref()),
        ),
    ];
    if let Some(backups) = &pool.settings.backups {
        fields.push(("Backup keys", backups.target.describe_keys()));
    }
    if pool.adopted {
        let adopted = if pool.external_etcd {
            "yes, with external etcd"
        } else {
            "yes"
        };
        fields.push(("Adopted", adopted.to_owned()));
    }

    fields.extend(hardware::scheduling_fields(pool));
    fields.extend(automation::fields(snapshot, pool, now));

    for (name, addon) in &pool.addons {
        for (key, value) in &addon.settings {
            fields.push(("Add-on", format!("{name}.{key}={value}")));
        }
    }
    for (name, value) in pool.repos.settings() {
        fields.push(("Setting", format!("{name}: {value}")));
    }

    for expiry in certificate_expiries(snapshot, pool) {
        let file = or_dash(
            expiry
                .earliest
                .as_ref()
                .map(|certificate| &certificate.file),
        );
        fields.push((
            "Certificate",
            format!("{}: {file} {}", expiry.server, expiry.describe(now)),
        ));
    }
    fields
}

impl FleetStatus {
    /// Formats how servers are spread: `3 in r1, 2 in r2`.
    pub fn describe_zones<'a>(
        &self,
        names: impl IntoIterator<Item = &'a pooldeck_model::ServerName>,
    ) -> String {
        const MAX_ZONES: usize = 12;
        const MAX_WIDTH: usize = 100;

        let mut zones = Vec::from_iter(self.zones(names));
        zones.sort_by(|a, b| pooldeck_model::name::natural_cmp(&a.0, &b.0));

        let mut shown = Vec::new();
        for (zone, count) in zones.iter().take(MAX_ZONES) {
            let zone = if zone.is_empty() { "no zone" } else { zone };
            shown.push(format!("{count} in {zone}"));
        }
        format::listed(&shown, zones.len(), MAX_WIDTH)
    }
}
