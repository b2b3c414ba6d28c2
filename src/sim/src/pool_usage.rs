//! Usage samples of simulated clusters: pod metrics, images, start-up times and volume claims.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, NodeStatus, Pool, Role,
    cluster::{
        pods::Resources,
        pool_usage::{ClaimRecord, PodRecord, UsageSample, metrics_not_installed},
    },
};

use crate::{
    cluster::{PodController, SimCluster, SimPod},
    load::{LoadCurve, noise, share},
    prng::mix,
    simulator::SimState,
};

/// What a pod without requests uses.
const IDLE_POD: Resources = Resources {
    millicores: 4,
    memory: Bytes(48 << 20),
};

/// Returns what the watch would sample at `at`. Pods on NotReady nodes have no metrics.
pub(crate) fn sample(
    world: &SimState,
    pool: &Pool,
    cluster: &SimCluster,
    nodes: &BTreeMap<String, NodeStatus>,
    at: Timestamp,
) -> UsageSample {
    // A `PodRecord` borrows its images, so they are collected first.
    let bound: Vec<_> = cluster
        .pods
        .iter()
        .filter_map(|pod| Some((pod, nodes.get(pod.node.as_ref()?)?)))
        .map(|(pod, node)| (pod, node, [image(pod, &pool.version)]))
        .collect();
    let load = load_per_request(world, pool, at);
    let pods = bound.iter().map(|(pod, node, images)| PodRecord {
        name: &pod.name,
        node: pod.node.as_deref().unwrap_or_default(),
        label: pod
            .name
            .split_once('/')
            .and_then(|(namespace, _)| usage_label(pool, cluster, namespace)),
        requests: (pod.millicores, pod.memory).into(),
        gpus: pod.gpus.into(),
        is_running: true,
        used: (cluster.has_metrics_server() && node.ready).then(|| used(pod, load, at)),
        images,
        startup_seconds: (pod.owner != PodController::Node).then(|| startup_seconds(pod)),
    });

    // Volumes are between 30% and 80% full.
    let claims = cluster
        .volume_claims
        .iter()
        .map(|(namespace, requested)| ClaimRecord {
            namespace: namespace.clone(),
            label: usage_label(pool, cluster, namespace).map(str::to_owned),
            requested: *requested,
            used: Some(Bytes(requested.0 / 100 * (30 + hash(namespace) % 50))),
        });

    UsageSample {
        at,
        ..UsageSample::new(
            pool.usage_label(),
            &pods.collect::<Vec<_>>(),
            (!cluster.has_metrics_server()).then(|| metrics_not_installed(&pool.name)),
            Ok(claims.collect()),
            nodes,
        )
    }
}

/// Returns a namespace's value of the label by which the pool groups its usage.
fn usage_label<'a>(pool: &Pool, cluster: &'a SimCluster, namespace: &str) -> Option<&'a str> {
    let labels = cluster.namespace_labels.get(namespace)?;
    labels.get(pool.usage_label()).map(String::as_str)
}

/// Returns the fractions of their CPU and memory requests that pods use. They follow the load of the
/// pool's servers.
fn load_per_request(world: &SimState, pool: &Pool, at: Timestamp) -> (f64, f64) {
    let mut workers = pool.with_role(Role::Worker);
    let host = workers.find_map(|(name, _)| world.machines.get(name));
    host.map_or((0.0, 0.0), |host| {
        LoadCurve::typical(host).per_request(at, world.clock.start())
    })
}

/// Returns what a pod uses: the given fractions of its requests, varied by workload.
fn used(pod: &SimPod, (cpu, memory): (f64, f64), at: Timestamp) -> Resources {
    let own = |period| noise(hash(&pod.workload), at.as_second(), period);
    let variation = 1.0 + 0.2 * own(400) + 0.2 * own(5 * 3600);
    IDLE_POD.saturating_add(Resources {
        millicores: share(pod.millicores, cpu * variation),
        memory: Bytes(share(pod.memory.0, memory * variation.sqrt())),
    })
}

pub(crate) fn image(pod: &SimPod, kubernetes_version: &str) -> String {
    if let Some(name) = pod.workload.strip_prefix("kube-system/") {
        return format!("registry.k8s.io/{name}:{kubernetes_version}");
    }
    let minor = hash(&pod.workload) % 20;
    format!("registry.example.com/{}:1.{minor}", pod.workload)
}

/// Returns how long the pod took to start. Each workload has its typical time, and one pod in five
/// must pull its image first.
fn startup_seconds(pod: &SimPod) -> u32 {
    let [typical, ..] = hash(&pod.workload).to_le_bytes();
    let [own, pull, ..] = hash(&pod.name).to_le_bytes();
    let delay = if pull % 5 == 0 { own % 60 } else { own % 2 };
    u32::from(1 + typical % 6 + delay)
}

pub(crate) fn hash(text: &str) -> u64 {
    text.bytes().fold(0, |sum, byte| mix(sum ^ u64::from(byte)))
}
