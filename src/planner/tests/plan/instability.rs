//! Faults that need several observations: restarts, etcd's counters and CoreDNS's upstreams.

use std::{fmt::Write, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_fixtures::planning::{TestFleet, fleet_of, now, server};
use pooldeck_model::{
    ClusterStatus,
    cluster::{
        control_plane::{ControlPlaneStatus, Inspection},
        restart::Restart,
        upstream_dns::{ForwardingCounters, ForwardingSample},
    },
    health::{Fault, FaultKind, PoolHealth},
    host::evidence::Evidence,
};

/// The output of `inspect-control-plane.sh` on a real control plane at 10.77.0.11.
const INSPECTION: &str = include_str!("inspection.txt");

const FAILED_CHECKS: &str =
    r#"kubernetes_healthchecks_total{name="etcd",status="error",type="readyz"}"#;
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

/// A pool whose observations are added to its history as time passes.
struct Watched {
    fixture: TestFleet,
    now: Timestamp,
    is_planned: bool,
}

impl Watched {
    fn new() -> Self {
        let servers = ["c1", "w2"].map(server);
        Self {
            fixture: fleet_of(servers).pool("web", "c1", &["w2"]),
            // Later than the start of the recorded processes.
            now: now().max("2030-01-01T00:00:00Z".parse().unwrap()),
            is_planned: false,
        }
    }

    /// Lets `seconds` pass, and then records the observations that `change` makes.
    fn observe(&mut self, seconds: i64, change: impl FnOnce(&mut ClusterStatus, Timestamp)) {
        self.now += SignedDuration::from_secs(seconds);
        let observed = &mut self.fixture.observed;
        let cluster = observed.pools.get_mut("web").unwrap();
        cluster.last_seen = Some(self.now);
        change(cluster, self.now);

        let mut history = cluster.history.clone();
        let pool = &self.fixture.fleet.pools["web"];
        history.update(pool, observed, &|_, _| self.is_planned);
        observed.pools.get_mut("web").unwrap().history = history;
    }

    /// Records an inspection after 30 seconds, in which these counters are higher than recorded.
    fn inspect(&mut self, increases: &[(&str, u32)]) {
        self.inspect_after(30, increases);
    }

    fn inspect_after(&mut self, seconds: i64, increases: &[(&str, u32)]) {
        let pool = &self.fixture.fleet.pools["web"];
        let recorded = INSPECTION.replace("10.77.0.11", &pool.members["c1"].address.to_string());

        let mut output = String::new();
        for line in recorded.lines() {
            output.push_str(line);
            if line.contains("-metrics/") {
                for (series, increase) in increases {
                    write!(output, ";{series} {increase}").unwrap();
                }
            }
            output.push('\n');
        }

        let result = ControlPlaneStatus::parse(&output, pool);
        self.observe(seconds, |cluster, at| {
            cluster.inspection = Some(Arc::new(Inspection { at, result }));
        });
    }

    fn restart(&mut self, seconds: i64, node: &str, component: &str) {
        self.observe(seconds, |cluster, at| {
            cluster.nodes.get_mut(node).unwrap().restarts = vec![Restart {
                component: component.to_owned(),
                pod: Some(format!("kube-system/{component}-{node}")),
                exited_at: at,
                started_at: Some(at),
                is_out_of_memory: false,
            }];
        });
    }

    fn diagnose(&mut self, node: &str, output: &str) {
        let evidence = Evidence {
            at: self.now,
            ..Evidence::parse(&format!("{output}\nend"), str::to_owned).unwrap()
        };
        let status = self.fixture.observed.servers.get_mut(node).unwrap();
        status.evidence = Some(Arc::new(evidence));
    }

    fn fault(&self, kind: FaultKind) -> Option<Fault> {
        let TestFleet {
            fleet, observed, ..
        } = &self.fixture;
        let health = PoolHealth::new(fleet, observed, &fleet.pools["web"], self.now);
        let mut faults = health.pool_faults().into_iter();
        faults.find(|fault| fault.kind == kind)
    }

    fn instability(&self) -> Option<String> {
        Some(self.fault(FaultKind::UnstableControlPlane)?.cause)
    }
}

#[test]
fn second_stall_is_reported_until_a_long_calm_has_been_observed() {
    let mut pool = Watched::new();
    for failed_checks in [0, 7, 7, 9] {
        pool.inspect(&[(FAILED_CHECKS, failed_checks)]);
        assert_eq!(pool.instability(), None);
    }

    pool.inspect(&[(FAILED_CHECKS, 16)]);
    let expected = "etcd has stalled 2 times in 2 minutes for the API server on c1";
    assert!(pool.instability().unwrap().ends_with(expected));

    // The stalls were 90 seconds apart.
    for _ in 0..8 {
        pool.inspect(&[(FAILED_CHECKS, 16)]);
        assert!(pool.instability().is_some());
    }
    pool.observe(240, |_, _| ());
    assert!(pool.instability().is_some(), "time alone is no evidence");

    pool.inspect(&[(FAILED_CHECKS, 16)]);
    assert_eq!(pool.instability(), None);
}

#[test]
fn run_does_not_end_a_fault() {
    let mut pool = Watched::new();
    for failed_checks in [0, 7, 14] {
        pool.inspect(&[(FAILED_CHECKS, failed_checks)]);
        pool.restart(0, "w2", "csi-node");
    }

    pool.is_planned = true;
    for _ in 0..10 {
        pool.inspect(&[(FAILED_CHECKS, 14)]);
    }
    pool.is_planned = false;
    pool.inspect(&[(FAILED_CHECKS, 14)]);

    assert!(pool.instability().is_some());
    assert!(pool.fault(FaultKind::Restarts).is_some());
}

#[test]
fn frequent_inspections_do_not_multiply_one_burst() {
    let mut pool = Watched::new();
    for round in 0..4 {
        pool.inspect_after(8, &[(SYNCS, 5 * round)]);
    }

    assert_eq!(pool.instability(), None);
}

#[test]
fn each_counter_of_etcd_is_a_symptom_only_above_its_limit() {
    let fast_syncs = r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="0.512"}"#;
    let requests = r#"grpc_server_started_total{grpc_method="Txn"}"#;
    let slow_requests = "etcd_server_slow_apply_total";

    for (rates, expected) in [
        (&[(SYNCS, 100), (fast_syncs, 95)][..], Some("disk on c1")),
        (&[(SYNCS, 50), (fast_syncs, 49)], None),
        (&[(SYNCS, 9000), (fast_syncs, 8990)], None),
        (
            &[(requests, 100), (slow_requests, 30)],
            Some("slow or failed"),
        ),
        (&[(requests, 9000), (slow_requests, 300)], None),
        (
            &[("etcd_server_proposals_failed_total", 5)],
            Some("slow or failed"),
        ),
        (
            &[("etcd_server_leader_changes_seen_total", 1)],
            Some("its leader 4 times"),
        ),
    ] {
        let mut pool = Watched::new();
        for round in 0..5 {
            let increases = rates.iter().map(|&(series, rate)| (series, rate * round));
            pool.inspect(&increases.collect::<Vec<_>>());
        }

        match (pool.instability(), expected) {
            (Some(cause), Some(text)) => assert!(cause.contains(text), "{cause}"),
            (cause, text) => assert_eq!(cause.as_deref(), text, "{rates:?}"),
        }
    }
}

