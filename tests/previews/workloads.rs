//! Previews from API objects. Those in `clusters/` were read from kube-apiserver 1.37.

use pooldeck_external::k8s::snapshot::from_objects;
use pooldeck_fixtures::{
    planning::{TestFleet, fleet_of, maintain, name, now, remove, resize, server},
    preview,
};
use pooldeck_model::cluster::control_plane::Inspection;
use pooldeck_planner::{
    ops::{Plan, Request, Upgrade},
    plan::compare::regressions,
};
use serde_json::{Value, json};

use super::verdicts::confirmation;

pub const HOST: &str = "kubernetes.io/hostname";

pub fn objects(file: &str) -> Vec<Value> {
    let path = format!(
        "{}/tests/previews/clusters/{file}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

/// The control plane s01 and the workers s02 and s03 have 8 cores each. s03 has `disk=ssd`.
pub fn web(workloads: &[Value]) -> TestFleet {
    let mut fixture =
        fleet_of(["s01", "s02", "s03", "s04"].map(server)).pool("web", "s01", &["s02", "s03"]);
    let mut status = from_objects(&[&objects("nodes")[..], workloads].concat(), now()).unwrap();
    status.nodes.values_mut().for_each(|it| it.version.clear());
    *fixture.observed.pools.get_mut("web").unwrap() = status.with_passed_checks(now());
    fixture
}

pub fn pod(app: &str, node: &str, cpu: &str, spec: &Value) -> Value {
    let mut spec = spec.clone();
    spec["nodeName"] = node.into();
    spec["containers"] = json!([{"name": "c", "env": [{"name": "KEY", "value": "hunter2"}], "resources": {"requests": {"cpu": cpu}}}]);
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": app, "uid": "1", "controller": true});
    let meta = json!({"namespace": "a", "name": format!("{app}-{node}"), "labels": {"app": app, "index": node}, "ownerReferences": [owner]});
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    json!({"kind": "Pod", "metadata": meta, "spec": spec, "status": status})
}

/// Returns a second replica of `app`, which keeps it up while s03 is drained.
pub fn other_replica(app: &str) -> Value {
    pod(app, "s01", "0", &json!({}))
}

pub fn results(plan: &Plan) -> Vec<String> {
    preview::review(plan)
        .workloads
        .rows
        .iter()
        .map(|it| format!("{}: {}", it.name, it.result))
        .collect()
}

fn removing_s03(workloads: &[Value]) -> Vec<String> {
    results(&web(workloads).plan(&remove(&["s03"])).unwrap())
}

#[test]
fn constrained_pods_are_unschedulable_with_their_reasons() {
    let fixture = web(&objects("scheduling-constraints"));

    let plan = fixture.plan(&remove(&["s03"])).unwrap();
    assert_eq!(
        results(&plan),
        [
            "default/apart: Unschedulable: pod anti-affinity leaves no node",
            "default/picky: Unschedulable: no other node has disk=ssd",
            "default/port: Unschedulable: host port 8088 is in use",
        ]
    );
    assert!(confirmation(&plan).contains("default/apart"));

    let plan = fixture.plan(&maintain("s03")).unwrap();
    assert_eq!(
        results(&plan),
        [
            "default/apart: Fewer replicas until its server returns: pod anti-affinity leaves no node",
            "default/picky: Down until its server returns: no other node has disk=ssd",
            "default/port: Fewer replicas until its server returns: host port 8088 is in use",
        ]
    );
    assert!(confirmation(&plan).contains("default/picky"));
}

#[test]
fn pod_with_node_name_cannot_move() {
    assert_eq!(
        removing_s03(&objects("pinned-by-node-name")),
        ["default/pinned: Unschedulable: pinned by nodeName, so it cannot move"]
    );
}

#[test]
fn pod_with_two_budgets_is_blocked() {
    assert_eq!(
        removing_s03(&objects("two-pdbs")),
        ["default/twice: Blocked by PDB default/one, default/two"]
    );
}

#[test]
fn replicas_with_different_templates_are_counted_together() {
    let selector = json!({"matchLabels": {"app": "db"}});
    let budget = json!({
        "kind": "PodDisruptionBudget",
        "metadata": {"namespace": "a", "name": "db"},
        "spec": {"maxUnavailable": 1, "selector": selector},
        "status": {"currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2, "disruptionsAllowed": 1},
    });
    let pods_with = |spec: &Value| {
        let mut pods = vec![
            pod("db", "s03", "1", spec),
            pod("db", "s03", "2", &json!({})),
        ];
        pods[1]["metadata"]["name"] = "db-1".into();
        pods
    };

    let mut stranded = pods_with(&json!({"nodeSelector": {"disk": "ssd"}}));
    stranded.push(budget);
    let rows = removing_s03(&stranded);
    assert!(
        rows[0].ends_with("PDB a/db may then block the drain"),
        "{rows:?}"
    );

    let plan = web(&pods_with(&json!({}))).plan(&remove(&["s03"])).unwrap();
    assert!(plan.summary.pods.workloads()[0].stops_all_replicas);
}

#[test]
fn coredns_moves_to_the_control_plane() {
    let term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "dns"}}});
    let spec = json!({
        "priority": 2_000_000_000,
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}],
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}},
    });
    let mut pods = vec![
        pod("dns", "s02", "0.1", &spec),
        pod("dns", "s03", "0.1", &spec),
        pod("web", "s03", "1", &json!({})),
        other_replica("web"),
    ];
    assert_eq!(
        removing_s03(&pods),
        ["a/dns: Reschedules", "a/web: Reschedules"]
    );
    // Preemption cannot help, so both results stay definite.
    pods.push(pod("dns", "s01", "0.1", &spec));
    assert_eq!(
        removing_s03(&pods),
        [
            "a/dns: Unschedulable: pod anti-affinity leaves no node",
            "a/web: Reschedules"
        ]
    );
}

