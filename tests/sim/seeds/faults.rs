//! Random fault injection.

use std::{collections::BTreeMap, future::ready, time::Duration};

use futures::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use pooldeck_model::{Bytes, ConnectErrorKind, ScriptVerb, Server, ServerName};
use pooldeck_planner::steps::{Action, RunsOn, Undo};
use pooldeck_sim::{ApiFault, Disconnect, LinkFault, ScriptFault, fault::HostFaults, prng::Prng};
use pooldeck_state::store::{
    Commit, Store, StoreError,
    record::{EmergencyStop, key},
    snapshot::Snapshot,
};
use tokio::time::sleep;

use super::simulation::Simulation;
use crate::support::site::TestSite;

/// Minimum and maximum duration of a transient fault.
const FAULT_SECONDS: (u64, u64) = (1, 25);

/// Injects a random number of faults, which may overlap, and waits until the transient ones end.
pub async fn inject_faults(simulation: &Simulation, mut prng: Prng) {
    let (min, max) = if simulation.large { (4, 30) } else { (0, 9) };
    let mut active = FuturesUnordered::new();
    for _ in 0..prng.between(min, max) {
        let pause = sleep(Duration::from_millis(prng.between(50, 10_000)));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                () = &mut pause => break,
                Some(()) = active.next() => (),
            }
        }
        active.push(inject_fault(simulation, &mut prng));
    }
    while active.next().await.is_some() {}
}

/// Completes when the fault has been reverted.
type ActiveFault<'a> = LocalBoxFuture<'a, ()>;

fn revert_after<'a>(
    simulation: &'a Simulation,
    duration: Duration,
    revert: impl FnOnce(&Simulation) + 'a,
) -> ActiveFault<'a> {
    Box::pin(async move {
        sleep(duration).await;
        revert(simulation);
    })
}

fn inject_fault<'a>(simulation: &'a Simulation, prng: &mut Prng) -> ActiveFault<'a> {
    let server = pick_server(simulation, prng);
    let sim = &simulation.site.sim;
    let duration = Duration::from_secs(prng.between(FAULT_SECONDS.0, FAULT_SECONDS.1));
    match prng.below(38) {
        0..=2 => kill_captain(simulation, prng),
        3 => {
            return Box::pin(suspend_captain(
                simulation,
                prng.between(0, 4),
                prng.between(8, 45),
            ));
        }
        4..=6 => {
            let cut =
                [Disconnect::Before, Disconnect::During, Disconnect::After][random_index(prng, 3)];
            sim.disconnect(sim.commands() + prng.below(3), cut);
            simulation.trace(|| format!("scheduled: cut {}", cut.label()));
        }
        7..=9 => {
            sim.reboot(&server);
            simulation.record_fault("reboot");
        }
        10 | 11 => {
            let was_on = !sim.powered_off().contains(&server);
            sim.power_off(&server);
            simulation.record_fault("power lost");
            return revert_after(simulation, duration, move |simulation| {
                if was_on && !simulation.is_lost(&server) {
                    simulation.site.sim.power_on(&server);
                }
            });
        }
        12 if simulation.lost.lock().unwrap().is_empty() && prng.chance(50) => {
            sim.break_down(&server);
            simulation.lost.lock().unwrap().insert(server);
            simulation.record_fault("power lost permanently");
        }
        13 | 14 => {
            let kinds = [
                ("needs a key", ConnectErrorKind::CredentialsLost),
                ("host key changed", ConnectErrorKind::HostKeyChanged),
                ("sudo refused", ConnectErrorKind::SudoRefused),
                ("unreadable", ConnectErrorKind::InvalidResponse),
                ("machine ID changed", ConnectErrorKind::MachineIdMismatch),
                ("sshd refuses", ConnectErrorKind::Refused),
            ];
            let (label, kind) = kinds[random_index(prng, kinds.len())];
            sim.set_connect_error(&server, Some(kind));
            simulation.record_fault(label);
            return revert_after(simulation, duration, move |it| {
                it.site.sim.set_connect_error(&server, None);
            });
        }
        15 | 16 => {
            sim.set_free_disk(&server, Bytes(0));
            simulation.record_fault("disk full");
            return revert_after(simulation, duration, move |simulation| {
                simulation.restore_disk(&server);
            });
        }
        17 => {
            sim.set_clock_skew(&server, 300.0);
            simulation.record_fault("clock skew");
            return revert_after(simulation, duration, move |it| {
                it.site.sim.set_clock_skew(&server, 0.0);
            });
        }
        18 | 19 | 26 | 27 => return inject_api_fault(simulation, prng, duration),
        20 => sim.with(|world| {
            let clusters = world.clusters.values_mut();
            clusters.for_each(|it| it.stale_tokens += 1);
        }),
        21 => return inject_inventory_fault(simulation, &server, prng, duration),
        22 => {
            set_stop(&simulation.site);
            simulation.record_fault("emergency stop");
            return revert_after(simulation, duration, |simulation| {
                clear_stop(&simulation.site);
            });
        }
        23 | 24 => {
            let kinds = [
                ("sshd hangs", LinkFault::Hangs),
                ("sshd has few sessions", LinkFault::Sessions(1)),
                ("slow link", LinkFault::Slow(prng.between(300, 4_000))),
                ("probes lost", LinkFault::LosesProbes),
            ];
            let (label, kind) = kinds[random_index(prng, kinds.len())];
            sim.set_link_fault(&server, Some(kind));
            simulation.record_fault(label);
            return revert_after(simulation, duration, move |it| {
                it.site.sim.set_link_fault(&server, None);
            });
        }
        25 => {
            // No space, too little to commit, or too little to start a step.
            let free = [0, 10, 100][random_index(prng, 3)] * 1_000_000;
            *simulation.site.store.free.lock().unwrap() = Some(free);
            simulation.record_fault("store full");
            return revert_after(simulation, duration, |simulation| {
                *simulation.site.store.free.lock().unwrap() = None;
            });
        }
        _ => inject_script_fault(simulation, &server, prng),
    }
    Box::pin(ready(()))
}

