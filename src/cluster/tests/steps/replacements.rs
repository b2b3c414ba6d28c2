//! The drain: the order of evictions, and the wait for their replacements.

use pooldeck_cluster::api::{GateObjects, RefusedBy, Write};
use serde_json::{Value, json};

use crate::{
    drain::{cordoned_with, drain},
    gate::{final_result, gate},
    harness::{Cluster, FaultSearch, NODE, Request, Status, Step, refused},
};

pub const PAGE: &str = "Deployment/page";

pub fn reboot() -> Step {
    drain().with("PACED", "1").with("MAY_LOSE", "*")
}

pub fn removal() -> Step {
    reboot().with("REMOVES", "1").with("GATE_TIMEOUT", "30")
}

/// Adds a Ready pod of `shop/page` to another node.
pub fn add_page<'a>(cluster: &'a mut Cluster, name: &str, node: &str) -> &'a mut Value {
    let pod = cluster.add_pod(&format!("shop/{name}"), PAGE);
    pod["spec"]["nodeName"] = node.into();
    pod
}

/// Returns a cluster with these pods of the Deployment `shop/page`, whose new pods a quota rejects.
pub fn over_quota(pods: &[&str]) -> Cluster {
    let mut cluster = cordoned_with(&[]);
    for name in pods {
        add_page(&mut cluster, name, NODE);
    }
    let failure =
        json!({"type": "ReplicaFailure", "status": "True", "message": "failed quota: team"});
    cluster.add_deployment("shop/page", 2, 0)["status"]["conditions"] = json!([failure]);
    cluster
}

#[test]
fn rejected_replacement_stops_the_drain_before_anything_is_lost() {
    for step in [removal(), reboot()] {
        let mut cluster = over_quota(&["a", "b"]);
        cluster.add_pod("shop/shell", "");
        let outcome = cluster.execute(&step);
        assert_eq!(outcome.status, Status::Failed);
        outcome.assert_stopped(
            "1 of 2 pods are Ready; its pods cannot be created: failed quota: team",
        );
        assert_eq!(cluster.pods_on(NODE), ["b", "shell"]);
        assert!(cluster.requested("WakeController"));

        let key = outcome.blocked[0].override_key();
        cluster.execute(&step.with("OVERRIDE", &key)).assert_done();
    }
}

#[test]
fn no_fault_evicts_the_last_replica() {
    FaultSearch::new(over_quota(&["a", "b"]), [removal().with("DEADLINE", "1")])
        .always(|cluster| assert!(!cluster.pods_on(NODE).is_empty()))
        .run_refused();
}

#[test]
fn workload_always_has_a_ready_pod_after_any_fault() {
    let mut cluster = over_quota(&["a", "b", "c"]);
    cluster.add_deployment("shop/page", 3, 3);
    cluster.before("sleep", |cluster| {
        if cluster.all("Pod").count() < 3 {
            let name = format!("new-{}", cluster.pods_on("s09").len());
            add_page(cluster, &name, "s09");
        }
    });
    FaultSearch::new(cluster, [removal()])
        .always(|cluster| assert!(cluster.has("Pod", "new-0") || cluster.pods_on(NODE).len() >= 2))
        .when_done(|cluster| assert_eq!(cluster.pods_on("s09").len(), 3))
        .run();
}

#[test]
fn only_a_removal_waits_for_the_last_replacement() {
    over_quota(&["a"]).attempt(&reboot()).assert_done();

    let mut cluster = over_quota(&["a"]);
    cluster
        .attempt(&removal())
        .assert_stopped("waiting for the pods of shop/Deployment/page");
    add_page(&mut cluster, "new", "s09");
    cluster.attempt(&removal()).assert_done();
}

#[test]
fn predicted_unready_and_deleted_workloads_hold_nothing() {
    for variable in ["PREDICTED_LOSSES", "PREDICTED_WAITS"] {
        let step = removal().with(variable, "shop/Deployment/page=2");
        over_quota(&["a", "b"]).attempt(&step).assert_done();
    }

    let mut unready = over_quota(&["a", "b"]);
    for pod in ["a", "b"] {
        unready.edit("Pod", pod)["status"] = json!({});
    }
    unready.attempt(&removal()).assert_done();

    let mut deleted = over_quota(&["a", "b"]);
    deleted.remove("Deployment", "page");
    deleted.execute(&removal()).assert_done();
}

#[test]
fn unschedulable_replacement_does_not_hold_a_node_that_returns() {
    let mut cluster = over_quota(&["a", "b"]);
    let unschedulable =
        json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    add_page(&mut cluster, "new", "")["status"] = json!({"conditions": [unschedulable]});
    assert_ne!(cluster.attempt(&removal()).status, Status::Done);
    cluster.attempt(&reboot()).assert_done();
}

#[test]
fn replica_stays_while_that_of_another_node_in_the_batch_is_not_replaced() {
    let step = reboot().with("BATCH", "s00 s01");
    let mut cluster = over_quota(&["b"]);
    add_page(&mut cluster, "a", "s00");
    let mut other_never_starts = cluster.clone();
    assert_ne!(cluster.attempt(&step).status, Status::Done);

    cluster.remove("Pod", "a");
    cluster.add_drain_record("7", "s00", "workload shop/Deployment/page 2 0\n");
    cluster.execute(&step).assert_stopped("did not recover");
    assert_eq!(cluster.pods_on(NODE), ["b"]);

    other_never_starts.execute(&step).assert_done();
}

