//! Polls the backends of the Services that a cluster depends on: DNS, and admission webhooks that
//! fail closed.
//!
//! A webhook for pods is also called, through a dry run of a pod's creation. That finds one that hangs
//! or has a URL. Other webhooks are checked only if they have a Service.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream, stream::BoxStream};
use k8s_openapi::api::{
    admissionregistration::v1::{
        MutatingWebhookConfiguration, RuleWithOperations, ValidatingWebhookConfiguration,
        WebhookClientConfig,
    },
    core::v1::{Namespace, Pod, Service},
    discovery::v1::EndpointSlice,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, PostParams},
    core::Selector,
};
use pooldeck_model::{ClusterStatus, cluster::cluster_health::BrokenWebhook};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::addons::list;

const POLL_INTERVAL: Duration = Duration::from_secs(15);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// Exceeds the default `timeoutSeconds` of a webhook, so that the API server usually names it.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_REPORTED: usize = 10;
/// Each dry run adds a line to the audit log.
const MAX_DRY_RUNS: usize = 3;

/// A webhook that rejects the requests that it matches whenever it does not answer.
#[derive(Debug, Default, PartialEq)]
struct Webhook {
    configuration: String,
    name: String,
    /// `namespace/name`, or `None` if it has a URL.
    service: Option<String>,
    matches_pods: bool,
    namespace_selector: LabelSelector,
    object_selector: LabelSelector,
}

impl Webhook {
    fn broken(&self, problem: &str) -> BrokenWebhook {
        let printable = |text: &str| text.chars().filter(|c| !c.is_control()).take(320).collect();
        BrokenWebhook {
            configuration: printable(&self.configuration),
            name: printable(&self.name),
            problem: printable(problem),
            rejects_pods: self.matches_pods,
        }
    }
}

/// The result of one poll.
#[derive(Debug, PartialEq)]
pub(super) struct Backends {
    /// The webhooks for pods that are not known to be broken.
    pod_webhooks: Vec<Webhook>,
    broken_webhooks: Vec<BrokenWebhook>,
    has_dns: bool,
}

impl Backends {
    /// Writes the broken webhooks to `status`, and reports a kube-dns Service without ready endpoints
    /// unless `status` already reports failing CoreDNS pods.
    pub(super) fn record(&self, status: &mut ClusterStatus) {
        status.broken_webhooks = Some(self.broken_webhooks.clone());
        if !self.has_dns && status.dns_problem.is_none() {
            let problem = "the Service kube-system/kube-dns is missing or has no ready endpoint";
            status.dns_problem = Some(problem.to_owned());
        }
    }
}

/// Returns an endless stream of the polls that follow [`observe`]. They add the dry runs, which can be slow.
pub(super) fn poll(client: Client) -> BoxStream<'static, Option<Backends>> {
    let polls = stream::unfold(client, |client| async move {
        sleep(POLL_INTERVAL).await;
        let mut backends = observe(&client).await;
        if let Some(backends) = backends.as_mut()
            && backends.broken_webhooks.iter().all(|it| !it.rejects_pods)
        {
            let unresponsive = find_unresponsive(&client, &backends.pod_webhooks).await;
            backends.broken_webhooks.splice(..0, unresponsive);
        }
        Some((backends, client))
    });
    polls.boxed()
}

/// Checks whether kube-dns and the Services of fail-closed admission webhooks have ready endpoints.
/// Returns `None` if an API request fails or the check times out.
pub(super) async fn observe(client: &Client) -> Option<Backends> {
    let poll = async {
        let (mut broken_webhooks, mut pod_webhooks) = (Vec::new(), Vec::new());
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
            pod_webhooks.extend(webhook.matches_pods.then_some(webhook));
        }
        broken_webhooks.sort_by_key(|it| !it.rejects_pods);
        broken_webhooks.truncate(MAX_REPORTED);
        Some(Backends {
            pod_webhooks,
            broken_webhooks,
            has_dns: has_backend(client, "kube-system/kube-dns").await?,
        })
    };
    timeout(POLL_TIMEOUT, poll).await.ok()?
}

