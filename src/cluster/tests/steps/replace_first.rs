//! The drain: a Deployment's new pod starts before its last Ready one is evicted.

use pooldeck_cluster::api::{RefusedBy, Write};
use pooldeck_planner::steps::ClusterStep;
use serde_json::{Value, json};

use crate::{
    drain::cordoned_with,
    harness::{Cluster, FaultSearch, NODE, Request, Status, Step, metadata, refused},
    replacements::{PAGE, add_page, reboot, removal},
};

const KEY: &str = "shop/Deployment/page";

/// Returns a drain for which the preview knew nothing of the Deployment.
fn unforeseen() -> Step {
    reboot().with("REPLACE_FIRST", "1")
}

fn promised() -> Step {
    unforeseen().with("REPLACED_FIRST", KEY)
}

/// Returns a cluster whose node has `old`, the only pod of the Deployment `shop/page`.
fn single_replica() -> Cluster {
    let mut cluster = cordoned_with(&[("shop/old", PAGE)]);
    cluster.add_deployment("shop/page", 1, 1);
    cluster
}

fn is_released(cluster: &Cluster, pod: &str) -> bool {
    let pod = cluster.get("Pod", pod);
    pod.is_some_and(|pod| pod["metadata"]["labels"]["pod-template-hash"].is_null())
}

/// Has the ReplicaSet create the pod `new` once `old` is released or gone.
fn replace_with(cluster: &mut Cluster, change: fn(&mut Value)) {
    cluster.before("sleep", move |cluster| {
        let is_missing = !cluster.has("Pod", "old") || is_released(cluster, "old");
        if is_missing && !cluster.has("Pod", "new") {
            change(add_page(cluster, "new", "s09"));
        }
    });
}

fn with_working_replacement() -> Cluster {
    let mut cluster = single_replica();
    replace_with(&mut cluster, |_| ());
    cluster
}

fn with_missing_image() -> Cluster {
    let mut cluster = single_replica();
    replace_with(&mut cluster, |pod| {
        let waiting = json!({"state": {"waiting": {"reason": "ErrImagePull"}}});
        pod["status"] = json!({"phase": "Pending", "containerStatuses": [waiting]});
    });
    cluster
}

/// Adds a budget for `old`, which allows a disruption whenever there are two pods.
fn protect(cluster: &mut Cluster, field: &str, value: &Value) {
    let budget = cluster.protect("old", "shop/page");
    budget["spec"][field] = value.clone();
    budget["status"]["expectedPods"] = 1.into();
    cluster.before("budgets", |cluster| {
        let allowed = u8::from(cluster.has("Pod", "new"));
        cluster.edit("PodDisruptionBudget", "page")["status"]["disruptionsAllowed"] =
            allowed.into();
    });
}

/// Returns a cluster in which a drain was interrupted while the new pod was starting.
fn interrupted() -> Cluster {
    let mut cluster = single_replica();
    replace_with(&mut cluster, |pod| {
        pod["status"] = json!({"phase": "Pending"});
    });
    assert_eq!(cluster.attempt(&promised()).status, Status::Retry);
    assert!(is_released(&cluster, "old"));
    cluster
}

#[test]
fn deployment_always_has_a_ready_pod_after_any_fault() {
    for step in [
        promised(),
        unforeseen(),
        removal().with("REPLACE_FIRST", "1"),
    ] {
        FaultSearch::new(with_working_replacement(), [step])
            .always(|cluster| assert!(cluster.has("Pod", "old") || cluster.has("Pod", "new")))
            .when_done(|cluster| assert!(!cluster.has("Pod", "old")))
            .run();
    }
}

#[test]
fn pod_is_evicted_at_once_if_the_pool_or_the_preview_says_so() {
    let with_replica = {
        let mut cluster = single_replica();
        add_page(&mut cluster, "other", "s09");
        cluster
    };
    for (mut cluster, step) in [
        (single_replica(), reboot()),
        (single_replica(), unforeseen().with("INTERRUPTED", KEY)),
        (with_replica, promised()),
    ] {
        cluster.attempt(&step).assert_done();
        assert!(!cluster.requested("ReleasePod"));
    }
}

