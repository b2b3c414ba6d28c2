//! Simulated operators and cluster users.

use std::{collections::BTreeMap, time::Duration};

use pooldeck_model::{Actor, Bytes, ErrorKind, PoolName, Role, RunId, ServerName};
use pooldeck_planner::plan::Action;
use pooldeck_sim::{cluster::PodController, prng::Prng};
use pooldeck_state::{run::Run, store::snapshot::Snapshot};
use tokio::time::sleep;

use super::{
    client::CommandLine,
    faults::random_index,
    generators::{Weights, all_commands, generate},
    remedies::follow_remedies,
    simulation::{OPERATOR, Simulation},
};

/// How many commands an operator tries, until one is accepted.
const MAX_CHOICES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A run is cancelled after this many resumes or answers, so that it terminates.
const MAX_INTERVENTIONS: usize = 12;

const INTERRUPTIONS: &Weights = &[
    ("run cancel", 2),
    ("run rollback", 1),
    ("run pause", 1),
    ("run resume", 1),
    ("run resolve", 3),
];

/// Enters `count` random commands in sequence. Most belong to the simulation's theme.
pub async fn enter_commands(simulation: &Simulation, by: &Actor, mut prng: Prng, count: u64) {
    let all = all_commands();
    let preferred = simulation.theme.commands;
    for _ in 0..count {
        sleep(Duration::from_millis(prng.between(100, 3_000))).await;
        simulation.wait_for_power().await;

        let commands = if preferred.is_empty() || prng.chance(15) {
            &all
        } else {
            preferred
        };
        for _ in 0..MAX_CHOICES {
            if let Some(line) = generate(simulation, commands, &mut prng)
                && enter_and_wait(simulation, by, &line, &mut prng).await
            {
                break;
            }
        }
    }
}

/// Enters a command, and waits for a random time or until its runs have ended. Returns whether it was
/// accepted.
pub async fn enter_and_wait(
    simulation: &Simulation,
    by: &Actor,
    line: &CommandLine,
    prng: &mut Prng,
) -> bool {
    let mut reply = simulation.enter_as(by, line).await;
    if let Err(error) = &reply
        && matches!(error.kind, ErrorKind::Conflict | ErrorKind::Unavailable)
    {
        sleep(RETRY_DELAY).await;
        reply = simulation.enter_as(by, line).await;
    }
    let Ok(runs) = reply else {
        sleep(Duration::from_secs(1)).await;
        return false;
    };

    let have_ended = |snapshot: &Snapshot| {
        let mut runs = runs.iter().filter_map(|id| snapshot.runs.get(id));
        !runs.any(Run::is_open)
    };
    let seconds = if prng.chance(simulation.theme.overlap) {
        prng.between(1, 25)
    } else {
        prng.between(25, 90)
    };
    simulation
        .wait(Duration::from_secs(seconds), have_ended)
        .await;
    true
}

/// Randomly pauses, resumes, cancels, rolls back or resolves open runs.
pub async fn interrupt_runs(simulation: &Simulation, mut prng: Prng) {
    // A theme's later commands are interrupted too.
    let longest = 6_000 * simulation.theme.length.0 + 6_000;
    for _ in 0..prng.below(4) {
        sleep(Duration::from_millis(prng.between(500, longest))).await;
        if let Some(line) = generate(simulation, INTERRUPTIONS, &mut prng) {
            drop(simulation.enter_as(&OPERATOR.into(), &line).await);
        }
    }
}

/// Resumes waiting runs and answers blocked drains forever. Cancels runs that make no progress.
pub async fn unblock_runs(simulation: &Simulation, mut prng: Prng) {
    let store = &simulation.site.store;
    let mut refused = 0;
    let mut resumed: BTreeMap<RunId, usize> = BTreeMap::new();
    loop {
        sleep(Duration::from_secs(prng.between(6, 15))).await;
        simulation.wait_for_power().await;

        for id in store.with(|snapshot| waiting_runs(simulation, snapshot)) {
            let times = resumed.entry(id).or_default();
            *times += 1;
            if *times > 1 {
                skip_timed_out_gate(simulation, id).await;
            }

            let gives_up = refused > 4 || *times > MAX_INTERVENTIONS;
            let command = if gives_up { "run cancel" } else { "run resume" };
            let reply = simulation.enter(command, &id.to_string()).await;
            // A run that is already rolling back cannot be cancelled, but may have to be resumed.
            refused = if reply.is_ok() || gives_up {
                0
            } else {
                refused + 1
            };
            if gives_up && reply.is_err() {
                drop(simulation.enter("run resume", &id.to_string()).await);
            }
        }

        for (id, server, answers) in store.with(blocked_drains) {
            if answers > MAX_INTERVENTIONS {
                drop(simulation.enter("run cancel", &id.to_string()).await);
            } else if prng.chance(60) {
                let action = ["wait", "suggest", "skip", "force"][random_index(&mut prng, 4)];
                let arguments = format!("{id} {server} {action}");
                drop(simulation.enter("run resolve", &arguments).await);
            }
        }
    }
}

