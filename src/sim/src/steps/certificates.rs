//! Models of the scripts that renew certificates.

use std::time::Duration;

use jiff::SignedDuration;

use super::{ScriptCall, ScriptExit, Shell, kubeadm::require_own_cluster};
use crate::{host::SimHost, simulator::SimState};

/// How long a replaced API server is down. An estimate.
const RESTART: SignedDuration = SignedDuration::from_secs(20);

fn renewal_id(call: &ScriptCall) -> String {
    format!(
        "{}-{}",
        call.env("POOLDECK_FLEET"),
        call.env("POOLDECK_RUN")
    )
}

pub fn is_renewed(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_renewed = machine.disk.certificates.renewed_by == renewal_id(call);
    ScriptExit::require(is_renewed, "kube-apiserver has not been restarted")
}

fn peers_are_ready(world: &SimState, call: &ScriptCall) -> bool {
    call.env("POOLDECK_PEERS")
        .split_whitespace()
        .all(|address| {
            let mut hosts = world.machines.iter();
            let peer = hosts.find(|(_, host)| host.hardware.address.to_string() == address);
            peer.is_some_and(|(name, _)| world.api_on(name).is_some())
        })
}

/// Renews a control plane's certificates. That restarts its API server, so its peers must be ready.
pub async fn renew(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell
        .machine(|machine| require_own_cluster(machine, call))
        .unwrap_or(Ok(()))?;

    if !wait_until(shell, 60, |world| peers_are_ready(world, call)).await {
        return Err(ScriptExit::fail(
            "refusing to restart a control plane: another API server is not ready",
            "repair it",
        ));
    }

    shell
        .print_slowly(3_000, &["renewed apiserver", "restarting kube-apiserver"])
        .await;
    let now = shell.sim.clock.now();
    shell.machine(|machine| {
        let certificates = &mut machine.disk.certificates;
        certificates.expires = Some(now + certificates.validity);
        certificates.renewed_by = renewal_id(call);
        certificates.api_ready_at = now + RESTART;
        certificates.kubelet_expired = false;
        machine.boot.kubelet = true;
    });
    Ok(())
}

pub fn is_served(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if let Some(host) = world.machines.get(&call.server) {
        is_renewed(host, call)?;
    }
    ScriptExit::require(
        world.api_on(&call.server).is_some(),
        "the API server is not ready",
    )
}

/// Waits for the restarted API server. The check that follows decides whether the step succeeded.
pub async fn verify(shell: &Shell) -> Result<(), ScriptExit> {
    if wait_until(shell, 420, |world| is_served(world, &shell.call).is_ok()).await {
        Err(ScriptExit::in_progress("the control plane is ready"))
    } else {
        Err(ScriptExit::fail(
            "the API server is not ready",
            "check `journalctl -u kubelet`",
        ))
    }
}

pub fn kubelet_is_current(machine: &SimHost) -> Result<(), ScriptExit> {
    let expired = machine.disk.certificates.kubelet_expired;
    ScriptExit::require(!expired, "the kubelet's client certificate has expired")
}

/// Replaces the kubelet's client certificate, which needs a valid bootstrap token.
pub async fn renew_kubelet(shell: &Shell) -> Result<(), ScriptExit> {
    shell
        .machine(|machine| require_own_cluster(machine, &shell.call))
        .unwrap_or(Ok(()))?;
    shell.sleep(2_000).await;

    let token = shell.call.secret("token");
    let is_accepted = shell.world(|world| {
        let cluster = world.cluster_of(shell.env("POOLDECK_POOL"));
        let expiry = cluster.and_then(|id| world.clusters.get(&id)?.tokens.get(&token));
        expiry.is_some_and(|at| *at > world.now())
    });
    if !is_accepted {
        return Err(ScriptExit::retry(
            "the kubelet did not receive a new certificate",
        ));
    }

    shell.machine(|machine| {
        machine.disk.certificates.kubelet_expired = false;
        machine.boot.kubelet = true;
    });
    Ok(())
}

/// Polls `condition` every second. Returns `false` if it did not hold within `seconds`.
async fn wait_until(shell: &Shell, seconds: u32, condition: impl Fn(&SimState) -> bool) -> bool {
    for _ in 0..seconds {
        if shell.world(|world| condition(world)) {
            return true;
        }
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
    }
    false
}
