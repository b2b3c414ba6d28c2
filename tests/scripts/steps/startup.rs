//! The steps that wait for a new node's pods, and how steps report a write that the API server rejects.

use pooldeck_model::{Diagnostic, ErrorKind, ScriptVerb, script::script_output::diagnose};
use serde_json::{Value, json};

use crate::{
    fakes::{ADDRESS, MACHINE_ID, NODE},
    harness::{Host, Reply, Step},
};

const WEBHOOK: &str = r#"Internal error occurred: failed calling webhook "pods.example.org""#;
const NO_NETWORK: &str = "container runtime network not ready: NetworkPluginNotReady";

/// Returns a host whose node waits for its CNI. Each `sleep` takes 30 seconds.
fn new_node() -> Host {
    let mut host = Host::new();
    set_ready(&mut host, "False", NO_NETWORK);
    let summary = format!("{MACHINE_ID} {ADDRESS} v1 true False");
    host.reply("get node go-template= pooldeck/joined", Reply::out(summary));
    host.reply("get node go-template= pooldeck/managed", Reply::ok());
    host.reply("get nodes,deployments", Reply::lines(["node s01 v1 True"]));
    host.reply("kubectl wait --for=", Reply::status(false));
    host.reply("kubectl create --validate=false", Reply::ok());
    host.fake(|call, system, root| {
        (call.program == "sleep").then(|| {
            system.clock.advance(30, root);
            Reply::ok()
        })
    });
    host
}

fn set_ready(host: &mut Host, status: &str, message: &str) {
    let node = host.system.cluster.get_mut("Node", NODE).unwrap();
    node["status"]["conditions"] = json!([{"type": "Ready", "status": status, "message": message}]);
}

/// Makes an admission webhook reject every kubectl call with this verb.
fn reject(host: &mut Host, verb: &'static str) {
    let error = format!("Error from server: {WEBHOOK}");
    host.fake(move |call, _, _| call.has(verb).then(|| Reply::error(&error)));
}

/// Returns the status of a container that is waiting for this reason.
fn waiting(reason: &str, restarts: u32) -> Value {
    json!({"ready": false, "restartCount": restarts, "state": {"waiting": {"reason": reason}}})
}

/// Adds the pod that `step` waits for. `event` is `TYPE REASON`, or empty.
fn add_pod(host: &mut Host, step: &str, container: &Value, event: &str) {
    let (namespace, name) = match step {
        "await-ready" => ("kube-flannel", "flannel-1"),
        "smoke-test" => ("kube-system", "pooldeck-smoke-s01"),
        _ => ("kube-system", "coredns-1"),
    };
    let labels = json!({"k8s-app": "kube-dns", "pooldeck/run": "7"});
    host.system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": "u1", "labels": labels},
        "spec": {"nodeName": NODE, "hostNetwork": step == "await-ready"},
        "status": {"phase": "Pending", "containerStatuses": [container]},
    }));
    if let Some((severity, reason)) = event.split_once(' ') {
        host.system.cluster.add(json!({
            "kind": "Event",
            "metadata": {"namespace": namespace, "name": "event"},
            "involvedObject": {"uid": "u1"},
            "type": severity,
            "reason": reason,
        }));
    }
}

/// Returns a new node, and a CNI that wants four pods and was once refused one.
fn with_rejected_daemon_set(scheduled: u32) -> Host {
    let mut host = new_node();
    let metadata = json!({"namespace": "kube-flannel", "name": "ds"});
    host.system.cluster.objects.extend([
        json!({
            "kind": "DaemonSet",
            "metadata": metadata,
            "spec": {"template": {"spec": {"hostNetwork": true}}},
            "status": {"currentNumberScheduled": scheduled, "desiredNumberScheduled": 4},
        }),
        json!({
            "kind": "Event",
            "metadata": metadata,
            "involvedObject": {"kind": "DaemonSet", "name": "ds"},
            "reason": "FailedCreate",
            "message": format!("Error creating: {WEBHOOK}"),
        }),
    ]);
    host
}

/// Runs the `apply` of a step. Returns its error, and how many seconds it took.
fn apply(host: &mut Host, step: &'static str) -> (Diagnostic, i64) {
    let step = Step::new(step)
        .with("ROLE", "control-plane")
        .with("CNI", "flannel")
        .with("SMOKE_IMAGE", "busybox")
        .with("LABELS", "rack=a")
        .with("NODES", NODE)
        .with("VERSION", "v1")
        .with("DEADLINE", "900");
    let started = host.system.clock.now();
    let output = host.run(&step, ScriptVerb::Apply);
    let elapsed = host.system.clock.now().duration_since(started);
    (diagnose(&output.text), elapsed.as_secs())
}

