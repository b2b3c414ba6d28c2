//! The labels and taints that a successor takes over, and those that a pool loses.

use pooldeck_external::k8s::snapshot::from_objects;
use pooldeck_fixtures::planning::{TestFleet, name, now, pool, remove, resize, server};
use pooldeck_planner::ops::{Plan, Replace, Request};
use serde_json::{Value, json};

use super::workloads::{objects, other_replica, pod, results, web};

const INGRESS: &str = "node-role.kubernetes.io/ingress";

/// Sets a label as kube-apiserver 1.37 records it.
fn set_label(node: &mut Value, manager: &str, key: &str, value: &str) {
    let fields = json!({"f:metadata": {"f:labels": {format!("f:{key}"): {}}}});
    let entry = json!({"manager": manager, "operation": "Update", "fieldsV1": fields});
    let metadata = &mut node["metadata"];
    metadata["labels"][key] = value.into();
    metadata["managedFields"]
        .as_array_mut()
        .unwrap()
        .push(entry);
}

fn dedicate(node: &mut Value) {
    set_label(node, "kubectl-label", "dedicated", "db");
    node["spec"]["taints"] = json!([{"key": "dedicated", "value": "db", "effect": "NoSchedule"}]);
}

/// Returns the pool of [`web`] with a second spare, after `edit` has changed its three Nodes.
fn fleet(workloads: &[Value], edit: impl FnOnce(&mut [Value])) -> TestFleet {
    let mut nodes = objects("nodes");
    edit(&mut nodes);
    let mut status = from_objects(&[&nodes[..], workloads].concat(), now()).unwrap();
    for node in status.nodes.values_mut() {
        node.version.clear();
    }

    let mut fixture = web(&[]);
    fixture.add(server("s05"));
    *fixture.observed.pools.get_mut("web").unwrap() = status.with_passed_checks(now());
    fixture
}

fn database() -> Vec<Value> {
    let spec = json!({
        "nodeSelector": {"dedicated": "db"},
        "tolerations": [{"key": "dedicated", "value": "db"}],
    });
    vec![pod("db", "s03", "1", &spec), other_replica("db")]
}

fn daemon_set(name: &str, spec: &Value) -> Value {
    let mut spec = spec.clone();
    spec["containers"] = json!([{"name": "c"}]);
    json!({"kind": "DaemonSet", "metadata": {"namespace": "a", "name": name}, "spec": {"template": {"spec": spec}}})
}

fn replace_s03(spares: &[&str]) -> Request {
    let request = Replace {
        with: spares.iter().map(|spare| name(spare)).collect(),
        ..Replace::new(pool("web"), name("s03"))
    };
    request.into()
}

fn swap_s03(spares: &[&str]) -> Request {
    let mut request = resize("web", "", "");
    request.add = spares.iter().map(|spare| name(spare)).collect();
    request.remove = [name("s03")].into();
    request.into()
}

/// Returns what each new Node inherits.
fn inherited(plan: &Plan) -> Vec<&str> {
    let steps = plan.steps.iter();
    steps
        .filter_map(|step| Some(step.env.get("POOLDECK_INHERITED")?.as_str()))
        .collect()
}

fn losses(plan: &Plan) -> Vec<&str> {
    let cautions = plan.summary.cautions.iter();
    cautions
        .filter_map(|caution| caution.strip_prefix("no node will have "))
        .collect()
}

#[test]
fn successors_take_over_the_role_in_the_steps_and_in_the_prediction() {
    let fixture = fleet(&database(), |nodes| dedicate(&mut nodes[2]));
    let role = "dedicated=db:NoSchedule dedicated=db";

    for (request, successors) in [
        (replace_s03(&["s04"]), 1),
        (replace_s03(&["s04", "s05"]), 2),
        (swap_s03(&["s04"]), 1),
    ] {
        let plan = fixture.plan(&request).unwrap();
        assert_eq!(inherited(&plan), vec![role; successors], "{request}");
        assert_eq!(results(&plan), ["a/db: Reschedules"], "{request}");
        assert_eq!(losses(&plan), [""; 0], "{request}");
    }
}

#[test]
fn inherited_taint_keeps_other_pods_off_the_successor() {
    let pods = [
        pod("web", "s03", "1", &json!({})),
        pod("full", "s02", "8", &json!({})),
        other_replica("web"),
    ];
    let plan = fleet(&pods, |nodes| dedicate(&mut nodes[2])).plan(&replace_s03(&["s04"]));
    assert_eq!(plan.unwrap().summary.pods.workloads()[0].unschedulable, 1);
}

#[test]
fn only_what_people_have_set_is_inherited() {
    let fixture = fleet(&[], |nodes| {
        let node = &mut nodes[2];
        set_label(node, "kubectl-edit", "by-hand", "1");
        set_label(node, "pooldeck", "inherited", "1");
        set_label(node, "pooldeck", "from-inventory", "1");
        set_label(node, "kubelet", "by-kubelet", "1");
        set_label(node, "virt-handler", "kubevirt.io/schedulable", "true");
        node["metadata"]["annotations"] = json!({"pooldeck/managed": "from-inventory"});
        node["spec"]["taints"] = json!([
            {"key": "by-hand", "effect": "PreferNoSchedule"},
            {"key": "by-controller", "effect": "NoExecute", "timeAdded": now()},
        ]);
    });

    let plan = fixture.plan(&replace_s03(&["s04"])).unwrap();
    assert_eq!(
        inherited(&plan),
        ["by-hand:PreferNoSchedule by-hand=1 inherited=1"]
    );
}

