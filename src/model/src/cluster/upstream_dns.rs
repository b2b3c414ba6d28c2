//! Detects failed upstream resolvers from CoreDNS's metrics.
//!
//! The `forward` plugin starts to check an upstream after an error, and repeats that twice a second
//! until it answers. The count of failed checks therefore rises for exactly as long as it is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::text::metrics;

/// The metrics are untrusted. A `forward` block has at most 15 upstreams.
const MAX_UPSTREAMS: usize = 32;

/// How long a pod's last counters stand for those that cannot be read.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(5);

/// One reading of the metrics of a pool's CoreDNS pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingSample {
    pub at: Timestamp,
    /// The running pods by name. `None` for one whose metrics could not be read.
    pub pods: BTreeMap<String, Option<ForwardingCounters>>,
}

/// What one CoreDNS pod has counted since it started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingCounters {
    pub node: String,
    /// The queries for which every upstream was down.
    unserved_queries: u64,
    upstreams: BTreeMap<SocketAddr, UpstreamCounters>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct UpstreamCounters {
    has_answered: bool,
    failed_checks: u64,
    /// Whether the Corefile lists this upstream. If not, CoreDNS read it from the pod's `resolv.conf`.
    is_in_corefile: bool,
}

impl ForwardingCounters {
    /// Parses the metrics of a pod on `node` whose configuration is `corefile`.
    pub fn parse(node: &str, text: &str, corefile: &str) -> Self {
        let by_address = |name| {
            metrics::samples(text, name).filter_map(|sample| {
                let address: SocketAddr = sample.label("to")?.parse().ok()?;
                Some((address, sample.count()))
            })
        };

        let mut upstreams: BTreeMap<_, UpstreamCounters> = BTreeMap::new();
        for (address, _) in by_address("coredns_proxy_request_duration_seconds_count") {
            upstreams.entry(address).or_default().has_answered = true;
        }
        for (address, count) in by_address("coredns_proxy_healthcheck_failures_total") {
            upstreams.entry(address).or_default().failed_checks = count;
        }

        let mut upstreams: BTreeMap<_, _> = upstreams.into_iter().take(MAX_UPSTREAMS).collect();
        for (address, counters) in &mut upstreams {
            counters.is_in_corefile = mentions(corefile, *address);
        }

        let unserved = metrics::total(text, "coredns_forward_healthcheck_broken_total", &[]);
        Self {
            node: node.to_owned(),
            unserved_queries: unserved.unwrap_or(0),
            upstreams,
        }
    }
}

/// Returns whether a Corefile has the address, with or without its scheme and port.
fn mentions(corefile: &str, address: SocketAddr) -> bool {
    let spellings = [address.to_string(), address.ip().to_string()];
    let lines = corefile.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(str::split_whitespace).any(|word| {
        let host = word.split_once("://").map_or(word, |(_, host)| host);
        spellings.iter().any(|spelling| spelling == host)
    })
}

/// An upstream that a CoreDNS pod cannot reach, and for which no other has stood in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedUpstream<'a> {
    pub address: SocketAddr,
    /// The node of the pod.
    pub node: &'a str,
    pub is_in_corefile: bool,
    /// Whether it has ever answered this pool. An air-gapped site can have one that never does.
    pub has_answered: bool,
}

/// What consecutive [`ForwardingSample`]s have shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingHistory {
    sampled_at: Option<Timestamp>,
    pods: BTreeMap<String, PodHistory>,
    /// It outlasts the pods, whose counters start at zero.
    answered: BTreeSet<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PodHistory {
    read_at: Timestamp,
    counters: ForwardingCounters,
    failed: BTreeSet<SocketAddr>,
}

impl PodHistory {
    fn update(&mut self, counters: &ForwardingCounters) {
        // A failed upstream does no harm while another one serves the queries.
        let has_lost_queries = counters.unserved_queries > self.counters.unserved_queries;

        let mut failed = BTreeSet::new();
        for (address, upstream) in &counters.upstreams {
            let earlier = self.counters.upstreams.get(address);
            let is_down = upstream.failed_checks > earlier.map_or(0, |old| old.failed_checks);
            if is_down && (has_lost_queries || self.failed.contains(address)) {
                failed.insert(*address);
            }
        }

        self.failed = failed;
        self.counters = counters.clone();
    }
}

