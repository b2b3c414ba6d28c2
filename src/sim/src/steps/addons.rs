//! Models of the scripts that install and remove add-ons, and that approve kubelet certificates.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{
    addon::{Capability, InstalledAddon},
    cluster::serving_request::ServingRequest,
};
use pooldeck_planner::steps::Action;
use secrecy::SecretString;

use super::{
    ScriptCall, ScriptExit, Shell, generic,
    node::{cluster, retryable},
};
use crate::{addons::SimAddon, cluster::SimCni, simulator::SimState};

/// How long an add-on's pods take to start.
const START_TIME: SignedDuration = SignedDuration::from_secs(8);

/// How long a kubelet waits for its serving certificate to be approved.
const APPROVAL_SECONDS: u32 = 90;

fn addon(world: &mut SimState, call: &ScriptCall) -> Result<Option<SimAddon>, ScriptExit> {
    let installed = &cluster(world, call)?.addons.installed;
    Ok(installed.get(call.env("POOLDECK_ADDON")).cloned())
}

/// Prepares a node for add-ons. If they need a serving certificate, a kubelet that has joined
/// requests one, and the step waits for the approval.
pub async fn prepare(shell: &Shell) -> Result<(), ScriptExit> {
    if let Some(id) = shell.world(|world| request_certificate(world, &shell.call)) {
        shell.print("restarting the kubelet");
        await_approval(shell, id).await?;
    }
    generic::run(shell, Action::PrepareAddons.spec()).await
}

/// Requests the node's serving certificate, and returns the ID of its cluster. Returns `None` if no
/// certificate is wanted, the API is unavailable or the Node does not exist.
fn request_certificate(world: &mut SimState, call: &ScriptCall) -> Option<u64> {
    if call.env("POOLDECK_SERVING_CERTIFICATE") != "1" {
        return None;
    }

    let node = call.env("POOLDECK_NODE");
    let created = world.now();
    let id = world.cluster_of(call.env("POOLDECK_POOL"))?;
    let cluster = world.clusters.get_mut(&id)?;

    let request = ServingRequest {
        name: format!("csr-{node}"),
        uid: created.as_second().to_string(),
        created,
        requester: format!("system:node:{node}"),
        dns_names: vec![node.to_owned()],
        addresses: vec![cluster.nodes.get(node)?.address.parse().ok()?],
        defect: None,
    };
    cluster
        .addons
        .serving_requests
        .insert(node.to_owned(), request);
    Some(id)
}

async fn await_approval(shell: &Shell, cluster_id: u64) -> Result<(), ScriptExit> {
    let node = shell.env("POOLDECK_NODE");
    let mut waited = 0;
    loop {
        let is_pending = shell.world(|world| {
            let cluster = world.clusters.get(&cluster_id);
            cluster.is_some_and(|cluster| cluster.addons.serving_requests.contains_key(node))
        });
        if !is_pending {
            return Ok(());
        }
        if waited == APPROVAL_SECONDS {
            return Err(ScriptExit::retry(
                "the kubelet has no approved serving certificate",
            ));
        }

        // The captain approves the request, and the simulation's speedup does not apply to it.
        tokio::time::sleep(Duration::from_secs(1)).await;
        waited += 1;
    }
}

/// Approves the requests that `POOLDECK_REQUESTS` lists as `NAME/UID`.
pub fn approve(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let approved: Vec<_> = call.env("POOLDECK_REQUESTS").split(' ').collect();
    let requests = &mut cluster(world, call)?.addons.serving_requests;
    requests.retain(|_, request| {
        !approved.contains(&format!("{}/{}", request.name, request.uid).as_str())
    });
    Ok(SecretString::default())
}

pub fn is_installed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_installed =
        addon(world, call)?.is_some_and(|addon| addon.installed == call.env("POOLDECK_RUN"));
    ScriptExit::require(is_installed, "this run has not installed the add-on")
}

pub async fn install(shell: &Shell) -> Result<(), ScriptExit> {
    let name = shell.env("POOLDECK_ADDON");
    let record = shell.env("POOLDECK_ADDON_RECORD");
    shell.sleep(1_200).await;

    shell.world(|world| {
        let ready_at = world.now() + START_TIME;
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        let parsed = serde_json::from_str::<InstalledAddon>(record).unwrap_or_default();
        if parsed.provides.contains(&Capability::Cni) {
            cluster.cni = Some(SimCni::Other);
        }

        let addon = SimAddon {
            record: record.to_owned(),
            installed: shell.env("POOLDECK_RUN").to_owned(),
            ready: String::new(),
            ready_at,
        };
        cluster.addons.installed.insert(name.to_owned(), addon);
        Ok(())
    })?;

    shell.print(&format!("applied {name}"));
    Ok(())
}

pub fn is_ready(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_ready = addon(world, call)?.is_some_and(|addon| addon.ready == call.env("POOLDECK_RUN"));
    ScriptExit::require(is_ready, "the add-on is not ready yet")
}

/// Waits for the add-on's pods, and records that this run found them ready.
pub async fn await_ready(shell: &Shell) -> Result<(), ScriptExit> {
    let name = shell.env("POOLDECK_ADDON");
    for _ in 0..30 {
        let is_ready = shell.world(|world| {
            let now = world.now();
            let cluster = cluster(world, &shell.call).map_err(retryable)?;
            let addon = cluster.addons.installed.get(name);
            let is_ready = addon.is_some_and(|addon| cluster.is_addon_ready(addon, now));
            if is_ready && let Some(addon) = cluster.addons.installed.get_mut(name) {
                shell.env("POOLDECK_RUN").clone_into(&mut addon.ready);
            }
            Ok(is_ready)
        })?;

        if is_ready {
            shell.print(&format!("{name} is ready"));
            return Ok(());
        }
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
    }
    Err(ScriptExit::in_progress(&format!("{name} is not ready")))
}

pub fn is_removed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        addon(world, call)?.is_none(),
        "the add-on is still installed",
    )
}

pub async fn remove(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(1_500).await;
    shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        cluster.addons.installed.remove(shell.env("POOLDECK_ADDON"));
        Ok(())
    })
}
