//! `pooldeck pool`: lists and shows pools.

use jiff::Timestamp;

use super::{
    CliContext, CliError, CliResult, access,
    args::PoolCommand,
    backup, pool_logs, pool_usage, run, server, session,
    table::{
        Align::{Left, Right},
        field, or_dash, percent, table,
    },
};
use crate::{
    client::OpenStore,
    json::{PoolDetailJson, PoolListJson},
    model::{
        AutomationMode, BackupSettings, BackupStatus, Fleet, Pool, PoolName, Role, plural::count,
        usage::Ratio,
    },
    ops::Request,
    plan::pods::PendingCauses,
    status::{
        FleetStatus, PoolRow, ResourceTotals, Total, addons, automation, backups,
        certificate_expiries,
        format::{amount, exact_age},
        hardware,
        upgrades::{AvailableUpgrades, ComponentUpgrades, UpgradeChoice},
    },
    store::command::CommandKind,
};

const MILLICORES_PER_CORE: u64 = 1000;
const BYTES_PER_GIB: u64 = 1 << 30;

pub fn dispatch(ctx: &mut CliContext<'_>, command: &PoolCommand) -> CliResult {
    match command {
        PoolCommand::List => list(ctx),
        PoolCommand::Show { name } => show(ctx, name),
        PoolCommand::Export { names } => super::diff::export(ctx, names),
        PoolCommand::Usage(args) => pool_usage::usage(ctx, args),
        PoolCommand::Logs(args) => pool_logs::logs(ctx, args),
        PoolCommand::Kubeconfig(args) => access::dispatch(ctx, args),
        PoolCommand::Backups { name, from } => backup::list(ctx, name, from.as_ref()),
    }
}

pub fn find<'f>(fleet: &'f Fleet, name: &PoolName) -> CliResult<&'f Pool> {
    fleet
        .pools
        .get(name)
        .ok_or_else(|| CliError::not_found("pool", name))
}

/// Starts a captain if the pool's settings need one, and points out what would keep automation from
/// doing what the operator expects.
pub fn explain_settings(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    name: &PoolName,
) -> CliResult<()> {
    let snapshot = &opened.snapshot()?;
    let pool = find(&snapshot.fleet, name)?;
    let runs = snapshot
        .runs
        .values()
        .filter(|it| it.is_open() && it.automation().is_some());
    for run in runs.filter(|it| it.plan().request.pool() == Some(name)) {
        let (id, title) = (run.id(), &run.plan().summary.title);
        ctx.warn(format!("automatic run {id} continues with the old settings: {title}; to stop it, run `pooldeck run cancel {id}`"))?;
    }
    if !pool.needs_captain() {
        return Ok(());
    }
    let settings = &pool.automation;
    let without_bmc = pool
        .with_role(Role::Worker)
        .filter(|(name, _)| {
            snapshot
                .fleet
                .servers
                .get(*name)
                .is_none_or(|it| it.bmc.is_none())
        })
        .count();
    if settings.auto_heal == AutomationMode::Auto && without_bmc > 0 {
        ctx.warn(format!("{} without `pooldeck_bmc` can be replaced, but you must confirm the release of their pods", count(without_bmc, "worker")))?;
    }
    if !settings.upper_limit().covers(pool.capacity()) {
        ctx.warn("the pool is above its maximum; autoscaling removes only underused workers")?;
    }
    if snapshot.captain.as_ref().is_none_or(|it| it.until_idle) {
        ctx.hint(
            "the captain now keeps running; run it as a service so that it also survives a reboot",
        )?;
    }
    session::ensure_captain(ctx, opened).map(drop)
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::status(ctx)?;
    if ctx.flags.json {
        return ctx.print_json(&PoolListJson::from(&status));
    }
    let heading = [
        ("POOL", Left),
        ("ENV", Left),
        ("STATE", Left),
        ("CONTROL", Right),
        ("WORKERS", Right),
        ("CPU%", Right),
        ("USED", Right),
        ("REQ", Right),
        ("ALLOC", Right),
        ("TOTAL", Right),
        ("GiB USED", Right),
        ("REQ", Right),
        ("ALLOC", Right),
        ("TOTAL", Right),
        (if status.has_gpus() { "GPU REQ" } else { "" }, Right),
        (if status.has_gpus() { "TOTAL" } else { "" }, Right),
    ];
    let mut rows: Vec<_> = status.pools.iter().map(pool_cells).collect();
    rows.push(spare_cells(&status));
    ctx.print_all(table(heading, &rows))
}

