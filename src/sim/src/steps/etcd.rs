//! Models of the scripts that check and change etcd's membership.
//!
//! etcd's own check of a removal is not modelled: it takes seconds to notice a failed member.

use pooldeck_model::ServerName;

use super::{ScriptCall, ScriptExit, Shell, node};
use crate::simulator::SimState;

/// An etcd member that belongs to a simulated host.
struct Member {
    address: String,
    name: ServerName,
}

/// Returns the ID of the cluster whose API this control plane serves.
fn cluster_id(world: &SimState, call: &ScriptCall) -> Result<u64, ScriptExit> {
    world
        .api_on(&call.server)
        .ok_or_else(|| ScriptExit::unknown("etcd has no quorum"))
}

/// Returns the voters and learners of a cluster.
fn members(world: &SimState, id: u64) -> Vec<Member> {
    world.clusters[&id]
        .etcd
        .keys()
        .filter_map(|name| {
            Some(Member {
                address: world.machines.get(name)?.hardware.address.to_string(),
                name: name.clone(),
            })
        })
        .collect()
}

/// Checks that every member that the plan counts on serves.
fn health(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    for address in call.env("POOLDECK_ETCD").split_whitespace() {
        ScriptExit::require(
            world.api_at(address).is_some(),
            &format!("etcd on {address} is down or has no quorum"),
        )?;
    }
    Ok(())
}

/// Returns the members that the plan neither requires nor allows.
fn unexpected(world: &SimState, call: &ScriptCall, id: u64) -> Vec<Member> {
    let known = ["POOLDECK_ETCD", "POOLDECK_ETCD_OPTIONAL"]
        .map(|variable| call.env(variable))
        .join(" ");
    let mut members = members(world, id);
    members.retain(|member| {
        !known
            .split_whitespace()
            .any(|address| address == member.address)
    });
    members
}

/// Fails like a write through kubectl during an alarm.
pub fn accepts_writes(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let alarm = world
        .api_on(&call.server)
        .and_then(|id| world.clusters[&id].etcd_alarm);
    match alarm {
        Some(alarm) => Err(ScriptExit::retry(&format!("etcd has the alarm {alarm}"))),
        None => Ok(()),
    }
}

pub fn is_healthy(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    health(world, call)?;
    let id = cluster_id(world, call)?;
    ScriptExit::require(
        unexpected(world, call, id).is_empty(),
        "etcd has unexpected members",
    )
}

/// Waits for the members to be healthy, as `require_healthy_etcd` does.
async fn await_health(shell: &Shell) {
    for _ in 0..30 {
        if shell.world(|world| health(world, &shell.call)).is_ok() {
            return;
        }
        shell
            .sim
            .clock
            .sleep(std::time::Duration::from_secs(1))
            .await;
    }
}

/// Fails unless it is safe to add or remove a member now, and returns the cluster's ID.
fn require_healthy(world: &mut SimState, call: &ScriptCall) -> Result<u64, ScriptExit> {
    health(world, call).map_err(|error| {
        let message = format!("refusing to change etcd membership: {}", error.text);
        ScriptExit::fail(&message, "repair that control plane first")
    })?;
    let id = cluster_id(world, call).map_err(node::retryable)?;

    // The cleanup of a former control plane leaves all other members alone.
    if call.is_set("POOLDECK_CLEANUP") {
        return Ok(id);
    }

    // A failed undo can leave a member behind. It is removed only if the plan lists it as abandoned
    // and it does not answer.
    for Member { address, name } in unexpected(world, call, id) {
        let mut abandoned = call.env("POOLDECK_ETCD_ABANDONED").split_whitespace();
        if world.api_on(&name).is_some() || !abandoned.any(|listed| listed == address) {
            let message = format!("etcd has a member at {address} that the plan does not expect");
            return Err(ScriptExit::fail(&message, "create a new plan"));
        }
        remove(world, id, &name);
    }
    Ok(id)
}

fn remove(world: &mut SimState, id: u64, name: &ServerName) {
    if let Some(cluster) = world.clusters.get_mut(&id) {
        cluster.etcd.remove(name);
    }
}

pub async fn check(shell: &Shell) -> Result<(), ScriptExit> {
    await_health(shell).await;
    shell
        .world(|world| require_healthy(world, &shell.call))
        .map(drop)
}

/// Returns the member that the step removes, if it still exists.
fn target(world: &SimState, call: &ScriptCall, id: u64) -> Option<ServerName> {
    members(world, id)
        .into_iter()
        .find(|member| member.address == call.env("POOLDECK_NODE_IP"))
        .map(|member| member.name)
}

pub fn is_removed(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let id = cluster_id(world, call)?;
    ScriptExit::require(
        target(world, call, id).is_none(),
        "it is still an etcd member",
    )
}

pub async fn remove_member(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    if call.server.as_str() == call.env("POOLDECK_NODE") {
        return Err(ScriptExit::in_progress(
            "no other control plane is available to remove this member",
        ));
    }

    shell.sleep(400).await;
    await_health(shell).await;

    shell.world(|world| {
        // A member that was down at the preview is not drained, so it is kept if it has recovered.
        if call.is_set("POOLDECK_LOST") {
            let cluster = node::cluster(world, call).map_err(node::retryable)?;
            if node::node(cluster, call).is_some_and(|node| node.ready) {
                return Err(ScriptExit::fail(
                    "the node is Ready again",
                    "nothing needs to be replaced",
                ));
            }
        }

        let id = require_healthy(world, call)?;
        if let Some(name) = target(world, call, id) {
            remove(world, id, &name);
        }
        Ok(())
    })
}
