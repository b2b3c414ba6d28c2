//! Whether a preview says that a workload, its Services and its webhooks stay up.

use pooldeck_fixtures::{
    planning::{maintain, name, pool, remove},
    preview,
};
use pooldeck_model::{
    cluster::replacement::{ReplacementFinding, ReplacementProblem},
    pool::patching::PatchingSettings,
};
use pooldeck_planner::{
    ops::{Plan, Reboot, Request},
    plan::{
        compare::regressions,
        pods::{DrainPurpose, NodePreview},
    },
};
use serde_json::{Value, json};

use super::{
    harmless::{empty_dir, mounting},
    verdicts::{confirmation, findings},
    workloads::{HOST, pod, results, web},
};

/// The reason for typed confirmation if no pod is at risk.
const ROUTINE: &str = "web is protected";

const STARTS_FIRST: &str = "a/shop: Reschedules; its new pod starts first";

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": "a", "name": name}, "spec": spec})
}

fn owner(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": "1", "controller": true}])
}

/// Returns the Deployment `a/shop`, its ReplicaSet, and a pod with this `spec` on each of `nodes`.
fn deployment(nodes: &[&str], spec: &Value) -> Vec<Value> {
    let mut replica_set = object("ReplicaSet", "shop-77", &json!({}));
    replica_set["metadata"]["ownerReferences"] = owner("Deployment", "shop");
    let mut objects = vec![object("Deployment", "shop", &json!({})), replica_set];

    for (index, node) in nodes.iter().enumerate() {
        let mut pod = pod("shop", node, "100m", spec);
        pod["metadata"]["name"] = format!("shop-{index}").into();
        pod["metadata"]["labels"]["pod-template-hash"] = "77".into();
        pod["metadata"]["ownerReferences"] = owner("ReplicaSet", "shop-77");
        objects.push(pod);
    }
    objects
}

fn single_replica() -> Vec<Value> {
    deployment(&["s03"], &json!({}))
}

fn recreated() -> Vec<Value> {
    let mut objects = single_replica();
    objects[0]["spec"]["strategy"] = json!({"type": "Recreate"});
    objects
}

fn with(mut objects: Vec<Value>, more: Value) -> Vec<Value> {
    objects.push(more);
    objects
}

fn service(selector: &Value) -> Value {
    object("Service", "web", &json!({"selector": selector}))
}

