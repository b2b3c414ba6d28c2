//! Polls a cluster for the health of its add-ons, the objects that use them, and kubelet requests.
//!
//! Polling needs one connection, whereas watching these nine kinds would need nine. Without TCP
//! forwarding, each connection takes one of sshd's few sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream, stream::BoxStream};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    autoscaling::v1::HorizontalPodAutoscaler,
    certificates::v1::CertificateSigningRequest,
    core::v1::{ConfigMap, PersistentVolume, Service},
    networking::v1::{Ingress, NetworkPolicy},
};
use kube::{Api, Client, Resource, ResourceExt, api::ListParams};
use pooldeck_model::{
    addon::{AddonHealth, AddonObservations, Capability, Consumers, InstalledAddon},
    cluster::serving_request::ServingRequest,
};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::{log_delivery::LogDelivery, serving_requests, watch_cache::name};

const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Consumers can be numerous, so only every fourth poll lists them and checks the delivery of logs.
const CONSUMER_POLLS: u32 = 4;
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many consumers of one class are named.
const MAX_NAMES: usize = 10;
/// How many missing or unready workloads of one add-on are reported.
const MAX_PROBLEMS: usize = 20;
/// Any node can create requests, so their number must not determine the size of the store.
const MAX_REQUESTS_PER_REQUESTER: usize = 2;

/// On the `ConfigMap` in which `assets/steps/addon-lib.sh` records an add-on. The value is its name.
const RECORD_LABEL: &str = "pooldeck/addon-record";
/// On each workload of an add-on.
const WORKLOAD_LABEL: &str = "pooldeck/addon";

/// Returns an endless stream of polls. A failed poll gives `None`.
pub(super) fn poll(client: Client) -> BoxStream<'static, Option<AddonObservations>> {
    let state = (client, None::<AddonObservations>, LogDelivery::default(), 0);
    let polls = stream::unfold(
        state,
        |(client, previous, mut delivery, count)| async move {
            if count > 0 {
                sleep(POLL_INTERVAL).await;
            }
            let is_full = count % CONSUMER_POLLS == 0;
            let observed = async {
                if is_full && previous.as_ref().is_some_and(|it| !it.health.is_empty()) {
                    delivery.refresh(&client).await;
                }
                observe(&client, previous.as_ref(), &delivery, is_full).await
            };
            let observed = timeout(POLL_TIMEOUT, observed).await.ok().flatten();
            Some((observed.clone(), (client, observed, delivery, count + 1)))
        },
    );
    polls.boxed()
}

/// Stores the result of a poll. Returns whether anything but its time has changed.
pub(super) fn replace(
    current: &mut Option<Arc<AddonObservations>>,
    polled: Option<AddonObservations>,
) -> bool {
    let at = polled.as_ref().map(|it| it.at).unwrap_or_default();
    let previous = std::mem::replace(current, polled.map(Arc::new));
    let previous = previous.map(|it| AddonObservations {
        at,
        ..Arc::unwrap_or_clone(it)
    });
    previous.as_ref() != current.as_deref()
}

/// Lists from the API server's cache, so that polling does not load etcd.
pub(super) async fn list<K>(client: &Client, parameters: ListParams) -> Option<Vec<K>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let listed = Api::all(client.clone()).list(&parameters.match_any()).await;
    listed.ok().map(|it| it.items)
}

async fn observe(
    client: &Client,
    previous: Option<&AddonObservations>,
    delivery: &LogDelivery,
    refresh_consumers: bool,
) -> Option<AddonObservations> {
    let at = Timestamp::now();
    let records = ListParams::default()
        .labels(RECORD_LABEL)
        .fields("metadata.namespace=kube-system");
    let records: Vec<ConfigMap> = list(client, records).await?;
    let workloads = if records.is_empty() {
        BTreeMap::new()
    } else {
        workloads(client).await?
    };
    let signer = format!("spec.signerName={}", serving_requests::SIGNER);
    let requests: Vec<CertificateSigningRequest> =
        list(client, ListParams::default().fields(&signer)).await?;
    let mut observed = AddonObservations {
        at,
        health: health(&records, &workloads, delivery, previous, at),
        serving_requests: newest_requests(&requests),
        ..AddonObservations::default()
    };
    match previous.filter(|it| !refresh_consumers && it.health.keys().eq(observed.health.keys())) {
        Some(previous) => {
            observed.consumers.clone_from(&previous.consumers);
            observed
                .service_addresses
                .clone_from(&previous.service_addresses);
        }
        None => list_consumers(client, &provided(&records), &mut observed).await,
    }
    Some(observed)
}

