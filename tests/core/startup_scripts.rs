//! Tests the scripts that wait for a new node against a fake kubectl and a fake clock.

use std::process::Command;

use pooldeck::model::{Diagnostic, ErrorKind, script_output::diagnose};

/// Answers with the variables that a test sets. `sleep` advances the clock by five seconds.
const FAKES: &str = r#"
POOLDECK_NODE=s07 POOLDECK_MACHINE_ID=m POOLDECK_POOL=web POOLDECK_RUN=7 POOLDECK_ROLE=control-plane POOLDECK_CNI=flannel
POOLDECK_SMOKE_IMAGE=busybox POOLDECK_HOLDER=me POOLDECK_NODES=s07 POOLDECK_VERSION=v1 POOLDECK_DEADLINE=900
ready='False container runtime network not ready: NetworkPluginNotReady' pod_row='' event_row='' set_row='' rejected='' members='node s07 v1 True'
webhook='Internal error occurred: failed calling webhook "pods.example.org"'
: >clock
: >calls
sleep() { seq 5 >>clock; }
uptime_seconds() { wc -l <clock; }
kubectl() { false; }
k() {
    say "$*" >>calls
    case $* in
        ${rejected:-none}) say "Error from server: $webhook" >&2; return 1 ;;
        *'get node '*pooldeck/managed*) ;;
        *'get node '*go-template*) say 'm 10.0.0.7 v1 true False' ;;
        *'get node '*machineID*) say m ;;
        *'get node '*'"Ready"'*) say "$ready" ;;
        *'get node '*unschedulable*) say s07// ;;
        *'get nodes,deployments'*) say "$members" ;;
        *'get pods'*restartCount*) [ -z "$pod_row" ] || say "kube-flannel flannel-1 u|Pending||False|$pod_row" ;;
        *'get pod pooldeck-smoke'*) say "${smoke_pod:-}" ;;
        *'get daemonsets'*) say "$set_row" ;;
        *'get events'*FailedCreate*) say "Error creating: $webhook" ;;
        *'get events'*sort-by*) say "$event_row" ;;
        *ReplicaFailure*) say 'exceeded quota: pods' ;;
        *' wait '*) return 1 ;;
    esac
}
"#;

struct Attempt {
    error: Diagnostic,
    seconds: usize,
    /// The arguments of each kubectl call.
    calls: String,
}

/// Runs the `apply` of a step after the shell commands in `setup`.
fn apply(step: &str, setup: &str) -> Attempt {
    let directory = tempfile::tempdir().unwrap();
    let source = |name| pooldeck::steps::source(name).unwrap();
    let libraries = ["lib", "rollout-lib", "startup-lib", "labels-lib"]
        .map(source)
        .join("\n");
    let step = source(step);
    let script = format!("exec 2>&1\n{libraries}\n{FAKES}\n{step}\n{setup}\nset -e\napply");
    let output = Command::new("sh")
        .args(["-c", &script])
        .current_dir(&directory)
        .output()
        .unwrap();
    let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
    Attempt {
        error: diagnose(&String::from_utf8(output.stdout).unwrap()),
        seconds: read("clock").lines().count(),
        calls: read("calls"),
    }
}

#[test]
fn starting_pod_extends_the_wait() {
    for step in ["await-ready", "smoke-test", "verify-pool"] {
        for setup in [
            "pod_row='PodInitializing|0|' event_row='Normal Pulling'",
            "pod_row='ContainerCreating|0|'",
            "pod_row='|0|2026-01-01' event_row='Warning Unhealthy'",
        ] {
            let Attempt { error, .. } = apply(step, setup);
            assert_eq!(error.kind, ErrorKind::InProgress, "{step} {setup}: {error}");
        }
    }
}

#[test]
fn stalled_node_times_out_with_a_hint_for_its_cause() {
    for (setup, hint) in [
        (
            "pod_row='ImagePullBackOff|0|' event_row='Normal BackOff'",
            "registry",
        ),
        ("pod_row='CrashLoopBackOff|1|'", "logs flannel-1"),
        ("pod_row='|4|' event_row='Normal Started'", "logs flannel-1"),
        (
            "pod_row='ContainerCreating|0|' event_row='Warning FailedMount'",
            "describe pod flannel-1",
        ),
        (
            "pod_row='ContainerCreating|0|' ready='False container runtime is down'",
            "journalctl -u containerd",
        ),
        ("", "tolerations"),
    ] {
        let Attempt { error, seconds, .. } = apply("await-ready", setup);
        assert_eq!(
            (error.kind, seconds),
            (ErrorKind::Timeout, 120),
            "{setup}: {error}"
        );
        assert!(
            error.hint.as_ref().unwrap().contains(hint),
            "{setup}: {error}"
        );
    }
}

#[test]
fn rejected_daemon_set_is_quoted_early_and_woken_from_its_backoff() {
    let Attempt {
        error,
        seconds,
        calls,
    } = apply("await-ready", "set_row='kube-flannel ds 3 4 true'");
    assert_eq!((error.kind, seconds), (ErrorKind::Timeout, 30));
    assert!(error.cause.unwrap().contains("pods.example.org"));
    assert!(error.hint.unwrap().contains("webhook"));
    assert!(calls.contains("annotate daemonset ds"));

    // The event is outdated if the DaemonSet has all its pods.
    let Attempt { error, .. } = apply("await-ready", "set_row='kube-flannel ds 4 4 true'");
    assert!(!error.to_string().contains("webhook"), "{error}");
}

#[test]
fn lost_node_and_wrong_members_are_not_timeouts() {
    for (step, setup) in [
        ("await-ready", "ready=Unknown pod_row='|0|'"),
        ("smoke-test", "ready=Unknown pod_row='|0|'"),
        ("verify-pool", "members='node other v1 True'"),
    ] {
        let Attempt { error, .. } = apply(step, setup);
        assert_eq!(error.kind, ErrorKind::StepFailed, "{step}: {error}");
    }
}

#[test]
fn rejected_pods_are_quoted_in_a_timeout() {
    for (step, setup, cause) in [
        ("smoke-test", "rejected='* create *'", "pods.example.org"),
        ("verify-pool", "", "exceeded quota"),
    ] {
        let Attempt { error, .. } = apply(step, setup);
        assert_eq!(error.kind, ErrorKind::Timeout, "{error}");
        assert!(error.summary().contains(cause), "{error}");
    }
}

#[test]
fn smoke_test_keeps_the_starting_pod_of_its_previous_attempt() {
    let setup = "rejected='* create *' smoke_pod='7 Pending' pod_row='ContainerCreating|0|'";
    let Attempt { error, calls, .. } = apply("smoke-test", setup);
    assert_eq!(error.kind, ErrorKind::InProgress);
    assert!(!calls.contains("delete"));
}

#[test]
fn rejected_write_quotes_the_api_server() {
    for (step, setup, message) in [
        ("cordon", "rejected='patch *'", "failed to cordon the node"),
        (
            "await-ready",
            "rejected='patch *' POOLDECK_LABELS=rack=a",
            "failed to label the node",
        ),
        (
            "drain",
            "rejected='annotate *'",
            "failed to record the start of the drain",
        ),
        (
            "remove-node",
            "rejected='delete *'",
            "failed to delete the node",
        ),
    ] {
        let Attempt { error, .. } = apply(step, setup);
        assert_eq!(error.message, message);
        assert!(error.cause.unwrap().contains("pods.example.org"), "{step}");
        assert!(error.hint.unwrap().contains("webhook"), "{step}");
    }
}
