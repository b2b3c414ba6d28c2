//! The gates and the final check: the conditions that hold back the next batch of a run.

use pooldeck_cluster::api::{GateObjects, Write};
use pooldeck_model::cluster::unavailable_workload::UnavailableWorkload;
use pooldeck_planner::steps::ClusterStep;
use serde_json::{Value, json};

use crate::harness::{Cluster, FaultSearch, Request, Status, Step, controlled_by, metadata};

const VOLUMES: &str = "volumes.longhorn.io";
const LONGHORN: &str =
    "volumes.longhorn.io -n longhorn-system --for jsonpath={.status.robustness}!=degraded";

pub fn gate(gates: &[&str]) -> Step {
    Step::new(ClusterStep::Gate)
        .with("GATES", &gates.join("\n"))
        .with("WORKLOAD_GATE", "1")
        .with("BATCH", "s02")
        .with("LIMIT", "60")
}

fn second_gate() -> Step {
    gate(&[]).with("STEP", "2")
}

pub fn final_check() -> Step {
    gate(&[])
        .with("STEP", "9")
        .with("FINAL", "1")
        .with("LIMIT", "300")
}

/// Executes the final check, and returns the workloads in its result.
pub fn final_result(cluster: &mut Cluster, predicted: &str) -> Vec<UnavailableWorkload> {
    let outcome = cluster.execute(&final_check().with("PREDICTED_LOSSES", predicted));
    outcome.assert_done();
    outcome.workloads()
}

/// Sets the Longhorn volumes `a`, `b` and so on, each with the values at a gate's path.
fn set_volumes(cluster: &mut Cluster, volumes: &[&[Value]]) {
    let named = ('a'..)
        .zip(volumes)
        .map(|(name, values)| (name.to_string(), values.to_vec()));
    cluster
        .gate_objects
        .insert(VOLUMES.to_owned(), GateObjects::Found(named.collect()));
}

fn with_volumes(volumes: &[&[Value]]) -> Cluster {
    let mut cluster = Cluster::new();
    set_volumes(&mut cluster, volumes);
    cluster
}

fn set_available(cluster: &mut Cluster, available: u32) {
    cluster.add_deployment("shop/page", 3, available);
}

/// Returns a cluster in which `shop/page` had three pods at the first gate, and has `available` now.
fn after_drain(available: u32) -> Cluster {
    let mut cluster = Cluster::new();
    set_available(&mut cluster, 3);
    cluster.execute(&gate(&[])).assert_done();
    set_available(&mut cluster, available);
    cluster
}

#[test]
fn opens_when_every_object_passes() {
    for (value, condition) in [
        (json!("healthy"), "jsonpath={.status.robustness}=healthy"),
        (json!("in sync"), "jsonpath={.status.reason}!=rebuilding"),
        (json!(true), "jsonpath={.status.ready}=true"),
        (json!(3), "jsonpath={.status.replicas}=3"),
        (json!("True"), "condition=Ready"),
    ] {
        let text = format!("{VOLUMES} --for {condition}");
        let values = [value];
        with_volumes(&[&values, &values])
            .execute(&gate(&[&text]))
            .assert_done();
    }
}

#[test]
fn stays_closed_while_one_object_fails_or_has_no_plain_value() {
    for (values, reason) in [
        (vec![json!("degraded")], "/b (degraded)"),
        (vec![], "/b ({.status.robustness} is not set)"),
        (vec![json!("healthy"), json!("healthy")], "has 2 values"),
        (vec![json!(["degraded"])], "is a list or an object"),
        (vec![json!({"state": "degraded"})], "is a list or an object"),
        (vec![json!("unknown\ndegraded")], "has several lines"),
    ] {
        let mut cluster = with_volumes(&[&[json!("healthy")], &values]);
        cluster.execute(&gate(&[LONGHORN])).assert_stopped(reason);
    }
}

#[test]
fn documented_longhorn_gate_opens_only_for_healthy_volumes() {
    let guide = include_str!("../../../../docs/guides/patching.md");
    let gates: Vec<_> = guide
        .lines()
        .filter(|line| line.starts_with(VOLUMES))
        .collect();

    for robustness in ["healthy", "degraded", "faulted", "unknown"] {
        let mut cluster = with_volumes(&[&[json!("healthy")], &[json!(robustness)]]);
        let is_open = cluster.execute(&gate(&gates)).status == Status::Done;
        assert_eq!(is_open, robustness == "healthy", "{robustness}");
    }
}

