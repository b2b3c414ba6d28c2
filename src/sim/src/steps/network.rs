//! The model of network.sh, which installs the pod network.

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, retryable},
};
use crate::{cluster::SimCni, simulator::SimState};

fn desired(call: &ScriptCall) -> SimCni {
    SimCni::Flannel(call.env("POOLDECK_FLANNEL_IMAGES").to_owned())
}

pub fn is_installed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let installed = cluster(world, call)?.cni == Some(desired(call));
    ScriptExit::require(
        installed,
        "Flannel is not installed with the configured images and routing",
    )
}

pub async fn install(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(350).await;
    shell.world(|world| {
        cluster(world, &shell.call).map_err(retryable)?.cni = Some(desired(&shell.call));
        Ok(())
    })
}