fn budget(field: &str, value: &Value) -> Value {
    let spec = json!({field: value, "selector": {"matchLabels": {"app": "shop"}}});
    let mut budget = object("PodDisruptionBudget", "shop", &spec);
    budget["status"] = json!({"currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1});
    budget
}

/// Returns a webhook that fails closed, and whose Service selects the pods of `shop`.
fn with_webhook(objects: Vec<Value>, resource: &str, namespace_selector: &Value) -> Vec<Value> {
    let webhook = json!({
        "name": "policy.example.org",
        "clientConfig": {"service": {"namespace": "a", "name": "web"}},
        "rules": [{"apiGroups": [""], "operations": ["CREATE"], "resources": [resource]}],
        "namespaceSelector": namespace_selector,
    });
    let configuration = json!({"kind": "ValidatingWebhookConfiguration", "metadata": {"name": "policy"}, "webhooks": [webhook]});
    with(
        with(objects, service(&json!({"app": "shop"}))),
        configuration,
    )
}

fn reboot(servers: &[&str]) -> Request {
    Request::Reboot(Reboot {
        servers: servers.iter().map(|server| name(server)).collect(),
        ..Reboot::new(pool("web"))
    })
}

fn rebooting_s03(objects: &[Value]) -> Plan {
    web(objects).plan(&reboot(&["s03"])).unwrap()
}

fn row(objects: &[Value]) -> String {
    results(&rebooting_s03(objects)).join("\n")
}

fn risks(plan: &Plan) -> Vec<String> {
    let risks = preview::review(plan).risks.into_iter();
    risks.map(|risk| risk.text).collect()
}

#[test]
fn check_mark_means_that_a_pod_stays_ready() {
    let selected = |objects| with(objects, service(&json!({"app": "shop"})));
    assert_eq!(row(&selected(single_replica())), STARTS_FIRST);
    assert_eq!(
        row(&selected(deployment(&["s02", "s03"], &json!({})))),
        "a/shop: Reschedules"
    );
    assert_eq!(
        row(&selected(deployment(&["s03", "s03"], &json!({})))),
        "a/shop: Reschedules, one replica first"
    );

    // A replica that is not Ready serves no request.
    let mut objects = deployment(&["s02", "s03"], &json!({}));
    objects[2]["status"] = json!({});
    assert_eq!(row(&objects), STARTS_FIRST);
}

#[test]
fn outage_names_its_reason_and_needs_no_typed_consent() {
    let edited = |pointer: &str, value: Value| {
        let mut objects = single_replica();
        objects[0][pointer] = value;
        objects
    };
    let claim = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
    let volume = |mode: &str| {
        let spec = json!({"accessModes": [mode], "claimRef": {"namespace": "a", "name": "data"}});
        json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": spec, "status": {"phase": "Bound"}})
    };
    let no_surge = json!({"strategy": {"rollingUpdate": {"maxSurge": 0}}});
    let rollout = json!({"replicas": 2, "updatedReplicas": 1});

    for (objects, reason) in [
        (recreated(), "its strategy is Recreate"),
        (edited("spec", no_surge), "its maxSurge is 0"),
        (edited("status", rollout), "a rollout is in progress"),
        (
            with(deployment(&["s03"], &claim), volume("ReadWriteOnce")),
            "only one node can use its volume at a time",
        ),
        (
            with(
                single_replica(),
                service(&json!({"pod-template-hash": "77"})),
            ),
            "a Service selects its pod-template-hash; Service web loses its last endpoint",
        ),
        (
            vec![pod("shop", "s03", "1", &json!({}))],
            "a StatefulSet cannot start an extra pod",
        ),
    ] {
        let plan = rebooting_s03(&objects);
        let expected = format!("a/shop: Down until its new pod is Ready: {reason}");
        assert_eq!(results(&plan), [expected]);
        assert!(risks(&plan).contains(&"a/shop is down until its new pod is Ready".to_owned()));
        assert_eq!(confirmation(&plan), ROUTINE);
    }

    let shared = with(deployment(&["s03"], &claim), volume("ReadWriteMany"));
    assert_eq!(row(&shared), STARTS_FIRST);
}

#[test]
fn missing_deployment_is_unknown_instead_of_safe() {
    assert_eq!(
        row(&single_replica()[1..]),
        "a/shop: Uncertain: may be down until its new pod is Ready: its Deployment is unknown"
    );
}

fn apart(topology_key: &str) -> Value {
    let term =
        json!({"topologyKey": topology_key, "labelSelector": {"matchLabels": {"app": "shop"}}});
    json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

#[test]
fn anti_affinity_matters_only_if_the_old_pod_excludes_every_other_node() {
    assert_eq!(row(&deployment(&["s03"], &apart(HOST))), STARTS_FIRST);

    let mut fixture = web(&deployment(&["s03"], &apart("zone")));
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    for node in cluster.nodes.values_mut() {
        node.labels.insert("zone".to_owned(), "one".to_owned());
    }
    assert_eq!(
        results(&fixture.plan(&remove(&["s03"])).unwrap()),
        [
            "a/shop: Down until its new pod is Ready: while the old pod runs, pod anti-affinity leaves no node"
        ]
    );
}

#[test]
fn only_a_budget_that_lacks_a_second_replica_does_not_block() {
    let protected = |objects, field, value| row(&with(objects, budget(field, &value)));
    assert_eq!(
        protected(single_replica(), "minAvailable", json!(1)),
        STARTS_FIRST
    );

    for blocked in [
        protected(single_replica(), "maxUnavailable", json!(0)),
        protected(single_replica(), "minAvailable", json!("100%")),
        protected(recreated(), "minAvailable", json!(1)),
    ] {
        assert!(
            blocked.starts_with("a/shop: Blocked by PDB a/shop"),
            "{blocked}"
        );
    }
}

#[test]
fn webhook_that_rejects_its_own_replacement_fails() {
    let all = json!({});
    assert_eq!(
        row(&with_webhook(single_replica(), "pods", &all)),
        STARTS_FIRST
    );

    let plan = rebooting_s03(&with_webhook(recreated(), "pods", &all));
    let rejected = "a/shop: Rejected: its own webhook policy.example.org is down, and fails closed";
    assert!(
        results(&plan)[0].starts_with(rejected),
        "{:?}",
        results(&plan)
    );
    assert_ne!(confirmation(&plan), ROUTINE);

    let exempt = json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["a"]}]});
    for (resource, selector, requests) in [
        ("pods", exempt, "new pods"),
        ("services", all, "its requests"),
    ] {
        let plan = rebooting_s03(&with_webhook(recreated(), resource, &selector));
        let effect = format!("meanwhile, the webhook policy.example.org rejects {requests}");
        assert!(results(&plan)[0].ends_with(&effect), "{:?}", results(&plan));
        assert!(plan.summary.pods.workloads()[0].serves_webhook);
        assert_eq!(confirmation(&plan), ROUTINE);
    }
}

