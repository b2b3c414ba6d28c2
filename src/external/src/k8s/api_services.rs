//! Finds the aggregated APIs that are unavailable, and whether a pod could still serve them.

use futures::future::join_all;
use k8s_openapi::{
    api::core::v1::{Pod, Service},
    kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceCondition},
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use pooldeck_model::{RemoteName, cluster::cluster_health::UnavailableApi};

use super::{addons::list, backends::printable};

/// Omits the API server's own entries for built-in and custom resources, of which there can be hundreds.
const AGGREGATED: &str = "kube-aggregator.kubernetes.io/automanaged notin (onstart,true)";

/// Each one costs up to two more requests.
const MAX_REPORTED: usize = 10;

/// Returns the unavailable APIs, oldest failure first, or `None` if they cannot be listed.
pub(super) async fn find_unavailable(client: &Client) -> Option<Vec<UnavailableApi>> {
    let apis: Vec<APIService> = list(client, ListParams::default().labels(AGGREGATED)).await?;

    let mut failures: Vec<_> = apis
        .iter()
        .filter_map(|api| Some((api, failed_condition(api)?)))
        .collect();
    failures.sort_by_key(|(_, condition)| transition_time(condition));
    failures.truncate(MAX_REPORTED);

    // In parallel, because these requests share one timeout with the checks of webhooks and DNS.
    let descriptions = failures
        .into_iter()
        .map(|(api, condition)| describe(client, api, condition));
    Some(join_all(descriptions).await)
}

async fn describe(
    client: &Client,
    api: &APIService,
    condition: &APIServiceCondition,
) -> UnavailableApi {
    let missing = missing_backend(client, api).await;
    let message = condition.message.as_deref().unwrap_or("no reason is given");
    UnavailableApi {
        name: RemoteName::sanitize(&api.name_any()).into(),
        problem: printable(missing.as_deref().unwrap_or(message)),
        since: transition_time(condition),
        lacks_backend: missing.is_some(),
    }
}

fn failed_condition(api: &APIService) -> Option<&APIServiceCondition> {
    let conditions = api.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == "Available" && condition.status == "False")
}

fn transition_time(condition: &APIServiceCondition) -> Option<jiff::Timestamp> {
    condition.last_transition_time.as_ref().map(|time| time.0)
}

/// Describes an API's Service that does not exist or selects no pod. Returns `None` if it has a pod
/// in any state, or if that is unknown.
///
/// This reads pods instead of endpoints, because a pod has no endpoint while it waits for a node or
/// an image.
async fn missing_backend(client: &Client, api: &APIService) -> Option<String> {
    let reference = api.spec.as_ref()?.service.as_ref()?;
    let namespace = reference.namespace.as_deref()?;
    let name = reference.name.as_deref()?;

    let services = Api::<Service>::namespaced(client.clone(), namespace);
    let Some(service) = services.get_opt(name).await.ok()? else {
        return Some(format!("its Service {namespace}/{name} does not exist"));
    };

    // A Service without a selector leads to addresses that someone else maintains.
    let labels: Vec<_> = service
        .spec?
        .selector?
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let parameters = ListParams::default().labels(&labels.join(",")).match_any();
    let pods = Api::<Pod>::namespaced(client.clone(), namespace)
        .list(&parameters)
        .await
        .ok()?;

    pods.items
        .is_empty()
        .then(|| format!("its Service {namespace}/{name} selects no pod"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::test_client::{list_of, serving};

    const APIS: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
    const SERVICE: &str = "/api/v1/namespaces/monitoring/services/adapter";
    const PODS: &str = "/api/v1/namespaces/monitoring/pods";

    fn apis(available: &str) -> (&'static str, Value) {
        let condition = json!({
            "type": "Available",
            "status": available,
            "message": "no addresses",
            "lastTransitionTime": "2026-11-21T12:00:00Z",
        });
        let api = json!({
            "metadata": {"name": "v1beta1.custom.metrics.k8s.io"},
            "spec": {"service": {"namespace": "monitoring", "name": "adapter"}},
            "status": {"conditions": [condition]},
        });
        (APIS, list_of(&[api]))
    }

    #[tokio::test]
    async fn api_lacks_a_backend_only_if_no_pod_can_serve_it() {
        let service = (SERVICE, json!({"spec": {"selector": {"app": "adapter"}}}));
        let manual_service = (SERVICE, json!({"spec": {}}));
        let no_pods = (PODS, list_of(&[]));
        let starting = (PODS, list_of(&[json!({"status": {"phase": "Pending"}})]));

        for (mut objects, problem, lacks_backend) in [
            (vec![], "monitoring/adapter does not exist", true),
            (
                vec![service.clone(), no_pods.clone()],
                "selects no pod",
                true,
            ),
            (vec![service.clone(), starting], "no addresses", false),
            (vec![manual_service, no_pods], "no addresses", false),
            // The pods cannot be listed.
            (vec![service], "no addresses", false),
        ] {
            objects.push(apis("False"));
            let found = find_unavailable(&serving(objects)).await.unwrap();

            assert_eq!(found.len(), 1);
            assert!(found[0].problem.ends_with(problem), "{found:?}");
            assert_eq!(found[0].lacks_backend, lacks_backend, "{found:?}");
            assert_eq!(found[0].since, "2026-11-21T12:00:00Z".parse().ok());
        }
    }

    #[tokio::test]
    async fn available_api_differs_from_a_failed_check() {
        let healthy = serving(vec![apis("True")]);
        assert_eq!(find_unavailable(&healthy).await, Some(Vec::new()));
        assert_eq!(find_unavailable(&serving(Vec::new())).await, None);
    }
}
