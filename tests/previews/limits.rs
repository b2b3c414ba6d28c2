//! Previews from the real watch, in a pool where a namespace's user or a worker writes too much.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

use pooldeck_external::k8s::watch::stream_snapshots;
use pooldeck_fixtures::{
    hostile,
    planning::{maintain, now},
};
use pooldeck_model::ClusterStatus;
use pooldeck_planner::ops::Plan;
use serde_json::{Value, json};

use super::workloads::{objects, other_replica, pod, results, web};

/// The objects of an API server as JSON, each with its resource, such as `pods`.
type Objects = Vec<(String, String)>;

/// An object that makes the server refuse all requests for its resource.
const FORBIDDEN: &str = "forbidden";

fn encode(objects: impl IntoIterator<Item = Value>) -> Objects {
    let encode = |mut object: Value| {
        object["metadata"]["resourceVersion"] = "1".into();
        let resource = format!("{}s", object["kind"].as_str().unwrap().to_lowercase());
        if object[FORBIDDEN] == true {
            return (resource, FORBIDDEN.to_owned());
        }

        // Go's encoder escapes `<`.
        (resource, object.to_string().replace('<', r"\u003c"))
    };
    objects.into_iter().map(encode).collect()
}

/// Serves a page of `listed`, or sends all of `watched` as events.
fn serve(mut stream: &TcpStream, listed: &Objects, watched: &Objects) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request: String = lines.take_while(|line| !line.is_empty()).collect();
    let target = request.split(' ').nth(1).unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let resource = path.rsplit('/').next().unwrap();
    if listed
        .iter()
        .any(|(own, json)| own == resource && json == FORBIDDEN)
    {
        return stream.write_all(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n");
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;

    if query.contains("watch=true") {
        for (_, object) in watched.iter().filter(|(own, _)| own == resource) {
            writeln!(stream, r#"{{"type":"ADDED","object":{object}}}"#)?;
        }
        return io::copy(&mut stream, &mut io::sink()).map(drop);
    }

    // A poll has no limit, and gets an empty list.
    let number = |name| {
        let value = query.split('&').find_map(|pair| pair.strip_prefix(name));
        value.map_or(0, |value: &str| value.parse::<usize>().unwrap())
    };
    let (start, limit) = (number("continue="), number("limit="));
    let all = listed.iter().filter(|(own, _)| own == resource);
    let page: Vec<_> = all
        .skip(start)
        .take(limit)
        .map(|(_, json)| &**json)
        .collect();
    let next = (limit > 0 && page.len() == limit).then(|| (start + limit).to_string());
    let metadata = json!({"resourceVersion": "1", "continue": next});
    write!(
        stream,
        r#"{{"metadata":{metadata},"items":[{}]}}"#,
        page.join(",")
    )
}

/// Returns the first status that has every kind and the pod `a/shop-s03`, which is the last of `watched`.
async fn observe(listed: Vec<Value>, mut watched: Vec<Value>) -> ClusterStatus {
    watched.extend([other_replica("shop"), pod("shop", "s03", "1", &json!({}))]);
    let listed = encode(objects("nodes").into_iter().chain(listed));
    let served = Arc::new((listed, encode(watched)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let served = Arc::clone(&served);
            thread::spawn(move || serve(&stream?, &served.0, &served.1));
        }
    });

    let client = kube::Config::new(url.parse().unwrap()).try_into().unwrap();
    let pool = web(&[]).fleet.pools["web"].clone();
    let (sender, mut statuses) = tokio::sync::mpsc::unbounded_channel();
    let (_, mut requests) = tokio::sync::mpsc::channel(1);
    let mut on_update = |status: ClusterStatus| {
        let has_shop = status
            .templates
            .iter()
            .any(|template| template.workload.name == "shop" && template.requests.millicores > 0);
        if has_shop && status.budgets.is_some() && status.volumes_known && status.warnings.is_some()
        {
            sender.send(status).unwrap();
        }
    };
    tokio::select! {
        reason = stream_snapshots(client, &pool, || true, &mut requests, &mut on_update) => panic!("{reason}"),
        status = statuses.recv() => status.unwrap(),
        () = tokio::time::sleep(Duration::from_mins(2)) => panic!("no status"),
    }
}

/// Previews the maintenance of s03.
fn preview(mut status: ClusterStatus) -> Plan {
    let mut fixture = web(&[]);
    let observed = fixture.observed.pools.get_mut("web").unwrap();
    status
        .nodes
        .retain(|name, _| observed.nodes.contains_key(name));
    for node in status.nodes.values_mut() {
        node.version.clear();
    }
    status.last_seen = Some(now());
    *observed = status.with_passed_checks(now());
    fixture.plan(&maintain("s03")).unwrap()
}

/// Returns a pod of `tenant` on s03 that requests no CPU.
fn tenant_pod(app: &str, spec: &Value) -> Value {
    let mut pod = pod(app, "s03", "0", spec);
    pod["metadata"]["namespace"] = "tenant".into();
    pod
}

/// Asserts that the preview names `source`, and is still certain about another namespace.
#[track_caller]
fn assert_confined(status: ClusterStatus, source: &str) -> Plan {
    let plan = preview(status);
    let unknown = plan.summary.unknown.join("\n");
    assert!(unknown.contains(source), "{unknown}");
    let shop = plan_result(&plan, "a/shop");
    assert_eq!(shop, "Reschedules");
    plan
}

fn plan_result(plan: &Plan, workload: &str) -> String {
    let rows = results(plan);
    let result = rows
        .iter()
        .find_map(|row| row.strip_prefix(workload)?.strip_prefix(": "));
    result
        .unwrap_or_else(|| panic!("{workload} is not in {rows:?}"))
        .to_owned()
}

#[tokio::test]
async fn hostile_objects_keep_their_node_owner_and_requests() {
    let all = hostile::objects();
    let (pods, others) = all
        .iter()
        .cloned()
        .partition(|object| object["kind"] == "Pod");
    for status in [observe(all, Vec::new()).await, observe(others, pods).await] {
        let node = &status.nodes["s03"];
        for (name, millicores) in [
            ("wide", 100),
            ("escaped", 100),
            ("many-owners", 100),
            ("many-tolerations", 100),
            ("many-containers", 3000),
        ] {
            let mut templates = status.pods_on(node).map(|(template, _)| template);
            let template = templates.find(|template| template.workload.name == name);
            let template = template.unwrap_or_else(|| panic!("{name} is missing"));
            assert_eq!(template.workload.kind, "StatefulSet", "{name}");
            assert_eq!(template.requests.millicores, millicores, "{name}");
            assert!(template.unmodelled.is_some(), "{name}");
        }
        assert!(node.ready && status.nodes["s04"].max_pods == 110);
        assert!(serde_json::to_string(&status).unwrap().len() < 500_000);
    }
}

#[tokio::test]
async fn failure_to_list_replica_sets_only_renames_their_workloads() {
    let mut pod = tenant_pod("app-5d9f", &json!({}));
    pod["metadata"]["ownerReferences"][0]["kind"] = "ReplicaSet".into();
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "app", "controller": true});
    let metadata = json!({"namespace": "tenant", "name": "app-5d9f", "ownerReferences": [owner]});

    let mut second = pod.clone();
    second["metadata"]["name"] = "second".into();
    second["spec"]["nodeName"] = "s02".into();

    for (is_forbidden, workload) in [(false, "tenant/app"), (true, "tenant/app-5d9f")] {
        let set = json!({"kind": "ReplicaSet", "metadata": metadata, FORBIDDEN: is_forbidden});
        let status = observe(vec![pod.clone(), second.clone(), set], Vec::new()).await;
        assert_eq!(status.owners_unknown, is_forbidden);

        let plan = preview(status);
        assert_eq!(plan_result(&plan, workload), "Reschedules");
        assert_eq!(plan_result(&plan, "a/shop"), "Reschedules");
    }
}

