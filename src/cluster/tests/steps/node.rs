//! The steps that change a Node: cordon, uncordon, label and remove.

use pooldeck_planner::steps::ClusterStep;
use serde_json::{Value, json};

use crate::harness::{Cluster, FaultSearch, NODE, Step, unavailable};

fn cordon() -> Step {
    Step::new(ClusterStep::Cordon)
}

fn uncordon() -> Step {
    Step::new(ClusterStep::Uncordon)
}

fn remove() -> Step {
    Step::new(ClusterStep::RemoveNode)
}

fn is_cordoned(cluster: &Cluster) -> bool {
    cluster.node()["spec"]["unschedulable"] == true
}

/// Returns the run that the node's annotation names, or null.
fn cordon_owner(cluster: &Cluster) -> &Value {
    &cluster.node()["metadata"]["annotations"]["pooldeck/cordoned"]
}

/// Returns a cluster whose node was cordoned by `run`, or by an operator.
fn cordoned_by(run: Option<&str>) -> Cluster {
    let mut cluster = Cluster::new();
    let node = cluster.edit_node();
    node["spec"]["unschedulable"] = true.into();
    if let Some(run) = run {
        node["metadata"]["annotations"]["pooldeck/cordoned"] = run.into();
    }
    cluster
}

/// Returns a search that fails if the steps change the node or any other object.
fn without_changes(cluster: Cluster, steps: impl Into<Vec<Step>>) -> FaultSearch {
    let before = cluster.snapshot();
    FaultSearch::new(cluster, steps).always(move |cluster| assert_eq!(cluster.snapshot(), before))
}

fn assert_uncordoned(cluster: &Cluster) {
    assert!(!is_cordoned(cluster) && cordon_owner(cluster).is_null());
}

/// Returns the node's taints as `KEY:EFFECT`.
pub fn taints(cluster: &Cluster) -> Vec<String> {
    let taints = cluster.node()["spec"]["taints"]
        .as_array()
        .into_iter()
        .flatten();
    let name = |taint: &Value| {
        ["key", "effect"]
            .map(|field| taint[field].as_str().unwrap())
            .join(":")
    };
    taints.map(name).collect()
}

#[test]
fn cordon_always_has_an_owner() {
    FaultSearch::new(Cluster::new(), [cordon()])
        .always(|cluster| assert_eq!(is_cordoned(cluster), cordon_owner(cluster) == "7"))
        .when_done(|cluster| assert!(is_cordoned(cluster)))
        .run();
}

#[test]
fn cordon_is_removed_after_any_fault() {
    for (run, step) in [
        ("7", cordon().undo()),
        ("5", uncordon().with("CORDONED", "5")),
    ] {
        FaultSearch::new(cordoned_by(Some(run)), [step])
            .when_done(assert_uncordoned)
            .run();
    }
}

#[test]
fn only_a_rollback_deletes_the_drain_records_of_its_run() {
    let mut cluster = cordoned_by(Some("7"));
    cluster.add_drain_record("7", "s01", "");
    cluster.add_drain_record("5", "s02", "");

    for (rolling_back, expected) in [("", [true, true]), ("1", [false, true])] {
        cluster
            .execute(&cordon().with("ROLLING_BACK", rolling_back).undo())
            .assert_done();
        let exists =
            ["pooldeck-drain-s01", "pooldeck-drain-s02"].map(|name| cluster.has("ConfigMap", name));
        assert_eq!(exists, expected);
    }
}

#[test]
fn cordon_of_others_is_neither_taken_over_nor_removed() {
    for run in [None, Some("5")] {
        without_changes(cordoned_by(run), [cordon(), cordon().undo()]).run();
        for step in [cordon().with("EXCLUSIVE", "1"), uncordon()] {
            without_changes(cordoned_by(run), [step]).run_refused();
        }
    }
}

#[test]
fn cordon_that_an_operator_sets_at_the_same_time_is_not_taken_over() {
    let mut cluster = Cluster::new();
    cluster.before("UpdateNode", |cluster| {
        if !is_cordoned(cluster) {
            cluster.cordon(NODE);
        }
    });
    cluster.execute(&cordon()).assert_done();
    assert!(cordon_owner(&cluster).is_null());
}

#[test]
fn node_of_another_machine_is_never_changed() {
    let label = Step::new(ClusterStep::LabelNode).with("LABELS", "rack=a");
    let join = Step::new(ClusterStep::AwaitReady).with("LABELS", "rack=a");
    for (cluster, step) in [
        (Cluster::new(), cordon()),
        (cordoned_by(Some("7")), uncordon()),
        (Cluster::new(), remove()),
        (Cluster::new(), label),
        (Cluster::new(), join.clone()),
        (Cluster::new(), Step::new(ClusterStep::SmokeTest)),
    ] {
        without_changes(cluster, [step.with("MACHINE_ID", "other")]).run_refused();
    }
    without_changes(Cluster::new(), [join.with("MACHINE_ID", "other").undo()]).run();
}

#[test]
fn labels_and_taints_follow_the_inventory_after_any_fault() {
    let mut cluster = Cluster::new();
    let node = cluster.edit_node();
    node["metadata"]["labels"] = json!({"site": "own"});
    node["spec"]["taints"] = json!([{"key": "own", "effect": "NoSchedule"}]);

    let label = |labels, taints| {
        Step::new(ClusterStep::LabelNode)
            .with("LABELS", labels)
            .with("TAINTS", taints)
            .with("REMOVED", "")
    };
    let steps = [
        label("rack=a disk=ssd", "gpu=yes:NoSchedule old:NoExecute"),
        label("rack=b", "gpu=no:NoSchedule").with("REMOVED", "disk old:NoExecute"),
    ];
    FaultSearch::new(cluster, steps)
        .when_done(|cluster| {
            assert_eq!(
                cluster.node()["metadata"]["labels"],
                json!({"site": "own", "rack": "b"})
            );
            assert_eq!(taints(cluster), ["own:NoSchedule", "gpu:NoSchedule"]);
            assert_eq!(cluster.node()["spec"]["taints"][1]["value"], "no");
        })
        .run();
}

