//! Samples what a cluster's pods and volume claims request and use.
//!
//! Pods come from the watch. Metrics cannot be watched, and claims and namespaces are polled with
//! them because every further watch would hold a connection through the SSH tunnel.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream, stream::BoxStream};
use k8s_openapi::{
    api::core::v1::{Namespace, PersistentVolumeClaim, Pod},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{Api, Client, ResourceExt, api::ListParams, core::Request};
use pooldeck_cluster::objects::is_static;
use pooldeck_model::{
    Bytes, Diagnostic, ErrorKind, NodeStatus, Pool, PoolName,
    cluster::{
        pods::Resources,
        pool_usage::{ClaimRecord, PodRecord, SAMPLE_INTERVAL, UsageSample, metrics_not_installed},
    },
    host::devices::count_gpus,
    units::quantity::parse_milli,
};
use serde::Deserialize;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{
    pods::{CachedPod, label_value},
    requests,
    volume_usage::VolumeUsage,
};

pub(super) const POD_METRICS: &str = "/apis/metrics.k8s.io/v1beta1/pods";

/// Kubernetes' limit for a label value.
const MAX_LABEL_BYTES: usize = 63;

/// The longest chain in a poll has three requests, which must fit into one sample interval.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields of a pod that only usage reports need.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PodDetails {
    is_running: bool,
    images: Vec<String>,
    startup_seconds: Option<u32>,
}

impl PodDetails {
    pub(super) fn of(pod: &Pod) -> Self {
        let containers = pod.spec.iter().flat_map(|spec| {
            let init_containers = spec.init_containers.iter().flatten();
            init_containers.chain(&spec.containers)
        });
        let mut images: Vec<String> = containers
            .filter_map(|container| container.image.clone())
            .collect();
        images.sort_unstable();
        images.dedup();
        images.shrink_to_fit();

        let phase = pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        Self {
            is_running: phase == Some("Running"),
            images,
            startup_seconds: startup_seconds(pod),
        }
    }
}

/// Returns the time from creation until the last container started. A restart overwrites that time.
/// The Ready condition is no substitute, because every failed probe resets it.
fn startup_seconds(pod: &Pod) -> Option<u32> {
    // A mirror pod is created after its containers.
    if is_static(&pod.metadata) {
        return None;
    }

    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let mut starts = Vec::new();
    for container in containers {
        if container.restart_count != 0 {
            return None;
        }
        let running = container.state.as_ref()?.running.as_ref()?;
        starts.push(running.started_at.as_ref()?.0);
    }
    let started = starts.into_iter().max()?;
    let created = pod.metadata.creation_timestamp.as_ref()?.0;

    // The node's clock may be behind the API server's.
    let seconds = started.duration_since(created).as_secs().max(0);
    seconds.try_into().ok()
}

/// The results of one round of requests.
pub(super) struct UsagePoll {
    label: String,
    /// The label's value by namespace.
    namespace_labels: BTreeMap<String, String>,
    claims: Result<Vec<ClaimRecord>, Diagnostic>,
    /// By `namespace/name` of the pod.
    metrics: Result<BTreeMap<String, Resources>, Diagnostic>,
}

impl UsagePoll {
    /// Joins the results with the watched pods. Counts the same pods as [`NodeStatus::pods`].
    pub(super) fn into_sample(
        self,
        pods: &BTreeMap<String, CachedPod>,
        nodes: &BTreeMap<String, NodeStatus>,
    ) -> UsageSample {
        let records = pods.iter().filter_map(|(name, pod)| {
            let node = nodes.get(pod.node.as_ref()?)?;
            // On a NotReady node a terminating pod stays listed alongside its replacement.
            if pod.finished || (pod.terminating && !node.ready) {
                return None;
            }

            let (namespace, _) = name.split_once('/')?;
            let own_label = label_value(&pod.labels, &self.label);
            let inherited = self.namespace_labels.get(namespace).map(String::as_str);
            Some(PodRecord {
                name,
                node: pod.node.as_deref()?,
                label: own_label.or(inherited),
                requests: pod.template.requests,
                gpus: count_gpus(&pod.template.extended),
                is_running: pod.details.is_running,
                used: self
                    .metrics
                    .as_ref()
                    .ok()
                    .and_then(|metrics| metrics.get(name).copied()),
                images: &pod.details.images,
                startup_seconds: pod.details.startup_seconds,
            })
        });
        let records: Vec<_> = records.collect();

        UsageSample::new(
            &self.label,
            &records,
            self.metrics.err(),
            self.claims,
            nodes,
        )
    }
}

/// Polls at once and then every [`SAMPLE_INTERVAL`]. Failures are part of the results, so they say
/// nothing about whether the API server is reachable.
pub(super) fn poll(client: &Client, pool: &Pool) -> BoxStream<'static, UsagePoll> {
    let mut timer = interval(SAMPLE_INTERVAL.unsigned_abs());
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let poller = Poller {
        client: client.clone(),
        pool: pool.name.clone(),
        label: pool.usage_label().to_owned(),
        namespace_labels: BTreeMap::new(),
        volumes: VolumeUsage::default(),
    };

    let polls = stream::unfold((poller, timer), |(mut poller, mut timer)| async move {
        timer.tick().await;
        Some((poller.poll().await, (poller, timer)))
    });
    polls.boxed()
}

struct Poller {
    client: Client,
    pool: PoolName,
    label: String,
    /// From the last list that succeeded.
    namespace_labels: BTreeMap<String, String>,
    volumes: VolumeUsage,
}

