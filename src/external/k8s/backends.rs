//! Polls the backends of the Services that a cluster depends on: DNS, and admission webhooks that
//! fail closed.
//!
//! A webhook that is called by URL is not checked, because Kubernetes knows nothing of its backend.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream, stream::BoxStream};
use k8s_openapi::api::{
    admissionregistration::v1::{
        MutatingWebhookConfiguration, RuleWithOperations, ValidatingWebhookConfiguration,
        WebhookClientConfig,
    },
    core::v1::Service,
    discovery::v1::EndpointSlice,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use tokio::time::{sleep, timeout};

use super::addons::list;
use crate::model::{ClusterStatus, cluster_health::BrokenWebhook};

const POLL_INTERVAL: Duration = Duration::from_secs(15);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPORTED: usize = 10;

/// The result of one poll.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Backends {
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

/// Returns an endless stream of the polls that follow [`observe`].
pub(super) fn poll(client: Client) -> BoxStream<'static, Option<Backends>> {
    let polls = stream::unfold(client, |client| async move {
        sleep(POLL_INTERVAL).await;
        Some((observe(&client).await, client))
    });
    polls.boxed()
}

/// Checks whether kube-dns and the Services of fail-closed admission webhooks have ready endpoints.
/// Returns `None` if an API request fails or the check times out.
pub(super) async fn observe(client: &Client) -> Option<Backends> {
    let poll = async {
        Some(Backends {
            broken_webhooks: find_broken(client).await?,
            has_dns: has_backend(client, "kube-system/kube-dns").await?,
        })
    };
    timeout(POLL_TIMEOUT, poll).await.ok()?
}

async fn find_broken(client: &Client) -> Option<Vec<BrokenWebhook>> {
    let mut candidates = Vec::new();
    for it in list::<ValidatingWebhookConfiguration>(client, ListParams::default()).await? {
        let owner = format!("validatingwebhookconfiguration {}", it.name_any());
        candidates.extend(it.webhooks.iter().flatten().filter_map(|it| {
            fails_closed(
                &owner,
                &it.name,
                it.failure_policy.as_deref(),
                &it.client_config,
                it.rules.as_deref()?,
            )
        }));
    }
    for it in list::<MutatingWebhookConfiguration>(client, ListParams::default()).await? {
        let owner = format!("mutatingwebhookconfiguration {}", it.name_any());
        candidates.extend(it.webhooks.iter().flatten().filter_map(|it| {
            fails_closed(
                &owner,
                &it.name,
                it.failure_policy.as_deref(),
                &it.client_config,
                it.rules.as_deref()?,
            )
        }));
    }
    let mut backends = BTreeMap::new();
    for webhook in &candidates {
        if !backends.contains_key(&webhook.service) {
            backends.insert(
                webhook.service.clone(),
                has_backend(client, &webhook.service).await?,
            );
        }
    }
    candidates.retain(|it| !backends[&it.service]);
    candidates.sort_by_key(|it| !it.rejects_pods);
    candidates.truncate(MAX_REPORTED);
    Some(candidates)
}

/// Describes a webhook if it rejects requests whenever its Service is down.
fn fails_closed(
    configuration: &str,
    name: &str,
    failure_policy: Option<&str>,
    client: &WebhookClientConfig,
    rules: &[RuleWithOperations],
) -> Option<BrokenWebhook> {
    let service = client
        .service
        .as_ref()
        .filter(|_| failure_policy != Some("Ignore") && !rules.is_empty())?;
    let has = |values: &Option<Vec<String>>, wanted: &str| {
        values
            .iter()
            .flatten()
            .any(|it| [wanted, "*", "*/*"].contains(&it.as_str()))
    };
    let printable = |text: &str| text.chars().filter(|c| !c.is_control()).take(320).collect();
    Some(BrokenWebhook {
        configuration: printable(configuration),
        name: printable(name),
        service: printable(&format!("{}/{}", service.namespace, service.name)),
        rejects_pods: (rules.iter()).any(|it| {
            has(&it.api_groups, "") && has(&it.resources, "pods") && has(&it.operations, "CREATE")
        }),
    })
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
    fn only_service_webhooks_that_fail_closed_are_candidates() {
        let service = json!({"service": {"namespace": "policy", "name": "engine"}});
        let url = json!({"url": "https://policy.example.org"});
        for (policy, client, resource, expected) in [
            (None, &service, "pods", Some(true)),
            (Some("Fail"), &service, "*", Some(true)),
            (Some("Fail"), &service, "services", Some(false)),
            (Some("Ignore"), &service, "pods", None),
            (Some("Fail"), &url, "pods", None),
        ] {
            let rule =
                json!({"apiGroups": [""], "operations": ["CREATE"], "resources": [resource]});
            let (client, rule) = (
                from_value(client.clone()).unwrap(),
                from_value(rule).unwrap(),
            );
            let found = fails_closed("c", "w", policy, &client, &[rule]);
            assert_eq!(
                found.map(|it| it.rejects_pods),
                expected,
                "{policy:?} {resource}"
            );
        }
    }
}
