//! `pooldeck status`: the captain, pools, spares, open runs and alerts on one screen.

use pooldeck_model::text::plural::count;
use pooldeck_state::status::{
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
        session::status(ctx).and_then(|it| print(ctx, &it))
    };
    alert::check_exit(ctx, result, is_check)
}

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
    let (snapshot, now) = (&status.snapshot, ctx.now());
    if ctx.flags.json {
        return ctx.print_json(&StatusJson::new(status, now));
    }
    let captain = match (&snapshot.captain, status.no_captain_since(now)) {
        (Some(it), None) if it.until_idle => format!("{} (exits when idle)", it.holder),
        (Some(it), None) => it.holder.clone(),
        (Some(it), Some(_)) => format!("not running; last seen {} ago", exact_age(it.at, now)),
        (None, _) => "not running".to_owned(),
    };
    let mut lines = vec![
        format!("Fleet {}", snapshot.fleet.label()),
        field("Captain", captain),
    ];
    lines.extend(snapshot.stop.as_ref().map(|it| {
        let (by, at) = (&it.by, local_time(it.at));
        field(
            "Stopped",
            format!("by {by} at {at}; clear it with `pooldeck resume`"),
        )
    }));
    lines.extend([field("Servers", describe_servers(status)), String::new()]);
    lines.extend(pool::summary_table(status));

    let table = run::run_table(snapshot, status.open_runs(), now);
    lines.extend(section("open run", table, "run list"));
    let alerts = status.alerts.iter().filter(|it| it.acknowledged.is_none());
    lines.extend(section(
        "alert",
        alert::summary_table(alerts, now),
        "alert list",
    ));
    match status.alert_counts() {
        (_, 0) => (),
        (_, all) => lines.push(format!("{}.", count(all, "acknowledged alert"))),
    }
    ctx.print_all(lines)
}

/// Formats the number of servers by use: `24 (12 in pools, 7 spare, 4 unavailable, 1 disabled)`.
fn describe_servers(status: &FleetStatus) -> String {
    let (all, spare) = (status.servers.len(), status.spare.0);
    let members = status.servers.iter().filter(|it| it.pool.is_some()).count();
    let free = status.servers.iter().filter(|it| it.is_free()).count();
    let (unavailable, disabled) = (free.saturating_sub(spare), all - members - free);
    format!(
        "{all} ({members} in pools, {spare} spare, {unavailable} unavailable, {disabled} disabled)"
    )
}

/// Shortens `table`, whose rows are each a `noun`, and names the command that lists the rest.
fn section(noun: &str, mut table: Vec<String>, command: &str) -> Vec<String> {
    match table.len().saturating_sub(1) {
        0 => table = vec![format!("No {noun}s.")],
        1..=MAX_ROWS => (),
        rows => {
            table.truncate(MAX_ROWS + 1);
            table.push(format!(
                "and {} more; see `pooldeck {command}`",
                rows - MAX_ROWS
            ));
        }
    }
    table.insert(0, String::new());
    table
}
