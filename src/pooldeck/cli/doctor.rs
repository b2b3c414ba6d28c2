//! `pooldeck doctor`: checks the store, captain and fleet. Never creates a store or starts a captain.

use jiff::Timestamp;
use pooldeck_client::OpenStore;
use pooldeck_model::{ServerName, ServerState, text::plural::count};
use pooldeck_state::store::{
    StoreError, actor::actor, command::CommandKind, heartbeat::StateBackupStatus, migrate,
};
use pooldeck_status::{
    Alert, AlertKind, AlertTarget, FleetStatus, doctor,
    doctor::LocalChecks,
    format::{amount, exact_age},
};

use super::{
    CliContext, CliExit, CliResult, session,
    store::StoreStatusJson,
    table::{BYTES_PER_GIB, BYTES_PER_MIB, field, or_dash},
};
use crate::json::{DoctorJson, DoctorOverviewJson};

/// Prints the findings and their fixes. Exits with 1 if there are any.
pub fn doctor(ctx: &mut CliContext<'_>) -> CliResult {
    // Failing to probe leaves the stored facts, and the checks below report a broken store or captain.
    drop(probe_servers(ctx));

    let now = ctx.now();
    let (inspection, findings) = match inspect(ctx, now) {
        Ok((inspection, findings)) => (Some(inspection), findings),
        // An unreadable store is a finding, not a failure of this command.
        Err(error) => (None, vec![doctor::unreadable(&error.into())]),
    };
    let healthy = findings.is_empty();

    if ctx.flags.json {
        ctx.print_json(&DoctorJson {
            healthy,
            at: now,
            findings: findings.iter().map(Into::into).collect(),
            overview: inspection.map(|found| DoctorOverviewJson::new(&found.status, &found.checks)),
        })?;
    } else {
        print_report(ctx, inspection.as_ref(), &findings, now)?;
    }
    Ok(CliExit::failure_if(!healthy))
}

/// Prints the overview and the findings as text. `inspection` is `None` if the store is unreadable.
fn print_report(
    ctx: &mut CliContext<'_>,
    inspection: Option<&Inspection>,
    findings: &[Alert],
    now: Timestamp,
) -> CliResult<()> {
    if let Some(inspection) = inspection {
        ctx.print_all(store_lines(inspection, now))?;
        ctx.print_all(fleet_lines(&inspection.status, now))?;
        if let Some(hosts) = &inspection.standbys {
            ctx.print(field("Standbys", hosts))?;
        }
    }

    for finding in findings {
        let severity = finding.severity().as_str();
        ctx.print(format!(
            "{severity:9}{}: {}",
            finding.subject, finding.message
        ))?;
        ctx.print(format!("{:9}hint: {}", "", finding.hint))?;
    }

    if let Some(inspection) = inspection
        && findings.is_empty()
    {
        let acknowledged = inspection.status.alert_counts().acknowledged;
        if acknowledged == 0 {
            ctx.print("all checks passed")?;
        } else {
            ctx.print(format!(
                "no findings besides {}",
                count(acknowledged, "acknowledged alert")
            ))?;
        }
    }
    Ok(())
}

/// The state that the overview shows.
struct Inspection {
    status: FleetStatus,
    checks: LocalChecks,
    /// The hosts of the standby captains. `None` unless the store is replicated.
    standbys: Option<String>,
}

/// Opens the existing store for reading.
pub(super) fn open(ctx: &CliContext<'_>) -> Result<OpenStore, StoreError> {
    match &ctx.global.api {
        Some(urls) => OpenStore::remote(urls),
        None => OpenStore::read_only(ctx.global.store.as_deref()),
    }
}

/// Asks a running captain to probe the managed servers, starting with those that have an alert.
fn probe_servers(ctx: &mut CliContext<'_>) -> CliResult<()> {
    ctx.require_writable()?;
    let status = open(ctx)?.status()?;
    let now = ctx.now();
    let snapshot = &status.snapshot;

    let alerting = status
        .alerts
        .iter()
        .filter_map(|alert| match &alert.target {
            AlertTarget::Server(name) => Some(name),
            _ => None,
        });
    let managed = status
        .servers
        .iter()
        .filter(|row| row.state != ServerState::Disabled);
    let servers = alerting.chain(managed.map(|row| &row.name));
    let stale =
        pooldeck_client::stale_among(snapshot, servers, pooldeck_client::MAX_FACTS_AGE, now);
    if stale.is_empty() || !status.is_captain_running(now) {
        return Ok(());
    }

    // Unlike `session::submit`, this does not start a captain while it waits.
    let check = CommandKind::Check(stale.into_iter().collect());
    let store = session::open(ctx)?.store;
    pooldeck_client::submit(&*store, &actor(), check, || Ok(())).map(drop)
}

