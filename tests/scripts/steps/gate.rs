//! `gate.sh`: the conditions that hold back the next batch of a run.

use pooldeck_model::{cluster::unavailable_workload::UnavailableWorkload, pool::gate::Gate};
use serde_json::{Value, json};

use crate::{
    fakes::System,
    harness::{FaultSearch, Host, Reply, Step},
};

const LONGHORN: &str =
    "volumes.longhorn.io -n longhorn-system --for jsonpath={.status.robustness}!=degraded";

pub fn gate(gates: &[&str]) -> Step {
    let records = gates.iter().map(|text| {
        let gate: Gate = text.parse().unwrap();
        gate.record().to_owned()
    });
    Step::new("gate")
        .with("GATES", &records.collect::<Vec<_>>().join("\n"))
        .with("WORKLOAD_GATE", "1")
        .with("BATCH", "s02")
        .with("LIMIT", "60")
}

fn volume(name: &str, status: &Value) -> Value {
    let metadata = json!({"namespace": "longhorn-system", "name": name, "labels": {"tier": "db"}});
    json!({"kind": "Volume", "metadata": metadata, "status": status})
}

fn pod(name: &str, ready: &[bool]) -> Value {
    let containers: Vec<_> = ready.iter().map(|ready| json!({"ready": ready})).collect();
    let metadata = json!({"namespace": "shop", "name": name});
    json!({"kind": "Pod", "metadata": metadata, "status": {"containerStatuses": containers}})
}

fn set_available(system: &mut System, available: u32) {
    system.cluster.add(json!({
        "kind": "Deployment",
        "metadata": {"namespace": "shop", "name": "page"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "page"}}},
        "status": {"availableReplicas": available},
    }));
}

fn host_with(objects: impl IntoIterator<Item = Value>) -> Host {
    let mut host = Host::new();
    host.system.cluster.objects.extend(objects);
    host
}

#[test]
fn opens_when_every_object_passes() {
    let healthy = volume(
        "data",
        &json!({"robustness": "healthy", "reason": "in sync"}),
    );
    let mut host = host_with([healthy, pod("page", &[true])]);
    let step = gate(&[
        LONGHORN,
        "volume/data -n longhorn-system --for jsonpath={.status.robustness}=healthy",
        "volume -l tier=db --for jsonpath={.status.reason}!=rebuilding",
        "pod --for jsonpath={.status.containerStatuses[*].ready}!=false",
        "node --for condition=Ready",
    ]);
    host.execute(&step).assert_done();
}

#[test]
fn stays_closed_while_one_object_fails() {
    let healthy = volume("a", &json!({"robustness": "healthy"}));
    for (status, reason) in [
        (json!({"robustness": "degraded"}), "/b (degraded)"),
        (json!({}), "/b ({.status.robustness} is not set)"),
    ] {
        let mut host = host_with([healthy.clone(), volume("b", &status)]);
        host.execute(&gate(&[LONGHORN])).assert_stopped(reason);
    }
}

#[test]
fn documented_longhorn_gate_opens_only_for_healthy_volumes() {
    let guide = include_str!("../../../docs/guides/patching.md");
    let gates: Vec<_> = guide
        .lines()
        .filter(|line| line.starts_with("volumes.longhorn.io"))
        .collect();

    for robustness in ["healthy", "degraded", "faulted", "unknown"] {
        let mut host = host_with([
            volume("a", &json!({"robustness": "healthy"})),
            volume("b", &json!({"robustness": robustness})),
        ]);
        let is_open = host.execute(&gate(&gates)).is_done();
        assert_eq!(is_open, robustness == "healthy", "{robustness}");
    }
}

#[test]
fn stays_closed_if_nothing_matches() {
    let mut host = host_with([volume("data", &json!({"robustness": "degraded"}))]);
    for (selection, reason) in [
        ("volume -n longhorn", "(not found in namespace longhorn)"),
        ("volume -l tier=bd", "(not found with labels tier=bd)"),
        ("volume/date", "/date (not found)"),
    ] {
        for comparison in ["!=degraded", "=healthy"] {
            let text = format!("{selection} --for jsonpath={{.status.robustness}}{comparison}");
            host.execute(&gate(&[&text])).assert_stopped(reason);
        }
    }
}

#[test]
fn stays_closed_if_a_path_has_several_values() {
    for ready in [[false, false], [true, false], [true, true]] {
        let mut host = host_with([pod("page", &ready)]);
        for comparison in ["!=false", "=true"] {
            let text =
                format!("pod --for jsonpath={{.status.containerStatuses[*].ready}}{comparison}");
            host.execute(&gate(&[&text])).assert_stopped("has 2 values");
        }
    }
}