impl Poller {
    async fn poll(&mut self) -> UsagePoll {
        // The API server answers these lists from its cache instead of from etcd.
        let cached = ListParams::default().match_any();
        let client = &self.client;

        // Moved out for the duration of the requests, because `self.metrics()` borrows all of `self`.
        let mut volumes = std::mem::take(&mut self.volumes);
        let claims = async {
            let claims = list_claims(client, &cached).await?;
            volumes.refresh(client, &claims).await;
            Ok(claims)
        };
        let namespace_api = Api::<Namespace>::all(client.clone());
        let namespaces = request(namespace_api.list_metadata(&cached));
        let (claims, namespaces, metrics) = tokio::join!(claims, namespaces, self.metrics());
        self.volumes = volumes;

        // Claims inherit the label of their namespace, so update those labels first.
        if let Ok(list) = namespaces {
            self.namespace_labels.clear();
            for namespace in list.items {
                if let Some(value) = namespace.labels().get(&self.label)
                    && value.len() <= MAX_LABEL_BYTES
                {
                    self.namespace_labels
                        .insert(namespace.name_any(), value.clone());
                }
            }
        }

        UsagePoll {
            label: self.label.clone(),
            namespace_labels: self.namespace_labels.clone(),
            claims: claims.map(|all| all.iter().filter_map(|claim| self.record(claim)).collect()),
            metrics,
        }
    }

    fn record(&self, claim: &PersistentVolumeClaim) -> Option<ClaimRecord> {
        let namespace = claim.namespace()?;
        let label = claim.labels().get(&self.label);
        Some(ClaimRecord {
            label: label.or(self.namespace_labels.get(&namespace)).cloned(),
            namespace,
            requested: storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?)?,
            used: self.volumes.of(claim),
        })
    }

    /// Returns the used CPU and memory of each pod, by `NAMESPACE/NAME`.
    async fn metrics(&self) -> Result<BTreeMap<String, Resources>, Diagnostic> {
        let list = request(async {
            let get = Request::new(POD_METRICS)
                .list(&ListParams::default())
                .map_err(kube::Error::BuildRequest)?;
            self.client.request::<PodMetricsList>(get).await
        });

        match list.await {
            Err(failure) if failure.status == Some(404) => Err(metrics_not_installed(&self.pool)),
            Err(failure) => Err(metrics_error(&failure.cause)),
            // metrics-server has not scraped any kubelet yet, or it cannot.
            Ok(list) if list.items.is_empty() => {
                Err(metrics_error("the metrics API lists no pods"))
            }
            Ok(list) => Ok(list.items.iter().filter_map(PodMetrics::total).collect()),
        }
    }
}

fn metrics_error(cause: &str) -> Diagnostic {
    Diagnostic::new(ErrorKind::Unavailable, "failed to read used CPU and memory")
        .with_cause(cause)
        .with_hint("check `kubectl top pods --all-namespaces` and the metrics-server pod")
}

async fn list_claims(
    client: &Client,
    params: &ListParams,
) -> Result<Vec<PersistentVolumeClaim>, Diagnostic> {
    let list = request(Api::all(client.clone()).list(params)).await;
    list.map(|list| list.items).map_err(|failure| {
        Diagnostic::new(ErrorKind::Unavailable, "failed to list volume claims")
            .with_cause(failure.cause)
            .with_hint("check `kubectl get pvc --all-namespaces`")
    })
}

/// Returns the `storage` entry of a claim's requests or capacity.
pub(super) fn storage(resources: &BTreeMap<String, Quantity>) -> Option<Bytes> {
    let bytes = parse_milli(&resources.get("storage")?.0)?.div_ceil(1000);
    Some(Bytes(bytes.try_into().unwrap_or(u64::MAX)))
}

pub(super) struct RequestFailure {
    /// The HTTP status, if there was a response.
    status: Option<u16>,
    cause: String,
}

impl From<kube::Error> for RequestFailure {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self {
                status: Some(status.code),
                cause: status.message.trim().to_owned(),
            },
            error => Self {
                status: None,
                cause: error.to_string(),
            },
        }
    }
}

/// Awaits a response for at most [`REQUEST_TIMEOUT`].
pub(super) async fn request<T>(
    response: impl Future<Output = kube::Result<T>>,
) -> Result<T, RequestFailure> {
    match timeout(REQUEST_TIMEOUT, response).await {
        Ok(result) => result.map_err(RequestFailure::from),
        Err(_) => Err(RequestFailure {
            status: None,
            cause: format!("timed out after {REQUEST_TIMEOUT:?}"),
        }),
    }
}

/// The needed part of `PodMetricsList` in k8s.io/metrics, which k8s-openapi does not include.
#[derive(Deserialize)]
struct PodMetricsList {
    items: Vec<PodMetrics>,
}

#[derive(Deserialize)]
struct PodMetrics {
    metadata: PodName,
    containers: Option<Vec<ContainerMetrics>>,
}

#[derive(Deserialize)]
struct PodName {
    namespace: String,
    name: String,
}

#[derive(Deserialize)]
struct ContainerMetrics {
    usage: BTreeMap<String, Quantity>,
}

impl PodMetrics {
    /// Returns `None` if no container has been measured.
    fn total(&self) -> Option<(String, Resources)> {
        let containers = self.containers.iter().flatten();
        let used = containers.map(|container| requests::from_quantities(&container.usage).0);
        let PodName { namespace, name } = &self.metadata;
        Some((
            format!("{namespace}/{name}"),
            used.reduce(Resources::saturating_add)?,
        ))
    }
}