#[test]
fn service_of_a_daemon_set_is_named_if_it_has_no_other_endpoint() {
    let on = |nodes: &[&str]| {
        let mut objects = vec![service(&json!({"app": "edge"}))];
        for node in nodes {
            let mut pod = pod("edge", node, "100m", &json!({}));
            pod["metadata"]["ownerReferences"] = owner("DaemonSet", "edge");
            objects.push(pod);
        }
        risks(&rebooting_s03(&objects)).join("\n")
    };

    assert!(on(&["s03"]).contains("Service a/web loses its last endpoint when s03 stops"));
    assert!(!on(&["s02", "s03"]).contains("Service"));
}

#[test]
fn wait_that_ends_with_the_reboot_is_a_warning() {
    let replicas = ["s02", "s03"].map(|node| pod("shop", node, "1", &apart(HOST)));
    let plan = web(&replicas).plan(&reboot(&["s02", "s03"])).unwrap();
    assert_eq!(
        results(&plan),
        ["a/shop: Fewer replicas until its server returns: pod anti-affinity leaves no node"]
    );
    assert!(risks(&plan).contains(&"2 pods are Pending until their server returns".to_owned()));
    assert_eq!(confirmation(&plan), ROUTINE);
}

#[test]
fn maintenance_needs_consent_for_a_workload_that_stays_down() {
    let tied = [pod(
        "shop",
        "s03",
        "1",
        &json!({"nodeSelector": {"disk": "ssd"}}),
    )];
    assert_eq!(confirmation(&rebooting_s03(&tied)), ROUTINE);

    let plan = web(&tied).plan(&maintain("s03")).unwrap();
    assert_eq!(confirmation(&plan), "a/shop will be down until s03 returns");
}

#[test]
fn released_pod_is_neither_a_loss_nor_evicted_again() {
    let mut objects = deployment(&["s02", "s03"], &json!({}));
    let metadata = &mut objects[3]["metadata"];
    metadata["labels"] = json!({"app": "shop"});
    metadata["annotations"] = json!({"pooldeck/released": "77"});
    metadata["ownerReferences"] = owner("Deployment", "shop");
    metadata["ownerReferences"][0]["controller"] = false.into();

    assert_eq!(row(&objects), "");
    assert_eq!(
        web(&objects).observed.pools["web"].released_pods["a/shop-1"],
        "77"
    );

    // Anyone can make a pod look released, so that must hide neither its data nor its budget.
    objects[3] = mounting(objects[3].clone(), "/data", &empty_dir());
    let plan = rebooting_s03(&with(objects, budget("maxUnavailable", &json!(0))));
    let risks = risks(&plan).join("\n");
    assert!(
        risks.contains("a/shop-1") && risks.contains("PodDisruptionBudget"),
        "{risks}"
    );
    assert!(!risks.contains("controller"), "{risks}");
    assert_ne!(confirmation(&plan), ROUTINE);
}

