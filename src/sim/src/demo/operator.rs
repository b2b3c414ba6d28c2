//! The demo's scripted activity: bursts of batch pods, outages of spares and a Deployment that scales.

use std::{sync::Arc, time::Duration};

use pooldeck_model::{Bytes, ServerName};
use pooldeck_state::store::{Store, StoreError, snapshot::Snapshot};

use crate::{Simulator, cluster::PodController, prng::Prng};

/// Generates activity until the demo ends.
pub async fn operate(sim: Simulator, store: Arc<dyn Store>, seed: u64) {
    let bursts = submit_bursts(&sim);
    let outages = power_cycle_spares(&sim, store.as_ref(), Prng::new(seed));
    let load = vary_load(&sim, Prng::new(seed ^ 0xff));
    tokio::join!(bursts, outages, load);
}

/// Repeatedly gives `batch` slightly more pods than it has room for, and removes them again.
async fn submit_bursts(sim: &Simulator) {
    const WORKLOAD: &str = "ml/train";
    const MILLICORES: u64 = 2000;

    sim.clock.sleep(Duration::from_secs(8)).await;
    loop {
        sim.cluster("batch", |cluster| {
            let requested = cluster.requested();
            let workers = cluster.nodes.iter().filter(|(_, node)| !node.control_plane);
            let free_slots = workers.map(|(name, node)| {
                let allocatable = u64::from(node.allocatable.cores) * 1000;
                let used = requested.get(name).map_or(0, |sum| sum.millicores);
                allocatable.saturating_sub(used) / MILLICORES
            });
            for _ in 0..free_slots.sum::<u64>() + 5 {
                cluster.add_pod(
                    WORKLOAD,
                    PodController::Deployment,
                    MILLICORES,
                    Bytes::gib(1),
                );
            }
        });
        sim.clock.sleep(Duration::from_mins(2)).await;

        sim.cluster("batch", |cluster| {
            cluster.pods.retain(|pod| pod.workload != WORKLOAD);
        });
        sim.clock.sleep(Duration::from_mins(2)).await;
    }
}

/// Occasionally powers a spare server off and on.
async fn power_cycle_spares(sim: &Simulator, store: &dyn Store, mut prng: Prng) {
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(45, 100)))
            .await;

        let Ok(spare) = spare(sim, store) else {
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

/// Returns the powered-on servers that are in no pool or run.
fn spare(sim: &Simulator, store: &dyn Store) -> Result<Vec<ServerName>, StoreError> {
    let fleet = Snapshot::read(store)?.fleet;
    let free = fleet.servers.keys().filter(|server| {
        fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(*server)
            && sim.machine(server, |machine| machine.power) == Some(true)
    });
    Ok(free.cloned().collect())
}

/// Randomly scales a Deployment up and down.
async fn vary_load(sim: &Simulator, mut prng: Prng) {
    // Bounded, so that the pool never fills up.
    let mut extra_pods = 0;
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(6, 15)))
            .await;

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