/// Lists the webhooks that fail closed.
async fn list_webhooks(client: &Client) -> Option<Vec<Webhook>> {
    // The two kinds of webhook have the same fields, but no common type.
    macro_rules! webhooks_of {
        ($kind:ty, $resource:literal) => {
            (list::<$kind>(client, ListParams::default())
                .await?
                .into_iter())
            .flat_map(|object| {
                let configuration = format!("{} {}", $resource, object.name_any());
                object
                    .webhooks
                    .into_iter()
                    .flatten()
                    .filter_map(move |webhook| {
                        let policy = webhook.failure_policy.as_deref();
                        Some(Webhook {
                            configuration: configuration.clone(),
                            name: webhook.name,
                            namespace_selector: webhook.namespace_selector.unwrap_or_default(),
                            object_selector: webhook.object_selector.unwrap_or_default(),
                            ..fails_closed(
                                policy,
                                &webhook.client_config,
                                webhook.rules.as_deref()?,
                            )?
                        })
                    })
            })
        };
    }
    let mutating = webhooks_of!(MutatingWebhookConfiguration, "mutatingwebhookconfiguration");
    let mut webhooks: Vec<_> = mutating.collect();
    webhooks.extend(webhooks_of!(
        ValidatingWebhookConfiguration,
        "validatingwebhookconfiguration"
    ));
    Some(webhooks)
}

/// Returns the Service and the scope of a webhook, if it fails closed.
fn fails_closed(
    failure_policy: Option<&str>,
    client: &WebhookClientConfig,
    rules: &[RuleWithOperations],
) -> Option<Webhook> {
    let has = |values: &Option<Vec<String>>, wanted: &str| {
        values
            .iter()
            .flatten()
            .any(|it| [wanted, "*", "*/*"].contains(&it.as_str()))
    };
    (failure_policy != Some("Ignore") && !rules.is_empty()).then(|| Webhook {
        service: (client.service.as_ref()).map(|it| format!("{}/{}", it.namespace, it.name)),
        matches_pods: (rules.iter()).any(|it| {
            has(&it.api_groups, "") && has(&it.resources, "pods") && has(&it.operations, "CREATE")
        }),
        ..Webhook::default()
    })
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
            // A webhook that denies the pod has answered. One that cannot be called is an internal
            // error that names it, unlike an error of etcd.
            Ok(Err(kube::Error::Api(status))) if status.code == 500 => {
                let is_named =
                    |webhook: &&Webhook| status.message.contains(&format!("\"{}\"", webhook.name));
                (webhooks.iter().find(is_named), status.message)
            }
            Ok(_) => continue,
            Err(_) => (
                Some(webhook),
                format!("no response within {}s", DRY_RUN_TIMEOUT.as_secs()),
            ),
        };
        let Some(culprit) = culprit else {
            continue;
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
    let namespaces = Api::<Namespace>::all(client.clone());
    let namespaces = namespaces.list_metadata(&parameters.limit(1)).await.ok()?;
    namespaces.items.first().map(ResourceExt::name_any)
}

/// Creates a pod as a dry run, which stores nothing. It meets the `restricted` Pod Security Standard.
async fn create_pod(
    client: &Client,
    webhook: &Webhook,
    namespace: &str,
) -> Result<Pod, kube::Error> {
    let pod = json!({
        "metadata": {"name": "pooldeck-admission-check", "labels": webhook.object_selector.match_labels},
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
    let pod: Pod = serde_json::from_value(pod).map_err(kube::Error::SerdeError)?;
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    Api::namespaced(client.clone(), namespace)
        .create(&parameters, &pod)
        .await
}

/// Returns whether the Service `namespace/name` has a ready endpoint, or is an `ExternalName`.
async fn has_backend(client: &Client, service: &str) -> Option<bool> {
    let (namespace, name) = service.split_once('/')?;
    let selector = ListParams::default().labels(&format!("kubernetes.io/service-name={name}"));
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), namespace);
    let slices = slices.list(&selector.match_any()).await.ok()?;
    let mut endpoints = slices.iter().flat_map(|it| &it.endpoints);
    // The API reference tells consumers to treat an unknown state as ready.
    if endpoints.any(|it| it.conditions.as_ref().and_then(|it| it.ready) != Some(false)) {
        return Some(true);
    }
    let services = Api::<Service>::namespaced(client.clone(), namespace);
    let service = services.get_opt(name).await.ok()?;
    Some(service.and_then(|it| it.spec?.external_name).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_webhooks_that_fail_closed_are_candidates() {
        let service = json!({"service": {"namespace": "policy", "name": "engine"}});
        let url = json!({"url": "https://policy.example.org"});
        for (policy, client, resource, expected) in [
            (None, &service, "pods", Some(true)),
            (Some("Fail"), &service, "*", Some(true)),
            (Some("Fail"), &service, "services", Some(false)),
            (Some("Ignore"), &service, "pods", None),
            (Some("Fail"), &url, "pods", Some(true)),
        ] {
            let rule =
                json!({"apiGroups": [""], "operations": ["CREATE"], "resources": [resource]});
            let (client, rule) = (
                from_value(client.clone()).unwrap(),
                from_value(rule).unwrap(),
            );
            let found = fails_closed(policy, &client, &[rule]);
            assert_eq!(
                found.map(|it| it.matches_pods),
                expected,
                "{policy:?} {resource}"
            );
        }
    }
}