#[test]
fn single_replicas_that_require_each_other_cannot_start_first() {
    let selector =
        json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["shop", "cart"]}]});
    let term = json!({"topologyKey": HOST, "labelSelector": selector});
    let spec = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let shop = deployment(&["s03"], &spec);
    let renamed = json!(shop)
        .to_string()
        .replace("shop-", "cart-")
        .replace(":\"shop\"", ":\"cart\"");
    let cart: Vec<Value> = serde_json::from_str(&renamed).unwrap();

    let rows = results(&rebooting_s03(&[shop, cart].concat()));
    let outage =
        "Down until its new pod is Ready: pod affinity ties it to the old pods on its node";
    assert_eq!(
        rows,
        ["cart", "shop"].map(|app| format!("a/{app}: {outage}"))
    );
}

#[test]
fn presumed_scratch_space_is_named_without_an_alarm() {
    for (path, note) in [("/tmp", ""), ("/work", "; discards scratch space in /work")] {
        let mut objects = single_replica();
        objects[2] = mounting(objects[2].clone(), path, &empty_dir());
        assert_eq!(row(&objects), format!("{STARTS_FIRST}{note}"));
        assert_eq!(confirmation(&rebooting_s03(&objects)), ROUTINE);
    }
}

#[test]
fn preview_of_another_cluster_says_that_a_node_is_its_only_control_plane() {
    let status = &web(&[]).observed.pools["web"];
    let unknown = |node| {
        let settings = PatchingSettings::default();
        NodePreview::new(status, &settings, node, DrainPurpose::Remove)
            .unwrap()
            .unknown
    };
    assert!(unknown("s01")[0].contains("the only control plane"));
    assert!(unknown("s02").is_empty());
}

#[test]
fn replicas_that_share_a_disk_are_down_together() {
    let disk = json!({"name": "v", "fc": {"wwids": ["1"]}});
    let objects = deployment(&["s03", "s03"], &json!({"volumes": [disk]}));
    assert_eq!(
        row(&objects),
        "a/shop: Down until its new pod is Ready: only one node can use its volume at a time"
    );
}

#[test]
fn confirmation_covers_no_new_outage_or_annotation() {
    let mut annotated = single_replica();
    annotated[2]["metadata"]["annotations"] = json!({"karpenter.sh/do-not-disrupt": "true"});

    let before = rebooting_s03(&single_replica());
    for (objects, expected) in [
        (
            recreated(),
            "would be down: a/shop (its strategy is Recreate)",
        ),
        (annotated, "would be evicted despite its annotation: a/shop"),
    ] {
        let after = rebooting_s03(&objects);
        assert_eq!(regressions(&before, &after), [expected]);
        assert_ne!(before.id, after.id);
        assert!(regressions(&after, &before).is_empty());
    }
}

#[test]
fn autoscaling_accepts_a_short_outage_but_not_a_webhook_that_cannot_recover() {
    let blocker = |objects: &[Value]| {
        let status = &web(objects).observed.pools["web"];
        let settings = PatchingSettings::default();
        let preview = NodePreview::new(status, &settings, "s03", DrainPurpose::Remove);
        preview.unwrap().scale_down_blocker
    };

    assert_eq!(blocker(&recreated()), None);
    assert_eq!(
        blocker(&with_webhook(single_replica(), "pods", &json!({}))),
        None
    );
    let reason = blocker(&with_webhook(recreated(), "pods", &json!({})));
    assert!(reason.unwrap().contains("its own webhook"));
}

#[test]
fn full_quota_takes_back_the_promise_and_the_passed_budget() {
    let mut fixture = web(&with(single_replica(), budget("minAvailable", &json!(1))));
    findings(&mut fixture, "shop").push(ReplacementFinding {
        problem: ReplacementProblem::CannotReplaceFirst("its quota is full".to_owned()),
        pods: None,
    });
    assert_eq!(
        results(&fixture.plan(&remove(&["s03"])).unwrap()),
        ["a/shop: Blocked by PDB a/shop; down until its new pod is Ready: its quota is full"]
    );
}
