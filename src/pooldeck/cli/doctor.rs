//! `pooldeck doctor`: checks the store, captain and fleet. Never creates a store or starts a captain.

use jiff::Timestamp;
use pooldeck_client::OpenStore;
use pooldeck_model::{ServerName, ServerState, text::plural::count};
use pooldeck_state::{
    status::{
        Alert, AlertKind, AlertTarget, FleetStatus,
        doctor::{self, LocalChecks},
        format::{amount, exact_age},
    },
    store::{
        StoreError, actor::actor, command::CommandKind, heartbeat::StateBackupStatus, migrate,
    },
};

use super::{
    CliContext, CliExit, CliResult, session,
    store::StoreStatusJson,
    table::{field, or_dash},
};
use crate::json::{DoctorJson, DoctorOverviewJson};

/// Prints the findings and their fixes. Exits with 1 if there are any.
pub fn doctor(ctx: &mut CliContext<'_>) -> CliResult {
    // Failing to probe leaves the stored facts, and the checks below report a broken store or captain.
    drop(probe_servers(ctx));
    let now = ctx.now();
    let (findings, inspected, standbys) = match inspect(ctx, now) {
        Ok(it) => (it.findings, Some((it.status, it.checks)), it.standbys),
        // An unreadable store is a finding, not a failure of this command.
        Err(error) => (vec![doctor::unreadable(&error.into())], None, None),
    };
    let healthy = findings.is_empty();
    if ctx.flags.json {
        ctx.print_json(&DoctorJson {
            healthy,
            at: now,
            findings: findings.iter().map(Into::into).collect(),
            overview: inspected.map(|(status, checks)| DoctorOverviewJson::new(&status, &checks)),
        })?;
    } else {
        if let Some((status, checks)) = &inspected {
            let [store, disk, backup] = store_lines(status, checks, now);
            // A replicated store is not on this host's disk.
            let disk = standbys.is_none().then_some(disk);
            ctx.print_all([Some(store), disk, Some(backup)].into_iter().flatten())?;
            ctx.print_all(fleet_lines(status, now))?;
            ctx.print_all(standbys.map(|hosts| field("Standbys", hosts)))?;
        }
        for finding in &findings {
            let severity = finding.severity().as_str();
            ctx.print(format!(
                "{severity:9}{}: {}",
                finding.subject, finding.message
            ))?;
            ctx.print(format!("{:9}hint: {}", "", finding.hint))?;
        }
        match inspected.map(|(status, _)| status.alert_counts().1) {
            Some(0) if healthy => ctx.print("all checks passed")?,
            Some(acknowledged) if healthy => {
                ctx.print(format!(
                    "no findings besides {}",
                    count(acknowledged, "acknowledged alert")
                ))?;
            }
            _ => (),
        }
    }
    Ok(if healthy {
        CliExit::Success
    } else {
        CliExit::Failure
    })
}

struct Inspection {
    status: FleetStatus,
    checks: LocalChecks,
    findings: Vec<Alert>,
    /// `None` unless the store is replicated.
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
    let (status, now) = (open(ctx)?.status()?, ctx.now());
    let snapshot = &status.snapshot;
    let alerting = status.alerts.iter().filter_map(|it| match &it.target {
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
    if stale.is_empty() || status.no_captain_since(now).is_some() {
        return Ok(());
    }
    let check = CommandKind::Check(stale.into_iter().collect());
    let store = session::open(ctx)?.store;
    pooldeck_client::submit(&*store, &actor(), check, || Ok(())).map(drop)
}

fn inspect(ctx: &CliContext<'_>, now: Timestamp) -> Result<Inspection, StoreError> {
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
            findings.retain(|it| it.kind != AlertKind::Failover);
            findings
        }
        Err(error) => vec![doctor::not_observed(&error.into())],
    };
    let mut standbys = None;
    if store.replicated().is_some() {
        let failover = StoreStatusJson::read(store, &status.snapshot)?;
        findings.extend(failover.findings(&status.snapshot));
        standbys = Some(or_dash(
            Some(failover.standbys().join(", ")).filter(|it| !it.is_empty()),
        ));
    }
    Ok(Inspection {
        status,
        checks,
        findings,
        standbys,
    })
}

fn store_lines(status: &FleetStatus, checks: &LocalChecks, now: Timestamp) -> [String; 3] {
    let snapshot = &status.snapshot;
    let (fleet, revision) = (snapshot.fleet.id.short(), snapshot.revision);
    let wal_files = checks.files.iter().filter(|file| file.is_wal());
    let wal = amount(wal_files.map(|file| file.bytes).sum(), 1 << 20);
    let free = or_dash(checks.free_bytes.map(|bytes| amount(bytes, 1 << 30)));
    let integrity = if checks.integrity_errors.is_empty() {
        "ok"
    } else {
        "failed"
    };
    let backup = checks.backups.as_ref().and_then(|backup| {
        // A server deletes its copy when it leaves its pool.
        let holders = backup.servers.iter().filter(|name| {
            snapshot
                .fleet
                .pools
                .values()
                .any(|pool| pool.members.contains_key(*name))
        });
        let servers: Vec<_> = holders.map(ServerName::as_str).collect();
        let (revision, age) = (backup.revision, exact_age(backup.at, now));
        (!servers.is_empty())
            .then(|| format!("revision {revision} on {}, {age} ago", servers.join(", ")))
    });
    [
        field(
            "Store",
            format!("{}, fleet {fleet}, revision {revision}", snapshot.location),
        ),
        field(
            "Disk",
            format!("{free} GiB free, WAL {wal} MiB, integrity {integrity}"),
        ),
        field("State backup", or_dash(backup)),
    ]
}

fn fleet_lines(status: &FleetStatus, now: Timestamp) -> [String; 4] {
    let snapshot = &status.snapshot;
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let ago = |at: Option<Timestamp>| or_dash(at.map(|at| format!("{} ago", exact_age(at, now))));
    let lease = snapshot
        .lease
        .as_ref()
        .filter(|lease| !lease.holder.is_empty());
    let heartbeat = ago(snapshot.captain.as_ref().map(|captain| captain.at));
    let captain =
        lease.map(|it| format!("{}, epoch {}, heartbeat {heartbeat}", it.holder, it.epoch));
    let coverage = format!(
        "{}/{} servers, {}/{} pools, oldest data {}",
        observed
            .servers
            .values()
            .filter(|it| it.last_seen.is_some())
            .count(),
        fleet.servers.len(),
        fleet
            .pools
            .keys()
            .filter(|name| observed.pools.contains_key(*name))
            .count(),
        fleet.pools.len(),
        ago(status.oldest),
    );
    let (open, runs) = (status.open_runs().count(), snapshot.runs.len());
    let (alerts, acknowledged) = (status.alerts.len(), status.alert_counts().1);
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
