//! The steps that wait for a new node and its pods, and how steps report a rejected write.

use pooldeck_cluster::api::{ApiError, EtcdMember, RefusedBy, Write};
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::steps::ClusterStep::{self, AwaitGpus, AwaitReady, SmokeTest, VerifyPool};
use serde_json::{Value, json};

use crate::harness::{
    ADDRESS, Cluster, FaultSearch, NODE, Request, Status, Step, metadata, refused,
};

const WEBHOOK: &str = r#"Internal error occurred: failed calling webhook "pods.example.org""#;
const NO_NETWORK: &str = "container runtime network not ready: NetworkPluginNotReady";

/// Returns a cluster whose node waits for its CNI.
fn new_node() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.set_node_ready("False", NO_NETWORK);
    cluster
}

/// Makes an admission webhook reject every write of this kind.
fn reject(cluster: &mut Cluster, write: &'static str) {
    cluster.fail(
        write,
        refused(
            RefusedBy::BrokenWebhook("pods.example.org".to_owned()),
            WEBHOOK,
        ),
    );
}

/// Returns the status of a container that is waiting for this reason.
fn waiting(reason: &str, restarts: u32) -> Value {
    json!({"ready": false, "restartCount": restarts, "state": {"waiting": {"reason": reason}}})
}

/// Adds the pod that `step` waits for. `event` is `TYPE REASON`, or empty.
fn add_pod(cluster: &mut Cluster, step: ClusterStep, container: &Value, event: &str) {
    let (path, labels) = match step {
        AwaitReady => ("kube-flannel/flannel-1", json!({"app": "flannel"})),
        SmokeTest => (
            "kube-system/pooldeck-smoke-s01",
            json!({"pooldeck/run": "7"}),
        ),
        _ => ("kube-system/coredns-1", json!({"k8s-app": "kube-dns"})),
    };
    let pod = cluster.add_pod(path, "");
    pod["metadata"]["labels"] = labels;
    pod["spec"]["hostNetwork"] = (step == AwaitReady).into();
    pod["status"] = json!({"phase": "Pending", "containerStatuses": [container]});

    if !event.is_empty() {
        cluster.add_event("Pod", path.split_once('/').unwrap().1, event, "");
    }
}

/// Returns a new node, and a CNI that wants four pods and was once refused one.
fn with_rejected_daemon_set(scheduled: u32) -> Cluster {
    let mut cluster = new_node();
    cluster.add(json!({
        "kind": "DaemonSet",
        "metadata": metadata("kube-flannel/ds"),
        "spec": {"template": {"spec": {"hostNetwork": true}}},
        "status": {"currentNumberScheduled": scheduled, "desiredNumberScheduled": 4},
    }));
    cluster.add_event(
        "DaemonSet",
        "ds",
        "Warning FailedCreate",
        &format!("Error creating: {WEBHOOK}"),
    );
    cluster
}

fn step(step: ClusterStep) -> Step {
    Step::new(step)
        .with("LABELS", "rack=a")
        .with("NODES", NODE)
        .with("DEADLINE", "900")
}

/// Applies a step once, and returns its error.
fn apply(cluster: &mut Cluster, name: ClusterStep) -> Diagnostic {
    cluster.apply(&step(name)).error().clone()
}

#[track_caller]
fn assert_timed_out(cluster: &Cluster, error: &Diagnostic, seconds: i64) {
    assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
    assert!(
        (seconds..seconds + 10).contains(&cluster.seconds()),
        "{}",
        cluster.seconds()
    );
}

#[test]
fn joined_node_is_marked_and_loses_its_token_after_any_fault() {
    let mut cluster = Cluster::new();
    cluster.add(json!({"kind": "Secret", "metadata": metadata("kube-system/bootstrap-token-s01")}));
    FaultSearch::new(cluster, [step(AwaitReady)])
        .when_done(|cluster| {
            let metadata = &cluster.node()["metadata"];
            assert_eq!(metadata["annotations"]["pooldeck/joined"], "true");
            assert_eq!(metadata["labels"]["rack"], "a");
            assert!(!cluster.has("Secret", "bootstrap-token-s01"));
        })
        .run();
}

