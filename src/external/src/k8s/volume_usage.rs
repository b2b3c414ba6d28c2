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
    /// The nodes left in this pass, each with its `du` pod if it has one.
    queue: Vec<(String, Option<String>)>,
    /// The node and the used bytes, by the name of the PersistentVolume.
    used: BTreeMap<String, (String, Bytes)>,
}

impl VolumeUsage {
    /// Returns the bytes used in a claim's volume. That is zero if it has no volume yet, and `None`
    /// if the volume has not been measured.
    pub(super) fn of(&self, claim: &PersistentVolumeClaim) -> Option<Bytes> {
        volume_name(claim).map_or(Some(Bytes(0)), |it| Some(self.used.get(it)?.1))
    }

    /// Measures the volumes of the next nodes. Those of a node that does not respond become unknown.
    pub(super) async fn refresh(&mut self, client: &Client, claims: &[PersistentVolumeClaim]) {
        let bound: BoundClaims<'_> = (claims.iter())
            .filter(|it| volume_name(it).is_some())
            .filter_map(|it| Some((format!("{}/{}", it.namespace()?, it.name_any()), it)))
            .collect();
        let volumes: BTreeSet<&str> = claims.iter().filter_map(volume_name).collect();
        self.used.retain(|name, _| volumes.contains(name.as_str()));
        if bound.is_empty() {
            return;
        }
        if self.queue.is_empty() {
            self.queue = list_nodes(client).await;
            let nodes: BTreeSet<&String> = self.queue.iter().map(|it| &it.0).collect();
            self.used.retain(|_, (node, _)| nodes.contains(node));
        }
        let round = self
            .queue
            .split_off(self.queue.len().saturating_sub(NODES_PER_ROUND));
        let queries = round.iter().map(async |(node, pod)| {
            let du = async { read_du_log(client, pod.as_ref()?).await };
            let (mounted, du) = tokio::join!(read_summary(client, node, &bound), du);
            (node, mounted.into_iter().chain(du).flatten())
        });
        for (node, measured) in join_all(queries).await {
            self.used.retain(|_, (other, _)| other != node);
            let known = measured.filter(|(name, _)| volumes.contains(name.as_str()));
            self.used
                .extend(known.map(|(name, used)| (name, (node.clone(), used))));
        }
    }
}

fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref();
    name.filter(|it| !it.is_empty())
}

/// Returns each node with its `du` pod, or nothing if the nodes cannot be listed.
async fn list_nodes(client: &Client) -> Vec<(String, Option<String>)> {
    let cached = ListParams::default().match_any();
    let selected = cached.clone().labels(DU_SELECTOR);
    let nodes = Api::<Node>::all(client.clone());
    let pods = Api::<Pod>::namespaced(client.clone(), DU_NAMESPACE);
    let (nodes, pods) = tokio::join!(
        request(nodes.list_metadata(&cached)),
        request(pods.list(&selected))
    );
    let placed = |pod: Pod| Some((pod.spec?.node_name?, pod.metadata.name?));
    let mut pods: BTreeMap<_, _> = pods.into_iter().flatten().filter_map(placed).collect();
    let names = nodes.into_iter().flatten().map(|it| it.name_any());
    let with_pod = |name| {
        let pod = pods.remove(&name);
        (name, pod)
    };
    names.take(MAX_NODES).map(with_pod).collect()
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
    // local-path-provisioner names a directory `VOLUME_NAMESPACE_CLAIM`.
    let parse = |line: &str| {
        let (kib, directory) = line.split_once("\t/volumes/")?;
        let bytes = Bytes(kib.parse::<u64>().ok()?.saturating_mul(1024));
        Some((directory.split_once('_')?.0.to_owned(), bytes))
    };
    let lines = log.lines().take(MAX_VOLUMES_PER_NODE);
    Some(lines.filter_map(parse).collect())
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
    let own_file_system = |stats: VolumeStats| {
        let ClaimName { namespace, name } = stats.pvc_ref?;
        let claim = claims.get(&format!("{namespace}/{name}"))?;
        let size = storage(claim.status.as_ref()?.capacity.as_ref()?)?;
        // Providers round sizes up.
        let is_own = stats.capacity_bytes? <= size.0.saturating_add(size.0 / 10);
        let volume = volume_name(claim).filter(|_| is_own)?;
        Some((volume.to_owned(), Bytes(stats.used_bytes?)))
    };
    let volumes = summary
        .pods
        .into_iter()
        .flatten()
        .filter_map(|it| it.volume);
    let measured = volumes.flatten().filter_map(own_file_system);
    Some(measured.take(MAX_VOLUMES_PER_NODE).collect())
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