#[test]
fn inherited_labels_and_taints_are_not_managed() {
    let mut cluster = Cluster::new();
    let step = Step::new(ClusterStep::LabelNode)
        .with("LABELS", "rack=a")
        .with("INHERITED", "team=db:NoSchedule team=db");
    cluster.execute(&step).assert_done();

    let metadata = &cluster.node()["metadata"];
    assert_eq!(metadata["labels"]["team"], "db");
    assert_eq!(taints(&cluster), ["team:NoSchedule"]);
    assert_eq!(metadata["annotations"]["pooldeck/managed"], "rack");
}

#[test]
fn control_plane_is_opened_for_pods_and_closed_again() {
    let balancers = "node.kubernetes.io/exclude-from-external-load-balancers";
    let mut cluster = Cluster::new();
    for (schedulable, is_closed) in [("0", true), ("", true), ("1", false), ("", false)] {
        cluster
            .execute(&Step::new(ClusterStep::LabelNode).with("SCHEDULABLE", schedulable))
            .assert_done();
        assert_eq!(
            taints(&cluster) == ["node-role.kubernetes.io/control-plane:NoSchedule"],
            is_closed
        );
        assert_eq!(
            cluster.node()["metadata"]["labels"][balancers] == "",
            is_closed
        );
    }
}

/// Returns a cluster whose node has this Ready status and the pod `here`. The pod `there` is on another.
fn with_pods(ready: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.set_node_ready(ready, "");
    cluster.add_pod("shop/here", "");
    cluster.add_pod("shop/there", "")["spec"]["nodeName"] = "s02".into();
    cluster
}

fn remove_lost() -> Step {
    remove().with("LOST", "1")
}

fn remove_powered_off() -> Step {
    remove_lost().with("POWERED_OFF", "1")
}

fn is_out_of_service(cluster: &Cluster) -> bool {
    taints(cluster) == ["node.kubernetes.io/out-of-service:NoExecute"]
}

#[test]
fn lost_node_is_removed_before_its_pods_and_is_not_tainted() {
    FaultSearch::new(with_pods("Unknown"), [remove_lost()])
        .always(|cluster| {
            assert!(cluster.has("Pod", "there"));
            assert!(
                !cluster.has("Node", NODE)
                    || (cluster.has("Pod", "here") && taints(cluster).is_empty())
            );
        })
        .when_done(|cluster| assert!(!cluster.has("Node", NODE)))
        .run();
}

#[test]
fn only_the_pods_of_a_lost_node_are_deleted_by_force() {
    for (step, is_forced) in [(remove(), false), (remove_lost(), true)] {
        let mut cluster = with_pods("Unknown");
        cluster.execute(&step).assert_done();
        assert!(!cluster.has("Pod", "here"));
        assert_eq!(cluster.requested("DeletePodNow"), is_forced);
    }
}

#[test]
fn lost_node_that_may_be_running_is_not_removed() {
    without_changes(with_pods("True"), [remove_lost()]).run_refused();
    without_changes(
        with_pods("Unknown"),
        [remove_lost().with("MAY_BE_RUNNING", "1")],
    )
    .run_refused();
}

#[test]
fn powered_off_node_is_tainted_and_waits_a_limited_time_for_its_volumes() {
    let mut cluster = with_pods("Unknown");
    cluster.add(json!({"kind": "VolumeAttachment", "metadata": {"name": "pvc-1"}, "spec": {"nodeName": NODE}}));
    cluster.before("attached_volumes", |cluster| {
        assert!(is_out_of_service(cluster) && !cluster.has("Pod", "here"));
    });

    cluster.execute(&remove_powered_off()).assert_done();
    assert!(
        (30..60).contains(&cluster.seconds()),
        "{}",
        cluster.seconds()
    );
}

#[test]
fn powered_off_node_is_removed_after_any_fault() {
    FaultSearch::new(with_pods("Unknown"), [remove_powered_off()])
        .when_done(|cluster| assert!(!cluster.has("Node", NODE)))
        .run();
}

#[test]
fn recovered_node_loses_the_taint_of_an_interrupted_removal() {
    let mut cluster = with_pods("Unknown");
    cluster.fail("DeleteNode", unavailable());
    cluster.attempt(&remove_powered_off());
    assert!(is_out_of_service(&cluster));

    cluster.set_node_ready("True", "");
    cluster
        .execute(&remove_lost().with("MAY_BE_RUNNING", "1"))
        .assert_stopped("is Ready again");
    assert!(!is_out_of_service(&cluster));
}

#[test]
fn node_that_recovers_just_before_its_taint_is_not_removed() {
    let mut cluster = with_pods("Unknown");
    cluster.before("UpdateNode", |cluster| {
        if cluster.node()["status"]["conditions"][0]["status"] != "True" {
            cluster.set_node_ready("True", "");
        }
    });

    cluster
        .execute(&remove_powered_off())
        .assert_stopped("is Ready again");
    assert!(cluster.has("Pod", "here") && !is_out_of_service(&cluster));
}