#[test]
fn stays_closed_if_a_value_is_not_plain() {
    for (value, reason) in [
        (json!(["degraded"]), "is a list or an object"),
        (json!({"state": "degraded"}), "is a list or an object"),
        (json!("unknown\ndegraded"), "has several lines"),
    ] {
        let mut host = host_with([volume("data", &json!({"robustness": value}))]);
        host.execute(&gate(&[LONGHORN])).assert_stopped(reason);
    }
}

#[test]
fn waits_for_the_pods_that_were_available_at_the_previous_gate() {
    let mut host = Host::new();
    set_available(&mut host.system, 2);
    host.execute(&gate(&[])).assert_done();

    let second = gate(&[]).with("STEP", "2");
    set_available(&mut host.system, 1);
    let outcome = host.execute(&second);
    outcome.assert_stopped("shop/Deployment/page (1 of 2 pods available)");
    set_available(&mut host.system, 2);
    host.execute(&second).assert_done();
}

#[test]
fn no_failed_call_opens_a_closed_gate() {
    let degraded = volume("data", &json!({"robustness": "degraded"}));
    for gates in [&[LONGHORN][..], &[]] {
        let mut host = Host::new();
        set_available(&mut host.system, 3);
        host.execute(&gate(&[])).assert_done();
        if gates.is_empty() {
            set_available(&mut host.system, 1);
        } else {
            host.system.cluster.add(degraded.clone());
        }
        FaultSearch::new(host, [gate(gates).with("STEP", "2").with("LIMIT", "31")]).run_refused();
    }
}

#[test]
fn records_the_available_pods_after_any_fault() {
    let mut host = host_with([volume("data", &json!({"robustness": "healthy"}))]);
    set_available(&mut host.system, 3);
    FaultSearch::new(host, [gate(&[LONGHORN])])
        .when_done(|host| {
            // The search repeats the step in the same run, or in the next one.
            let record = ["pooldeck-gate-run-8", "pooldeck-gate-run-7"]
                .into_iter()
                .find_map(|name| host.system.cluster.get("ConfigMap", name));
            let available = &record.unwrap()["data"]["available"];
            assert_eq!(available, "shop/Deployment/page 3 3\n");
        })
        .run();
}

#[test]
fn job_gate_opens_only_after_its_job_has_succeeded() {
    let step = gate(&["job --from cronjob/smoke -n shop"]);
    for (condition, opens) in [("Complete", true), ("Failed", false), ("Suspended", false)] {
        let mut host = Host::new();
        host.fake(move |call, system, _| {
            let position = call.args.iter().position(|arg| arg == "job");
            let name = &call.args[position.filter(|_| call.has("create"))? + 1];
            let since = system.clock.now();
            system.cluster.add(json!({
                "kind": "Job",
                "metadata": {"namespace": "shop", "name": name},
                "status": {"conditions": [{"type": condition, "status": "True", "lastTransitionTime": since}]},
            }));
            Some(Reply::ok())
        });
        let outcome = host.execute(&step);
        assert_eq!(outcome.is_done(), opens, "{}", outcome.output);
    }
}

/// Returns a host on which `shop/page` had three pods at the first gate, and has `available` now.
fn after_drain(available: u32) -> Host {
    let mut host = Host::new();
    set_available(&mut host.system, 3);
    host.execute(&gate(&[])).assert_done();
    set_available(&mut host.system, available);
    host
}

/// Executes the final check, and returns the workloads in its last result.
pub fn final_result(host: &mut Host, predicted: &str) -> Vec<UnavailableWorkload> {
    let step = gate(&[]).with("STEP", "9").with("FINAL", "1");
    let outcome = host.execute(&step.with("PREDICTED_LOSSES", predicted));
    outcome.assert_done();
    let mut lines = outcome.output.lines().rev();
    let result = lines.find_map(|line| line.strip_prefix("::result:: "));
    serde_json::from_str(result.unwrap()).unwrap()
}

#[test]
fn gate_keeps_its_record_while_a_start_passes_its_run() {
    let mut host = after_drain(2);
    host.execute(&Step::new("uncordon-pool").with("RUN", "8"))
        .assert_done();
    let final_check = gate(&[]).with("RUN", "8").with("FINAL", "1");
    host.execute(&final_check.with("PASSED_RUNS", "7"))
        .assert_done();

    host.execute(&gate(&[]).with("STEP", "5"))
        .assert_stopped("2 of 3 pods available");
}

