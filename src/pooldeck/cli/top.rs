//! `pooldeck top`: current and past utilization of the fleet, a pool or a server.

use std::{
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::usage::{Ratio, Resource, UsageScope, Utilization};
use pooldeck_status::{FleetStatus, format::amount};

use super::{
    CliContext, CliError, CliResult,
    args::TopArgs,
    session,
    table::{
        Align::{Left, Right},
        BYTES_PER_GIB, MILLICORES_PER_CORE, or_dash, percent, table,
    },
};
use crate::json::UsageReportJson;

/// A new captain needs a second probe before it knows the CPU usage.
const SECOND_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the table within 80 columns.
const POINTS_PER_CELL: usize = 4;

/// Prints the current, average and peak usage of each resource, with a sparkline of its history.
pub fn top(ctx: &mut CliContext<'_>, args: &TopArgs) -> CliResult {
    let scope = match (&args.pool, &args.server) {
        (Some(pool), _) => UsageScope::Pool(pool.clone()),
        (_, Some(server)) => UsageScope::Server(server.clone()),
        _ => UsageScope::Fleet,
    };
    let mut usage = current(&session::status(ctx)?, &scope)?;
    let opened = session::open(ctx)?;

    // Memory usage without CPU usage suggests that the captain has probed only once.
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

    let resources = [
        (Resource::Cpu, "CPU cores", MILLICORES_PER_CORE),
        (Resource::Memory, "Memory GiB", BYTES_PER_GIB),
        (Resource::Disk, "Disk GiB", BYTES_PER_GIB),
    ];
    let rows = resources.map(|(resource, label, unit)| {
        let series = history.series(resource, args.range, now);
        resource_cells(label, unit, usage.get(resource), &series)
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
        .filter_map(|resource| usage.get(resource))
        .any(|ratio| ratio.partial)
    {
        ctx.warn("servers that did not report are excluded")?;
    }
    ctx.print_all(table(heading, &rows))
}

/// Formats the row of a resource, from its current `ratio` and its past percentages in `series`.
fn resource_cells(
    label: &str,
    unit: u64,
    ratio: Option<Ratio>,
    series: &[Option<u8>],
) -> [String; 7] {
    // The points are averages, and the newest one may not include the current value.
    let peak = series.iter().flatten().max().map(|&peak| match ratio {
        Some(current) => peak.max(current.percent()),
        None => peak,
    });

    [
        label.to_owned(),
        or_dash(ratio.map(|ratio| amount(ratio.used, unit))),
        or_dash(ratio.map(|ratio| amount(ratio.total, unit))),
        percent(ratio),
        or_dash(mean(series).map(|mean| format!("{mean}%"))),
        or_dash(peak.map(|peak| format!("{peak}%"))),
        sparkline(series),
    ]
}

fn current(status: &FleetStatus, scope: &UsageScope) -> CliResult<Utilization> {
    match scope {
        UsageScope::Fleet => Ok(status.usage),
        UsageScope::Pool(name) | UsageScope::Requests(name) => status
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
    let known = points.iter().flatten().map(|point| usize::from(*point));
    let count = known.clone().count();
    (known.sum::<usize>() + count / 2).checked_div(count)
}

/// Draws percentages on a scale from 0 to 100, with `·` for a gap.
fn sparkline(series: &[Option<u8>]) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

    // There are 101 percentages, so 100 selects the last bar.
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
