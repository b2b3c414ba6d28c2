//! Turns on auto-heal and autoscale, gives them work, and checks that they come to rest.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{AutomationMode, AutomationSettings, Bytes};
use pooldeck_sim::{cluster::PodController, prng::Prng};
use pooldeck_state::store::snapshot::Snapshot;
use tokio::time::sleep;

use super::{
    faults::{clear_faults, random_index},
    simulation::{MAIN_POOL, Simulation},
};
use crate::{invariants::Invariant, support::automation::kind};

const BURST: &str = "ml/train";

fn pools(simulation: &Simulation) -> Vec<String> {
    simulation
        .site
        .store
        .with(|it| it.fleet.pools.keys().map(ToString::to_string).collect())
}

/// Puts every initial pool into `auto` mode, with random limits and short delays.
pub fn enable(simulation: &Simulation, mut prng: Prng) {
    let mut between = |min, max| u8::try_from(prng.between(min, max)).unwrap();
    for pool in pools(simulation) {
        simulation.site.configure(&pool, |it| {
            (it.auto_heal, it.autoscale) = (AutomationMode::Auto, AutomationMode::Auto);
            [
                it.heal_after,
                it.scale_down_unneeded_time,
                it.scale_down_delay_after_add,
            ] = [20, 30, 60].map(|max| SignedDuration::from_secs(between(10, max).into()));
            it.min.cores = between(0, 32).into();
            it.max.cores = it.min.cores + u32::from(between(8, 120));
            it.max.memory = Bytes::gib(256 * u64::from(between(0, 3)));
            it.headroom = 20 * between(0, 3);
            it.scale_down_utilization = between(30, 100);
            it.priority = between(0, 2).into();
        });
    }
    simulation.site.configure_fleet(|it| {
        it.reserve_spares = between(0, 1).into();
        it.max_repairs_per_hour = between(1, 3).into();
    });
}

/// Causes failures and bursts of pods that last long enough to trigger automation.
pub async fn provoke(simulation: &Simulation, mut prng: Prng) {
    let sim = &simulation.site.sim;
    while prng.chance(25) {
        sleep(Duration::from_secs(prng.between(3, 15))).await;
        let workers = simulation.site.workers(MAIN_POOL);
        let Some(worker) = workers.get(random_index(&mut prng, workers.len())) else {
            return;
        };
        sim.machine(worker, |it| it.faults.bmc_unreachable = prng.chance(20));
        let fault = prng.below(5);
        match fault {
            0 => sim.break_down(worker),
            1 => drop(sim.machine(worker, |it| it.faults.partitioned = true)),
            2 => drop(sim.machine(worker, |it| it.boot.kubelet = false)),
            _ => drop(sim.cluster(MAIN_POOL, |cluster| {
                let millicores = 1000 * prng.between(2, 20);
                for _ in 0..prng.between(1, 8) {
                    cluster.add_pod(BURST, PodController::Deployment, millicores, Bytes::gib(2));
                }
            })),
        }
        simulation.trace(|| format!("lasting fault {fault}, worker {worker}"));
        sleep(Duration::from_secs(prng.between(40, 150))).await;
        if fault == 2 {
            sim.machine(worker, |it| it.boot.kubelet = it.disk.kubelet);
        }
        if prng.chance(60) {
            sim.cluster(MAIN_POOL, |it| it.pods.retain(|pod| pod.workload != BURST));
        }
    }
}

/// Returns when the last schedule ends.
fn last_calendar_entry(snapshot: &Snapshot) -> Option<Timestamp> {
    let ends = snapshot.fleet.pools.values().flat_map(|pool| {
        pool.schedules
            .values()
            .filter_map(|schedule| schedule.until)
    });
    ends.max()
}

/// Waits until every schedule has ended, and the captain has had time to react.
pub async fn await_calendar(simulation: &Simulation) {
    let site = &simulation.site;
    if let Some(end) = site.store.with(last_calendar_entry) {
        let left = end.duration_since(site.sim.clock.now());
        sleep(Duration::try_from(left).unwrap_or_default() + Duration::from_secs(10)).await;
    }
}

/// Returns whether the load is constant, and automation can work without an operator.
fn is_steady(simulation: &Simulation) -> bool {
    if simulation.large || !simulation.lost.lock().unwrap().is_empty() {
        return false;
    }

    let off = simulation.site.sim.powered_off();
    simulation.site.store.with(|snapshot| {
        let mut runs = snapshot.runs.values();
        off.iter()
            .all(|name| snapshot.fleet.pool_of(name).is_none())
            && runs.all(|run| run.plan().policy.power.is_none())
            && last_calendar_entry(snapshot).is_none()
    })
}

/// Lets automation work until it starts no more runs, and requires that no pool shrinks and grows again.
async fn check_oscillation(simulation: &Simulation) {
    let store = &simulation.site.store;
    let earlier = store.with(|snapshot| snapshot.runs.len());
    for _ in 0..10 {
        let count = store.with(|snapshot| snapshot.runs.len());
        let has_new_run = |snapshot: &Snapshot| snapshot.runs.len() > count;
        // Longer than any delay that `enable` sets.
        if !simulation.wait(Duration::from_secs(75), has_new_run).await {
            break;
        }
        simulation.wait_until_idle().await;
    }

    for pool in pools(simulation) {
        let kinds: Vec<_> = store.with(|snapshot| {
            let later = snapshot.runs.values().skip(earlier);
            let own = later.filter(|run| {
                let name = run.plan().request.pool();
                name.is_some_and(|name| name.as_str() == pool)
            });
            own.filter_map(kind).collect()
        });
        let reverses = kinds
            .windows(2)
            .any(|pair| pair == ["scale down", "scale up"]);
        store.require(Invariant::NoOscillation, !reverses, || {
            format!("{pool} under constant load: {kinds:?}")
        });
    }
}

/// Sometimes lets automation continue under a constant load, then turns it off.
pub async fn settle(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    // The runs that are still open can shut a pool down, so check again after them.
    if prng.chance(25)
        && is_steady(simulation)
        && simulation.wait_until_idle().await
        && is_steady(simulation)
    {
        check_oscillation(simulation).await;
    }

    for pool in pools(simulation) {
        site.configure(&pool, |it| *it = AutomationSettings::default());
    }
    // Restore the power of a server that was being fenced.
    simulation
        .wait(Duration::from_mins(2), |it| {
            it.commands.values().all(|command| command.result.is_some())
        })
        .await;
    clear_faults(simulation);
}
