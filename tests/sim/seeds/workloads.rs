//! Workloads of every kind that a drain treats differently.

use pooldeck_cluster::api::{Refusal, RefusedBy};
use pooldeck_model::Bytes;
use pooldeck_sim::{
    cluster::{Obstacles, PodController, SimCluster, SimPod, SimVolume},
    prng::Prng,
};

use super::{
    faults::random_index,
    simulation::{MAIN_POOL, Simulation},
};

/// Adds up to four random workloads to the main pool.
pub fn deploy(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    if site.pool(MAIN_POOL).is_none() {
        return;
    }

    let workers = site.workers(MAIN_POOL);
    let now = site.sim.clock.now();
    for number in 0..prng.below(5) {
        let Some(first) = workers.get(random_index(&mut prng, workers.len())) else {
            return;
        };

        // A drain must be careful if its node has all replicas.
        let second = if prng.chance(70) {
            first
        } else {
            &workers[random_index(&mut prng, workers.len())]
        };
        let workload = format!("apps/w{number}");
        let kind = site.sim.cluster(MAIN_POOL, |cluster| {
            let (owner, kind) = choose_kind(&mut prng);
            // A Deployment's only pod is replaced first.
            let is_single = owner == PodController::Deployment && prng.chance(50);
            for node in [first, second].into_iter().skip(is_single.into()) {
                let pod = cluster.add_pod(&workload, owner, 10, Bytes(16 << 20));
                pod.node = Some(node.to_string());
                pod.ready_at = now;
                configure_pod(pod, kind);
            }
            configure_workload(cluster, &workload, kind, now);
            (owner, kind, is_single)
        });
        simulation.trace(|| format!("{workload} on {first} and {second}: {kind:?}"));
    }
}

/// What sets a workload apart, besides its controller.
#[derive(Debug, Clone, Copy)]
enum Trait {
    None,
    Budget,
    NetworkVolume,
    LocalVolume,
    Finalizer,
    SlowExit,
    Crashes,
    NoRetries,
    Webhook,
}

fn choose_kind(prng: &mut Prng) -> (PodController, Trait) {
    use PodController::{Deployment, Job, StatefulSet};

    match prng.below(24) {
        0..=6 => (Deployment, Trait::None),
        7 | 8 => (Deployment, Trait::Budget),
        9 | 10 => (Deployment, Trait::SlowExit),
        11 => (Deployment, Trait::Crashes),
        12 => (Deployment, Trait::Finalizer),
        13 => (Deployment, Trait::Webhook),
        14..=17 => (StatefulSet, Trait::NetworkVolume),
        18 => (StatefulSet, Trait::Budget),
        19 => (StatefulSet, Trait::LocalVolume),
        20..=22 => (Job, Trait::None),
        _ => (Job, Trait::NoRetries),
    }
}

fn configure_pod(pod: &mut SimPod, kind: Trait) {
    match kind {
        Trait::NetworkVolume => pod.volume = Some(SimVolume::Network),
        Trait::LocalVolume => pod.volume = pod.node.clone().map(SimVolume::Local),
        Trait::Finalizer => pod.finalizer = Some("example.org/cleanup"),
        _ => (),
    }
}

fn configure_workload(cluster: &mut SimCluster, workload: &str, kind: Trait, now: jiff::Timestamp) {
    let workload = workload.to_owned();
    match kind {
        Trait::Budget => drop(cluster.budgets.insert(workload, 1)),
        Trait::SlowExit => drop(cluster.exit_seconds.insert(workload, 12)),
        Trait::Crashes => drop(cluster.crashing.insert(workload, now)),
        Trait::NoRetries => cluster.jobs.get_mut(&workload).unwrap().backoff_limit = 0,
        Trait::Webhook => {
            let refusal = Refusal {
                by: RefusedBy::Webhook("evictions.example.org".to_owned()),
                message: "denied".to_owned(),
            };
            let obstacles = Obstacles {
                eviction: Some(refusal),
                ..Obstacles::default()
            };
            cluster.obstacles.insert(workload, obstacles);
        }
        _ => (),
    }
}