fn newest_requests(objects: &[CertificateSigningRequest]) -> Vec<ServingRequest> {
    let mut requests: Vec<_> = objects
        .iter()
        .filter_map(serving_requests::pending)
        .collect();
    requests.sort_by_key(|it| std::cmp::Reverse(it.created));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    requests.retain(|it| {
        let count = counts.entry(it.requester.clone()).or_default();
        *count += 1;
        *count <= MAX_REQUESTS_PER_REQUESTER
    });
    requests
}

fn field<'a>(record: &'a ConfigMap, key: &str) -> &'a str {
    let value = record.data.as_ref().and_then(|it| it.get(key));
    value.map_or("", String::as_str)
}

fn installed(record: &ConfigMap) -> Option<InstalledAddon> {
    serde_json::from_str(field(record, "record")).ok()
}

fn provided(records: &[ConfigMap]) -> BTreeSet<Capability> {
    let addons = records.iter().filter_map(installed);
    addons.flat_map(|it| it.provides).collect()
}

/// Returns the ready and desired pods of every add-on's workloads, by `KIND NAMESPACE/NAME`.
async fn workloads(client: &Client) -> Option<BTreeMap<String, (i32, i32)>> {
    let labelled = || ListParams::default().labels(WORKLOAD_LABEL);
    let mut all = BTreeMap::new();
    for it in list::<Deployment>(client, labelled()).await? {
        let ready = it.status.as_ref().and_then(|it| it.ready_replicas);
        let desired = it.spec.as_ref().and_then(|it| it.replicas);
        let pods = (ready.unwrap_or(0), desired.unwrap_or(1));
        all.insert(format!("Deployment {}", name(&it)), pods);
    }
    for it in list::<StatefulSet>(client, labelled()).await? {
        let ready = it.status.as_ref().and_then(|it| it.ready_replicas);
        let desired = it.spec.as_ref().and_then(|it| it.replicas);
        let pods = (ready.unwrap_or(0), desired.unwrap_or(1));
        all.insert(format!("StatefulSet {}", name(&it)), pods);
    }
    for it in list::<DaemonSet>(client, labelled()).await? {
        let status = it.status.clone().unwrap_or_default();
        let pods = (status.number_ready, status.desired_number_scheduled);
        all.insert(format!("DaemonSet {}", name(&it)), pods);
    }
    Some(all)
}

fn health(
    records: &[ConfigMap],
    workloads: &BTreeMap<String, (i32, i32)>,
    delivery: &LogDelivery,
    previous: Option<&AddonObservations>,
    now: Timestamp,
) -> BTreeMap<String, AddonHealth> {
    let problem = |workload: &str| match workloads.get(workload) {
        None => Some(format!("{workload} is missing")),
        Some((ready, desired)) => {
            (ready < desired).then(|| format!("{workload} has {ready} of {desired} pods ready"))
        }
    };
    let all = records.iter().filter_map(|record| {
        let addon = record.labels().get(RECORD_LABEL)?;
        let problems: Vec<_> = field(record, "workloads")
            .lines()
            .filter_map(problem)
            .chain(delivery.problem(addon))
            .take(MAX_PROBLEMS)
            .collect();
        let since = previous.and_then(|it| it.health.get(addon)?.since);
        let since = (!problems.is_empty()).then(|| since.unwrap_or(now));
        let health = AddonHealth {
            problems,
            since,
            configuration: installed(record).map(|it| it.configuration()),
        };
        Some((addon.clone(), health))
    });
    all.collect()
}