#[test]
fn obstacle_blocks_only_a_drain_whose_preview_promised_no_outage() {
    type Change = fn(&mut Cluster);
    let cases: [(&str, Change); 8] = [
        ("its strategy is Recreate", |cluster| {
            cluster.edit("Deployment", "page")["spec"]["strategy"] = json!({"type": "Recreate"});
        }),
        ("its maxSurge is 0", |cluster| {
            cluster.edit("Deployment", "page")["spec"]["strategy"] =
                json!({"rollingUpdate": {"maxSurge": "0%"}});
        }),
        ("a rollout is in progress", |cluster| {
            cluster.edit("Deployment", "page")["status"] =
                json!({"replicas": 2, "updatedReplicas": 1});
        }),
        ("only one node can use its volume", |cluster| {
            cluster.give_claim("old", false);
        }),
        ("only one node can use its volume", |cluster| {
            let disk = json!({"name": "v", "iscsi": {"targetPortal": "san", "iqn": "a", "lun": 0}});
            cluster.edit("Pod", "old")["spec"]["volumes"] = json!([disk]);
        }),
        ("its new pod may ignore the cordon", |cluster| {
            cluster.edit("Pod", "old")["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
        }),
        ("a Service selects its pod-template-hash", |cluster| {
            let spec = json!({"selector": {"pod-template-hash": "77"}});
            cluster
                .add(json!({"kind": "Service", "metadata": metadata("shop/blue"), "spec": spec}));
        }),
        ("its labels cannot be changed: frozen", |cluster| {
            cluster.fail("ReleasePod", refused(RefusedBy::Policy, "frozen"));
        }),
    ];

    for (reason, change) in cases {
        let mut cluster = single_replica();
        change(&mut cluster);
        cluster.clone().attempt(&unforeseen()).assert_done();

        let outcome = cluster.attempt(&promised());
        outcome.assert_stopped(reason);
        assert!(cluster.has("Pod", "old") && !is_released(&cluster, "old"));

        let forced = promised().with("OVERRIDE", &outcome.blocked[0].override_key());
        cluster.attempt(&forced).assert_done();
    }
}

#[test]
fn shared_volume_is_no_obstacle() {
    let mut cluster = with_working_replacement();
    cluster.give_claim("old", false);
    cluster.edit("PersistentVolume", "old")["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    cluster.execute(&promised()).assert_done();
}

#[test]
fn only_a_budget_that_lacks_a_second_replica_is_passed() {
    for (field, value, is_passed) in [
        ("minAvailable", json!(1), true),
        ("minAvailable", json!("50%"), true),
        ("minAvailable", json!("100%"), false),
        ("minAvailable", json!(2), false),
        ("maxUnavailable", json!(0), false),
        ("maxUnavailable", json!("0%"), false),
    ] {
        let mut cluster = with_working_replacement();
        protect(&mut cluster, field, &value);

        let outcome = cluster.attempt(&unforeseen());
        assert_eq!(outcome.status == Status::Done, is_passed, "{field} {value}");
        assert_eq!(cluster.requested("ReleasePod"), is_passed);
    }
}

#[test]
fn budget_that_is_tightened_during_the_release_is_respected() {
    let mut cluster = interrupted();
    add_page(&mut cluster, "new", "s09");
    protect(&mut cluster, "maxUnavailable", &json!(0));

    // The ReplicaSet deletes the newer pod, and the budget counts the old one again.
    cluster.before("RestorePod", |cluster| cluster.remove("Pod", "new"));
    cluster
        .attempt(&unforeseen())
        .assert_stopped("PDB shop/page");
    assert!(cluster.has("Pod", "old") && !is_released(&cluster, "old"));
}

#[test]
fn old_pod_waits_for_min_ready_seconds() {
    let mut cluster = with_working_replacement();
    cluster.edit("Deployment", "page")["status"]["availableReplicas"] = 0.into();
    let outcome = cluster.attempt(&promised());
    assert_eq!(outcome.status, Status::Retry);
    outcome.assert_stopped("minReadySeconds");
    assert!(cluster.has("Pod", "old"));

    cluster.edit("Deployment", "page")["status"]["availableReplicas"] = 1.into();
    cluster.attempt(&promised()).assert_done();
}

#[test]
fn failed_replacement_stops_the_drain_and_restores_the_old_pod() {
    let mut cluster = with_missing_image();
    let outcome = cluster.execute(&promised());
    assert_eq!(outcome.status, Status::Failed);
    outcome.assert_stopped("its last Ready pod is kept: its new pod is not Ready; pod new on s09 cannot pull its image");
    assert!(cluster.has("Pod", "old") && !is_released(&cluster, "old"));

    let forced = promised().with("OVERRIDE", &outcome.blocked[0].override_key());
    cluster.execute(&forced).assert_done();
}

#[test]
fn released_pod_lets_a_later_stage_leave_if_its_new_pod_needs_that() {
    for is_schedulable in [true, false] {
        let mut cluster = cordoned_with(&[("shop/old", PAGE), ("shop/cache", "")]);
        cluster.add_deployment("shop/page", 1, 1);
        replace_with(&mut cluster, |pod| {
            let term = json!({"topologyKey": "kubernetes.io/hostname"});
            let unscheduled =
                json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
            pod["spec"]["nodeName"] = Value::Null;
            pod["spec"]["affinity"] =
                json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
            pod["status"] = json!({"phase": "Pending", "conditions": [unscheduled]});
        });
        cluster.before("sleep", move |cluster| {
            if is_schedulable && !cluster.has("Pod", "cache") {
                cluster.remove("Pod", "new");
                add_page(cluster, "new", "s09");
            }
        });

        let outcome = cluster.execute(&promised().with("MAY_LOSE", "shop/Pod/cache"));
        assert!(!cluster.has("Pod", "cache"));
        assert_eq!(outcome.status == Status::Done, is_schedulable);
        assert_eq!(cluster.has("Pod", "old"), !is_schedulable);
    }
}

#[test]
fn annotation_that_the_preview_has_not_shown_blocks() {
    let mut released = interrupted();
    released.edit("Pod", "old")["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"] =
        "true".into();
    released
        .attempt(&promised())
        .assert_stopped("do-not-disrupt");

    let mut cluster = with_working_replacement();
    cluster.edit("Pod", "old")["metadata"]["annotations"] =
        json!({"karpenter.sh/do-not-disrupt": "true"});
    let shown = promised().with("MAY_DISRUPT", KEY);
    cluster.clone().execute(&shown).assert_done();

    let outcome = cluster.attempt(&promised());
    outcome.assert_stopped("do-not-disrupt");
    assert!(cluster.has("Pod", "old") && !is_released(&cluster, "old"));

    let forced = promised().with("OVERRIDE", &outcome.blocked[0].override_key());
    cluster.execute(&forced).assert_done();
}

#[test]
fn slow_replacement_is_awaited_until_the_deadline() {
    let mut cluster = interrupted();
    let outcome = cluster.execute(&promised().with("DEADLINE", "200"));
    outcome.assert_stopped("drain timed out after 200s");
    assert!(cluster.has("Pod", "old") && !is_released(&cluster, "old"));
}

#[test]
fn released_pod_leaves_if_its_deployment_is_scaled_to_zero() {
    let mut cluster = interrupted();
    cluster.add_deployment("shop/page", 0, 0);
    cluster.execute(&promised()).assert_done();
}

#[test]
fn later_run_continues_with_a_released_pod() {
    let mut cluster = interrupted();
    let later = unforeseen().with("RUN", "8");
    assert_eq!(cluster.attempt(&later).status, Status::Retry);
    assert!(cluster.has("Pod", "old"));

    add_page(&mut cluster, "new", "s09");
    cluster.attempt(&later).assert_done();
}

#[test]
fn cancellation_restores_the_pod_after_any_fault() {
    let undo = Step::new(ClusterStep::Cordon)
        .with("ROLLING_BACK", "1")
        .undo();
    FaultSearch::new(interrupted(), [undo])
        .when_done(|cluster| assert!(cluster.has("Pod", "old") && !is_released(cluster, "old")))
        .run();
}

#[test]
fn cancellation_evicts_a_pod_whose_revision_is_superseded() {
    let mut cluster = interrupted();
    add_page(&mut cluster, "new", "s09")["metadata"]["labels"]["pod-template-hash"] = "88".into();
    cluster
        .execute(&Step::new(ClusterStep::Cordon).undo())
        .assert_done();
    assert!(!cluster.has("Pod", "old"));
}

#[test]
fn refused_restoration_does_not_keep_the_node_cordoned() {
    let mut cluster = interrupted();
    cluster.edit_node()["metadata"]["annotations"] = json!({"pooldeck/cordoned": "7"});
    cluster.fail("RestorePod", refused(RefusedBy::Policy, "frozen"));

    let outcome = cluster.execute(&Step::new(ClusterStep::Cordon).undo());
    outcome.assert_done();
    assert!(outcome.text().contains("shop/old stays released: frozen"));
    assert_eq!(cluster.node()["spec"]["unschedulable"], false);
}

#[test]
fn restore_undoes_the_release_in_its_backup() {
    let verify = Step::new(ClusterStep::VerifyPool)
        .with("RUN", "9")
        .with("NODES", NODE)
        .with("AWAITS_CNI", "1")
        .with("RESTORED", "1");
    FaultSearch::new(interrupted(), [verify])
        .when_done(|cluster| assert!(cluster.has("Pod", "old") && !is_released(cluster, "old")))
        .run();
}

#[test]
fn backend_of_a_webhook_leaves_after_the_other_pods_are_replaced() {
    let mut cluster = cordoned_with(&[("a/policy", "Deployment/policy"), ("shop/old", PAGE)]);
    replace_with(&mut cluster, |_| ());
    cluster.hook(|request, cluster| {
        if matches!(request, Request::Write(Write::EvictPod(pod)) if pod.name == "policy") {
            assert!(cluster.has("Pod", "new"));
        }
        None
    });

    let step = reboot().with("WEBHOOK_BACKENDS", "a/Deployment/policy");
    cluster.execute(&step).assert_done();
}

#[test]
fn quota_that_another_extra_pod_fills_is_no_failure() {
    let mut cluster = single_replica();
    let failure = json!({"type": "ReplicaFailure", "status": "True", "message": "exceeded quota"});
    cluster.edit("Deployment", "page")["status"]["conditions"] = json!([failure]);
    assert_eq!(cluster.clone().execute(&promised()).status, Status::Failed);

    cluster.add_deployment("shop/cart", 1, 1);
    cluster.add_pod("shop/cart-old", "Deployment/cart");
    let starting = cluster.add_pod("shop/cart-new", "Deployment/cart");
    starting["spec"]["nodeName"] = "s09".into();
    starting["status"] = json!({"phase": "Pending"});
    assert_eq!(cluster.execute(&promised()).status, Status::Retry);
}