#[tokio::test]
async fn oversized_pod_is_uncertain() {
    let mut all = hostile::objects().into_iter();
    let wide = all.find(|object| object["metadata"]["name"] == "wide");
    let plan = preview(observe(vec![wide.unwrap()], Vec::new()).await);
    let result = plan_result(&plan, "tenant/wide");
    let expected = "Uncertain: a pod above the size limit is not modelled; loses ephemeral data";
    assert!(result.starts_with(expected), "{result}");
    assert_eq!(plan_result(&plan, "a/shop"), "Reschedules");
}

#[tokio::test]
async fn time_in_the_year_9999_does_not_fail_the_list() {
    let mut pod = tenant_pod("late", &json!({}));
    pod["status"]["startTime"] = "9999-12-31T23:59:59Z".into();
    assert_eq!(observe(vec![pod], Vec::new()).await.nodes["s03"].pods, 2);
}

#[tokio::test]
async fn page_of_the_largest_objects_does_not_end_the_watch() {
    let spec = json!({"schedulerName": "s".repeat(1_500_000)});
    let pods = (0..25).map(|number| tenant_pod(&format!("large-{number}"), &spec));
    assert_eq!(
        observe(pods.collect(), Vec::new()).await.nodes["s03"].pods,
        26
    );
}

#[tokio::test]
async fn too_many_budgets_affect_only_their_namespace() {
    let budget = |namespace: &str, number: u32| {
        let metadata = json!({"namespace": namespace, "name": format!("b{number}")});
        let status = json!({"desiredHealthy": 1, "expectedPods": 1});
        json!({"kind": "PodDisruptionBudget", "metadata": metadata, "status": status})
    };
    let mut listed: Vec<_> = (0..10_001).map(|number| budget("tenant", number)).collect();
    listed.extend([budget("z", 0), tenant_pod("app", &json!({}))]);

    let status = observe(listed, Vec::new()).await;
    assert!(status.budgets.as_ref().unwrap().contains_key("z/b0"));
    let plan = assert_confined(status, "namespace tenant has too many PodDisruptionBudgets");
    assert!(plan_result(&plan, "tenant/app").starts_with("Uncertain"));
}