#[test]
fn final_check_deletes_only_the_records_of_ended_runs() {
    let mut host = after_drain(3);
    let names = [
        ("pooldeck-gate-run-3", false),
        ("pooldeck-gate-run-4", false),
        ("pooldeck-gate-run-5", true),
        ("pooldeck-gate-run-10", true),
        ("pooldeck-gate-run-x", true),
        ("coredns", true),
    ];
    for (name, _) in names {
        let metadata = json!({"namespace": "kube-system", "name": name});
        let object = json!({"kind": "ConfigMap", "metadata": metadata});
        host.system.cluster.add(object);
    }

    let step = gate(&[]).with("FINAL", "1").with("PASSED_RUNS", "5 44");
    host.execute(&step.with("STEP", "9")).assert_done();
    for (name, stays) in names {
        let exists = host.system.cluster.get("ConfigMap", name).is_some();
        assert_eq!(exists, stays, "{name}");
    }
}

#[test]
fn final_check_deletes_the_drain_records_of_a_cancelled_run() {
    let mut host = after_drain(3);
    let (cancelled, paused) = ("3", "5");
    for (run, node) in [(cancelled, "s01"), (paused, "s02")] {
        let gate_state =
            json!({"namespace": "kube-system", "name": format!("pooldeck-gate-run-{run}")});
        let drain_record = json!({
            "namespace": "kube-system",
            "name": format!("pooldeck-drain-{node}"),
            "labels": {"pooldeck/drain": run},
        });
        for metadata in [gate_state, drain_record] {
            let object = json!({"kind": "ConfigMap", "metadata": metadata});
            host.system.cluster.add(object);
        }
    }

    let step = gate(&[]).with("FINAL", "1").with("PASSED_RUNS", paused);
    host.execute(&step.with("STEP", "9")).assert_done();

    let exists = |name| host.system.cluster.get("ConfigMap", name).is_some();
    assert!(!exists("pooldeck-drain-s01"));
    assert!(exists("pooldeck-drain-s02"));
}

#[test]
fn final_check_names_a_lost_workload_and_its_reason() {
    let mut host = after_drain(0);
    let container = json!({"ready": false, "state": {"waiting": {"reason": "ImagePullBackOff"}}});
    host.system.cluster.objects.extend([
        json!({
            "kind": "Pod",
            "metadata": {
                "namespace": "shop", "name": "page-1", "uid": "u1", "labels": {"pod-template-hash": "77"},
                "ownerReferences": [{"controller": true, "kind": "ReplicaSet", "name": "page-77"}],
            },
            "spec": {"nodeName": "s03"},
            "status": {"phase": "Pending", "containerStatuses": [container]},
        }),
        json!({
            "kind": "Event",
            "metadata": {"namespace": "shop", "name": "event"},
            "involvedObject": {"uid": "u1"},
            "type": "Warning",
            "reason": "Failed",
            "message": "Failed to pull image \"shop:1\": not found",
        }),
    ]);
    let [workload] = &final_result(&mut host, "")[..] else {
        panic!("expected one workload");
    };
    assert!(workload.failing, "{workload}");
    assert_eq!(
        workload.to_string(),
        "shop/Deployment/page has 0 of 3 pods available: pod page-1 on s03 cannot pull its image: \
         Failed to pull image 'shop:1': not found"
    );
}

#[test]
fn final_check_accepts_only_as_many_losses_as_were_predicted() {
    let predicted = "shop/Deployment/page=1";
    assert_eq!(final_result(&mut after_drain(2), predicted), []);
    assert_eq!(final_result(&mut after_drain(1), predicted)[0].needed, 2);
}

#[test]
fn final_check_without_a_record_expects_every_pod() {
    for (available, missing) in [(3, 0), (1, 1)] {
        let mut host = after_drain(available);
        host.system
            .cluster
            .objects
            .retain(|object| object["kind"] != "ConfigMap");
        assert_eq!(final_result(&mut host, "").len(), missing);
    }
}

#[test]
fn final_check_without_a_record_notices_a_pod_that_was_briefly_ready() {
    let mut host = after_drain(3);
    (host.system.cluster.objects).retain(|object| object["kind"] != "ConfigMap");
    host.fake(|call, system, _| {
        if call.matches("sleep") {
            set_available(system, 1);
        }
        None
    });
    assert_eq!(final_result(&mut host, "").len(), 1);
}

