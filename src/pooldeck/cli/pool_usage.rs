//! `pooldeck pool usage`: what the workloads of a pool request and use.

use std::{
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use pooldeck_model::{
    PoolName,
    cluster::pool_usage::{Grouping, Metric, UsageSample},
    usage::HistoryRange,
};
use pooldeck_status::{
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
        optional_title, or_dash, table,
    },
};
use crate::json::{PoolUsageJson, UsageTotalsJson};

/// A new watch needs this long for its first sample if the metrics API does not respond.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The most rows to print in each table.
#[derive(Clone, Copy)]
struct RowLimits {
    resources: usize,
    others: usize,
}

impl RowLimits {
    /// For the summary of all sections.
    const SUMMARY: Self = Self {
        resources: 25,
        others: 5,
    };

    const UNLIMITED: Self = Self {
        resources: usize::MAX,
        others: usize::MAX,
    };
}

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

/// Prints the report of one pool or, without a pool or with `--from`, the totals of a period.
pub fn usage(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult {
    let name = match &args.name {
        Some(name) if args.from.is_none() => name,
        _ => return totals(ctx, args),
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
        return ctx.print_all(section_lines(&report, section, RowLimits::UNLIMITED));
    }

    let sections = UsageSection::value_variants()
        .iter()
        .map(|section| section_lines(&report, *section, RowLimits::SUMMARY).join("\n"))
        .filter(|text| !text.is_empty());
    ctx.print_all([sections.collect::<Vec<_>>().join("\n\n")])
}

/// Returns the period that the flags select. It ends at `now` at the latest.
fn period(args: &PoolUsageArgs, now: Timestamp) -> CliResult<Range<Timestamp>> {
    let zone = time_zone::local();
    let parse = |text| TimelineFilter::parse_since(text, now, &zone).map_err(CliError::Usage);

    let from = match &args.from {
        Some(text) => parse(text)?,
        None => now - UsageTotals::length(args.range.unwrap_or(HistoryRange::Month)),
    };
    let until = match &args.until {
        Some(text) => parse(text)?.min(now),
        None => now,
    };

    if from >= until {
        return Err(CliError::usage(
            "the period is empty",
            "give a `--from` that is in the past and before `--until`",
        ));
    }
    Ok(from..until)
}

/// Prints the resource-hours of each group, summed over the pools.
fn totals(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult {
    let now = ctx.now();
    let time = period(args, now)?;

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
    if let Some(gaps) = totals.gaps() {
        ctx.warn(gaps)?;
    }
    if ctx.flags.csv {
        return ctx.print_all(usage_csv::export_totals(&totals)?.lines());
    }
    ctx.print_all(totals_table(&totals))
}

fn totals_table(totals: &UsageTotals) -> Vec<String> {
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
    table(heading, &rows.collect::<Vec<_>>())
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
    let opened = session::open(ctx)?;
    let started = Instant::now();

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

/// Renders one section. All but the resources need a current sample, and are empty without one.
fn section_lines(report: &UsageReport, section: UsageSection, limits: RowLimits) -> Vec<String> {
    match (section, &report.sample) {
        (UsageSection::Resources, _) => resources(report, limits.resources),
        (_, None) => Vec::new(),
        (UsageSection::Images, Some(sample)) => images(sample, limits.others),
        (UsageSection::Nodes, Some(sample)) => nodes(sample, limits.others),
        (UsageSection::Startup, Some(sample)) => startup(sample, limits.others),
    }
}

fn images(sample: &UsageSample, max_rows: usize) -> Vec<String> {
    let rows = sample.images.iter().take(max_rows).map(|usage| {
        [
            usage.pods.to_string(),
            usage.namespaces.to_string(),
            usage.image.clone(),
        ]
    });
    let heading = [("PODS", Right), ("NAMESPACES", Right), ("IMAGE", Left)];
    with_remainder(
        table(heading, &rows.collect::<Vec<_>>()),
        sample.image_count,
    )
}

fn nodes(sample: &UsageSample, max_rows: usize) -> Vec<String> {
    let nodes = sample.nodes.iter().take(max_rows);
    let rows = nodes.map(|usage| {
        [
            usage.node.clone(),
            usage.pods.to_string(),
            or_dash(usage.max_pods),
        ]
    });
    let heading = [("NODE", Left), ("PODS", Right), ("LIMIT", Right)];
    with_remainder(
        table(heading, &rows.collect::<Vec<_>>()),
        sample.nodes.len(),
    )
}

fn group_cells(row: &GroupRow) -> [String; 12] {
    let average = |metric| amount_text(metric, row.average(metric));
    [
        row.name.clone(),
        or_dash(row.current.map(|current| current.pods)),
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
}

fn resources(report: &UsageReport, max_groups: usize) -> Vec<String> {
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
        (optional_title("GPUs", has_gpus), Right),
        (optional_title(&average, has_gpus), Right),
    ];

    let rows: Vec<_> = report.rows().take(max_groups).map(group_cells).collect();
    with_remainder(table(heading, &rows), report.rows().count())
}

fn startup(sample: &UsageSample, max_rows: usize) -> Vec<String> {
    let Some(times) = &sample.startup else {
        return vec!["Pod start-up: unknown".to_owned()];
    };

    let buckets: Vec<_> = times
        .buckets
        .iter()
        .filter(|bucket| bucket.pods > 0)
        .map(|bucket| format!("{} in {}", bucket.pods, bucket_label(bucket)))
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
        .map(|startup| [format!("{}s", startup.seconds), startup.pod.clone()])
        .collect();
    lines.extend(table([("START-UP", Right), ("POD", Left)], &rows));
    lines
}

/// Adds a line that counts the rows that a table omits.
fn with_remainder(mut table: Vec<String>, all_rows: usize) -> Vec<String> {
    // The first line of the table is its heading.
    let omitted = (all_rows + 1).saturating_sub(table.len());
    if omitted > 0 {
        table.push(format!("and {omitted} more"));
    }
    table
}