#[test]
fn taint_that_marks_a_bad_server_or_its_gpus_is_not_inherited() {
    let spec = json!({"tolerations": [
        {"key": "team", "operator": "Exists"},
        {"key": "nvidia.com/gpu", "operator": "Exists"},
    ]});
    let fixture = fleet(&[pod("train", "s02", "1", &spec)], |nodes| {
        let taints = ["hardware", "team", "nvidia.com/gpu"];
        nodes[2]["spec"]["taints"] =
            json!(taints.map(|key| json!({"key": key, "effect": "NoSchedule"})));
    });

    let plan = fixture.plan(&replace_s03(&["s04"])).unwrap();

    assert_eq!(inherited(&plan), ["team:NoSchedule"]);
    let effects = plan.summary.effects.concat();
    assert!(
        effects.contains("does not get these taints of s03: hardware:"),
        "{effects}"
    );
}

#[test]
fn kubelet_cannot_pass_on_the_inventory_labels_of_its_server() {
    let key = "node-restriction.kubernetes.io/pci";
    let mut fixture = fleet(&[], |nodes| {
        set_label(&mut nodes[2], "pooldeck", key, "true");
    });
    let worker = fixture.fleet.servers.get_mut("s03").unwrap();
    worker.labels.insert(key.to_owned(), "true".to_owned());

    assert_eq!(
        inherited(&fixture.plan(&replace_s03(&["s04"])).unwrap()),
        [""; 0]
    );
}

#[test]
fn inventory_of_the_successor_takes_precedence() {
    let mut fixture = fleet(&database(), |nodes| dedicate(&mut nodes[2]));
    let spare = fixture.fleet.servers.get_mut("s04").unwrap();
    spare.labels.insert("dedicated".to_owned(), "ml".to_owned());

    let plan = fixture.plan(&replace_s03(&["s04"])).unwrap();
    assert_eq!(inherited(&plan), ["dedicated=db:NoSchedule"]);
    assert_eq!(
        losses(&plan),
        ["the label dedicated=db, which is required by a/db"]
    );
}

#[test]
fn label_that_locates_a_volume_is_not_inherited() {
    let term = json!({"matchExpressions": [{"key": "store", "operator": "In", "values": ["a"]}]});
    let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {
        "local": {"path": "/srv"},
        "claimRef": {"namespace": "a", "name": "data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }, "status": {"phase": "Bound"}});
    let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});

    let fixture = fleet(&[volume, pod("db", "s03", "1", &spec)], |nodes| {
        set_label(&mut nodes[2], "kubectl-label", "store", "a");
        set_label(&mut nodes[2], "kubectl-label", "team", "a");
    });
    let plan = fixture.plan(&replace_s03(&["s04"])).unwrap();
    assert_eq!(inherited(&plan), ["team=a"]);
}

#[test]
fn removal_without_a_successor_names_what_workloads_lose() {
    let mut workloads = database();
    workloads.push(daemon_set("proxy", &json!({"nodeSelector": {INGRESS: ""}})));
    let fixture = fleet(&workloads, |nodes| {
        dedicate(&mut nodes[2]);
        set_label(&mut nodes[2], "kubectl-label", INGRESS, "");
    });

    for request in [remove(&["s03"]), swap_s03(&["s04", "s05"])] {
        let plan = fixture.plan(&request).unwrap();
        assert_eq!(inherited(&plan), [""; 0]);
        assert_eq!(
            losses(&plan),
            [
                "the label dedicated=db, which is required by a/db",
                "the label node-role.kubernetes.io/ingress=, which is required by a/proxy",
                "the taint dedicated=db:NoSchedule, which reserves nodes for a/db",
            ]
        );
    }
}

#[test]
fn loss_that_no_workload_notices_is_not_reported() {
    let assert_silent = |fixture: TestFleet| {
        assert_eq!(losses(&fixture.plan(&remove(&["s03"])).unwrap()), [""; 0]);
    };

    // Another node has the same role.
    assert_silent(fleet(&database(), |nodes| {
        nodes[1..].iter_mut().for_each(dedicate);
    }));

    // These tolerate any taint, accept another value, or serve only hardware that leaves.
    let term = json!({"matchExpressions": [{"key": "dedicated", "operator": "Exists"}]});
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
    let spec = json!({"affinity": affinity, "tolerations": [{"operator": "Exists"}]});
    let workloads = [
        pod("any", "s03", "1", &spec),
        daemon_set("trim", &json!({"nodeSelector": {"disk": "ssd"}})),
    ];
    assert_silent(fleet(&workloads, |nodes| {
        set_label(&mut nodes[1], "kubectl-label", "dedicated", "ml");
        dedicate(&mut nodes[2]);
    }));
}
