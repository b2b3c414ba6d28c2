//! `pooldeck pool`: lists and shows pools.

use jiff::Timestamp;
use pooldeck_client::{OpenStore, declarative::Difference};
use pooldeck_model::{
    AutomationMode, Diagnostic, Fleet, Pool, PoolName, PoolUpdate, Role, inventory::nearest,
    name::natural_cmp, shell, text::plural::count, usage::Ratio,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::{command::CommandKind, snapshot::Snapshot};
use pooldeck_status::{
    FleetStatus, PoolRow, PoolState, ResourceTotals, SpareTotals, Total, automation, details,
    format::{amount, exact_age, sentence},
    upgrades::{AvailableUpgrades, ComponentUpgrades, UpgradeChoice},
    what_if::worst_worker_failure,
};

use super::{
    CliContext, CliError, CliResult, access, alert,
    args::PoolCommand,
    backup, diff,
    filter::StateFilter,
    pool_logs, pool_usage, run, server, session,
    table::{
        Align::{self, Left, Right},
        BYTES_PER_GIB, MILLICORES_PER_CORE, field, optional_title, or_dash, percent, table,
    },
};
use crate::json::{PoolDetailJson, PoolListJson, SettingsPreviewJson};

/// The number of columns in the table of pools, including the hidden ones.
const COLUMNS: usize = 17;

// The positions in `heading` of the columns that the row of spares fills.
const NAME_COLUMN: usize = 0;
const STATE_COLUMN: usize = 2;
const CORES_COLUMN: usize = 5;
const MEMORY_COLUMN: usize = 10;
const GPUS_COLUMN: usize = 15;

pub fn dispatch(ctx: &mut CliContext<'_>, command: &PoolCommand) -> CliResult {
    match command {
        PoolCommand::List(states) => list(ctx, states),
        PoolCommand::Show { name } => show(ctx, name),
        PoolCommand::Export { names } => diff::export(ctx, names),
        PoolCommand::Usage(args) => pool_usage::usage(ctx, args),
        PoolCommand::Logs(args) => pool_logs::logs(ctx, args),
        PoolCommand::Kubeconfig(args) => access::kubeconfig(ctx, args),
        PoolCommand::ListGrants { name } => access::list(ctx, name, ""),
        PoolCommand::RevokeGrant { name, subject } => access::revoke(ctx, name, subject),
        PoolCommand::CreateBackupKey { file } => backup::create_key(ctx, file),
        PoolCommand::ListBackups { name, from } => backup::list(ctx, name, from.as_ref()),
    }
}

/// Looks up a pool, or suggests one with a similar name.
///
/// Only the client suggests names. The captain's `fleet` has pools that a token may not see.
pub fn find<'f>(fleet: &'f Fleet, name: &PoolName) -> CliResult<&'f Pool> {
    if let Some(pool) = fleet.pools.get(name) {
        return Ok(pool);
    }

    let mut error = Diagnostic::not_found("pool", name);
    if let Some(similar) = nearest(name.as_str(), fleet.pools.keys().map(PoolName::as_str)) {
        error = error.with_hint(format!("did you mean `{similar}`?"));
    }
    Err(error.into())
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

    let automatic_runs = snapshot.runs.values().filter(|run| {
        run.is_open() && run.automation().is_some() && run.plan().request.pool() == Some(name)
    });
    for run in automatic_runs {
        let id = run.id();
        let title = &run.plan().summary.title;
        ctx.warn(format!(
            "automatic run {id} continues with the old settings: {title}; to stop it, run {}",
            shell!("pooldeck run cancel {}", id)
        ))?;
    }

    if !pool.needs_captain() {
        return Ok(());
    }

    let settings = &pool.settings.automation;
    let without_bmc = pool
        .with_role(Role::Worker)
        .filter(|(name, _)| {
            snapshot
                .fleet
                .servers
                .get(*name)
                .is_none_or(|server| server.bmc.is_none())
        })
        .count();
    if settings.auto_heal == AutomationMode::Auto && without_bmc > 0 {
        ctx.warn(format!("{} without `pooldeck_bmc` can be replaced, but you must confirm the release of their pods", count(without_bmc, "worker")))?;
    }
    if !settings.upper_limit().covers(pool.capacity()) {
        ctx.warn("the pool is above its maximum; autoscaling removes only underused workers")?;
    }

    session::ensure_captain(ctx, opened).map(drop)
}

