//! `pooldeck doctor`: checks the store, captain and fleet. Never creates a store or starts a
//! captain.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{CliContext, CliError, CliExit, CliResult, format::age, open, open::OpenStore};
use crate::{
    model::ServerName,
    status::{
        FleetStatus, Problem,
        doctor::{LocalChecks, findings, unreadable},
    },
    store::{
        Store, StoreError, disk, disk::StoreFile, heartbeat::StateBackupStatus, record::key,
        snapshot::Snapshot,
    },
};

/// Prints the findings and their fixes. Exits with 1 if there are any.
pub fn doctor(ctx: &mut CliContext<'_>) -> CliResult {
    let now = ctx.now();
    let inspected = open::to_look(ctx).and_then(|opened| inspect(ctx, &opened, now));
    let (inspected, results) = match inspected {
        Ok((status, inspection)) => {
            let results = findings(&status, &inspection, now);
            (Some((status, inspection)), results)
        }
        Err(CliError::Store(error)) => (None, vec![unreadable(&error.into())]),
        Err(other) => return Err(other),
    };
    if ctx.json() {
        let document = document(inspected.as_ref(), &results, now);
        ctx.print_json(&document)?;
    } else {
        let overview = inspected
            .iter()
            .flat_map(|(status, inspection)| summary(status, inspection, now));
        let lines: Vec<String> = overview.chain(finding_lines(&results)).collect();
        ctx.print_all(lines)?;
    }
    Ok(if results.is_empty() {
        CliExit::Success
    } else {
        CliExit::Failure
    })
}

fn inspect(
    ctx: &CliContext<'_>,
    opened: &OpenStore,
    now: Timestamp,
) -> Result<(FleetStatus, LocalChecks), CliError> {
    let store = opened.store.as_ref();
    // An unreadable store is a finding, not a failure of this command.
    let integrity_errors = store
        .check_integrity()
        .unwrap_or_else(|error| vec![error.to_string()]);
    let inspection = LocalChecks {
        integrity_errors,
        files: opened
            .place
            .file()
            .map(|file| disk::files(&file))
            .unwrap_or_default(),
        free_bytes: store.free_bytes(),
        backups: StateBackupStatus::read(store)?,
        inventory_errors: inventory_errors(ctx, store)?,
    };
    let snapshot = Snapshot::read(store)?;
    Ok((FleetStatus::new(snapshot, now), inspection))
}

/// Returns the current inventory errors, or none if the captain reads a different inventory.
fn inventory_errors(ctx: &CliContext<'_>, store: &dyn Store) -> Result<Vec<String>, StoreError> {
    let Some(path) = open::inventory_place(ctx) else {
        return Ok(Vec::new());
    };
    let loaded = Snapshot::read(store)?.inventory;
    let same = loaded.loaded_at.is_none() || loaded.path == path.display().to_string();
    if !same || store.get(key::DEMO)?.is_some() {
        return Ok(Vec::new());
    }
    Ok(match open::inventory(ctx) {
        Err(CliError::Inventory(problems)) => problems.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    })
}

