//! Models of the scripts that set up a pool's API endpoint. An operator's load balancer is assumed to
//! work.

use pooldeck_model::{ScriptVerb, pool::endpoint::VIP_PORT};

use super::{ScriptCall, ScriptExit, Shell, kubeadm::require_own_cluster, node};
use crate::{
    host::{LoadBalancer, SimHost},
    simulator::SimState,
};

fn words(call: &ScriptCall, name: &str) -> Vec<String> {
    call.env(name)
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

/// Returns the configuration that the step asks for. `None` if it has no virtual IP.
fn desired_balancer(host: &SimHost, call: &ScriptCall) -> Option<LoadBalancer> {
    let mut addresses = words(call, "POOLDECK_VIP");
    if addresses.is_empty() {
        return None;
    }

    // Earlier addresses stay until they are released, because nodes may still use them.
    if !call.is_set("POOLDECK_RELEASE") {
        if let Some(current) = &host.disk.load_balancer {
            addresses.extend_from_slice(&current.addresses);
        }
        addresses.sort();
        addresses.dedup();
    }

    Some(LoadBalancer {
        addresses,
        backends: words(call, "POOLDECK_ENDPOINT_IP"),
        router_id: call.env("POOLDECK_ROUTER_ID").to_owned(),
    })
}

fn has_vip(host: &SimHost, address: &str) -> bool {
    host.disk
        .load_balancer
        .as_ref()
        .is_some_and(|balancer| balancer.addresses.iter().any(|vip| vip == address))
}

/// Changes the host, unless it is in another cluster.
fn change(shell: &Shell, change: impl FnOnce(&mut SimHost)) -> Result<(), ScriptExit> {
    let changed =
        shell.machine(|host| require_own_cluster(host, &shell.call).map(|()| change(host)));
    changed.unwrap_or(Ok(()))
}

pub fn is_balancing(host: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        host.disk.load_balancer == desired_balancer(host, call) && !host.boot.keepalived_stopped,
        "keepalived and HAProxy are not configured",
    )
}

/// Returns whether another host answers on a virtual IP that the script's host does not have yet.
fn is_vip_taken(world: &SimState, call: &ScriptCall, vip: &str) -> bool {
    if let Some(host) = world.machines.get(&call.server)
        && has_vip(host, vip)
    {
        return false;
    }

    world.machines.values().any(|host| {
        host.is_up(world.now()) && (has_vip(host, vip) || host.hardware.address.to_string() == vip)
    })
}

/// Configures keepalived and HAProxy. An undo removes their configuration.
pub async fn load_balancer(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let desired = if call.verb == ScriptVerb::Apply {
        shell.machine(|host| desired_balancer(host, call)).flatten()
    } else {
        None
    };
    shell.sleep(1_500).await;

    let vip = call.env("POOLDECK_NEW_VIP");
    let is_taken = shell.world(|world| is_vip_taken(world, call, vip));
    if desired.is_some() && is_taken {
        return Err(ScriptExit::fail(
            &format!("{vip} is in use by another host"),
            "choose an unused address for `--vip`",
        ));
    }

    change(shell, |host| {
        host.disk.load_balancer = desired;
        host.boot.keepalived_stopped = false;
    })
}

pub fn has_certificate(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_ENDPOINT");
    let is_initial = node::cluster(world, call)?.endpoint.split(':').next() == Some(name);
    let is_added = world.machines[&call.server]
        .disk
        .certificate_names
        .contains(name);
    ScriptExit::require(
        is_initial || is_added,
        "the certificate is not valid for the endpoint",
    )
}

pub async fn issue_certificate(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(2_000).await;
    shell.world(|world| {
        node::cluster(world, &shell.call)
            .map(drop)
            .map_err(node::retryable)
    })?;

    change(shell, |host| {
        host.disk
            .certificate_names
            .insert(shell.env("POOLDECK_ENDPOINT").to_owned());
    })
}

/// Checks that an API server can be reached through the step's endpoint.
fn answers(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_ENDPOINT");
    let any_serves = |addresses: &[String]| {
        addresses
            .iter()
            .any(|address| world.api_at(address).is_some())
    };
    let is_vip = name.parse::<std::net::Ipv4Addr>().is_ok()
        && call.env("POOLDECK_API") == format!("{name}:{VIP_PORT}");

    let answers = if is_vip {
        let holders = world
            .machines
            .values()
            .filter(|host| host.is_up(world.now()) && has_vip(host, name));
        holders
            .filter_map(|host| host.disk.load_balancer.as_ref())
            .any(|balancer| any_serves(&balancer.backends))
    } else {
        any_serves(&words(call, "POOLDECK_ENDPOINT_IP"))
    };

    ScriptExit::require(
        answers,
        &format!("{} does not answer", call.env("POOLDECK_API")),
    )
}

/// The `/etc/hosts` entries, in the form of `Prepared::endpoint`.
fn hosts(call: &ScriptCall) -> String {
    format!(
        "{} {}",
        call.env("POOLDECK_ENDPOINT_IP"),
        call.env("POOLDECK_ENDPOINT")
    )
}

pub fn is_configured(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let host = &world.machines[&call.server];
    let is_current = host.api_url() == Some(format!("https://{}", call.env("POOLDECK_API")))
        && host
            .disk
            .prepared
            .as_ref()
            .is_none_or(|prepared| prepared.endpoint == hosts(call));
    ScriptExit::require(is_current, "the node uses another endpoint")?;
    answers(world, call)
}

/// Moves the node to the new endpoint, but only once that answers.
pub async fn configure(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(800).await;
    shell
        .world(|world| answers(world, &shell.call))
        .map_err(node::retryable)?;

    change(shell, |host| {
        host.disk.endpoint = Some(shell.env("POOLDECK_API").to_owned());
        if let Some(prepared) = &mut host.disk.prepared {
            prepared.endpoint = hosts(&shell.call);
        }
    })
}

pub fn is_published(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = node::cluster(world, call)?;
    ScriptExit::require(
        cluster.endpoint == call.env("POOLDECK_API")
            && cluster.endpoint_revision == call.env("POOLDECK_REVISION"),
        "kube-proxy uses another endpoint",
    )
}

pub async fn publish(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(4_000).await;
    shell.world(|world| {
        let cluster = node::cluster(world, &shell.call).map_err(node::retryable)?;
        shell.env("POOLDECK_API").clone_into(&mut cluster.endpoint);
        shell
            .env("POOLDECK_REVISION")
            .clone_into(&mut cluster.endpoint_revision);
        Ok(())
    })
}