#[test]
fn cordoned_node_remains_a_spread_domain() {
    let others =
        json!({"matchExpressions": [{"key": HOST, "operator": "NotIn", "values": ["s01"]}]});
    let spec = json!({
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [others]}}},
        "topologySpreadConstraints": [{"topologyKey": HOST, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}}],
    });
    let pods = ["s02", "s03"].map(|node| pod("web", node, "1", &spec));
    assert_eq!(
        removing_s03(&pods),
        ["a/web: Reschedules once the node is deleted (topology spread)"]
    );
    assert_eq!(
        results(&web(&pods).plan(&maintain("s03")).unwrap()),
        [format!(
            "a/web: Fewer replicas until its server returns: topology spread over {HOST}"
        )]
    );
}

#[test]
fn competing_pods_are_uncertain_but_one_must_lose() {
    let pods = [("x", "s03"), ("y", "s03"), ("z", "s02")]
        .map(|(app, node)| pod(app, node, "3", &json!({})));
    let pods = [&pods[..], &["x", "y"].map(other_replica)].concat();
    let plan = web(&pods).plan(&remove(&["s03"])).unwrap();
    assert_eq!(
        results(&plan),
        ["x", "y"].map(|it| format!("a/{it}: Uncertain: depends on placement order"))
    );
    assert_eq!(
        plan.summary.pods.unschedulable().unwrap(),
        "at least 1 pod becomes unschedulable (too little capacity in total; which ones is uncertain)"
    );
}

#[test]
fn unmodelled_features_are_uncertain() {
    for (cpu, spec, reason) in [
        (
            "6",
            json!({"schedulerName": "volcano"}),
            "a custom scheduler",
        ),
        ("6", json!({"priority": 10}), "depends on preemption"),
        (
            "1",
            json!({"resourceClaims": [{"name": "gpu"}]}),
            "dynamic resource allocation",
        ),
        (
            "1",
            json!({"volumes": [{"name": "v", "ephemeral": {}}]}),
            "volume provisioning",
        ),
        (
            "1",
            json!({"tolerations": [{"operator": "Exists"}]}),
            "tolerates the cordon",
        ),
    ] {
        let found = removing_s03(&[
            pod("x", "s03", cpu, &spec),
            pod("y", "s02", "6", &json!({})),
        ]);
        assert!(
            found[0].starts_with(&format!("a/x: Uncertain: {reason}")),
            "{found:?}"
        );
    }
}

