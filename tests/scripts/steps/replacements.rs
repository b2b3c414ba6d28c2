//! `drain.sh`: the order of evictions, and the wait for their replacements.

use pooldeck_model::cluster::blocked_pod::BlockedPod;
use serde_json::{Value, json};

use super::{
    drain::{ONE_PDB, drain, host_with, pod, pods},
    gate::{final_result, gate},
};
use crate::harness::{FaultSearch, Host, Reply, Step};

fn reboot() -> Step {
    drain().with("PACED", "1").with("MAY_LOSE", "*")
}

fn removal() -> Step {
    reboot().with("REMOVES", "1").with("GATE_TIMEOUT", "30")
}

fn page(name: &str) -> Value {
    pod(&format!("shop/{name} evict ReplicaSet page-77 77"))
}

fn on(node: &str, mut pod: Value) -> Value {
    pod["spec"]["nodeName"] = node.into();
    pod
}

/// Returns a host with `pods`, and the Deployment `shop/page`, whose new pods a quota rejects.
fn over_quota(pods: impl IntoIterator<Item = Value>) -> Host {
    let mut host = host_with(pods);
    host.system.cluster.add(json!({
        "kind": "Deployment",
        "metadata": {"namespace": "shop", "name": "page"},
        "spec": {"replicas": 2},
        "status": {"conditions": [{"type": "ReplicaFailure", "message": "failed quota: team"}]},
    }));
    host
}

fn remaining(host: &Host) -> Vec<&str> {
    pods(&host.system.cluster)
        .map(|pod| pod["metadata"]["name"].as_str().unwrap())
        .collect()
}

#[test]
fn rejected_replacement_stops_the_drain_before_anything_is_lost() {
    for step in [removal(), reboot()] {
        let mut host = over_quota([page("a"), page("b"), pod("shop/shell bare Pod shell")]);
        let outcome = host.execute(&step);
        outcome.assert_stopped(
            "::error:: 1 of 2 pods are Ready; its pods cannot be created: failed quota: team",
        );
        assert_eq!(remaining(&host), ["b", "shell"]);

        let key = BlockedPod::parse_all(&outcome.output)[0].override_key();
        host.execute(&step.with("OVERRIDE", &key)).assert_done();
    }
}

#[test]
fn no_failed_call_evicts_the_last_replica() {
    FaultSearch::new(
        over_quota([page("a"), page("b")]),
        [removal().with("DEADLINE", "1")],
    )
    .always(|host| assert!(!remaining(host).is_empty()))
    .run_refused();
}

#[test]
fn only_a_removal_waits_for_the_last_replacement() {
    over_quota([page("a")]).attempt(&reboot()).assert_done();

    let mut host = over_quota([page("a")]);
    host.attempt(&removal())
        .assert_stopped("waiting for the pods of shop/Deployment/page");
    host.system.cluster.add(on("s09", page("new")));
    host.attempt(&removal()).assert_done();
}

#[test]
fn predicted_unready_and_deleted_workloads_hold_nothing() {
    for variable in ["PREDICTED_LOSSES", "PREDICTED_WAITS"] {
        let step = removal().with(variable, "shop/Deployment/page=2");
        over_quota([page("a"), page("b")])
            .attempt(&step)
            .assert_done();
    }

    let unready = [page("a"), page("b")].map(|mut pod| {
        pod["status"] = json!({});
        pod
    });
    over_quota(unready).attempt(&removal()).assert_done();
    host_with([page("a"), page("b")])
        .execute(&removal())
        .assert_done();
}

#[test]
fn unschedulable_replacement_does_not_hold_a_node_that_returns() {
    let mut pending = on("", page("new"));
    pending["status"] =
        json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]});
    let mut host = over_quota([page("a"), page("b"), pending]);
    assert!(!host.attempt(&removal()).is_done());
    host.attempt(&reboot()).assert_done();
}

#[test]
fn replica_stays_while_that_of_another_node_in_the_batch_is_not_replaced() {
    let step = reboot().with("BATCH", "s00 s01");
    let mut host = over_quota([on("s00", page("a")), page("b")]);
    assert!(!host.attempt(&step).is_done());

    host.system.cluster.remove("Pod", "a");
    host.system.cluster.add(json!({
        "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "pooldeck-drain-s00", "labels": {"pooldeck/drain": "7"}},
        "data": {"node": "s00", "record": "workload shop/Deployment/page 2 0\n"},
    }));
    host.execute(&step).assert_stopped("did not recover");
    assert_eq!(remaining(&host), ["b"]);

    // The other drain never starts.
    over_quota([on("s00", page("a")), page("b")])
        .execute(&step)
        .assert_done();
}

