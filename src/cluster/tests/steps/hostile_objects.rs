//! A worker or a namespace's user cannot harm the rest of its pool through the objects that it writes.

use std::sync::LazyLock;

use pooldeck_fixtures::hostile;
use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod};
use pooldeck_planner::steps::ClusterStep;
use serde_json::{Value, json};

use crate::{
    drain::{cordoned_with, drain},
    gate::{final_result, gate},
    harness::{Cluster, NODE, Outcome, Request, Status, Step, controlled_by},
    node::taints,
    replacements::{reboot, removal},
    smoke_test::add_coredns,
};

/// The hostile workers.
const WORKERS: [&str; 2] = ["s03", "s04"];

/// What one attempt may add to a run's journal and log.
const MAX_REPORT_BYTES: usize = 128 << 10;

/// The hostile objects, beside a working pool whose Deployment `shop/page` runs on [`NODE`].
static HOSTILE_POOL: LazyLock<Cluster> = LazyLock::new(|| {
    let mut cluster = Cluster::new();
    cluster.add_node("s02");
    add_coredns(&mut cluster, "s02", "True", "True");
    cluster.add_deployment("kube-system/coredns", 1, 1);
    cluster.add_deployment("shop/page", 1, 1);
    cluster.add_pod("shop/page-1", "Deployment/page");
    for mut object in hostile::objects() {
        // The client that decodes an object deals with a time that is out of range.
        for field in ["/lastTimestamp", "/status/conditions/0/lastHeartbeatTime"] {
            object.pointer_mut(field).map(Value::take);
        }
        cluster.add(object);
    }
    cluster
});

/// Returns every step for `node`, in an order in which they can all succeed.
fn every_step(node: &str) -> Vec<Step> {
    let steps = [
        Step::new(ClusterStep::AwaitReady),
        Step::new(ClusterStep::LabelNode).with("LABELS", "rack=a"),
        Step::new(ClusterStep::AwaitGpus).with("GPUS", "0"),
        Step::new(ClusterStep::SmokeTest)
            .with("THOROUGH", "1")
            .with("SYSTEM_PODS", "1"),
        Step::new(ClusterStep::VerifyPool).with("NODES", "s01 s02 s03 s04"),
        gate(&[]),
        Step::new(ClusterStep::Cordon),
        Step::new(ClusterStep::AwaitPods).with("WAIT_FOR", "app=guarded"),
        reboot(),
        Step::new(ClusterStep::Uncordon),
        gate(&[]).with("STEP", "2").with("FINAL", "1"),
        Step::new(ClusterStep::CordonPool)
            .with("RUN", "8")
            .with("MACHINE_ID", ""),
        Step::new(ClusterStep::UncordonPool)
            .with("RUN", "8")
            .with("MACHINE_ID", ""),
        Step::new(ClusterStep::RemoveNode),
    ];
    steps.map(|step| step.with("NODE", node)).into()
}

#[track_caller]
fn assert_printable(outcome: &Outcome) {
    let text = outcome.text();
    assert!(text.len() < MAX_REPORT_BYTES, "{} bytes", text.len());
    for line in text.lines() {
        assert!(
            !line.contains(char::is_control) && !line.starts_with("::"),
            "{line:?}"
        );
    }
}

#[test]
fn every_step_succeeds_on_another_node() {
    let mut cluster = HOSTILE_POOL.clone();
    for step in every_step(NODE) {
        let outcome = cluster.execute(&step);
        outcome.assert_done();
        assert_printable(&outcome);
    }
}

#[test]
fn captain_without_its_lease_writes_nothing() {
    let mut cluster = HOSTILE_POOL.clone();
    for step in every_step(NODE) {
        cluster.attempt(&step.clone().without_lease());
        assert!(
            !cluster
                .requests
                .iter()
                .any(|request| matches!(request, Request::Write(_))),
            "{step:?}"
        );
        cluster.execute(&step).assert_done();
    }
}

#[test]
fn steps_on_a_hostile_node_leave_the_others_alone() {
    for node in WORKERS {
        let mut cluster = HOSTILE_POOL.clone();
        // Otherwise most steps would refuse the node before they read anything else.
        cluster.edit("Node", node)["status"]["nodeInfo"] =
            cluster.node()["status"]["nodeInfo"].clone();
        for step in every_step(node) {
            assert_printable(&cluster.attempt(&step));
        }

        assert!(cluster.has("Pod", "page-1") && cluster.has("Node", "s02"));
        assert_ne!(cluster.node()["spec"]["unschedulable"], true);
    }
}

