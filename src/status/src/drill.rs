//! A drill's report as text.

use jiff::SignedDuration;
use pooldeck_model::pool::drill::DrillReport;
use pooldeck_planner::steps::Action;
use pooldeck_state::run::Run;

use super::format::elapsed;

const UNKNOWN: &str = "unknown";

/// Returns the labels and values of the report.
pub fn fields(report: &DrillReport) -> [(&'static str, String); 4] {
    let duration = |seconds: u32| elapsed(SignedDuration::from_secs(seconds.into()));

    let mut load = format!(
        "{} requests in {}",
        report.requests,
        duration(report.load_seconds)
    );
    if report.unsent_requests > 0 {
        load = format!(
            "{load}; {} not sent (slow responses or load generator)",
            report.unsent_requests
        );
    }
    if !report.complete {
        load.push_str("; ended before the drill, so errors may be missing");
    }

    let failed = report.failed_requests;
    let errors = match report.error_percent() {
        None => UNKNOWN.to_owned(),
        Some(percent) if failed > 0 && percent < 0.01 => format!("<0.01% ({failed} failed)"),
        Some(percent) => format!("{percent:.2}% ({failed} failed)"),
    };

    let latency = report.latency_ms.map_or(UNKNOWN.to_owned(), |latency| {
        let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(milliseconds);
        format!("p50 {p50}, p99 {p99}, max {max}")
    });

    let service = match report.service_recovery_seconds {
        Some(0) => "uninterrupted".to_owned(),
        Some(seconds) => duration(seconds),
        None if report.complete && failed > 0 => "still failing at the end".to_owned(),
        None => UNKNOWN.to_owned(),
    };
    let node = report
        .node_recovery_seconds
        .map_or(UNKNOWN.to_owned(), duration);

    [
        ("Load", load),
        ("Error rate", errors),
        ("Latency", latency),
        ("Recovery", format!("node {node}, service {service}")),
    ]
}

fn milliseconds(value: u32) -> String {
    match value {
        0 => "<1 ms".to_owned(),
        _ => format!("{value} ms"),
    }
}

/// Returns the run's drill report, if it has one.
pub fn report(run: &Run) -> Option<DrillReport> {
    let result = run.results.get(&Action::MeasureDrill)?;
    Some(DrillReport {
        node_recovery_seconds: result.reboot_seconds,
        ..result.decode()?
    })
}

#[cfg(test)]
mod tests {
    use pooldeck_model::pool::drill::Latency;

    use super::*;

    #[test]
    fn unknown_values_are_not_numbers() {
        let [_, values @ ..] = fields(&DrillReport::default()).map(|(_, value)| value);
        assert_eq!(
            values,
            ["unknown", "unknown", "node unknown, service unknown"]
        );
    }

    #[test]
    fn small_values_are_not_rounded_to_zero() {
        let report = DrillReport {
            complete: true,
            load_seconds: 1200,
            requests: 24_000,
            failed_requests: 1,
            unsent_requests: 7,
            latency_ms: Some(Latency {
                p50: 0,
                p99: 3,
                max: 40,
            }),
            service_recovery_seconds: Some(1),
            node_recovery_seconds: Some(75),
        };
        assert_eq!(
            fields(&report).map(|(_, value)| value),
            [
                "24000 requests in 20m00s; 7 not sent (slow responses or load generator)",
                "<0.01% (1 failed)",
                "p50 <1 ms, p99 3 ms, max 40 ms",
                "node 1m15s, service 1s"
            ]
        );
    }
}