impl ForwardingHistory {
    /// Compares `sample` with the previous one, unless it is the same.
    pub fn update(&mut self, sample: &ForwardingSample) {
        if self.sampled_at.replace(sample.at) == Some(sample.at) {
            return;
        }

        self.pods.retain(|name, pod| {
            sample.pods.contains_key(name) && sample.at.duration_since(pod.read_at) < MAX_AGE
        });
        for (name, counters) in &sample.pods {
            let Some(counters) = counters else { continue };

            // The counters are totals, so a pod's first sample shows nothing about the present.
            let pod = self.pods.entry(name.clone()).or_insert_with(|| PodHistory {
                read_at: sample.at,
                counters: counters.clone(),
                failed: BTreeSet::new(),
            });
            pod.read_at = sample.at;
            pod.update(counters);

            let answering = counters
                .upstreams
                .iter()
                .filter(|(_, upstream)| upstream.has_answered);
            let room = MAX_UPSTREAMS.saturating_sub(self.answered.len());
            self.answered
                .extend(answering.map(|(address, _)| *address).take(room));
        }
    }

    pub fn failed_upstreams(&self) -> impl Iterator<Item = FailedUpstream<'_>> {
        self.pods.values().flat_map(move |pod| {
            let upstreams = pod.counters.upstreams.iter();
            upstreams
                .filter(|(address, _)| pod.failed.contains(address))
                .map(move |(address, upstream)| FailedUpstream {
                    address: *address,
                    node: &pod.counters.node,
                    is_in_corefile: upstream.is_in_corefile,
                    has_answered: upstream.has_answered || self.answered.contains(address),
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample of one pod with the upstream 10.0.0.2, and returns whether that has failed.
    fn sample(history: &mut ForwardingHistory, unserved: u32, failed_checks: u32) -> bool {
        let text = format!(
            "coredns_forward_healthcheck_broken_total {unserved}\n\
             coredns_proxy_healthcheck_failures_total{{proxy_name=\"forward\",to=\"10.0.0.2:53\"}} {failed_checks}\n"
        );
        let counters = ForwardingCounters::parse("s01", &text, "forward . /etc/resolv.conf");
        let previous = history.sampled_at.unwrap_or_default();
        history.update(&ForwardingSample {
            at: previous + SignedDuration::from_secs(15),
            pods: [("coredns-a".to_owned(), Some(counters))].into(),
        });
        history.failed_upstreams().next().is_some()
    }

    #[test]
    fn upstream_has_failed_from_a_lost_query_until_its_checks_pass() {
        let mut history = ForwardingHistory::default();

        assert!(!sample(&mut history, 5, 100), "earlier failures");
        assert!(!sample(&mut history, 5, 130), "another upstream serves");
        assert!(sample(&mut history, 6, 160));
        assert!(sample(&mut history, 6, 190), "no query, but still down");
        assert!(!sample(&mut history, 6, 190));
    }

    #[test]
    fn failure_is_forgotten_if_the_metrics_stay_unreadable() {
        let mut history = ForwardingHistory::default();
        sample(&mut history, 5, 100);
        assert!(sample(&mut history, 6, 130));

        history.update(&ForwardingSample {
            at: history.sampled_at.unwrap() + MAX_AGE,
            pods: [("coredns-a".to_owned(), None)].into(),
        });
        assert_eq!(history.failed_upstreams().count(), 0);
    }

    #[test]
    fn corefile_mentions_only_whole_addresses() {
        let address = "10.0.0.2:53".parse().unwrap();
        for (corefile, expected) in [
            ("forward . 10.0.0.2 {", true),
            ("forward corp. dns://10.0.0.2:53", true),
            ("forward . 10.0.0.20", false),
            ("forward . /etc/resolv.conf # was 10.0.0.2", false),
        ] {
            assert_eq!(mentions(corefile, address), expected, "{corefile}");
        }
    }
}
