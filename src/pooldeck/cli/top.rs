//! `pooldeck top`: current and past utilization of the fleet, a pool or a server.

use std::{
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::usage::{Resource, UsageScope, Utilization};
use pooldeck_state::status::{FleetStatus, format::amount};

use super::{
    CliContext, CliError, CliResult,
    args::TopArgs,
    session,
    table::{
        Align::{Left, Right},
        or_dash, percent, table,
    },
};
use crate::json::UsageReportJson;

/// A new captain needs a second probe before it knows the CPU usage.
const SECOND_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps the table within 80 columns.
const POINTS_PER_CELL: usize = 4;

pub fn top(ctx: &mut CliContext<'_>, args: &TopArgs) -> CliResult {
    let scope = match (&args.pool, &args.server) {
        (Some(pool), _) => UsageScope::Pool(pool.clone()),
        (_, Some(server)) => UsageScope::Server(server.clone()),
        _ => UsageScope::Fleet,
    };
    let mut usage = current(&session::status(ctx)?, &scope)?;
    let opened = session::open(ctx)?;
    let started = Instant::now();
    while usage.cpu.is_none()
        && usage.memory.is_some()
        && started.elapsed() < SECOND_PROBE_TIMEOUT
        && pooldeck_client::has_captain(&*opened.store)?
    {
        thread::sleep(pooldeck_client::POLL_INTERVAL);
        usage = current(&opened.status()?, &scope)?;
    }
    let history = pooldeck_client::usage_history(&*opened.store, &scope)?;
    let now = ctx.now();
    if ctx.flags.json {
        return ctx.print_json(&UsageReportJson::new(
            &scope, usage, &history, args.range, now,
        ));
    }
    let rows =
        [
            (Resource::Cpu, "CPU cores", 1000),
            (Resource::Memory, "Memory GiB", 1 << 30),
            (Resource::Disk, "Disk GiB", 1 << 30),
        ]
        .map(|(resource, label, unit)| {
            let (ratio, series) = (
                usage.get(resource),
                history.series(resource, args.range, now),
            );
            [
                label.to_owned(),
                or_dash(ratio.map(|it| amount(it.used, unit))),
                or_dash(ratio.map(|it| amount(it.total, unit))),
                percent(ratio),
                or_dash(mean(&series).map(|it| format!("{it}%"))),
                // The points are averages, and the newest one may not include the current value.
                or_dash(series.iter().flatten().max().map(|peak| {
                    format!("{}%", ratio.map_or(*peak, |now| now.percent().max(*peak)))
                })),
                sparkline(&series),
            ]
        });
    let range = format!("LAST {}", args.range.label());
    let heading = [
        ("RESOURCE", Left),
        ("USED", Right),
        ("TOTAL", Right),
        ("NOW", Right),
        ("AVG", Right),
        ("MAX", Right),
        (range.as_str(), Left),
    ];
    if Resource::ALL
        .into_iter()
        .filter_map(|it| usage.get(it))
        .any(|it| it.partial)
    {
        ctx.warn("servers that did not report are excluded")?;
    }
    ctx.print_all(table(heading, &rows))
}

fn current(status: &FleetStatus, scope: &UsageScope) -> CliResult<Utilization> {
    match scope {
        UsageScope::Fleet => Ok(status.usage),
        UsageScope::Pool(name) => status
            .pool(name)
            .map(|row| row.usage)
            .ok_or_else(|| CliError::not_found("pool", name)),
        UsageScope::Server(name) => status
            .server(name)
            .map(|row| row.usage)
            .ok_or_else(|| CliError::not_found("server", name)),
    }
}

/// Returns the rounded mean of the known points.
fn mean(points: &[Option<u8>]) -> Option<usize> {
    let known = points.iter().flatten().map(|it| usize::from(*it));
    let count = known.clone().count();
    (known.sum::<usize>() + count / 2).checked_div(count)
}

/// Draws percentages on a scale from 0 to 100, with `·` for a gap.
fn sparkline(series: &[Option<u8>]) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let cell = |points| mean(points).map_or('·', |percent| BARS[percent * BARS.len() / 101]);
    series.chunks(POINTS_PER_CELL).map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparkline_distinguishes_gaps_from_zero() {
        let cells = [
            [Some(0); 4],
            [None; 4],
            [None, Some(40), Some(80), None],
            [Some(100); 4],
        ];
        assert_eq!(sparkline(cells.as_flattened()), "▁·▅█");
    }
}
