//! `pooldeck pool usage`: what the workloads of a pool request and use.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use pooldeck_model::{
    PoolName,
    cluster::pool_usage::{Grouping, Metric, UsageSample},
    usage::HistoryRange,
};
use pooldeck_state::status::{
    pool_usage::{GroupRow, UsageReport, UsageSection, amount_text, bucket_label},
    time_zone,
    timeline::TimelineFilter,
    usage_csv,
    usage_totals::UsageTotals,
};

use super::{
    CliContext, CliError, CliResult,
    args::parse_range,
    pool, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::json::{PoolUsageJson, UsageTotalsJson};

/// A new watch needs this long for its first sample if the metrics API does not respond.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Rows of resources, and of each other table, when all sections are shown.
const SUMMARY_ROWS: (usize, usize) = (25, 5);

#[derive(Debug, Args)]
pub struct PoolUsageArgs {
    /// Pool name [default: the totals of all pools]
    name: Option<PoolName>,
    /// How to group pods and volume claims [default: namespace for one pool, label for all]
    #[arg(long, value_enum, value_name = "GROUPING")]
    by: Option<Grouping>,
    /// Length of the history: 1h, 24h or 30d [default: 1h for one pool, 30d for all]
    #[arg(long, value_parser = parse_range)]
    range: Option<HistoryRange>,
    /// Sum the usage since this time, such as 7d or 2026-11-01; the history covers 30 days
    #[arg(long, value_name = "TIME", conflicts_with_all = ["range", "show"])]
    from: Option<String>,
    /// End of the period [default: now]
    #[arg(long, value_name = "TIME", requires = "from")]
    until: Option<String>,
    /// Print only this table, in full [default: a summary of all, or resources for CSV]
    #[arg(long, value_enum, value_name = "TABLE", requires = "name")]
    show: Option<UsageSection>,
}

pub fn usage(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult {
    let Some(name) = args.name.as_ref().filter(|_| args.from.is_none()) else {
        return totals(ctx, args);
    };
    let report = await_report(ctx, name, args)?;
    if ctx.flags.json {
        return ctx.print_json(&PoolUsageJson::new(name, &report));
    }
    for problem in report.problems() {
        ctx.warn(problem)?;
    }
    if ctx.flags.csv {
        let section = args.show.unwrap_or(UsageSection::Resources);
        return ctx.print_all(usage_csv::export(&report, section)?.lines());
    }
    if let Some(section) = args.show {
        return ctx.print_all(section_lines(&report, section, (usize::MAX, usize::MAX)));
    }
    let sections = UsageSection::value_variants()
        .iter()
        .map(|section| section_lines(&report, *section, SUMMARY_ROWS).join("\n"))
        .filter(|text| !text.is_empty());
    ctx.print_all([sections.collect::<Vec<_>>().join("\n\n")])
}

/// Prints the resource-hours of each group, summed over the pools.
fn totals(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult {
    let (now, zone) = (ctx.now(), time_zone::local());
    let parse = |text: &Option<String>| {
        text.as_deref()
            .map(|text| TimelineFilter::parse_since(text, now, &zone))
            .transpose()
            .map_err(CliError::Usage)
    };
    let from = parse(&args.from)?
        .unwrap_or(now - UsageTotals::length(args.range.unwrap_or(HistoryRange::Month)));
    let time = from..parse(&args.until)?.unwrap_or(now).min(now);
    if time.is_empty() {
        return Err(CliError::usage(
            "the period is empty",
            "give a `--from` that is in the past and before `--until`",
        ));
    }
    let opened = session::open(ctx)?;
    let fleet = opened.snapshot()?.fleet;
    let named = args
        .name
        .as_ref()
        .map(|name| pool::find(&fleet, name))
        .transpose()?;
    let pools = fleet
        .pools
        .values()
        .filter(|pool| named.is_none_or(|named| named.name == pool.name));
    let grouping = args.by.unwrap_or(if named.is_some() {
        Grouping::Namespace
    } else {
        Grouping::Label
    });
    let totals = pooldeck_client::usage_totals(&*opened.store, pools, grouping, time, now)?;
    if ctx.flags.json {
        return ctx.print_json(&UsageTotalsJson::from(&totals));
    }
    totals
        .gaps()
        .into_iter()
        .try_for_each(|gaps| ctx.warn(gaps))?;
    if ctx.flags.csv {
        return ctx.print_all(usage_csv::export_totals(&totals)?.lines());
    }
    let rows = totals.rows.iter().map(|row| {
        [
            row.name.clone(),
            row.text(Metric::CpuRequested),
            row.text(Metric::CpuUsed),
            row.text(Metric::MemoryRequested),
            row.text(Metric::MemoryUsed),
            row.text(Metric::GpuRequested),
            row.pool_names(),
        ]
    });
    let heading = [
        ("GROUP", Left),
        ("CORE-H REQ", Right),
        ("USED", Right),
        ("GiB-H REQ", Right),
        ("USED", Right),
        ("GPU-H", Right),
        ("POOLS", Left),
    ];
    ctx.print_all(table(heading, &rows.collect::<Vec<_>>()))
}

/// Waits for a sample if the captain has just started watching the pool.
fn await_report(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    args: &PoolUsageArgs,
) -> CliResult<UsageReport> {
    let status = session::status(ctx)?;
    let label = pool::find(&status.snapshot.fleet, name)?.usage_label();
    let is_reachable = status.cluster(name, ctx.now()).is_some();
    let (opened, started) = (session::open(ctx)?, Instant::now());
    loop {
        let usage =
            pooldeck_client::pool_usage(&*opened.store, name, args.range.unwrap_or_default())?;
        let report = UsageReport::new(
            &usage,
            args.by.unwrap_or(Grouping::Namespace),
            label,
            ctx.now(),
        );
        if report.sample.is_some()
            || !is_reachable
            || started.elapsed() > FIRST_SAMPLE_TIMEOUT
            || !pooldeck_client::has_captain(&*opened.store)?
        {
            return Ok(report);
        }
        thread::sleep(pooldeck_client::POLL_INTERVAL);
    }
}

fn section_lines(
    report: &UsageReport,
    section: UsageSection,
    (max_groups, max_rows): (usize, usize),
) -> Vec<String> {
    match (section, &report.sample) {
        (UsageSection::Resources, _) => resources(report, max_groups),
        (_, None) => Vec::new(),
        (UsageSection::Images, Some(sample)) => {
            let rows = sample.images.iter().take(max_rows).map(|it| {
                [
                    it.pods.to_string(),
                    it.namespaces.to_string(),
                    it.image.clone(),
                ]
            });
            let heading = [("PODS", Right), ("NAMESPACES", Right), ("IMAGE", Left)];
            with_remainder(
                table(heading, &rows.collect::<Vec<_>>()),
                sample.image_count,
            )
        }
        (UsageSection::Nodes, Some(sample)) => {
            let nodes = sample.nodes.iter().take(max_rows);
            let rows = nodes.map(|it| [it.node.clone(), it.pods.to_string(), or_dash(it.max_pods)]);
            let heading = [("NODE", Left), ("PODS", Right), ("LIMIT", Right)];
            with_remainder(
                table(heading, &rows.collect::<Vec<_>>()),
                sample.nodes.len(),
            )
        }
        (UsageSection::Startup, Some(sample)) => startup(sample, max_rows),
    }
}

fn resources(report: &UsageReport, max_groups: usize) -> Vec<String> {
    let cells = |row: &GroupRow| {
        let average = |metric| amount_text(metric, row.average(metric));
        [
            row.name.clone(),
            or_dash(row.current.map(|it| it.pods)),
            row.current_text(Metric::CpuUsed),
            average(Metric::CpuUsed),
            row.current_text(Metric::CpuRequested),
            row.current_text(Metric::MemoryUsed),
            average(Metric::MemoryUsed),
            row.current_text(Metric::MemoryRequested),
            row.current_text(Metric::StorageUsed),
            row.current_text(Metric::StorageRequested),
            row.current_text(Metric::GpuRequested),
            average(Metric::GpuRequested),
        ]
    };
    let has_gpus = report.total.has_gpus();
    let name = report.heading().to_uppercase();
    let average = format!("AVG {}", report.range.label());
    let heading = [
        (name.as_str(), Left),
        ("PODS", Right),
        ("CPU USED", Right),
        (average.as_str(), Right),
        ("REQ", Right),
        ("GiB USED", Right),
        (average.as_str(), Right),
        ("REQ", Right),
        ("PVC USED", Right),
        ("REQ", Right),
        (if has_gpus { "GPUs" } else { "" }, Right),
        (if has_gpus { &average } else { "" }, Right),
    ];
    let rows: Vec<_> = report.rows().take(max_groups).map(cells).collect();
    with_remainder(table(heading, &rows), report.rows().count())
}

fn startup(sample: &UsageSample, max_rows: usize) -> Vec<String> {
    let Some(times) = &sample.startup else {
        return vec!["Pod start-up: unknown".to_owned()];
    };
    let buckets = times.buckets.iter().filter(|it| it.pods > 0);
    let buckets: Vec<_> = buckets
        .map(|it| format!("{} in {}", it.pods, bucket_label(it)))
        .collect();
    let mut lines = vec![
        format!(
            "Pod start-up: median {}s, p90 {}s, max {}s",
            times.median_seconds, times.p90_seconds, times.max_seconds
        ),
        format!("Pods: {}", buckets.join(", ")),
    ];
    let slowest = times.slowest.iter().take(max_rows);
    let rows: Vec<_> = slowest
        .map(|it| [format!("{}s", it.seconds), it.pod.clone()])
        .collect();
    lines.extend(table([("START-UP", Right), ("POD", Left)], &rows));
    lines
}

/// Adds a line that counts the rows that a table omits.
fn with_remainder(mut table: Vec<String>, all_rows: usize) -> Vec<String> {
    let omitted = (all_rows + 1).saturating_sub(table.len());
    table.extend((omitted > 0).then(|| format!("and {omitted} more")));
    table
}
