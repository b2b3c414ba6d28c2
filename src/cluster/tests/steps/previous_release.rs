//! Continues a run from what the scripts of pooldeck 0.2.0 have stored in the cluster.
//!
//! The texts here are that release's formats. Do not update them.

use serde_json::json;

use crate::{
    gate::{final_result, gate},
    harness::{Cluster, NODE, Status, YESTERDAY},
    replacements::{add_page, over_quota, removal},
};

/// Returns a cluster in which the run has passed its first gate, and has evicted one of two replicas
/// and the pod of a Job a minute ago.
fn half_drained() -> Cluster {
    let mut cluster = over_quota(&["b"]);
    cluster.add_deployment("shop/page", 2, 1);
    cluster.add_job("ml/train", &json!({"ready": 1, "failed": 1}));
    cluster.add_pod("ml/train-2", "Job/train")["spec"]["nodeName"] = "s09".into();

    let started = cluster.now.as_second() - 60;
    cluster.edit_node()["metadata"]["annotations"] = json!({
        "pooldeck/cordoned": "7",
        "pooldeck/cordoned-by": "ada on captain",
        "pooldeck/drain-started": format!("7.{started}"),
    });
    let record = format!(
        "started {YESTERDAY}\n\
         workload ml/Job/train 1 0\n\
         workload shop/Deployment/page 2 0\n\
         data\n\
         job ml/Job/train 0 0\n\
         wanted shop/Deployment/page 2\n\
         waiting shop/Deployment/page starting {started}\n"
    );
    cluster.add_drain_record("7", NODE, &record);

    let state = json!({
        "available": "kube-system/Deployment/coredns 2 2\nshop/Deployment/page 2 2\n",
        "opened": format!("7 1 {started}"),
        "result": "[]",
        "stopped": "",
    });
    cluster.add_config_map("pooldeck-gate-run-7", &state);
    cluster
}

#[test]
fn drain_waits_for_the_replacement_that_the_script_waited_for() {
    let mut cluster = half_drained();
    cluster
        .attempt(&removal())
        .assert_stopped("waiting for the pods of shop/Deployment/page");
    assert_eq!(cluster.pods_on(NODE), ["b"]);

    add_page(&mut cluster, "new-1", "s09");
    assert_eq!(cluster.attempt(&removal()).status, Status::Retry);
    assert_eq!(cluster.pods_on(NODE), [""; 0]);

    add_page(&mut cluster, "new-2", "s09");
    cluster.attempt(&removal()).assert_done();
}

#[test]
fn drain_that_the_script_has_finished_is_not_repeated() {
    let mut cluster = half_drained();
    cluster.remove("Pod", "b");
    cluster.add_drain_record(
        "7",
        NODE,
        &format!("started {YESTERDAY}\nworkload shop/Deployment/page 2 0\ndone\n"),
    );

    let before = cluster.snapshot();
    cluster.attempt(&removal()).assert_done();
    assert_eq!(cluster.snapshot(), before);
}

#[test]
fn drain_ends_if_its_node_was_removed_by_hand() {
    let mut cluster = half_drained();
    cluster.remove("Pod", "b");
    cluster.remove("Node", NODE);
    for name in ["new-1", "new-2"] {
        add_page(&mut cluster, name, "s09");
    }
    cluster.execute(&removal()).assert_done();
}

#[test]
fn gate_and_final_check_compare_with_the_state_of_the_script() {
    let mut cluster = half_drained();
    cluster
        .execute(&gate(&[]).with("STEP", "5"))
        .assert_stopped("shop/Deployment/page (1 of 2 pods available");

    cluster.add_deployment("shop/page", 2, 2);
    cluster.add_job(
        "ml/train",
        &json!({"failed": 2, "conditions": [{"type": "Failed", "status": "True"}]}),
    );
    let result = final_result(&mut cluster, "");
    assert_eq!(
        result
            .iter()
            .map(|found| &found.workload)
            .collect::<Vec<_>>(),
        ["ml/Job/train"]
    );
}
