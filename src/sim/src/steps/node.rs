//! Helpers for the models of scripts that run kubectl on a control plane.

use super::{ScriptCall, ScriptExit};
use crate::{
    cluster::{SimCluster, SimNode},
    simulator::SimState,
};

/// Returns the cluster served by this host, or an unknown result if its API is down.
pub fn cluster<'a>(
    world: &'a mut SimState,
    call: &ScriptCall,
) -> Result<&'a mut SimCluster, ScriptExit> {
    let id = world.api_on(&call.server);
    let cluster = id.and_then(|id| world.clusters.get_mut(&id));
    cluster.ok_or_else(|| {
        ScriptExit::unknown(
            "The connection to the server was refused - did you specify the right host or port?",
        )
    })
}

/// Returns whether the control planes of a pool being destroyed were already wiped manually.
pub fn pool_is_destroyed(world: &SimState, call: &ScriptCall) -> bool {
    let ends = call.is_set("POOLDECK_ENDS");
    let machine = world.machines.get(&call.server);
    let wiped = machine.is_some_and(|host| host.disk.kubernetes.is_none() && !host.disk.etcd);
    ends && wiped && world.cluster_of(call.env("POOLDECK_POOL")).is_none()
}

pub fn node<'a>(cluster: &'a mut SimCluster, call: &ScriptCall) -> Option<&'a mut SimNode> {
    cluster.nodes.get_mut(call.env("POOLDECK_NODE"))
}

/// Turns an API error into a temporary failure.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub fn retryable(error: ScriptExit) -> ScriptExit {
    ScriptExit::retry(&error.text)
}