/// Prints the settings that `update` would change, and the `warnings` of its preview.
pub fn preview_settings(
    ctx: &mut CliContext<'_>,
    snapshot: &Snapshot,
    update: &PoolUpdate,
    warnings: Vec<String>,
) -> CliResult {
    let pool = find(&snapshot.fleet, &update.pool)?;
    let differences = Difference::of_settings(pool, &update.applied_to(pool.clone())?);
    if ctx.flags.json {
        return ctx.print_json(&SettingsPreviewJson {
            differences,
            warnings,
        });
    }

    let changes = count(differences.len(), "setting");
    ctx.print(format!("Change {changes} of {}", pool.name))?;
    let exit = ctx.print_all(differences.iter().map(diff::describe))?;
    ctx.warn_all(&warnings)?;
    Ok(exit)
}

/// Returns the pools in natural order.
fn sorted(status: &FleetStatus) -> Vec<&PoolRow> {
    let mut rows: Vec<_> = status.pools.iter().collect();
    rows.sort_by(|a, b| natural_cmp(a.name.as_str(), b.name.as_str()));
    rows
}

fn list(ctx: &mut CliContext<'_>, states: &StateFilter) -> CliResult {
    states.require_known(PoolState::labels().chain(["spare"]))?;
    let status = session::status(ctx)?;
    let mut rows = sorted(&status);
    rows.retain(|row| states.matches(row.state.label()));
    if ctx.flags.json {
        return ctx.print_json(&PoolListJson::new(&status, rows.into_iter()));
    }

    let mut rows: Vec<_> = rows.into_iter().map(pool_cells).collect();
    if states.matches("spare") {
        rows.extend(spare_rows(&status));
    }
    ctx.print_all(table(heading(&status, ctx.flags.verbose), &rows))
}

/// Renders all pools and the spares.
pub fn summary_table(status: &FleetStatus) -> Vec<String> {
    let pools = sorted(status).into_iter().map(pool_cells);
    let rows: Vec<_> = pools.chain(spare_rows(status)).collect();
    table(heading(status, false), &rows)
}

