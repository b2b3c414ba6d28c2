//! Measures the bytes used in PersistentVolumes, a few nodes at a time.
//!
//! The kubelet's Summary API reports the file system of each mounted claim. The volumes of the
//! `local-path` add-on share one, so that add-on runs `du` on each node and logs the result.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, LogParams},
    core::Request,
};
use pooldeck_model::Bytes;
use serde::Deserialize;

use super::usage::{request, storage};

/// With one round per usage sample, 300 nodes take ten minutes.
const NODES_PER_ROUND: usize = 16;

/// Limits what is kept about a cluster, whatever its API server returns.
const MAX_NODES: usize = 5000;
const MAX_VOLUMES_PER_NODE: usize = 1000;

/// See `assets/addons/local-path.yaml`.
const DU_NAMESPACE: &str = "local-path-storage";
const DU_SELECTOR: &str = "app.kubernetes.io/name=volume-usage";
const DU_MAX_AGE_SECONDS: i64 = 6 * 3600;

/// The bound claims by `NAMESPACE/NAME`.
type BoundClaims<'a> = BTreeMap<String, &'a PersistentVolumeClaim>;

/// The last measurement from each node.
#[derive(Default)]
pub(super) struct VolumeUsage {
    /// The nodes left in this pass.
    queue: Vec<QueuedNode>,
    /// By the name of the PersistentVolume.
    used: BTreeMap<String, Measurement>,
}

struct QueuedNode {
    name: String,
    /// The pod of the `local-path` add-on that runs `du` on this node.
    du_pod: Option<String>,
}

struct Measurement {
    /// The node that reported it.
    node: String,
    bytes: Bytes,
}

impl VolumeUsage {
    /// Returns the bytes used in a claim's volume. That is zero if it has no volume yet, and `None`
    /// if the volume has not been measured.
    pub(super) fn of(&self, claim: &PersistentVolumeClaim) -> Option<Bytes> {
        let Some(volume) = volume_name(claim) else {
            return Some(Bytes(0));
        };
        Some(self.used.get(volume)?.bytes)
    }

    /// Measures the volumes of the next nodes. Those of a node that does not respond become unknown.
    pub(super) async fn refresh(&mut self, client: &Client, claims: &[PersistentVolumeClaim]) {
        let bound: BoundClaims<'_> = claims
            .iter()
            .filter(|claim| volume_name(claim).is_some())
            .filter_map(|claim| {
                Some((
                    format!("{}/{}", claim.namespace()?, claim.name_any()),
                    claim,
                ))
            })
            .collect();

        // Forget the volumes that no longer have a claim.
        let volumes: BTreeSet<&str> = claims.iter().filter_map(volume_name).collect();
        self.used.retain(|name, _| volumes.contains(name.as_str()));
        if bound.is_empty() {
            return;
        }

        // Start the next pass over all nodes, and forget the nodes that are no longer listed.
        if self.queue.is_empty() {
            self.queue = list_nodes(client).await;
            let nodes: BTreeSet<&String> = self.queue.iter().map(|node| &node.name).collect();
            self.used.retain(|_, used| nodes.contains(&used.node));
        }

        let round = self
            .queue
            .split_off(self.queue.len().saturating_sub(NODES_PER_ROUND));
        let queries = round.iter().map(async |node| {
            let du = async { read_du_log(client, node.du_pod.as_ref()?).await };
            let (mounted, du) = tokio::join!(read_summary(client, &node.name, &bound), du);
            (&node.name, mounted.into_iter().chain(du).flatten())
        });

        // Later values overwrite earlier ones, so the newest result of `du` takes precedence.
        for (node, measured) in join_all(queries).await {
            self.used.retain(|_, used| used.node != *node);
            for (volume, bytes) in measured {
                if volumes.contains(volume.as_str()) {
                    let node = node.clone();
                    self.used.insert(volume, Measurement { node, bytes });
                }
            }
        }
    }
}

fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref();
    name.filter(|name| !name.is_empty())
}

