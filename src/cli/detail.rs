//! Details for `pool show` and `server show`.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::format::age;
use crate::{
    model::{
        BackupStatus, Facts, NodeStatus, Pool, cluster_health::WarningEvent, eligibility::checks,
        plural::count_formatted,
    },
    run::{Outcome, Run},
    status::{FleetStatus, ServerRow, certificate_expiries, runbook},
};

pub fn pool_document(value: &mut Value, status: &FleetStatus, pool: &Pool) {
    let cluster = status.snapshot.observed.pools.get(&pool.name);
    let certificate = |ending: crate::status::CertificateExpiry| {
        json!({
            "server": ending.server,
            "file": ending.earliest.as_ref().map(|it| &it.file),
            "ends": ending.earliest.as_ref().map(|it| it.expires),
        })
    };
    let speaks = cluster.filter(|cluster| cluster.error.is_none());
    let warnings = speaks.and_then(|cluster| cluster.warnings.as_ref());
    value["heard"] = json!(cluster.and_then(|cluster| cluster.last_seen));
    value["pending_pods"] = json!(
        cluster
            .filter(|it| it.last_seen.is_some())
            .map(|it| it.pending)
    );
    value["certificates"] = certificate_expiries(&status.snapshot, pool)
        .into_iter()
        .map(certificate)
        .collect();
    value["warnings"] = json!(warnings);
    value["runs"] = status
        .runs_of(&pool.name)
        .map(|run| json!(run.id()))
        .collect();
}

pub fn backup_document(backup: &BackupStatus) -> Value {
    match backup {
        BackupStatus::Unknown => Value::Null,
        BackupStatus::Never { .. } => json!({ "at": null, "size_bytes": null, "sha256": null }),
        BackupStatus::Taken { at, size, sha256 } => {
            json!({ "at": at, "size_bytes": size, "sha256": sha256 })
        }
    }
}

fn backup_words(backup: &BackupStatus, now: Timestamp) -> String {
    match backup {
        BackupStatus::Unknown => "-".to_owned(),
        BackupStatus::Never { .. } => "never".to_owned(),
        BackupStatus::Taken { at, size, sha256 } => {
            format!("{} ago, {size} bytes, SHA-256 {sha256}", age(*at, now))
        }
    }
}

pub fn pool_lines(status: &FleetStatus, pool: &Pool, now: Timestamp) -> Vec<String> {
    let backup = status.snapshot.observed.last_backup(pool);
    let mut lines = vec![
        String::new(),
        format!("last backup: {}", backup_words(&backup, now)),
    ];
    for ending in certificate_expiries(&status.snapshot, pool) {
        let file = ending.earliest.as_ref().map_or("-", |it| &it.file);
        lines.push(format!(
            "certificates of {}: {file} {}",
            ending.server,
            ending.describe(now)
        ));
    }
    let cluster = status.snapshot.observed.pools.get(&pool.name);
    let speaks = cluster.filter(|cluster| cluster.error.is_none());
    match speaks.and_then(|cluster| cluster.warnings.as_ref()) {
        None => lines.push("warnings of the last hour: -".to_owned()),
        Some(all) => {
            lines.push(format!("warnings of the last hour: {}", all.len()));
            let line = |it: &WarningEvent| {
                let ago = age(it.last, now);
                format!(
                    "  {} {}x {ago} ago  {}  {}",
                    it.reason, it.count, it.object, it.message
                )
            };
            lines.extend(all.iter().map(line));
        }
    }
    lines.extend(runs("runs", status.runs_of(&pool.name), now));
    lines
}

pub fn server_document(value: &mut Value, status: &FleetStatus, row: &ServerRow) {
    let snapshot = &status.snapshot;
    let seen = snapshot.observed.servers.get(&row.name);
    let trouble = seen.and_then(|seen| seen.error.as_ref());
    let debt = snapshot.fleet.pending_cleanups.get(&row.name);
    let debt = debt.map(
        |debt| json!({ "pool": debt.pool, "run": debt.run, "since": debt.since, "why": debt.reason }),
    );
    value["met"] = json!(trouble.map(|trouble| trouble.stage().1));
    value["node"] = json!(node(status, row).map(node_document));
    value["checks"] = json!(seen.and_then(|seen| seen.facts.as_ref()).map(checked));
    value["debt"] = json!(debt);
    value["to_do"] = json!(runbook::for_server(status, &row.name));
    value["runs"] = status
        .runs_on(&row.name)
        .map(|run| json!(run.id()))
        .collect();
}