#[test]
fn starting_pod_extends_the_wait() {
    let probing = json!({"started": false, "state": {"running": {"startedAt": "2026-01-01"}}});
    for step in ["await-ready", "smoke-test", "verify-pool"] {
        for (container, event) in [
            (&waiting("PodInitializing", 0), "Normal Pulling"),
            (&waiting("ContainerCreating", 0), ""),
            (&probing, "Warning Unhealthy"),
        ] {
            let mut host = new_node();
            add_pod(&mut host, step, container, event);
            let (error, _) = apply(&mut host, step);
            assert_eq!(error.kind, ErrorKind::InProgress, "{step} {event}: {error}");
        }
    }
}

#[test]
fn stalled_node_times_out_with_a_hint_for_its_cause() {
    let assert_times_out = |mut host: Host, hint: &str| {
        let (error, seconds) = apply(&mut host, "await-ready");
        assert_eq!((error.kind, seconds), (ErrorKind::Timeout, 120), "{error}");
        assert!(error.hint.as_ref().unwrap().contains(hint), "{error}");
    };
    let creating = waiting("ContainerCreating", 0);
    for (container, event, hint) in [
        (
            &waiting("ImagePullBackOff", 0),
            "Normal BackOff",
            "registry",
        ),
        (&waiting("CrashLoopBackOff", 1), "", "logs flannel-1"),
        (&waiting("", 4), "Normal Started", "logs flannel-1"),
        (&creating, "Warning FailedMount", "describe pod flannel-1"),
    ] {
        let mut host = new_node();
        add_pod(&mut host, "await-ready", container, event);
        assert_times_out(host, hint);
    }

    let mut host = new_node();
    add_pod(&mut host, "await-ready", &creating, "");
    set_ready(&mut host, "False", "container runtime is down");
    assert_times_out(host, "journalctl -u containerd");

    assert_times_out(new_node(), "tolerations");
}

#[test]
fn scheduling_failure_is_the_cause_only_until_the_pod_has_a_node() {
    for (spec, is_cause) in [(json!({}), true), (json!({"nodeName": NODE}), false)] {
        let mut host = new_node();
        let pulling = waiting("ImagePullBackOff", 0);
        let event = "Warning FailedScheduling";
        add_pod(&mut host, "verify-pool", &pulling, event);
        host.system.cluster.get_mut("Pod", "coredns-1").unwrap()["spec"] = spec;
        let (error, _) = apply(&mut host, "verify-pool");
        assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
        let cause = error.cause.unwrap_or_default();
        assert_eq!(cause.contains("FailedScheduling"), is_cause, "{cause}");
    }
}

#[test]
fn unscheduled_coredns_replica_does_not_hide_the_one_that_is_stuck() {
    let mut host = new_node();
    host.system.cluster.objects.extend([
        json!({
            "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": "coredns-0", "uid": "u0", "labels": {"k8s-app": "kube-dns"}},
            "spec": {},
            "status": {"phase": "Pending"},
        }),
        json!({
            "kind": "Event",
            "metadata": {"namespace": "kube-system", "name": "unscheduled"},
            "involvedObject": {"uid": "u0"},
            "type": "Warning",
            "reason": "FailedScheduling",
        }),
    ]);
    let creating = waiting("ContainerCreating", 0);
    let event = "Warning FailedCreatePodSandBox";
    add_pod(&mut host, "verify-pool", &creating, event);

    let (error, _) = apply(&mut host, "verify-pool");

    let cause = error.cause.unwrap_or_default();
    assert!(cause.contains("FailedCreatePodSandBox"), "{cause}");
    assert!(!cause.contains("FailedScheduling"), "{cause}");
    assert!(error.hint.unwrap().contains("CNI plugins"));
}

#[test]
fn rejected_daemon_set_is_quoted_early_and_woken_from_its_backoff() {
    let mut host = with_rejected_daemon_set(3);
    let (error, seconds) = apply(&mut host, "await-ready");
    assert_eq!((error.kind, seconds), (ErrorKind::Timeout, 30));
    assert!(error.cause.unwrap().contains("pods.example.org"));
    assert!(error.hint.unwrap().contains("webhook"));
    assert!(host.called("annotate daemonset ds"));

    // The event is outdated if the DaemonSet has all its pods.
    let (error, _) = apply(&mut with_rejected_daemon_set(4), "await-ready");
    assert!(!error.to_string().contains("webhook"), "{error}");
}