#[test]
fn stays_closed_if_nothing_matches() {
    for (selection, reason) in [
        ("volume -n longhorn", "(not found in namespace longhorn)"),
        ("volume -l tier=bd", "(not found with labels tier=bd)"),
        ("volume/date", "/date (not found)"),
    ] {
        for comparison in ["!=degraded", "=healthy"] {
            let text = format!("{selection} --for jsonpath={{.status.robustness}}{comparison}");
            Cluster::new()
                .execute(&gate(&[&text]))
                .assert_stopped(reason);
        }
    }

    let mut cluster = Cluster::new();
    cluster.gate_objects.insert(
        VOLUMES.to_owned(),
        GateObjects::Invalid("no such type".to_owned()),
    );
    cluster
        .execute(&gate(&[LONGHORN]))
        .assert_stopped("no such type");
}

#[test]
fn waits_for_the_pods_that_were_available_at_the_previous_gate() {
    let mut cluster = Cluster::new();
    set_available(&mut cluster, 2);
    cluster.execute(&gate(&[])).assert_done();

    set_available(&mut cluster, 1);
    cluster
        .execute(&second_gate())
        .assert_stopped("shop/Deployment/page (1 of 2 pods available");
    set_available(&mut cluster, 2);
    cluster.execute(&second_gate()).assert_done();
}

#[test]
fn result_of_an_open_gate_expires() {
    let mut cluster = after_drain(3);
    cluster.execute(&second_gate()).assert_done();
    set_available(&mut cluster, 2);
    cluster.advance(61);
    cluster
        .execute(&second_gate())
        .assert_stopped("2 of 3 pods available");
}

#[test]
fn no_fault_opens_a_closed_gate() {
    let mut degraded = after_drain(3);
    set_volumes(&mut degraded, &[&[json!("degraded")]]);
    for (cluster, gates) in [(degraded, &[LONGHORN][..]), (after_drain(1), &[])] {
        FaultSearch::new(cluster, [gate(gates).with("STEP", "2")]).run_refused();
    }
}

#[test]
fn records_the_available_pods_after_any_fault() {
    let mut cluster = with_volumes(&[&[json!("healthy")]]);
    set_available(&mut cluster, 3);
    FaultSearch::new(cluster, [gate(&[LONGHORN])])
        .when_done(|cluster| {
            let state = cluster.get("ConfigMap", "pooldeck-gate-run-7").unwrap();
            assert_eq!(state["data"]["available"], "shop/Deployment/page 3 3\n");
        })
        .run();
}

#[test]
fn job_gate_opens_only_after_its_job_has_succeeded() {
    let step = gate(&["job --from cronjob/smoke -n shop"]);
    for (condition, opens) in [("Complete", true), ("Failed", false), ("Suspended", false)] {
        let mut cluster = Cluster::new();
        cluster.add(json!({"kind": "CronJob", "metadata": metadata("shop/smoke")}));
        cluster.before("sleep", move |cluster| {
            let job = cluster.all("Job").find(|job| job["status"].is_null());
            let Some(name) = job.map(|job| job["metadata"]["name"].clone()) else {
                return;
            };
            let condition =
                json!({"type": condition, "status": "True", "lastTransitionTime": cluster.now});
            cluster.edit("Job", name.as_str().unwrap())["status"] =
                json!({"conditions": [condition]});
        });

        let outcome = cluster.execute(&step);
        assert_eq!(outcome.status == Status::Done, opens, "{outcome:#?}");
        let created = |request: &Request| matches!(request, Request::Write(Write::CreateJob { cron_job, .. }) if cron_job == "smoke");
        assert!(cluster.requests.iter().any(created));
        assert!(!opens || cluster.all("Job").count() == 0);
    }
}

#[test]
fn gate_keeps_its_record_while_a_start_passes_its_run() {
    let mut cluster = after_drain(2);
    cluster
        .execute(&Step::new(ClusterStep::UncordonPool).with("RUN", "8"))
        .assert_done();
    cluster
        .execute(&final_check().with("RUN", "8").with("PASSED_RUNS", "7"))
        .assert_done();

    cluster
        .execute(&second_gate())
        .assert_stopped("2 of 3 pods available");
}