/// Prints the versions that the pool can be upgraded to, after a new check if the caller may request one.
pub fn list_upgrades(ctx: &mut CliContext<'_>, opened: &OpenStore, name: &PoolName) -> CliResult {
    if !ctx.global.read_only && !ctx.flags.plan_only {
        session::submit(ctx, opened, CommandKind::CheckPackages(name.clone()))?;
    }
    let snapshot = opened.snapshot()?;
    let upgrades = AvailableUpgrades::new(&snapshot, find(&snapshot.fleet, name)?);
    if ctx.flags.json {
        return ctx.print_json(&upgrades);
    }
    match (&upgrades.error, upgrades.checked_at) {
        (Some(error), _) => ctx.warn(format!("failed to read a repository: {error}"))?,
        (None, Some(at)) => ctx.note(format!(
            "repositories checked {} ago",
            exact_age(at, ctx.now())
        ))?,
        (None, None) => ctx.warn("the repositories have not been checked")?,
    }
    let cells = |it: &ComponentUpgrades| {
        let labels = |all: &Vec<UpgradeChoice>| {
            all.iter()
                .map(UpgradeChoice::label)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let available = it
            .available
            .as_ref()
            .map_or_else(|| "unknown".to_owned(), labels);
        [it.name.to_owned(), it.installed.join(", "), available]
    };
    let heading = [
        ("COMPONENT", Left),
        ("INSTALLED", Left),
        ("AVAILABLE", Left),
    ];
    let rows: Vec<_> = upgrades.components.iter().map(cells).collect();
    let exit = ctx.print_all(table(heading, &rows))?;
    for newest in upgrades
        .components
        .iter()
        .filter_map(|it| it.available.as_ref()?.last())
    {
        ctx.hint(format!("`{}`", Request::from(newest.request.clone())))?;
    }
    Ok(exit)
}

fn pool_cells(row: &PoolRow) -> [String; 16] {
    let [cpu_used, cpu_requested, cpu_allocatable, cpu_capacity] =
        totals(row.usage.cpu, &row.cpus, MILLICORES_PER_CORE);
    let [used, requested, allocatable, capacity] =
        totals(row.usage.memory, &row.memory, BYTES_PER_GIB);
    let [_, gpus_requested, _, gpus] = totals(None, &row.gpus.unwrap_or_default(), 1);
    [
        row.name.to_string(),
        or_dash(row.env.as_ref()),
        row.state.to_string(),
        format!(
            "{}/{}",
            or_dash(row.control_planes_ready),
            row.control_planes
        ),
        format!("{}/{}", or_dash(row.workers_ready), row.workers),
        percent(row.usage.cpu),
        cpu_used,
        cpu_requested,
        cpu_allocatable,
        cpu_capacity,
        used,
        requested,
        allocatable,
        capacity,
        gpus_requested,
        gpus,
    ]
}

fn spare_cells(status: &FleetStatus) -> [String; 16] {
    let spares: Vec<_> = status.spares().map(|row| row.name.clone()).collect();
    let capacity = status.capacity(&spares);
    let servers = count(spares.len(), "server");
    // Servers in an unknown state may be spare too, which makes the sums lower bounds.
    let unknown = status.unknown_count();
    let sum = |value: String| match unknown {
        0 => value,
        _ if spares.is_empty() => String::new(),
        _ => format!("≥{value}"),
    };
    std::array::from_fn(|column| match column {
        0 => "spare".to_owned(),
        2 if unknown > 0 => format!("{servers}, {unknown} unknown"),
        2 => servers.clone(),
        9 => sum(capacity.cores.to_string()),
        13 => sum(amount(capacity.memory.0, BYTES_PER_GIB)),
        15 => sum(capacity.gpus.to_string()),
        _ => String::new(),
    })
}

/// Formats used, requested, allocatable and capacity. `≥` marks a sum with unknown parts.
fn totals(usage: Option<Ratio>, totals: &ResourceTotals, unit: u64) -> [String; 4] {
    let format = |total: Total| {
        let prefix = if total.partial { "≥" } else { "" };
        format!("{prefix}{}", amount(total.value, unit))
    };
    [
        usage.map(Total::used),
        totals.requested,
        totals.allocatable,
        totals.capacity,
    ]
    .map(|total| or_dash(total.map(format)))
}

fn show(ctx: &mut CliContext<'_>, name: &PoolName) -> CliResult {
    let status = session::status(ctx)?;
    let pool = find(&status.snapshot.fleet, name)?;
    let row = status
        .pool(name)
        .ok_or_else(|| CliError::not_found("pool", name))?;
    if ctx.flags.json {
        return ctx.print_json(&PoolDetailJson::new(&status, pool, row, ctx.now()));
    }
    let now = ctx.now();
    let usage = |ratio, resource, unit| {
        let [used, requested, allocatable, capacity] = totals(ratio, resource, unit);
        let used = format!("{used} ({})", percent(ratio));
        format!(
            "used {used}, requested {requested}, allocatable {allocatable}, capacity {capacity}"
        )
    };
    let capacity = pool.capacity();
    let mut lines = vec![format!("{name}  {}", row.state)];
    for fault in status.faults_of(row) {
        lines.extend([field("Fault", fault), field("Remedy", fault.hint())]);
    }
    lines.extend([
        field("Environment", or_dash(pool.env.as_ref())),
        field("Desired", pool.desired.format_desired()),
        field(
            "Capacity",
            format!("{}, {}", capacity.cpus(), capacity.memory),
        ),
        field("CPU", usage(row.usage.cpu, &row.cpus, MILLICORES_PER_CORE)),
        field(
            "Memory (GiB)",
            usage(row.usage.memory, &row.memory, BYTES_PER_GIB),
        ),
        field("Version", row.version_label()),
        field(
            "API endpoint",
            format!("{} ({})", pool.api(), pool.endpoint.label()),
        ),
        field("etcd", row.describe_etcd(pool)),
        field("CNI", pool.cni),
        field("Pod CIDR", pool.pod_cidr),
        field("Service CIDR", pool.service_cidr),
        field("Protected", if pool.protected { "yes" } else { "no" }),
        field("Usage label", pool.usage_label()),
        field("Last backup", backup_text(&row.backup, now)),
        field("Backups", BackupSettings::describe(pool.backups.as_ref())),
    ]);
    lines.extend(
        hardware::pool_fields(pool, row)
            .into_iter()
            .map(|(label, text)| field(label, text)),
    );
    if let Some(cluster) = status.cluster(name, now).filter(|it| it.pending > 0) {
        lines.push(field("Pending pods", PendingCauses::of(cluster)));
    }
    for row in addons::rows(&status.snapshot, pool, now) {
        let settings = row.installed.settings.iter();
        let settings: Vec<_> = settings
            .map(|(key, value)| format!(" {key}={value}"))
            .collect();
        let (name, version) = (row.name, &row.installed.version);
        let text = format!("{name} {version}{}: {}", settings.concat(), row.describe());
        lines.push(field("Add-on", text));
    }
    let schedule = backups::schedule(&status.snapshot, pool);
    let failure = schedule.and_then(|it| it.failure.as_ref());
    lines.extend(failure.map(|it| field("Backup error", it.error.summary())));
    if let Some((run, taken_at)) = backups::last_verification(&status, pool) {
        let (result, id) = (or_dash(run.result_label()), run.id());
        let (tested, taken) = (exact_age(run.last_event_at, now), exact_age(taken_at, now));
        lines.push(field(
            "Restore test",
            format!("{result} {tested} ago (run {id}), with the backup from {taken} ago"),
        ));
    }
    if pool.adopted {
        let etcd = if pool.external_etcd {
            ", with external etcd"
        } else {
            ""
        };
        lines.push(field("Adopted", format!("yes{etcd}")));
    }
    lines.extend(
        automation::fields(&status.snapshot, pool, now)
            .into_iter()
            .map(|(label, text)| field(label, text)),
    );
    for (name, value) in pool.repos.settings() {
        lines.push(field("Setting", format!("{name}: {value}")));
    }
    for expiry in certificate_expiries(&status.snapshot, pool) {
        let file = or_dash(
            expiry
                .earliest
                .as_ref()
                .map(|certificate| &certificate.file),
        );
        lines.push(field(
            "Certificate",
            format!("{}: {file} {}", expiry.server, expiry.describe(now)),
        ));
    }
    lines.extend(run::recent(status.runs_of(name), now));
    lines.push(String::new());
    let members = status
        .servers
        .iter()
        .filter(|row| row.pool.as_ref() == Some(name));
    lines.extend(server::server_table(members, now));
    lines.push(String::new());
    lines.extend(warning_lines(&status, name, now));
    ctx.print_all(lines)
}

fn backup_text(backup: &BackupStatus, now: Timestamp) -> String {
    match backup {
        BackupStatus::Unknown => "-".to_owned(),
        BackupStatus::Never { .. } => "never".to_owned(),
        BackupStatus::Taken { at, size, sha256 } => format!(
            "{} ago, {size} bytes, SHA-256 {sha256}",
            exact_age(*at, now)
        ),
    }
}

fn warning_lines(status: &FleetStatus, name: &PoolName, now: Timestamp) -> Vec<String> {
    let cluster = status.snapshot.observed.pools.get(name);
    let events = cluster
        .filter(|cluster| cluster.error.is_none())
        .and_then(|cluster| cluster.warnings.as_ref());
    let mut lines = vec![format!(
        "Warning events in the last hour: {}",
        or_dash(events.map(Vec::len))
    )];
    for event in events.into_iter().flatten() {
        let age = exact_age(event.last, now);
        lines.push(format!(
            "  {} {}x {age} ago  {}  {}",
            event.reason, event.count, event.object, event.message
        ));
    }
    lines
}
