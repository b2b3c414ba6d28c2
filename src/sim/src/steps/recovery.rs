//! Models of the read-only scripts that collect data for store recovery.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_model::Role;
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit};
use crate::{
    cluster::{SimCni, SimNode},
    host::SimHost,
    simulator::SimState,
};

/// How much of the end of the `applied` log a host reports.
const MAX_APPLIED_LINES: usize = 400;

/// Returns the host's epoch, backup revision, running units and `applied` log.
pub fn host_evidence(machine: &SimHost) -> String {
    let disk = &machine.disk;
    let mut lines = Vec::new();
    if let Some((fleet, epoch)) = &disk.epoch {
        lines.push(format!("epoch {fleet} {epoch}"));
    }
    if disk.copy.is_some()
        && let Some(revision) = &disk.copy_of
    {
        lines.push(format!("backup {revision}"));
    }
    for (name, unit) in &machine.boot.units {
        if unit.result.is_none() {
            lines.push(format!("unit {name}.service"));
        }
    }

    let last_run = disk
        .applied
        .iter()
        .filter_map(|line| line.split(' ').next()?.parse::<u64>().ok())
        .max()
        .unwrap_or(0);
    lines.push(format!("last {last_run}"));

    let first = disk.applied.len().saturating_sub(MAX_APPLIED_LINES);
    for line in &disk.applied[first..] {
        lines.push(format!("applied {line}"));
    }
    lines.join("\n")
}

/// Returns one page of the host's store backup.
pub fn fetch_backup(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let machine = world.machines.get(&call.server);
    let disk = machine.map(|machine| &machine.disk);
    let backup = disk.and_then(|disk| Some((disk.copy.as_ref()?, disk.copy_of.as_ref()?)));
    let Some((text, revision)) = backup else {
        return Err(ScriptExit::fail(
            "this server has no state backup",
            "use another server",
        ));
    };

    let bytes = STANDARD.decode(text).unwrap_or_default();
    let number = |key: &str| call.env(key).parse::<usize>().unwrap_or(0);
    let from = number("POOLDECK_FROM").min(bytes.len());
    let to = (from + number("POOLDECK_COUNT")).min(bytes.len());
    let page = STANDARD.encode(&bytes[from..to]);
    Ok(format!("{revision} {}\n{page}", bytes.len()).into())
}

/// Returns the output of `describe-pool.sh`.
pub fn describe_pool(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let id = world.api_on(&call.server);
    let found = id.and_then(|id| Some((id, world.clusters.get(&id)?)));
    let Some((id, cluster)) = found else {
        return Err(ScriptExit::fail(
            "no admin.conf on this server",
            "use another server",
        ));
    };

    let endpoint = &cluster.endpoint;
    let mut lines = vec![
        format!("cluster uid-{id}"),
        format!("config controlPlaneEndpoint {endpoint}"),
    ];
    if !cluster.is_hand_built {
        lines.push(format!("san {}.pooldeck.internal", cluster.pool));
    }
    if let Some(host) = world.machines.get(&call.server)
        && let Some(balancer) = &host.disk.load_balancer
    {
        lines.push(format!("vrrp {}", balancer.router_id));
    }
    if let Some(SimCni::Flannel(images)) = &cluster.cni {
        lines.push(format!("cni flannel {images}"));
    }

    for (name, addon) in &cluster.addons.installed {
        lines.push(format!(
            "addon {name} {}/{} {}",
            addon.installed, addon.ready, addon.record
        ));
    }
    for (key, value) in &cluster.config {
        lines.push(format!("config {key} {value}"));
    }
    for (name, node) in &cluster.nodes {
        lines.push(node_line(world, name, node));
    }
    Ok(lines.join("\n").into())
}

fn node_line(world: &SimState, name: &str, node: &SimNode) -> String {
    let size = world
        .machines
        .get(name)
        .map(|machine| machine.hardware.capacity)
        .unwrap_or_default();
    let role = if node.control_plane {
        Role::ControlPlane
    } else {
        Role::Worker
    };

    let unfinished = node.control_plane && !node.annotations.contains_key("pooldeck/joined");
    let state = if node.startup_taint || unfinished {
        "joining"
    } else {
        "joined"
    };

    format!(
        "node {name} {} {state} {} {} {} {}",
        node.machine,
        node.address,
        role.as_str(),
        size.cores,
        size.memory.0
    )
}

/// Extracts the fields that kubeadm stores in the cluster from its configuration documents.
pub fn cluster_config(documents: &str) -> BTreeMap<&'static str, String> {
    let cluster = documents
        .split("\n---\n")
        .filter_map(|text| serde_json::from_str::<serde_json::Value>(text).ok())
        .find(|document| document["kind"] == "ClusterConfiguration")
        .unwrap_or_default();

    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    [
        ("kubernetesVersion", text(&cluster["kubernetesVersion"])),
        ("podSubnet", text(&cluster["networking"]["podSubnet"])),
        (
            "serviceSubnet",
            text(&cluster["networking"]["serviceSubnet"]),
        ),
    ]
    .into()
}