/// Returns the runs that are paused or waiting, except those that must wait for another run.
fn waiting_runs(simulation: &Simulation, snapshot: &Snapshot) -> Vec<RunId> {
    let waiting = snapshot.runs.values().filter(|run| {
        run.is_open()
            && run.is_stuck()
            && snapshot.passing_run(run).is_none()
            && Some(run.id()) != simulation.forgotten_run()
    });
    waiting.map(Run::id).collect()
}

/// Returns the run and the server of each blocked drain, and how many answers that run has had.
fn blocked_drains(snapshot: &Snapshot) -> Vec<(RunId, ServerName, usize)> {
    let mut blocked = Vec::new();
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        for step in &run.plan().steps {
            if step.action == Action::Drain && run.blocked.contains_key(&step.id) {
                blocked.push((run.id(), step.target.clone(), run.answers.len()));
            }
        }
    }
    blocked
}

/// Skips the gate at which a run has paused, if any. A gate stays closed forever if a workload's pods
/// are on a lost worker or no longer fit.
async fn skip_timed_out_gate(simulation: &Simulation, id: RunId) {
    let server = simulation.site.store.with(|snapshot| {
        let run = snapshot.runs.get(&id).filter(|run| run.has_timed_out())?;
        let gate = run.held_steps().find(|held| held.step.is_gate())?;
        simulation.trace(|| format!("skipping a gate that is {}", gate.reason));
        Some(gate.step.target.clone())
    });
    if let Some(server) = server {
        let arguments = format!("{id} {server} force");
        drop(simulation.enter("run resolve", &arguments).await);
    }
}

/// Creates pods at random times, so that they are missing from previews. Most are unmanaged or have
/// local data.
pub async fn create_pods(simulation: &Simulation, mut prng: Prng) {
    for number in 0..prng.below(3) {
        sleep(Duration::from_millis(prng.between(100, 15_000))).await;
        let pools: Vec<PoolName> = simulation
            .site
            .store
            .with(|it| it.fleet.pools.keys().cloned().collect());
        let Some(pool) = pools.get(random_index(&mut prng, pools.len())) else {
            continue;
        };
        let (bare, local) = (prng.chance(50), prng.chance(50));
        let owner = if bare {
            PodController::None
        } else {
            PodController::Deployment
        };
        simulation.site.sim.cluster(pool.as_str(), |cluster| {
            let set = format!("ci/job{number}");
            cluster.add_pod(&set, owner, 50, Bytes(32 << 20)).local = local;
        });
        simulation.trace(|| format!("new pod in {pool}, unmanaged: {bare}, local data: {local}"));
    }
}

/// Does what the captain leaves to an operator: destroys pools that lost every control plane and
/// cleans the servers that are pending cleanup.
pub async fn finish_cleanup(simulation: &Simulation) {
    let (store, sim) = (&simulation.site.store, &simulation.site.sim);
    for pool in store.with(|snapshot| pools_without_control_plane(simulation, snapshot)) {
        let arguments = format!("{pool} --without-drain");
        drop(simulation.enter("pool destroy", &arguments).await);
        simulation.wait_until_idle().await;
    }

    let pending: Vec<ServerName> =
        store.with(|snapshot| snapshot.fleet.pending_cleanups.keys().cloned().collect());
    for server in pending {
        if simulation.is_lost(&server) {
            continue;
        }
        if sim.powered_off().contains(&server) {
            sim.power_on(&server);
            sleep(Duration::from_secs(10)).await;
        }

        // A server in maintenance cannot be cleaned.
        if store.with(|snapshot| snapshot.fleet.maintenance_windows.contains_key(&server)) {
            drop(simulation.enter("server return", server.as_str()).await);
        }
        // Request a probe: after a login failure the server is probed only every three minutes.
        drop(simulation.enter("server check", server.as_str()).await);
        if simulation
            .enter("server clean", server.as_str())
            .await
            .is_err()
        {
            // Spares that an outage has left off look like a partition, which holds back a cleanup.
            follow_remedies(simulation).await;
            drop(simulation.enter("server clean", server.as_str()).await);
        }
        simulation.wait_until_idle().await;
    }
}

fn pools_without_control_plane(simulation: &Simulation, snapshot: &Snapshot) -> Vec<PoolName> {
    let gone = snapshot.fleet.pools.values().filter(|pool| {
        let mut control_planes = pool.with_role(Role::ControlPlane);
        control_planes.all(|(name, _)| simulation.is_lost(name))
    });
    gone.map(|pool| pool.name.clone()).collect()
}
