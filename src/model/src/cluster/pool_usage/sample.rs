//! The usage of a pool at one time, summed from its pods and claims.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GroupUsage, Grouping, Groups, MAX_GROUPS, Metric, StartupTimes, UNLABELLED, group};
use crate::{Bytes, Diagnostic, ErrorKind, NodeStatus, PoolName, cluster::pods::Resources};

/// Limits the total length of the pod names in a sample, so that long names cannot make it large.
const MAX_POD_NAME_BYTES: usize = 200_000;

const MAX_PODS: usize = 2000;
const MAX_IMAGES: usize = 200;

/// Kubernetes does not limit the length of an image reference.
const MAX_IMAGE_CHARS: usize = 300;

/// The memory that weighs as much as a millicore when pods are ranked: about 4 GiB per core.
const BYTES_PER_MILLICORE: u64 = 4 << 20;

/// A pod that is bound to a node and has not finished.
#[derive(Debug, Clone, Copy)]
pub struct PodRecord<'a> {
    /// `namespace/name`.
    pub name: &'a str,
    pub node: &'a str,
    /// The value of the usage label on the pod, or else on its namespace.
    pub label: Option<&'a str>,
    pub requests: Resources,
    pub gpus: u64,
    pub is_running: bool,
    /// `None` if the metrics API does not list the pod.
    pub used: Option<Resources>,
    /// Without duplicates.
    pub images: &'a [String],
    pub startup_seconds: Option<u32>,
}

/// What one pod requests and uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodUsage {
    /// `namespace/name`.
    pub name: String,
    pub node: String,
    /// The value of the usage label on the pod, or else on its namespace.
    pub label: Option<String>,
    pub requests: Resources,
    /// `None` if the metrics API does not list the pod.
    pub used: Option<Resources>,
}

impl PodUsage {
    /// Returns the key of the pod's group in [`UsageSample::groups`], before any limit.
    pub fn group(&self, grouping: Grouping) -> &str {
        let namespace = self
            .name
            .split_once('/')
            .map_or("", |(namespace, _)| namespace);
        group_name(grouping, namespace, self.label.as_deref())
    }

    /// Returns millicores or bytes, or `None` if the value is unknown or is not CPU or memory.
    pub fn amount(&self, metric: Metric) -> Option<u64> {
        match metric {
            Metric::CpuUsed => self.used.map(|used| used.millicores),
            Metric::MemoryUsed => self.used.map(|used| used.memory.0),
            Metric::CpuRequested => Some(self.requests.millicores),
            Metric::MemoryRequested => Some(self.requests.memory.0),
            Metric::GpuRequested | Metric::StorageRequested | Metric::StorageUsed => None,
        }
    }
}

/// A PersistentVolumeClaim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRecord {
    pub namespace: String,
    /// The value of the usage label on the claim, or else on its namespace.
    pub label: Option<String>,
    pub requested: Bytes,
    /// `None` if its volume has not been measured.
    pub used: Option<Bytes>,
}

/// A container image and how many pods use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageUse {
    /// As written in the pods' specs.
    pub image: String,
    pub pods: u32,
    pub namespaces: usize,
}

/// The number of pods on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodePods {
    pub node: String,
    pub pods: u32,
    /// The kubelet's limit, if it has reported one.
    pub max_pods: Option<u32>,
}

/// The usage of all nodes of a pool, including its control planes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSample {
    /// When the captain received the sample.
    pub at: Timestamp,
    /// The label whose values are the keys of `labels`.
    pub label: String,
    pub namespaces: Groups,
    pub labels: Groups,
    /// Why used CPU and memory are unknown.
    pub metrics_error: Option<Diagnostic>,
    /// Why requested and used storage are unknown.
    pub claims_error: Option<Diagnostic>,
    /// The 200 images with the most pods, in that order.
    pub images: Vec<ImageUse>,
    /// The number of distinct images, including those that are not listed.
    pub image_count: usize,
    /// Most pods first.
    pub nodes: Vec<NodePods>,
    pub startup: Option<StartupTimes>,
    /// Up to 2,000 pods, largest first.
    #[serde(default)]
    pub pods: Vec<PodUsage>,
}

impl UsageSample {
    /// Sums pods and claims into any number of groups. See [`Self::limited`].
    pub fn new(
        label: &str,
        pods: &[PodRecord<'_>],
        metrics_error: Option<Diagnostic>,
        claims: Result<Vec<ClaimRecord>, Diagnostic>,
        nodes: &BTreeMap<String, NodeStatus>,
    ) -> Self {
        let has_metrics = metrics_error.is_none();
        let known_claims = claims.as_deref().ok();
        let namespaces = sum_by_group(Grouping::Namespace, pods, has_metrics, known_claims);
        let labels = sum_by_group(Grouping::Label, pods, has_metrics, known_claims);

        let (images, image_count) = images(pods);

        let mut nodes: Vec<_> = nodes
            .iter()
            .map(|(name, node)| NodePods {
                node: name.clone(),
                pods: node.pods,
                max_pods: (node.max_pods > 0).then_some(node.max_pods),
            })
            .collect();
        nodes.sort_by_key(|node| Reverse(node.pods));

        let started = pods
            .iter()
            .filter_map(|pod| Some((pod.name, pod.startup_seconds?)));

        Self {
            at: Timestamp::default(),
            label: label.to_owned(),
            namespaces,
            labels,
            metrics_error,
            claims_error: claims.err(),
            images,
            image_count,
            nodes,
            startup: StartupTimes::new(started.collect()),
            pods: largest_pods(pods),
        }
    }

    pub const fn groups(&self, grouping: Grouping) -> &Groups {
        match grouping {
            Grouping::Namespace => &self.namespaces,
            Grouping::Label => &self.labels,
        }
    }

    /// Keeps the [`MAX_GROUPS`] largest groups of each grouping and sums the rest.
    pub fn limited(mut self) -> Self {
        for groups in [&mut self.namespaces, &mut self.labels] {
            let mut slots = 0..MAX_GROUPS;
            *groups = group::limit(groups, |_| slots.next().is_some());
        }
        self
    }
}

/// Returns the [`UsageSample::metrics_error`] of a cluster without the `metrics.k8s.io` API.
pub fn metrics_not_installed(pool: &PoolName) -> Diagnostic {
    Diagnostic::new(
        ErrorKind::NotFound,
        "used CPU and memory are unknown without metrics-server",
    )
    .with_hint(hint!(
        "run {}",
        suggest!("addon enable", "{pool} metrics-server")
    ))
}

fn namespace<'a>(pod: &PodRecord<'a>) -> &'a str {
    pod.name
        .split_once('/')
        .map_or("", |(namespace, _)| namespace)
}

