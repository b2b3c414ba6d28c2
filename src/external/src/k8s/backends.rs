//! Polls the backends that a cluster depends on: DNS, admission webhooks that fail closed, aggregated
//! APIs, and the leaders of the scheduler and the controller manager.
//!
//! A webhook for pods is also called, through a dry run of a pod's creation. That finds one that hangs
//! or has a URL. Other webhooks are checked only if they have a Service.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream, stream::BoxStream};
use k8s_openapi::api::{
    core::v1::{Namespace, Pod, Service},
    discovery::v1::EndpointSlice,
};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, PostParams},
    core::{Request, Selector},
};
use pooldeck_model::{
    ClusterStatus,
    cluster::{
        cluster_health::{BrokenWebhook, ElectedComponent, UnavailableApi},
        upstream_dns::ForwardingSample,
    },
};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{
    addons::list,
    api_services, coredns,
    leaders::Leaders,
    webhooks::{self, Webhook},
};

const POLL_INTERVAL: Duration = Duration::from_secs(15);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Exceeds the default `timeoutSeconds` of a webhook, so that the API server usually names it.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(15);

const MAX_REPORTED: usize = 10;
const MAX_TEXT_CHARS: usize = 320;

/// Each dry run adds a line to the audit log.
const MAX_DRY_RUNS: usize = 3;

impl Webhook {
    fn broken(&self, problem: &str) -> BrokenWebhook {
        BrokenWebhook {
            configuration: printable(&self.configuration),
            name: printable(&self.name),
            problem: printable(problem),
            rejects_pods: self.matches_pods,
        }
    }
}

/// Truncates text from the cluster and removes its control characters.
pub(super) fn printable(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(MAX_TEXT_CHARS)
        .collect()
}

/// The result of one poll.
#[derive(Debug, PartialEq)]
pub(super) struct Backends {
    /// The webhooks for pods that are not known to be broken.
    pod_webhooks: Vec<Webhook>,
    broken_webhooks: Vec<BrokenWebhook>,
    unavailable_apis: Vec<UnavailableApi>,
    leaderless: Vec<ElectedComponent>,
    has_dns: bool,
    forwarding: Option<ForwardingSample>,
}

impl Backends {
    /// Writes the results to `status`. Failing CoreDNS pods that it already reports take precedence
    /// over a kube-dns Service without ready endpoints.
    pub(super) fn record(&self, status: &mut ClusterStatus) {
        status.broken_webhooks = Some(self.broken_webhooks.clone());
        status.unavailable_apis.clone_from(&self.unavailable_apis);
        status.leaderless.clone_from(&self.leaderless);
        status.forwarding.clone_from(&self.forwarding);

        if !self.has_dns && status.dns_problem.is_none() {
            let problem = "the Service kube-system/kube-dns is missing or has no ready endpoint";
            status.dns_problem = Some(problem.to_owned());
        }
    }
}

/// Returns an endless stream of the polls that follow [`observe`]. They add the leases and CoreDNS's
/// counters, which need two polls, and the dry runs, which can be slow.
pub(super) fn poll(client: Client) -> BoxStream<'static, Option<Backends>> {
    let state = (client, Leaders::default());
    let polls = stream::unfold(state, |(client, mut leaders)| async move {
        sleep(POLL_INTERVAL).await;
        let mut backends = observe(&client).await;

        if let Some(backends) = backends.as_mut() {
            backends.leaderless = leaders.find_leaderless(&client).await;
            let sample = timeout(POLL_TIMEOUT, coredns::sample(&client)).await;
            backends.forwarding = sample.ok().flatten();
        }

        // Skip the dry runs if a webhook is already known to reject pods.
        if let Some(backends) = backends.as_mut()
            && !backends
                .broken_webhooks
                .iter()
                .any(|webhook| webhook.rejects_pods)
            && let Some(unresponsive) = find_unresponsive(&client, &backends.pod_webhooks).await
        {
            backends.broken_webhooks.insert(0, unresponsive);
        }
        Some((backends, (client, leaders)))
    });
    polls.boxed()
}

/// Checks whether kube-dns and the Services of fail-closed admission webhooks have ready endpoints,
/// and whether the aggregated APIs are available. Returns `None` if an API request fails or the check
/// times out.
pub(super) async fn observe(client: &Client) -> Option<Backends> {
    timeout(POLL_TIMEOUT, check_endpoints(client)).await.ok()?
}

async fn check_endpoints(client: &Client) -> Option<Backends> {
    let mut broken_webhooks = Vec::new();
    let mut pod_webhooks = Vec::new();

    // Webhooks can share a Service, which is then looked up only once.
    let mut backends = BTreeMap::new();
    for webhook in list_webhooks(client).await? {
        if let Some(service) = &webhook.service {
            if !backends.contains_key(service) {
                backends.insert(service.clone(), has_backend(client, service).await?);
            }
            if !backends[service] {
                let problem = format!("its Service {service} has no ready endpoint");
                broken_webhooks.push(webhook.broken(&problem));
                continue;
            }
        }
        if webhook.matches_pods {
            pod_webhooks.push(webhook);
        }
    }

    // Those that reject pods come first, so that the limit does not hide them.
    broken_webhooks.sort_by_key(|webhook| !webhook.rejects_pods);
    broken_webhooks.truncate(MAX_REPORTED);

    Some(Backends {
        pod_webhooks,
        broken_webhooks,
        unavailable_apis: api_services::find_unavailable(client).await?,
        leaderless: Vec::new(),
        has_dns: has_backend(client, "kube-system/kube-dns").await?,
        forwarding: None,
    })
}