fn checked(facts: &Facts) -> Vec<Value> {
    let check = |check: crate::model::eligibility::EligibilityCheck| json!({ "name": check.name, "against": check.failure });
    checks(facts).into_iter().map(check).collect()
}

pub fn server_lines(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> Vec<String> {
    let snapshot = &status.snapshot;
    let mut lines = Vec::new();
    let seen = snapshot.observed.servers.get(&row.name);
    if let Some(trouble) = seen.and_then(|seen| seen.error.as_ref()) {
        lines.push(format!("  {:12}{}", "met", trouble.stage().1));
    }
    if let Some(node) = node(status, row) {
        let since = node.not_ready_since;
        let since = since.map_or("-".to_owned(), |at| age(at, now));
        let ready = if node.ready {
            "Ready".to_owned()
        } else {
            format!("not Ready for {since}")
        };
        let pressed = node
            .pressures
            .iter()
            .map(|it| format!(", {}", it.kind.label()));
        let pressed: String = pressed.collect();
        let pools = &snapshot.observed.pools;
        let cluster = row.pool.as_ref().and_then(|pool| pools.get(pool));
        let silent = cluster.filter(|cluster| cluster.error.is_some());
        let heard = silent.and_then(|cluster| cluster.last_seen);
        let heard = heard.map_or_else(String::new, |at| {
            format!(", as its API said {} ago", age(at, now))
        });
        lines.push(format!(
            "  {:12}{ready}{pressed}, {}, {}{heard}",
            "node",
            count_formatted(&node.pods.to_string(), "pod"),
            node.version
        ));
    }
    if let (None, Some(facts)) = (&row.pool, seen.and_then(|seen| seen.facts.as_ref())) {
        let against = checks(facts).into_iter().filter_map(|check| check.failure);
        let against: Vec<String> = against.collect();
        let said = if against.is_empty() {
            "passed".to_owned()
        } else {
            against.join("; ")
        };
        lines.push(format!("  {:12}{said}", "checks"));
    }
    if let Some(debt) = snapshot.fleet.pending_cleanups.get(&row.name) {
        let since = age(debt.since, now);
        lines.push(format!(
            "  {:12}clean to {} since {since}: {}",
            "owes", debt.pool, debt.reason
        ));
    }
    let steps = runbook::for_server(status, &row.name);
    lines.extend(steps.iter().map(|step| format!("  {:12}{step}", "to do")));
    lines.extend(runs("runs", status.runs_on(&row.name), now));
    lines
}

fn node<'w>(status: &'w FleetStatus, row: &ServerRow) -> Option<&'w NodeStatus> {
    let cluster = status.snapshot.observed.pools.get(row.pool.as_ref()?)?;
    cluster.nodes.get(row.name.as_str())
}

fn node_document(node: &NodeStatus) -> Value {
    let pressures = node
        .pressures
        .iter()
        .map(|it| json!({ "kind": it.kind, "since": it.since }));
    json!({
        "ready": node.ready,
        "cordoned": node.cordoned,
        "version": node.version,
        "pods": node.pods,
        "req_millicores": node.requested_millicores,
        "max_millicores": node.allocatable_millicores,
        "req_bytes": node.requested_memory,
        "max_bytes": node.allocatable_memory,
        "not_ready_since": node.not_ready_since,
        "pressures": pressures.collect::<Vec<_>>(),
    })
}

fn runs<'w>(label: &str, runs: impl Iterator<Item = &'w Run>, now: Timestamp) -> Vec<String> {
    const SHOWN: usize = 5;
    let line = |run: &Run| {
        let how = run.outcome.as_ref().map_or("open", Outcome::label);
        let ago = age(run.record.accepted, now);
        format!(
            "  {label:12}{}  {}  {how}, {ago} ago",
            run.id(),
            run.plan().summary.title
        )
    };
    runs.take(SHOWN).map(line).collect()
}
