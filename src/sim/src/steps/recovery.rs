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

/// Returns the host's epoch, backup revision, running units and `applied` log.
pub fn host_evidence(machine: &SimHost) -> String {
    let disk = &machine.disk;
    let epoch_line = disk.epoch.as_ref();
    let epoch_line = epoch_line.map(|(fleet, epoch)| format!("epoch {fleet} {epoch}"));
    let backup = disk.copy_of.as_ref().filter(|_| disk.copy.is_some());
    let backup = backup.map(|of| format!("backup {of}"));
    let units = machine.boot.units.iter();
    let running = units.filter(|(_, unit)| unit.result.is_none());
    let running = running.map(|(name, _)| format!("unit {name}.service"));
    let run = |line: &String| line.split(' ').next()?.parse::<u64>().ok();
    let last = disk.applied.iter().filter_map(run).max().unwrap_or(0);
    let first = disk.applied.len().saturating_sub(400);
    let applied = disk.applied[first..].iter();
    let lines = epoch_line.into_iter().chain(backup).chain(running);
    let lines = lines.chain([format!("last {last}")]);
    let lines = lines.chain(applied.map(|line| format!("applied {line}")));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns one page of the host's store backup.
pub fn fetch_backup(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let machine = world.machines.get(&call.server);
    let disk = machine.map(|machine| &machine.disk);
    let backup = disk.and_then(|disk| Some((disk.copy.as_ref()?, disk.copy_of.as_ref()?)));
    let Some((text, of)) = backup else {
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
    Ok(format!("{of} {}\n{page}", bytes.len()).into())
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
    let balancer = world.machines.get(&call.server);
    if let Some(balancer) = balancer.and_then(|it| it.disk.load_balancer.as_ref()) {
        lines.push(format!("vrrp {}", balancer.router_id));
    }
    if let Some(SimCni::Flannel(images)) = &cluster.cni {
        lines.push(format!("cni flannel {images}"));
    }
    lines.extend(
        cluster
            .addons
            .installed
            .iter()
            .map(|(name, it)| format!("addon {name} {}/{} {}", it.installed, it.ready, it.record)),
    );
    let config = cluster.config.iter();
    lines.extend(config.map(|(key, value)| format!("config {key} {value}")));
    let nodes = cluster.nodes.iter();
    lines.extend(nodes.map(|(name, node)| line(world, name, node)));
    Ok(lines.join("\n").into())
}

fn line(world: &SimState, name: &str, node: &SimNode) -> String {
    let machine = world.machines.get(name);
    let size = machine.map(|machine| machine.hardware.capacity);
    let size = size.unwrap_or_default();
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
    let (machine, address) = (&node.machine, &node.address);
    let (role, cores, memory) = (role.as_str(), size.cores, size.memory.0);
    format!("node {name} {machine} {state} {address} {role} {cores} {memory}")
}

/// Extracts the fields that kubeadm stores in the cluster from its configuration documents.
pub fn cluster_config(documents: &str) -> BTreeMap<&'static str, String> {
    let documents = documents.split("\n---\n");
    let read = documents.filter_map(|text| serde_json::from_str::<serde_json::Value>(text).ok());
    let is_cluster = |it: &serde_json::Value| it["kind"] == "ClusterConfiguration";
    let cluster = { read }.find(is_cluster).unwrap_or_default();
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
