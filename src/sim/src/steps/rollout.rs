//! Models of the scripts that upgrade or reconfigure a running cluster.

use std::time::Duration;

use jiff::SignedDuration;

use super::{ScriptCall, ScriptExit, Shell, generic, node};
use crate::{host::SimHost, simulator::SimState};

/// How long etcd and the API server of a control plane are down while kubeadm replaces them.
const RESTART: SignedDuration = SignedDuration::from_secs(20);

/// The marker that `check-control-plane.sh` leaves for `reconfigure-control-plane.sh`.
const REGENERATE: &str = "regenerate-manifests";

/// Returns the version of the host's static pods, which starts as that of its packages.
fn api_version(host: &SimHost) -> Option<&str> {
    let disk = &host.disk;
    if disk.kubernetes.is_some()
        && let Some(upgraded) = &disk.static_pods
    {
        return Some(upgraded);
    }
    disk.packages.as_deref()
}

/// Returns the hosts in `POOLDECK_ETCD`.
fn control_planes<'a>(
    world: &'a SimState,
    call: &'a ScriptCall,
) -> impl Iterator<Item = &'a SimHost> {
    world.machines.values().filter(|host| {
        let mut addresses = call.env("POOLDECK_ETCD").split_whitespace();
        addresses.any(|address| address.parse() == Ok(host.hardware.address))
    })
}

/// Which control planes must be healthy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    All,
    /// All but the script's own host.
    Peers,
}

/// Waits up to a minute until the `required` control planes are healthy.
async fn await_control_planes(
    shell: &Shell,
    required: Required,
    failure: &str,
) -> Result<(), ScriptExit> {
    let call = &shell.call;
    for _ in 0..60 {
        let healthy = shell.world(|world| {
            control_planes(world, call)
                .map(|host| &host.hardware.name)
                .filter(|name| required == Required::All || **name != call.server)
                .all(|name| world.api_on(name).is_some())
        });
        if healthy {
            return Ok(());
        }
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
    }
    Err(ScriptExit::fail(failure, "repair the control planes"))
}

/// Takes the host's etcd and API server down once its peers are healthy, and waits for their return.
async fn restart_static_pods(shell: &Shell) -> Result<(), ScriptExit> {
    await_control_planes(
        shell,
        Required::Peers,
        "refusing to restart a control plane",
    )
    .await?;

    let now = shell.sim.clock.now();
    shell.machine(|host| host.boot.restarting_until = now + RESTART);
    shell.print("[upgrade/staticpods] Waiting for the kubelet to restart the component");
    await_control_planes(shell, Required::All, "the control plane is unhealthy").await
}

pub async fn check_control_plane(shell: &Shell) -> Result<(), ScriptExit> {
    await_control_planes(shell, Required::All, "the control plane is unhealthy").await?;
    if shell.call.is_set("POOLDECK_PENDING") {
        shell.machine(|host| host.disk.markers.insert(REGENERATE));
    }
    generic::run(
        shell,
        pooldeck_planner::steps::Action::CheckControlPlane.spec(),
    )
    .await
}

pub fn is_reconfigured(host: &SimHost) -> Result<(), ScriptExit> {
    let pending = host.disk.markers.contains(REGENERATE);
    ScriptExit::require(!pending, "the new configuration is not loaded")
}

pub async fn reconfigure_control_plane(shell: &Shell) -> Result<(), ScriptExit> {
    restart_static_pods(shell).await?;
    shell.machine(|host| host.disk.markers.remove(REGENERATE));
    Ok(())
}

pub fn is_control_plane_upgraded(host: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let upgraded = api_version(host) == Some(call.env("POOLDECK_VERSION"));
    ScriptExit::require(upgraded, "the control plane is not upgraded")
}

pub async fn upgrade_control_plane(shell: &Shell) -> Result<(), ScriptExit> {
    restart_static_pods(shell).await?;
    let version = shell.env("POOLDECK_VERSION");
    shell.world(|world| {
        let cluster = node::cluster(world, &shell.call).map_err(node::retryable)?;
        cluster
            .config
            .insert("kubernetesVersion", version.to_owned());
        Ok(())
    })?;
    shell.machine(|host| host.disk.static_pods = Some(version.to_owned()));
    Ok(())
}

pub fn is_kubelet_upgraded(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = world.cluster_of(call.env("POOLDECK_POOL"));
    let node = cluster.and_then(|id| world.clusters[&id].nodes.get(call.server.as_str()));
    ScriptExit::require(
        node.is_some_and(|node| node.ready && node.version == call.env("POOLDECK_VERSION")),
        "the node is not Ready with the new version",
    )
}

pub async fn upgrade_kubelet(shell: &Shell) -> Result<(), ScriptExit> {
    await_control_planes(
        shell,
        Required::Peers,
        "refusing to restart a control plane",
    )
    .await?;
    shell
        .print_slowly(6_000, &["installing kubelet", "restarting the kubelet"])
        .await;

    let call = &shell.call;
    let version = shell.env("POOLDECK_VERSION");
    shell.world(|world| {
        let id = world.cluster_of(call.env("POOLDECK_POOL"));
        let cluster = id.and_then(|id| world.clusters.get_mut(&id));
        if let Some(node) = cluster.and_then(|cluster| node::node(cluster, call)) {
            version.clone_into(&mut node.version);
        }
    });
    shell.machine(|host| {
        host.disk.packages = Some(version.to_owned());
        host.disk.static_pods = None;
    });

    // The check that follows decides the result.
    Err(ScriptExit::in_progress("verifying the result"))
}

pub fn is_rolled_out(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let version = call.env("POOLDECK_VERSION");
    for host in control_planes(world, call) {
        let name = &host.hardware.name;
        ScriptExit::require(
            world.api_on(name).is_some() && api_version(host) == Some(version),
            &format!("the API server on {name} does not run {version}"),
        )?;
    }

    let nodes = &node::cluster(world, call)?.nodes;
    for name in call.env("POOLDECK_NODES").split_whitespace() {
        let node = nodes.get(name);
        ScriptExit::require(
            node.is_some_and(|node| node.ready && node.version == version),
            &format!("node {name} is not Ready at {version}"),
        )?;
    }
    Ok(())
}

pub async fn verify(shell: &Shell) -> Result<(), ScriptExit> {
    let mut result = Ok(());
    for _ in 0..30 {
        result = shell.world(|world| is_rolled_out(world, &shell.call));
        if result.is_ok() {
            return Err(ScriptExit::in_progress("verifying the result"));
        }
        shell.sim.clock.sleep(Duration::from_secs(2)).await;
    }
    result.map_err(node::retryable)
}
