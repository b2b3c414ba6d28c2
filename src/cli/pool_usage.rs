//! `pooldeck pool usage`: what the workloads of a pool request and use.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};

use super::{
    CliContext, CliResult,
    args::parse_range,
    pool, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::{
    client,
    json::PoolUsageJson,
    model::{
        PoolName,
        pool_usage::{Grouping, Metric, UsageSample},
        usage::HistoryRange,
    },
    status::{
        pool_usage::{GroupRow, UsageReport, UsageSection, amount_text, bucket_label},
        usage_csv,
    },
};

/// A new watch needs this long for its first sample if the metrics API does not respond.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Rows of resources, and of each other table, when all sections are shown.
const SUMMARY_ROWS: (usize, usize) = (25, 5);

#[derive(Debug, Args)]
pub struct PoolUsageArgs {
    /// Pool name
    name: PoolName,
    /// How to group pods and volume claims
    #[arg(long, value_enum, value_name = "GROUPING", default_value = "namespace")]
    by: Grouping,
    /// Length of the history: 1h, 24h or 30d
    #[arg(long, default_value = "1h", value_parser = parse_range)]
    range: HistoryRange,
    /// Print only this table, in full [default: a summary of all, or resources for CSV]
    #[arg(long, value_enum, value_name = "TABLE")]
    show: Option<UsageSection>,
}

pub fn usage(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult {
    let report = await_report(ctx, args)?;
    if ctx.flags.json {
        return ctx.print_json(&PoolUsageJson::new(&args.name, &report));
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

/// Waits for a sample if the captain has just started watching the pool.
fn await_report(ctx: &mut CliContext<'_>, args: &PoolUsageArgs) -> CliResult<UsageReport> {
    let status = session::status(ctx)?;
    let label = pool::find(&status.snapshot.fleet, &args.name)?.usage_label();
    let is_reachable = status.cluster(&args.name, ctx.now()).is_some();
    let (opened, started) = (session::open(ctx)?, Instant::now());
    loop {
        let usage = client::pool_usage(&*opened.store, &args.name, args.range)?;
        let report = UsageReport::new(&usage, args.by, label, ctx.now());
        if report.sample.is_some()
            || !is_reachable
            || started.elapsed() > FIRST_SAMPLE_TIMEOUT
            || !client::has_captain(&*opened.store)?
        {
            return Ok(report);
        }
        thread::sleep(client::POLL_INTERVAL);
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