/// Returns each node with its `du` pod, or nothing if the nodes cannot be listed.
async fn list_nodes(client: &Client) -> Vec<QueuedNode> {
    let cached = ListParams::default().match_any();
    let selected = cached.clone().labels(DU_SELECTOR);
    let nodes = Api::<Node>::all(client.clone());
    let pods = Api::<Pod>::namespaced(client.clone(), DU_NAMESPACE);
    let (nodes, pods) = tokio::join!(
        request(nodes.list_metadata(&cached)),
        request(pods.list(&selected))
    );

    let mut pod_by_node: BTreeMap<_, _> = pods
        .into_iter()
        .flatten()
        .filter_map(|pod| Some((pod.spec?.node_name?, pod.metadata.name?)))
        .collect();

    nodes
        .into_iter()
        .flatten()
        .take(MAX_NODES)
        .map(|node| {
            let name = node.name_any();
            let du_pod = pod_by_node.remove(&name);
            QueuedNode { name, du_pod }
        })
        .collect()
}

/// Returns the used bytes by volume, oldest first.
async fn read_du_log(client: &Client, pod: &str) -> Option<Vec<(String, Bytes)>> {
    let params = LogParams {
        since_seconds: Some(DU_MAX_AGE_SECONDS),
        tail_lines: MAX_VOLUMES_PER_NODE.try_into().ok(),
        ..LogParams::default()
    };
    let pods = Api::<Pod>::namespaced(client.clone(), DU_NAMESPACE);
    let log = request(pods.logs(pod, &params)).await.ok()?;

    let lines = log.lines().take(MAX_VOLUMES_PER_NODE);
    Some(lines.filter_map(parse_du_line).collect())
}

/// Returns the volume and the used bytes in one line of `du`.
fn parse_du_line(line: &str) -> Option<(String, Bytes)> {
    let (kib, directory) = line.split_once("\t/volumes/")?;
    let bytes = Bytes(kib.parse::<u64>().ok()?.saturating_mul(1024));

    // local-path-provisioner names a directory `VOLUME_NAMESPACE_CLAIM`.
    let (volume, _) = directory.split_once('_')?;
    Some((volume.to_owned(), bytes))
}

/// Returns the used bytes of the volumes that are mounted on `node` and have a file system of their
/// own. For a directory of an NFS export or of a shared disk, the kubelet reports all of that.
async fn read_summary(
    client: &Client,
    node: &str,
    claims: &BoundClaims<'_>,
) -> Option<Vec<(String, Bytes)>> {
    let get = Request::new("/api/v1/nodes").get_subresource("proxy/stats/summary", node);
    let summary: Summary = request(client.request(get.ok()?)).await.ok()?;

    let measured = summary
        .pods
        .into_iter()
        .flatten()
        .filter_map(|pod| pod.volume)
        .flatten()
        .filter_map(|stats| dedicated_volume_usage(stats, claims))
        .take(MAX_VOLUMES_PER_NODE);
    Some(measured.collect())
}

/// Returns a volume's name and used bytes, unless it shares its file system.
fn dedicated_volume_usage(stats: VolumeStats, claims: &BoundClaims<'_>) -> Option<(String, Bytes)> {
    let ClaimName { namespace, name } = stats.pvc_ref?;
    let claim = claims.get(&format!("{namespace}/{name}"))?;
    let size = storage(claim.status.as_ref()?.capacity.as_ref()?)?;

    // A file system that is larger than the claim is shared. Providers round sizes up, so allow 10%.
    if stats.capacity_bytes? > size.0.saturating_add(size.0 / 10) {
        return None;
    }

    Some((volume_name(claim)?.to_owned(), Bytes(stats.used_bytes?)))
}

/// The needed part of `Summary` in k8s.io/kubelet/pkg/apis/stats/v1alpha1.
#[derive(Deserialize)]
struct Summary {
    pods: Option<Vec<PodStats>>,
}

#[derive(Deserialize)]
struct PodStats {
    volume: Option<Vec<VolumeStats>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeStats {
    pvc_ref: Option<ClaimName>,
    capacity_bytes: Option<u64>,
    used_bytes: Option<u64>,
}

#[derive(Deserialize)]
struct ClaimName {
    namespace: String,
    name: String,
}
