//! `pooldeck timeline`: runs, commands, automatic decisions, outages, reboots and alerts.

use clap::Args;
use pooldeck_model::{PoolName, ServerName};
use pooldeck_status::{
    format, time_zone, timeline,
    timeline::{TimelineEntry, TimelineFilter},
};

use super::{
    CliContext, CliError, CliResult, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::json::TimelineJson;

/// Arguments of `pooldeck timeline`.
#[derive(Debug, Args)]
pub struct TimelineArgs {
    /// Show only entries since a duration ago, such as 12h or 7d, or since a time, such as 18:00
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Show only this pool and the servers that were in it
    #[arg(long, value_name = "NAME")]
    pool: Option<PoolName>,
    /// Show only this server and the runs that involved it
    #[arg(long, value_name = "NAME")]
    server: Option<ServerName>,
}

/// Prints the entries that the flags select. Fails for a pool or server of which there is no
/// record.
pub fn timeline(ctx: &mut CliContext<'_>, args: &TimelineArgs) -> CliResult {
    let since = args
        .since
        .as_deref()
        .map(|text| TimelineFilter::parse_since(text, ctx.now(), &time_zone::local()));
    let filter = TimelineFilter {
        since: since.transpose()?,
        pool: args.pool.clone(),
        server: args.server.clone(),
    };
    let status = session::open(ctx)?.status()?;

    // A pool or server that no longer exists still has its entries.
    if let Some(name) = &args.pool
        && status.pool(name).is_none()
        && !status.timeline.iter().any(|entry| entry.pool == args.pool)
    {
        return Err(CliError::not_found("pool", name));
    }
    if let Some(name) = &args.server
        && status.server(name).is_none()
        && status.runs_on(name).next().is_none()
        && !status
            .timeline
            .iter()
            .any(|entry| entry.server == args.server)
    {
        return Err(CliError::not_found("server", name));
    }

    if ctx.flags.json {
        return ctx.print_json(&TimelineJson::new(filter.select(&status)));
    }

    let heading = [
        ("TIME", Right),
        ("LASTED", Right),
        ("POOL", Left),
        ("RUN", Right),
        ("SOURCE", Left),
        ("EVENT", Left),
    ];
    let rows: Vec<_> = timeline::rows(filter.select(&status))
        .iter()
        .filter_map(|row| timeline::summarize(row))
        .map(entry_cells)
        .collect();
    ctx.print_all(table(heading, &rows))
}

fn entry_cells(entry: TimelineEntry) -> [String; 6] {
    [
        format::local_time(entry.at),
        entry.lasted(),
        or_dash(entry.pool.as_ref()),
        or_dash(entry.run),
        entry.source().to_owned(),
        entry.description,
    ]
}
