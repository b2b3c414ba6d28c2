//! `cordon.sh`, `uncordon.sh` and `remove-node.sh`: changing a Node object.

use serde_json::{Value, json};

use crate::{
    fakes::NODE,
    harness::{FaultSearch, Host, Reply, Step},
};

fn node(host: &Host) -> &Value {
    host.system.cluster.get("Node", NODE).unwrap()
}

fn node_mut(host: &mut Host) -> &mut Value {
    host.system.cluster.get_mut("Node", NODE).unwrap()
}

fn is_cordoned(host: &Host) -> bool {
    node(host)["spec"]["unschedulable"] == true
}

/// Returns the run that the node's annotation names, or null.
fn cordon_owner(host: &Host) -> &Value {
    &node(host)["metadata"]["annotations"]["pooldeck/cordoned"]
}

/// Returns a host whose node was cordoned by `run`, or by an operator.
fn cordoned_by(run: Option<&str>) -> Host {
    let mut host = Host::new();
    let node = node_mut(&mut host);
    node["spec"]["unschedulable"] = true.into();
    if let Some(run) = run {
        node["metadata"]["annotations"]["pooldeck/cordoned"] = run.into();
    }
    host
}

/// Returns a search that fails if the steps change the node or any other object.
fn without_changes(host: Host, steps: impl Into<Vec<Step>>) -> FaultSearch<'static> {
    let before = host.system.cluster.clone();
    FaultSearch::new(host, steps).always(move |host| assert_eq!(host.system.cluster, before))
}

fn assert_uncordoned(host: &Host) {
    assert!(!is_cordoned(host) && cordon_owner(host).is_null());
}

#[test]
fn cordon_always_has_an_owner() {
    FaultSearch::new(Host::new(), [Step::new("cordon")])
        .always(|host| assert_eq!(is_cordoned(host), cordon_owner(host).is_string()))
        .when_done(|host| assert!(is_cordoned(host)))
        .run();
}

#[test]
fn undo_removes_the_cordon_after_any_fault() {
    FaultSearch::new(cordoned_by(Some("7")), [Step::new("cordon").undo()])
        .within_one_run()
        .when_done(assert_uncordoned)
        .run();
}

#[test]
fn only_a_rollback_deletes_the_drain_records_of_its_run() {
    let mut host = cordoned_by(Some("7"));
    let records = [("pooldeck-drain-s01", "7"), ("pooldeck-drain-s02", "5")];
    for (name, run) in records {
        host.system.cluster.add(json!({
            "kind": "ConfigMap",
            "metadata": {"namespace": "kube-system", "name": name, "labels": {"pooldeck/drain": run}},
        }));
    }

    for (rolling_back, expected) in [("", [true, true]), ("1", [false, true])] {
        let undo = Step::new("cordon")
            .with("ROLLING_BACK", rolling_back)
            .undo();
        host.execute(&undo).assert_done();
        let exists = records.map(|(name, _)| host.system.cluster.get("ConfigMap", name).is_some());
        assert_eq!(exists, expected);
    }
}

#[test]
fn cordon_and_its_undo_keep_the_cordon_of_others() {
    for run in [None, Some("5")] {
        let cordon = Step::new("cordon");
        without_changes(cordoned_by(run), [cordon.clone(), cordon.undo()]).run();
    }
}

#[test]
fn cordon_of_others_is_neither_taken_over_nor_removed() {
    for run in [None, Some("5")] {
        let exclusive = Step::new("cordon").with("EXCLUSIVE", "1");
        for step in [exclusive, Step::new("uncordon")] {
            without_changes(cordoned_by(run), [step]).run_refused();
        }
    }
}

#[test]
fn cordon_of_a_destroyed_pool_can_be_undone() {
    let mut host = Host::new();
    host.reply("kubectl", Reply::error("stat admin.conf: no such file"));
    let cordon = Step::new("cordon").with("ENDS", "192.0.2.99");
    host.execute(&cordon).assert_done();
    host.execute(&cordon.undo()).assert_done();
}

#[test]
fn uncordon_finishes_after_any_fault() {
    let uncordon = Step::new("uncordon").with("CORDONED", "5");
    FaultSearch::new(cordoned_by(Some("5")), [uncordon])
        .when_done(assert_uncordoned)
        .run();
}