#[test]
fn third_restart_is_reported_with_its_error_and_its_cause() {
    let mut pool = Watched::new();
    pool.inspect(&[]);
    pool.restart(0, "c1", "kube-scheduler");
    pool.restart(40, "c1", "kube-scheduler");
    pool.inspect(&[(FAILED_CHECKS, 7)]);
    assert_eq!(pool.instability(), None);

    pool.restart(10, "c1", "kube-scheduler");
    pool.diagnose("c1", "log kube-scheduler Leaderelection lost");

    assert_eq!(
        pool.instability().unwrap(),
        "the control plane is unstable: etcd has stalled once for the API server on c1; \
         kube-scheduler has restarted 3 times in 2 minutes, last on c1, where its last error was `Leaderelection lost`"
    );
}

#[test]
fn symptoms_of_a_run_and_a_workers_pod_do_not_blame_the_control_plane() {
    let mut pool = Watched::new();
    for _ in 0..4 {
        pool.restart(40, "w2", "etcd");
    }

    pool.is_planned = true;
    for round in 0..4 {
        pool.restart(10, "c1", "kube-scheduler");
        pool.inspect(&[(FAILED_CHECKS, 7 * round)]);
    }

    assert_eq!(pool.instability(), None);
}

#[test]
fn any_other_component_that_keeps_restarting_is_named() {
    let mut pool = Watched::new();
    for _ in 0..3 {
        pool.restart(300, "w2", "csi-node");
    }

    let hint = pool.fault(FaultKind::Restarts).unwrap().hint().to_string();
    let logs = "`kubectl -n kube-system logs csi-node-w2 -c csi-node --previous`";
    assert!(
        hint.contains(logs) && hint.contains("15 minutes after the last"),
        "{hint}"
    );
    assert_eq!(pool.instability(), None);
}

