//! An operator who, once the faults have stopped, does only what alerts and errors suggest.

use std::{collections::BTreeMap, time::Duration};

use pooldeck_model::{Hint, Pool, PoolName, Role, SuggestedCommand, fleet::open_run::RunKind};
use pooldeck_state::{
    run::Run,
    store::{metadata::AlertTarget, snapshot::Snapshot},
};
use pooldeck_status::{Alert, AlertKind, FleetStatus};
use tokio::time::{Instant, sleep};

use super::{
    client::CommandLine,
    convergence::unready_nodes,
    simulation::{OPERATOR, RUN_TIMEOUT, Simulation},
};
use crate::invariants::Invariant;

/// How often the operator looks at the fleet.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A fault is reported only once it has lasted for a while.
const ALERT_TIMEOUT: Duration = Duration::from_mins(15);
/// How often the operator repeats a remedy that was accepted.
const MAX_REPEATS: usize = 3;
/// How many errors in a row the operator follows.
const MAX_DEPTH: usize = 3;

/// Follows remedies until every recoverable pool is ready and no run is open.
pub async fn follow_remedies(simulation: &Simulation) {
    let store = &simulation.site.store;
    let mut accepted = BTreeMap::new();
    let started = Instant::now();
    let mut last_progress = started;

    while !simulation.has_violation() {
        switch_on_vms(simulation);
        if end_partition(simulation, &mut accepted).await {
            last_progress = Instant::now();
        }

        let unready = store.with(|snapshot| unready_pools(simulation, snapshot));
        let has_open_run = store.with(|snapshot| snapshot.runs.values().any(Run::is_open));
        if unready.is_empty() && !has_open_run {
            return store.require(Invariant::RemediesWork, true, String::new);
        }

        for pool in unready.keys() {
            let is_changing = store.with(|snapshot| is_changing(snapshot, pool));
            if is_changing || apply_remedy(simulation, pool, &mut accepted).await {
                last_progress = Instant::now();
            }
        }

        if unready.is_empty() {
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > ALERT_TIMEOUT || started.elapsed() > RUN_TIMEOUT {
            // Otherwise the caller reports the open runs.
            return store.require(Invariant::RemediesWork, unready.is_empty(), || {
                let alerts = alerts(simulation).into_iter();
                let alerts = alerts.map(|alert| format!("{}: {}", alert.id, alert.hint));
                format!("{unready:?}; alerts: {:?}", alerts.collect::<Vec<_>>())
            });
        }

        let is_done =
            |snapshot: &Snapshot| has_open_run && !snapshot.runs.values().any(Run::is_open);
        if simulation.wait(CHECK_INTERVAL, is_done).await {
            // The nodes of a run that was cancelled may still be booting.
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Returns what keeps each recoverable pool from being ready, according to the simulator.
fn unready_pools(simulation: &Simulation, snapshot: &Snapshot) -> BTreeMap<PoolName, Vec<String>> {
    let mut unready = BTreeMap::new();
    for pool in snapshot.fleet.pools.values() {
        // Even in a pool that may not recover, a run that a shutdown has paused can end only after a start.
        let blocks_run =
            snapshot.fleet.is_shut_down(pool) && runs_of(snapshot, &pool.name).any(Run::is_open);
        if !blocks_run && !is_recoverable(simulation, snapshot, pool) {
            continue;
        }

        let mut problems = unready_nodes(simulation, snapshot, pool)
            .unwrap_or_else(|| vec!["the API is down".to_owned()]);
        if blocks_run {
            problems.push("a run waits for its start".to_owned());
        }
        if !problems.is_empty() {
            unready.insert(pool.name.clone(), problems);
        }
    }
    unready
}

/// Returns whether commands can make the pool ready. They cannot repair a control plane's hardware,
/// and a stuck run asks the operator to inspect its servers.
fn is_recoverable(simulation: &Simulation, snapshot: &Snapshot, pool: &Pool) -> bool {
    let mut control_planes = pool.with_role(Role::ControlPlane);
    let has_stuck_run = runs_of(snapshot, &pool.name).any(|run| !run.is_open() && run.is_stuck());
    !has_stuck_run && !control_planes.any(|(name, _)| simulation.is_lost(name))
}

fn runs_of<'a>(snapshot: &'a Snapshot, pool: &'a PoolName) -> impl Iterator<Item = &'a Run> {
    let runs = snapshot.runs.values();
    runs.filter(move |run| run.plan().pools().any(|planned| planned.name == *pool))
}

/// Returns whether a run of the pool is working, or waits for something other than a remedy.
fn is_changing(snapshot: &Snapshot, pool: &PoolName) -> bool {
    runs_of(snapshot, pool).any(|run| run.is_open() && !run.is_stuck())
}

/// Starts the VMs that are off. They have no BMC, so pooldeck asks for someone to do that.
fn switch_on_vms(simulation: &Simulation) {
    let site = &simulation.site;
    for server in site.sim.powered_off() {
        if !site.fleet.inventory.contains_key(&server) {
            site.sim.power_on(&server);
        }
    }
}

fn alerts(simulation: &Simulation) -> Vec<Alert> {
    let site = &simulation.site;
    FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts
}

/// Follows the alert about a partition, which suspends the runs of every pool and hides other alerts.
/// Returns whether a remedy was accepted.
async fn end_partition(simulation: &Simulation, accepted: &mut BTreeMap<String, usize>) -> bool {
    // Unlike the journal's snapshot, this one has the captain's latest heartbeat.
    let snapshot = simulation.site.snapshot();
    let mut runs = snapshot.fleet.open_runs.values();
    let is_starting = runs.any(|run| run.kind == RunKind::Start);
    let partition = snapshot.captain.and_then(|captain| captain.partition);
    if is_starting || partition.is_none() {
        return false;
    }

    let mut alerts = alerts(simulation);
    alerts.retain(|alert| alert.kind == AlertKind::Partition);
    let hints = alerts.into_iter().map(|alert| alert.hint).collect();
    follow_hints(simulation, hints, accepted).await
}

/// Tries the remedies for `pool`, most severe alert first, and returns whether one was accepted.
async fn apply_remedy(
    simulation: &Simulation,
    pool: &PoolName,
    accepted: &mut BTreeMap<String, usize>,
) -> bool {
    let mut alerts = alerts(simulation);
    simulation
        .site
        .store
        .with(|snapshot| alerts.retain(|alert| concerns(snapshot, alert, pool)));
    let mut hints: Vec<Hint> = alerts.into_iter().map(|alert| alert.hint).collect();

    // A pool that was shut down on purpose has no alert. Its operator learns what to do from the
    // error of any command.
    let test = simulation
        .site
        .request("pool test", &[("pool", pool.as_str())]);
    let now = simulation.site.sim.clock.now();
    let preview = pooldeck_client::preview(&simulation.site.store.current(), &test, now);
    hints.extend(preview.err().and_then(|error| error.hint));
    follow_hints(simulation, hints, accepted).await
}

/// Runs the commands that `hints` suggest, until one is accepted. If all are rejected, it tries the
/// commands that their error messages suggest. Returns whether any command was accepted.
async fn follow_hints(
    simulation: &Simulation,
    mut hints: Vec<Hint>,
    accepted: &mut BTreeMap<String, usize>,
) -> bool {
    for _ in 0..MAX_DEPTH {
        let remedies = hints.iter().flat_map(Hint::remedies);
        let remedies: Vec<SuggestedCommand> = remedies.cloned().collect();
        hints.clear();

        for remedy in remedies {
            let repeats = accepted.entry(remedy.to_string()).or_default();
            let Some(line) = runnable(&remedy).filter(|_| *repeats < MAX_REPEATS) else {
                continue;
            };
            match simulation.enter_as(&OPERATOR.into(), &line).await {
                Ok(_) => {
                    *repeats += 1;
                    return true;
                }
                Err(error) => hints.extend(error.hint),
            }
        }
    }
    false
}

fn concerns(snapshot: &Snapshot, alert: &Alert, pool: &PoolName) -> bool {
    match &alert.target {
        AlertTarget::Fleet => true,
        AlertTarget::Pool(name) => name == pool,
        AlertTarget::Server(name) => snapshot
            .fleet
            .pool_of(name)
            .is_some_and(|owner| owner.name == *pool),
        AlertTarget::Run(id) => runs_of(snapshot, pool).any(|run| run.id() == *id),
    }
}

/// Returns the remedy as a command line, unless the operator would have to complete it, or it gives
/// up the pool.
fn runnable(remedy: &SuggestedCommand) -> Option<CommandLine> {
    let mut words = remedy.arguments.iter();
    let has_placeholder = words.any(|word| SuggestedCommand::is_placeholder(word));
    if has_placeholder || remedy.command == "pool destroy" {
        return None;
    }
    CommandLine::new(&remedy.command, &remedy.arguments).ok()
}
