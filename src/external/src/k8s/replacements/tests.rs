//! Checks workloads that were recorded from Kubernetes 1.37. The `verdicts` lab scenario covers admission.

use std::convert::Infallible;

use axum::http::{self, Method, Request};
use kube::client::Body;
use serde_json::json;

use super::*;

/// Returns the recorded objects of one namespace and resource.
fn recorded(namespace: &str, plural: &str) -> Vec<Value> {
    let mut objects: Vec<Value> =
        serde_json::from_str(include_str!("../testdata/replacements.json")).unwrap();
    objects.retain(|object| {
        let kind = object["kind"].as_str().unwrap().to_lowercase();
        object["metadata"]["namespace"] == namespace && kind + "s" == plural
    });
    objects
}

fn failure(code: u16, reason: &str, message: &str) -> Value {
    json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": message})
}

/// Answers from the recording. Panics if a request could change something or reveal a secret.
fn respond(request: &Request<Body>, refusal: Option<&Value>) -> Value {
    if request.uri().path().ends_with("/selfsubjectaccessreviews") {
        return json!({"status": {"allowed": true}});
    }

    let (_, path) = request.uri().path().split_once("/namespaces/").unwrap();
    if request.method() != Method::GET {
        assert_eq!(request.uri().query(), Some("dryRun=All"));
    }
    if path.contains("/secrets") {
        let accepted = request.headers()["accept"].to_str().unwrap();
        assert!(accepted.contains("as=PartialObjectMetadata"));
    }

    match path.split('/').collect::<Vec<_>>()[..] {
        [_, "configmaps", "kube-root-ca.crt"] => json!({"data": {"ca.crt": ""}}),
        [namespace, "pods"] => {
            let user = request.headers()["impersonate-user"].to_str().unwrap();
            assert!(user.ends_with("-controller"));
            refusal
                .cloned()
                .unwrap_or(recorded(namespace, "pods").remove(0))
        }
        [namespace, plural] => json!({"items": recorded(namespace, plural)}),
        [namespace, plural, name] => recorded(namespace, plural)
            .into_iter()
            .find(|object| object["metadata"]["name"] == name)
            .unwrap_or(failure(404, "NotFound", "not found")),
        _ => panic!("unexpected request for {path}"),
    }
}

/// Checks the first pod of a namespace. Its dry run is answered with `refusal`, if there is one.
async fn problems(namespace: &str, refusal: Option<Value>) -> Vec<ReplacementProblem> {
    let service = tower::service_fn(move |request: Request<Body>| {
        let body = respond(&request, refusal.as_ref());
        let code = u16::try_from(body["code"].as_u64().unwrap_or(200)).unwrap();
        let response = http::Response::builder()
            .status(code)
            .body(Body::from(body.to_string().into_bytes()));
        async { Ok::<_, Infallible>(response.unwrap()) }
    });

    let pod = recorded(namespace, "pods").remove(0);
    let group = PodGroup {
        sample: pod["metadata"]["name"].as_str().unwrap().to_owned(),
        ..PodGroup::default()
    };
    let client = Client::new(service, "default");
    let batch = Arc::new(Batch::new(Lister::new(client.clone())));
    let namespace = Namespace::new(client, namespace, batch, Allowances::new().of(namespace));
    let scope = Scope {
        evicts: false,
        replaces: true,
    };
    check_group(&namespace, scope, &group).await
}

#[tokio::test]
async fn changed_template_is_found_unless_a_partition_keeps_the_old_one() {
    let changed = [api::uncertain(
        "its template has changed since this pod started",
    )];
    assert_eq!(problems("on-delete-edited", None).await, changed);
    assert_eq!(problems("replicaset-edited", None).await, changed);
    assert_eq!(problems("partitioned", None).await, []);
}

#[tokio::test]
async fn earlier_failure_has_used_up_the_retry_of_a_job() {
    let job = "app".to_owned();
    assert_eq!(
        problems("job-used-its-retry", None).await,
        [ReplacementProblem::LimitedRetries { job, retries: 0 }]
    );
}

#[tokio::test]
async fn missing_keys_are_found_without_the_data_of_a_secret() {
    assert_eq!(problems("secret-key", None).await, []);
    assert_eq!(
        problems("no-secret-key", None).await,
        [api::uncertain("Secret settings may have no key mode")]
    );

    let reason = "ConfigMap settings has no key mode".to_owned();
    assert_eq!(
        problems("no-configmap-key", None).await,
        [ReplacementProblem::CannotStart(reason)]
    );
}

#[tokio::test]
async fn full_quota_is_no_rejection_but_an_overcommitted_one_is() {
    let message = "exceeded quota: team-share, requested: pods=1, used: pods=1, limited: pods=1";
    let refusal = Some(failure(403, "Forbidden", message));
    assert_eq!(problems("quota-full", refusal.clone()).await, []);

    let reason = "exceeds the quota team-share (pods: 2 of 1 used)".to_owned();
    assert_eq!(
        problems("quota-overcommitted", refusal).await,
        [ReplacementProblem::Rejected(reason)]
    );
}

#[tokio::test]
async fn failure_of_etcd_is_no_rejection() {
    let message = "etcdserver: leader changed";
    assert_eq!(
        problems("partitioned", Some(failure(500, "", message))).await,
        [api::not_checked(message)]
    );
}

#[tokio::test]
async fn huge_object_is_not_decoded() {
    let pod = json!({"spec": {"containers": vec![json!({}); 10_000]}});
    assert_eq!(
        problems("partitioned", Some(pod)).await,
        [api::not_checked("an object is too large")]
    );
}