/// NetworkPolicies and LoadBalancer Services matter even in a pool without add-ons.
async fn list_consumers(
    client: &Client,
    provided: &BTreeSet<Capability>,
    observed: &mut AddonObservations,
) {
    let all = ListParams::default;
    let mut record = |capability, objects: Option<Vec<(Option<String>, String)>>| {
        observed
            .consumers
            .extend(objects.map(|it| (capability, group(it))));
    };
    let policies = list::<NetworkPolicy>(client, all()).await;
    record(
        Capability::NetworkPolicy,
        policies.map(|it| unclassified(&it)),
    );
    if provided.contains(&Capability::Metrics) {
        let autoscalers = list::<HorizontalPodAutoscaler>(client, all()).await;
        record(Capability::Metrics, autoscalers.map(|it| unclassified(&it)));
    }
    if provided.contains(&Capability::Ingress) {
        let classify = |it: &Ingress| {
            let class = it
                .spec
                .as_ref()
                .and_then(|it| it.ingress_class_name.clone());
            (class, name(it))
        };
        let ingresses = list::<Ingress>(client, all()).await;
        record(
            Capability::Ingress,
            ingresses.map(|it| it.iter().map(classify).collect()),
        );
    }
    if provided.contains(&Capability::Storage) {
        let volumes = list::<PersistentVolume>(client, all()).await;
        record(
            Capability::Storage,
            volumes.map(|it| it.iter().filter_map(bound_claim).collect()),
        );
    }
    let services = list::<Service>(client, all().fields("spec.type=LoadBalancer")).await;
    record(
        Capability::LoadBalancer,
        services.as_deref().map(unclassified),
    );
    for service in services.iter().flatten() {
        let status = service.status.iter().flat_map(|it| &it.load_balancer);
        let addresses = status.flat_map(|it| it.ingress.iter().flatten());
        let addresses = addresses.filter_map(|it| it.ip.as_ref()?.parse().ok());
        observed
            .service_addresses
            .extend(addresses.map(|it| (it, name(service))));
    }
}

fn unclassified<K: Resource>(objects: &[K]) -> Vec<(Option<String>, String)> {
    objects.iter().map(|it| (None, name(it))).collect()
}

/// Returns the CSI driver, or else the provisioner, and the claim of a bound volume.
fn bound_claim(volume: &PersistentVolume) -> Option<(Option<String>, String)> {
    let (spec, status) = (volume.spec.as_ref()?, volume.status.as_ref()?);
    let claim = spec.claim_ref.as_ref();
    let claim = claim.filter(|_| status.phase.as_deref() == Some("Bound"))?;
    let name = format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?);
    let annotations = volume.metadata.annotations.as_ref();
    let provisioner = annotations.and_then(|it| it.get("pv.kubernetes.io/provisioned-by"));
    let driver = spec.csi.as_ref().map(|it| &it.driver).or(provisioner);
    Some((Some(driver.cloned().unwrap_or_default()), name))
}

fn group(mut objects: Vec<(Option<String>, String)>) -> Vec<Consumers> {
    objects.sort();
    let groups = objects.chunk_by(|a, b| a.0 == b.0).map(|group| Consumers {
        class: group[0].0.clone(),
        count: group.len(),
        names: group
            .iter()
            .take(MAX_NAMES)
            .map(|it| it.1.clone())
            .collect(),
    });
    groups.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn health_names_missing_and_unready_workloads_and_keeps_its_start() {
        let record = serde_json::from_value(json!({
            "metadata": {"labels": {RECORD_LABEL: "app"}},
            "data": {"workloads": "Deployment a/ready\nDaemonSet a/slow\nStatefulSet a/gone\n"},
        }));
        let records = [record.unwrap()];
        let workloads = [("Deployment a/ready", (2, 2)), ("DaemonSet a/slow", (2, 3))];
        let workloads = workloads.map(|(name, pods)| (name.to_owned(), pods)).into();
        let [start, later] = [1, 60].map(|it| Timestamp::from_second(it).unwrap());
        let first = AddonObservations {
            health: health(&records, &workloads, &LogDelivery::default(), None, start),
            ..AddonObservations::default()
        };
        let expected = AddonHealth {
            problems: vec![
                "DaemonSet a/slow has 2 of 3 pods ready".to_owned(),
                "StatefulSet a/gone is missing".to_owned(),
            ],
            since: Some(start),
            configuration: None,
        };
        assert_eq!(
            health(
                &records,
                &workloads,
                &LogDelivery::default(),
                Some(&first),
                later
            )["app"],
            expected
        );
    }
}
