//! Counts the requests of the checker, and tests its dry runs of evictions.

use std::{convert::Infallible, future::pending, sync::Mutex};

use axum::http::{self, Method, Request};
use jiff::Timestamp;
use kube::client::Body;
use pooldeck_model::cluster::replacement::CheckDemand;
use serde_json::json;

use super::{allowance::MAX_REQUESTS, *};
use crate::k8s::{
    pods::{CachedPod, summarize_pod},
    services::ServingObjects,
};

/// The lists with which a batch finds out whether admission covers evictions.
const ADMISSION_LISTS: usize = 3;

/// Returns the pod of a `ReplicaSet` of the same name. It needs the `ConfigMap` "settings".
fn pod(namespace: &str, name: &str) -> Value {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": name, "controller": true});
    let container = json!({"name": "main", "envFrom": [{"configMapRef": {"name": "settings"}}]});
    json!({
        "metadata": {"namespace": namespace, "name": name, "ownerReferences": [owner]},
        "spec": {"nodeName": "w1", "containers": [container]},
    })
}

fn pods(namespace: &str, count: usize) -> Vec<Value> {
    let names = (0..count).map(|number| format!("app{number}"));
    names.map(|name| pod(namespace, &name)).collect()
}

fn replica_set(pod: &Value) -> Value {
    let mut metadata = pod["metadata"].clone();
    metadata["uid"] = metadata["name"].clone();
    json!({"metadata": metadata, "spec": {"template": {"spec": pod["spec"]}}})
}

#[derive(Default)]
struct Server {
    pods: Vec<Value>,
    /// The answer of a webhook for evictions, if there is one.
    eviction: Option<Value>,
    /// The namespace whose dry runs never end.
    hanging: Option<&'static str>,
    /// When each request arrived, and its path.
    requests: Mutex<Vec<(Instant, String)>>,
}

impl Server {
    async fn respond(&self, request: Request<Body>) -> Value {
        let path = request.uri().path().to_owned();
        let arrival = (Instant::now(), path.clone());
        self.requests.lock().unwrap().push(arrival);

        if path.ends_with("/validatingwebhookconfigurations") {
            let resource = self.eviction.as_ref().map_or("*", |_| "pods/eviction");
            return json!({"items": [{"webhooks": [{"rules": [{"resources": [resource], "operations": ["CREATE"]}]}]}]});
        }
        if path == "/api/v1/pods" {
            return json!({"items": self.pods});
        }
        let Some((_, path)) = path.split_once("/namespaces/") else {
            return json!({"items": []});
        };

        let (namespace, path) = path.split_once('/').unwrap();
        if request.method() == Method::POST && self.hanging == Some(namespace) {
            return pending().await;
        }
        match path.split('/').collect::<Vec<_>>()[..] {
            ["pods"] => {
                let body = request.into_body().collect_bytes().await.unwrap();
                serde_json::from_slice(&body).unwrap()
            }
            ["pods", name] => pod(namespace, name),
            ["pods", _, "eviction"] => self.eviction.clone().unwrap(),
            ["replicasets"] => {
                json!({"items": self.pods.iter().map(replica_set).collect::<Value>()})
            }
            ["replicasets", name] => replica_set(&pod(namespace, name)),
            _ => json!({}),
        }
    }

    fn count(&self, part: &str) -> usize {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .filter(|(_, path)| path.contains(part))
            .count()
    }

    fn checker(self: &Arc<Self>) -> Checker {
        let server = Arc::clone(self);
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&server);
            async move {
                let body = server.respond(request).await;
                let code = u16::try_from(body["code"].as_u64().unwrap_or(200)).unwrap();
                let mut response = http::Response::builder().status(code);
                if body["details"]["retryAfterSeconds"].is_number() {
                    response = response.header("Retry-After", "1");
                }
                let body = Body::from(body.to_string().into_bytes());
                Ok::<_, Infallible>(response.body(body).unwrap())
            }
        });
        Checker::new(Client::new(service, "default"))
    }
}

/// The caches of a watch.
struct Cached {
    pods: BTreeMap<String, CachedPod>,
    nodes: BTreeMap<String, pooldeck_model::NodeStatus>,
}

impl Cached {
    fn new(pods: &[Value]) -> Self {
        let summaries = pods.iter().map(|pod| {
            let pod: Pod = api::decode(pod).unwrap();
            let path = format!("{}/{}", pod.namespace().unwrap(), pod.name_any());
            (path, summarize_pod(&pod))
        });
        Self {
            pods: summaries.collect(),
            nodes: BTreeMap::new(),
        }
    }

    fn objects(&self) -> CachedObjects<'_> {
        CachedObjects {
            nodes: &self.nodes,
            pods: &self.pods,
            budgets: None,
            volumes: None,
            claims: None,
            daemon_sets: None,
            serving: ServingObjects::default(),
        }
    }
}