fn inject_api_fault<'a>(
    simulation: &'a Simulation,
    prng: &mut Prng,
    duration: Duration,
) -> ActiveFault<'a> {
    let names =
        |it: &Snapshot| -> Vec<String> { it.fleet.pools.keys().map(ToString::to_string).collect() };
    let pools = simulation.site.store.with(names);
    let kinds = [
        ("API unresponsive", ApiFault::Unavailable),
        ("API stale", ApiFault::StaleWatch),
        ("API slow", ApiFault::Slow),
        ("API has conflicts", ApiFault::Conflicts),
        ("API loses responses", ApiFault::LosesResponses),
    ];
    let (label, kind) = kinds[random_index(prng, kinds.len())];
    let Some(pool) = pools.get(random_index(prng, pools.len())).cloned() else {
        return Box::pin(ready(()));
    };
    simulation.site.sim.set_api_fault(&pool, Some(kind));
    simulation.record_fault(label);
    revert_after(simulation, duration, move |it| {
        it.site.sim.set_api_fault(&pool, None);
    })
}

/// Picks a server, preferring those in an open run.
fn pick_server(simulation: &Simulation, prng: &mut Prng) -> ServerName {
    let (busy, all): (Vec<ServerName>, Vec<ServerName>) = simulation.site.store.with(|it| {
        (
            // `clear_faults` knows only the initial servers, which exclude VMs.
            it.fleet
                .busy
                .keys()
                .filter(|name| simulation.site.fleet.inventory.contains_key(*name))
                .cloned()
                .collect(),
            simulation.site.fleet.inventory.keys().cloned().collect(),
        )
    });
    let from = if !busy.is_empty() && prng.chance(80) {
        busy
    } else {
        all
    };
    from[random_index(prng, from.len())].clone()
}

