//! The cordon of a whole pool, and the pods that do not return after its shutdown.

use pooldeck_model::cluster::unavailable_workload::UnavailableWorkload;
use pooldeck_planner::steps::ClusterStep;
use serde_json::{Value, json};

use crate::{
    gate::final_result,
    harness::{Cluster, FaultSearch, Step},
};

/// The control plane has booted at midnight.
const BEFORE_BOOT: &str = "2025-12-31T23:59:50Z";
const AFTER_BOOT: &str = "2026-01-01T00:00:40Z";

fn cordon_pool() -> Step {
    Step::new(ClusterStep::CordonPool)
}

fn uncordon_pool() -> Step {
    Step::new(ClusterStep::UncordonPool)
}

/// Sets the status of a pod whose container ended at one time, which the kubelet reported at another.
fn end_pod(cluster: &mut Cluster, name: &str, reason: &str, ended_at: &str, reported_at: &str) {
    let phase = if reason == "Completed" {
        "Succeeded"
    } else {
        "Failed"
    };
    cluster.edit("Pod", name)["status"] = json!({
        "phase": phase,
        "conditions": [{"type": "ContainersReady", "status": "False", "lastTransitionTime": reported_at}],
        "containerStatuses": [{"state": {"terminated": {"reason": reason, "finishedAt": ended_at}}}],
    });
}

fn condition(name: &str) -> Value {
    json!({"conditions": [{"type": name, "status": "True"}]})
}

/// Returns a cluster with these running pods, each with its owner.
fn running(pods: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new();
    for (name, owner) in pods {
        cluster.add_pod(&format!("ml/{name}"), owner)["spec"]["restartPolicy"] = "Never".into();
    }
    cluster
}

/// Runs the last steps of a start, and returns the workloads in its result.
fn start(cluster: &mut Cluster) -> Vec<UnavailableWorkload> {
    cluster.execute(&uncordon_pool()).assert_done();
    final_result(cluster, "")
}

#[track_caller]
fn assert_named(found: &[UnavailableWorkload], expected: &[(&str, &str)]) {
    let mut pairs = found.iter().zip(expected);
    let matches = pairs.all(|(found, (workload, reason))| {
        found.workload == *workload && found.reason.contains(reason)
    });
    assert!(matches && found.len() == expected.len(), "{found:#?}");
}

#[test]
fn start_names_the_bare_pods_that_did_not_return() {
    let names = [
        "back",
        "completed",
        "deleted",
        "failed",
        "failed-earlier",
        "finished",
    ];
    let mut cluster = running(&names.map(|name| (name, "")));
    end_pod(
        &mut cluster,
        "failed-earlier",
        "ContainerStatusUnknown",
        AFTER_BOOT,
        AFTER_BOOT,
    );
    cluster.execute(&cordon_pool()).assert_done();

    cluster.remove("Pod", "deleted");
    end_pod(
        &mut cluster,
        "failed",
        "ContainerStatusUnknown",
        AFTER_BOOT,
        AFTER_BOOT,
    );
    end_pod(
        &mut cluster,
        "completed",
        "Completed",
        BEFORE_BOOT,
        AFTER_BOOT,
    );
    // A running kubelet saw this one finish its work.
    end_pod(
        &mut cluster,
        "finished",
        "Completed",
        "2025-12-31T23:59:59Z",
        "2026-01-01T00:00:01Z",
    );

    assert_named(
        &start(&mut cluster),
        &[
            ("ml/Pod/completed", "exited with status 0"),
            ("ml/Pod/deleted", "was deleted"),
            ("ml/Pod/failed", "has failed"),
        ],
    );
}