#[test]
fn final_check_deletes_only_the_records_of_ended_runs() {
    let mut cluster = after_drain(3);
    let names = [
        ("pooldeck-gate-run-3", false),
        ("pooldeck-gate-run-4", false),
        ("pooldeck-gate-run-5", true),
        ("pooldeck-gate-run-10", true),
        ("pooldeck-gate-run-x", true),
        ("coredns", true),
    ];
    for (name, _) in names {
        cluster.add_config_map(name, &json!({}));
    }
    let (cancelled, paused) = ("3", "5");
    cluster.add_drain_record(cancelled, "s01", "");
    cluster.add_drain_record(paused, "s02", "");
    cluster.add_drain_record("7", "s03", "done\n");

    cluster
        .execute(&final_check().with("PASSED_RUNS", "5 44"))
        .assert_done();

    let records = [
        ("pooldeck-drain-s01", false),
        ("pooldeck-drain-s02", true),
        ("pooldeck-drain-s03", false),
    ];
    for (name, stays) in names.into_iter().chain(records) {
        assert_eq!(cluster.has("ConfigMap", name), stays, "{name}");
    }
}

#[test]
fn final_check_names_a_lost_workload_and_its_reason() {
    let mut cluster = after_drain(0);
    let container = json!({"ready": false, "state": {"waiting": {"reason": "ImagePullBackOff"}}});
    cluster.add_pod("shop/page-1", "Deployment/page")["status"] =
        json!({"phase": "Pending", "containerStatuses": [container]});
    cluster.add_event(
        "Pod",
        "page-1",
        "Warning Failed",
        "Failed to pull image shop:1: not found",
    );

    let [workload] = &final_result(&mut cluster, "")[..] else {
        panic!("expected one workload");
    };
    assert!(workload.failing, "{workload}");
    assert_eq!(
        workload.to_string(),
        "shop/Deployment/page has 0 of 3 pods available: pod page-1 on s01 cannot pull its image: \
         Failed to pull image shop:1: not found"
    );
}

#[test]
fn failed_sandbox_is_no_cause_once_the_pod_has_an_address() {
    let mut cluster = after_drain(2);
    cluster.add_pod("shop/page-1", "Deployment/page")["status"] =
        json!({"phase": "Running", "podIP": "10.244.1.12"});
    let sandbox = "Warning FailedCreatePodSandBox";
    cluster.add_event("Pod", "page-1", sandbox, "open subnet.env: no such file");
    cluster.add_event("Pod", "page-1", "Warning Unhealthy", "probe failed");

    let reason = &final_result(&mut cluster, "")[0].reason;
    assert_eq!(reason, "pod page-1 on s01 is not Ready: probe failed");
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
        let mut cluster = after_drain(available);
        cluster.remove_all("ConfigMap");
        assert_eq!(final_result(&mut cluster, "").len(), missing);
    }
}

#[test]
fn final_check_notices_a_pod_that_was_briefly_ready() {
    let mut cluster = after_drain(3);
    cluster.remove_all("ConfigMap");
    cluster.before("sleep", |cluster| set_available(cluster, 1));
    assert_eq!(final_result(&mut cluster, "").len(), 1);
}

#[test]
fn final_check_remembers_a_loss_that_a_forced_gate_let_pass() {
    let mut cluster = after_drain(1);
    cluster
        .execute(&second_gate().with("FORCED", "1"))
        .assert_done();
    assert_eq!(final_result(&mut cluster, "")[0].needed, 3);
}

#[test]
fn final_check_names_a_closed_gate() {
    let mut cluster = with_volumes(&[&[json!("degraded")]]);
    let outcome = cluster.execute(&final_check().with("GATES", LONGHORN));
    outcome.assert_done();
    assert_eq!(outcome.closed_gates(), ["volumes.longhorn.io/a (degraded)"]);
}

#[test]
fn daemon_pod_on_a_skipped_node_closes_no_gate() {
    let mut cluster = Cluster::new();
    let status = json!({"desiredNumberScheduled": 3, "numberAvailable": 3});
    cluster.add(json!({"kind": "DaemonSet", "metadata": metadata("shop/agent"), "status": status}));
    cluster.execute(&gate(&[])).assert_done();

    cluster.edit("DaemonSet", "agent")["status"]["numberAvailable"] = 2.into();
    let pod = cluster.add_pod("shop/agent-1", "DaemonSet/agent");
    pod["spec"]["nodeName"] = "s09".into();
    pod["status"]["conditions"][0]["status"] = "False".into();
    cluster
        .execute(&second_gate())
        .assert_stopped("shop/DaemonSet/agent");

    // A misscheduled pod is not among the desired ones, so another is missing.
    let skipping = second_gate().with("SKIPPED", "s09");
    let mut misscheduled = cluster.clone();
    misscheduled.edit("DaemonSet", "agent")["status"]["numberMisscheduled"] = 1.into();
    misscheduled
        .execute(&skipping)
        .assert_stopped("shop/DaemonSet/agent");
    cluster.execute(&skipping).assert_done();
}