#[test]
fn node_of_another_machine_is_never_changed() {
    for (mut host, step) in [
        (Host::new(), "cordon"),
        (cordoned_by(Some("7")), "uncordon"),
        (Host::new(), "remove-node"),
    ] {
        node_mut(&mut host)["status"]["nodeInfo"]["machineID"] = "other".into();
        without_changes(host, [Step::new(step)]).run_refused();
    }
}

/// Returns a host whose node has this Ready status and the pod `here`. The pod `there` is on another.
fn with_pods(ready: &str) -> Host {
    let mut host = Host::new();
    node_mut(&mut host)["status"]["conditions"][0]["status"] = ready.into();
    for (name, node) in [("here", NODE), ("there", "s02")] {
        let metadata = json!({"namespace": "shop", "name": name});
        let pod = json!({"kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}});
        host.system.cluster.add(pod);
    }
    host
}

#[test]
fn lost_node_is_removed_before_its_pods() {
    let exists = |host: &Host, kind, name| host.system.cluster.get(kind, name).is_some();
    let remove = Step::new("remove-node").with("LOST", "1");
    FaultSearch::new(with_pods("Unknown"), [remove])
        .always(|host| {
            assert!(exists(host, "Pod", "there"));
            assert!(exists(host, "Pod", "here") || !exists(host, "Node", NODE));
        })
        .when_done(|host| assert!(!exists(host, "Node", NODE)))
        .run();
}

#[test]
fn only_the_pods_of_a_lost_node_are_deleted_by_force() {
    for lost in ["", "1"] {
        let mut host = with_pods("Unknown");
        let remove = Step::new("remove-node").with("LOST", lost);
        host.execute(&remove).assert_done();
        assert_eq!(host.system.cluster.get("Pod", "here"), None);
        assert_eq!(host.called("delete pods --force"), lost == "1");
    }
}

#[test]
fn lost_node_that_may_be_running_is_not_removed() {
    let remove = Step::new("remove-node").with("LOST", "1");
    without_changes(with_pods("True"), [remove.clone()]).run_refused();
    without_changes(with_pods("Unknown"), [remove.with("MAY_BE_RUNNING", "1")]).run_refused();
}

fn remove_powered_off() -> Step {
    Step::new("remove-node")
        .with("LOST", "1")
        .with("POWERED_OFF", "1")
}

fn is_out_of_service(node: &Value) -> bool {
    let taint = &node["spec"]["taints"][0];
    taint["key"] == "node.kubernetes.io/out-of-service" && taint["effect"] == "NoExecute"
}

#[test]
fn powered_off_node_is_tainted_and_waits_a_limited_time_for_its_volumes() {
    let mut host = with_pods("Unknown");
    host.fake(|call, system, _| {
        if !call.matches("get volumeattachments") {
            return None;
        }
        assert!(is_out_of_service(system.cluster.get("Node", NODE).unwrap()));
        assert_eq!(system.cluster.get("Pod", "here"), None);
        Some(Reply::out("pvc-1"))
    });
    let start = host.system.clock.now();

    host.execute(&remove_powered_off()).assert_done();

    let waited = host.system.clock.now().duration_since(start).as_secs();
    assert!((30..60).contains(&waited), "{waited}");
}

#[test]
fn powered_off_node_is_removed_after_any_fault() {
    FaultSearch::new(with_pods("Unknown"), [remove_powered_off()])
        .when_done(|host| assert_eq!(host.system.cluster.get("Node", NODE), None))
        .run();
}

#[test]
fn node_is_not_tainted_without_a_confirmed_power_off() {
    let mut host = with_pods("Unknown");
    host.execute(&Step::new("remove-node").with("LOST", "1"))
        .assert_done();
    assert!(!host.called("taint"));
}

#[test]
fn recovered_node_loses_the_taint_of_an_interrupted_removal() {
    let mut host = with_pods("Unknown");
    host.reply("delete node", Reply::error("connection refused"));
    host.attempt(&remove_powered_off());
    assert!(is_out_of_service(node(&host)));

    node_mut(&mut host)["status"]["conditions"][0]["status"] = "True".into();
    let retry = Step::new("remove-node")
        .with("LOST", "1")
        .with("MAY_BE_RUNNING", "1");
    host.execute(&retry).assert_stopped("is Ready again");
    assert!(!is_out_of_service(node(&host)));
}
