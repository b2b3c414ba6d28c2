//! The default model, for steps that have none of their own. It follows from the step's spec.

use std::time::Duration;

use pooldeck_model::ScriptVerb;
use pooldeck_planner::steps::{NodeEffect, RunsOn, StepSpec};

use super::{ScriptCall, ScriptExit, Shell, node};
use crate::simulator::SimState;

/// Checks that the step has been applied and, if it reboots its host, that the node is back.
pub fn check(world: &mut SimState, call: &ScriptCall, spec: &StepSpec) -> Result<(), ScriptExit> {
    if spec.runs_on == RunsOn::ControlPlane {
        node::cluster(world, call)?;
    }

    // The node was NotReady and is not drained, so it is left alone if it has recovered.
    if call.is_set("POOLDECK_UNLESS_READY") {
        return ScriptExit::require(is_healthy(world, call), "the node is NotReady");
    }

    ScriptExit::require(
        world.completed_steps.contains(&call.step_key()),
        "not applied yet",
    )?;
    ScriptExit::require(
        spec.effect != NodeEffect::Reboots || is_healthy(world, call),
        "the node is NotReady",
    )
}

/// Applies or undoes the step.
pub async fn run(shell: &Shell, spec: &StepSpec) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(500).await;
    if spec.effect == NodeEffect::Reboots {
        return reboot(shell).await;
    }

    shell.world(|world| {
        if spec.runs_on == RunsOn::ControlPlane {
            node::cluster(world, call).map_err(node::retryable)?;
        }
        match call.verb {
            ScriptVerb::Undo => world.completed_steps.remove(&call.step_key()),
            _ => world.completed_steps.insert(call.step_key()),
        };
        Ok(())
    })
}

/// The first attempt reboots the host. Later attempts only wait for it.
async fn reboot(shell: &Shell) -> Result<(), ScriptExit> {
    let key = shell.call.step_key();
    if shell.world(|world| world.completed_steps.contains(&key)) {
        return wait_until_healthy(shell, 300, "not Ready 5 min after the reboot").await;
    }
    if shell.call.is_set("POOLDECK_ETCD") {
        wait_until_healthy(shell, 30, "refusing to reboot a control plane").await?;
    }

    // The shutdown terminates the script, which exits 75 shortly before the host goes down.
    let sim = shell.sim.clone();
    let server = shell.call.server.clone();
    tokio::spawn(async move {
        sim.clock.sleep(Duration::from_millis(500)).await;
        if sim.with(|world| world.completed_steps.insert(key)) {
            sim.reboot(&server);
        }
    });
    Err(ScriptExit {
        code: pooldeck_model::script::exit::RETRY,
        text: "the server is shutting down".to_owned(),
    })
}

async fn wait_until_healthy(shell: &Shell, seconds: u32, failure: &str) -> Result<(), ScriptExit> {
    for _ in 0..seconds {
        if shell.world(|world| is_healthy(world, &shell.call)) {
            return Ok(());
        }
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
    }
    Err(ScriptExit::fail(
        failure,
        "check the node and the control planes",
    ))
}

/// Returns whether the host is a Ready node.
pub fn is_ready(world: &SimState, call: &ScriptCall) -> bool {
    let Some(id) = world.cluster_of(call.env("POOLDECK_POOL")) else {
        return false;
    };
    let node = world.clusters[&id].nodes.get(call.server.as_str());

    // A Node stays Ready for a while after its kubelet stops, so check the host too.
    let host = world.machines.get(&call.server);
    host.is_some_and(|host| host.is_alive_in(id, world.now()))
        && node.is_some_and(|node| node.ready)
}

/// Returns whether the host is a Ready node and all control planes in `POOLDECK_ETCD` serve.
fn is_healthy(world: &SimState, call: &ScriptCall) -> bool {
    let mut addresses = call.env("POOLDECK_ETCD").split_whitespace();
    is_ready(world, call) && addresses.all(|address| world.api_at(address).is_some())
}