#[test]
fn only_possible_users_of_its_volumes_precede_a_pod_with_a_budget() {
    for (kind, expected) in [
        ("InstanceManager", &["engine", "shell"][..]),
        ("StatefulSet", &["engine", "shell", "user"]),
    ] {
        let mut engine = pod(&format!("db/engine local {kind} engine"));
        engine["metadata"]["labels"]["app"] = "pg".into();
        engine["evictionError"] = ONE_PDB.into();
        engine["claims"] = "".into();
        let mut shell = pod("db/shell bare Pod shell");
        shell["claims"] = "".into();
        let budget =
            json!({"kind": "PodDisruptionBudget", "metadata": {"namespace": "db", "name": "pg"}});

        let mut host = host_with([engine, shell, pod("db/user bare Pod user"), budget]);
        host.attempt(&reboot()).assert_stopped("pdb db/pg");
        assert_eq!(remaining(&host), expected);
    }
}

#[test]
fn job_that_an_eviction_ends_stops_a_removal_and_fails_the_final_check() {
    for (counter, condition, reason) in [
        (
            "failed",
            "Failed",
            "the Job failed after its pod was evicted",
        ),
        ("succeeded", "Complete", "exited with status 0"),
    ] {
        let job = json!({
            "kind": "Job",
            "metadata": {"namespace": "ml", "name": "train"},
            "spec": {"parallelism": 1, "completions": 1},
        });
        let mut host = host_with([pod("ml/train-1 evict Job train"), job]);
        host.fake(move |call, system, _| {
            if call.matches("create --raw /eviction") {
                system.cluster.get_mut("Job", "train")?["status"] =
                    json!({counter: 1, "conditions": [{"type": condition, "status": "True"}]});
            }
            None
        });
        host.execute(&gate(&[])).assert_done();
        host.attempt(&removal()).assert_stopped(reason);
        host.execute(&gate(&[]).with("STEP", "2"))
            .assert_stopped(reason);
        let forced = gate(&[])
            .with("STEP", "2")
            .with("OVERRIDE", "replacement:ml/Job/train");
        host.execute(&forced).assert_done();
        assert!(final_result(&mut host, "")[0].reason.contains(reason));

        host.system.cluster.remove("Job", "train");
        host.attempt(&removal()).assert_done();
    }
}

#[test]
fn removal_notices_a_gate_that_closes_late() {
    let mut host = host_with([pod("ceph/osd local ReplicaSet osd")]);
    let started = host.system.clock.now();
    host.fake(move |call, system, _| {
        let is_stale = system.clock.now().duration_since(started).as_secs() < 60;
        let health = if is_stale { "OK" } else { "WARN" };
        call.matches("get cephcluster")
            .then(|| Reply::lines([format!("main =. {health}")]))
    });
    let step = removal()
        .with("PREDICTED_LOSSES", "ceph/ReplicaSet/osd=1")
        .with("GATES", "is - - cephcluster - {.status.health} OK");
    let outcome = host.execute(&step);
    outcome.assert_stopped("::error:: cephcluster/main (WARN, not OK)");

    let key = BlockedPod::parse_all(&outcome.output)[0].override_key();
    host.execute(&step.with("OVERRIDE", &key)).assert_done();
}

#[test]
fn later_drain_of_a_removal_does_not_repeat_the_predicted_losses() {
    let mut host = over_quota([page("c"), page("d")]);
    host.system.cluster.get_mut("Deployment", "page").unwrap()["spec"]["replicas"] = 4.into();
    host.system.cluster.add(json!({
        "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "pooldeck-drain-s00", "labels": {"pooldeck/drain": "7"}},
        "data": {"node": "s00", "record": "workload shop/Deployment/page 4 0\ndone\n"},
    }));

    let step = removal().with("PREDICTED_LOSSES", "shop/Deployment/page=2");
    host.execute(&step).assert_stopped("did not recover");
    assert_eq!(remaining(&host), ["d"]);
}

#[test]
fn replacement_that_has_crashed_must_stay_ready_for_a_minute() {
    let mut host = over_quota([page("a")]);
    host.system.cluster.get_mut("Deployment", "page").unwrap()["status"] =
        json!({"availableReplicas": 1});
    host.execute(&gate(&[])).assert_done();
    assert!(!host.attempt(&removal()).is_done());

    let restarted_at = host.system.clock.now();
    let time = restarted_at.strftime("%FT%TZ").to_string();
    let mut replacement = on("s09", page("new"));
    replacement["metadata"]["creationTimestamp"] = time.as_str().into();
    replacement["status"] = json!({
        "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": time}],
        "containerStatuses": [{"restartCount": 1}],
    });
    host.system.cluster.add(replacement);
    host.attempt(&removal())
        .assert_stopped("pod new on s09 has restarted");

    assert_eq!(final_result(&mut host, ""), []);
    assert!(
        host.system
            .clock
            .now()
            .duration_since(restarted_at)
            .as_secs()
            >= 60
    );
}
