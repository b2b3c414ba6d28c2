//! Generates 30 days of usage history for the workloads of the demo's pools.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, NodeStatus, Pool,
    cluster::pool_usage::{HistoryPoint, POINTS, step},
    usage::HistoryRange,
};
use pooldeck_state::store::{StoreError, pool_usage};

use super::past_usage::GAP;
use crate::{
    api,
    cluster::{SimCluster, SimPod},
    load::{noise, share},
    pool_usage::{hash, sample},
    simulator::SimState,
};

/// Returns the cache entries of one pool.
pub fn entries(
    world: &SimState,
    pool: &Pool,
    cluster: &SimCluster,
) -> Result<BTreeMap<String, Option<String>>, StoreError> {
    let now = world.clock.start();
    let nodes = api::status(cluster, true, now).nodes;
    let merged = one_pod_per_workload(cluster);

    // This is the longest task before the demo's first frame.
    std::thread::scope(|scope| {
        let threads = HistoryRange::ALL.map(|range| {
            let merged = &merged;
            let nodes = &nodes;
            scope.spawn(move || range_entries(world, pool, merged, nodes, range))
        });
        threads
            .into_iter()
            .flat_map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .collect()
    })
}

/// Returns a cache entry for each point of `range` at which a captain was running.
fn range_entries(
    world: &SimState,
    pool: &Pool,
    cluster: &SimCluster,
    nodes: &BTreeMap<String, NodeStatus>,
    range: HistoryRange,
) -> Vec<Result<(String, Option<String>), StoreError>> {
    let now = world.clock.start();
    let ages = (0..)
        .take_while(|index| i64::from(*index) < POINTS)
        .map(|index| step(range) * index)
        .filter(|age| !GAP.contains(age));

    ages.map(|age| {
        let past = cluster_at_age(cluster, age);
        let mut point = HistoryPoint::default();
        point.record(range, &sample(world, pool, &past, nodes, now - age));
        pool_usage::point_entry(&pool.name, range, &point)
    })
    .collect()
}

/// Merges each workload's scheduled pods, so that the cost of the history is independent of their number.
fn one_pod_per_workload(cluster: &SimCluster) -> SimCluster {
    let mut pods = BTreeMap::<&str, SimPod>::new();
    for pod in cluster.pods.iter().filter(|pod| pod.node.is_some()) {
        pods.entry(&pod.workload)
            .and_modify(|sum| {
                sum.millicores += pod.millicores;
                sum.memory.0 += pod.memory.0;
            })
            .or_insert_with(|| pod.clone());
    }

    SimCluster {
        pods: pods.into_values().collect(),
        nodes: BTreeMap::new(),
        ..cluster.clone()
    }
}

/// Returns the cluster as it was `age` ago. Workloads have been scaled every few hours, and volume
/// claims have grown every few days.
fn cluster_at_age(cluster: &SimCluster, age: SignedDuration) -> SimCluster {
    let mut past = cluster.clone();
    let period = age.as_hours() / 5;
    if period > 0 {
        for pod in &mut past.pods {
            let scale = 0.8 + 0.2 * noise(hash(&pod.workload), period, 3);
            pod.millicores = share(pod.millicores, scale);
            pod.memory = Bytes(share(pod.memory.0, scale));
        }
    }

    let expansions = (age.as_hours() / 100).unsigned_abs();
    for (_, size) in &mut past.volume_claims {
        size.0 = size.0 * 10 / (10 + expansions);
    }
    past
}
