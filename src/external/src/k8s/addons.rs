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

/// On the `ConfigMap` in which `assets/steps/lib/addon-lib.sh` records an add-on. The value is its name.
const RECORD_LABEL: &str = "pooldeck/addon-record";

/// On each workload of an add-on.
const WORKLOAD_LABEL: &str = "pooldeck/addon";

/// Returns an endless stream of polls. A failed poll gives `None`.
pub(super) fn poll(client: Client) -> BoxStream<'static, Option<AddonObservations>> {
    let poller = Poller {
        client,
        previous: None,
        delivery: LogDelivery::default(),
        count: 0,
    };
    stream::unfold(poller, |mut poller| async move {
        Some((poller.poll().await, poller))
    })
    .boxed()
}

struct Poller {
    client: Client,
    /// The result of the last poll, unless it failed.
    previous: Option<AddonObservations>,
    delivery: LogDelivery,
    /// The number of polls so far.
    count: u32,
}

impl Poller {
    /// Waits until the next poll is due and performs it.
    async fn poll(&mut self) -> Option<AddonObservations> {
        if self.count > 0 {
            sleep(POLL_INTERVAL).await;
        }

        let is_full = self.count.is_multiple_of(CONSUMER_POLLS);
        let previous = self.previous.as_ref();
        let has_addons = previous.is_some_and(|previous| !previous.health.is_empty());
        let requests = async {
            if is_full && has_addons {
                self.delivery.refresh(&self.client).await;
            }
            observe(&self.client, previous, &self.delivery, is_full).await
        };
        let observed = timeout(POLL_TIMEOUT, requests).await.ok().flatten();

        self.previous.clone_from(&observed);
        self.count += 1;
        observed
    }
}

/// Stores the result of a poll. Returns whether anything but its time has changed.
pub(super) fn replace(
    current: &mut Option<Arc<AddonObservations>>,
    polled: Option<AddonObservations>,
) -> bool {
    let at = polled.as_ref().map(|polled| polled.at).unwrap_or_default();
    let previous = std::mem::replace(current, polled.map(Arc::new));

    // Give both the same time, so that the comparison ignores it.
    let previous = previous.map(|previous| AddonObservations {
        at,
        ..Arc::unwrap_or_clone(previous)
    });
    previous.as_ref() != current.as_deref()
}

/// Lists from the API server's cache, so that polling does not load etcd.
pub(super) async fn list<K>(client: &Client, parameters: ListParams) -> Option<Vec<K>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let listed = Api::all(client.clone()).list(&parameters.match_any()).await;
    listed.ok().map(|list| list.items)
}

/// Reads the add-ons' health, their consumers and the kubelets' pending certificate requests.
/// Returns `None` if anything other than the consumers cannot be listed.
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

    // Which kinds of consumer are listed depends on the add-ons, so the previous lists can be
    // reused only while the same add-ons are installed.
    if !refresh_consumers
        && let Some(previous) = previous
        && previous.health.keys().eq(observed.health.keys())
    {
        observed.consumers.clone_from(&previous.consumers);
        observed
            .service_addresses
            .clone_from(&previous.service_addresses);
    } else {
        list_consumers(client, &provided(&records), &mut observed).await;
    }
    Some(observed)
}

/// Returns the newest few pending requests of each requester, newest first.
fn newest_requests(objects: &[CertificateSigningRequest]) -> Vec<ServingRequest> {
    let mut requests: Vec<_> = objects
        .iter()
        .filter_map(serving_requests::pending)
        .collect();
    requests.sort_by_key(|request| std::cmp::Reverse(request.created));

    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    requests.retain(|request| {
        let count = counts.entry(request.requester.clone()).or_default();
        *count += 1;
        *count <= MAX_REQUESTS_PER_REQUESTER
    });
    requests
}

fn field<'a>(record: &'a ConfigMap, key: &str) -> &'a str {
    let value = record.data.as_ref().and_then(|data| data.get(key));
    value.map_or("", String::as_str)
}

fn installed(record: &ConfigMap) -> Option<InstalledAddon> {
    serde_json::from_str(field(record, "record")).ok()
}

fn provided(records: &[ConfigMap]) -> BTreeSet<Capability> {
    let addons = records.iter().filter_map(installed);
    addons.flat_map(|addon| addon.provides).collect()
}

/// The pod counts of a workload.
struct Replicas {
    ready: i32,
    desired: i32,
}

/// Returns the pod counts of every add-on's workloads, by `KIND NAMESPACE/NAME`.
async fn workloads(client: &Client) -> Option<BTreeMap<String, Replicas>> {
    let labelled = ListParams::default().labels(WORKLOAD_LABEL);
    let mut workloads = BTreeMap::new();

    for deployment in list::<Deployment>(client, labelled.clone()).await? {
        let key = format!("Deployment {}", name(&deployment));
        let ready = deployment
            .status
            .and_then(|status| status.ready_replicas)
            .unwrap_or(0);
        let desired = deployment.spec.and_then(|spec| spec.replicas).unwrap_or(1);
        workloads.insert(key, Replicas { ready, desired });
    }

    for set in list::<StatefulSet>(client, labelled.clone()).await? {
        let key = format!("StatefulSet {}", name(&set));
        let ready = set
            .status
            .and_then(|status| status.ready_replicas)
            .unwrap_or(0);
        let desired = set.spec.and_then(|spec| spec.replicas).unwrap_or(1);
        workloads.insert(key, Replicas { ready, desired });
    }

    for set in list::<DaemonSet>(client, labelled).await? {
        let key = format!("DaemonSet {}", name(&set));
        let status = set.status.unwrap_or_default();
        let ready = status.number_ready;
        let desired = status.desired_number_scheduled;
        workloads.insert(key, Replicas { ready, desired });
    }

    Some(workloads)
}