#[test]
fn waits_for_the_pods_of_an_operator_until_it_no_longer_wants_them() {
    for (owner, kind) in [
        ("Cluster.postgresql.cnpg.io/pg", "Cluster"),
        (
            "StatefulSet.apps.kruise.io/pg",
            "StatefulSet.apps.kruise.io",
        ),
    ] {
        let mut cluster = Cluster::new();
        for number in 1..=3 {
            // OpenKruise gives its pods the labels of a built-in StatefulSet.
            let pod = cluster.add_pod(&format!("db/pg-{number}"), owner);
            if kind != "Cluster" {
                pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"] =
                    number.to_string().into();
            }
        }
        cluster.add(json!({"kind": kind, "metadata": metadata("db/pg"), "spec": {"instances": 3}}));
        cluster.execute(&gate(&[])).assert_done();

        cluster.remove("Pod", "pg-1");
        cluster
            .execute(&second_gate())
            .assert_stopped(&format!("db/{kind}/pg (2 of 3 pods available"));
        assert_eq!(
            final_result(&mut cluster.clone(), "")[0].workload,
            format!("db/{kind}/pg")
        );

        cluster.edit(kind, "pg")["spec"]["instances"] = 2.into();
        cluster.execute(&second_gate()).assert_done();
    }
}

#[test]
fn waits_for_the_budget_of_an_operator_unless_it_has_disappeared() {
    let mut cluster = Cluster::new();
    let status = json!({"expectedPods": 1, "desiredHealthy": 1, "currentHealthy": 1});
    let budget = cluster.add(json!({"kind": "PodDisruptionBudget", "metadata": metadata("db/primary"), "status": status}));
    budget["metadata"]["ownerReferences"] = controlled_by("Cluster.postgresql.cnpg.io/pg");
    cluster.execute(&gate(&[])).assert_done();

    cluster.edit("PodDisruptionBudget", "primary")["status"] = json!({"desiredHealthy": 1});
    cluster
        .execute(&second_gate())
        .assert_stopped("db/PodDisruptionBudget/primary (0 of 1");
    cluster.remove("PodDisruptionBudget", "primary");
    cluster.execute(&second_gate()).assert_done();
}

#[test]
fn workload_has_recovered_when_it_has_its_pods_or_no_longer_wants_them() {
    let mut cluster = Cluster::new();
    set_available(&mut cluster, 1);
    cluster.add_job("ml/train", &json!({}));
    cluster.add_pod("db/pg-1", "Cluster.postgresql.cnpg.io/pg");
    cluster
        .add(json!({"kind": "Cluster", "metadata": metadata("db/pg"), "spec": {"instances": 3}}));
    cluster.add_pod("ci/runner-1", "Runner.example.org/runner");
    cluster.add(json!({"kind": "Runner", "metadata": metadata("ci/runner")}));

    for (workload, expected) in [
        ("shop/Deployment/page", (1, 3)),
        ("shop/Deployment/deleted", (0, 0)),
        ("ml/Job/train", (0, 1)),
        ("db/Cluster/pg", (1, 3)),
        ("db/Cluster/deleted", (0, 0)),
        ("ci/Runner/runner", (1, 1)),
    ] {
        let replicas = cluster.count_pods(workload);
        assert_eq!(
            (replicas.available, replicas.wanted),
            expected,
            "{workload}"
        );
    }
}

#[test]
fn wait_for_pods_ends_when_they_finish_or_its_time_is_up() {
    let step = Step::new(ClusterStep::AwaitPods)
        .with("WAIT_FOR", "wait=yes")
        .with("LIMIT", "600");
    let mut cluster = Cluster::new();
    for (path, owner) in [("ml/train", "Job/train"), ("ml/agent", "DaemonSet/agent")] {
        cluster.add_pod(path, owner)["metadata"]["labels"]["wait"] = "yes".into();
    }
    cluster.add_pod("ml/other", "");
    cluster
        .attempt(&step)
        .assert_stopped("waiting for pod ml/train");

    cluster
        .clone()
        .attempt(&step.clone().with("FORCED", "1"))
        .assert_done();
    cluster
        .clone()
        .attempt(&step.clone().with("REMAINING", "10"))
        .assert_done();
    cluster.edit("Pod", "train")["status"] = json!({"phase": "Succeeded"});
    cluster.attempt(&step).assert_done();
}