#[test]
fn operator_can_force_the_drain_of_every_hostile_pod() {
    let mut cluster = HOSTILE_POOL.clone();
    cluster.cordon(NODE);
    for pod in HOSTILE_POOL.pods_on(WORKERS[0]) {
        cluster.edit("Pod", pod)["spec"]["nodeName"] = NODE.into();
    }

    let mut forced = vec!["replacement:shop/Deployment/page".to_owned()];
    for _ in 0..5 {
        let outcome = cluster.execute(&removal().with("OVERRIDE", &forced.join(" ")));
        assert_printable(&outcome);
        if outcome.status == Status::Done {
            return;
        }
        assert!(!outcome.blocked.is_empty(), "{outcome:#?}");
        forced.extend(outcome.blocked.iter().map(BlockedPod::override_key));
        cluster.advance(1);
    }
    panic!("{:?} remain", cluster.pods_on(NODE));
}

#[test]
fn node_cannot_extend_the_deadline_of_its_drain() {
    for started in [
        "7.2000000000+POOLDECK_RUN[$(id>pwned)0]",
        "7.2000000000",
        "7.99999999999999999999",
        "7.9223372036854775807",
    ] {
        let mut cluster = cordoned_with(&[("db/pg-0", "StatefulSet/pg")]);
        cluster.protect("pg-0", "db/pg");
        cluster.edit_node()["metadata"]["annotations"] = json!({"pooldeck/drain-started": started});

        cluster.attempt(&drain());
        cluster.advance(900);
        cluster.attempt(&drain()).assert_stopped("drain timed out");
    }
}

#[test]
fn many_long_owner_names_block_neither_a_gate_nor_a_drain() {
    // The first length is invalid. The second is the longest valid one, which takes more pods.
    for (pods, length) in [(40, 28_000), (4200, 253)] {
        let mut cluster = cordoned_with(&[]);
        for number in 0..pods {
            let pod = cluster.add_pod(
                &format!("tenant/p{number}"),
                &format!("Set.example.org/{number:o<length$}"),
            );
            if number >= 110 {
                pod["spec"]["nodeName"] = "s09".into();
            }
        }
        cluster.execute(&gate(&[])).assert_done();
        cluster.execute(&reboot()).assert_done();
        cluster
            .execute(&gate(&[]).with("STEP", "2").with("FORCED", "1"))
            .assert_done();
    }
}

#[test]
fn budget_with_any_name_is_reported_and_can_be_forced() {
    for name in ["a b", "x\"", "y\n::error:: forged"] {
        let mut cluster = cordoned_with(&[("shop/pg-0", "StatefulSet/pg")]);
        cluster.protect("pg-0", &format!("shop/{name}"));

        let outcome = cluster.attempt(&drain());
        assert_printable(&outcome);
        assert!(
            matches!(outcome.blocked[0].cause, BlockCause::Pdb { .. }),
            "{outcome:#?}"
        );
        cluster
            .attempt(&drain().with("OVERRIDE", &outcome.blocked[0].override_key()))
            .assert_done();
    }
}

#[test]
fn budget_with_any_name_does_not_hide_the_damage_of_a_run() {
    for name in ["a b", "x\"", "--all", "db_primary"] {
        let mut cluster = Cluster::new();
        cluster.add_deployment("shop/page", 2, 2);
        cluster.add_pod("tenant/pg-0", "StatefulSet/pg");
        let budget = cluster.protect("pg-0", &format!("tenant/{name}"));
        budget["metadata"]["ownerReferences"] = controlled_by("Cluster.example.org/pg");
        cluster.execute(&gate(&[])).assert_done();

        cluster.edit("PodDisruptionBudget", name)["status"]["currentHealthy"] = 0.into();
        cluster.add_deployment("shop/page", 2, 0);
        let result = final_result(&mut cluster, "");
        assert_eq!(result.len(), 2, "{result:#?}");
        assert_eq!(result[0].workload, "shop/Deployment/page");
    }
}

#[test]
fn node_cannot_have_its_taints_or_restricted_labels_removed() {
    let restricted = "node-restriction.kubernetes.io/untrusted";
    for step in [ClusterStep::LabelNode, ClusterStep::AwaitReady] {
        let mut cluster = Cluster::new();
        let node = cluster.edit_node();
        node["metadata"]["annotations"] =
            json!({"pooldeck/managed": format!("quarantine:NoSchedule {restricted}")});
        node["metadata"]["labels"] = json!({restricted: "yes"});
        node["spec"]["taints"] = json!([{"key": "quarantine", "effect": "NoSchedule"}]);

        cluster
            .execute(&Step::new(step).with("LABELS", "rack=a").with("REMOVED", ""))
            .assert_done();
        assert_eq!(taints(&cluster), ["quarantine:NoSchedule"]);
        assert_eq!(cluster.node()["metadata"]["labels"][restricted], "yes");
    }
}
