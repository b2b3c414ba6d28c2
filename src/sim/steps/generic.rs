//! The default model, for steps that have none of their own. It follows from the step's spec.

use std::time::Duration;

use super::{ScriptCall, ScriptExit, Shell, node};
use crate::{
    model::ScriptVerb,
    sim::simulator::SimState,
    steps::{NodeEffect, RunsOn, StepSpec},
};

/// A step that waits on a control plane is satisfied while its target is healthy. Any other step is
/// satisfied once it has been applied.
pub fn check(world: &mut SimState, call: &ScriptCall, spec: &StepSpec) -> Result<(), ScriptExit> {
    if spec.runs_on == RunsOn::ControlPlane {
        node::cluster(world, call)?;
        if spec.waits_only {
            return ScriptExit::require(is_target_healthy(world, call), "the node is not Ready");
        }
    }
    ScriptExit::require(
        world.completed_steps.contains(&step_key(call)),
        "not applied yet",
    )
}

/// Applies or undoes the step.
pub async fn run(shell: &Shell, spec: &StepSpec) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(500).await;
    if spec.runs_on == RunsOn::ControlPlane {
        shell
            .world(|world| node::cluster(world, call).map(drop))
            .map_err(node::retryable)?;
    }
    if call.verb == ScriptVerb::Undo {
        shell.world(|world| world.completed_steps.remove(&step_key(call)));
        return Ok(());
    }
    shell.world(|world| world.completed_steps.insert(step_key(call)));
    if spec.effect == NodeEffect::Reboots {
        // The reboot discards this unit, so it never reports a result.
        shell.sim.reboot(&call.server);
        return std::future::pending().await;
    }
    for _ in 0..120 {
        if shell.world(|world| check(world, call, spec)).is_ok() {
            return Ok(());
        }
        shell.sim.clock.sleep(Duration::from_millis(500)).await;
    }
    Err(ScriptExit::retry("the node is not Ready within 60 s"))
}

fn step_key(call: &ScriptCall) -> [String; 3] {
    ["POOLDECK_FLEET", "POOLDECK_RUN", "POOLDECK_STEP"].map(|name| call.env(name).to_owned())
}

/// Also inspects the host, because a Node stays Ready for a while after its host goes down.
fn is_target_healthy(world: &SimState, call: &ScriptCall) -> bool {
    let target = call.env("POOLDECK_SERVER");
    let (Some(id), Some(host)) = (world.api_on(&call.server), world.machines.get(target)) else {
        return false;
    };
    let node = world
        .clusters
        .get(&id)
        .and_then(|cluster| cluster.nodes.get(target));
    node.is_some_and(|node| {
        node.ready
            && host.is_alive_in(id, world.now())
            && (!node.control_plane || host.serves_in(id, world.now()))
    })
}