#[test]
fn node_with_another_address_or_version_is_not_accepted() {
    for (variable, value) in [("NODE_IP", "192.0.2.99"), ("VERSION", "v1.36.8")] {
        Cluster::new()
            .execute(&step(AwaitReady).with(variable, value))
            .assert_stopped(value);
    }
}

#[test]
fn node_without_a_network_is_accepted_only_while_the_pool_awaits_its_cni() {
    assert_ne!(new_node().execute(&step(AwaitReady)).status, Status::Done);
    new_node()
        .execute(&step(AwaitReady).with("AWAITS_CNI", "1"))
        .assert_done();
}

#[test]
fn control_plane_waits_until_its_etcd_member_votes() {
    let step = step(AwaitReady)
        .with("ROLE", "control-plane")
        .with("ETCD", ADDRESS);
    let mut cluster = Cluster::new();
    cluster.add(json!({"kind": "Secret", "metadata": metadata("kube-system/kubeadm-certs")}));
    cluster.etcd_members = vec![EtcdMember {
        address: ADDRESS.to_owned(),
        is_learner: true,
    }];
    cluster.attempt(&step).assert_stopped("voters");
    assert!(!cluster.has("Secret", "kubeadm-certs"));

    cluster.etcd_members[0].is_learner = false;
    cluster.attempt(&step).assert_done();
}

#[test]
fn undo_of_a_join_deletes_the_node_after_any_fault() {
    FaultSearch::new(new_node(), [step(AwaitReady).undo()])
        .when_done(|cluster| assert!(!cluster.has("Node", NODE)))
        .run();
}

#[test]
fn waits_until_every_gpu_is_advertised() {
    let mut cluster = Cluster::new();
    cluster.edit_node()["status"]["allocatable"] = json!({"cpu": "8", "nvidia.com/gpu": "1"});
    let step = step(AwaitGpus).with("GPUS", "2");
    cluster
        .execute(&step)
        .assert_stopped("advertises 1 of its 2 GPUs");

    cluster.edit_node()["status"]["allocatable"]["nvidia.com/mig-1g.5gb"] = "1".into();
    cluster.execute(&step).assert_done();
}

#[test]
fn pool_must_have_exactly_its_nodes_and_coredns() {
    let mut cluster = Cluster::new();
    cluster.add_deployment("kube-system/coredns", 2, 1);
    cluster.add_node("s02");
    cluster
        .attempt(&step(VerifyPool))
        .assert_stopped("is not a member");
    cluster
        .attempt(&step(VerifyPool).with("NODES_LOST", "s02"))
        .assert_done();
    cluster
        .attempt(&step(VerifyPool).with("NODES", "s01 s02 s03"))
        .assert_stopped("s03");

    let both = step(VerifyPool).with("NODES", "s01 s02");
    cluster.set_node_ready("False", "");
    cluster.attempt(&both).assert_done();
    cluster
        .attempt(&both.with("ADDED", NODE))
        .assert_stopped(NODE);
}