#[test]
fn second_restarting_component_is_named_too() {
    let mut pool = Watched::new();
    for _ in 0..3 {
        pool.restart(20, "w2", "csi-node");
        pool.restart(20, "c1", "kube-proxy");
    }

    let cause = pool.fault(FaultKind::Restarts).unwrap().cause;
    assert!(
        cause.contains("csi-node") && cause.contains("kube-proxy"),
        "{cause}"
    );
}

#[test]
fn failed_upstream_is_explained_by_its_node() {
    let from_node = "forward . /etc/resolv.conf";
    let silent = "nameserver 10.0.0.2\nresolver 10.0.0.2 silent";
    let moved = "nameserver 10.0.0.3\nresolver 10.0.0.2 silent";

    for (corefile, has_answered, evidence, remedy) in [
        (
            from_node,
            false,
            moved,
            Some("run `kubectl -n kube-system rollout"),
        ),
        (
            from_node,
            true,
            silent,
            Some("repair that resolver, or change the resolv.conf"),
        ),
        (
            "forward . 10.0.0.2",
            true,
            moved,
            Some("repair that resolver, or change it with"),
        ),
        (
            from_node,
            false,
            "resolver 10.0.0.2 answers",
            Some("allow DNS traffic"),
        ),
        // Air-gapped sites.
        (from_node, false, silent, None),
        (from_node, true, "resolver 10.0.0.2 cannot-recurse", None),
    ] {
        let mut pool = Watched::new();
        for count in [1, 20] {
            let mut text = format!(
                "coredns_forward_healthcheck_broken_total {count}\n\
                 coredns_proxy_healthcheck_failures_total{{to=\"10.0.0.2:53\"}} {count}\n"
            );
            if has_answered {
                text.push_str(
                    r#"coredns_proxy_request_duration_seconds_count{to="10.0.0.2:53"} 9"#,
                );
            }

            let counters = ForwardingCounters::parse("w2", &text, corefile);
            pool.observe(15, |cluster, at| {
                let pods = [("coredns-a".to_owned(), Some(counters))].into();
                cluster.forwarding = Some(ForwardingSample { at, pods });
            });
        }
        pool.diagnose("w2", evidence);

        let hint = pool
            .fault(FaultKind::UpstreamDns)
            .map(|fault| fault.hint().to_string());
        match (hint, remedy) {
            (Some(hint), Some(start)) => assert!(hint.starts_with(start), "{hint}"),
            (hint, remedy) => assert_eq!(hint.as_deref(), remedy, "{evidence}"),
        }
    }
}