fn heading(status: &FleetStatus, verbose: bool) -> [(&'static str, Align); COLUMNS] {
    let number = |title, is_shown| (optional_title(title, is_shown), Right);
    [
        ("POOL", Left),
        ("ENV", Left),
        ("STATE", Left),
        ("CONTROL", Right),
        ("WORKERS", Right),
        ("CORES", Right),
        ("CPU%", Right),
        number("CORES-USED", verbose),
        number("CORES-REQ", verbose),
        number("CORES-ALLOC", verbose),
        ("GiB", Right),
        ("MEM%", Right),
        number("GiB-USED", verbose),
        number("GiB-REQ", verbose),
        number("GiB-ALLOC", verbose),
        number("GPUs", status.has_gpus()),
        number("GPUs-REQ", verbose && status.has_gpus()),
    ]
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

    let heading = [
        ("COMPONENT", Left),
        ("INSTALLED", Left),
        ("AVAILABLE", Left),
    ];
    let rows: Vec<_> = upgrades.components.iter().map(upgrade_cells).collect();
    let exit = ctx.print_all(table(heading, &rows))?;

    for newest in upgrades
        .components
        .iter()
        .filter_map(|component| component.available.as_ref()?.last())
    {
        ctx.hint(format!("`{}`", Request::from(newest.request.clone())))?;
    }
    Ok(exit)
}

fn upgrade_cells(component: &ComponentUpgrades) -> [String; 3] {
    let available = match &component.available {
        Some(choices) => {
            let labels: Vec<_> = choices.iter().map(UpgradeChoice::label).collect();
            labels.join(", ")
        }
        None => "unknown".to_owned(),
    };
    [
        component.name.to_owned(),
        component.installed.join(", "),
        available,
    ]
}

fn pool_cells(row: &PoolRow) -> [String; COLUMNS] {
    let cpu = ResourceCells::new(row.usage.cpu, &row.cpus, MILLICORES_PER_CORE);
    let memory = ResourceCells::new(row.usage.memory, &row.memory, BYTES_PER_GIB);
    let gpus = ResourceCells::new(None, &row.gpus.unwrap_or_default(), 1);

    [
        row.name.to_string(),
        or_dash(row.env.as_ref()),
        row.label(),
        format!(
            "{}/{}",
            or_dash(row.control_planes_ready),
            row.control_planes
        ),
        format!("{}/{}", or_dash(row.workers_ready), row.workers),
        cpu.capacity,
        percent(row.usage.cpu),
        cpu.used,
        cpu.requested,
        cpu.allocatable,
        memory.capacity,
        percent(row.usage.memory),
        memory.used,
        memory.requested,
        memory.allocatable,
        gpus.capacity,
        gpus.requested,
    ]
}

/// Returns a row that sums up the spare servers, and another for those with GPUs if there are any.
fn spare_rows(status: &FleetStatus) -> Vec<[String; COLUMNS]> {
    let [general, with_gpus] = status.spares_by_kind();
    let mut rows = vec![spare_cells("spare", general, status.unknown_count())];
    if with_gpus.count > 0 {
        rows.push(spare_cells("spare-gpu", with_gpus, 0));
    }
    rows
}

fn spare_cells(name: &str, spares: SpareTotals, unknown: usize) -> [String; COLUMNS] {
    let capacity = spares.capacity;
    let servers = count(spares.count, "server");

    // Servers in an unknown state may be spare too, which makes the sums lower bounds.
    let sum = |value: String| match unknown {
        0 => value,
        _ if spares.count == 0 => String::new(),
        _ => format!("≥{value}"),
    };

    std::array::from_fn(|column| match column {
        NAME_COLUMN => name.to_owned(),
        STATE_COLUMN if unknown > 0 => format!("{servers}, {unknown} unknown"),
        STATE_COLUMN => servers.clone(),
        CORES_COLUMN => sum(capacity.cores.to_string()),
        MEMORY_COLUMN => sum(amount(capacity.memory.0, BYTES_PER_GIB)),
        GPUS_COLUMN => sum(capacity.gpus.to_string()),
        _ => String::new(),
    })
}

/// The formatted totals of one resource.
struct ResourceCells {
    used: String,
    requested: String,
    allocatable: String,
    capacity: String,
}

impl ResourceCells {
    fn new(usage: Option<Ratio>, totals: &ResourceTotals, unit: u64) -> Self {
        let cell = |total: Option<Total>| or_dash(total.map(|total| format_total(total, unit)));
        let capacity = match totals.planned {
            Some(planned) => format!(
                "{}→{}",
                amount(totals.current(), unit),
                amount(planned, unit)
            ),
            None => cell(totals.capacity),
        };
        Self {
            used: cell(usage.map(Total::used)),
            requested: cell(totals.requested),
            allocatable: cell(totals.allocatable),
            capacity,
        }
    }
}

/// Formats a total in multiples of `unit`. `≥` marks a sum with unknown parts.
fn format_total(total: Total, unit: u64) -> String {
    let prefix = if total.partial { "≥" } else { "" };
    format!("{prefix}{}", amount(total.value, unit))
}

/// Prints a pool's faults, capacity, runs, members and alerts. `--verbose` adds its settings, past
/// runs and warning events.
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
    let verbose = ctx.flags.verbose;
    let mut lines = vec![format!("{name}  {}", row.label())];
    for fault in status.faults_of(row) {
        lines.push(field("Fault", fault));
        lines.extend(server::evidence_lines(fault));
        lines.push(field("Remedy", fault.hint()));
    }
    lines.extend(capacity_lines(row));
    let worst_for_pods = worst_worker_failure(&status, pool, now);
    for (label, value) in details::pool_state(&status, pool, row, worst_for_pods, verbose, now) {
        lines.push(field(label, value));
    }

    if verbose {
        lines.extend(run::recent(status.runs_of(name), now));
        lines.extend([String::new(), "Settings".to_owned()]);
        for (label, value) in details::pool_settings(&status.snapshot, pool, now) {
            lines.push(field(label, value));
        }
    } else {
        lines.extend(decision_lines(&status.snapshot, name, now));
        lines.extend(run::recent(status.open_run_of(name).into_iter(), now));
    }

    lines.push(String::new());
    let members = status
        .servers
        .iter()
        .filter(|row| row.pool.as_ref() == Some(name));
    lines.extend(server::server_table(members, now));

    lines.push(String::new());
    if alert::of_pool(&status, name).next().is_some() {
        lines.extend(alert::summary_table(alert::of_pool(&status, name), now));
        lines.push(String::new());
    }
    lines.extend(warning_lines(&status, name, verbose, now));

    let exit = ctx.print_all(lines)?;
    if !verbose && ctx.interactive {
        ctx.hint("add `-v` for settings, certificates, past runs and events")?;
    }
    Ok(exit)
}

