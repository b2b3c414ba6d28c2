//! A power outage that takes down the captain together with every server.

use std::time::Duration;

use pooldeck_sim::prng::Prng;
use pooldeck_state::store::snapshot::Snapshot;
use tokio::time::sleep;

use super::simulation::Simulation;

/// Sometimes cuts the power of the whole site, usually during a run.
pub async fn cut_power(simulation: &Simulation, mut prng: Prng) {
    if !prng.chance(simulation.theme.outage) {
        return;
    }

    let runs = usize::try_from(prng.between(1, 2)).unwrap();
    let has_started = |snapshot: &Snapshot| snapshot.runs.len() >= runs;
    simulation.wait(Duration::from_mins(1), has_started).await;
    sleep(Duration::from_millis(prng.below(25_000))).await;

    // A new captain pauses the runs that have been idle for ten minutes.
    let seconds = if prng.chance(50) {
        prng.between(20, 9 * 60)
    } else {
        prng.between(11 * 60, 15 * 60)
    };
    // The share of servers whose firmware boots them when the power returns.
    let boots_percent = match prng.below(5) {
        0 | 1 => 100,
        2 | 3 => 0,
        _ => 50,
    };

    let sim = &simulation.site.sim;
    let servers: Vec<_> = sim.with(|world| world.machines.keys().cloned().collect());
    simulation.record_fault("outage");
    simulation.supervisor.lock().unwrap().cut_power();
    for server in &servers {
        sim.power_off(server);
    }

    sleep(Duration::from_secs(seconds)).await;
    simulation.trace(|| format!("the power returns, and {boots_percent}% of the servers boot"));
    for server in &servers {
        if prng.chance(boots_percent) && !simulation.is_lost(server) {
            sim.power_on(server);
        }
    }
    simulation.supervisor.lock().unwrap().restore_power();
}