/// Summarizes what was checked, one line per area.
fn summary(status: &FleetStatus, inspection: &LocalChecks, now: Timestamp) -> Vec<String> {
    let snapshot = &status.snapshot;
    let wal_bytes: u64 = wal_files(inspection).map(|file| file.bytes).sum();
    let free = inspection
        .free_bytes
        .map_or("-".to_owned(), |free| format!("{:.1} GB", gigabytes(free)));
    let integrity = if inspection.integrity_errors.is_empty() {
        "sound"
    } else {
        "not sound"
    };
    let captain = snapshot
        .lease
        .as_ref()
        .filter(|lease| !lease.holder.is_empty());
    let captain = captain.map_or("-".to_owned(), |lease| {
        let heartbeat = snapshot
            .captain
            .as_ref()
            .map(|captain| age(captain.at, now));
        let heartbeat = heartbeat.unwrap_or_else(|| "-".to_owned());
        format!(
            "{}, epoch {}, last heard {heartbeat} ago",
            lease.holder, lease.epoch
        )
    });
    let backups = inspection
        .backups
        .as_ref()
        .map_or("-".to_owned(), |backups| {
            let servers: Vec<&str> = backups.servers.iter().map(ServerName::as_str).collect();
            format!(
                "{}: revision {}, {} ago",
                servers.join(", "),
                backups.revision,
                age(backups.at, now)
            )
        });
    let oldest = status.oldest.map_or("-".to_owned(), |at| age(at, now));
    vec![
        format!(
            "store    {}, fleet {}, revision {}, {free} free, log {:.1} MB, {integrity}",
            snapshot.location,
            snapshot.fleet.id.short(),
            snapshot.revision,
            megabytes(wal_bytes),
        ),
        format!("captain  {captain}"),
        format!("copies   {backups}"),
        format!(
            "seen     {} of {} servers, {} of {} pools; the oldest {oldest} ago",
            snapshot
                .observed
                .servers
                .values()
                .filter(|it| it.last_seen.is_some())
                .count(),
            snapshot.fleet.servers.len(),
            snapshot
                .fleet
                .pools
                .keys()
                .filter(|name| snapshot.observed.pools.contains_key(*name))
                .count(),
            snapshot.fleet.pools.len(),
        ),
        format!(
            "runs     {} open of {}",
            status.open_runs().count(),
            snapshot.runs.len()
        ),
        format!(
            "problems {} that `pooldeck problem list` shows, {} of them acknowledged",
            status.problems.len(),
            status.problem_counts().1
        ),
    ]
}

fn finding_lines(results: &[Problem]) -> Vec<String> {
    if results.is_empty() {
        return vec!["nothing is silently wrong".to_owned()];
    }
    let lines = results.iter().flat_map(|it| {
        let (severity, subject, text) = (it.severity().as_str(), &it.subject, &it.message);
        [
            format!("{severity:<9}{subject}: {text}"),
            format!("{:9}do: {}", "", it.hint),
        ]
    });
    lines.collect()
}

fn document(
    inspected: Option<&(FleetStatus, LocalChecks)>,
    results: &[Problem],
    now: Timestamp,
) -> Value {
    let findings: Vec<Value> = results
        .iter()
        .map(|it| {
            json!({
                "severity": it.severity(),
                "area": it.kind.area().label(),
                "subject": it.subject,
                "text": it.message,
                "todo": it.hint,
            })
        })
        .collect();
    json!({
        "well": results.is_empty(),
        "at": now,
        "findings": findings,
        "looked": inspected.map(|(status, inspection)| parts(status, inspection)),
    })
}

fn parts(status: &FleetStatus, inspection: &LocalChecks) -> Value {
    let snapshot = &status.snapshot;
    let lease = snapshot.lease.as_ref();
    json!({
        "place": snapshot.location,
        "fleet": snapshot.fleet.id,
        "revision": snapshot.revision,
        "sound": inspection.integrity_errors.is_empty(),
        "free_bytes": inspection.free_bytes,
        "log_bytes": wal_files(inspection).map(|file| file.bytes).sum::<u64>(),
        "holder": lease.map(|lease| &lease.holder),
        "epoch": lease.map(|lease| lease.epoch),
        "heard": snapshot.captain.as_ref().map(|captain| captain.at),
        "copies": inspection.backups,
        "servers": snapshot.fleet.servers.len(),
        "pools": snapshot.fleet.pools.len(),
        "oldest": status.oldest,
        "open_runs": status.open_runs().count(),
        "problems": status.problems.len(),
    })
}

fn wal_files(inspection: &LocalChecks) -> impl Iterator<Item = &StoreFile> {
    inspection.files.iter().filter(|file| file.is_wal())
}

#[expect(clippy::cast_precision_loss, reason = "displayed with one decimal")]
fn gigabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e9
}

#[expect(clippy::cast_precision_loss, reason = "displayed with one decimal")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
