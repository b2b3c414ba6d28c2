//! `pooldeck status`: the captain, pools, spares, open runs and alerts on one screen.

use pooldeck_model::{hint::Words, shell, text::plural::count};
use pooldeck_status::{
    FleetStatus,
    format::{exact_age, local_time},
};

use super::{CliContext, CliResult, alert, pool, run, session, table::field};
use crate::json::StatusJson;

/// Maximum number of rows in the tables of runs and alerts.
const MAX_ROWS: usize = 5;

/// Prints the status. With `is_check`, it exits like `alert list --check`.
pub fn status(ctx: &mut CliContext<'_>, is_check: bool) -> CliResult {
    let result = if is_check {
        check(ctx)
    } else {
        session::status(ctx).and_then(|status| print(ctx, &status))
    };
    alert::check_exit(ctx, result, is_check)
}

/// Prints the status for a monitoring check, which reports a missing captain instead of starting
/// one.
fn check(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = session::open(ctx)?;
    let status = opened.status()?;
    let no_captain = alert::no_captain(&opened, &status)?;
    print(ctx, &status)?;
    Ok(alert::nagios_result(
        no_captain.iter().chain(&status.alerts),
    ))
}

fn print(ctx: &mut CliContext<'_>, status: &FleetStatus) -> CliResult {
    let snapshot = &status.snapshot;
    let now = ctx.now();
    if ctx.flags.json {
        return ctx.print_json(&StatusJson::new(status, now));
    }

    let captain = match &snapshot.captain {
        Some(captain) if !status.is_captain_running(now) => {
            format!("not running; last seen {} ago", exact_age(captain.at, now))
        }
        Some(captain) if captain.until_idle => format!("{} (exits when idle)", captain.holder),
        Some(captain) => captain.holder.clone(),
        None => "not running".to_owned(),
    };

    let mut lines = Vec::new();
    if let Some(stop) = &snapshot.stop {
        lines.extend([
            format!("EMERGENCY STOP: {}", stop.effect()),
            format!(
                "Set by {} at {}; clear it with `pooldeck resume`.",
                stop.by,
                local_time(stop.at)
            ),
            String::new(),
        ]);
    }
    lines.extend([
        format!("Fleet {}", snapshot.fleet.label()),
        field("Captain", captain),
        field("Servers", describe_servers(status)),
        String::new(),
    ]);
    lines.extend(pool::summary_table(status));

    let table = run::run_table(snapshot, status.open_runs(), now);
    lines.extend(section("open run", table, "run list"));

    let alerts = status
        .alerts
        .iter()
        .filter(|alert| alert.acknowledged.is_none());
    lines.extend(section(
        "alert",
        alert::summary_table(alerts, now),
        "alert list",
    ));
    let acknowledged = status.alert_counts().acknowledged;
    if acknowledged > 0 {
        lines.push(format!("{}.", count(acknowledged, "acknowledged alert")));
    }

    ctx.print_all(lines)
}

/// Formats the number of servers by use: `24 (12 in pools, 7 spare, 4 unavailable, 1 disabled)`.
fn describe_servers(status: &FleetStatus) -> String {
    let all = status.servers.len();
    let spare = status.spare.count;
    let members = status
        .servers
        .iter()
        .filter(|row| row.pool.is_some())
        .count();
    let free = status.servers.iter().filter(|row| row.is_free()).count();
    let unavailable = free.saturating_sub(spare);
    let disabled = all - members - free;

    format!(
        "{all} ({members} in pools, {spare} spare, {unavailable} unavailable, {disabled} disabled)"
    )
}

/// Shortens `table`, whose rows are each a `noun`, and names the command that lists the rest.
fn section(noun: &str, mut table: Vec<String>, command: &str) -> Vec<String> {
    // The first line of the table is its heading.
    match table.len().saturating_sub(1) {
        0 => table = vec![format!("No {noun}s.")],
        1..=MAX_ROWS => (),
        rows => {
            table.truncate(MAX_ROWS + 1);
            table.push(format!(
                "and {} more; see {}",
                rows - MAX_ROWS,
                shell!("pooldeck {}", Words::new(command.split(' ')))
            ));
        }
    }
    table.insert(0, String::new());
    table
}