fn kill_captain(simulation: &Simulation, prng: &mut Prng) {
    let supervisor = simulation.supervisor.lock().unwrap();
    let running = supervisor.running.lock().unwrap();
    let Some(handle) = running.get(random_index(prng, running.len())) else {
        return;
    };
    if prng.chance(50) {
        handle.kill_at_commit(prng.below(4), prng.chance(50));
        simulation.trace(|| "scheduled: kill at a commit".to_owned());
    } else {
        handle.kill_after(prng.below(60));
        simulation.trace(|| "scheduled: kill at a poll".to_owned());
    }
}

/// Suspends a captain, lets another take over, then resumes the first.
async fn suspend_captain(simulation: &Simulation, commits: u64, seconds: u64) {
    let handle = {
        let mut supervisor = simulation.supervisor.lock().unwrap();
        let handle = supervisor.running.lock().unwrap().first().cloned();
        if supervisor.running.lock().unwrap().len() == 1 {
            supervisor.spawn();
        }
        handle
    };
    let Some(handle) = handle else { return };
    // Suspending between a commit and its remote command makes that command arrive late.
    handle.suspend_at_commit(commits);
    for _ in 0..30 {
        if handle.is_suspended() {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    handle.suspend();
    simulation.record_fault("suspend");
    sleep(Duration::from_secs(seconds)).await;
    handle.resume();
}

fn inject_inventory_fault<'a>(
    simulation: &'a Simulation,
    server: &ServerName,
    prng: &mut Prng,
    duration: Duration,
) -> ActiveFault<'a> {
    let label = match prng.below(4) {
        0 => {
            break_inventory(simulation);
            "inventory broken"
        }
        1 => {
            simulation.edit_inventory(|list| drop(list.remove(server)));
            "server taken out of the inventory"
        }
        2 => {
            simulation.edit_inventory(|list| {
                edit_server(list, server, |it| {
                    "198.18.255.1".clone_into(&mut it.access.host);
                });
            });
            "address changed"
        }
        _ => {
            simulation.edit_inventory(|list| edit_server(list, server, |it| it.enabled = false));
            "server disabled"
        }
    };
    simulation.record_fault(label);
    revert_after(simulation, duration, |simulation| {
        simulation.edit_inventory(|_| ());
    })
}

fn break_inventory(simulation: &Simulation) {
    let alert = "hosts.yaml:3:1: unknown key".to_owned();
    drop(simulation.inventory.send_replace(Err(vec![alert])));
}

/// Sometimes leaves the inventory invalid for long enough that several commands meet it.
pub async fn leave_inventory_invalid(simulation: &Simulation, mut prng: Prng) {
    if !prng.chance(simulation.theme.invalid_inventory) {
        return;
    }

    sleep(Duration::from_millis(prng.between(100, 20_000))).await;
    break_inventory(simulation);
    simulation.record_fault("inventory broken");
    sleep(Duration::from_secs(prng.between(30, 120))).await;
    simulation.edit_inventory(|_| ());
}

fn edit_server(
    list: &mut BTreeMap<ServerName, Server>,
    server: &ServerName,
    change: impl FnOnce(&mut Server),
) {
    if let Some(server) = list.get_mut(server) {
        change(server);
    }
}

/// Sets the emergency stop, which also halts running steps.
pub fn set_stop(site: &TestSite) {
    let stop = EmergencyStop {
        by: "ops2@jump1".to_owned(),
        at: site.sim.clock.now(),
        all: true,
    };
    write_stop(site, Some(serde_json::to_string(&stop).unwrap()));
}

pub fn clear_stop(site: &TestSite) {
    write_stop(site, None);
}

fn write_stop(site: &TestSite, value: Option<String>) {
    let mut commit = Commit::default();
    commit.writes.insert(key::STOP.to_owned(), value);
    match site.store.commit(&commit) {
        // An operator would see the error and retry later.
        Ok(()) | Err(StoreError::Full { .. }) => (),
        Err(error) => panic!("{error}"),
    }
}

/// Returns a random index below `len`, or 0 if `len` is 0.
pub fn random_index(prng: &mut Prng, len: usize) -> usize {
    usize::try_from(prng.below(len as u64)).unwrap()
}