#[test]
fn new_node_has_its_labels_reservations_and_daemon_sets() {
    for (disk, overhead, expected) in [
        ("ssd", "0.5", "Reschedules"),
        ("ssd", "1", "Unschedulable: insufficient CPU"),
        ("hdd", "0.5", "Unschedulable: no other node has disk=ssd"),
    ] {
        let agent =
            json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": overhead}}}]});
        let daemon_set = json!({"kind": "DaemonSet", "metadata": {"name": "logs"}, "spec": {"template": {"spec": agent}}});
        let mut fixture = web(&[
            daemon_set,
            pod("db", "s03", "7", &json!({"nodeSelector": {"disk": "ssd"}})),
            other_replica("db"),
        ]);
        fixture
            .fleet
            .servers
            .get_mut("s04")
            .unwrap()
            .labels
            .insert("disk".to_owned(), disk.to_owned());
        let mut request = resize("web", "", "");
        (request.add, request.remove) = ([name("s04")].into(), [name("s03")].into());
        assert_eq!(
            results(&fixture.plan(&request.into()).unwrap()),
            [format!("a/db: {expected}")]
        );
    }
}

#[test]
fn pending_pod_may_reach_a_new_node_before_its_daemon_set() {
    let agent = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "2"}}}]});
    let daemon_set = json!({"kind": "DaemonSet", "metadata": {"name": "logs"}, "spec": {"template": {"spec": agent}}});
    let [full, evicted, mut pending] = [("x", "s02", "8"), ("y", "s03", "1"), ("z", "", "7")]
        .map(|(app, node, cpu)| pod(app, node, cpu, &json!({})));
    pending["spec"]["nodeName"] = Value::Null;
    let mut request = resize("web", "", "");
    (request.add, request.remove) = ([name("s04")].into(), [name("s03")].into());
    let plan = web(&[daemon_set, full, evicted, pending, other_replica("y")])
        .plan(&request.into())
        .unwrap();
    assert_eq!(
        results(&plan),
        ["a/y: Uncertain: depends on placement order"]
    );
}

#[test]
fn confirmation_does_not_cover_another_unschedulable_workload() {
    let [old, new] = ["x", "y"].map(|app| {
        web(&[pod(
            app,
            "s03",
            "1",
            &json!({"nodeSelector": {"disk": "ssd"}}),
        )])
        .plan(&remove(&["s03"]))
        .unwrap()
    });
    assert_eq!(regressions(&old, &new), ["would be unschedulable: a/y"]);
    assert_ne!(old.id, new.id);
}

#[test]
fn shrink_prefers_safety_to_the_closest_size() {
    let mut fixture = web(&objects("pinned-by-node-name"));
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    pool.members.get_mut("s03").unwrap().capacity.cores = 10;
    let plan = fixture
        .plan(&Request::Resize(resize("web", "-10", "-32GiB")))
        .unwrap();
    assert_eq!(plan.policy.leaving, [name("s02")].into());
    assert_eq!(
        fixture
            .plan(&remove(&["s03"]))
            .unwrap()
            .summary
            .pods
            .safer_removal,
        Some(name("s02"))
    );
}

#[test]
fn replicas_share_a_template_without_secrets() {
    let fixture = web(&["s02", "s03"].map(|node| pod("db", node, "1", &json!({}))));
    let status = &fixture.observed.pools["web"];
    assert_eq!(status.templates.len(), 1);
    assert!(!json!(status).to_string().contains("hunter2"));
}

#[test]
fn empty_spread_selector_counts_every_pod_since_1_38() {
    let others =
        json!({"matchExpressions": [{"key": HOST, "operator": "NotIn", "values": ["s01"]}]});
    let spec = json!({
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [others]}}},
        "topologySpreadConstraints": [{"topologyKey": HOST, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}],
    });
    let pods = [
        pod("db", "s02", "1", &json!({})),
        pod("web", "s03", "1", &spec),
    ];
    let is_refused = |version: &str, request: &Request| {
        let mut fixture = web(&pods);
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        cluster.inspection = Some(Inspection::healthy(&fixture.fleet.pools["web"], now()));
        for node in cluster.nodes.values_mut() {
            version.clone_into(&mut node.version);
        }
        let refusal = format!("a/web: Down until its server returns: topology spread over {HOST}");
        results(&fixture.plan(request).unwrap()).contains(&refusal)
    };

    assert!(!is_refused("v1.37.3", &maintain("s03")));
    assert!(is_refused("v1.38.0", &maintain("s03")));
    let upgrade = |version| Request::from(Upgrade::new("web".parse().unwrap(), version));
    assert!(!is_refused("v1.37.3", &upgrade("1.37.4")));
    assert!(is_refused("v1.37.3", &upgrade("1.38")));
}
