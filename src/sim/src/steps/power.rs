//! Models of the scripts that shut down and start a pool.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::ScriptVerb;
use pooldeck_planner::plan::procedures::power::CONFIRMED_BOOTS;

use super::{
    ScriptCall,
    containers::{self, Stage},
    gates, generic,
    node::{cluster, retryable},
    shell::{ScriptExit, Shell},
};
use crate::{
    cluster::{AvailablePods, SHUTDOWN_CORDON, SimGate},
    simulator::SimState,
};

/// Fails unless the host still has a boot ID that the shutdown was confirmed for.
fn require_confirmed_boot(shell: &Shell) -> Result<(), ScriptExit> {
    let confirmed = shell.call.env(CONFIRMED_BOOTS);
    let is_confirmed = shell.machine(|machine| {
        let mut boots = confirmed.split(' ');
        boots.any(|boot| boot == machine.boot.id.0)
    });
    if confirmed.is_empty() || is_confirmed == Some(true) {
        return Ok(());
    }

    Err(ScriptExit::fail(
        "the shutdown was not confirmed for this boot of the server, so it keeps running",
        "if the power has returned, run `pooldeck fleet start`; otherwise repeat the shutdown",
    ))
}

pub fn is_cordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    if call.verifies_undo() {
        return ScriptExit::require(cluster.shutdown.is_some(), "the nodes are uncordoned");
    }
    ScriptExit::require(
        cluster.nodes.values().all(|node| node.cordoned.is_some()),
        "some nodes are schedulable",
    )
}

/// Cordons every node, and records the pods that each workload already lacks.
pub async fn cordon(shell: &Shell) -> Result<(), ScriptExit> {
    require_confirmed_boot(shell)?;
    shell.sleep(400).await;
    shell.world(|world| {
        let now = world.now();
        let cluster = cluster(world, &shell.call).map_err(retryable)?;

        let workloads = gates::workloads(cluster, now).into_iter();
        let missing = workloads.map(|(name, (available, wanted))| (name, wanted - available));
        cluster.shutdown.get_or_insert_with(|| missing.collect());

        for node in cluster.nodes.values_mut() {
            node.cordoned
                .get_or_insert_with(|| SHUTDOWN_CORDON.to_owned());
        }
        Ok(())
    })
}

pub fn is_uncordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    ScriptExit::require(cluster.shutdown.is_none(), "the nodes are still cordoned")?;
    let gate = cluster.gates.get(gates::state_name(call));
    ScriptExit::require(
        gate.is_some_and(|gate| gate.run == call.env("POOLDECK_RUN")),
        "the expected pods are not recorded",
    )
}

/// Removes the cordons of a shutdown, and tells the run's final check which pods to wait for.
pub async fn uncordon(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(400).await;
    let call = &shell.call;
    shell.world(|world| {
        let now = world.now();
        let cluster = cluster(world, call).map_err(retryable)?;
        let missing = cluster.shutdown.take().unwrap_or_default();
        for node in cluster.nodes.values_mut() {
            node.cordoned.take_if(|by| by == SHUTDOWN_CORDON);
        }

        // All pods are expected back, except those that were missing before the shutdown.
        let expected = gates::workloads(cluster, now)
            .into_iter()
            .map(|(name, (_, wanted))| {
                let pods = wanted.saturating_sub(missing.get(&name).copied().unwrap_or(0));
                (
                    name,
                    AvailablePods {
                        latest: pods,
                        most: pods,
                    },
                )
            });
        let gate = SimGate {
            run: call.env("POOLDECK_RUN").to_owned(),
            step: call.env("POOLDECK_STEP").to_owned(),
            opened_at: Timestamp::UNIX_EPOCH,
            available: expected.collect(),
            failed_pods: std::mem::take(&mut cluster.failed_pods),
            result: String::new(),
        };

        // A repeated attempt no longer knows what was missing, so it keeps the first one's record.
        let name = gates::state_name(call);
        if call.verb == ScriptVerb::Apply
            && cluster
                .gates
                .get(name)
                .is_none_or(|old| old.run != gate.run)
        {
            cluster.gates.insert(name.to_owned(), gate);
        }
        Ok(())
    })
}

pub async fn stop_pods(shell: &Shell) -> Result<(), ScriptExit> {
    require_confirmed_boot(shell)?;
    shell.record_stop();
    shell.machine(|machine| machine.boot.kubelet = false);
    shell.sleep(3_000).await;
    containers::stop(shell, Stage::Applications).await;
    Ok(())
}

pub async fn start_kubelet(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(200).await;
    if shell.call.verb == ScriptVerb::Undo || shell.call.is_set("POOLDECK_NODE") {
        shell.machine(|machine| machine.boot.kubelet = machine.disk.kubernetes.is_some());
    }
    Ok(())
}

/// Shuts the host down shortly after the script ends. `POOLDECK_GRACE` is unset if the plan expects a
/// spare, so a claim then means that the plan is outdated.
pub async fn power_off(shell: &Shell) -> Result<(), ScriptExit> {
    require_confirmed_boot(shell)?;
    let is_claimed = shell.machine(|machine| machine.disk.claim.is_some()) == Some(true);
    if is_claimed && !shell.call.is_set("POOLDECK_GRACE") {
        return Err(ScriptExit::fail(
            "this server is claimed for a pool",
            "create a new plan",
        ));
    }

    if is_claimed {
        containers::stop(shell, Stage::Services).await;
    }
    if let Some(record) = shell.world(|world| containers::result_record(world, &shell.call)) {
        shell.print(&record);
    }

    shell.print("powering off");
    shell.machine(|machine| machine.boot.is_stopping = true);
    let boot = shell.record_stop();
    let sim = shell.sim.clone();
    let server = shell.call.server.clone();
    tokio::spawn(async move {
        sim.clock.sleep(Duration::from_secs(2)).await;
        // The request does not survive a reset.
        if sim.machine(&server, |machine| machine.boot.id.clone()) == boot {
            sim.power_off(&server);
        }
    });
    shell.sleep(100).await;
    Ok(())
}

pub fn has_booted(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let host = world.machines.get(&call.server);
    let is_stopping = host.is_some_and(|host| host.boot.is_stopping);
    ScriptExit::require(!is_stopping, "the server is starting or shutting down")?;

    let has_kubelet = host.is_some_and(|host| host.boot.kubelet);
    ScriptExit::require(
        has_kubelet || !call.is_set("POOLDECK_NODE"),
        "the kubelet is not running",
    )?;

    let needs_node = call.is_set("POOLDECK_NODE") && !call.is_set("POOLDECK_AWAITS_CNI");
    ScriptExit::require(
        !needs_node || generic::is_ready(world, call),
        "the node is NotReady",
    )
}