/// Lists the webhooks that fail closed.
async fn list_webhooks(client: &Client) -> Option<Vec<Webhook>> {
    let mutating = list(client, ListParams::default()).await?;
    let validating = list(client, ListParams::default()).await?;

    let mut all: Vec<_> = mutating.iter().flat_map(webhooks::of_mutating).collect();
    all.extend(validating.iter().flat_map(webhooks::of_validating));
    Some(all)
}

/// Returns a webhook that makes the creation of a pod fail. Webhooks with the same selectors share a
/// dry run.
async fn find_unresponsive(client: &Client, webhooks: &[Webhook]) -> Option<BrokenWebhook> {
    let mut tried = Vec::new();
    for webhook in webhooks {
        let selectors = (&webhook.namespace_selector, &webhook.object_selector);
        if tried.contains(&selectors) || tried.len() == MAX_DRY_RUNS {
            continue;
        }
        tried.push(selectors);

        let Ok(Some(namespace)) = timeout(POLL_TIMEOUT, matching_namespace(client, webhook)).await
        else {
            continue;
        };

        let request = timeout(DRY_RUN_TIMEOUT, create_pod(client, webhook, &namespace));
        let (culprit, error) = match request.await {
            // A webhook that cannot be called causes an internal error that quotes its name, unlike
            // an error of etcd. It need not be the webhook that this pod was meant for.
            Ok(Err(kube::Error::Api(status))) if status.code == 500 => {
                let named = webhooks
                    .iter()
                    .find(|candidate| status.message.contains(&format!("\"{}\"", candidate.name)));
                let Some(named) = named else {
                    continue;
                };
                (named, status.message)
            }
            // Even a webhook that denies the pod has responded.
            Ok(_) => continue,
            Err(_) => (
                webhook,
                format!("no response within {}s", DRY_RUN_TIMEOUT.as_secs()),
            ),
        };

        let error = error.trim_start_matches("Internal error occurred: ");
        let problem = format!("a dry run in the namespace {namespace} failed: {error}");
        return Some(culprit.broken(&problem));
    }
    None
}

/// Returns the name of a namespace whose pods the webhook receives.
async fn matching_namespace(client: &Client, webhook: &Webhook) -> Option<String> {
    let selector = Selector::try_from(webhook.namespace_selector.clone()).ok()?;
    let parameters = ListParams::default()
        .fields("status.phase=Active")
        .labels_from(&selector);
    let namespaces = Api::<Namespace>::all(client.clone())
        .list_metadata(&parameters.limit(1))
        .await
        .ok()?;
    namespaces.items.first().map(ResourceExt::name_any)
}

/// Creates a pod as a dry run, which stores nothing. It meets the `restricted` Pod Security Standard.
async fn create_pod(
    client: &Client,
    webhook: &Webhook,
    namespace: &str,
) -> Result<Pod, kube::Error> {
    let mut pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "pooldeck-admission-check"},
        "spec": {
            "automountServiceAccountToken": false,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "check",
                "image": "registry.k8s.io/pause:3.10",
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            }],
        },
    });
    if let Some(labels) = &webhook.object_selector.match_labels {
        pod["metadata"]["labels"] = json!(labels);
    }

    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };

    // Send the JSON as it is. `Api::create` takes a `Pod`, and would compile a serializer for every
    // type in it.
    let request = Request::new(format!("/api/v1/namespaces/{namespace}/pods"))
        .create(&parameters, pod.to_string().into_bytes())
        .map_err(kube::Error::BuildRequest)?;
    client.request(request).await
}

/// Returns whether the Service `namespace/name` has a ready endpoint, or is an `ExternalName`.
async fn has_backend(client: &Client, service: &str) -> Option<bool> {
    let (namespace, name) = service.split_once('/')?;
    let selector = ListParams::default().labels(&format!("kubernetes.io/service-name={name}"));
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), namespace)
        .list(&selector.match_any())
        .await
        .ok()?;

    for endpoint in slices.iter().flat_map(|slice| &slice.endpoints) {
        // The API reference tells consumers to treat an unknown state as ready.
        let conditions = endpoint.conditions.as_ref();
        if conditions.and_then(|conditions| conditions.ready) != Some(false) {
            return Some(true);
        }
    }

    let services = Api::<Service>::namespaced(client.clone(), namespace);
    let service = services.get_opt(name).await.ok()?;
    Some(
        service
            .and_then(|service| service.spec?.external_name)
            .is_some(),
    )
}
