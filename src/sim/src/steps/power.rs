//! Models of the scripts that shut down and start a pool.

use std::time::Duration;

use pooldeck_model::ScriptVerb;
use pooldeck_planner::plan::procedures::power::CONFIRMED_BOOTS;

use super::{
    ScriptCall,
    containers::{self, Stage},
    generic,
    shell::{ScriptExit, Shell},
};
use crate::{host::SimHost, simulator::SimState};

/// Fails unless the host still has a boot ID that the shutdown was confirmed for.
pub fn check_boot(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let confirmed = call.env(CONFIRMED_BOOTS);
    if confirmed.is_empty() || confirmed.split(' ').any(|boot| boot == machine.boot.id.0) {
        return Ok(());
    }

    Err(ScriptExit::fail(
        "the shutdown was not confirmed for this boot of the server, so it keeps running",
        "if the power has returned, run `pooldeck fleet start`; otherwise repeat the shutdown",
    ))
}

fn require_confirmed_boot(shell: &Shell) -> Result<(), ScriptExit> {
    let result = shell.machine(|machine| check_boot(machine, &shell.call));
    result.unwrap_or(Ok(()))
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