#[test]
fn nodes_of_a_batch_take_turns_by_name_whichever_starts_first() {
    let mut cluster = over_quota(&["a"]);
    cluster.add_node("s02");
    cluster.cordon("s02");
    add_page(&mut cluster, "b", "s02");
    let first = reboot().with("BATCH", "s01 s02");
    let second = first.clone().with("NODE", "s02");

    assert_eq!(cluster.attempt(&second).status, Status::Retry);
    cluster.attempt(&first).assert_done();
    assert_eq!(cluster.attempt(&second).status, Status::Retry);
    assert_eq!(cluster.pods_on("s02"), ["b"]);

    add_page(&mut cluster, "new", "s09");
    cluster.attempt(&second).assert_done();
}

#[test]
fn only_possible_users_of_its_volumes_precede_a_pod_with_a_budget() {
    for (owner, expected) in [
        (
            "InstanceManager.longhorn.io/engine",
            &["engine", "shell"][..],
        ),
        ("StatefulSet/engine", &["engine", "shell", "user"]),
    ] {
        let mut cluster = cordoned_with(&[("db/engine", owner), ("db/shell", ""), ("db/user", "")]);
        cluster.give_empty_dir("engine");
        cluster.give_claim("user", false);
        cluster.protect("engine", "db/pg");

        cluster.attempt(&reboot()).assert_stopped("PDB db/pg");
        assert_eq!(cluster.pods_on(NODE), expected);
    }
}

#[test]
fn pods_leave_in_the_order_of_what_they_lose() {
    let mut cluster = cordoned_with(&[
        ("a/lost", ""),
        ("b/scratch", "StatefulSet/scratch"),
        ("c/volume-server", "InstanceManager.longhorn.io/engine"),
        ("d/volume-client", ""),
        ("e/protected", ""),
        ("f/harmless", "Deployment/web"),
    ]);
    cluster.give_empty_dir("scratch");
    cluster.give_claim("volume-client", false);
    for (pod, budget) in [("volume-server", "c/engine"), ("protected", "e/db")] {
        cluster.protect(pod, budget)["status"]["disruptionsAllowed"] = 1.into();
    }

    cluster
        .execute(&drain().with("MAY_LOSE", "*"))
        .assert_done();

    let evicted = cluster.requests.iter().filter_map(|request| match request {
        Request::Write(Write::EvictPod(pod)) => Some(pod.name.as_str()),
        _ => None,
    });
    assert_eq!(
        evicted.collect::<Vec<_>>(),
        [
            "harmless",
            "protected",
            "volume-client",
            "volume-server",
            "scratch",
            "lost"
        ]
    );
}

#[test]
fn record_that_another_captain_has_changed_stops_the_evictions() {
    let mut cluster = over_quota(&["a"]);
    cluster.before("SaveConfigMap", |cluster| {
        cluster.add_drain_record("7", NODE, "data\n");
    });
    assert_ne!(cluster.attempt(&reboot()).status, Status::Done);
    assert!(!cluster.requested("EvictPod"));
}

/// Returns a cluster with a running Job, which ends with this counter and condition at the eviction.
fn with_ending_job(
    owner: &str,
    job: &'static str,
    counter: &'static str,
    condition: &'static str,
) -> Cluster {
    let mut cluster = cordoned_with(&[("ml/train-1", owner)]);
    if !cluster.has("Job", job) {
        cluster.add_job(&format!("ml/{job}"), &json!({}));
    }
    cluster.edit("Job", job)["spec"] = json!({"parallelism": 1, "completions": 1});
    cluster.before("EvictPod", move |cluster| {
        cluster.edit("Job", job)["status"] =
            json!({counter: 1, "conditions": [{"type": condition, "status": "True"}]});
    });
    cluster
}

#[test]
fn job_that_an_eviction_ends_stops_a_removal_and_fails_the_final_check() {
    for (job, counter, condition, reason) in [
        (
            "train",
            "failed",
            "Failed",
            "the Job failed after its pod was evicted",
        ),
        ("train", "succeeded", "Complete", "exited with status 0"),
        // Only its owner makes a Job part of a CronJob.
        (
            "migrate-20260104",
            "succeeded",
            "Complete",
            "exited with status 0",
        ),
    ] {
        let mut cluster = with_ending_job(&format!("Job/{job}"), job, counter, condition);
        cluster.execute(&gate(&[])).assert_done();
        cluster.attempt(&removal()).assert_stopped(reason);

        let second = gate(&[]).with("STEP", "2");
        cluster.execute(&second).assert_stopped(reason);
        cluster
            .execute(&second.with("OVERRIDE", &format!("replacement:ml/Job/{job}")))
            .assert_done();
        assert!(final_result(&mut cluster, "")[0].reason.contains(reason));

        cluster.remove("Job", job);
        cluster.attempt(&removal()).assert_done();
    }
}

