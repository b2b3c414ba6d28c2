//! `cordon-pool.sh`, `uncordon-pool.sh` and the final check: the pods that do not return after a shutdown.

use pooldeck_model::{
    cluster::unavailable_workload::UnavailableWorkload,
    script::script_output::{RecordTag, records},
};
use serde_json::{Value, json};

use super::gate::gate;
use crate::{
    fakes::NODE,
    harness::{FaultSearch, Host, Reply, Step},
};

/// The fake server boots at midnight.
const BEFORE_BOOT: &str = "2025-12-31T23:59:50Z";
const AFTER_BOOT: &str = "2026-01-01T00:00:40Z";

fn running() -> Value {
    json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})
}

/// Returns the status of a pod whose container ended at one time, which the kubelet reported at another.
fn ended(phase: &str, reason: &str, ended_at: &str, reported_at: &str) -> Value {
    json!({
        "phase": phase,
        "conditions": [{"type": "ContainersReady", "status": "False", "lastTransitionTime": reported_at}],
        "containerStatuses": [{"state": {"terminated": {"reason": reason, "finishedAt": ended_at}}}],
    })
}

fn set_pod(host: &mut Host, name: &str, job: Option<&str>, status: &Value) {
    let owners =
        Vec::from_iter(job.map(|job| json!({"kind": "Job", "name": job, "controller": true})));
    host.system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": "ml", "name": name, "ownerReferences": owners},
        "spec": {"nodeName": NODE, "restartPolicy": "Never"},
        "status": status,
    }));
}

fn set_job(host: &mut Host, name: &str, status: &Value) {
    host.system.cluster.add(json!({
        "kind": "Job",
        "metadata": {"namespace": "ml", "name": name},
        "spec": {"parallelism": 1, "completions": 1},
        "status": status,
    }));
}

fn condition(name: &str) -> Value {
    json!({"conditions": [{"type": name, "status": "True"}]})
}

/// Returns a host whose cluster has these running pods, each with the name of its Job.
fn host(pods: &[(&str, Option<&str>)]) -> Host {
    let mut host = Host::new();
    host.system.cluster.get_mut("Node", NODE).unwrap()["spec"] = json!({"unschedulable": false});
    host.fake(|call, system, _| {
        let unschedulable = call.has("cordon");
        if !unschedulable && !call.has("uncordon") {
            return None;
        }
        system.cluster.get_mut("Node", NODE)?["spec"]["unschedulable"] = unschedulable.into();
        Some(Reply::ok())
    });
    // The fake takes the first operand after `nodes` for a name.
    host.fake(|call, system, _| {
        let change = call.args.last().filter(|_| call.matches("label nodes"))?;
        let labels = match change.as_str() {
            "pooldeck/shutdown=cordoned" => json!({"pooldeck/shutdown": "cordoned"}),
            "pooldeck/shutdown-" => json!({}),
            _ => return Some(Reply::ok()),
        };
        system.cluster.get_mut("Node", NODE)?["metadata"]["labels"] = labels;
        Some(Reply::ok())
    });

    for (name, job) in pods {
        set_pod(&mut host, name, *job, &running());
    }
    host
}

fn final_check() -> Step {
    gate(&[]).with("FINAL", "1").with("STEP", "2")
}

/// Runs the last steps of a start, and returns the workloads in its result with their reasons.
fn start(host: &mut Host) -> Vec<(String, String)> {
    host.execute(&Step::new("uncordon-pool")).assert_done();
    let outcome = host.execute(&final_check());
    outcome.assert_done();

    let record = records(&outcome.output, RecordTag::Result).last().unwrap();
    let workloads: Vec<UnavailableWorkload> = serde_json::from_str(record).unwrap();
    let named = workloads.into_iter();
    named.map(|found| (found.workload, found.reason)).collect()
}

#[track_caller]
fn assert_named(found: &[(String, String)], expected: &[(&str, &str)]) {
    let matches = found
        .iter()
        .zip(expected)
        .all(|(found, expected)| found.0 == expected.0 && found.1.contains(expected.1));
    assert!(matches && found.len() == expected.len(), "{found:#?}");
}

