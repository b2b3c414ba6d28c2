//! Reads the metrics of a pool's CoreDNS pods through the API server.

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::{Api, Client, ResourceExt, api::ListParams};
use pooldeck_model::cluster::upstream_dns::{ForwardingCounters, ForwardingSample};

use super::{limits, pod_metrics};

const NAMESPACE: &str = "kube-system";

/// The port of the `prometheus` plugin in kubeadm's Corefile.
const METRICS_PORT: u16 = 9153;

/// kubeadm starts two. Larger Deployments are sampled.
const MAX_PODS: usize = 4;

/// Returns the counters of the `forward` plugin, or `None` if the pods or the Corefile cannot be read.
pub(super) async fn sample(client: &Client) -> Option<ForwardingSample> {
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
    let configuration = config_maps.get("coredns").await.ok()?.data?;
    let corefile = configuration.get("Corefile")?;

    let running = ListParams::default()
        .labels("k8s-app=kube-dns")
        .fields("status.phase=Running");
    let pods = Api::<Pod>::namespaced(client.clone(), NAMESPACE);
    let mut pods = pods.list(&running.match_any()).await.ok()?.items;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    pods.sort_by_key(ResourceExt::name_any);

    // A worker can answer with any amount of text.
    let client = &limits::for_optional_lists(client.clone());
    let scrapes = pods.iter().take(MAX_PODS).map(async |pod| {
        let name = pod.name_any();
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let text = pod_metrics::scrape(client, NAMESPACE, &name, METRICS_PORT).await;
        let counters = node
            .zip(text)
            .map(|(node, text)| ForwardingCounters::parse(node, &text, corefile));
        (name, counters)
    });
    let pods = join_all(scrapes).await.into_iter().collect();

    Some(ForwardingSample {
        at: Timestamp::now(),
        pods,
    })
}