#[test]
fn lost_node_and_wrong_members_are_not_timeouts() {
    for (step, message) in [
        ("await-ready", "stopped responding"),
        ("smoke-test", "stopped responding"),
        ("verify-pool", "is not a member"),
    ] {
        let mut host = new_node();
        if step == "verify-pool" {
            host.reply("get nodes,deployments", Reply::lines(["node s02 v1 True"]));
        } else {
            set_ready(&mut host, "Unknown", "");
            add_pod(&mut host, step, &waiting("", 0), "");
        }
        let (error, _) = apply(&mut host, step);
        assert_eq!(error.kind, ErrorKind::StepFailed, "{step}: {error}");
        assert!(error.message.contains(message), "{step}: {error}");
    }
}

#[test]
fn rejected_pods_are_quoted_in_a_timeout() {
    for (step, cause) in [
        ("smoke-test", "pods.example.org"),
        ("verify-pool", "exceeded quota"),
    ] {
        let mut host = new_node();
        reject(&mut host, "create");
        host.system.cluster.add(json!({
            "kind": "Deployment",
            "metadata": {"namespace": "kube-system", "name": "coredns"},
            "status": {"conditions": [{"type": "ReplicaFailure", "message": "exceeded quota: pods"}]},
        }));
        let (error, _) = apply(&mut host, step);
        assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
        assert!(error.summary().contains(cause), "{error}");
    }
}

#[test]
fn smoke_test_keeps_the_starting_pod_of_its_previous_attempt() {
    let mut host = new_node();
    reject(&mut host, "create");
    add_pod(
        &mut host,
        "smoke-test",
        &waiting("ContainerCreating", 0),
        "",
    );
    let (error, _) = apply(&mut host, "smoke-test");
    assert_eq!(error.kind, ErrorKind::InProgress);
    assert!(!host.called("delete"));
}

#[test]
fn rejected_write_quotes_the_api_server() {
    for (step, verb, message) in [
        ("cordon", "patch", "failed to cordon the node"),
        ("await-ready", "patch", "failed to label the node"),
        (
            "drain",
            "annotate",
            "failed to record the start of the drain",
        ),
        ("remove-node", "delete", "failed to delete the node"),
    ] {
        let mut host = new_node();
        reject(&mut host, verb);
        let (error, _) = apply(&mut host, step);
        assert_eq!(error.message, message);
        assert!(error.cause.unwrap().contains("pods.example.org"), "{step}");
        assert!(error.hint.unwrap().contains("webhook"), "{step}");
    }
}

#[test]
fn node_test_waits_for_the_system_pods_before_it_starts_a_pod() {
    let mut host = new_node();
    set_ready(&mut host, "True", "");
    add_pod(
        &mut host,
        "await-ready",
        &waiting("CrashLoopBackOff", 3),
        "",
    );
    let pod = host.system.cluster.get_mut("Pod", "flannel-1").unwrap();
    pod["metadata"]["labels"] = json!({"app": "flannel"});
    let step = Step::new("smoke-test").with("SYSTEM_PODS", "1");
    let error = diagnose(&host.run(&step, ScriptVerb::Apply).text);
    assert_eq!(error.message, "pod kube-flannel/flannel-1 is not Ready");
    assert!(!host.called("kubectl create"));
}

#[test]
fn node_test_does_not_wait_for_coredns_on_a_dead_node() {
    // The second replica is on a dead node, or is still starting.
    for (containers_ready, is_tested) in [("True", true), ("False", false)] {
        let mut host = new_node();
        host.reply("kubectl wait --for= pod/pooldeck-smoke", Reply::ok());
        host.reply("kubectl exec", Reply::ok());
        for (node, containers, ready) in
            [(NODE, "True", "True"), ("s09", containers_ready, "False")]
        {
            let conditions = json!([{"type": "ContainersReady", "status": containers}, {"type": "Ready", "status": ready}]);
            host.system.cluster.add(json!({
                "kind": "Pod",
                "metadata": {"namespace": "kube-system", "name": format!("coredns-{node}"), "labels": {"k8s-app": "kube-dns"}},
                "spec": {"nodeName": node},
                "status": {"phase": "Running", "podIP": "10.244.0.2", "conditions": conditions},
            }));
        }
        let step = Step::new("smoke-test")
            .with("LOCAL_PEER", "1")
            .with("ROLE", "control-plane")
            .with("SMOKE_IMAGE", "busybox");
        let output = host.run(&step, ScriptVerb::Apply).text;
        assert_eq!(host.called("kubectl exec"), is_tested, "{output}");
    }
}

#[test]
fn command_in_a_hint_quotes_the_names_from_the_cluster() {
    let commands = r#"as_command kubectl -n shop logs 'x$(id)' "it's" '' 'a`b'"#;
    let output = Host::new().shell(&Step::new("await-pods"), commands);
    assert_eq!(
        output.text,
        r"`kubectl -n shop logs 'x$(id)' 'it'\''s' '' 'a?b'`"
    );
}