#[test]
fn start_names_the_jobs_that_failed_or_count_interrupted_work() {
    let mut cluster = running(&[
        ("a", "Job/completed"),
        ("b", "Job/failed"),
        ("c", "Job/retried"),
        ("d", "Job/expired"),
    ]);
    cluster.execute(&cordon_pool()).assert_done();

    end_pod(&mut cluster, "a", "Completed", BEFORE_BOOT, AFTER_BOOT);
    cluster.add_job("ml/completed", &condition("Complete"));
    end_pod(
        &mut cluster,
        "b",
        "ContainerStatusUnknown",
        AFTER_BOOT,
        AFTER_BOOT,
    );
    cluster.add_job("ml/failed", &condition("Failed"));
    end_pod(
        &mut cluster,
        "c",
        "ContainerStatusUnknown",
        AFTER_BOOT,
        AFTER_BOOT,
    );
    cluster.add_job("ml/retried", &json!({"ready": 1, "failed": 1}));
    cluster.remove("Pod", "d");

    assert_named(
        &start(&mut cluster),
        &[
            ("ml/Job/completed", "exited with status 0"),
            ("ml/Job/expired", "was deleted"),
            ("ml/Job/failed", "the Job failed"),
        ],
    );
}

#[test]
fn start_without_a_record_names_only_the_pods_that_the_outage_ended() {
    let mut cluster = running(&["back", "crashed", "lost", "old"].map(|name| (name, "")));
    end_pod(&mut cluster, "lost", "Unknown", AFTER_BOOT, AFTER_BOOT);
    end_pod(&mut cluster, "crashed", "Error", AFTER_BOOT, AFTER_BOOT);
    end_pod(&mut cluster, "old", "Unknown", BEFORE_BOOT, BEFORE_BOOT);
    assert_named(&start(&mut cluster), &[("ml/Pod/lost", "has failed")]);
}

#[test]
fn start_does_not_expect_the_pods_that_were_missing_before() {
    let mut cluster = Cluster::new();
    cluster.add_deployment("shop/page", 3, 2);
    cluster.execute(&cordon_pool()).assert_done();
    assert_eq!(start(&mut cluster.clone()), []);

    // A shutdown that is repeated keeps the first record.
    cluster.add_deployment("shop/page", 3, 0);
    cluster.edit_node()["spec"]["unschedulable"] = false.into();
    cluster.execute(&cordon_pool()).assert_done();
    assert_eq!(start(&mut cluster)[0].needed, 2);
}

#[test]
fn repeated_final_check_names_the_same_pods() {
    let mut cluster = running(&[("deleted", "")]);
    cluster.execute(&cordon_pool()).assert_done();
    cluster.remove("Pod", "deleted");
    let named = start(&mut cluster);
    assert_named(&named, &[("ml/Pod/deleted", "was deleted")]);

    // The stored result expires.
    cluster.advance(120);
    assert_eq!(start(&mut cluster), named);
}

#[test]
fn record_of_the_pods_survives_any_fault() {
    FaultSearch::new(running(&[("train", "")]), [cordon_pool(), uncordon_pool()])
        .when_done(|cluster| {
            let state = cluster.get("ConfigMap", "pooldeck-gate-run-7").unwrap();
            assert_eq!(state["data"]["stopped"], "ml/Pod/train train ready\n");
        })
        .run();
}

#[test]
fn only_the_marks_of_the_shutdown_are_removed_after_any_fault() {
    let labels = json!({"node-role.kubernetes.io/control-plane": ""});
    let mut cluster = Cluster::new();
    cluster.edit_node()["metadata"]["labels"] = labels.clone();
    cluster.add_node("s02");
    cluster.cordon("s02");

    FaultSearch::new(cluster.clone(), [cordon_pool()])
        .when_done(|cluster| {
            assert_eq!(cluster.node()["spec"]["unschedulable"], true);
            assert_eq!(
                cluster.node()["metadata"]["labels"]["node.kubernetes.io/exclude-disruption"],
                "pooldeck"
            );
        })
        .run();
    for last in [uncordon_pool(), cordon_pool().undo()] {
        let labels = labels.clone();
        FaultSearch::new(cluster.clone(), [cordon_pool(), last])
            .always(|cluster| {
                assert_eq!(
                    cluster.get("Node", "s02").unwrap()["spec"]["unschedulable"],
                    true
                );
            })
            .when_done(move |cluster| {
                assert_ne!(cluster.node()["spec"]["unschedulable"], true);
                assert_eq!(cluster.node()["metadata"]["labels"], labels);
                assert!(!cluster.has("ConfigMap", "pooldeck-shutdown"));
            })
            .run();
    }
}
