//! How long a gate and the final check watch workloads that are available.

use pooldeck_cluster::api::GateObjects;
use serde_json::json;

use crate::{
    gate::{final_check, gate},
    harness::{Cluster, NODE, Status, Step},
};

fn gate_of_node() -> Step {
    gate(&[]).with("CHANGED_NODES", &format!("{NODE} s02"))
}

/// Returns a cluster whose first gate opened a minute ago. The run's first node has kube-proxy, and its
/// second the `pods` with their owners.
fn after_first_gate(pods: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add_deployment("shop/page", 3, 3);
    let proxy = cluster.add_pod("kube-system/kube-proxy-1", "DaemonSet/kube-proxy");
    proxy["metadata"]["labels"]["k8s-app"] = "kube-proxy".into();
    for (path, owner) in pods {
        cluster.add_pod(path, owner)["spec"]["nodeName"] = "s02".into();
    }

    cluster.execute(&gate_of_node()).assert_done();
    cluster.advance(60);
    cluster
}

/// Returns a cluster in which the run has evicted a pod of `shop/page`, whose replacement is `page-2`.
fn after_eviction() -> Cluster {
    after_eviction_of(3)
}

/// Like [`after_eviction`], for a workload that had this many `healthy` pods.
fn after_eviction_of(healthy: u32) -> Cluster {
    let mut cluster = after_first_gate(&[]);
    let now = cluster.now;
    let record = format!("started {now}\nworkload shop/Deployment/page {healthy} 0\ndone\n");
    cluster.add_drain_record("7", NODE, &record);
    cluster.add_pod("shop/page-2", "Deployment/page")["metadata"]["creationTimestamp"] = json!(now);
    cluster
}

/// Makes a pod Ready since `seconds` ago.
fn set_ready_for(cluster: &mut Cluster, pod: &str, seconds: i64) {
    let since = cluster.now - jiff::SignedDuration::from_secs(seconds);
    cluster.edit("Pod", pod)["status"]["conditions"][0]["lastTransitionTime"] = json!(since);
}

/// Returns the seconds that a step takes if the run's last change was `quiet` seconds ago.
fn duration(mut cluster: Cluster, step: Step, quiet: u32) -> i64 {
    let started = cluster.seconds();
    let step = step.with("QUIET_MS", &(quiet * 1000).to_string());
    cluster.execute(&step).assert_done();
    cluster.seconds() - started
}

#[test]
fn removal_of_an_idle_node_needs_no_window() {
    assert_eq!(duration(after_first_gate(&[]), final_check(), 0), 0);
}

#[test]
fn node_whose_pods_may_serve_others_is_not_idle() {
    for pod in [
        ("storage/replica-1", "DaemonSet/replica"),
        ("kube-system/kube-vip-1", "DaemonSet/kube-vip"),
        ("kube-system/etcd-1", "Node/s02"),
    ] {
        assert_eq!(duration(after_first_gate(&[pod]), final_check(), 0), 9);
    }
}

#[test]
fn slow_observation_does_not_use_up_the_window() {
    let mut cluster = after_eviction();
    cluster.before("budgets", |cluster| {
        cluster.advance(10);
        cluster.add_deployment("shop/page", 3, 2);
    });

    let outcome = cluster.attempt(&gate_of_node().with("STEP", "2"));
    outcome.assert_stopped("2 of 3 pods available");
}

#[test]
fn own_gate_of_the_pool_always_gets_a_window() {
    let mut cluster = after_first_gate(&[]);
    let healthy = GateObjects::Found(vec![("a".to_owned(), vec![json!("True")])]);
    cluster.gate_objects.insert("ceph".to_owned(), healthy);

    let step = final_check().with("GATES", "ceph --for condition=Ready");
    assert_eq!(duration(cluster, step, 0), 9);
}

#[test]
fn window_counts_from_the_last_change() {
    let second_gate = || gate_of_node().with("STEP", "2");
    assert_eq!(duration(after_eviction(), second_gate(), 2), 3);
    assert_eq!(duration(after_eviction(), second_gate(), 30), 0);
    assert_eq!(duration(after_eviction(), final_check(), 2), 7);
}

#[test]
fn window_counts_from_the_start_of_a_replacement_or_a_daemon() {
    for pod in ["page-2", "kube-proxy-1"] {
        let mut cluster = after_eviction();
        set_ready_for(&mut cluster, pod, 4);
        assert_eq!(duration(cluster, final_check(), 30), 6, "{pod}");
    }
}

#[test]
fn pod_that_the_run_did_not_touch_adds_no_window() {
    let mut cluster = after_eviction();
    cluster.add_pod("blog/post-1", "Deployment/post");
    set_ready_for(&mut cluster, "post-1", 0);

    assert_eq!(duration(cluster, final_check(), 30), 0);
}

#[test]
fn clock_of_a_node_cannot_extend_the_window() {
    let mut cluster = after_eviction();
    set_ready_for(&mut cluster, "page-2", -3600);

    assert_eq!(duration(cluster, final_check(), 30), 9);
}

#[test]
fn replacement_that_crashes_soon_after_it_was_ready_closes_the_gate_and_degrades_the_run() {
    let mut cluster = after_eviction();
    set_ready_for(&mut cluster, "page-2", 1);
    cluster.before("sleep", |cluster| {
        cluster.add_deployment("shop/page", 3, 2);
    });

    let second_gate = gate_of_node().with("STEP", "2").with("QUIET_MS", "30000");
    let outcome = cluster.clone().execute(&second_gate);
    outcome.assert_stopped("2 of 3 pods available");

    let outcome = cluster.execute(&final_check().with("QUIET_MS", "30000"));
    assert_eq!(outcome.workloads().len(), 1);
}

#[test]
fn replacement_between_two_crashes_closes_the_gate_unless_it_was_crashing_before() {
    for (healthy_before, status) in [(3, Status::Retry), (0, Status::Done)] {
        let mut cluster = after_eviction_of(healthy_before);
        cluster.add_drain_record("7", "s02", "workload shop/Deployment/page 0 0\ndone\n");
        let now = cluster.now;
        cluster.edit("Pod", "page-2")["status"]["containerStatuses"] = json!([{
            "state": {"running": {"startedAt": now}},
            "lastState": {"terminated": {"exitCode": 1, "startedAt": now, "finishedAt": now}},
        }]);

        let outcome = cluster.attempt(&gate_of_node().with("STEP", "2"));
        assert_eq!(outcome.status, status, "{outcome:#?}");
    }
}

#[test]
fn workload_that_recovers_at_the_gate_gets_a_whole_window() {
    let mut cluster = after_eviction();
    cluster.add_deployment("shop/page", 3, 2);
    cluster.before("sleep", |cluster| {
        cluster.add_deployment("shop/page", 3, 3);
    });

    assert!(duration(cluster, gate_of_node().with("STEP", "2"), 30) >= 5);
}
