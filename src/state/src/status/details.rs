//! The labelled fields that describe a server or a pool. The CLI and the dashboard show the same ones.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{BackupSettings, BackupStatus, Facts, Pool, Role, Server};
use pooldeck_planner::plan::pods::PendingCauses;

use super::{
    FleetStatus, PoolRow, ServerRow, addons, automation, backups, certificate_expiries,
    format::{self, count, exact_age},
    hardware,
    power::describe_bmc,
    upgrades::describe_updates,
};
use crate::store::snapshot::Snapshot;

/// A label and its value.
pub type Field = (&'static str, String);

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Drops the fields that have no value.
fn present(fields: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Vec<Field> {
    let fields = fields
        .into_iter()
        .filter_map(|(label, value)| Some((label, value?)));
    fields.filter(|(_, value)| !value.is_empty()).collect()
}

/// Describes a server's state, and how pooldeck reaches it.
pub fn server_state(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Vec<Field> {
    let (fleet, name) = (&status.snapshot.fleet, &row.name);
    let (server, observed) = (
        fleet.servers.get(name),
        status.snapshot.observed.servers.get(name),
    );
    let usage = observed
        .and_then(|observed| observed.usage)
        .filter(|_| row.usage.memory.is_some());
    let age = |at| exact_age(at, now);
    present([
        (
            "Maintenance",
            row.maintenance.as_ref().map(|window| {
                let note = &window.note;
                format!("until {}: {} ({})", note.until, note.reason, note.by)
            }),
        ),
        (
            "Quarantine",
            fleet.quarantined.get(name).map(|quarantine| {
                format!("for {}, {}", age(quarantine.since), quarantine.reason())
            }),
        ),
        (
            "Cleanup",
            fleet.pending_cleanups.get(name).map(|cleanup| {
                format!(
                    "pending for {} after leaving {}: {}",
                    age(cleanup.since),
                    cleanup.pool,
                    cleanup.reason
                )
            }),
        ),
        (
            "Node",
            row.pool
                .is_some()
                .then(|| describe_node(status, row, now).unwrap_or_else(|| "unknown".to_owned())),
        ),
        ("Warm for", row.describe_warm()),
        (
            "Sources",
            status.source_report(row).and_then(|report| {
                Some(format!(
                    "{}; checked {} ago",
                    report.summary()?,
                    age(report.at)
                ))
            }),
        ),
        (
            "Last pool",
            fleet.previous_pools.get(name).map(ToString::to_string),
        ),
        (
            "Restricted",
            fleet
                .tenancies
                .get(name)
                .map(|tenancy| tenancy.describe(name)),
        ),
        ("Zone", Some(or_dash(row.zone.as_ref()))),
        ("SSH", server.map(describe_access)),
        (
            "Last seen",
            Some(
                row.last_seen
                    .map_or("never".to_owned(), |at| format!("{} ago", age(at))),
            ),
        ),
        ("BMC", describe_bmc(&status.snapshot, name, now)),
        (
            "Uptime",
            usage.map(|usage| {
                let uptime = SignedDuration::from_secs(usage.uptime.try_into().unwrap_or(i64::MAX));
                format!("{}, load average {:.1}", format::age(uptime), usage.load)
            }),
        ),
        (
            "OS updates",
            observed
                .filter(|_| row.pool.is_some())
                .and_then(|observed| describe_updates(observed, now)),
        ),
        ("Reboot", row.reboot_required.then(|| "required".to_owned())),
        (
            "Defined at",
            server.map(|server| server.location.to_string()),
        ),
    ])
}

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

fn describe_node(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Option<String> {
    let cluster = status.snapshot.observed.pools.get(row.pool.as_ref()?)?;
    let node = cluster.nodes.get(row.name.as_str())?;
    let mut parts = vec![match (node.ready, node.not_ready_since) {
        (true, _) => "Ready".to_owned(),
        (false, Some(since)) => format!("NotReady for {}", exact_age(since, now)),
        (false, None) => "NotReady".to_owned(),
    }];
    parts.extend(node.cordoned.then(|| "cordoned".to_owned()));
    parts.extend(
        node.pressures
            .iter()
            .map(|pressure| pressure.kind.label().to_owned()),
    );
    parts.extend([count(node.pods as usize, "pod"), node.version.clone()]);
    if let (None, Some(at)) = (status.node(row, now), cluster.last_seen) {
        parts.push(format!("last reported {} ago", exact_age(at, now)));
    }
    Some(parts.join(", "))
}

/// Describes a server's hardware and software, as its last probe found them.
pub fn server_facts(server: Option<&Server>, facts: &Facts) -> Vec<Field> {
    let (capacity, sockets) = (facts.capacity, count(facts.sockets as usize, "socket"));
    let certificate = facts
        .certificates
        .iter()
        .min_by_key(|certificate| certificate.expires);
    let claim = facts.claim.as_ref().map(|claim| {
        format!(
            "pool {}, run {} ({})",
            claim.pool,
            claim.run,
            claim.describe()
        )
    });
    let mut fields = present([
        (
            "Cores",
            (capacity.cores > 0).then(|| format!("{} in {sockets}", capacity.cores)),
        ),
        (
            "Memory",
            (capacity.memory.0 > 0).then(|| capacity.memory.to_string()),
        ),
        ("Swap", (facts.swap.0 > 0).then(|| facts.swap.to_string())),
        (
            "Disk",
            (facts.disk_total.0 > 0).then(|| {
                format!(
                    "{} free of {} in /var/lib",
                    facts.disk_free, facts.disk_total
                )
            }),
        ),
        (
            "OS",
            Some(format!(
                "{}, Linux {}, {}",
                facts.os, facts.kernel, facts.arch
            )),
        ),
        ("containerd", Some(or_dash(facts.containerd.as_ref()))),
        ("kubelet", Some(or_dash(facts.kubelet.as_ref()))),
        (
            "Certificate",
            certificate.map(|certificate| {
                format!(
                    "{} expires {}",
                    certificate.file,
                    certificate.expires.strftime("%F")
                )
            }),
        ),
        ("Addresses", Some(facts.addresses.join(", "))),
        ("Listeners", Some(facts.listeners.join(", "))),
        ("Kubernetes", Some(facts.kubernetes.join(", "))),
        (
            "Clock skew",
            (facts.clock_ahead.abs() > 2.0).then(|| format!("{:+.0}s", facts.clock_ahead)),
        ),
        ("Machine ID", Some(or_dash(facts.machine.as_ref()))),
        ("Claim", Some(or_dash(claim))),
    ]);
    fields.extend(hardware::server_fields(server, facts));
    fields
}

/// Describes a pool's size and the state of its control plane, add-ons and backups. `verbose` adds the size and
/// checksum of the last backup.
pub fn pool_state(
    status: &FleetStatus,
    pool: &Pool,
    row: &PoolRow,
    verbose: bool,
    now: Timestamp,
) -> Vec<Field> {
    let pending = status
        .cluster(&pool.name, now)
        .filter(|cluster| cluster.pending > 0);
    let mut fields = present([
        ("GPUs", hardware::describe_gpus(row)),
        ("Desired", Some(pool.desired.format_desired())),
        (
            "Pending pods",
            pending.map(|cluster| PendingCauses::of(cluster).to_string()),
        ),
        ("Kubernetes", Some(row.version_label())),
        ("etcd", Some(row.describe_etcd(pool))),
        ("Survives", Some(row.describe_resilience())),
        (
            "Workers",
            Some(status.describe_zones(pool.with_role(Role::Worker).map(|(name, _)| name))),
        ),
    ]);
    fields.extend(automation::calendar_fields(pool, now));
    for row in addons::rows(&status.snapshot, pool, now) {
        fields.push((
            "Add-on",
            format!("{} {}: {}", row.name, row.installed.version, row.describe()),
        ));
    }
    let error = backups::schedule(&status.snapshot, pool).and_then(|schedule| {
        let failure = schedule.failure.as_ref().map(|failure| &failure.error);
        Some(failure.or(schedule.loss.as_ref())?.summary())
    });
    let verification = backups::last_verification(status, pool).map(|test| {
        let tested = exact_age(test.at(), now);
        match test {
            backups::RestoreTest::Ran(run, taken_at) => {
                let (result, id) = (or_dash(run.result_label()), run.id());
                let taken = exact_age(taken_at, now);
                format!("{result} {tested} ago (run {id}), with the backup from {taken} ago")
            }
            backups::RestoreTest::Rejected(test) => {
                format!("failed {tested} ago: {}", test.error.summary())
            }
        }
    });
    fields.extend(present([
        (
            "Last backup",
            Some(describe_backup(&row.backup, verbose, now)),
        ),
        ("Backup error", error),
        ("Restore test", verification),
    ]));
    fields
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
    let adopted = if pool.external_etcd {
        "yes, with external etcd"
    } else {
        "yes"
    };
    let mut fields = vec![
        ("Environment", or_dash(pool.env.as_ref())),
        (
            "Endpoint",
            format!("{} ({})", pool.api(), pool.endpoint.label()),
        ),
        ("CNI", pool.cni.to_string()),
        ("Pod CIDR", pool.pod_cidr.to_string()),
        ("Service CIDR", pool.service_cidr.to_string()),
        (
            "Protected",
            if pool.protected { "yes" } else { "no" }.to_owned(),
        ),
        ("Hardened", pool.security.describe_hardened().to_owned()),
        ("Sign-on", pool.security.describe_oidc()),
        ("Usage label", pool.usage_label().to_owned()),
        ("Backups", BackupSettings::describe(pool.backups.as_ref())),
    ];
    fields.extend(
        pool.backups
            .as_ref()
            .map(|backups| ("Backup keys", backups.target.describe_keys())),
    );
    fields.extend(pool.adopted.then(|| ("Adopted", adopted.to_owned())));
    fields.extend(hardware::scheduling_fields(pool));
    fields.extend(automation::fields(snapshot, pool, now));
    for (name, addon) in &pool.addons {
        fields.extend(
            addon
                .settings
                .iter()
                .map(|(key, value)| ("Add-on", format!("{name}.{key}={value}"))),
        );
    }
    fields.extend(
        pool.repos
            .settings()
            .into_iter()
            .map(|(name, value)| ("Setting", format!("{name}: {value}"))),
    );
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
        let mut zones = Vec::from_iter(self.zones(names));
        zones.sort_by(|a, b| pooldeck_model::name::natural_cmp(&a.0, &b.0));
        let describe = |(zone, count): (String, usize)| {
            format!(
                "{count} in {}",
                if zone.is_empty() { "no zone" } else { &zone }
            )
        };
        let zones: Vec<_> = zones.into_iter().map(describe).collect();
        format::listed(&zones[..zones.len().min(12)], zones.len(), 100)
    }
}
