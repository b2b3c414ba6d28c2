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

fn desired_balancer(host: &SimHost, call: &ScriptCall) -> Option<LoadBalancer> {
    let mut addresses = words(call, "POOLDECK_VIP");
    if !addresses.is_empty() && call.env("POOLDECK_RELEASE").is_empty() {
        addresses.extend(
            host.disk
                .load_balancer
                .iter()
                .flat_map(|it| it.addresses.clone()),
        );
        addresses.sort();
        addresses.dedup();
    }
    (!addresses.is_empty()).then(|| LoadBalancer {
        addresses,
        backends: words(call, "POOLDECK_ENDPOINT_IP"),
        router_id: call.env("POOLDECK_ROUTER_ID").to_owned(),
    })
}

fn has_vip(host: &SimHost, address: &str) -> bool {
    host.disk
        .load_balancer
        .as_ref()
        .is_some_and(|it| it.addresses.iter().any(|it| it == address))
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

pub async fn load_balancer(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let desired = shell
        .machine(|host| desired_balancer(host, call))
        .flatten()
        .filter(|_| call.verb == ScriptVerb::Apply);
    shell.sleep(1_500).await;
    let vip = call.env("POOLDECK_NEW_VIP");
    let is_taken = shell.world(|world| {
        let answers = |it: &SimHost| {
            it.is_up(world.now()) && (has_vip(it, vip) || it.hardware.address.to_string() == vip)
        };
        !world
            .machines
            .get(&call.server)
            .is_some_and(|it| has_vip(it, vip))
            && world.machines.values().any(answers)
    });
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

fn answers(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_ENDPOINT");
    let any_serves = |addresses: &[String]| addresses.iter().any(|it| world.api_at(it).is_some());
    let is_vip = name.parse::<std::net::Ipv4Addr>().is_ok()
        && call.env("POOLDECK_API") == format!("{name}:{VIP_PORT}");
    let answers = if is_vip {
        let holders = world
            .machines
            .values()
            .filter(|it| it.is_up(world.now()) && has_vip(it, name));
        holders
            .filter_map(|it| it.disk.load_balancer.as_ref())
            .any(|it| any_serves(&it.backends))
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
            .is_none_or(|it| it.endpoint == hosts(call));
    ScriptExit::require(is_current, "the node uses another endpoint")?;
    answers(world, call)
}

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
