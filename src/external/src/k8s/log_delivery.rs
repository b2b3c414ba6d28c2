//! Checks that OpenTelemetry Collectors deliver their logs, from the metrics of their exporters.
//!
//! A collector stays Ready while its endpoint is down or rejects its requests. The metrics are
//! described in the Collector's documentation, under "Internal telemetry".

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt, api::ListParams};
use pooldeck_model::text::metrics;

use super::pod_metrics;

/// On the pods of a collector. The value is the name of its add-on.
const LABEL: &str = "pooldeck/log-exporter";

const METRICS_PORT: u16 = 8888;

/// A failure of the endpoint affects every pod, so a few are enough.
const MAX_PODS: u32 = 3;

/// The exporter metrics of one collector.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Counters {
    sent: u64,
    /// Records that were dropped after a permanent error, such as HTTP 401.
    failed: u64,
    queued: u64,
}

impl Counters {
    /// Parses the Prometheus text format. Returns `None` if it has no exporter queue.
    fn parse(text: &str) -> Option<Self> {
        // A counter appears with its first increment. Whether it has a suffix depends on the version.
        let counter = |name: &str| {
            let suffixed = metrics::total(text, &format!("{name}_total"), &[]);
            suffixed.or(metrics::total(text, name, &[])).unwrap_or(0)
        };
        Some(Self {
            sent: counter("otelcol_exporter_sent_log_records"),
            failed: counter("otelcol_exporter_send_failed_log_records"),
            queued: metrics::total(text, "otelcol_exporter_queue_size", &[])?,
        })
    }
}

/// The last counters of a collector, and what they have shown.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Exporter {
    counters: Option<Counters>,
    problem: Option<&'static str>,
}

impl Exporter {
    const DROPS: &str = "drops logs because the endpoint rejects them";
    const STALLED: &str = "cannot deliver its queued logs";
    const UNKNOWN: &str = "does not report whether it delivers its logs";

    /// Returns the state after a scrape. A failure to deliver lasts until a record is sent.
    fn update(self, counters: Option<Counters>) -> Self {
        let problem = match (self.counters, counters) {
            (_, None) => Some(Self::UNKNOWN),
            // The counters are totals, so a single scrape shows nothing about the present.
            (None, Some(_)) => None,
            // Dropped records are lost even if others were sent, so this comes first.
            (Some(old), Some(new)) if new.failed > old.failed => Some(Self::DROPS),
            (Some(old), Some(new)) if new.sent > old.sent => None,
            (Some(old), Some(new)) if old.queued > 0 && new.queued > 0 => {
                self.problem.or(Some(Self::STALLED))
            }
            _ => self.problem,
        };
        Self { counters, problem }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Collector {
    addon: String,
    /// `NAMESPACE/NAME`.
    pod: String,
}

/// The state of the sampled collectors.
#[derive(Debug, Default)]
pub(super) struct LogDelivery(BTreeMap<Collector, Exporter>);

impl LogDelivery {
    /// Scrapes some of the running collectors. If they cannot be listed, it keeps the last results.
    pub(super) async fn refresh(&mut self, client: &Client) {
        let running = ListParams::default()
            .labels(LABEL)
            .fields("status.phase=Running");
        let pods = Api::<Pod>::all(client.clone());
        let Ok(pods) = pods.list_metadata(&running.limit(MAX_PODS)).await else {
            return;
        };

        let scrapes = pods.items.iter().take(MAX_PODS as usize).map(async |pod| {
            let namespace = pod.namespace().unwrap_or_default();
            let name = pod.name_any();
            let text = pod_metrics::scrape(client, &namespace, &name, METRICS_PORT).await;
            let counters = text.as_deref().and_then(Counters::parse);
            let collector = Collector {
                addon: pod.labels().get(LABEL).cloned().unwrap_or_default(),
                pod: format!("{namespace}/{name}"),
            };
            (collector, counters)
        });

        // Replace the whole map, so that collectors that are no longer listed are forgotten.
        let updated = join_all(scrapes).await.into_iter().map(|(key, counters)| {
            let previous = self.0.get(&key).copied().unwrap_or_default();
            (key, previous.update(counters))
        });
        self.0 = updated.collect();
    }

    /// Describes the first collector of `addon` that does not deliver.
    pub(super) fn problem(&self, addon: &str) -> Option<String> {
        self.0
            .iter()
            .filter(|(collector, _)| collector.addon == addon)
            .find_map(|(collector, exporter)| {
                Some(format!("pod {} {}", collector.pod, exporter.problem?))
            })
    }
}

/// Reads a collector's metrics through the API server's pod proxy.
#[cfg(test)]
mod tests {
    use super::*;

    fn problems(scrapes: &[(u32, u32, u32)]) -> Vec<Option<&'static str>> {
        let states = scrapes
            .iter()
            .scan(Exporter::default(), |exporter, scrape| {
                let (sent, failed, queued) = scrape;
                let text = format!(
                    "# TYPE otelcol_exporter_queue_size gauge\n\
                 otelcol_exporter_queue_size{{exporter=\"otlp_http\"}} {queued}\n\
                 otelcol_exporter_send_failed_log_records_total{{error=\"a b\"}} {failed}\n\
                 otelcol_exporter_sent_log_records{{exporter=\"otlp_http\"}} {sent}\n"
                );
                *exporter = exporter.update(Counters::parse(&text));
                Some(exporter.problem)
            });
        states.collect()
    }

    #[test]
    fn queue_that_does_not_move_is_a_problem_until_a_record_is_sent() {
        let found = problems(&[(5, 0, 1), (9, 0, 1), (9, 0, 7), (20, 0, 1)]);
        assert_eq!(found, [None, None, Some(Exporter::STALLED), None]);
    }

    #[test]
    fn dropped_records_stay_a_problem_while_the_node_is_quiet() {
        let found = problems(&[(5, 0, 0), (5, 3, 0), (5, 3, 0), (6, 3, 0)]);
        let drops = Some(Exporter::DROPS);
        assert_eq!(found, [None, drops, drops, None]);
    }

    #[test]
    fn missing_metrics_are_not_healthy() {
        let exporter = Exporter::default().update(Counters::parse("404 page not found"));
        assert_eq!(exporter.problem, Some(Exporter::UNKNOWN));
    }
}