#[test]
fn start_names_the_bare_pods_that_did_not_return() {
    let names = ["back", "completed", "deleted", "failed", "finished"];
    let mut host = host(&names.map(|name| (name, None)));
    let failed = ended("Failed", "ContainerStatusUnknown", "", AFTER_BOOT);
    set_pod(&mut host, "failed-earlier", None, &failed);
    host.execute(&Step::new("cordon-pool")).assert_done();

    host.system.cluster.remove("Pod", "deleted");
    set_pod(&mut host, "failed", None, &failed);
    set_pod(
        &mut host,
        "completed",
        None,
        &ended("Succeeded", "Completed", BEFORE_BOOT, AFTER_BOOT),
    );
    // A running kubelet saw this one finish its work.
    let finished = ended(
        "Succeeded",
        "Completed",
        "2025-12-31T23:59:59Z",
        "2026-01-01T00:00:01Z",
    );
    set_pod(&mut host, "finished", None, &finished);

    assert_named(
        &start(&mut host),
        &[
            ("ml/Pod/completed", "exited with status 0"),
            ("ml/Pod/deleted", "was deleted"),
            ("ml/Pod/failed", "has failed"),
        ],
    );
}

#[test]
fn start_names_the_jobs_that_failed_or_count_interrupted_work() {
    let mut host = host(&[
        ("a", Some("completed")),
        ("b", Some("failed")),
        ("c", Some("retried")),
    ]);
    host.execute(&Step::new("cordon-pool")).assert_done();

    let failed = ended("Failed", "ContainerStatusUnknown", "", AFTER_BOOT);
    set_pod(
        &mut host,
        "a",
        Some("completed"),
        &ended("Succeeded", "Completed", BEFORE_BOOT, AFTER_BOOT),
    );
    set_job(&mut host, "completed", &condition("Complete"));
    set_pod(&mut host, "b", Some("failed"), &failed);
    set_job(&mut host, "failed", &condition("Failed"));
    set_pod(&mut host, "c", Some("retried"), &failed);
    set_job(&mut host, "retried", &json!({"ready": 1, "failed": 1}));

    assert_named(
        &start(&mut host),
        &[
            ("ml/Job/completed", "exited with status 0"),
            ("ml/Job/failed", "the Job failed"),
        ],
    );
}

#[test]
fn start_names_a_job_that_was_deleted_when_it_ended() {
    let mut host = host(&[("a", Some("expired"))]);
    host.execute(&Step::new("cordon-pool")).assert_done();

    host.system.cluster.remove("Pod", "a");
    assert_named(&start(&mut host), &[("ml/Job/expired", "was deleted")]);
}

#[test]
fn start_without_a_record_names_only_the_pods_that_the_outage_ended() {
    let mut host = host(&[("back", None)]);
    set_pod(
        &mut host,
        "lost",
        None,
        &ended("Failed", "Unknown", AFTER_BOOT, AFTER_BOOT),
    );
    set_pod(
        &mut host,
        "crashed",
        None,
        &ended("Failed", "Error", AFTER_BOOT, AFTER_BOOT),
    );
    set_pod(
        &mut host,
        "old",
        None,
        &ended("Failed", "Unknown", BEFORE_BOOT, BEFORE_BOOT),
    );
    assert_named(&start(&mut host), &[("ml/Pod/lost", "has failed")]);
}

#[test]
fn repeated_final_check_names_the_same_pods() {
    let mut host = host(&[("deleted", None)]);
    host.execute(&Step::new("cordon-pool")).assert_done();
    host.system.cluster.remove("Pod", "deleted");
    let named = start(&mut host);
    assert_named(&named, &[("ml/Pod/deleted", "was deleted")]);

    // The stored result expires.
    let mut clock = host.system.clock.clone();
    clock.advance(120, host.root());
    host.system.clock = clock;
    assert_eq!(start(&mut host), named);
}

#[test]
fn record_of_the_pods_survives_a_fault_at_any_call() {
    let steps = [Step::new("cordon-pool"), Step::new("uncordon-pool")];
    FaultSearch::new(host(&[("train", None)]), steps)
        .when_done(|host| {
            // The search repeats a step in the same run, or in the next one.
            let state = ["pooldeck-gate-run-7", "pooldeck-gate-run-8"]
                .into_iter()
                .find_map(|name| host.system.cluster.get("ConfigMap", name))
                .unwrap();
            assert_eq!(state["data"]["stopped"], "ml/Pod/train train ready\n");
        })
        .run();
}
