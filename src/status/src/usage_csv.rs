//! Exports one section of a pool's usage report as CSV.

use std::{fmt::Display, io};

use pooldeck_model::cluster::pool_usage::{Amounts, Metric, UsageSample};

use super::{
    pool_usage::{UsageReport, UsageSection},
    usage_totals::UsageTotals,
};

/// Returns a header and one record per row. An unknown value is an empty field.
///
/// Resources have a record for each point of the history and each group, without a total.
pub fn export(report: &UsageReport, section: UsageSection) -> io::Result<String> {
    let empty = UsageSample::default();
    let sample = report.sample.as_ref().unwrap_or(&empty);

    let mut csv = csv::Writer::from_writer(Vec::new());
    match section {
        UsageSection::Resources => {
            csv.write_record([
                "time",
                report.heading(),
                "cpu_used_millicores",
                "cpu_requested_millicores",
                "memory_used_bytes",
                "memory_requested_bytes",
                "storage_requested_bytes",
                "gpu_requested_milli",
                "storage_used_bytes",
            ])?;
            for (index, time) in report.times.iter().enumerate() {
                for row in &report.groups {
                    let amounts = row.history[index];
                    if amounts != Amounts::default() {
                        let keys = [time.to_string(), row.name.clone()];
                        csv.write_record(keys.into_iter().chain(amounts.0.map(optional)))?;
                    }
                }
            }
        }
        UsageSection::Images => {
            csv.write_record(["image", "pods", "namespaces"])?;
            for image in &sample.images {
                csv.serialize((defuse_formula(&image.image), image.pods, image.namespaces))?;
            }
        }
        UsageSection::Nodes => {
            csv.write_record(["node", "pods", "max_pods"])?;
            for node in &sample.nodes {
                csv.serialize((&node.node, node.pods, node.max_pods))?;
            }
        }
        UsageSection::Startup => {
            csv.write_record(["min_seconds", "max_seconds", "pods"])?;
            for bucket in sample.startup.iter().flat_map(|startup| &startup.buckets) {
                csv.serialize((bucket.min_seconds, bucket.max_seconds, bucket.pods))?;
            }
        }
    }

    finish(csv)
}

/// Returns a header and one record per group, without a total. An unknown value is an empty field.
pub fn export_totals(totals: &UsageTotals) -> io::Result<String> {
    let mut csv = csv::Writer::from_writer(Vec::new());
    csv.write_record([
        "from",
        "until",
        "group",
        "pools",
        "cpu_used_core_hours",
        "cpu_requested_core_hours",
        "memory_used_gib_hours",
        "memory_requested_gib_hours",
        "storage_requested_gib_hours",
        "gpu_requested_hours",
        "storage_used_gib_hours",
    ])?;

    // The first row is the total.
    for row in totals.rows.iter().skip(1) {
        let time = |at: jiff::Timestamp| format!("{at:.0}");
        let keys = [
            time(totals.time.start),
            time(totals.time.end),
            row.name.clone(),
            row.pool_names(),
        ];
        csv.write_record(
            keys.into_iter()
                .chain(Metric::ALL.map(|metric| optional(row.hours(metric)))),
        )?;
    }
    finish(csv)
}

fn finish(csv: csv::Writer<Vec<u8>>) -> io::Result<String> {
    let bytes = csv.into_inner().map_err(csv::IntoInnerError::into_error)?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

fn optional(value: Option<impl Display>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Quotes text that a spreadsheet could evaluate as a formula, such as `=...`. Kubernetes accepts
/// any text as an image.
fn defuse_formula(text: &str) -> String {
    if text.starts_with(char::is_alphanumeric) {
        text.to_owned()
    } else {
        format!("'{text}")
    }
}