#[test]
fn starting_pod_extends_the_wait() {
    let probing =
        json!({"started": false, "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}});
    for step in [AwaitReady, SmokeTest, VerifyPool] {
        for (container, event) in [
            (&waiting("PodInitializing", 0), "Normal Pulling"),
            (&waiting("ContainerCreating", 0), ""),
            (&probing, "Warning Unhealthy"),
        ] {
            let mut cluster = new_node();
            add_pod(&mut cluster, step, container, event);
            let error = apply(&mut cluster, step);
            assert_eq!(
                error.kind,
                ErrorKind::InProgress,
                "{step:?} {event}: {error}"
            );
            assert!(cluster.has("Pod", "pooldeck-smoke-s01") || step != SmokeTest);
        }
    }
}

#[test]
fn stalled_node_times_out_with_a_hint_for_its_cause() {
    let assert_times_out = |mut cluster: Cluster, hint: &str| {
        let error = apply(&mut cluster, AwaitReady);
        assert_timed_out(&cluster, &error, 120);
        assert!(error.hint.as_ref().unwrap().contains(hint), "{error:?}");
    };
    let creating = waiting("ContainerCreating", 0);
    for (container, event, hint) in [
        (
            &waiting("ImagePullBackOff", 0),
            "Normal BackOff",
            "registry",
        ),
        (&waiting("CrashLoopBackOff", 1), "", "logs flannel-1"),
        (
            &json!({"ready": false, "restartCount": 4}),
            "Normal Started",
            "logs flannel-1",
        ),
        (&creating, "Warning FailedMount", "describe pod flannel-1"),
    ] {
        let mut cluster = new_node();
        add_pod(&mut cluster, AwaitReady, container, event);
        assert_times_out(cluster, hint);
    }

    let mut cluster = new_node();
    add_pod(&mut cluster, AwaitReady, &creating, "");
    cluster.set_node_ready("False", "container runtime is down");
    assert_times_out(cluster, "journalctl -u containerd");

    assert_times_out(new_node(), "tolerations");
}

#[test]
fn scheduling_failure_is_the_cause_only_until_the_pod_has_a_node() {
    for (node, is_cause) in [("", true), (NODE, false)] {
        let mut cluster = new_node();
        add_pod(
            &mut cluster,
            VerifyPool,
            &waiting("ImagePullBackOff", 0),
            "Warning FailedScheduling",
        );
        cluster.edit("Pod", "coredns-1")["spec"]["nodeName"] = node.into();

        let error = apply(&mut cluster, VerifyPool);
        assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
        let cause = error.cause.unwrap_or_default();
        assert_eq!(cause.contains("FailedScheduling"), is_cause, "{cause}");
    }
}

#[test]
fn unscheduled_coredns_replica_does_not_hide_the_one_that_is_stuck() {
    let mut cluster = new_node();
    let unscheduled = cluster.add_pod("kube-system/coredns-0", "");
    unscheduled["metadata"]["labels"] = json!({"k8s-app": "kube-dns"});
    unscheduled["spec"]["nodeName"] = "".into();
    unscheduled["status"] = json!({"phase": "Pending"});
    cluster.add_event("Pod", "coredns-0", "Warning FailedScheduling", "");
    add_pod(
        &mut cluster,
        VerifyPool,
        &waiting("ContainerCreating", 0),
        "Warning FailedCreatePodSandBox",
    );

    let error = apply(&mut cluster, VerifyPool);

    let cause = error.cause.unwrap_or_default();
    assert!(cause.contains("FailedCreatePodSandBox"), "{cause}");
    assert!(!cause.contains("FailedScheduling"), "{cause}");
    assert!(error.hint.unwrap().contains("CNI plugins"));
}

#[test]
fn rejected_daemon_set_is_quoted_early_and_woken_from_its_backoff() {
    let mut cluster = with_rejected_daemon_set(3);
    let error = apply(&mut cluster, AwaitReady);
    assert_timed_out(&cluster, &error, 30);
    assert!(error.cause.unwrap().contains("pods.example.org"));
    assert!(error.hint.unwrap().contains("webhook"));
    let wakes = |request: &Request| matches!(request, Request::Write(Write::WakeController(set)) if set.name == "ds");
    assert!(cluster.requests.iter().any(wakes));

    // The event is outdated if the DaemonSet has all its pods.
    let error = apply(&mut with_rejected_daemon_set(4), AwaitReady);
    assert!(!format!("{error:?}").contains("webhook"), "{error}");
}

#[test]
fn lost_node_and_wrong_members_are_not_timeouts() {
    for (step, message) in [
        (AwaitReady, "stopped responding"),
        (SmokeTest, "stopped responding"),
        (VerifyPool, "is not a member"),
    ] {
        let mut cluster = new_node();
        if step == VerifyPool {
            cluster.add_node("s02");
        } else {
            cluster.set_node_ready("Unknown", "");
            add_pod(&mut cluster, step, &waiting("ContainerCreating", 0), "");
        }
        let error = apply(&mut cluster, step);
        assert_eq!(error.kind, ErrorKind::StepFailed, "{step:?}: {error}");
        assert!(error.message.contains(message), "{step:?}: {error}");
    }
}

#[test]
fn rejected_pods_are_quoted_in_a_timeout() {
    for (step, cause) in [
        (SmokeTest, "pods.example.org"),
        (VerifyPool, "exceeded quota"),
    ] {
        let mut cluster = new_node();
        reject(&mut cluster, "CreateTestPod");
        let failure =
            json!({"type": "ReplicaFailure", "status": "True", "message": "exceeded quota: pods"});
        cluster.add_deployment("kube-system/coredns", 2, 0)["status"]["conditions"] =
            json!([failure]);

        let error = apply(&mut cluster, step);
        assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
        assert!(error.summary().contains(cause), "{error}");
    }
}

#[test]
fn rejected_write_quotes_the_api_server() {
    for (step, write, message) in [
        (
            ClusterStep::Cordon,
            "UpdateNode",
            "failed to cordon the node",
        ),
        (AwaitReady, "UpdateNode", "failed to label the node"),
        (
            ClusterStep::RemoveNode,
            "DeleteNode",
            "failed to delete the node",
        ),
    ] {
        let mut cluster = new_node();
        reject(&mut cluster, write);
        let error = apply(&mut cluster, step);
        assert_eq!(error.message, message);
        assert!(
            error.cause.unwrap().contains("pods.example.org"),
            "{step:?}"
        );
        assert!(error.hint.unwrap().contains("webhook"), "{step:?}");
    }
}

#[test]
fn node_test_does_not_trust_the_status_of_pods_from_before_the_reboot() {
    let running_since = |time: Value| json!([{"state": {"running": {"startedAt": time}}}]);
    let mut cluster = Cluster::new();
    cluster.cordon(NODE);
    let pod = cluster.add_pod("kube-flannel/flannel-1", "DaemonSet/flannel");
    pod["metadata"]["labels"]["app"] = "flannel".into();
    pod["status"]["containerStatuses"] = running_since(json!("2025-01-01T00:00:00Z"));
    let step = step(SmokeTest).with("REBOOTED", "1");

    let seconds_until_test = |mut cluster: Cluster| {
        cluster.fail("CreateTestPod", ApiError::Superseded);
        cluster.apply(&step);
        assert!(cluster.requested("CreateTestPod"));
        cluster.seconds()
    };

    // The node's clock may be wrong, so the wait ends even if the status never changes.
    assert_eq!(seconds_until_test(cluster.clone()), 10);

    cluster.before("sleep", move |cluster| {
        if cluster.seconds() >= 2 {
            cluster.edit("Pod", "flannel-1")["status"]["containerStatuses"] =
                running_since(json!(cluster.now));
        }
    });
    assert_eq!(seconds_until_test(cluster), 2);
}

#[test]
fn node_test_waits_for_the_system_pods_before_it_starts_a_pod() {
    let mut cluster = Cluster::new();
    add_pod(
        &mut cluster,
        AwaitReady,
        &waiting("CrashLoopBackOff", 3),
        "",
    );
    let outcome = cluster.apply(&step(SmokeTest).with("SYSTEM_PODS", "1"));
    assert_eq!(
        outcome.error().message,
        "pod kube-flannel/flannel-1 is not Ready"
    );
    assert!(!cluster.requested("CreateTestPod"));
}
