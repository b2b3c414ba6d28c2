//! The smoke test of a node, and the checks that it adds for `pool test`.

use pooldeck_cluster::api::{PodTest, RefusedBy, TestResult};
use pooldeck_model::ErrorKind;
use pooldeck_planner::steps::ClusterStep;
use serde_json::json;

use crate::{
    harness::{Cluster, FaultSearch, NODE, Request, SERVICE_ADDRESS, Step, refused},
    node::taints,
};

const POD: &str = "pooldeck-smoke-s01";
const STARTUP_TAINT: &str = "pooldeck/startup:NoSchedule";

fn smoke_test() -> Step {
    Step::new(ClusterStep::SmokeTest)
}

fn pool_test() -> Step {
    smoke_test().with("THOROUGH", "1")
}

pub fn add_coredns(cluster: &mut Cluster, node: &str, containers_ready: &str, ready: &str) {
    let pod = cluster.add_pod(&format!("kube-system/coredns-{node}"), "Deployment/coredns");
    pod["metadata"]["labels"]["k8s-app"] = "kube-dns".into();
    pod["spec"]["nodeName"] = node.into();
    pod["status"]["podIP"] = "10.244.1.2".into();
    pod["status"]["conditions"] = json!([{"type": "ContainersReady", "status": containers_ready}, {"type": "Ready", "status": ready}]);
}

/// Returns a working pool with a new worker, and without upstream DNS.
fn pool() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.edit_node()["spec"]["taints"] =
        json!([{"key": "pooldeck/startup", "effect": "NoSchedule"}]);
    add_coredns(&mut cluster, "s02", "True", "True");
    cluster.add_config_map(
        "coredns",
        &json!({"Corefile": ".:53 {\n    forward . 192.0.2.53\n}\n"}),
    );
    cluster
}

fn failing(test: &'static str, code: i32) -> Cluster {
    let mut cluster = pool();
    let output = "no answer".to_owned();
    cluster
        .test_failures
        .insert(test, TestResult { code, output });
    cluster
}

fn with_taint(key: &str) -> Cluster {
    let mut cluster = pool();
    let taints = cluster.edit_node()["spec"]["taints"]
        .as_array_mut()
        .unwrap();
    taints.push(json!({"key": key, "effect": "NoExecute"}));
    cluster
}

#[test]
fn smoke_test_of_other_runs_makes_none_of_the_extra_requests() {
    let mut cluster = pool();
    cluster.execute(&smoke_test()).assert_done();

    assert!(cluster.requested("Traffic"));
    for request in ["TryTestPod", "Log", "Token", "CreateTestService"] {
        assert!(!cluster.requested(request), "{request}");
    }
}

#[test]
fn passed_test_leaves_neither_its_pod_nor_the_taint_after_any_fault() {
    for step in [smoke_test(), pool_test()] {
        FaultSearch::new(pool(), [step])
            .when_done(|cluster| assert!(!cluster.has("Pod", POD) && taints(cluster).is_empty()))
            .run();
    }
}

#[test]
fn no_fault_opens_a_node_whose_network_fails() {
    FaultSearch::new(failing("Traffic", 11), [smoke_test()])
        .always(|cluster| assert_eq!(taints(cluster), [STARTUP_TAINT]))
        .run_refused();
}

#[test]
fn waits_until_the_node_has_lost_its_not_ready_taint() {
    let mut cluster = with_taint("node.kubernetes.io/not-ready");
    // The node controller removes the taint while the step sleeps.
    cluster.before("sleep", |cluster| {
        cluster.edit_node()["spec"]["taints"]
            .as_array_mut()
            .unwrap()
            .truncate(1);
    });
    cluster.execute(&smoke_test()).assert_done();
    assert_eq!(taints(&cluster), [""; 0]);
}

#[test]
fn times_out_if_a_readiness_taint_remains() {
    for key in [
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    ] {
        let mut cluster = with_taint(key);
        let outcome = cluster.apply(&smoke_test());

        assert_eq!(outcome.error().kind, ErrorKind::Timeout, "{outcome:#?}");
        outcome.assert_stopped(key);
        assert!(!cluster.has("Pod", POD));
    }
}

#[test]
fn upstream_dns_is_tested_only_if_coredns_forwards_and_a_name_is_known() {
    for (names, forwards, expected) in [
        (&["cdn.example"][..], true, 1),
        (&[], true, 0),
        (&["cdn.example"], false, 0),
    ] {
        let mut cluster = pool();
        cluster.dns_names = names.iter().map(ToString::to_string).collect();
        if !forwards {
            cluster.remove("ConfigMap", "coredns");
        }

        let outcome = cluster.execute(&pool_test());
        outcome.assert_done();
        assert_eq!(
            outcome.text().contains("skipping upstream DNS"),
            expected == 0
        );
        assert!(cluster.requests.iter().any(|request| matches!(
            request,
            Request::Test(PodTest::NewService { address, external_names, .. })
                if address == SERVICE_ADDRESS && external_names.len() == expected
        )));
    }
}

