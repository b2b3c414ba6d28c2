//! Generates 30 days of usage history for the workloads of the demo's pools.

use std::collections::BTreeMap;

use jiff::SignedDuration;

use super::past_usage::GAP;
use crate::{
    model::{
        Bytes, Pool,
        pool_usage::{HistoryPoint, POINTS, step},
        usage::HistoryRange,
    },
    sim::{
        api,
        cluster::{SimCluster, SimPod},
        load::{noise, share},
        pool_usage::{hash, sample},
        simulator::SimState,
    },
    store::{StoreError, pool_usage},
};

/// Returns the cache entries of one pool.
pub fn entries(
    world: &SimState,
    pool: &Pool,
    cluster: &SimCluster,
) -> Result<BTreeMap<String, Option<String>>, StoreError> {
    let now = world.clock.start();
    let nodes = api::status(cluster, now).nodes;
    let merged = one_pod_per_workload(cluster);
    let mut entries = BTreeMap::new();
    for range in HistoryRange::ALL {
        let ages = (0..).take_while(|it| i64::from(*it) < POINTS);
        for age in ages
            .map(|it| step(range) * it)
            .filter(|it| !GAP.contains(it))
        {
            let past = as_it_was(&merged, age);
            let mut point = HistoryPoint::default();
            point.record(range, &sample(world, pool, &past, &nodes, now - age));
            entries.extend([pool_usage::point_entry(&pool.name, range, &point)?]);
        }
    }
    Ok(entries)
}

/// Keeps the cost of the history independent of the number of pods.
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

/// Workloads have been scaled every few hours, and volume claims have grown every few days.
fn as_it_was(cluster: &SimCluster, age: SignedDuration) -> SimCluster {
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