fn group_name<'a>(grouping: Grouping, namespace: &'a str, label: Option<&'a str>) -> &'a str {
    match (grouping, label) {
        (Grouping::Namespace, _) => namespace,
        (Grouping::Label, None | Some("")) => UNLABELLED,
        (Grouping::Label, Some(value)) => value,
    }
}

/// Sums what the pods and claims of each group request and use.
///
/// `has_metrics` says whether the metrics API answered, and `claims` is `None` if they could not be
/// listed. Both are needed to tell an amount of zero from an unknown one.
fn sum_by_group(
    grouping: Grouping,
    pods: &[PodRecord<'_>],
    has_metrics: bool,
    claims: Option<&[ClaimRecord]>,
) -> Groups {
    let mut groups = BTreeMap::<&str, GroupUsage>::new();

    for pod in pods {
        let group = groups
            .entry(group_name(grouping, namespace(pod), pod.label))
            .or_default();
        group.pods += 1;
        group.unmeasured_pods += u32::from(pod.is_running && pod.used.is_none());

        let amounts = &mut group.amounts;
        amounts.add(Metric::CpuRequested, pod.requests.millicores);
        amounts.add(Metric::MemoryRequested, pod.requests.memory.0);
        amounts.add(Metric::GpuRequested, pod.gpus.saturating_mul(1000));
        if let Some(used) = pod.used {
            amounts.add(Metric::CpuUsed, used.millicores);
            amounts.add(Metric::MemoryUsed, used.memory.0);
        }
    }

    for claim in claims.unwrap_or_default() {
        let name = group_name(grouping, &claim.namespace, claim.label.as_deref());
        let group = groups.entry(name).or_default();
        group.unmeasured_claims += u32::from(claim.used.is_none());

        let amounts = &mut group.amounts;
        amounts.add(Metric::StorageRequested, claim.requested.0);
        if let Some(used) = claim.used {
            amounts.add(Metric::StorageUsed, used.0);
        }
    }

    // A group that contributed nothing to a metric has zero, provided that its source is complete.
    for group in groups.values_mut() {
        for metric in Metric::ALL {
            let is_known = match metric {
                Metric::CpuRequested | Metric::MemoryRequested | Metric::GpuRequested => true,
                Metric::CpuUsed | Metric::MemoryUsed => has_metrics && group.unmeasured_pods == 0,
                Metric::StorageRequested => claims.is_some(),
                Metric::StorageUsed => claims.is_some() && group.unmeasured_claims == 0,
            };
            if is_known {
                group.amounts.add(metric, 0);
            }
        }
    }

    groups
        .into_iter()
        .map(|(name, group)| (name.to_owned(), group))
        .collect()
}

/// Returns the larger of CPU and memory, in millicores.
fn weight(resources: Resources) -> u64 {
    resources
        .millicores
        .max(resources.memory.0 / BYTES_PER_MILLICORE)
}

/// Returns the pods that use or request the most, as many as the size limits of a sample allow.
fn largest_pods(pods: &[PodRecord<'_>]) -> Vec<PodUsage> {
    let mut pods: Vec<_> = pods.iter().collect();
    pods.sort_by_key(|pod| Reverse(weight(pod.requests).max(pod.used.map_or(0, weight))));

    let mut listed = Vec::new();
    let mut name_bytes = 0;
    for pod in pods.into_iter().take(MAX_PODS) {
        name_bytes += pod.name.len() + pod.node.len() + pod.label.map_or(0, str::len);
        if name_bytes > MAX_POD_NAME_BYTES {
            break;
        }

        listed.push(PodUsage {
            name: pod.name.to_owned(),
            node: pod.node.to_owned(),
            label: pod.label.map(str::to_owned),
            requests: pod.requests,
            used: pod.used,
        });
    }
    listed
}

/// The pods that run one image.
#[derive(Default)]
struct ImageUsers<'a> {
    pods: u32,
    namespaces: BTreeSet<&'a str>,
}

/// Returns the most used images, and the number of distinct images.
fn images(pods: &[PodRecord<'_>]) -> (Vec<ImageUse>, usize) {
    let mut by_image = BTreeMap::<&str, ImageUsers<'_>>::new();
    for pod in pods {
        for image in pod.images {
            let users = by_image.entry(image).or_default();
            users.pods += 1;
            users.namespaces.insert(namespace(pod));
        }
    }

    let mut ranked: Vec<_> = by_image.into_iter().collect();
    ranked.sort_by_key(|(_, users)| Reverse(users.pods));

    let listed = ranked
        .iter()
        .take(MAX_IMAGES)
        .map(|(image, users)| ImageUse {
            image: image.chars().take(MAX_IMAGE_CHARS).collect(),
            pods: users.pods,
            namespaces: users.namespaces.len(),
        })
        .collect();
    (listed, ranked.len())
}
