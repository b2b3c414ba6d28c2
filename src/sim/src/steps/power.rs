//! Models of the scripts that shut down and start a pool.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::ScriptVerb;

use super::{
    ScriptCall, gates, generic,
    node::{cluster, retryable},
    shell::{ScriptExit, Shell},
};
use crate::{
    cluster::{AvailablePods, SimGate},
    simulator::SimState,
};

/// Stands for the label with which a shutdown marks its cordons.
const MARK: &str = "shutdown";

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
    shell.sleep(400).await;
    shell.world(|world| {
        let now = world.now();
        let cluster = cluster(world, &shell.call).map_err(retryable)?;

        let workloads = gates::workloads(cluster, now).into_iter();
        let missing = workloads.map(|(name, (available, wanted))| (name, wanted - available));
        cluster.shutdown.get_or_insert_with(|| missing.collect());

        for node in cluster.nodes.values_mut() {
            node.cordoned.get_or_insert_with(|| MARK.to_owned());
        }
        Ok(())
    })
}

pub fn is_uncordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    ScriptExit::require(cluster.shutdown.is_none(), "the nodes are still cordoned")?;
    let gate = cluster.gates.get(call.env("POOLDECK_GATE_STATE"));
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
            node.cordoned.take_if(|by| by == MARK);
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
            result: String::new(),
        };

        // A repeated attempt no longer knows what was missing, so it keeps the first one's record.
        let name = call.env("POOLDECK_GATE_STATE");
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
    shell.record_stop();
    shell.machine(|machine| machine.boot.kubelet = false);
    shell.sleep(3_000).await;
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
    let is_claimed = shell.machine(|machine| machine.disk.claim.is_some()) == Some(true);
    if is_claimed && !shell.call.is_set("POOLDECK_GRACE") {
        return Err(ScriptExit::fail(
            "this server is claimed for a pool",
            "create a new plan",
        ));
    }

    shell.print("powering off");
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
    let needs_node = call.is_set("POOLDECK_NODE") && !call.is_set("POOLDECK_AWAITS_CNI");
    ScriptExit::require(
        !needs_node || generic::is_ready(world, call),
        "the node is NotReady",
    )
}