#[test]
fn job_of_a_cron_job_may_finish_within_its_grace_period() {
    let mut cluster = with_ending_job("CronJob/backup", "backup-29391040", "succeeded", "Complete");
    cluster.attempt(&removal()).assert_done();
}

#[test]
fn no_fault_hides_a_job_that_an_eviction_has_failed() {
    let cluster = with_ending_job("Job/train", "train", "failed", "Failed");
    FaultSearch::new(cluster, [removal()]).run_refused();
}

#[test]
fn custom_resource_with_a_built_in_kind_is_awaited() {
    for owner in ["StatefulSet.apps.kruise.io/pg", "Job.batch.volcano.sh/pg"] {
        let mut cluster = cordoned_with(&[("db/pg-0", owner), ("db/pg-1", owner)]);
        let (kind, _) = owner.split_once('/').unwrap();
        cluster.add(json!({"kind": kind, "metadata": {"namespace": "db", "name": "pg"}, "spec": {"replicas": 2}}));

        cluster
            .attempt(&removal())
            .assert_stopped(&format!("waiting for the pods of db/{owner}"));
        assert_eq!(cluster.pods_on(NODE), ["pg-1"]);
    }
}

#[test]
fn removal_notices_a_gate_that_closes_late() {
    let mut cluster = cordoned_with(&[("ceph/osd", "ReplicaSet/osd")]);
    cluster.give_empty_dir("osd");
    cluster.before("gate_objects", |cluster| {
        let health = if cluster.seconds() < 60 { "OK" } else { "WARN" };
        let objects = GateObjects::Found(vec![("main".to_owned(), vec![health.into()])]);
        cluster
            .gate_objects
            .insert("cephcluster".to_owned(), objects);
    });
    let step = removal()
        .with("PREDICTED_LOSSES", "ceph/ReplicaSet/osd=1")
        .with("GATES", "cephcluster --for jsonpath={.status.health}=OK");

    let outcome = cluster.execute(&step);
    assert_eq!(outcome.status, Status::Failed);
    outcome.assert_stopped("cephcluster/main (WARN, not OK)");
    cluster
        .execute(&step.with("OVERRIDE", &outcome.blocked[0].override_key()))
        .assert_done();
}

#[test]
fn later_drain_of_a_removal_does_not_repeat_the_predicted_losses() {
    let mut cluster = over_quota(&["c", "d"]);
    cluster.edit("Deployment", "page")["spec"]["replicas"] = 4.into();
    cluster.add_drain_record("7", "s00", "workload shop/Deployment/page 4 0\ndone\n");

    let step = removal().with("PREDICTED_LOSSES", "shop/Deployment/page=2");
    cluster.execute(&step).assert_stopped("did not recover");
    assert_eq!(cluster.pods_on(NODE), ["d"]);
}

/// Starts a removal, and adds a replacement that has just restarted after running for `seconds`.
fn with_restarted_replacement(seconds: u64) -> Cluster {
    let mut cluster = over_quota(&["a"]);
    cluster.add_deployment("shop/page", 1, 1);
    cluster.execute(&gate(&[])).assert_done();
    assert_eq!(cluster.attempt(&removal()).status, Status::Retry);

    let created = cluster.now;
    cluster.advance(seconds);
    let now = cluster.now;
    let replacement = add_page(&mut cluster, "new", "s09");
    replacement["metadata"]["creationTimestamp"] = json!(created);
    replacement["status"] = json!({
        "phase": "Running",
        "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": now}],
        "containerStatuses": [{
            "ready": true,
            "restartCount": 1,
            "state": {"running": {"startedAt": now}},
            "lastState": {"terminated": {"exitCode": 1, "startedAt": created, "finishedAt": now}},
        }],
    });
    cluster
}

#[test]
fn replacement_that_has_crashed_must_stay_ready_for_a_minute() {
    let mut cluster = with_restarted_replacement(5);
    let restarted = cluster.seconds();
    cluster
        .attempt(&removal())
        .assert_stopped("pod new on s09 has restarted");

    assert_eq!(final_result(&mut cluster, ""), []);
    assert!(cluster.seconds() - restarted >= 60);
}

#[test]
fn restart_after_a_long_run_is_no_crash_loop() {
    let mut cluster = with_restarted_replacement(120);
    cluster.advance(30);
    cluster.attempt(&removal()).assert_done();
}

#[test]
fn job_whose_eviction_a_webhook_has_denied_may_finish() {
    let mut cluster = cordoned_with(&[("ml/train-1", "Job/train")]);
    cluster.add_job("ml/train", &json!({}))["spec"] = json!({"parallelism": 1, "completions": 1});
    cluster.fail(
        "EvictPod",
        refused(RefusedBy::Webhook("guard.example".to_owned()), "denied"),
    );
    assert_eq!(cluster.attempt(&removal()).blocked.len(), 1);

    cluster.remove("Pod", "train-1");
    cluster.edit("Job", "train")["status"] =
        json!({"succeeded": 1, "conditions": [{"type": "Complete", "status": "True"}]});
    cluster.attempt(&removal()).assert_done();
}