/// Returns the health of each add-on, by comparing the workloads in its record with the cluster's.
fn health(
    records: &[ConfigMap],
    workloads: &BTreeMap<String, Replicas>,
    delivery: &LogDelivery,
    previous: Option<&AddonObservations>,
    now: Timestamp,
) -> BTreeMap<String, AddonHealth> {
    let mut by_addon = BTreeMap::new();
    for record in records {
        let Some(addon) = record.labels().get(RECORD_LABEL) else {
            continue;
        };

        let problems: Vec<_> = field(record, "workloads")
            .lines()
            .filter_map(|workload| workload_problem(workload, workloads))
            .chain(delivery.problem(addon))
            .take(MAX_PROBLEMS)
            .collect();

        // An outage keeps its start time even if its problems change.
        let since = if problems.is_empty() {
            None
        } else {
            let earlier = previous.and_then(|previous| previous.health.get(addon)?.since);
            Some(earlier.unwrap_or(now))
        };

        let health = AddonHealth {
            problems,
            since,
            configuration: installed(record).map(|addon| addon.configuration()),
        };
        by_addon.insert(addon.clone(), health);
    }
    by_addon
}

fn workload_problem(workload: &str, workloads: &BTreeMap<String, Replicas>) -> Option<String> {
    let Some(Replicas { ready, desired }) = workloads.get(workload) else {
        return Some(format!("{workload} is missing"));
    };
    (ready < desired).then(|| format!("{workload} has {ready} of {desired} pods ready"))
}

/// An object that depends on a capability of an add-on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Consumer {
    /// The ingress class or storage driver that it uses.
    class: Option<String>,
    /// `NAMESPACE/NAME`.
    name: String,
}

/// Records the objects that use each capability, and the addresses of LoadBalancer Services.
///
/// NetworkPolicies and LoadBalancer Services matter even in a pool without add-ons. Other kinds are
/// listed only if their capability is `provided`. If a list fails, its capability gets no entry,
/// which differs from an empty one.
async fn list_consumers(
    client: &Client,
    provided: &BTreeSet<Capability>,
    observed: &mut AddonObservations,
) {
    let all = ListParams::default;
    let consumers = &mut observed.consumers;

    if let Some(policies) = list::<NetworkPolicy>(client, all()).await {
        consumers.insert(Capability::NetworkPolicy, group(unclassified(&policies)));
    }

    if provided.contains(&Capability::Metrics)
        && let Some(autoscalers) = list::<HorizontalPodAutoscaler>(client, all()).await
    {
        consumers.insert(Capability::Metrics, group(unclassified(&autoscalers)));
    }

    if provided.contains(&Capability::Ingress)
        && let Some(ingresses) = list::<Ingress>(client, all()).await
    {
        let classified = ingresses.iter().map(ingress_consumer).collect();
        consumers.insert(Capability::Ingress, group(classified));
    }

    if provided.contains(&Capability::Storage)
        && let Some(volumes) = list::<PersistentVolume>(client, all()).await
    {
        let claims = volumes.iter().filter_map(bound_claim).collect();
        consumers.insert(Capability::Storage, group(claims));
    }

    if let Some(services) = list::<Service>(client, all().fields("spec.type=LoadBalancer")).await {
        consumers.insert(Capability::LoadBalancer, group(unclassified(&services)));
        for service in &services {
            let addresses = service
                .status
                .iter()
                .flat_map(|status| &status.load_balancer)
                .flat_map(|balancer| balancer.ingress.iter().flatten())
                .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
                .map(|address| (address, name(service)));
            observed.service_addresses.extend(addresses);
        }
    }
}

fn unclassified<K: Resource>(objects: &[K]) -> Vec<Consumer> {
    objects
        .iter()
        .map(|object| Consumer {
            class: None,
            name: name(object),
        })
        .collect()
}

fn ingress_consumer(ingress: &Ingress) -> Consumer {
    let spec = ingress.spec.as_ref();
    Consumer {
        class: spec.and_then(|spec| spec.ingress_class_name.clone()),
        name: name(ingress),
    }
}

/// Returns the claim of a bound volume. Its class is the CSI driver, or else the provisioner.
fn bound_claim(volume: &PersistentVolume) -> Option<Consumer> {
    if volume.status.as_ref()?.phase.as_deref() != Some("Bound") {
        return None;
    }

    let spec = volume.spec.as_ref()?;
    let claim = spec.claim_ref.as_ref()?;
    let provisioner = volume.annotations().get("pv.kubernetes.io/provisioned-by");
    let driver = spec.csi.as_ref().map(|csi| &csi.driver).or(provisioner);

    Some(Consumer {
        class: Some(driver.cloned().unwrap_or_default()),
        name: format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?),
    })
}

/// Counts the consumers of each class, and names the first few in alphabetical order.
fn group(mut consumers: Vec<Consumer>) -> Vec<Consumers> {
    consumers.sort();
    consumers
        .chunk_by(|a, b| a.class == b.class)
        .map(|group| Consumers {
            class: group[0].class.clone(),
            count: group.len(),
            names: group
                .iter()
                .take(MAX_NAMES)
                .map(|consumer| consumer.name.clone())
                .collect(),
        })
        .collect()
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
        let workloads = workloads
            .map(|(name, (ready, desired))| (name.to_owned(), Replicas { ready, desired }))
            .into();
        let [start, later] = [1, 60].map(|second| Timestamp::from_second(second).unwrap());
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