#[test]
fn final_check_remembers_a_loss_that_a_forced_gate_let_pass() {
    let mut host = after_drain(1);
    host.execute(&gate(&[]).with("STEP", "2").with("FORCED", "1"))
        .assert_done();
    assert_eq!(final_result(&mut host, "")[0].needed, 3);
}

#[test]
fn daemon_pod_on_a_skipped_node_closes_no_gate() {
    let set_available = |host: &mut Host, available: u32| {
        host.system.cluster.add(json!({
            "kind": "DaemonSet",
            "metadata": {"namespace": "shop", "name": "agent"},
            "status": {"desiredNumberScheduled": 3, "numberAvailable": available},
        }));
    };
    let mut host = Host::new();
    set_available(&mut host, 3);
    host.execute(&gate(&[])).assert_done();
    set_available(&mut host, 2);
    let owners = json!([{"kind": "DaemonSet", "name": "agent"}]);
    host.system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": "shop", "name": "agent-1", "ownerReferences": owners},
        "spec": {"nodeName": "s09"},
        "status": {"conditions": [{"type": "Ready", "status": "False"}]},
    }));
    let second = || gate(&[]).with("STEP", "2");
    host.execute(&second())
        .assert_stopped("shop/DaemonSet/agent");
    let mut misscheduled = Host::new();
    set_available(&mut misscheduled, 3);
    misscheduled.execute(&gate(&[])).assert_done();
    set_available(&mut misscheduled, 2);
    let cluster = &mut misscheduled.system.cluster;
    cluster.add(host.system.cluster.get("Pod", "agent-1").unwrap().clone());
    cluster.get_mut("DaemonSet", "agent").unwrap()["status"]["numberMisscheduled"] = json!(1);
    let skipping = second().with("SKIPPED", "s09");
    misscheduled
        .execute(&skipping)
        .assert_stopped("shop/DaemonSet/agent");
    host.execute(&skipping).assert_done();
}

#[test]
fn waits_for_the_pods_of_an_operator_until_it_no_longer_wants_them() {
    let instances =
        [1, 2, 3].map(|number| super::drain::pod(&format!("db/pg-{number} volume Cluster pg")));
    let mut host = host_with(instances);
    host.reply(
        "api-resources",
        Reply::lines(["clusters postgresql.cnpg.io/v1 true Cluster"]),
    );
    let cluster = |size: u32| json!({"kind": "Cluster", "metadata": {"namespace": "db", "name": "pg"}, "spec": {"instances": size}});
    let inspect = |host: &mut Host| {
        let commands = "workload=db/Cluster/pg; inspect_workload";
        host.shell(&Step::new("inspect-control-plane"), commands)
            .text
    };
    host.system.cluster.add(cluster(3));
    host.execute(&gate(&[])).assert_done();

    let second = gate(&[]).with("STEP", "2");
    host.system.cluster.remove("Pod", "pg-1");
    host.execute(&second)
        .assert_stopped("db/Cluster/pg (2 of 3 pods available");
    assert_eq!(inspect(&mut host).trim(), "3 2");

    host.system.cluster.add(cluster(2));
    host.execute(&second).assert_done();
    assert_eq!(inspect(&mut host).trim(), "2 2");
}

#[test]
fn waits_for_the_budget_of_an_operator_unless_it_has_disappeared() {
    let budget = |healthy: u32| {
        json!({
            "kind": "PodDisruptionBudget",
            "metadata": {"namespace": "db", "name": "primary", "ownerReferences": [{"kind": "Cluster"}]},
            "status": {"expectedPods": healthy, "desiredHealthy": 1, "currentHealthy": healthy},
        })
    };
    let mut host = host_with([budget(1)]);
    host.execute(&gate(&[])).assert_done();

    let second = gate(&[]).with("STEP", "2");
    host.system.cluster.add(budget(0));
    host.execute(&second)
        .assert_stopped("db/PodDisruptionBudget/primary (0 of 1");
    host.system.cluster.remove("PodDisruptionBudget", "primary");
    host.execute(&second).assert_done();
}

#[test]
fn final_check_names_a_closed_gate() {
    let mut host = host_with([volume("data", &json!({"robustness": "degraded"}))]);
    let outcome = host.execute(&gate(&[LONGHORN]).with("FINAL", "1"));
    outcome.assert_done();
    let expected = r#"::result:: [{"gate":"volumes.longhorn.io/data (degraded)"}]"#;
    assert!(outcome.output.contains(expected), "{}", outcome.output);
}