/// Runs all checks, and returns the state that they examined and their findings.
fn inspect(ctx: &CliContext<'_>, now: Timestamp) -> Result<(Inspection, Vec<Alert>), StoreError> {
    let opened = open(ctx)?;
    let store = &*opened.store;
    migrate::require_not_migrated(store)?;

    let integrity_errors = store
        .check_integrity()
        .unwrap_or_else(|error| vec![error.to_string()]);
    let status = opened.status()?;
    let checks = LocalChecks {
        integrity_errors,
        files: store.files(),
        free_bytes: store.free_bytes(),
        backups: StateBackupStatus::read(store)?,
        inventory_errors: if opened.is_demo()? {
            Vec::new()
        } else {
            let errors = session::inventory_errors(ctx, &status);
            errors.iter().map(ToString::to_string).collect()
        },
    };

    let mut findings = match pooldeck_client::require_observations(store) {
        Ok(()) => {
            let mut findings = doctor::findings(&status, &checks, now);
            // The captain's summary of these is replaced with the current details below.
            findings.retain(|finding| finding.kind != AlertKind::Failover);
            findings
        }
        Err(error) => vec![doctor::not_observed(&error.into())],
    };

    let mut standbys = None;
    if store.replicated().is_some() {
        let failover = StoreStatusJson::read(store, &status.snapshot)?;
        findings.extend(failover.findings(&status.snapshot));
        standbys = Some(failover.standbys().join(", "));
    }

    let inspection = Inspection {
        status,
        checks,
        standbys,
    };
    Ok((inspection, findings))
}

fn store_lines(inspection: &Inspection, now: Timestamp) -> Vec<String> {
    let snapshot = &inspection.status.snapshot;
    let fleet = snapshot.fleet.id.short();
    let revision = snapshot.revision;
    let store = format!("{}, fleet {fleet}, revision {revision}", snapshot.location);
    let mut lines = vec![field("Store", store)];

    // A replicated store is not on this host's disk.
    if inspection.standbys.is_none() {
        lines.push(field("Disk", describe_disk(&inspection.checks)));
    }

    let backup = describe_state_backup(inspection, now);
    lines.push(field("State backup", or_dash(backup)));
    lines
}

fn describe_disk(checks: &LocalChecks) -> String {
    let wal_files = checks.files.iter().filter(|file| file.is_wal());
    let wal = amount(wal_files.map(|file| file.bytes).sum(), BYTES_PER_MIB);
    let free = or_dash(checks.free_bytes.map(|bytes| amount(bytes, BYTES_PER_GIB)));
    let integrity = if checks.integrity_errors.is_empty() {
        "ok"
    } else {
        "failed"
    };
    format!("{free} GiB free, WAL {wal} MiB, integrity {integrity}")
}

/// Describes the latest state backup, or returns `None` if no server has a copy of it.
fn describe_state_backup(inspection: &Inspection, now: Timestamp) -> Option<String> {
    let backup = inspection.checks.backups.as_ref()?;
    let pools = &inspection.status.snapshot.fleet.pools;

    // A server deletes its copy when it leaves its pool.
    let servers: Vec<_> = backup
        .servers
        .iter()
        .filter(|name| pools.values().any(|pool| pool.members.contains_key(*name)))
        .map(ServerName::as_str)
        .collect();
    if servers.is_empty() {
        return None;
    }

    let revision = backup.revision;
    let age = exact_age(backup.at, now);
    Some(format!(
        "revision {revision} on {}, {age} ago",
        servers.join(", ")
    ))
}

/// Formats the captain, how much of the fleet it has observed, and the numbers of runs and alerts.
fn fleet_lines(status: &FleetStatus, now: Timestamp) -> [String; 4] {
    let snapshot = &status.snapshot;
    let fleet = &snapshot.fleet;
    let observed = &snapshot.observed;
    let ago = |at: Option<Timestamp>| or_dash(at.map(|at| format!("{} ago", exact_age(at, now))));

    let lease = snapshot
        .lease
        .as_ref()
        .filter(|lease| !lease.holder.is_empty());
    let heartbeat = ago(snapshot.captain.as_ref().map(|captain| captain.at));
    let captain = lease.map(|lease| {
        format!(
            "{}, epoch {}, heartbeat {heartbeat}",
            lease.holder, lease.epoch
        )
    });

    let seen_servers = observed
        .servers
        .values()
        .filter(|server| server.last_seen.is_some())
        .count();
    let seen_pools = fleet
        .pools
        .keys()
        .filter(|name| observed.pools.contains_key(*name))
        .count();
    let coverage = format!(
        "{seen_servers}/{} servers, {seen_pools}/{} pools, oldest data {}",
        fleet.servers.len(),
        fleet.pools.len(),
        ago(status.oldest)
    );

    let open = status.open_runs().count();
    let runs = snapshot.runs.len();
    let alerts = status.alerts.len();
    let acknowledged = status.alert_counts().acknowledged;
    [
        field("Captain", or_dash(captain)),
        field("Observed", coverage),
        field("Runs", format!("{open} open, {runs} total")),
        field(
            "Alerts",
            format!("{alerts}, {acknowledged} acknowledged; see `pooldeck alert list`"),
        ),
    ]
}
