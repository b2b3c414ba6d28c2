//! The demo's scripted activity: batch jobs, outages of spares and a Deployment that scales.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_model::{Bytes, ServerName, usage::Ratio};
use pooldeck_state::{
    run::Run,
    store::{Store, StoreError, snapshot::Snapshot},
};

use crate::{
    Simulator,
    cluster::{PodController, SimCluster},
    prng::Prng,
};

/// Generates activity until the demo ends.
///
/// Only `large` servers fail, so that the small spares are always available as control planes.
pub async fn operate(sim: Simulator, large: Vec<ServerName>, store: Arc<dyn Store>, seed: u64) {
    let bursts = submit_bursts(&sim);
    let outages = power_cycle_spares(&sim, &large, store.as_ref(), Prng::new(seed));
    let load = vary_load(&sim, store.as_ref(), Prng::new(seed ^ 0xff));
    let jobs = finish_jobs(&sim);
    tokio::join!(bursts, jobs, outages, load);
}

/// Repeatedly gives `batch` a few pods that fit none of its initial workers, and removes them again.
///
/// Every burst has the same size, so that it does not fill the servers that the pool has gained.
async fn submit_bursts(sim: &Simulator) {
    const WORKLOAD: &str = "ml/train";

    let Some((pods, millicores)) = sim.cluster("batch", |cluster| burst_size(cluster)) else {
        return;
    };

    sim.clock.sleep(Duration::from_secs(8)).await;
    loop {
        sim.deploy("batch", WORKLOAD, pods, None, (millicores, Bytes::gib(4)));
        sim.clock.sleep(Duration::from_mins(2)).await;

        sim.cluster("batch", |cluster| {
            cluster.pods.retain(|pod| pod.workload != WORKLOAD);
        });
        sim.clock.sleep(Duration::from_mins(2)).await;
    }
}

/// Returns the number of pods in a burst, and the millicores of each.
fn burst_size(cluster: &SimCluster) -> (usize, u64) {
    /// More than a control-plane server has, so that autoscale adds a large one.
    const MIN_MILLICORES: u64 = 5000;

    let workers = requested_cpu(cluster);
    let free = workers
        .iter()
        .map(|(_, cpu)| cpu.total.saturating_sub(cpu.used));
    let too_large = (free.max().unwrap_or(0) + 1).next_multiple_of(500);
    (workers.len().div_ceil(4), too_large.max(MIN_MILLICORES))
}

/// Returns the requested and allocatable millicores of each schedulable worker.
fn requested_cpu(cluster: &SimCluster) -> Vec<(String, Ratio)> {
    let requested = cluster.requested();
    let mut workers = Vec::new();
    for (name, node) in &cluster.nodes {
        if node.control_plane || !node.is_schedulable() {
            continue;
        }

        let millicores = requested.get(name).map_or(0, |sum| sum.millicores);
        if let Some(cpu) = Ratio::new(millicores, u64::from(node.allocatable.cores) * 1000) {
            workers.push((name.clone(), cpu));
        }
    }
    workers
}

/// Spreads the load of `batch` to new workers, as jobs do when they finish and the next ones start.
async fn finish_jobs(sim: &Simulator) {
    loop {
        sim.clock.sleep(Duration::from_secs(2)).await;
        sim.cluster("batch", |cluster| finish_job(cluster, sim.clock.now()));
    }
}

/// Ends one pod on the fullest worker. A balanced pool is left alone, so that its previews stay valid.
fn finish_job(cluster: &mut SimCluster, now: Timestamp) -> Option<()> {
    /// In percentage points. More than one pod's share of a worker, so that no pod moves back.
    const MAX_IMBALANCE: u8 = 20;

    let mut workers = requested_cpu(cluster);
    workers.sort_by_key(|(_, cpu)| cpu.percent());
    let (_, lowest) = workers.first()?;
    let (fullest, highest) = workers.last()?;
    if highest.percent() - lowest.percent() <= MAX_IMBALANCE {
        return None;
    }

    let mut jobs = cluster
        .pods
        .iter_mut()
        .filter(|pod| pod.workload == "media/transcode");
    let job = jobs.find(|pod| pod.node.as_ref() == Some(fullest))?;
    job.terminates_at = Some(now);
    Some(())
}

/// Occasionally powers a spare server off and on.
async fn power_cycle_spares(
    sim: &Simulator,
    servers: &[ServerName],
    store: &dyn Store,
    mut prng: Prng,
) {
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(45, 100)))
            .await;

        let Ok(spare) = spare(sim, servers, store) else {
            return;
        };
        let chosen = spare.get(usize::try_from(prng.below(spare.len() as u64)).unwrap_or(0));
        if let Some(server) = chosen {
            sim.power_off(server);
            sim.clock
                .sleep(Duration::from_secs(prng.between(15, 40)))
                .await;
            sim.power_on(server);
        }
    }
}

/// Returns the powered-on `servers` that are in no pool or run.
fn spare(
    sim: &Simulator,
    servers: &[ServerName],
    store: &dyn Store,
) -> Result<Vec<ServerName>, StoreError> {
    let fleet = Snapshot::read(store)?.fleet;
    let free = servers.iter().filter(|server| {
        fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(*server)
            && sim.machine(server, |machine| machine.power) == Some(true)
    });
    Ok(free.cloned().collect())
}

/// Randomly scales a Deployment up and down.
async fn vary_load(sim: &Simulator, store: &dyn Store, mut prng: Prng) {
    // Bounded, so that the pool never fills up.
    let mut extra_pods = 0;
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(6, 15)))
            .await;

        // A pod that is scaled away during a drain would be reported as not replaced.
        let Ok(snapshot) = Snapshot::read_durable(store) else {
            return;
        };
        if snapshot.runs.values().any(Run::is_open) {
            continue;
        }

        let scales_up = extra_pods == 0 || extra_pods < 3 && prng.chance(50);
        extra_pods += if scales_up { 1 } else { -1 };

        sim.cluster("web", |cluster| {
            let millicores = cluster
                .pods
                .iter()
                .find(|pod| pod.workload == "shop/frontend")
                .map(|pod| pod.millicores);
            match millicores {
                Some(millicores) if scales_up => {
                    cluster.add_pod(
                        "shop/frontend",
                        PodController::Deployment,
                        millicores,
                        Bytes(1 << 30),
                    );
                }
                _ => cluster.scale_down("shop/frontend", 4),
            }
        });
    }
}