/// Returns pods that are each within the limits, but make a status of more than 16 MiB together.
fn heavy_pods() -> impl Iterator<Item = Value> {
    let spec = json!({"nodeSelector": {"a": "v".repeat(60_000)}});
    (0..300).map(move |number| tenant_pod(&format!("heavy-{number}"), &spec))
}

#[tokio::test]
async fn oversized_status_omits_the_unscheduled_pods_of_the_largest_namespace() {
    let mut pods: Vec<_> = heavy_pods().collect();
    for pod in &mut pods {
        pod["spec"]["nodeName"] = Value::Null;
    }
    pods.push(tenant_pod("app", &json!({})));

    let status = observe(pods, Vec::new()).await;
    assert_eq!(status.nodes["s03"].pods, 2);
    assert_confined(status, "namespace tenant has too many pods");
}

#[tokio::test]
async fn mirror_pods_do_not_displace_the_pods_of_their_namespace() {
    let mut pods: Vec<_> = heavy_pods().collect();
    for pod in &mut pods {
        pod["metadata"]["namespace"] = "kube-system".into();
        pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    }
    let mut dns = pod("dns", "s02", "0", &json!({}));
    dns["metadata"]["namespace"] = "kube-system".into();
    dns["spec"]["nodeName"] = Value::Null;
    pods.push(dns);

    let status = observe(pods, Vec::new()).await;
    assert_eq!(status.pending, 1);
    assert_confined(status, "node s03 has too many pods");
}

#[tokio::test]
async fn flood_of_events_does_not_displace_those_of_another_namespace() {
    let event = |namespace: &str, number: u32, time: &str| {
        let object = json!({"kind": "Pod", "namespace": namespace, "name": format!("p{number}")});
        json!({"kind": "Event", "type": "Warning", "metadata": object, "involvedObject": object, "lastTimestamp": time})
    };
    let mut events = vec![event("a", 0, &jiff::Timestamp::now().to_string())];
    events.extend((0..300).map(|number| event("tenant", number, "2999-01-01T00:00:00Z")));

    let warnings = observe(events, Vec::new()).await.warnings.unwrap();
    assert_eq!(warnings.len(), 1);
}