/// Reverts every fault except permanent power loss. Servers that a command or an outage has powered
/// off stay off.
pub fn clear_faults(simulation: &Simulation) {
    let sim = &simulation.site.sim;
    *simulation.site.store.free.lock().unwrap() = None;
    for server in simulation.site.fleet.inventory.keys() {
        simulation.restore_disk(server);
        sim.set_clock_skew(server, simulation.clock_offsets[server]);
    }
    let servers: Vec<ServerName> = sim.with(|world| world.machines.keys().cloned().collect());
    for server in servers {
        let is_broken = sim.machine(&server, |machine| {
            machine.faults = HostFaults::default();
            machine.is_broken
        });
        if is_broken == Some(true) && !simulation.is_lost(&server) {
            sim.power_on(&server);
        }
    }
    sim.with(|world| {
        world.api_faults.clear();
        world.disconnects.clear();
        world
            .clusters
            .values_mut()
            .for_each(|it| it.stale_tokens = 0);
    });
    simulation.edit_inventory(|_| ());
    clear_stop(&simulation.site);
    let supervisor = simulation.supervisor.lock().unwrap();
    let running = supervisor.running.lock().unwrap();
    running.iter().for_each(|handle| handle.resume());
}

/// Scripts outside plans that can be faulted.
const SUPPORT_SCRIPTS: [&str; 2] = ["fence", "upload-state"];

/// Makes the next one or two executions of a random script misbehave.
pub fn inject_script_fault(simulation: &Simulation, server: &ServerName, prng: &mut Prng) {
    let scripts = [&Action::ALL.map(Action::script)[..], &SUPPORT_SCRIPTS].concat();
    let script = scripts[random_index(prng, scripts.len())];
    let action = Action::from_script(script);
    let has_undo = action.is_some_and(|action| action.undo() == Undo::Reversible);
    let sim = &simulation.site.sim;
    let times = u32::try_from(prng.between(1, 2)).unwrap();
    // Scripts that use kubectl must be faulted on a control plane, where they run.
    let control_planes = simulation.site.store.with(|it| {
        let pools = it.fleet.pools.values();
        pools
            .flat_map(|pool| pool.with_role(pooldeck_model::Role::ControlPlane))
            .map(|(name, _)| name.clone())
            .collect::<Vec<_>>()
    });
    let on_control_plane = action.is_some_and(|action| action.runs_on() == RunsOn::ControlPlane);
    let server = if on_control_plane && !control_planes.is_empty() {
        &control_planes[random_index(prng, control_planes.len())]
    } else {
        server
    };
    match prng.below(10) {
        0 => {
            let script = ["token", "kubeconfig"][random_index(prng, 2)];
            for control_plane in &control_planes {
                sim.inject_fault(
                    control_plane,
                    script,
                    ScriptVerb::Fetch,
                    ScriptFault::Fails(3),
                    times,
                );
            }
            simulation.trace(|| format!("scheduled: {script} fetch fault"));
        }
        1 => {
            let fault = if times > 1 {
                ScriptFault::Hangs
            } else {
                ScriptFault::Fails(3)
            };
            sim.inject_fault(server, script, ScriptVerb::Check, fault, times);
            simulation.trace(|| format!("scheduled: {script} check fault"));
        }
        _ => {
            let faults = [
                ScriptFault::Fails(1),
                ScriptFault::Fails(75),
                ScriptFault::FalseFailure(1),
                ScriptFault::FalseSuccess,
                ScriptFault::FalseSuccess,
                ScriptFault::Reboots(prng.between(0, 4_000)),
                ScriptFault::Slow(prng.between(5, 40)),
                if prng.chance(20) {
                    ScriptFault::Hangs
                } else {
                    ScriptFault::Fails(75)
                },
            ];
            let fault = faults[random_index(prng, faults.len())];
            let verb = if has_undo && prng.chance(20) {
                ScriptVerb::Undo
            } else {
                ScriptVerb::Apply
            };
            sim.inject_fault(server, script, verb, fault, times);
            simulation.trace(|| format!("scheduled: {script} fault"));
        }
    }
}