fn describe_usage(ratio: Option<Ratio>, totals: &ResourceTotals, unit: u64) -> String {
    let ResourceCells {
        used,
        requested,
        allocatable,
        capacity,
    } = ResourceCells::new(ratio, totals, unit);
    let used = format!("{used} ({})", percent(ratio));
    format!("used {used}, requested {requested}, allocatable {allocatable}, capacity {capacity}")
}

fn capacity_lines(row: &PoolRow) -> Vec<String> {
    let nodes = format!(
        "{}/{} control planes, {}/{} workers",
        or_dash(row.control_planes_ready),
        row.control_planes,
        or_dash(row.workers_ready),
        row.workers
    );

    vec![
        field("Ready nodes", nodes),
        field(
            "Cores",
            describe_usage(row.usage.cpu, &row.cpus, MILLICORES_PER_CORE),
        ),
        field(
            "Memory (GiB)",
            describe_usage(row.usage.memory, &row.memory, BYTES_PER_GIB),
        ),
    ]
}

/// Formats the current decisions of the pool's automation.
fn decision_lines(snapshot: &Snapshot, name: &PoolName, now: Timestamp) -> Vec<String> {
    let mut lines = Vec::new();
    for decision in automation::decisions(snapshot, now)
        .iter()
        .filter(|decision| decision.pool == *name)
    {
        let label = sentence(&decision.automation.to_string());
        lines.push(field(&label, automation::explain(&decision.verdict, now)));
        if let Some(hint) = &decision.verdict.hint {
            lines.push(field("  Next step", hint));
        }
    }
    lines
}

/// Counts the cluster's warning events and, if `verbose`, lists them.
fn warning_lines(
    status: &FleetStatus,
    name: &PoolName,
    verbose: bool,
    now: Timestamp,
) -> Vec<String> {
    let cluster = status.snapshot.observed.pools.get(name);
    let events = cluster
        .filter(|cluster| cluster.error.is_none())
        .and_then(|cluster| cluster.warnings.as_ref());

    let mut lines = vec![format!(
        "Warning events in the last hour: {}",
        or_dash(events.map(Vec::len))
    )];
    if !verbose {
        return lines;
    }

    for event in events.into_iter().flatten() {
        let age = exact_age(event.last, now);
        lines.push(format!(
            "  {} {}x {age} ago  {}  {}",
            event.reason, event.count, event.object, event.message
        ));
    }
    lines
}