/// Checks every workload of `server`.
async fn check_all(server: &Arc<Server>, purpose: CheckPurpose) -> Checker {
    let cached = Cached::new(&server.pods);
    let workloads = cached
        .pods
        .values()
        .map(|pod| pod.template.workload.clone());

    let mut checker = server.checker();
    checker.queue.request(CheckRequest {
        workloads: workloads.collect(),
        demand: CheckDemand::new(purpose, Timestamp::UNIX_EPOCH),
    });
    checker.start_due(cached.objects());
    while checker.finish_next().await.is_some() {}
    checker
}

fn problems(checker: &Checker, namespace: &str) -> Vec<ReplacementProblem> {
    let results = checker.queue.results();
    results
        .iter()
        .filter(|check| check.workload.namespace == namespace)
        .flat_map(|check| &check.findings)
        .map(|finding| finding.problem.clone())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn workload_needs_one_request_unless_admission_covers_its_eviction() {
    // The pods of the node, the ReplicaSets of the namespace and the ConfigMap.
    let shared = 3;
    for (eviction, purpose, expected) in [
        (None, CheckPurpose::Preview, 30 + shared + ADMISSION_LISTS),
        (
            Some(json!({})),
            CheckPurpose::Preview,
            60 + shared + ADMISSION_LISTS,
        ),
        (Some(json!({})), CheckPurpose::Failure, 30 + shared),
    ] {
        let server = Arc::new(Server {
            pods: pods("shop", 30),
            eviction,
            ..Server::default()
        });
        let checker = check_all(&server, purpose).await;
        assert_eq!(problems(&checker, "shop"), []);
        assert_eq!(server.count("/"), expected, "{purpose:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn namespace_with_endless_references_uses_up_only_its_own_requests() {
    let mut greedy = pods("greedy", 8);
    for (index, pod) in greedy.iter_mut().enumerate() {
        let maps =
            (0..300).map(|number| json!({"configMapRef": {"name": format!("m{index}-{number}")}}));
        pod["spec"]["containers"][0]["envFrom"] = maps.collect();
    }
    let server = Arc::new(Server {
        pods: [greedy, pods("shop", 5)].concat(),
        ..Server::default()
    });

    let checker = check_all(&server, CheckPurpose::Preview).await;
    // The list of its ReplicaSets belongs to the batch.
    assert_eq!(server.count("/greedy/"), MAX_REQUESTS + 1);
    assert_ne!(problems(&checker, "greedy"), []);
    assert_eq!(problems(&checker, "shop"), []);
}

#[tokio::test(start_paused = true)]
async fn hanging_namespace_delays_no_other_and_times_out_only_once() {
    let server = Arc::new(Server {
        pods: [pods("hanging", 40), pods("shop", 40)].concat(),
        hanging: Some("hanging"),
        ..Server::default()
    });

    let started = Instant::now();
    let checker = check_all(&server, CheckPurpose::Preview).await;
    assert!(started.elapsed() < POD_TIMEOUT * 2);
    assert_eq!(problems(&checker, "hanging").len(), 40);
    assert_eq!(problems(&checker, "shop"), []);

    let requests = server.requests.lock().unwrap();
    let mut others = requests.iter().filter(|(_, path)| path.contains("/shop/"));
    assert!(others.all(|(at, _)| *at < started + POD_TIMEOUT));
}

#[tokio::test(start_paused = true)]
async fn result_is_marked_once_its_workload_has_a_new_revision() {
    let server = Arc::new(Server {
        pods: pods("shop", 2),
        ..Server::default()
    });
    let mut checker = check_all(&server, CheckPurpose::Preview).await;

    let mut updated = server.pods.clone();
    updated[1]["spec"]["containers"][0]["image"] = "shop:2".into();
    let results = checker.results(Cached::new(&updated).objects());
    let marks: Vec<_> = results.iter().map(|check| check.has_new_revision).collect();
    assert_eq!(marks, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn eviction_of_an_operators_pod_is_judged_by_the_shape_of_its_answer() {
    let message = || "not now".to_owned();
    let budget = json!({"causes": [{"reason": "DisruptionBudget"}]});
    for (code, details, expected) in [
        (200, Value::Null, None),
        (
            400,
            Value::Null,
            Some(ReplacementProblem::EvictionRefused(message())),
        ),
        (
            429,
            Value::Null,
            Some(ReplacementProblem::EvictionDeferred(message())),
        ),
        (429, budget, Some(api::not_checked(message()))),
        (
            429,
            json!({"retryAfterSeconds": 1}),
            Some(api::not_checked(message())),
        ),
    ] {
        let mut machine = pod("vms", "launcher");
        let owner = &mut machine["metadata"]["ownerReferences"][0];
        owner["apiVersion"] = "vm.example/v1".into();
        owner["kind"] = "Machine".into();
        let server = Arc::new(Server {
            pods: vec![machine],
            eviction: Some(json!({"code": code, "message": message(), "details": details})),
            ..Server::default()
        });

        let checker = check_all(&server, CheckPurpose::Preview).await;
        assert_eq!(
            problems(&checker, "vms"),
            Vec::from_iter(expected),
            "{code}"
        );
        assert_eq!(server.count("/vms/"), 1);
    }
}
