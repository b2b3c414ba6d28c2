//! Models of `discover-cluster.sh` and `adopt.sh`.

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_model::Role;
use secrecy::SecretString;
use serde_json::json;

use super::{ScriptCall, ScriptExit, Shell, host, own_claim};
use crate::{cluster::SimNode, host::SimHost, simulator::SimState, unmanaged::UNMANAGED};

/// Models the `api-` markers, which make the scripts accept the cluster's own endpoint.
pub const MARKER: &str = "adopted";

fn ca_fingerprint(cluster: u64) -> String {
    format!("{cluster:064x}")
}

/// Returns the output of `discover-cluster.sh`: the nodes, system workloads, kubeadm configuration
/// and CA of the cluster that this control plane serves.
pub fn discover(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let id = world.api_on(&call.server);
    let Some((id, cluster)) = id.and_then(|id| Some((id, world.clusters.get(&id)?))) else {
        return Err(ScriptExit::unknown("the API server is unreachable"));
    };

    let setting = |key| cluster.config.get(key);
    let config = json!({
        "kubernetesVersion": setting("kubernetesVersion"),
        "controlPlaneEndpoint": cluster.endpoint,
        "imageRepository": "registry.k8s.io",
        "networking": {"podSubnet": setting("podSubnet"), "serviceSubnet": setting("serviceSubnet")},
    });

    let mut lines = Vec::new();
    for (name, node) in &cluster.nodes {
        let SimNode {
            machine,
            version,
            address,
            ..
        } = node;
        let role = if node.control_plane {
            lines.push(format!("kube-apiserver {name} {address}:6443"));
            lines.push(format!("etcd {name} https://{address}:2379"));
            Role::ControlPlane
        } else {
            Role::Worker
        };
        if node.taints.is_empty() && (node.runs_workloads || !node.control_plane) {
            lines.push(format!("untainted {name}"));
        }
        let role = role.as_str();
        lines.push(format!(
            "node {name} {machine} {role} {version} containerd://2.3.7 {address}"
        ));
    }

    lines.extend([
        "DaemonSet kube-system/calico-node".to_owned(),
        "Deployment kube-system/coredns".to_owned(),
        format!("configuration {}", STANDARD.encode(config.to_string())),
        format!("ca {}", ca_fingerprint(id)),
        "end".to_owned(),
    ]);
    Ok(lines.join("\n").into())
}

pub fn is_adopted(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_ours = own_claim(machine, call).is_some_and(|claim| {
        claim.is_adopted()
            && claim.pool == call.env("POOLDECK_POOL")
            && claim.run == call.env("POOLDECK_RUN")
    });
    ScriptExit::require(is_ours, "not claimed by this run")
}

/// Returns whether the host has a claim that is not from an adoption into `pool`.
fn has_other_claim(machine: &SimHost, pool: &str) -> bool {
    let claim = machine.disk.claim.as_ref();
    claim.is_some_and(|claim| !claim.is_adopted() || claim.pool != pool)
}

/// Claims a node of an existing cluster, once its CA shows that it belongs to that cluster.
pub async fn apply(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    let pool = shell.env("POOLDECK_POOL");

    shell.world(|world| {
        let Some(machine) = world.machines.get_mut(&shell.call.server) else {
            return Ok(());
        };
        if has_other_claim(machine, pool) {
            return Err(ScriptExit::fail(
                "this server is in a pool of this fleet",
                "create a new plan",
            ));
        }

        let kubernetes = machine.disk.kubernetes.as_mut();
        let Some(kubernetes) = kubernetes
            .filter(|kubeadm| ca_fingerprint(kubeadm.cluster) == shell.env("POOLDECK_CA"))
        else {
            return Err(ScriptExit::fail(
                "this server is not a node of that cluster",
                "delete its Node",
            ));
        };

        // The simulator finds a cluster by the name of its pool.
        pool.clone_into(&mut kubernetes.pool);
        if let Some(cluster) = world.clusters.get_mut(&kubernetes.cluster) {
            pool.clone_into(&mut cluster.pool);
        }

        host::write_claim(
            machine,
            &shell.call,
            [("origin".to_owned(), "adopted".to_owned())].into(),
        );
        machine
            .disk
            .markers
            .extend([MARKER, "joined", "kubernetes"]);
        Ok(())
    })
}

/// Removes the claim that an adoption wrote. The node keeps running.
pub async fn undo(shell: &Shell) -> Result<(), ScriptExit> {
    if shell.machine(|machine| has_other_claim(machine, shell.env("POOLDECK_POOL"))) == Some(true) {
        return Ok(());
    }
    host::release(shell).await?;

    shell.world(|world| {
        let machine = world.machines.get_mut(&shell.call.server);
        let Some(kubernetes) = machine.and_then(|host| host.disk.kubernetes.as_mut()) else {
            return Ok(());
        };
        UNMANAGED.clone_into(&mut kubernetes.pool);

        // The cluster keeps the pool's name until its last node is released.
        let id = kubernetes.cluster;
        let mut nodes = world
            .machines
            .values()
            .filter_map(|host| host.disk.kubernetes.as_ref());
        if nodes.all(|node| node.cluster != id || node.pool == UNMANAGED)
            && let Some(cluster) = world.clusters.get_mut(&id)
        {
            UNMANAGED.clone_into(&mut cluster.pool);
        }
        Ok(())
    })
}