#[test]
fn each_failure_is_named_and_removes_the_pod() {
    let refusing = |write, error| {
        let mut cluster = pool();
        cluster.fail(write, error);
        cluster
    };
    let webhook = refused(
        RefusedBy::BrokenWebhook("pods.example.org".to_owned()),
        "failed calling webhook",
    );

    let mut unscheduled = pool();
    unscheduled.before("pods", |cluster| {
        if cluster.has("Pod", POD) {
            let pod = cluster.edit("Pod", POD);
            pod["spec"]["nodeName"] = "".into();
            pod["status"] = json!({"phase": "Pending"});
        }
    });

    for (mut cluster, expected) in [
        (unscheduled, "not scheduled"),
        (failing("Traffic", 11), "cannot reach a pod on another node"),
        (failing("Traffic", 12), "Service"),
        (failing("Traffic", 13), "cannot resolve cluster DNS"),
        (failing("Traffic", 14), "full-size packets"),
        (refusing("TryTestPod", webhook), "`default`"),
        (failing("Log", 1), "pod's log"),
        (failing("Token", 1), "token"),
        (
            refusing("CreateTestService", refused(RefusedBy::Policy, "quota")),
            "was rejected",
        ),
        (failing("NewService", 21), "volumes"),
        (failing("NewService", 22), "reach a new Service"),
        (failing("NewService", 23), "resolve a new Service"),
        (failing("NewService", 24), "external names"),
    ] {
        let outcome = cluster.apply(&pool_test());
        assert!(
            outcome.error().message.contains(expected),
            "{expected}: {outcome:#?}"
        );
        assert!(!cluster.has("Pod", POD), "{expected}");
    }
}

#[test]
fn policy_that_refuses_the_test_pod_in_other_namespaces_is_no_failure() {
    for by in [
        RefusedBy::Policy,
        RefusedBy::Webhook("pods.example.org".to_owned()),
    ] {
        let mut cluster = pool();
        cluster.fail("TryTestPod", refused(by, "must specify limits.cpu"));
        cluster.execute(&pool_test()).assert_done();
    }
}

#[test]
fn pod_of_another_run_is_replaced() {
    let mut cluster = pool();
    cluster.add_pod(&format!("kube-system/{POD}"), "")["metadata"]["labels"] =
        json!({"pooldeck/run": "5"});
    cluster.before("Traffic", |cluster| {
        assert_eq!(
            cluster.get("Pod", POD).unwrap()["metadata"]["labels"]["pooldeck/run"],
            "7"
        );
    });
    cluster.execute(&smoke_test()).assert_done();
}

#[test]
fn does_not_wait_for_coredns_on_a_dead_node() {
    // The second replica is on a dead node, or is still starting.
    for (containers_ready, is_tested) in [("True", true), ("False", false)] {
        let mut cluster = Cluster::new();
        add_coredns(&mut cluster, NODE, "True", "True");
        add_coredns(&mut cluster, "s09", containers_ready, "False");
        let outcome = cluster.apply(&smoke_test().with("LOCAL_PEER", "1"));
        assert_eq!(cluster.requested("Traffic"), is_tested, "{outcome:#?}");
    }
}

#[test]
fn mirror_pod_of_another_node_does_not_pass_for_the_test_pod() {
    let mut cluster = pool();
    let forged = cluster.add_pod(&format!("kube-system/{POD}"), "");
    forged["metadata"]["labels"] = json!({"pooldeck/run": "7"});
    forged["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "1"});
    forged["spec"]["nodeName"] = "s02".into();

    cluster.before("Traffic", |cluster| {
        assert_eq!(cluster.get("Pod", POD).unwrap()["spec"]["nodeName"], NODE);
    });
    cluster.execute(&smoke_test()).assert_done();
}

#[test]
fn failure_does_not_quote_the_termination_message_of_a_users_pod() {
    let mut cluster = failing("Traffic", 11);
    let terminated = json!({"exitCode": 1, "message": "password=hunter2"});
    let container = json!({"name": "a", "image": "a", "imageID": "", "ready": false, "restartCount": 1, "lastState": {"terminated": terminated}});
    cluster.add_pod("shop/page-1", "Deployment/page")["status"] =
        json!({"phase": "Running", "containerStatuses": [container]});

    let outcome = cluster.execute(&smoke_test());
    assert!(!format!("{:?}", outcome.error()).contains("hunter2"));
}
